//! Backups on request, and restores in place, under another name and after the loss of a node.

use super::{database, fails, write};
use anyhow::{Result, ensure};
use shoal_tests::{Host, Lan, Restic, cluster, finish, folder_store, json_lines, text};

#[test]
fn a_volume_is_restored_to_a_point_in_time_and_restic_reads_its_backups() -> Result<()> {
    let hosts = vec![Host::with_busybox("points")?];
    let host = &hosts[0];
    let store = folder_store(&hosts)?;
    database(host, host.name())?;
    host.run_script(
        "db.1",
        "echo kept >/data/kept; ln -s /etc/passwd /data/link; chown 70:71 /data; chmod 750 /data",
    )?;
    fails(host, &["volume", "restore", "data"], "has no backup")?;
    host.shoal(&["volume", "backup", "data"])?;
    write(host, "second")?;
    host.shoal(&["volume", "backup", "--consistency", "stop", "data"])?;
    host.wait_content("db.1", "/data/file", "second")?;
    write(host, "third")?;
    let rows = json_lines(&host.shoal(&["backup", "ls", "--format", "json", "data"])?)?;
    ensure!(rows.len() == 2, "{rows:#?}");

    let output = host.shoal(&["volume", "restore", "--at", &text(&rows[0], "Time"), "data"])?;
    ensure!(output.contains(&text(&rows[0], "ID")), "{output}");
    host.wait_content("db.1", "/data/file", "first")?;
    let metadata = host.run_script("db.1", "stat -c '%u:%g %a' /data; readlink /data/link")?;
    ensure!(metadata == "70:71 750\n/etc/passwd\n", "{metadata}");
    ensure!(host.shoal(&["volume", "inspect", "-f", "{{.Labels.team}}", "data"])? == "a\n");
    ensure!(std::fs::read_to_string(host.wait_volume_dir("data.before-")?.join("file"))? == "third");

    host.shoal(&["volume", "restore", "--as", "copy", "data"])?;
    ensure!(std::fs::read_to_string(host.wait_volume_dir("copy")?.join("file"))? == "second");
    fails(
        host,
        &["volume", "restore", "--as", "copy", "data"],
        "already has a volume named copy",
    )?;

    let password = host.shoal(&["backup", "store", "password", "--volume", "data", "far"])?;
    let restic = Restic::folder(&store.join("volumes/data/1"), password.trim());
    restic.restore("latest", &host.dir().join("restored"))?;
    ensure!(std::fs::read_to_string(host.dir().join("restored/_data/file"))? == "second");

    host.shoal(&["backup", "check", "--read-all", "data"])?;
    host.shoal(&["backup", "rm", "--backup", &text(&rows[1], "ID"), "data"])?;
    host.wait_volume("data", "LastBackup", &text(&rows[0], "Time"))?;
    // After a failed check, a backup reads its data back, and replaces what is corrupt.
    let packs = store.join("volumes/data/1/data");
    damage(&packs)?;
    fails(host, &["backup", "check", "--read-all", "data"], "damaged")?;
    damage(&packs)?;
    host.shoal(&["volume", "backup", "data"])?;
    host.shoal(&["backup", "check", "data"])?;
    ensure!(!text(&host.wait_volume("data", "Backup", "ago")?, "Backup").contains("failed"));
    damage(&packs)?;
    fails(host, &["backup", "check", "--read-all", "data"], "damaged")?;
    host.wait_volume("data", "Backup", "check failed")?;
    write(host, "fourth")?;
    host.shoal(&["volume", "backup", "data"])?;
    fails(
        host,
        &["volume", "restore", "--at", &text(&rows[0], "Time"), "data"],
        "damaged",
    )?;
    host.wait_content("db.1", "/data/file", "fourth")?;
    finish(hosts)
}

/// Inverts every byte of a repository's packs. A second call repairs them.
fn damage(packs: &std::path::Path) -> Result<()> {
    for dir in std::fs::read_dir(packs)? {
        for pack in std::fs::read_dir(dir?.path())? {
            let path = pack?.path();
            std::fs::write(
                &path,
                Vec::from_iter(std::fs::read(&path)?.iter().map(|byte| !byte)),
            )?;
        }
    }
    Ok(())
}

#[test]
fn the_volumes_of_a_lost_node_are_recovered_and_its_old_data_is_set_aside() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &["two"])?;
    folder_store(&hosts)?;
    database(&hosts[0], "two")?;
    hosts[0].shoal(&["volume", "backup", "data"])?;
    write(&hosts[0], "unsaved")?;
    fails(&hosts[0], &["volume", "recover", "two"], "node two is not down")?;
    hosts[1].power_off()?;
    let one = &hosts[0];
    one.wait_volume("data", "Status", "node down")?;

    let output = one.shoal(&["volume", "recover", "two"])?;
    ensure!(
        output.contains("data: restored on one from backup") && output.contains(" ago "),
        "{output}"
    );
    one.wait_content("db.1", "/data/file", "first")?;

    hosts[1].start_daemon()?;
    ensure!(std::fs::read_to_string(hosts[1].wait_volume_dir("data.diverged-")?.join("file"))? == "unsaved");
    hosts[0].wait_volume("data", "Node", "one")?;
    hosts[0].wait_content("db.1", "/data/file", "first")?;
    finish(hosts)
}
