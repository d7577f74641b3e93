//! State directories of past releases load completely: services, tasks, networks, images, volumes and containers.
//!
//! `tests/data/version-1.tar.gz` is from a single-node cluster at commit 390188e, `version-11.tar.gz` from commit
//! 78e668e8, `version-17.tar.gz` from commit 1a41b9ff, `version-18.tar.gz` from commit 89141edc, and `version-19.tar.gz`
//! from commit 09f53d4a. The last three include their backup store.
//! The archives omit the busybox binary from their layers, blobs and cluster backups, so the test copies in this machine's.

use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, HostOptions, WAIT_TIMEOUT, install, until};
use std::{fs, path::Path};

fn unpack(host: &Host, archive: &str) -> Result<()> {
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("data").join(archive);
    let state = host.state_dir();
    fs::create_dir(&state)?;
    let mut tar = host.command("tar");
    let status = tar.arg("-xzf").arg(archive).arg("-C").arg(&state).status()?;
    ensure!(status.success(), "tar: {status}");
    let layers = fs::read_dir(state.join("runtime/layers"))?.flatten();
    let mut dirs = layers.map(|layer| layer.path().join("bin"));
    let bin = dirs.find(|dir| dir.exists()).context("no layer")?;
    install(Path::new("/bin/busybox"), &bin.join("busybox"))
}

#[test]
fn first_release_state_loads_with_expired_certificate() -> Result<()> {
    let options = HostOptions {
        clock: Some("+400d"),
        ..HostOptions::default()
    };
    let mut host = Host::new("upgraded", options)?;
    unpack(&host, "version-1.tar.gz")?;
    host.start_daemon()?;
    for (service, replicas) in [("kept_web", 3), ("kept_store", 1), ("every", 1)] {
        until("the stored tasks to be replaced", WAIT_TIMEOUT, || {
            for task in host.running(service, replicas)? {
                host.shoal(&["exec", &task, "hostname"])?;
            }
            Ok(())
        })?;
    }
    let page = until("the published port", WAIT_TIMEOUT, || {
        host.net()?.get("127.0.0.1:18099")
    })?;
    ensure!(page.contains("hello"), "{page}");
    let page = host.shoal(&["exec", "kept_store.1", "wget", "-qO-", "http://site/"])?;
    ensure!(page == "hello\n", "by its alias: {page}");
    until("the volume to have both starts", WAIT_TIMEOUT, || {
        let log = host.shoal(&["exec", "kept_store.1", "cat", "/data/log"])?;
        ensure!(log == "started\nstarted\n", "{log}");
        Ok(())
    })?;

    // The previous revision is stored too, and new tasks can be created from the image.
    host.shoal(&["service", "rollback", "--detach", "--to=1", "every"])?;
    let spec = host.inspect("service", "every")?["Spec"].to_string();
    ensure!(spec.contains("A=1") && !spec.contains("B=2"), "{spec}");
    host.shoal(&["service", "scale", "kept_web=4"])?;
    host.finish()
}

#[test]
fn second_release_state_loads_with_secrets_history_and_containers() -> Result<()> {
    let mut host = Host::new("upgraded", HostOptions::default())?;
    unpack(&host, "version-11.tar.gz")?;
    host.start_daemon()?;
    let wait_for = |path: &str, expected: &str| {
        until(&format!("{path} in all tasks"), WAIT_TIMEOUT, || {
            for task in host.running("kept_web", 3)? {
                let found = host.shoal(&["exec", &task, "cat", path])?;
                ensure!(found.starts_with(expected), "{found}");
            }
            Ok(())
        })
    };
    wait_for("/run/secrets/token", "second")?;
    wait_for("/site", "slot ")?;
    let page = until("the published port", WAIT_TIMEOUT, || {
        host.net()?.get("127.0.0.1:18099")
    })?;
    ensure!(page == "hello", "{page}");
    let page = host.shoal(&["exec", "kept_store.1", "busybox", "wget", "-qO-", "http://site/"])?;
    ensure!(page == "hello\n", "by its alias: {page}");
    let log = host.shoal(&["exec", "kept_store.1", "cat", "/data/log"])?;
    ensure!(log == "started\nstarted\n", "{log}");

    // The stopped container appends to its own file and prints it.
    let output = host.shoal(&["start", "--attach", "stopped"])?;
    ensure!(output == "written\nwritten\n", "{output}");
    host.shoal(&["stack", "rollback", "kept"])?;
    wait_for("/run/secrets/token", "first")?;
    host.finish()
}

