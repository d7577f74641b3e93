//! Multiple managers: failover, promotion, demotion and recovery.

use super::{cluster, finish, join, leader, named, nodes, wait_nodes};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, Lan, SLEEP, WAIT_TIMEOUT, text, until};
use std::{
    fs::{self, File},
    io::{self, Read as _},
    net::TcpListener,
};

/// Waits until `node ls` shows one of these manager statuses for a node.
pub(crate) fn wait_manager(manager: &Host, name: &str, status: &[&str]) -> Result<()> {
    until(&format!("{name} to be {status:?}"), WAIT_TIMEOUT, || {
        let rows = nodes(manager)?;
        let found = rows
            .get(name)
            .map(|row| text(row, "ManagerStatus"))
            .unwrap_or_default();
        ensure!(status.contains(&found.as_str()), "{rows:#?}");
        Ok(())
    })
}

#[test]
fn another_manager_leads_when_the_leader_is_killed() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one", "two", "three"], &["four"])?;
    hosts[0].create("web", &["--mode", "global"], &SLEEP)?;
    let before = hosts[0].running("web", 4)?;
    let first = leader(&hosts[0])?;
    named(&mut hosts, &first)?.kill_daemon()?;
    let survivor = hosts
        .iter()
        .position(|host| host.name() != first)
        .unwrap_or_default();
    // Any manager forwards the write to the new leader.
    hosts[survivor].shoal(&["network", "create", "blue"])?;
    ensure!(leader(&hosts[survivor])? != first, "{first} is still the leader");
    wait_manager(&hosts[survivor], &first, &["Unreachable"])?;
    named(&mut hosts, &first)?.start_daemon()?;
    wait_manager(&hosts[survivor], &first, &["Reachable", "Leader"])?;
    wait_nodes(&hosts[survivor], 4)?;
    // The containers kept running, and none was started twice.
    until("the same tasks on every node", WAIT_TIMEOUT, || {
        let after = hosts[survivor].running("web", 4)?;
        ensure!(after == before, "{before:?} became {after:?}");
        Ok(())
    })?;
    for host in &hosts {
        ensure!(
            host.containers()?.len() == 1,
            "{}: {:?}",
            host.name(),
            host.containers()?
        );
    }
    // The restarted manager has caught up.
    let output = named(&mut hosts, &first)?.shoal(&["network", "ls"])?;
    ensure!(output.contains("blue"), "{output}");
    check_worker_starts_without_its_first_manager(&mut hosts)?;
    finish(hosts)
}

/// Checks that the worker has stored the other managers' addresses.
fn check_worker_starts_without_its_first_manager(hosts: &mut [Host]) -> Result<()> {
    hosts[3].kill_daemon()?;
    hosts[0].kill_daemon()?;
    hosts[3].start_daemon()?;
    hosts[1].create("late", &["--constraint", "node.hostname==four"], &SLEEP)?;
    hosts[1].running("late", 1)?;
    hosts[0].start_daemon()?;
    wait_nodes(&hosts[1], 4).map(drop)
}

#[test]
fn joining_manager_receives_multi_chunk_snapshot() -> Result<()> {
    const CONFIG_BYTES: u64 = 400_000;
    let lan = Lan::new()?;
    let hosts = vec![lan.host("one")?, lan.host("two")?];
    let one = &hosts[0];
    let two = &hosts[1];
    one.shoal(&["cluster", "init", "--snapshot-interval=1"])?;
    let file = one.dir().join("config");
    io::copy(
        &mut File::open("/dev/urandom")?.take(CONFIG_BYTES),
        &mut File::create(&file)?,
    )?;
    for name in ["a", "b", "c"] {
        one.shoal(&["config", "create", name, &file.display().to_string()])?;
    }
    let has_large_snapshot = |host: &Host| {
        let files = fs::read_dir(host.state_dir().join("raft/snapshots"))?.flatten();
        let sizes: Vec<_> = files
            .filter_map(|file| Some(file.metadata().ok()?.len()))
            .collect();
        ensure!(sizes.iter().any(|size| *size > 3 * CONFIG_BYTES), "{sizes:?}");
        Ok(())
    };
    until("a snapshot with all configs", WAIT_TIMEOUT, || {
        has_large_snapshot(one)
    })?;
    // Raise the interval, so that a snapshot on the new manager can only have come from the leader.
    one.shoal(&["cluster", "update", "--snapshot-interval=10000"])?;
    join(two, one, "manager")?;
    has_large_snapshot(two)?;
    let inspect = ["config", "inspect", "a", "b", "c"];
    ensure!(two.shoal(&inspect)? == one.shoal(&inspect)?, "the configs differ");
    finish(hosts)
}

