//! The ways out for a task whose data is missing, and the changes on a host that need none.

use super::{database, fails, write};
use anyhow::{Result, ensure};
use shoal_tests::{Host, SLEEP, WAIT_TIMEOUT, until};

/// Runs a shell script on the host while `db` has no task.
fn while_stopped(host: &Host, script: &str) -> Result<()> {
    host.shoal(&["service", "scale", "db=0"])?;
    host.administer(script)?;
    host.shoal(&["service", "scale", "--detach", "db=1"]).map(drop)
}

fn wait_advice(host: &Host, command: &str) -> Result<()> {
    until("the task to wait", WAIT_TIMEOUT, || {
        let why = host.shoal(&["service", "why", "db"])?;
        ensure!(why.contains("volume-node") && why.contains(command), "{why}");
        Ok(())
    })
}

#[test]
fn a_missing_volume_is_created_only_after_it_is_forgotten() -> Result<()> {
    let host = Host::with_busybox("missing")?;
    database(&host, host.name())?;
    let dir = host.state_dir().join("volumes/data").display().to_string();
    while_stopped(
        &host,
        &format!("cp -r {dir} /root/copy; rm -r {dir}; mv /root/copy {dir}"),
    )?;
    host.wait_content("db.1", "/data/file", "first")?;
    fails(&host, &["volume", "forget", "data"], "is still on node")?;

    while_stopped(&host, &format!("rm -r {dir}"))?;
    wait_advice(&host, "shoal volume forget data")?;
    fails(&host, &["volume", "create", "data"], "is missing")?;
    fails(&host, &["volume", "adopt", "data"], "is missing")?;
    let run = host.shoal_output(&["run", "--rm", "-v", "data:/data", "busybox:1", "true"])?;
    ensure!(
        !run.status.success() && String::from_utf8_lossy(&run.stderr).contains("is missing"),
        "{run:?}"
    );
    host.shoal(&["volume", "forget", "data"])?;
    host.wait_running("db", 1)?;
    ensure!(host.run_script("db.1", "ls -A /data")?.is_empty());
    host.finish()
}

#[test]
fn a_folder_may_be_rebuilt_but_the_copy_beneath_its_disk_must_be_adopted() -> Result<()> {
    let host = Host::with_busybox("beneath")?;
    host.write_file("/srv/site/file", "first")?;
    host.create(
        "db",
        &["--mount", "type=bind,source=/srv/site,target=/data"],
        &SLEEP,
    )?;
    while_stopped(
        &host,
        "rm -r /srv/site; mkdir /srv/site; printf rebuilt >/srv/site/file",
    )?;
    host.wait_content("db.1", "/data/file", "rebuilt")?;

    while_stopped(
        &host,
        "cp -a /srv/site /srv/disk; mount --bind /srv/disk /srv/site",
    )?;
    host.wait_content("db.1", "/data/file", "rebuilt")?;
    write(&host, "newer")?;
    while_stopped(&host, "umount /srv/site")?;
    wait_advice(&host, "shoal volume adopt /srv/site")?;
    host.shoal(&["volume", "adopt", "/srv/site"])?;
    host.wait_content("db.1", "/data/file", "rebuilt")?;
    host.finish()
}

#[test]
fn a_task_waits_for_every_disk_and_refuses_a_copy_that_a_restore_has_superseded() -> Result<()> {
    let hosts = vec![Host::with_busybox("disks")?];
    let host = &hosts[0];
    shoal_tests::folder_store(&hosts)?;
    let disk = host.dir().join("extra").display().to_string();
    host.administer(&format!("mkdir -p {disk} /srv/db/part /srv/site"))?;
    host.run("mount", &format!("--bind {disk} /srv/site"))?;
    let mounts = [
        "--mount",
        "type=bind,source=/srv/db,target=/data",
        "--mount",
        "type=bind,source=/srv/site,target=/site,readonly",
    ];
    host.create("db", &mounts, &SLEEP)?;
    write(host, "first")?;
    while_stopped(host, "umount /srv/site")?;
    wait_advice(host, "no disk is mounted at /srv/site")?;
    host.shoal(&["volume", "forget", "/srv/site"])?;
    host.wait_content("db.1", "/data/file", "first")?;

    host.shoal(&["volume", "backup", "/srv/db"])?;
    while_stopped(host, "mv /srv/db /srv/old")?;
    wait_advice(host, "shoal volume restore /srv/db")?;
    host.shoal(&["volume", "restore", "/srv/db"])?;
    host.wait_content("db.1", "/data/file", "first")?;
    while_stopped(host, "mv /srv/db /srv/new; mv /srv/old /srv/db")?;
    wait_advice(host, "other files are in its place")?;
    host.shoal(&["volume", "adopt", "/srv/db"])?;

    while_stopped(
        host,
        &format!("truncate -s 8M {disk}/image; mkfs.ext4 -q {disk}/image; mount {disk}/image /srv/db/part"),
    )?;
    host.wait_content("db.1", "/data/file", "first")?;
    while_stopped(host, "umount /srv/db/part")?;
    wait_advice(host, "no disk is mounted at /srv/db/part")?;
    fails(host, &["volume", "backup", "/srv/db"], "missing")?;
    shoal_tests::finish(hosts)
}
