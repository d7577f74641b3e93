//! Nodes whose address, name or role changes unexpectedly, or whose manager is restored from a backup.

use super::{cluster, finish, leader, managers::wait_manager, named, wait_nodes};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, Lan, SLEEP, WAIT_TIMEOUT, until};

/// Replaces a host's address, as DHCP does.
fn renumber(host: &Host, number: usize) -> Result<()> {
    host.run("ip", "address flush dev lan")?;
    host.run("ip", &format!("address add 198.51.100.{number}/24 dev lan"))?;
    host.run("ip", "route add default via 198.51.100.1").map(drop)
}

fn wait_output(host: &Host, command: &str, expect: &str) -> Result<()> {
    let args: Vec<&str> = command.split(' ').collect();
    until(&format!("`{command}` to print {expect:?}"), WAIT_TIMEOUT, || {
        let output = host.shoal(&args)?;
        ensure!(output.contains(expect), "{output}");
        Ok(())
    })
    .with_context(|| host.daemon_log())
}

#[test]
fn node_follows_address_and_name_changes_unless_taken() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &["two"])?;
    renumber(&hosts[1], 112)?;
    hosts[1].run("hostname", "second")?;
    wait_output(&hosts[0], "node inspect second", "198.51.100.112")?;
    hosts[1].run("hostname", "one")?;
    wait_output(&hosts[0], "node inspect second", "belongs to node")?;
    hosts[1].set_daemon_args(&["--advertise", "198.51.100.11"]);
    hosts[1].kill_daemon()?;
    hosts[1].spawn_daemon()?;
    wait_output(&hosts[1], "cluster info", "address 198.51.100.11 belongs to node")?;
    wait_output(
        &hosts[0],
        "node inspect --format {{.Status.Addr}} one",
        "198.51.100.11",
    )?;
    finish(hosts)
}

#[test]
fn join_reconnects_members_after_all_managers_move() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one", "two", "three"], &["four"])?;
    hosts[0].create("web", &["--constraint", "node.hostname==four"], &SLEEP)?;
    let before = hosts[0].running("web", 1)?;
    // Take the switch down, so that no manager learns another's new address by itself.
    lan.net.run("ip", "link set lan down")?;
    for (index, host) in hosts[..3].iter().enumerate() {
        renumber(host, 101 + index)?;
    }
    lan.net.run("ip", "link set lan up")?;
    hosts[3].shoal_fails(1, &["cluster", "join", "198.51.100.101:9"])?;
    for host in &hosts[1..] {
        host.shoal(&["cluster", "join", "198.51.100.101"])?;
    }
    for (name, address) in [("one", "101:2377"), ("two", "102:2377"), ("three", "103:2377")] {
        wait_output(&hosts[0], &format!("node inspect {name}"), address)?;
    }
    wait_nodes(&hosts[0], 4)?;
    let after = hosts[0].running("web", 1)?;
    ensure!(before == after, "{before:?} became {after:?}");
    finish(hosts)
}

#[test]
fn manager_rejoins_after_demotion_and_promotion_while_down() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one", "two", "three"], &[])?;
    hosts[2].kill_daemon()?;
    hosts[0].shoal(&["node", "demote", "three"])?;
    wait_manager(&hosts[0], "three", &[""])?;
    hosts[0].shoal(&["node", "promote", "three"])?;
    hosts[2].spawn_daemon()?;
    wait_manager(&hosts[0], "three", &["Reachable"]).with_context(|| hosts[2].daemon_log())?;
    wait_output(&hosts[2], "node ls", "three")?;
    finish(hosts)
}

