//! Operations that run out of disk space, and a bucket that vanishes.

use super::wait_for_cleanup;
use anyhow::{Result, ensure};
use shoal_tests::{Host, HostOptions, Lan, S3Server, SLEEP, cluster, finish, folder_store, join, wait_nodes};

fn database(manager: &Host, megabytes: u32) -> Result<String> {
    manager.create("db", &["--mount", "source=data,target=/data"], &SLEEP)?;
    manager.wait_volume("data", "Users", "db")?;
    manager.run_script(
        "db.1",
        &format!("dd if=/dev/urandom of=/data/file bs=1M count={megabytes}; md5sum /data/file"),
    )
}

#[test]
fn a_target_without_room_fails_the_move_or_restore_and_is_cleaned_up() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &[])?;
    let sum = database(&hosts[0], 100)?;
    hosts.push(lan.host_with(
        "small",
        HostOptions {
            disk: Some("64m"),
            ..HostOptions::default()
        },
    )?);
    join(&hosts[1], &hosts[0], "worker")?;
    wait_nodes(&hosts[0], 2)?;
    folder_store(&hosts)?;
    let one = &hosts[0];
    one.shoal(&["volume", "backup", "data"])?;
    for args in [["move", "--to"], ["restore", "--node"]] {
        let error = one.shoal_fails(1, &["volume", args[0], args[1], "small", "data"])?;
        ensure!(error.contains(" small") && error.contains("full"), "{error}");
        wait_for_cleanup(&hosts[1])?;
        ensure!(one.run_script("db.1", "md5sum /data/file")? == sum);
    }
    finish(hosts)
}

#[test]
fn a_bucket_that_refuses_or_vanishes_fails_the_backup() -> Result<()> {
    if shoal_tests::skips_without("seaweedfs")? {
        return Ok(());
    }
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &[])?;
    let mut server = S3Server::on_lan(&lan)?;
    let one = &hosts[0];
    one.s3_store(&server)?;
    database(one, 1)?;
    one.shoal(&["volume", "backup", "data"])?;
    one.write_file(
        "/root/wrong",
        "AWS_ACCESS_KEY_ID=other\nAWS_SECRET_ACCESS_KEY=hunter2",
    )?;
    let error = one.shoal_fails(
        1,
        &["backup", "store", "update", "--keys-file", "/root/wrong", "far"],
    )?;
    ensure!(error.contains("refused") && !error.contains("hunter2"), "{error}");

    server.stop()?;
    one.shoal_fails(1, &["volume", "backup", "data"])?;
    one.wait_volume("data", "Backup", &server.endpoint())?;
    server.restart()?;
    ensure!(one.backups("data")?.len() == 1);
    server.remove_bucket()?;
    one.shoal_fails(1, &["volume", "backup", "data"])?;
    drop(server);
    finish(hosts)
}
