//! Lists, pins and removes backups.

use crate::{
    backend::Backend,
    catalog::Catalog,
    damage,
    error::{Error, Result},
    prune, repair,
    repository::Repository,
    snapshot, storage,
    survey::Survey,
};
use rustic_core::{FileType, Id, repofile::SnapshotFile};
use shoal_core::model::{self, Backup};
use std::collections::HashSet;

/// The directory with one file for each pinned backup. A tag would change the snapshot's id.
const PINS: &str = "pins";

pub(crate) fn list(spec: &model::Repository) -> Result<Vec<Backup>> {
    let Some(repository) = Repository::find(spec)? else {
        return Ok(Vec::new());
    };
    Catalog::load(&repository.backend)?;
    let snapshots = repository.snapshots()?;
    let pins = pins(&repository)?;
    let damaged = snapshots.damaged.into_iter().map(|(id, damage)| Backup {
        id: full_id(&id),
        damage,
        ..Backup::default()
    });
    let intact = snapshots
        .readable
        .iter()
        .filter(|found| snapshot::is_backup(found));
    let backups = damaged.chain(intact.map(snapshot::to_backup));
    Ok(backups
        .map(|backup| Backup {
            pinned: pins.contains(&backup.id),
            ..backup
        })
        .collect())
}

/// Returns the paths of the repositories of a store's volumes and folders.
pub(crate) fn repositories(cluster: &model::Repository) -> Result<Vec<String>> {
    Backend::connect(cluster)?.require_store()?;
    let storage = storage::connect(&cluster.location)?;
    let mut paths = Vec::new();
    for kind in ["folders", "volumes"] {
        for name in storage.directories(kind)? {
            let replicas = storage.directories(&format!("{kind}/{name}"))?.into_iter();
            let replicas = replicas.filter(|replica| replica.parse::<u32>().is_ok());
            paths.extend(replicas.map(|replica| format!("{kind}/{name}/{replica}")));
        }
    }
    Ok(paths)
}

pub(crate) fn pin(spec: &model::Repository, backup: &str, pinned: bool) -> Result<()> {
    let repository = Repository::existing(spec)?;
    let backend = &repository.backend;
    let path = pin_path(&repository.snapshot_id(backup)?);
    if !pinned {
        return backend.remove_path(&path);
    }
    backend.write_path(&path, vec!["This backup does not expire.\n".into()])?;
    // The backup may have expired meanwhile.
    repository.snapshot_id(backup).map(drop)
}

/// Verifies the retained snapshots, and only then removes the expired ones and their data.
pub(crate) fn expire(spec: &model::Repository, backups: &[String]) -> Result<()> {
    let Some(repository) = Repository::find(spec)? else {
        return Ok(());
    };
    repair::run(&repository, None)?;
    if backups.is_empty() && !prune::is_due(&repository)? {
        return Ok(());
    }
    let expired = &HashSet::from_iter(backups.iter().cloned()) - &pins(&repository)?;
    let mut snapshots = repository.snapshots()?;
    if !snapshots.damaged.is_empty() {
        // The caller's listing came from the catalog, and may have counted these as retained backups.
        Catalog::repair(&repository.backend, &snapshots.damaged)?;
        snapshots = repository.snapshots()?;
    }
    let expired: Vec<_> = snapshots
        .readable
        .extract_if(.., |found| expired.contains(&full_id(&found.id)))
        .collect();
    let mut survey = verify(&repository, &snapshots.readable)?;
    // Verifying can take long enough for a user to pin a backup.
    let pins = pins(&repository)?;
    let (pinned, expired): (Vec<_>, Vec<_>) = expired
        .into_iter()
        .partition(|found| pins.contains(&full_id(&found.id)));
    if !pinned.is_empty() {
        snapshots.readable.extend(pinned);
        survey = verify(&repository, &snapshots.readable)?;
    }
    let expired = expired.iter().map(|found| (*found.id, FileType::Snapshot));
    repository.backend.remove_files(expired.collect())?;
    // An unreadable snapshot may need any pack, and an intact copy of it may still be put back.
    prune::run(&repository, &snapshots.require_readable(&repository)?, &survey)
}

/// Removes a backup without reading its snapshot, which may be damaged.
pub(crate) fn remove(spec: &model::Repository, backup: &str) -> Result<()> {
    let repository = Repository::existing(spec)?;
    let id = repository.snapshot_id(backup)?;
    repository.backend.remove_file(FileType::Snapshot, &id)?;
    let pruned = repair::run(&repository, None).and_then(|()| {
        let retained = repository.snapshots()?.require_readable(&repository)?;
        prune::run(&repository, &retained, &verify(&repository, &retained)?)
    });
    if let Err(Error::Damaged { detail, .. }) = &pruned {
        damage::warn(&repository.backend, &format!("{detail}; no space was freed"));
        return Ok(());
    }
    pruned
}

/// Fails unless these snapshots can be restored, if necessary after a repair.
fn verify(repository: &Repository, snapshots: &[SnapshotFile]) -> Result<Survey> {
    let read_data = damage::is_marked(&repository.backend)?;
    let survey = Survey::of(repository, snapshots, |_| read_data)?;
    if survey.problem().is_none() {
        return Ok(survey);
    }
    repair::run(repository, Some(&survey))?;
    Survey::of(repository, snapshots, |pack| {
        read_data && !survey.packs.contains(pack)
    })?
    .require_intact(repository)
}

fn pins(repository: &Repository) -> Result<HashSet<String>> {
    Ok(repository
        .backend
        .list_path(PINS)?
        .into_iter()
        .map(|(name, _)| name)
        .collect())
}

fn pin_path(id: &Id) -> String {
    format!("{PINS}/{}", full_id(id))
}

fn full_id(id: &Id) -> String {
    id.to_hex().as_str().to_owned()
}