#[test]
fn promote_and_demote() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two", "three"])?;
    let one = &hosts[0];
    let two = &hosts[1];
    one.create("web", &["--mode", "global"], &SLEEP)?;
    let before = one.running("web", 3)?;
    let output = one.shoal(&["node", "promote", "two", "three"])?;
    ensure!(output.contains("two promoted to a manager"), "{output}");
    for name in ["two", "three"] {
        wait_manager(one, name, &["Reachable"])?;
    }
    // A new manager serves requests itself.
    until("the new manager to respond", WAIT_TIMEOUT, || {
        two.shoal(&["service", "ls"])
    })?;
    let output = one.shoal(&["node", "promote", "two"])?;
    ensure!(output.contains("already a manager"), "{output}");
    // Promoting right after a demotion yields a manager again, as a new Raft member.
    one.shoal(&["node", "demote", "two"])?;
    one.shoal(&["node", "promote", "two"])?;
    wait_manager(one, "two", &["Reachable"])?;
    until("the manager to respond again", WAIT_TIMEOUT, || {
        two.shoal(&["service", "ls"])
    })?;
    let output = two.shoal(&["node", "demote", "two"])?;
    ensure!(output.contains("two demoted"), "{output}");
    wait_manager(one, "two", &[""])?;
    until("the node to be a worker", WAIT_TIMEOUT, || {
        let output = two.shoal(&["cluster", "info"])?;
        ensure!(output.contains("(worker)"), "{output}");
        Ok(())
    })?;
    // The second-to-last manager can be demoted, but the last cannot.
    one.shoal(&["node", "demote", "three"])?;
    wait_manager(one, "three", &[""])?;
    let output = one.shoal_fails(1, &["node", "demote", "one"])?;
    ensure!(
        output.contains("last manager") && output.contains("node promote"),
        "{output}"
    );
    let after = one.running("web", 3)?;
    ensure!(before == after, "{before:?} became {after:?}");
    finish(hosts)
}

#[test]
fn a_manager_that_cannot_start_is_retried() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let one = &hosts[0];
    let two = &hosts[1];
    let listener = two.net()?.inside(|| TcpListener::bind("0.0.0.0:2377"))??;
    one.shoal(&["node", "promote", "two"])?;
    until("the reason in `cluster info`", WAIT_TIMEOUT, || {
        let output = two.shoal(&["cluster", "info"])?;
        for part in ["started again", "2377", "in use"] {
            ensure!(output.contains(part), "expected {part:?}, found {output}");
        }
        Ok(())
    })?;
    drop(listener);
    wait_manager(one, "two", &["Reachable"])?;
    finish(hosts)
}

