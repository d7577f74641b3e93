//! All hosts lose power at once, and too few managers return for a quorum.
//!
//! Nodes restart their tasks from the state on disk.

use super::{HOSTS, deploy, task_on_each, wait_all_reachable, wait_verified};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, Lan, Netns, WAIT_TIMEOUT, cluster, finish, text, until, wait_nodes};
use std::net::IpAddr;

#[test]
fn tasks_return_with_their_names_and_addresses_without_a_manager() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one", "late"], &["two", "three"])?;
    let mut late = hosts.remove(1);
    let flags = ["--constraint", "node.hostname!=late", "-p", "8080:80"];
    let tasks = deploy(&hosts, "web", &[], &flags)?;
    wait_all_reachable(&tasks, "web")?;
    let before = addresses_and_names(&tasks)?;
    let ids = hosts[0].running("web", 3)?;
    drop(tasks);

    // Power off the managers first, so that they see no task exit.
    late.power_off()?;
    hosts.iter_mut().try_for_each(Host::power_off)?;
    hosts.iter_mut().try_for_each(Host::spawn_daemon)?;
    let tasks = hosts.iter().map(restarted_task).collect::<Result<Vec<_>>>()?;
    wait_all_reachable(&tasks, "web")?;
    let after = addresses_and_names(&tasks)?;
    ensure!(after == before, "{before:?} became {after:?}");
    let pages = Host::pages(&lan.net, &format!("{}:8080", HOSTS[2]), 60)?;
    ensure!(pages.len() == 3, "{pages:?}");

    late.start_daemon()?;
    wait_nodes(&hosts[0], 4)?;
    wait_verified(&hosts[0])?;
    ensure!(hosts[0].running("web", 3)? == ids, "the managers replaced tasks");
    wait_all_reachable(&task_on_each(&hosts, "web")?, "web")?;
    late.finish()?;
    finish(hosts)
}

fn addresses_and_names(tasks: &[Netns]) -> Result<Vec<[Vec<IpAddr>; 3]>> {
    let observe = |task: &Netns| Ok([task.addresses()?, task.lookup("web")?, task.lookup("tasks.web")?]);
    tasks.iter().map(observe).collect()
}

fn restarted_task(host: &Host) -> Result<Netns> {
    // A node waits 15 s for a manager before it restarts tasks on its own.
    until("the task to run again", WAIT_TIMEOUT * 2, || {
        let rows = host.containers()?;
        let task = Netns::from_pid(&text(rows.first().context("no container")?, "Pid"))?;
        task.get("127.0.0.1:80")?;
        Ok(task)
    })
    .with_context(|| host.daemon_log())
}
