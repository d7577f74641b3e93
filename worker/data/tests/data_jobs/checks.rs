//! Checks of repositories with damaged packs.

use crate::{
    files::{noise, overwrite, paths},
    store::{REPOSITORY, Store, fails},
};
use anyhow::{Result, anyhow};
use nix::{sys::stat::Mode, unistd::mkfifo};
use shoal_data_protocol::Job;
use std::{fs, path::PathBuf};

/// A backup and the two packs that it added.
struct Saved {
    id: String,
    directories: PathBuf,
    content: PathBuf,
}

fn save(store: &Store, seed: u64) -> Result<Saved> {
    let before = paths(&store.path("store"))?;
    fs::write(store.path("volume/file"), noise(seed, 100_000))?;
    let id = store.backup_live()?.id;
    let mut packs = paths(&store.path("store").join(REPOSITORY).join("data"))?;
    packs.retain(|path| path.is_file() && !before.contains(path));
    packs.sort_by_key(|path| path.metadata().map_or(0, |metadata| metadata.len()));
    let [directories, content]: [PathBuf; 2] = packs
        .try_into()
        .map_err(|packs| anyhow!("expected two packs, found {packs:?}"))?;
    Ok(Saved {
        id,
        directories,
        content,
    })
}

#[test]
fn damage_is_reported_while_another_read_is_pending() -> Result<()> {
    let store = Store::folder()?;
    let first = save(&store, 1)?;
    let second = save(&store, 2)?;
    fs::remove_file(first.directories)?;
    // A pipe without a writer blocks its reader, like a slow store.
    fs::remove_file(&second.directories)?;
    mkfifo(&second.directories, Mode::S_IRWXU)?;
    fails(store.check(), "is damaged")
}

#[test]
fn damage_is_found_in_the_blobs_and_the_header_of_an_older_pack() -> Result<()> {
    let store = Store::folder()?;
    let old = save(&store, 1)?;
    save(&store, 2)?;
    for pack in [&old.directories, &old.content] {
        let intact = fs::read(pack)?;
        for offset in [20, intact.len() - 10] {
            overwrite(pack, offset, &[!intact[offset]])?;
            fails(store.check(), "is damaged")?;
            fs::write(pack, &intact)?;
        }
    }
    store.check().map(drop)
}

#[test]
fn the_check_passes_after_the_damaged_backup_is_removed() -> Result<()> {
    let store = Store::folder()?;
    let old = save(&store, 1)?;
    save(&store, 2)?;
    overwrite(&old.content, 20, b"rotten data")?;
    fails(
        store.check(),
        &format!("is corrupt; the affected backups are {:.8}:", old.id),
    )?;
    store.run(&Job::Remove {
        repository: store.repository(REPOSITORY),
        backup: old.id,
    })?;
    store.check().map(drop)
}
