//! One damaged file costs only its own data, and is reported.

use crate::{
    files::{largest_file, noise, overwrite},
    store::{REPOSITORY, Store, backups, fails},
};
use anyhow::Result;
use shoal_core::model::Backup;
use shoal_data_protocol::Job;
use std::{fs, path::PathBuf};

fn save(store: &Store, seed: u64) -> Result<Backup> {
    fs::write(store.path("volume/file"), noise(seed, 300_000))?;
    store.backup_live()
}

fn expect_content(store: &Store, backup: &Backup, seed: u64) -> Result<()> {
    let restored = store.restore(backup, "restored")?;
    assert!(fs::read(restored.join("file"))? == noise(seed, 300_000));
    Ok(fs::remove_dir_all(restored)?)
}

fn file(store: &Store, path: &str) -> PathBuf {
    store.path("store").join(REPOSITORY).join(path)
}

/// Makes a backup that must report damage.
fn backup_with_warning(store: &Store, text: &str) -> Result<Backup> {
    let mut job = store.start(&Job::Backup(store.job(false)?))?;
    let backup = backups(&mut job)?.remove(0);
    assert!(job.warnings.concat().contains(text), "{:?}", job.warnings);
    Ok(backup)
}

#[test]
fn a_damaged_snapshot_is_listed_and_can_be_removed() -> Result<()> {
    let store = Store::folder()?;
    let bad = save(&store, 1)?;
    let old = save(&store, 2)?;
    fs::write(file(&store, "snapshots").join(&bad.id), "")?;
    let new = backup_with_warning(&store, &bad.id)?;
    fails(store.expire(&[&old]), &bad.id)?;
    let listed = store.list()?;
    assert!(listed[0].id == bad.id && listed[0].damage.contains("is corrupt"));
    expect_content(&store, &new, 2)?;
    assert_eq!(listed[1..], [new]);
    fails(store.check(), &bad.id)?;
    store.run(&Job::Remove {
        repository: store.repository(REPOSITORY),
        backup: bad.id,
    })?;
    store.check().map(drop)
}

#[test]
fn a_corrupt_or_lost_index_is_rebuilt_from_the_packs() -> Result<()> {
    let store = Store::folder()?;
    let first = save(&store, 1)?;
    let index = largest_file(&file(&store, "index"))?;
    fs::remove_file(&index)?;
    expect_content(&store, &first, 1)?;
    assert_eq!(fs::read_dir(file(&store, "index"))?.count(), 0);
    fs::write(&index, "rot")?;
    expect_content(&store, &first, 1)?;
    fails(store.check(), "is corrupt")?;
    fs::remove_file(store.path("volume/file"))?;
    backup_with_warning(&store, "the file index/")?;
    store.check()?;
    store.restic().check().map(drop)
}

#[test]
fn a_backup_replaces_a_corrupt_truncated_or_missing_pack() -> Result<()> {
    let store = Store::folder()?;
    let first = save(&store, 1)?;
    let pack = largest_file(&file(&store, "data"))?;
    fs::remove_file(pack)?;
    backup_with_warning(&store, "is missing")?;

    let pack = largest_file(&file(&store, "data"))?;
    overwrite(&pack, 100_000, b"rot")?;
    fails(store.check(), &first.id[..8])?;
    backup_with_warning(&store, "is corrupt")?;
    fs::remove_file(pack)?;

    // Only the header is cut, and the volume no longer has the data.
    let pack = largest_file(&file(&store, "data"))?;
    fs::File::options()
        .write(true)
        .open(&pack)?
        .set_len(pack.metadata()?.len() - 10)?;
    fs::remove_file(store.path("volume/file"))?;
    backup_with_warning(&store, "is corrupt")?;
    expect_content(&store, &first, 1)?;
    store.check()?;
    store.restic().check().map(drop)
}

#[test]
fn nothing_expires_while_a_retained_backup_is_damaged() -> Result<()> {
    let store = Store::folder()?;
    let good = save(&store, 1)?;
    fs::write(store.path("volume/file"), noise(2, 400_000))?;
    let bad = store.backup_live()?;
    fs::remove_file(largest_file(&file(&store, "data"))?)?;
    fails(store.expire(&[&good]), &bad.id[..8])?;
    expect_content(&store, &good, 1)
}

#[test]
fn a_long_history_is_read_from_few_files() -> Result<()> {
    let store = Store::folder()?;
    let mut made = (0..9)
        .map(|seed| save(&store, seed))
        .collect::<Result<Vec<_>>>()?;
    assert_eq!(fs::read_dir(file(&store, "index"))?.count(), 2);
    store.restic().check()?;
    overwrite(&file(&store, "snapshots").join(&made[0].id), 20, b"rot")?;
    store.expire(&[&made.remove(1)])?;
    expect_content(&store, &made[0], 0)?;
    // A listing uses the catalog's copy, until a check has found that the original is damaged.
    overwrite(&file(&store, "snapshots").join(&made[0].id), 20, b"rot")?;
    assert_eq!(store.list()?, made);
    fails(store.check(), &made[0].id)?;
    assert!(store.list()?[0].damage.contains("is corrupt"));
    Ok(())
}
