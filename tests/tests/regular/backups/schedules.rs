//! Scheduled backups of a stack, their hooks, and how their failures show.

use super::{database, fails, write};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, HostOptions, WAIT_TIMEOUT, finish, folder_store, text, until};
use std::{
    io::{BufRead, BufReader, Read},
    process::Stdio,
};

const STACK: &str = "
x-shoal:
  backup: {to: far}
services:
  db:
    image: busybox:1
    command: sleep 100000
    stop_signal: KILL
    network_mode: none
    volumes: [data:/data, ./uploads:/uploads]
    x-shoal:
      pre_backup: [{command: sh -ec 'test ! -e /broken; echo dumped > /data/dump'}]
      post_backup: [{command: sh -c 'rm -f /data/dump; test ! -e /broken || touch /cleaned'}]
volumes:
  data:
    x-shoal:
      backup: {to: far, every: 1s, keep: {last: 2}}
";

#[test]
fn a_stack_is_backed_up_on_schedule_with_its_hooks_and_project_folders() -> Result<()> {
    let daemon_args = ["--metrics-address", "127.0.0.1:9323"].map(str::to_owned).into();
    let mut hosts = vec![Host::new(
        "schedule",
        HostOptions {
            daemon_args,
            ..HostOptions::default()
        },
    )?];
    hosts[0].start_daemon()?;
    let host = &hosts[0];
    host.load_busybox()?;
    let file = host.dir().join("compose.yaml").display().to_string();
    std::fs::write(&file, STACK)?;
    let deploy = ["stack", "deploy", "-c", &file, "app"];
    fails(host, &deploy, "no backup store \"far\"")?;
    folder_store(&hosts)?;
    host.shoal(&deploy)?;
    let first = until("a backup", WAIT_TIMEOUT, || {
        host.backups("app_data")?
            .pop()
            .ok_or_else(|| anyhow::anyhow!("none"))
    })?;
    until("the first backup to expire", WAIT_TIMEOUT * 2, || {
        let backups = host.backups("app_data")?;
        ensure!(backups.len() == 2 && !backups.contains(&first), "{backups:?}");
        Ok(())
    })?;

    host.run_script("app_db.1", "touch /broken")?;
    let row = host.wait_volume("app_data", "Backup", "pre_backup[0]")?;
    ensure!(text(&row, "Backup").contains("exited with code 1"), "{row}");
    host.wait_content("app_db.1", "/cleaned", "")?;
    let warning = String::from_utf8(host.shoal_output(&["volume", "ls"])?.stderr)?;
    ensure!(warning.contains("pre_backup[0]"), "{warning}");
    let events = host.shoal(&[
        "events",
        "--since",
        "1h",
        "--until",
        "0s",
        "--filter",
        "type=volume",
    ])?;
    ensure!(
        events.contains("volume backup app_data") && events.contains("volume backup_failed app_data"),
        "{events}"
    );
    let page = host
        .command("curl")
        .args(["-s", "http://127.0.0.1:9323/metrics"])
        .output()?
        .stdout;
    let page = String::from_utf8(page)?;
    let failures = page
        .lines()
        .find(|line| line.starts_with("shoal_volume_backup_failures{volume=\"app_data\""));
    ensure!(failures.is_some_and(|line| !line.ends_with(" 0.0")), "{page}");

    // A changed policy restarts no task.
    let task = text(&host.wait_running("app_db", 1)?[0], "ID");
    std::fs::write(&file, STACK.replace("every: 1s, ", ""))?;
    host.shoal(&deploy)?;
    ensure!(text(&host.wait_running("app_db", 1)?[0], "ID") == task);
    host.wait_volume("app_data", "Status", "available")?;
    host.shoal(&["volume", "restore", "--as", "copy", "app_data"])?;
    ensure!(host.wait_volume_dir("copy")?.join("dump").exists());
    back_up_project_folder(host)?;
    finish(hosts)
}

/// Backs up the folder by hand, and then lists, pins, restores and removes that backup.
fn back_up_project_folder(host: &Host) -> Result<()> {
    let uploads = host.dir().join("uploads").display().to_string();
    host.run_script("app_db.1", "rm /broken; printf photo > /uploads/file")?;
    host.shoal(&["volume", "backup", &uploads])?;
    host.run_script("app_db.1", "rm /uploads/file")?;
    let stored = host.shoal(&["backup", "volumes", "-q"])?;
    ensure!(stored.lines().eq([uploads.as_str(), "app_data"]), "{stored}");
    let id = host.backups(&uploads)?.concat();
    host.shoal(&["backup", "pin", "--backup", &id, &uploads])?;
    fails(host, &["backup", "rm", "--backup", &id, &uploads], "is pinned")?;
    host.shoal(&["volume", "restore", &uploads])?;
    host.wait_content("app_db.1", "/uploads/file", "photo")?;
    host.shoal(&["backup", "unpin", "--backup", &id, &uploads])?;
    host.shoal(&["backup", "rm", "--backup", &id, &uploads])?;
    Ok(())
}

