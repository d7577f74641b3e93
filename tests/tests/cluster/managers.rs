//! Several managers: the cluster goes on while one is gone, and nodes become managers and cease to be.

use super::{cluster, finish, join, leader, named, nodes, wait_nodes};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, Lan, PATIENCE, SLEEP, text, until};
use std::{
    fs::{self, File},
    io::{self, Read as _},
    net::TcpListener,
};

/// Waits until `node ls` says this of a node's manager.
pub(crate) fn wait_manager(asked: &Host, name: &str, status: &[&str]) -> Result<()> {
    until(&format!("{name} to be {status:?}"), PATIENCE, || {
        let rows = nodes(asked)?;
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
    let left = hosts
        .iter()
        .position(|host| host.name() != first)
        .unwrap_or_default();
    // Whoever is asked passes the write on to the next leader.
    hosts[left].shoal(&["network", "create", "blue"])?;
    ensure!(leader(&hosts[left])? != first, "{first} still leads");
    wait_manager(&hosts[left], &first, &["Unreachable"])?;
    named(&mut hosts, &first)?.start_daemon()?;
    wait_manager(&hosts[left], &first, &["Reachable", "Leader"])?;
    wait_nodes(&hosts[left], 4)?;
    // The containers went on, and nobody started any of them a second time.
    until("the same tasks on every node", PATIENCE, || {
        let after = hosts[left].running("web", 4)?;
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
    // The one that was away has what was written meanwhile.
    let said = named(&mut hosts, &first)?.shoal(&["network", "ls"])?;
    ensure!(said.contains("blue"), "{said}");
    the_worker_starts_without_the_manager_that_it_joined(&mut hosts)?;
    finish(hosts)
}

/// It has kept the addresses of the other managers.
fn the_worker_starts_without_the_manager_that_it_joined(hosts: &mut [Host]) -> Result<()> {
    hosts[3].kill_daemon()?;
    hosts[0].kill_daemon()?;
    hosts[3].start_daemon()?;
    hosts[1].create("late", &["--constraint", "node.hostname==four"], &SLEEP)?;
    hosts[1].running("late", 1)?;
    hosts[0].start_daemon()?;
    wait_nodes(&hosts[1], 4).map(drop)
}

#[test]
fn a_manager_that_joins_gets_a_snapshot_of_many_chunks() -> Result<()> {
    const CONFIG_BYTES: u64 = 400_000;
    let lan = Lan::new()?;
    let hosts = vec![lan.host("one")?, lan.host("two")?];
    let (one, two) = (&hosts[0], &hosts[1]);
    one.shoal(&["cluster", "init", "--snapshot-interval=1"])?;
    let file = one.folder().join("config");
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
    until("a snapshot with all configs", PATIENCE, || {
        has_large_snapshot(one)
    })?;
    // So that the new manager makes none by itself.
    one.shoal(&["cluster", "update", "--snapshot-interval=10000"])?;
    join(two, one, "manager")?;
    has_large_snapshot(two)?;
    let inspect = ["config", "inspect", "a", "b", "c"];
    ensure!(two.shoal(&inspect)? == one.shoal(&inspect)?, "the configs differ");
    finish(hosts)
}

#[test]
fn a_worker_becomes_a_manager_and_a_worker_again() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two", "three"])?;
    let (one, two) = (&hosts[0], &hosts[1]);
    one.create("web", &["--mode", "global"], &SLEEP)?;
    let before = one.running("web", 3)?;
    let said = one.shoal(&["node", "promote", "two", "three"])?;
    ensure!(said.contains("two promoted to a manager"), "{said}");
    for name in ["two", "three"] {
        wait_manager(one, name, &["Reachable"])?;
    }
    // A new manager answers itself.
    until("the new manager to answer", PATIENCE, || {
        two.shoal(&["service", "ls"])
    })?;
    let said = one.shoal(&["node", "promote", "two"])?;
    ensure!(said.contains("already a manager"), "{said}");
    // Whoever changes their mind has a manager again, another member of Raft.
    one.shoal(&["node", "demote", "two"])?;
    one.shoal(&["node", "promote", "two"])?;
    wait_manager(one, "two", &["Reachable"])?;
    until("the manager to answer again", PATIENCE, || {
        two.shoal(&["service", "ls"])
    })?;
    let said = two.shoal(&["node", "demote", "two"])?;
    ensure!(said.contains("two demoted"), "{said}");
    wait_manager(one, "two", &[""])?;
    until("it to be a worker", PATIENCE, || {
        let said = two.shoal(&["cluster", "info"])?;
        ensure!(said.contains("(worker)"), "{said}");
        Ok(())
    })?;
    // The last but one may go, the last may not.
    one.shoal(&["node", "demote", "three"])?;
    wait_manager(one, "three", &[""])?;
    let said = one.shoal_fails(1, &["node", "demote", "one"])?;
    ensure!(
        said.contains("last manager") && said.contains("node promote"),
        "{said}"
    );
    let after = one.running("web", 3)?;
    ensure!(before == after, "{before:?} became {after:?}");
    finish(hosts)
}

#[test]
fn a_manager_that_cannot_start_is_retried() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &["two"])?;
    let (one, two) = (&hosts[0], &hosts[1]);
    let listener = two.net()?.inside(|| TcpListener::bind("0.0.0.0:2377"))??;
    one.shoal(&["node", "promote", "two"])?;
    until("the reason in `cluster info`", PATIENCE, || {
        let said = two.shoal(&["cluster", "info"])?;
        for part in ["started again", "2377", "in use"] {
            ensure!(said.contains(part), "expected {part:?}, found {said}");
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
    let (one, three) = (&hosts[0], &hosts[2]);
    one.create("web", &["--replicas", "3"], &SLEEP)?;
    three.shoal(&["cluster", "leave"])?;
    ensure!(three.containers()?.is_empty(), "{:?}", three.containers()?);
    let said = three.shoal_fails(1, &["cluster", "info"])?;
    ensure!(said.contains("in no cluster"), "{said}");
    // Its task runs elsewhere at once: it said goodbye.
    let spread = super::spread(one, "web", 3)?;
    ensure!(!spread.contains_key("three"), "{spread:?}");
    let rows = nodes(one)?;
    ensure!(text(&rows["three"], "Status") == "Down", "{rows:#?}");
    one.shoal(&["node", "rm", "three"])?;
    join(three, one, "manager")?;
    wait_manager(one, "three", &["Reachable"])?;
    // The last manager would take the cluster with it.
    one.shoal(&["node", "demote", "two", "three"])?;
    let said = one.shoal_fails(1, &["cluster", "leave"])?;
    ensure!(
        said.contains("last manager") && said.contains("--force"),
        "{said}"
    );
    finish(hosts)
}

#[test]
fn a_manager_goes_on_alone_after_the_others_are_lost() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one", "two", "three"], &["four"])?;
    for lost in [1, 2] {
        hosts[lost].kill_daemon()?;
    }
    let one = &hosts[0];
    until("the manager to say that it has no leader", PATIENCE, || {
        let said = one.shoal(&["cluster", "info"])?;
        ensure!(said.contains("no leader"), "{said}");
        Ok(())
    })?;
    let said = one.shoal_fails(2, &["cluster", "recover"])?;
    ensure!(said.contains("--force"), "{said}");
    let said = one.shoal(&["cluster", "recover", "--force"])?;
    ensure!(said.contains("only manager"), "{said}");
    wait_manager(one, "one", &["Leader"])?;
    // The worker that is left takes the recovered cluster's word.
    let here = ["--constraint", "node.hostname==four"];
    one.create("after", &here, &SLEEP)?;
    let spread = super::spread(one, "after", 1)?;
    ensure!(spread == [("four".to_owned(), 1)].into(), "{spread:?}");
    // The lost ones are a majority of the managers that they know. They hear that the cluster went on without them.
    for lost in [1, 2] {
        hosts[lost].start_daemon()?;
    }
    for lost in [1, 2] {
        until("a lost manager to be a worker", PATIENCE, || {
            let said = hosts[lost].shoal_fails(1, &["service", "ls"])?;
            ensure!(said.contains("is a worker"), "{said}");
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
fn a_manager_that_is_removed_while_it_runs_stops_and_says_what_to_do() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one", "two", "three"], &[])?;
    let (one, three) = (&hosts[0], &hosts[2]);
    one.create("web", &["--mode", "global"], &SLEEP)?;
    one.running("web", 3)?;
    one.shoal(&["node", "rm", "--force", "three"])?;
    until("its tasks to end", PATIENCE, || {
        let left = three.containers()?;
        ensure!(left.is_empty(), "{left:?}");
        Ok(())
    })
    .with_context(|| three.daemon_log())?;
    until("its manager to have stopped", PATIENCE, || {
        let said = three.shoal_fails(1, &["service", "ls"])?;
        ensure!(
            said.contains("removed") && said.contains("cluster leave"),
            "{said}"
        );
        Ok(())
    })
    .with_context(|| three.daemon_log())?;
    let said = three.shoal(&["cluster", "info"])?;
    ensure!(
        said.contains("removed") && said.contains("cluster leave"),
        "{said}"
    );
    // The others are two of two.
    let rows = wait_nodes(one, 2)?;
    ensure!(!rows.contains_key("three"), "{rows:#?}");
    one.shoal(&["network", "create", "blue"])?;
    three.shoal(&["cluster", "leave"])?;
    join(three, one, "manager")?;
    wait_manager(one, "three", &["Reachable"])?;
    finish(hosts)
}
