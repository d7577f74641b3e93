//! Backups and restores of a part of a volume.

use crate::{
    files::{MIB, SmallDisk, noise, paths},
    store::{REPOSITORY, Store, backups, fails},
};
use anyhow::Result;
use shoal_data_protocol::Job;
use std::fs;

#[test]
fn excludes_and_a_path_select_the_files_and_the_room_for_them() -> Result<()> {
    let store = Store::folder()?;
    let _disk = SmallDisk::mount(store.path("small"), "1m")?;
    let volume = store.path("volume");
    for dir in ["dir/sub/cache", "dir/subway", ".shoal-restore"] {
        fs::create_dir_all(volume.join(dir))?;
    }
    fs::write(volume.join("big"), noise(1, MIB))?;
    fs::write(volume.join("cache"), noise(2, 600_000))?;
    for name in ["a", "b", "c.tmp", "cache/d"] {
        fs::hard_link(volume.join("cache"), volume.join("dir/sub").join(name))?;
    }
    fs::File::create(volume.join("dir/sub/sparse"))?.set_len(4 << 20)?;
    let mut job = store.job(false)?;
    job.sources[0].exclude = vec!["*.tmp".to_owned(), "cache/".to_owned()];
    let backup = backups(&mut store.start(&Job::Backup(job))?)?.remove(0);
    let restore = |path: &str, target| {
        store.run(&Job::Restore {
            repository: store.repository(REPOSITORY),
            backup: backup.id.clone(),
            target: store.path(target),
            path: path.to_owned(),
        })
    };
    fails(restore("", "small/part"), "no room for the copy")?;
    fails(
        restore(".shoal-restore", "small/part"),
        "has no \".shoal-restore\"",
    )?;
    restore("dir/sub", "small/part")?;
    let dir = store.path("small/part/dir");
    let mut found = paths(&store.path("small/part"))?;
    found.retain(|path| !dir.starts_with(path));
    found.sort();
    assert_eq!(
        found,
        ["sub", "sub/a", "sub/b", "sub/sparse"].map(|path| dir.join(path))
    );
    restore("cache", "file")?;
    assert!(fs::read(store.path("file/cache"))? == fs::read(dir.join("sub/b"))?);
    let mut job = store.job(false)?;
    job.sources[0].exclude = vec!["?*".to_owned()];
    fails(store.run(&Job::Backup(job)), "match every file")
}