#[test]
fn third_release_state_adopts_its_volume_and_continues_its_backups() -> Result<()> {
    let mut host = Host::new("upgraded", HostOptions::default())?;
    unpack(&host, "version-17.tar.gz")?;
    host.run(
        "mv",
        &format!("{}/store /var/lib/shoal-kept-store", host.state_dir().display()),
    )?;
    host.start_daemon()?;
    host.wait_content("kept_store.1", "/data/log", "started\nstarted\n")?;
    let released = host.backups("kept_data")?;
    let pin = ["backup", "pin", "kept_data", "--backup", &released[0]];
    ensure!(
        host.shoal(&["cluster", "info"])?
            .contains("shoal cluster finalize")
    );
    ensure!(host.shoal(&["cluster", "finalize"])?.contains("now uses"));
    ensure!(host.shoal(&["cluster", "finalize"])?.contains("already uses"));
    ensure!(!host.shoal(&["cluster", "info"])?.contains("finalize"));
    until("the volume's identity", WAIT_TIMEOUT, || {
        let data = &host.inspect("node", "self")?["Description"]["Data"];
        ensure!(
            data[0]["Name"] == "kept_data" && data[0]["Missing"] == false,
            "{data}"
        );
        Ok(())
    })?;
    host.shoal(&["exec", "kept_store.1", "sh", "-c", "echo ruined > /data/log"])?;
    host.shoal(&["volume", "restore", "kept_data"])?;
    host.wait_content("kept_store.1", "/data/log", "started\nstarted\n")?;
    host.shoal(&["volume", "backup", "kept_data"])?;
    let all = host.backups("kept_data")?;
    ensure!(all.len() == 2 && all[..1] == released, "{all:?}");
    host.shoal(&pin)?;
    ensure!(host.shoal(&["backup", "ls", "-q", "--cluster"])?.lines().count() == 1);
    host.finish()
}

#[test]
fn fourth_release_state_is_raised_and_gets_its_outcomes() -> Result<()> {
    let mut host = Host::new("upgraded", HostOptions::default())?;
    unpack(&host, "version-18.tar.gz")?;
    let store = host.state_dir().join("store");
    host.run("mv", &format!("{} /var/lib/shoal-kept-store", store.display()))?;
    host.start_daemon()?;
    host.wait_content("kept_store.1", "/data/log", "started\nstarted\n")?;
    host.wait_content("kept_web.1", "/run/secrets/token", "second\n")?;
    ensure!(host.shoal(&["start", "--attach", "stopped"])? == "written\nwritten\n");
    ensure!(host.backups("kept_data")?.len() == 1);
    let format = || host.shoal(&["cluster", "info", "--format={{.Upgrade.EntryFormat}}"]);
    let outcomes = || host.shoal(&["service", "history", "--format={{.Outcome}}", "kept_web"]);
    until("the outcome of the running revision", WAIT_TIMEOUT, || {
        let found = outcomes()?;
        ensure!(format()? == "19\n" && found == "good\nunproven\n", "{found}");
        Ok(())
    })?;
    host.shoal(&["stack", "rollback", "kept"])?;
    host.wait_content("kept_web.1", "/run/secrets/token", "first\n")?;
    host.finish()
}

#[test]
fn fifth_release_state_keeps_its_modes_before_and_after_finalizing() -> Result<()> {
    let mut host = Host::new("upgraded", HostOptions::default())?;
    unpack(&host, "version-19.tar.gz")?;
    let store = host.state_dir().join("store");
    host.run("mv", &format!("{} /var/lib/shoal-kept-store", store.display()))?;
    host.start_daemon()?;
    host.wait_content("kept_store.1", "/data/log", "started\nstarted\n")?;
    ensure!(host.backups("kept_data")?.len() == 1);
    // The replica finds its anonymous volume, and adds the second line.
    until("the kept volume", WAIT_TIMEOUT, || {
        let seen = host.shoal(&["exec", "shop_app.1", "cat", "/anonymous/seen"])?;
        ensure!(seen.lines().count() == 2, "{seen}");
        Ok(())
    })?;
    let format = || host.shoal(&["cluster", "info", "--format={{.Upgrade.EntryFormat}}"]);
    ensure!(format()? == "19\n");
    let labels = host.shoal(&[
        "service",
        "inspect",
        "--format={{json .Spec.Labels}}",
        "shop_idle",
    ])?;
    ensure!(labels.contains(r#""shoal.stopped-replicas":"1""#), "{labels}");

    host.shoal(&["cluster", "finalize"])?;
    ensure!(format()? == "20\n");
    host.shoal(&["compose", "-p", "shop", "start", "idle"])?;
    host.wait_content("shop_idle.1", "/own-file", "run\nrun\n")?;
    host.finish()
}