#[test]
fn a_manager_leaves_and_comes_back() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one", "two", "three"], &[])?;
    let one = &hosts[0];
    let three = &hosts[2];
    one.create("web", &["--replicas", "3"], &SLEEP)?;
    three.shoal(&["cluster", "leave"])?;
    ensure!(three.containers()?.is_empty(), "{:?}", three.containers()?);
    let output = three.shoal_fails(1, &["cluster", "info"])?;
    ensure!(output.contains("in no cluster"), "{output}");
    // The task of the node that left is rescheduled immediately, because the node announced its departure.
    let spread = super::spread(one, "web", 3)?;
    ensure!(!spread.contains_key("three"), "{spread:?}");
    let rows = nodes(one)?;
    ensure!(text(&rows["three"], "Status") == "Down", "{rows:#?}");
    one.shoal(&["node", "rm", "three"])?;
    join(three, one, "manager")?;
    wait_manager(one, "three", &["Reachable"])?;
    // The last manager may not leave without `--force`, since the cluster would be lost.
    one.shoal(&["node", "demote", "two", "three"])?;
    let output = one.shoal_fails(1, &["cluster", "leave"])?;
    ensure!(
        output.contains("last manager") && output.contains("--force"),
        "{output}"
    );
    finish(hosts)
}

#[test]
fn recover_after_quorum_loss() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one", "two", "three"], &["four"])?;
    for lost in [1, 2] {
        hosts[lost].kill_daemon()?;
    }
    let one = &hosts[0];
    until(
        "the manager to report that it has no leader",
        WAIT_TIMEOUT,
        || {
            let output = one.shoal(&["cluster", "info"])?;
            ensure!(output.contains("no leader"), "{output}");
            Ok(())
        },
    )?;
    let output = one.shoal_fails(2, &["cluster", "recover"])?;
    ensure!(output.contains("--force"), "{output}");
    let output = one.shoal(&["cluster", "recover", "--force"])?;
    ensure!(output.contains("only manager"), "{output}");
    wait_manager(one, "one", &["Leader"])?;
    // The surviving worker accepts the recovered cluster.
    let here = ["--constraint", "node.hostname==four"];
    one.create("after", &here, &SLEEP)?;
    let spread = super::spread(one, "after", 1)?;
    ensure!(spread == [("four".to_owned(), 1)].into(), "{spread:?}");
    // The lost managers form a quorum of the old membership, but must learn that the cluster recovered
    // without them.
    for lost in [1, 2] {
        hosts[lost].start_daemon()?;
    }
    for lost in [1, 2] {
        until("a lost manager to be a worker", WAIT_TIMEOUT, || {
            let output = hosts[lost].shoal_fails(1, &["service", "ls"])?;
            ensure!(output.contains("is a worker"), "{output}");
            Ok(())
        })
        .with_context(|| hosts[lost].daemon_log())?;
    }
    let rows = wait_nodes(&hosts[0], 4)?;
    ensure!(text(&rows["two"], "ManagerStatus").is_empty(), "{rows:#?}");
    hosts[0].create("everywhere", &["--mode", "global"], &SLEEP)?;
    hosts[0].running("everywhere", 4)?;
    finish(hosts)
}

#[test]
fn force_removed_manager_stops_and_reports_next_step() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one", "two", "three"], &[])?;
    let one = &hosts[0];
    let three = &hosts[2];
    one.create("web", &["--mode", "global"], &SLEEP)?;
    one.running("web", 3)?;
    one.shoal(&["node", "rm", "--force", "three"])?;
    until("its tasks to stop", WAIT_TIMEOUT, || {
        let left = three.containers()?;
        ensure!(left.is_empty(), "{left:?}");
        Ok(())
    })
    .with_context(|| three.daemon_log())?;
    until("its manager to have stopped", WAIT_TIMEOUT, || {
        let output = three.shoal_fails(1, &["service", "ls"])?;
        ensure!(
            output.contains("removed") && output.contains("cluster leave"),
            "{output}"
        );
        Ok(())
    })
    .with_context(|| three.daemon_log())?;
    let output = three.shoal(&["cluster", "info"])?;
    ensure!(
        output.contains("removed") && output.contains("cluster leave"),
        "{output}"
    );
    // The other two still have a quorum.
    let rows = wait_nodes(one, 2)?;
    ensure!(!rows.contains_key("three"), "{rows:#?}");
    one.shoal(&["network", "create", "blue"])?;
    three.shoal(&["cluster", "leave"])?;
    join(three, one, "manager")?;
    wait_manager(one, "three", &["Reachable"])?;
    finish(hosts)
}
