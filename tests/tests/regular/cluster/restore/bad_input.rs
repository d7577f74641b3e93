//! A restore that is refused or killed leaves either no cluster or the whole one, and a failed backup no file.

use super::{Shared, destroy, expect_error, info, shoal};
use anyhow::{Result, ensure};
use shoal_tests::{Host, HostOptions, Lan, SLEEP, WAIT_TIMEOUT, until, wait_nodes};
use std::fs;

/// Returns a host whose cluster has a service and was backed up to `prod.backup`.
fn backed_up(lan: &Lan, shared: &Shared, options: HostOptions) -> Result<Host> {
    let old = lan.host_with("old", options)?;
    old.mount_shared(shared.0.path())?;
    old.load_busybox()?;
    shoal(&old, "cluster init")?;
    old.create("web", &["--detach"], &SLEEP)?;
    shared.shoal(&old, "cluster backup --output $DIR/prod.backup")?;
    Ok(old)
}

fn expect_no_cluster(host: &Host) -> Result<()> {
    expect_error(shoal(host, "cluster info"), "in no cluster")?;
    let files = host.run("ls", &host.state_dir().display().to_string())?;
    ensure!(
        !files.contains("staging") && !files.contains("founding"),
        "{files}"
    );
    Ok(())
}

#[test]
fn bad_input_changes_nothing() -> Result<()> {
    let lan = Lan::new()?;
    let shared = Shared::new()?;
    let options = HostOptions {
        disk: Some("64m"),
        ..HostOptions::default()
    };
    let old = backed_up(&lan, &shared, options)?;
    let good = fs::read(shared.path("prod.backup"))?;
    expect_error(
        shared.shoal(&old, "cluster restore $DIR/prod.backup"),
        "already belongs",
    )?;
    expect_error(shoal(&old, "cluster backup --to missing"), "no backup store")?;
    expect_error(shoal(&old, "cluster update --backup-every 1h"), "--backup-to")?;
    expect_error(
        shared.shoal(&old, "cluster backup --output $DIR/"),
        "regular file",
    )?;
    // A backup that fails keeps the previous file.
    old.fill_disk()?;
    expect_error(
        shared.shoal(&old, "cluster backup --output $DIR/prod.backup"),
        "No space left",
    )?;
    old.free_disk()?;
    ensure!(fs::read(shared.path("prod.backup"))? == good && fs::read_dir(shared.path(""))?.count() == 2);
    destroy([old])?;

    let host = shared.host(&lan, "new")?;
    let mut altered = good.clone();
    altered[good.len() - 100] ^= 1;
    for (content, expected) in [
        (&good[..good.len() / 2], "truncated or damaged"),
        (&altered, "truncated or damaged"),
        (b"services: {}", "found other data"),
    ] {
        fs::write(shared.path("bad.backup"), content)?;
        expect_error(shared.shoal(&host, "cluster restore $DIR/bad.backup"), expected)?;
    }
    let file = shared.path("prod.backup");
    let wrong = shared.path("bad.backup");
    expect_error(
        shoal(&host, &format!("cluster restore {file} --password-file {wrong}")),
        "password is wrong",
    )?;
    expect_error(shared.shoal(&host, "cluster restore $DIR/missing"), "cannot read")?;
    expect_error(
        shared.shoal(&host, "cluster restore $DIR/prod.backup --at 1h"),
        "expected a backup store",
    )?;
    expect_error(shoal(&host, "cluster rejoin 127.0.0.1"), "in no cluster")?;
    expect_no_cluster(&host)?;
    ensure!(shoal(&host, "image ls --quiet")?.is_empty());
    host.finish()
}

#[test]
fn a_killed_restore_leaves_no_cluster_or_the_whole_one() -> Result<()> {
    let lan = Lan::new()?;
    let shared = Shared::new()?;
    destroy([backed_up(&lan, &shared, HostOptions::default())?])?;
    let mut host = shared.host(&lan, "new")?;
    for point in ["1-unpacked", "2-staged", "3-images-loaded", "4-committed"] {
        expect_no_cluster(&host)?;
        host.arm(&format!("restore.{point}"))?;
        expect_error(
            shared.shoal(&host, "cluster restore $DIR/prod.backup"),
            "connection",
        )?;
        host.wait_daemon_killed()?;
        host.start_daemon()?;
    }
    wait_nodes(&host, 1)?;
    ensure!(!info(&host)?["Hold"].is_null());
    until("the node to connect", WAIT_TIMEOUT, || {
        shoal(&host, "cluster resume --force")
    })?;
    until("the task to run", WAIT_TIMEOUT, || {
        shoal(&host, "exec web.1 true")
    })?;
    host.finish()
}
