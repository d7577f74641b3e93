//! Task placement as nodes are labelled, paused, drained and lost.
//!
//! The scheduler's rules are tested in `core`. These tests show that real nodes supply its inputs and follow
//! its decisions.

use super::{cluster, finish, nodes, spread, wait_nodes};
use anyhow::{Result, ensure};
use shoal_tests::{Host, Lan, SLEEP, WAIT_TIMEOUT, text, until};

fn expect_spread(manager: &Host, service: &str, expect: &[(&str, usize)]) -> Result<()> {
    let count = expect.iter().map(|(_, tasks)| tasks).sum();
    let expect = expect
        .iter()
        .map(|(node, tasks)| ((*node).to_owned(), *tasks))
        .collect();
    until(
        &format!("{service} to be spread as {expect:?}"),
        WAIT_TIMEOUT,
        || {
            let found = spread(manager, service, count)?;
            ensure!(found == expect, "{found:?}");
            Ok(())
        },
    )
}

#[test]
fn labels_pauses_and_drains_decide_where_tasks_run() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &["two", "three"])?;
    let flags = ["--detach", "--replicas=2", "--constraint=engine.labels.disk==ssd"];
    hosts[0].create("fast", &flags, &SLEEP)?;
    until("the task to wait for the label", WAIT_TIMEOUT, || {
        let output = hosts[0].shoal_output(&["service", "why", "fast"])?;
        let output = String::from_utf8(output.stdout)?;
        ensure!(output.contains("engine.labels.disk"), "{output}");
        Ok(())
    })?;
    hosts[2].set_daemon_args(&["--label", "disk=ssd"]);
    hosts[2].restart_daemon()?;
    let one = &hosts[0];
    expect_spread(one, "fast", &[("three", 2)])?;
    let output = one.shoal(&["node", "inspect", "--pretty", "three"])?;
    ensure!(output.contains("disk=ssd"), "{output}");
    let output = one.shoal(&["node", "ls", "--filter=label=disk=ssd", "--format={{.Hostname}}"])?;
    ensure!(output == "three\n", "{output}");
    one.shoal(&["service", "rm", "fast"])?;

    for (node, zone) in [("one", "zone=a"), ("two", "zone=b"), ("three", "zone=b")] {
        one.shoal(&["node", "update", "--label-add", zone, node])?;
    }
    let flags = ["--replicas=4", "--placement-pref=spread=node.labels.zone"];
    one.create("web", &flags, &SLEEP)?;
    expect_spread(one, "web", &[("one", 2), ("two", 1), ("three", 1)])?;

    one.shoal(&["node", "update", "--availability=pause", "two"])?;
    one.shoal(&["service", "scale", "web=8"])?;
    expect_spread(one, "web", &[("one", 4), ("two", 1), ("three", 3)])?;

    one.shoal(&["node", "update", "--availability=drain", "three"])?;
    expect_spread(one, "web", &[("one", 7), ("two", 1)])?;

    // A task leaves a node that no longer meets its constraint.
    one.shoal(&["node", "update", "--availability=active", "two"])?;
    one.create("db", &["--constraint=node.labels.zone==a"], &SLEEP)?;
    one.shoal(&["node", "update", "--label-add", "zone=a", "two"])?;
    one.shoal(&["node", "update", "--label-rm", "zone", "one"])?;
    expect_spread(one, "db", &[("two", 1)])?;
    finish(hosts)
}

#[test]
fn a_removal_does_not_wait_for_a_node_that_is_down() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &["two", "three"])?;
    hosts[0].create("web", &["--mode=global"], &SLEEP)?;
    hosts[0].running("web", 3)?;
    hosts[1].kill_daemon()?;
    let removal = ["service", "rm", "--detach=false", "web"];
    let ended = hosts[0].shoal_output(&removal)?;
    let output = String::from_utf8_lossy(&ended.stderr);
    ensure!(
        ended.status.success() && output.contains("down (two)"),
        "{output}"
    );
    for host in [&hosts[0], &hosts[2]] {
        ensure!(host.shoal(&["ps", "-q"])?.is_empty());
    }
    hosts[1].start_daemon()?;
    until("its container to stop", WAIT_TIMEOUT, || {
        ensure!(hosts[1].containers()?.is_empty());
        Ok(())
    })?;
    finish(hosts)
}

#[test]
fn workers_partitioned_together_keep_their_tasks() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two", "three"])?;
    let one = &hosts[0];
    one.create("web", &["--replicas=3"], &SLEEP)?;
    let before = one.running("web", 3)?;
    let containers = || {
        hosts
            .iter()
            .map(|host| host.shoal(&["ps", "-q"]))
            .collect::<Result<Vec<_>>>()
    };
    let containers_before = containers()?;

    lan.net.run("ip", "link set host11 nomaster")?;
    until("both workers to miss their heartbeats", WAIT_TIMEOUT, || {
        let rows = nodes(one)?;
        let states = ["two", "three"].map(|node| text(&rows[node], "Status"));
        ensure!(states == ["Unknown", "Unknown"], "{states:?}");
        Ok(())
    })?;
    ensure!(
        containers()? == containers_before,
        "the set of containers changed"
    );

    lan.net.run("ip", "link set host11 master lan")?;
    wait_nodes(one, 3)?;
    ensure!(one.running("web", 3)? == before, "tasks were replaced");
    ensure!(
        containers()? == containers_before,
        "the set of containers changed"
    );
    finish(hosts)
}
