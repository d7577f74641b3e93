//! A container that was frozen for a backup runs again, whatever happens to the daemon.

use anyhow::{Result, ensure};
use shoal_tests::{Host, WAIT_TIMEOUT, dist, finish, folder_store, until};
use std::os::unix::fs::PermissionsExt as _;

/// Stands in for `shoal-data`, and hangs in the last pass once `/run/hang` exists.
const HANGING_HELPER: &str = r#"#!/bin/sh
[ -e /run/hang ] || exec PROGRAM
read -r job
case $job in '{"List"'*) echo '{"Done":{"Backups":[]}}' >&0; exit ;; esac
echo '{"Ready":{"remaining":0}}' >&0
read -r quiesced
touch /run/frozen
read -r never
"#;

#[test]
fn the_shim_thaws_a_container_if_the_daemon_dies_or_hangs() -> Result<()> {
    let mut hosts = vec![Host::with_busybox("freezes")?];
    folder_store(&hosts)?;
    let host = &mut hosts[0];
    let helper = host.dir().join("helper");
    let program = dist().join("dev/shoal-data").canonicalize()?;
    std::fs::write(
        &helper,
        HANGING_HELPER.replace("PROGRAM", &program.display().to_string()),
    )?;
    std::fs::set_permissions(&helper, std::fs::Permissions::from_mode(0o755))?;
    host.set_daemon_args(&["--data-helper", &helper.display().to_string()]);
    host.restart_daemon()?;
    host.write_file("/run/hang", "")?;
    let beat = ["sh", "-c", "while :; do touch /data/alive; sleep 0.05; done"];
    host.create("db", &["--mount", "source=data,target=/data"], &beat)?;
    host.wait_volume("data", "Users", "db")?;
    let alive = host.wait_volume_dir("data")?.join("alive");

    for (signal, max_pause) in [("-STOP", "3s"), ("-KILL", "1h")] {
        host.shoal(&[
            "volume",
            "update",
            "--backup-to",
            "far",
            "--backup-max-pause",
            max_pause,
            "data",
        ])?;
        host.shoal(&["volume", "backup", "--detach", "data"])?;
        until("the freeze", WAIT_TIMEOUT, || {
            Ok(std::fs::remove_file(host.external_path("/run/frozen".as_ref()))?)
        })?;
        // Only the long pause is certain to outlast these commands.
        if signal == "-KILL" {
            ensure!(host.shoal(&["ps"])?.contains("Paused"));
            super::fails(host, &["volume", "rm", "data"], "is being backed up")?;
        }
        std::fs::remove_file(&alive)?;
        let daemon = host.daemon_pid()?.to_string();
        host.signal(signal, &daemon)?;
        until("the container to run", WAIT_TIMEOUT, || {
            Ok(std::fs::metadata(&alive)?)
        })?;
        if signal == "-STOP" {
            host.signal("-CONT", &daemon)?;
            host.wait_volume("data", "Backup", "failed")?;
        }
    }
    host.wait_daemon()?;
    std::fs::remove_file(host.external_path("/run/hang".as_ref()))?;
    host.start_daemon()?;
    // The new leader starts the backup over.
    until("the backup", WAIT_TIMEOUT, || {
        ensure!(host.backups("data")?.len() == 1);
        Ok(())
    })?;
    finish(hosts)
}