#[test]
fn commands_wait_for_a_running_backup() -> Result<()> {
    let hosts = vec![Host::with_busybox("waiting")?];
    let host = &hosts[0];
    folder_store(&hosts)?;
    let file = host.dir().join("compose.yaml").display().to_string();
    let held = "touch /began; until test -e /released; do sleep 0.1; done";
    let stack = STACK.replace("test ! -e /broken; echo dumped > /data/dump", held);
    std::fs::write(&file, stack.replace("every: 1s", "every: 1h"))?;
    host.shoal(&["stack", "deploy", "-c", &file, "app"])?;
    host.wait_content("app_db.1", "/began", "")?;

    run_after_held_backup(host, &["volume", "backup", "app_data"])?;
    let backups = host.backups("app_data")?;
    ensure!(backups.len() == 2, "{backups:?}");

    host.run_script("app_db.1", "rm /began /released")?;
    host.shoal(&["volume", "backup", "--detach", "app_data"])?;
    host.wait_content("app_db.1", "/began", "")?;
    let restore = ["volume", "restore", "--as", "copy", "app_data"];
    fails(host, &restore, "a backup of volume app_data is in progress")?;
    run_after_held_backup(host, &[&restore[..], &["--backup", &backups[0]]].concat())?;
    host.wait_volume_dir("copy")?;
    finish(hosts)
}

/// Runs a command that must wait for the backup whose hook is held, and then releases that hook.
fn run_after_held_backup(host: &Host, args: &[&str]) -> Result<()> {
    let mut command = host.shoal_command(args);
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
    let mut notes = BufReader::new(child.stderr.take().context("no pipe")?);
    let mut note = String::new();
    notes.read_line(&mut note)?;
    host.run_script("app_db.1", "touch /released")?;
    notes.read_to_string(&mut note)?;
    ensure!(child.wait()?.success(), "{note}");
    ensure!(note.starts_with("app_data: waiting for the backup"), "{note}");
    Ok(())
}

#[test]
fn a_failed_backup_saves_nothing_and_leaves_the_container_running() -> Result<()> {
    let hosts = vec![Host::with_busybox("failures")?];
    let host = &hosts[0];
    let store = folder_store(&hosts)?;
    let path = store.display().to_string();
    fails(host, &["backup", "store", "create", "other", &path], "password")?;
    database(host, host.name())?;

    // No last pass over this much new data fits into a millisecond.
    host.shoal(&[
        "volume",
        "update",
        "--backup-to",
        "far",
        "--backup-max-pause",
        "1ms",
        "data",
    ])?;
    host.shoal(&[
        "exec",
        "-d",
        "db.1",
        "sh",
        "-c",
        "while [ ! -e /stop ]; do dd if=/dev/urandom of=/data/big bs=1M count=30 conv=notrunc; done",
    ])?;
    until("the file to be written", WAIT_TIMEOUT, || {
        host.run_script("db.1", "test $(stat -c %s /data/big) -ge 30000000")
    })?;
    fails(host, &["volume", "backup", "data"], "raise max_pause")?;
    host.run_script("db.1", "touch /stop")?;
    ensure!(host.backups("data")?.is_empty());
    fails(
        host,
        &["backup", "store", "rm", "far"],
        "the backups of volume data",
    )?;

    host.shoal(&["volume", "update", "--backup-rm", "data"])?;
    std::fs::rename(&store, store.with_extension("gone"))?;
    fails(host, &["volume", "backup", "data"], &path)?;
    ensure!(!store.exists(), "the backup went to the node's own disk");
    write(host, "second")?;

    // A store can be pointed only to a place that has its files.
    fails(host, &["backup", "store", "update", "--url", &path, "far"], &path)?;
    ensure!(!store.exists(), "the update created a store");
    let moved = store.with_extension("gone").display().to_string();
    host.shoal(&["backup", "store", "update", "--url", &moved, "far"])?;
    host.shoal(&[
        "backup",
        "store",
        "create",
        "--read-only",
        "--password-file",
        "/root/password",
        "old",
        &moved,
    ])?;
    fails(host, &["volume", "backup", "--to", "old", "data"], "read-only")?;
    finish(hosts)
}

#[test]
fn a_schedule_does_not_supersede_the_backups_of_a_lost_volume() -> Result<()> {
    let hosts = vec![Host::with_busybox("history")?];
    let host = &hosts[0];
    folder_store(&hosts)?;
    host.shoal(&["volume", "create", "data"])?;
    host.wait_volume("data", "Status", "available")?;
    std::fs::write(host.wait_volume_dir("data")?.join("file"), "precious")?;
    host.shoal(&["volume", "backup", "data"])?;
    let saved = host.backups("data")?;
    host.shoal(&["volume", "rm", "data"])?;
    host.wait_volume("data", "Status", "removed")?;
    host.shoal(&["volume", "forget", "data"])?;

    host.shoal(&[
        "volume",
        "create",
        "--backup-to",
        "far",
        "--backup-every",
        "1h",
        "--backup-keep",
        "last=1",
        "data",
    ])?;
    host.wait_volume("data", "Backup", "shoal volume restore data")?;
    ensure!(host.backups("data")? == saved);
    host.shoal(&["volume", "restore", "data"])?;
    ensure!(!text(&host.wait_volume("data", "Backup", "ago")?, "Backup").contains("failed"));
    ensure!(std::fs::read_to_string(host.wait_volume_dir("data")?.join("file"))? == "precious");
    finish(hosts)
}
