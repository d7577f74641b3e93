//! Backups that meet a service while it starts. None may succeed without that service's hooks.

use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, WAIT_TIMEOUT, finish, folder_store, until};
use std::process::Stdio;

/// `db` starts when `gate` has the file `/open`. Its first backup is due as soon as the volume exists.
const GATED: &str = "
services:
  gate:
    image: busybox:1
    command: sleep 100000
    stop_signal: KILL
    network_mode: none
    healthcheck: {test: test -e /open, interval: 100ms, start_period: 1h, start_interval: 100ms}
  db:
    image: busybox:1
    command: sleep 100000
    stop_signal: KILL
    network_mode: none
    depends_on: {gate: {condition: service_healthy}}
    volumes: [data:/data]
    x-shoal:
      pre_backup: [{command: touch /data/dump}]
volumes:
  data:
    x-shoal:
      backup: {to: far, every: 1h}
";

/// The hook of `db` holds each backup until that container has the file `/released`.
const HELD: &str = "
services:
  db:
    image: busybox:1
    command: sleep 100000
    stop_signal: KILL
    network_mode: none
    volumes: [data:/data]
    x-shoal:
      pre_backup: [{command: sh -c 'touch /began; until test -e /released; do sleep 0.1; done'}]
  late:
    image: busybox:1
    command: sleep 100000
    stop_signal: KILL
    network_mode: none
    volumes: [data:/data:ro]
    x-shoal:
      pre_backup: [{command: touch /prepared}]
volumes:
  data:
    x-shoal:
      backup: {to: far}
";

#[test]
fn the_first_backup_waits_for_a_starting_service_and_runs_its_hooks() -> Result<()> {
    let hosts = vec![Host::with_busybox("starting")?];
    let host = &hosts[0];
    folder_store(&hosts)?;
    host.shoal(&["stack", "deploy", "--detach", "-c", &save(host, GATED)?, "app"])?;
    open_gate_and_expect_dump(host)?;
    finish(hosts)
}

#[test]
fn a_volumes_own_hook_waits_for_a_starting_service_too() -> Result<()> {
    let hosts = vec![Host::with_busybox("own")?];
    let host = &hosts[0];
    folder_store(&hosts)?;
    let (services, _) = GATED.split_once("    x-shoal:").context("the hooks")?;
    let stack = format!("{services}volumes: {{data: }}\n");
    host.shoal(&["stack", "deploy", "--detach", "-c", &save(host, &stack)?, "app"])?;
    host.wait_volume("app_data", "Node", host.name())?;
    let settings = [
        "--backup-to=far",
        "--backup-every=1h",
        "--pre-backup=touch /data/dump",
    ];
    host.shoal(&[&["volume", "update", "app_data"], &settings[..]].concat())?;
    open_gate_and_expect_dump(host)?;
    finish(hosts)
}

/// Lets `db` start once a backup has begun, and checks that this backup has the hook's file.
fn open_gate_and_expect_dump(host: &Host) -> Result<()> {
    host.wait_volume("app_data", "Status", "back")?;
    until("the gate to open", WAIT_TIMEOUT, || {
        host.run_script("app_gate.1", "touch /open")
    })?;
    let first = until("a backup", WAIT_TIMEOUT, || {
        host.backups("app_data")?.pop().context("none")
    })?;
    host.shoal(&[
        "volume", "restore", "--as", "copy", "--backup", &first, "app_data",
    ])?;
    ensure!(host.wait_volume_dir("copy")?.join("dump").exists());
    Ok(())
}

#[test]
fn a_backup_fails_if_a_service_starts_after_its_hooks_were_skipped() -> Result<()> {
    start_service_during_backup("pause")
}

#[test]
fn a_live_backup_that_has_skipped_hooks_is_not_saved() -> Result<()> {
    start_service_during_backup("live")
}

fn start_service_during_backup(consistency: &str) -> Result<()> {
    let hosts = vec![Host::with_busybox("late")?];
    let host = &hosts[0];
    folder_store(&hosts)?;
    host.shoal(&["stack", "deploy", "-c", &save(host, HELD)?, "app"])?;
    host.wait_volume("app_data", "Node", host.name())?;
    host.shoal(&["service", "scale", "app_late=0"])?;

    let mut command = host.shoal_command(&["volume", "backup", "--consistency", consistency, "app_data"]);
    let backup = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
    host.wait_content("app_db.1", "/began", "")?;
    host.shoal(&["service", "scale", "app_late=1"])?;
    host.run_script("app_db.1", "touch /released")?;
    let output = backup.wait_with_output()?;
    let error = String::from_utf8(output.stderr)?;
    ensure!(
        !output.status.success() && error.contains("started during the backup"),
        "{error}"
    );
    ensure!(host.backups("app_data")?.is_empty());

    host.shoal(&["volume", "backup", "app_data"])?;
    host.wait_content("app_late.1", "/prepared", "")?;
    finish(hosts)
}

/// Writes the compose file and returns its path.
fn save(host: &Host, stack: &str) -> Result<String> {
    let file = host.dir().join("compose.yaml");
    std::fs::write(&file, stack)?;
    Ok(file.display().to_string())
}