#[test]
fn a_worker_follows_a_manager_that_was_restored_from_a_backup() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &["two"])?;
    let on_two = |port| {
        [
            "--network=bridge",
            "--constraint=node.hostname==two",
            "--publish",
            port,
        ]
    };
    let state = hosts[0].state_dir().display().to_string();
    hosts[0].kill_daemon()?;
    hosts[0].run("cp", &format!("-a {state}/raft {state}/backup"))?;
    hosts[0].start_daemon()?;
    hosts[0].create("lost", &on_two("8001:80"), &SLEEP)?;
    hosts[0].running("lost", 1)?;
    hosts[0].kill_daemon()?;
    hosts[0].run("rm", &format!("-r {state}/raft"))?;
    hosts[0].run("mv", &format!("{state}/backup {state}/raft"))?;
    hosts[0].start_daemon()?;
    until("the task from the lost history to stop", WAIT_TIMEOUT, || {
        let containers = hosts[1].containers()?;
        ensure!(containers.is_empty(), "{containers:?}");
        Ok(())
    })?;
    hosts[0].create("new", &on_two("8002:80"), &SLEEP)?;
    hosts[0].running("new", 1)?;
    until("network verify to pass", WAIT_TIMEOUT, || {
        hosts[0].shoal(&["network", "verify"])
    })?;
    finish(hosts)
}

#[test]
fn write_fails_over_when_leader_is_partitioned() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one", "two", "three"], &[])?;
    let first = leader(&hosts[0])?;
    let other = usize::from(first == "one");
    hosts[other].shoal(&["network", "create", "before"])?;
    named(&mut hosts, &first)?.run("ip", "link set lan down")?;
    hosts[other].shoal(&["network", "create", "after"])?;
    ensure!(leader(&hosts[other])? != first, "{first} is still the leader");
    finish(hosts)
}

#[test]
fn a_clone_never_takes_the_place_of_its_original() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &["two"])?;
    hosts[0].shoal(&["cluster", "update", "--dispatcher-heartbeat", "3s"])?;
    let mut clone = lan.host("three")?;
    clone.kill_daemon()?;
    let [from, to] = [&hosts[1], &clone].map(|host| host.external_path(&host.state_dir().join("node")));
    for file in ["node.json", "key.pem", "cert.pem", "ca.pem"] {
        std::fs::copy(from.join(file), to.join(file))?;
    }
    clone.spawn_daemon()?;
    wait_output(&clone, "cluster info", "if this machine should replace it")?;
    hosts[1].kill_daemon()?;
    clone.kill_daemon()?;
    clone.spawn_daemon()?;
    wait_output(&clone, "cluster info", "a clone of node two")?;
    hosts[1].start_daemon()?;
    clone.shoal(&["cluster", "leave"])?;
    super::join(&clone, &hosts[0], "worker")?;
    wait_nodes(&hosts[0], 3)?;
    hosts.push(clone);
    finish(hosts)
}

#[test]
fn the_clone_of_a_manager_starts_no_manager() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &[])?;
    let mut clone = lan.host("two")?;
    clone.kill_daemon()?;
    let [from, to] = [&hosts[0], &clone].map(|host| host.external_path(&host.state_dir()));
    until("the manager's address to be stored", WAIT_TIMEOUT, || {
        ensure!(std::fs::read_to_string(from.join("node/node.json"))?.contains("198.51.100.11"));
        Ok(())
    })?;
    for file in [
        "node/node.json",
        "node/key.pem",
        "node/cert.pem",
        "node/ca.pem",
        "raft",
    ] {
        let mut copy = std::process::Command::new("cp");
        ensure!(
            copy.arg("-aT")
                .args([from.join(file), to.join(file)])
                .status()?
                .success()
        );
    }
    clone.spawn_daemon()?;
    wait_output(
        &clone,
        "cluster info",
        "a clone of the manager that runs at 198.51.100.11",
    )?;
    clone.shoal_fails(1, &["network", "create", "blue"])?;
    clone.shoal(&["cluster", "leave"])?;
    super::join(&clone, &hosts[0], "worker")?;
    wait_nodes(&hosts[0], 2)?;
    hosts.push(clone);
    finish(hosts)
}
