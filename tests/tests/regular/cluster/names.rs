//! Tasks resolve each other across nodes by hostname, short id and slot, and a start does not wait for
//! unrelated nodes.

use super::{cluster, finish};
use anyhow::{Result, ensure};
use shoal_tests::{Lan, SLEEP, WAIT_TIMEOUT, WEB, until};

#[test]
fn task_names_resolve_before_task_is_healthy() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let host = &hosts[0];
    host.shoal(&["network", "create", "--ipv6", "blue"])?;
    host.create(
        "client",
        &["--network", "blue", "--constraint=node.hostname==one"],
        &SLEEP,
    )?;
    let client = host.task_net(&host.running("client", 1)?[0])?;
    let flags = [
        "--detach",
        "--network",
        "blue",
        "--constraint=node.hostname==two",
        "--hostname=peer-{{.Task.Slot}}-{{.Node.Hostname}}",
        "--health-cmd=false",
        "--health-start-period=1h",
    ];
    host.create("peer", &flags, &WEB)?;
    let addresses = until("the unhealthy task to respond", WAIT_TIMEOUT, || {
        let addresses = client.lookup("1.peer")?;
        ensure!(addresses.len() == 2, "{addresses:?}");
        for address in &addresses {
            client.get(&std::net::SocketAddr::new(*address, 80).to_string())?;
        }
        Ok(addresses)
    })?;
    for name in ["peer-1.peer", "peer-1-two", "peer-1-two.blue"] {
        ensure!(client.lookup(name)? == addresses, "{name}");
    }
    host.shoal(&["exec", "peer.1", "nslookup", "1.peer"])?;
    ensure!(client.lookup("tasks.peer")?.is_empty());
    let vip = client.lookup("peer")?[0];
    ensure!(
        client.get(&format!("{vip}:80")).is_err(),
        "the VIP routes to an unhealthy task"
    );

    let default_name = host.shoal(&["exec", "client.1", "hostname"])?;
    let found = client.lookup(default_name.trim())?;
    ensure!(
        found.len() == 2 && found == client.lookup("1.client")?,
        "{found:?}"
    );

    let run = [
        "run",
        "-d",
        "--name=solo",
        "--network",
        "blue",
        "--hostname=db",
        "--domainname=corp.test",
    ];
    let id = host.shoal(&[&run[..], &["--stop-signal=KILL", "busybox:1"], &SLEEP].concat())?;
    let found = client.lookup("1.solo")?;
    for name in ["db", "db.corp.test", &id[..12]] {
        ensure!(
            found.len() == 2 && client.lookup(name)? == found,
            "{name}: {found:?}"
        );
    }
    host.shoal(&["rm", "-f", "solo"])?;
    finish(hosts)
}

/// A wait for other nodes that times out is logged, so the test checks the log instead of measuring time.
/// Stopping a task with a published port does wait, because other nodes forward connections to it.
#[test]
fn default_network_container_does_not_wait_for_other_nodes() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &["two"])?;
    hosts[0].create("everywhere", &["--network", "bridge", "--mode=global"], &SLEEP)?;
    hosts[0].running("everywhere", 2)?;
    hosts[1].kill_daemon()?;
    let host = &hosts[0];
    host.shoal(&["run", "--rm", "busybox:1", "true"])?;
    let run = ["run", "-d", "--name=solo", "--stop-signal=KILL", "busybox:1"];
    host.shoal(&[&run[..], &SLEEP].concat())?;
    host.shoal(&["stop", "solo"])?;
    host.create(
        "web",
        &[
            "--network",
            "bridge",
            "-p=8080:80",
            "--constraint=node.hostname==one",
        ],
        &SLEEP,
    )?;
    let log = host.daemon_log();
    ensure!(!log.contains("nodes did not respond in time"), "{log}");
    hosts[1].start_daemon()?;
    finish(hosts)
}
