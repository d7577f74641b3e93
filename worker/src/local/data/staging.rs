//! Installs staged copies, for restores, moves and imports alike, and updates the node's records of that data.

use super::sources::{DataSource, NodeData};
use super::{JobFailure, JobResult};
use crate::data::host_paths::Action;
use shoal_agent_runtime::volumes::{DataPlace, Destination, VolumeSpec};
use shoal_core::model::{DataId, DataName, VolumeDriver, syntax::backup::Excludes};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

impl DataSource {
    /// Returns the destination of a copy that takes this data's place and settings.
    pub(super) fn destination(&self, replaces: bool) -> Destination {
        let description = &self.description;
        let mut options = description.options.clone();
        // Backups of earlier releases have only the folder.
        if let Some(dir) = description.bound_dir.as_deref()
            && options.is_empty()
        {
            let plain = [("type", "none"), ("o", "bind"), ("device", dir)];
            options.extend(plain.map(|(key, value)| (key.to_owned(), value.to_owned())));
        }
        Destination {
            name: description.name.clone(),
            place: self.place.clone(),
            spec: VolumeSpec {
                labels: description.labels.clone(),
                options,
                ..VolumeSpec::default()
            },
            part: None,
            kept: Vec::new(),
            replaces,
            is_project: description.is_project,
        }
    }
}

impl NodeData {
    /// Installs an operation's copies with the identities `ids`, unless a container uses the data. Returns the names
    /// under which the replaced data is kept.
    pub(super) async fn install(
        &self,
        operation: &str,
        time: jiff::Timestamp,
        ids: &BTreeMap<String, DataId>,
    ) -> JobResult<Vec<String>> {
        let volumes = self.runtime.volumes();
        let destinations = volumes.staged(operation).await?;
        let mut sources = Vec::new();
        let mut nested = BTreeMap::new();
        for destination in &destinations {
            let name = &destination.name;
            let source = self.source(name).await?;
            if destination.part.is_some() {
                self.ledger.verify(name, ids.get(name)).await?;
            }
            if source.dir.is_some() && source.place != destination.place {
                return Err(JobFailure(format!(
                    "the location of {name} changed during the copy; try again"
                )));
            }
            for inner in self.nested(&source, destination.part.as_deref()).await? {
                let is_present = self.ledger.verify(&inner, None).await.is_ok();
                nested.insert(inner, is_present);
            }
            sources.push(source);
        }
        let _gate = volumes.block_mounts().await;
        self.stopped_users(&sources).await?;
        for name in self
            .bound_volumes(&sources.iter().flat_map(DataSource::dirs).collect::<Vec<_>>())
            .await?
        {
            volumes.unmount(&name).await?;
        }
        for (index, destination) in destinations
            .iter()
            .enumerate()
            .filter(|(_, destination)| !destination.kept.is_empty())
        {
            let excludes = Excludes::parse(&destination.kept).map_err(JobFailure)?;
            let is_kept =
                move |path: &Path, is_directory| excludes.matches(&path.to_string_lossy(), is_directory);
            volumes.carry_over(operation, index, is_kept).await?;
        }
        let kept = volumes.install(operation, suffix("before", time)).await?;
        for Destination { name, is_project, .. } in destinations {
            self.ledger.adopt(&name, ids.get(&name).cloned()).await?;
            if let Some(worker) = self.worker.as_ref()
                && DataName::parse(&name).is_folder()
            {
                let action = if is_project { Action::Claim } else { Action::Hold };
                worker.storage.host_paths.inspect(vec![name], action).await?;
            }
        }
        // Data inside a folder was replaced with it. If it was missing, only files make it present.
        for (name, was_present) in nested {
            if was_present || self.has_files(&self.source(&name).await?).await? {
                self.ledger.adopt(&name, None).await?;
            }
        }
        Ok(kept)
    }

    /// Renames an outdated copy, and ends the node's records of it.
    pub(super) async fn set_aside(&self, source: &DataSource, is_moved: bool) -> JobResult<()> {
        let volumes = self.runtime.volumes();
        let name = &source.description.name;
        let suffix = suffix(
            if is_moved { "moved" } else { "diverged" },
            jiff::Timestamp::now(),
        );
        tracing::info!(
            volume = name,
            suffix,
            "setting an outdated copy of a volume aside"
        );
        let mut names = Vec::from_iter(self.nested(source, None).await?);
        names.retain(|inner| DataName::parse(inner).is_folder() && DataName::parse(name).is_folder());
        names.push(name.clone());
        // After a loss, a volume that binds a folder is renamed so that the user can still mount it.
        let takes_folder =
            DataName::parse(name).is_folder() || (is_moved && source.description.bound_dir.is_some());
        // Other files in the place of a missing folder are not the copy.
        if takes_folder && self.ledger.verify(name, None).await.is_ok() {
            volumes
                .set_aside(source.place.clone(), suffix.clone(), false)
                .await?;
        }
        if DataName::parse(name).is_volume() {
            if takes_folder {
                volumes.destroy(name, &[], false).await?;
            }
            volumes
                .set_aside(DataPlace::Volume(name.clone()), suffix, is_moved)
                .await?;
        }
        for name in names {
            self.ledger.release(&name).await?;
            if let Some(worker) = self.worker.as_ref()
                && DataName::parse(&name).is_folder()
            {
                worker.storage.host_paths.forget(&name).await?;
            }
        }
        Ok(())
    }

    /// Returns the names of the other data folders and volumes that are inside the source, or inside a part of it.
    pub(super) async fn nested(
        &self,
        source: &DataSource,
        part: Option<&Path>,
    ) -> JobResult<BTreeSet<String>> {
        let dirs: Vec<_> = source
            .dirs()
            .map(|dir| dir.join(part.unwrap_or(Path::new(""))))
            .collect();
        let mut names = self.folders().await?;
        names.retain(|name| is_inside(name, &dirs));
        names.extend(self.bound_volumes(&dirs).await?);
        names.remove(&source.description.name);
        Ok(names)
    }

    /// Returns the volumes that bind one of the directories, or a folder inside one.
    pub(super) async fn bound_volumes(&self, dirs: &[PathBuf]) -> JobResult<BTreeSet<String>> {
        let mut volumes = self.runtime.volumes().list().await?;
        volumes.retain(|it| {
            !it.is_plugin() && VolumeDriver::bound_dir(&it.options).is_some_and(|dir| is_inside(dir, dirs))
        });
        Ok(volumes.into_iter().map(|volume| volume.name).collect())
    }
}

fn is_inside(path: &str, dirs: &[PathBuf]) -> bool {
    dirs.iter().any(|dir| Path::new(path).starts_with(dir))
}

fn suffix(kind: &str, time: jiff::Timestamp) -> String {
    format!(".{kind}-{}", time.strftime("%Y%m%d-%H%M%S"))
}
