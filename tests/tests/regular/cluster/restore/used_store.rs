//! Backing up a cluster to a store that has damaged data, or the backups of an earlier cluster.

use super::{Shared, expect_error, expect_lines, shoal};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Lan, WAIT_TIMEOUT, until};
use std::{collections::BTreeSet, fs};

#[test]
fn a_new_cluster_neither_supersedes_nor_expires_the_backups_of_an_earlier_one() -> Result<()> {
    let lan = Lan::new()?;
    let shared = Shared::new()?;
    let old = shared.host(&lan, "old")?;
    shoal(&old, "cluster init")?;
    shared.shoal(&old, "backup store create far $DIR/store")?;
    shoal(&old, "cluster backup --to far")?;
    let earlier = shoal(&old, "backup ls --cluster --quiet")?;
    old.finish()?;

    let new = shared.host(&lan, "new")?;
    shoal(&new, "cluster init")?;
    shared.shoal(&new, "backup store create far $DIR/store")?;
    shoal(
        &new,
        "cluster update --backup-to far --backup-every 1h --backup-keep last=1",
    )?;
    until("the schedule to fail", WAIT_TIMEOUT, || {
        expect_lines(&shoal(&new, "cluster info")?, &["backups of another cluster"])
    })?;
    shoal(&new, "cluster backup")?;
    shoal(&new, "cluster backup")?;
    let listed = shoal(&new, "backup ls --cluster --quiet")?;
    ensure!(
        listed.lines().count() == 3 && listed.contains(earlier.trim()),
        "{listed}"
    );
    let notes = shoal(&new, "backup ls --cluster --format {{.Notes}}")?;
    ensure!(notes.matches("other history").count() == 1, "{notes}");

    shoal(&new, "cluster update --backup-every 1s")?;
    let mut seen = BTreeSet::new();
    let kept = until("a scheduled backup to expire", WAIT_TIMEOUT * 2, || {
        let kept = shoal(&new, "backup ls --cluster --quiet")?;
        seen.extend(kept.lines().map(str::to_owned));
        ensure!(seen.len() > kept.lines().count(), "{kept}");
        Ok(kept)
    })?;
    ensure!(kept.starts_with(&listed), "{kept}");
    new.finish()
}

#[test]
fn a_backup_uploads_a_damaged_image_again() -> Result<()> {
    let lan = Lan::new()?;
    let shared = Shared::new()?;
    let host = shared.host(&lan, "one")?;
    host.load_busybox()?;
    shoal(&host, "cluster init")?;
    shoal(
        &host,
        "service create --name idle --stop-signal SIGKILL busybox:1 sleep 100000",
    )?;
    shared.shoal(&host, "backup store create far $DIR/store")?;
    shoal(&host, "cluster backup --to far")?;
    let mut packs = Vec::new();
    for dir in fs::read_dir(shared.path("store/cluster/data"))? {
        for pack in fs::read_dir(dir?.path())? {
            let path = pack?.path();
            packs.push((fs::read(&path)?, path));
        }
    }
    let (mut bytes, path) = packs
        .into_iter()
        .max_by_key(|(bytes, _)| bytes.len())
        .context("no pack")?;
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(path, bytes)?;

    expect_error(shoal(&host, "backup check --cluster --read-all"), "damaged")?;
    // A new schedule resets the status in the cluster.
    shoal(&host, "cluster update --backup-to far --backup-every 1h")?;
    shoal(&host, "cluster backup")?;
    shoal(&host, "backup check --cluster --read-all")?;
    host.finish()
}
