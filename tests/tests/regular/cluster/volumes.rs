//! A named volume lives on one node's disk. Its service returns to that node, or reports what it is waiting
//! for.

use super::{cluster, finish, spread};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, HostOptions, Lan, WAIT_TIMEOUT, until};

/// Each database task appends a line to its volume.
const DATABASE: [&str; 3] = ["sh", "-c", "echo begun >> /data/log; exec sleep 100000"];

fn availability(manager: &Host, node: &str, availability: &str) -> Result<()> {
    manager.shoal(&["node", "update", "--availability", availability, node])?;
    Ok(())
}

/// Returns the log in the volume of the database's only task, which must run on `node`.
fn log(manager: &Host, node: &Host) -> Result<String> {
    let spread = spread(manager, "db", 1)?;
    ensure!(spread.contains_key(node.name()), "it runs on {spread:?}");
    until("the database to write", WAIT_TIMEOUT, || {
        let content = manager.shoal(&["exec", "db.1", "cat", "/data/log"])?;
        ensure!(!content.is_empty(), "nothing yet");
        Ok(content)
    })
}

fn wait_why(manager: &Host, expect: &[&str]) -> Result<()> {
    until("the task to wait for its volume", WAIT_TIMEOUT, || {
        let why = manager.shoal(&["service", "why", "db"])?;
        ensure!(expect.iter().all(|part| why.contains(part)), "{why}");
        Ok(())
    })
    .with_context(|| manager.daemon_log())
}

#[test]
fn a_database_returns_to_the_node_of_its_volume() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let one = &hosts[0];
    let two = &hosts[1];
    availability(one, "one", "drain")?;
    let mount = "type=volume,source=data,target=/data";
    one.create("db", &["--mount", mount], &DATABASE)?;
    availability(one, "one", "active")?;
    ensure!(log(one, two)? == "begun\n", "expected the first start");
    until("the managers to know the volume", WAIT_TIMEOUT, || {
        let volumes = one.shoal(&["node", "inspect", "-f", "{{json .Description.Volumes}}", "two"])?;
        ensure!(volumes.trim() == r#"["data"]"#, "{volumes}");
        Ok(())
    })?;

    availability(one, "two", "drain")?;
    wait_why(
        one,
        &[
            "volume data is on node two",
            "drained",
            "volume --node two rm data",
        ],
    )?;
    availability(one, "two", "active")?;
    ensure!(
        log(one, two)? == "begun\nbegun\n",
        "the task got a different volume"
    );

    // After the volume is removed, the service starts elsewhere with an empty one.
    availability(one, "two", "drain")?;
    wait_why(one, &["volume data is on node two"])?;
    until("the volume to be free", WAIT_TIMEOUT, || {
        one.shoal(&["volume", "--node", "two", "rm", "data"]).map(drop)
    })?;
    ensure!(log(one, one)? == "begun\n", "the volume is not new");
    finish(hosts)
}

#[test]
fn nocopy_leaves_a_new_volume_empty() -> Result<()> {
    let host = Host::with_busybox("nocopy")?;
    for (volume, expected) in [("plain:/home", "user\n"), ("empty:/home:nocopy", "")] {
        let found = host.shoal(&[
            "run",
            "--rm",
            "--network=none",
            "-v",
            volume,
            "busybox:1",
            "ls",
            "/home",
        ])?;
        ensure!(found == expected, "{volume}: {found}");
    }
    host.finish()
}

/// A tmpfs with options that Shoal implements as an anonymous volume of the local driver.
const TMPFS: &str = "
services:
  web:
    image: busybox:1
    command: [sleep, '100000']
    network_mode: none
    stop_signal: SIGKILL
    tmpfs: ['/cache:exec,uid=5,noatime,size=10%']
";

#[test]
fn tmpfs_with_options_is_removed_with_its_task() -> Result<()> {
    let host = Host::with_busybox("tmpfs")?;
    let file = super::compose_file(&host, TMPFS)?;
    host.shoal(&["stack", "deploy", "-q", "-c", &file, "app"])?;
    let script = "stat -f -c %T /cache; stat -c %u /cache; cp /bin/busybox /cache/echo; /cache/echo runs";
    let found = host.shoal(&["exec", "app_web.1", "sh", "-c", script])?;
    ensure!(found == "tmpfs\n5\nruns\n", "{found}");
    host.shoal(&["stack", "rm", "--detach=false", "app"])?;
    until("the volume to be removed", WAIT_TIMEOUT, || {
        let volumes = host.shoal(&["volume", "ls", "-q"])?;
        ensure!(volumes.is_empty(), "{volumes}");
        Ok(())
    })?;
    host.finish()
}

/// A data-only container, as found in single-host Compose files.
const DATA_CONTAINER: &str = "
x-all: &all { image: 'busybox:1', network_mode: none, stop_signal: SIGKILL }
services:
  data:
    <<: *all
    container_name: files
    command: [sh, -c, 'echo written > /data/file']
    volumes: [/data]
  reader:
    <<: *all
    command: [sleep, '100000']
    volumes_from: ['container:files:ro']
    depends_on: { data: { condition: service_completed_successfully } }
";

#[test]
fn volumes_from_shares_an_anonymous_volume_which_outlives_the_stack() -> Result<()> {
    let host = Host::with_busybox("volumes-from")?;
    let file = super::compose_file(&host, DATA_CONTAINER)?;
    host.shoal(&["stack", "deploy", "-q", "--strict", "-c", &file, "app"])?;
    let script = "cat /data/file; touch /data/new || echo read-only";
    let found = host.shoal(&["exec", "app_reader.1", "sh", "-c", script])?;
    ensure!(found == "written\nread-only\n", "{found}");
    host.shoal(&["stack", "rm", "--detach=false", "app"])?;
    let volumes = host.shoal(&["volume", "ls", "-q"])?;
    ensure!(volumes == "app_data_data\n", "{volumes}");
    host.finish()
}

#[test]
fn purging_empties_a_data_directory_that_is_a_mount_point() -> Result<()> {
    let mut host = Host::new("purge", HostOptions::default())?;
    let state = host.state_dir().display().to_string();
    host.run("mkdir", &format!("-p {state}"))?;
    host.administer(&format!("mount -t tmpfs -o mode=700 state {state}"))?;
    host.start_daemon()?;
    host.shoal(&["volume", "create", "data"])?;
    let run = host.run_dir().display().to_string();
    host.shoal(&["dev", "down", "--purge", "--state-dir", &state, "--run-dir", &run])?;
    host.wait_daemon()?;
    let left = host.run("ls", &format!("-A {state}"))?;
    ensure!(left.is_empty(), "{left}");
    host.run("umount", &state)?;
    host.finish_bare()
}
