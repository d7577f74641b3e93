//! Helpers that create and observe multi-node clusters on a `Lan`, using each host's CLI.

use crate::{Host, HostOptions, Lan, WAIT_TIMEOUT, json_lines, text, until};
use anyhow::{Context, Result, ensure};
use serde_json::Value;
use std::collections::BTreeMap;

/// Creates a cluster, bootstrapped by the first manager. Every node has `busybox:1`.
pub fn cluster(lan: &Lan, managers: &[&str], workers: &[&str]) -> Result<Vec<Host>> {
    cluster_with(lan, managers, workers, &HostOptions::default())
}

pub fn cluster_with(
    lan: &Lan,
    managers: &[&str],
    workers: &[&str],
    options: &HostOptions,
) -> Result<Vec<Host>> {
    let mut hosts: Vec<Host> = Vec::new();
    for name in managers.iter().chain(workers) {
        let host = lan.host_with(name, options.clone())?;
        host.load_busybox()?;
        match hosts.first() {
            None => host.shoal(&["cluster", "init"])?,
            Some(first) if hosts.len() < managers.len() => join(&host, first, "manager")?,
            Some(first) => join(&host, first, "worker")?,
        };
        hosts.push(host);
    }
    wait_nodes(&hosts[0], hosts.len())?;
    Ok(hosts)
}

/// Runs the join command that `join-token` prints on `manager`, and returns its output.
pub fn join(host: &Host, manager: &Host, role: &str) -> Result<String> {
    let output = manager.shoal(&["cluster", "join-token", role])?;
    let command = output.lines().find_map(|line| line.trim().strip_prefix("shoal "));
    let args: Vec<&str> = command.with_context(|| output.clone())?.split(' ').collect();
    host.shoal(&args).with_context(|| host.daemon_log())
}

/// Waits until `count` nodes are ready and returns their rows by hostname.
pub fn wait_nodes(manager: &Host, count: usize) -> Result<BTreeMap<String, Value>> {
    until(&format!("{count} nodes to be ready"), WAIT_TIMEOUT, || {
        let rows = nodes(manager)?;
        let ready = rows.values().filter(|row| text(row, "Status") == "Ready").count();
        ensure!(ready == count, "{rows:#?}");
        Ok(rows)
    })
}

/// Returns the rows of `node ls` by hostname.
pub fn nodes(manager: &Host) -> Result<BTreeMap<String, Value>> {
    let rows = json_lines(&manager.shoal(&["node", "ls", "--format", "json"])?)?;
    Ok(rows
        .into_iter()
        .map(|row| (text(&row, "Hostname"), row))
        .collect())
}

/// Returns the host with this name.
pub fn named<'a>(hosts: &'a mut [Host], name: &str) -> Result<&'a mut Host> {
    hosts
        .iter_mut()
        .find(|host| host.name() == name)
        .with_context(|| name.to_owned())
}

/// Returns the leader's hostname, as seen by `manager`.
pub fn leader(manager: &Host) -> Result<String> {
    let rows = nodes(manager)?;
    let is_leader = |row: &&Value| text(row, "ManagerStatus") == "Leader";
    let row = rows
        .values()
        .find(is_leader)
        .with_context(|| format!("{rows:#?}"))?;
    Ok(text(row, "Hostname"))
}

pub fn finish(hosts: Vec<Host>) -> Result<()> {
    hosts.into_iter().rev().try_for_each(Host::finish)
}
