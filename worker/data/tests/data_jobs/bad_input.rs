//! Jobs on a folder that must fail clearly, and leave neither a snapshot nor a partial result.

use crate::{
    files::{MIB, SmallDisk, largest_file, noise, overwrite, paths},
    store::{REPOSITORY, Store, capture, fails},
};
use anyhow::{Context, Result};
use shoal_core::model::{Backup, StoreLocation};
use shoal_data_protocol::Job;
use shoal_tests::{WAIT_TIMEOUT, until};
use std::{
    fs::{self, Permissions},
    net::Shutdown,
    os::unix::fs::{PermissionsExt, chown, symlink},
};

#[test]
fn a_wrong_password_or_a_vanished_store_changes_nothing() -> Result<()> {
    let mut store = Store::folder()?;
    let before = paths(&store.path("store"))?;
    let mut repository = store.repository("cluster");
    repository.password.0.push('!');
    fails(store.run(&Job::Init { repository }), "wrong password")?;
    fails(store.check(), "there are no backups")?;
    assert_eq!(paths(&store.path("store"))?, before);

    let mut job = store.prepare_backup()?;
    fs::remove_dir_all(store.path("store"))?;
    fails(capture(&mut job), "has vanished")?;
    fails(store.backup_live(), "has vanished")?;
    fails(store.list(), "has vanished")?;
    store.location = StoreLocation::Folder(store.path("store/below").display().to_string());
    fails(store.init(), "create or mount it first")?;
    assert!(!store.path("store").exists());
    Ok(())
}

#[test]
fn an_interrupted_creation_is_repeated() -> Result<()> {
    let store = Store::folder()?;
    fs::remove_file(store.path("store/cluster/config"))?;
    store.init()?;
    assert_eq!(fs::read_dir(store.path("store/cluster/keys"))?.count(), 1);
    store.init().map(drop)
}

#[test]
fn damage_is_reported_by_every_job_that_needs_the_data() -> Result<()> {
    let store = Store::folder()?;
    fs::write(store.path("volume/file"), noise(1, 300_000))?;
    let backup = store.backup_live()?;
    fails(
        store.restore(&Backup::default(), "restored"),
        "there is no backup",
    )?;
    let repository = store.path("store").join(REPOSITORY);
    let pack = largest_file(&repository.join("data"))?;
    overwrite(&pack, 100_000, b"rot")?;
    fails(store.check(), "is damaged")?;
    fails(
        store.restore(&backup, "restored"),
        "is damaged: data of \"file\" is corrupt",
    )?;
    assert!(!store.path("restored").exists());
    fs::remove_file(repository.join("config"))?;
    fails(store.backup_live(), "the file config is missing")
}

#[test]
fn damage_is_marked_until_a_check_passes() -> Result<()> {
    let store = Store::folder()?;
    fs::write(store.path("volume/file"), noise(1, 300_000))?;
    let first = store.backup_live()?;
    let dir = store.path("store").join(REPOSITORY);
    let pack = largest_file(&dir.join("data"))?;
    let marker = dir.join("damaged");
    let intact = fs::read(&pack)?;
    overwrite(&pack, 100_000, b"rot")?;
    let check = |read_only, read_percent| {
        let mut repository = store.repository(REPOSITORY);
        repository.read_only = read_only;
        store.run(&Job::Check {
            repository,
            read_percent,
        })
    };
    fails(check(true, 100), "is damaged")?;
    assert!(!marker.exists());

    fails(store.restore(&first, "restored"), "is damaged")?;
    fs::write(store.path("volume/file"), noise(2, 300_000))?;
    let restored = store.restore(&store.backup_live()?, "restored")?;
    assert_eq!(fs::read(restored.join("file"))?, noise(2, 300_000));

    fails(check(false, 0), "is damaged")?;
    fs::write(&pack, intact)?;
    store.restic().check()?;
    check(false, 0)?;
    assert!(!marker.exists());
    Ok(())
}

#[test]
fn an_unreadable_file_or_a_refused_owner_fails_the_job() -> Result<()> {
    let mut store = Store::folder()?;
    let file = store.path("volume/private");
    fs::write(&file, "private")?;
    chown(&file, Some(999), Some(999))?;
    fs::set_permissions(&file, Permissions::from_mode(0o600))?;
    store.dropped = Some("-dac_override,-dac_read_search");
    fails(store.backup_live(), "private\": Permission denied")?;
    fails(store.prepare_backup(), "private\": Permission denied")?;
    assert_eq!(store.snapshot_files()?, 0);
    store.dropped = Some("-chown");
    let backup = store.backup_live()?;
    fails(store.restore(&backup, "restored"), "cannot set the owner of")?;
    assert!(!store.path("restored").exists());
    fails(store.restore(&backup, "volume"), "File exists")?;
    assert!(file.exists());
    Ok(())
}

#[test]
fn a_directory_that_becomes_a_link_is_not_followed() -> Result<()> {
    let store = Store::folder()?;
    for dir in ["volume/dir", "outside"] {
        fs::create_dir(store.path(dir))?;
        fs::write(store.path(dir).join("file"), dir)?;
    }
    let mut job = store.prepare_backup()?;
    fs::remove_dir_all(store.path("volume/dir"))?;
    symlink(store.path("outside"), store.path("volume/dir"))?;
    assert_eq!(capture(&mut job)?.size, 0);
    fs::remove_dir_all(store.path("volume"))?;
    symlink(store.path("outside"), store.path("volume"))?;
    fails(store.backup_live(), "cannot open the directory")
}

#[test]
fn a_full_disk_leaves_no_partial_file() -> Result<()> {
    let store = Store::uninitialised()?;
    let _disks = [
        SmallDisk::mount(store.path("store"), "3m")?,
        SmallDisk::mount(store.path("small"), "512k")?,
    ];
    store.init()?;
    fs::write(store.path("volume/file"), noise(1, MIB))?;
    let backup = store.backup_live()?;
    fails(store.restore(&backup, "small/restored"), "no room for the copy")?;
    fs::write(store.path("volume/file"), noise(2, 3 * MIB))?;
    let mut spec = store.job(true)?;
    spec.scratch = store.path("small");
    fails(store.run(&Job::Backup(spec)), "the disk is too full for copies")?;
    assert_eq!(fs::read_dir(store.path("small"))?.count(), 0);
    fails(store.backup_live(), "the disk is full")?;
    let files = paths(&store.path("store"))?;
    assert!(
        !files.iter().any(|path| path.to_string_lossy().contains("-tmp-")),
        "{files:?}"
    );
    assert_eq!(store.snapshot_files()?, 1);
    store.check().map(drop)
}

#[test]
fn the_process_exits_when_its_control_socket_closes() -> Result<()> {
    let store = Store::folder()?;
    let mut job = store.prepare_backup()?;
    job.control.get_ref().shutdown(Shutdown::Both)?;
    let status = until("the exit", WAIT_TIMEOUT, || {
        job.process.try_wait()?.context("still running")
    })?;
    assert_eq!((status.code(), store.snapshot_files()?), (Some(1), 0));
    Ok(())
}
