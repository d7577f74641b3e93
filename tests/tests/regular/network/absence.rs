//! DNS and published ports after a suspend, after a power cycle, and when a container dies while the daemon
//! is down.
//!
//! A suspend is simulated by stopping all of the node's processes while time passes.

use crate::network::{addresses, client, v4, with_blue};
use anyhow::{Context, Result, ensure};
use shoal_tests::{HOST_V4, Host, Netns, Outside, WAIT_TIMEOUT, text, until, until_precise};
use std::{
    collections::BTreeSet,
    fs,
    time::{Duration, Instant},
};

/// Longer than three heartbeats, after which a single silent node is marked down.
const OVERDUE: Duration = Duration::from_secs(5);

/// Returns the pid of a container's shim, the parent of its first process.
fn shim_pid(pid: &str) -> Result<String> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let (_, fields) = stat.rsplit_once(") ").context("no name in stat")?;
    Ok(fields.split(' ').nth(1).context("no parent in stat")?.to_owned())
}

/// Returns all processes of the node: the daemon, shoal-net, shims and containers.
fn processes(host: &Host) -> Result<Vec<String>> {
    let mut all = vec![
        host.daemon_pid()?.to_string(),
        host.only_process("shoal-net")?.to_string(),
    ];
    for row in host.containers()? {
        let pid = text(&row, "Pid");
        all.extend([shim_pid(&pid)?, pid]);
    }
    Ok(all)
}

#[test]
fn node_resumes_after_suspend() -> Result<()> {
    let host = with_blue("suspend")?;
    let outside = Outside::new(&host)?;
    host.create_web("web", &["--network", "blue", "--replicas", "2", "-p", "8080:80"])?;
    let client_net = client(&host, "asker", &["blue"])?;
    addresses(&client_net, "tasks.web", 4)?;
    let before = host.running("web", 2)?;
    let all = processes(&host)?;
    for pid in &all {
        host.signal("-STOP", pid)?;
    }
    let suspended_at = Instant::now();
    until("heartbeats to be overdue", WAIT_TIMEOUT, || {
        ensure!(suspended_at.elapsed() > OVERDUE);
        Ok(())
    })?;
    // Resume the daemon first (it is first in the list), before the other processes can report anything.
    for pid in &all {
        host.signal("-CONT", pid)?;
    }
    until("the port", WAIT_TIMEOUT, || {
        outside.net.get(&format!("{HOST_V4}:8080"))?;
        host.net()?.get("127.0.0.1:8080")
    })?;
    addresses(&client_net, "tasks.web", 4)?;
    host.shoal(&["service", "scale", "web=3"])?;
    addresses(&client_net, "tasks.web", 6)?;
    let after = host.running("web", 3)?;
    ensure!(
        before.iter().all(|task| after.contains(task)),
        "{before:?} became {after:?}"
    );
    host.finish()
}

/// Waits until `web` has two tasks, none of them in `before`. The managers consider a task running until its
/// node reports otherwise.
fn wait_replaced(host: &Host, before: &[String]) -> Result<Vec<String>> {
    until("the tasks to be replaced", WAIT_TIMEOUT, || {
        let now = host.running("web", 2)?;
        ensure!(
            now.iter().all(|task| !before.contains(task)),
            "{before:?} became {now:?}"
        );
        Ok(now)
    })
}

#[test]
fn services_return_after_power_cycle() -> Result<()> {
    let mut host = with_blue("reboot")?;
    let outside = Outside::new(&host)?;
    host.create_web("web", &["--network", "blue", "--replicas", "2", "-p", "8080:80"])?;
    client(&host, "asker", &["blue"])?;
    until("the port", WAIT_TIMEOUT, || {
        outside.net.get(&format!("{HOST_V4}:8080"))
    })?;
    let before = host.running("web", 2)?;
    host.power_off()?;
    host.start_daemon()?;
    wait_replaced(&host, &before)?;
    until("the port again", WAIT_TIMEOUT, || {
        outside.net.get(&format!("{HOST_V4}:8080"))?;
        host.net()?.get("127.0.0.1:8080")
    })?;
    let client_net = host.task_net(&host.running("asker", 1)?[0])?;
    client_net.get(&v4(&addresses(&client_net, "web", 2)?, 80)?)?;
    host.finish()
}

/// Deadline for traffic to stop going to a dead container, even with the daemon down.
const REMOVAL_DEADLINE: Duration = Duration::from_secs(5);

/// Checks that the service's VIP, port and names reach exactly these tasks.
fn expect_backends(
    host: &Host,
    outside: &Outside,
    client_net: &Netns,
    pages: &BTreeSet<String>,
) -> Result<()> {
    let vip = v4(&client_net.lookup("web")?, 80)?;
    for (source, net, address) in [
        ("a container", client_net, vip),
        ("outside", &outside.net, format!("{HOST_V4}:8080")),
        ("the host", &host.net()?, "127.0.0.1:8080".to_owned()),
    ] {
        let found = Host::pages(net, &address, 20).with_context(|| source.to_owned())?;
        ensure!(found == *pages, "{source}: {found:?}, expected {pages:?}");
    }
    let found = client_net.lookup("tasks.web")?;
    ensure!(found.len() == 2 * pages.len(), "{found:?}");
    Ok(())
}

#[test]
fn dead_container_is_removed_while_daemon_is_down() -> Result<()> {
    let mut host = with_blue("away")?;
    let outside = Outside::new(&host)?;
    host.create_web("web", &["--network", "blue", "--replicas", "2", "-p", "8080:80"])?;
    let client_net = client(&host, "asker", &["blue"])?;
    let tasks = host.running("web", 2)?;
    let pages: Vec<_> = tasks
        .iter()
        .map(|task| host.page_of(task))
        .collect::<Result<_>>()?;
    until("both tasks to respond", WAIT_TIMEOUT, || {
        expect_backends(&host, &outside, &client_net, &pages.iter().cloned().collect())
    })?;
    let victim = host.task_pid(&tasks[0])?;
    host.kill_daemon()?;
    host.signal("-KILL", &victim)?;
    let died = Instant::now();
    let survivors = BTreeSet::from([pages[1].clone()]);
    until_precise("only the surviving task to respond", REMOVAL_DEADLINE, || {
        expect_backends(&host, &outside, &client_net, &survivors)
    })?;
    ensure!(died.elapsed() < REMOVAL_DEADLINE, "after {:?}", died.elapsed());
    host.start_daemon()?;
    let now = wait_replaced(&host, &tasks[..1])?;
    let mut both = BTreeSet::new();
    for task in now {
        both.insert(host.page_of(&task)?);
    }
    until("both tasks to respond again", WAIT_TIMEOUT, || {
        expect_backends(&host, &outside, &client_net, &both)
    })?;
    host.finish()
}
