//! Benchmarks on three manager hosts: host loss, updates under load, scaling, traffic between hosts, writes
//! and memory. `scale` and `distribution` add many workers.
//!
//! The hosts are namespaces on a virtual switch, as in the tests. Docker Swarm is measured in the same run if
//! `SHOAL_BENCH_SWARM` names a program that runs a command on one of its three managers (`PROGRAM 1 docker
//! node ls`) and `SHOAL_BENCH_SWARM_IMAGE` names an image on them that contains `sleep`. etcd comes from
//! Debian's package.

mod automation;
mod churn;
mod dashboard;
mod distribution;
mod encryption;
mod fleet;
mod large;
mod logs;
mod loss;
mod memory;
mod routes;
mod scale;
mod scaling;
mod starts;
mod swarm;
mod traffic;
mod updates;
mod writes;

use super::report::Report;
use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, HostOptions, Lan, WAIT_TIMEOUT, json_lines, text, until};
use std::{collections::BTreeMap, path::Path};
use swarm::Swarm;

pub(crate) use automation::measure as measure_automation;
pub(crate) use dashboard::measure as measure_dashboard;
pub(crate) use distribution::measure as measure_distribution;
pub(crate) use encryption::require_wireguard_go;
pub(crate) use fleet::measure as measure_fleet;
pub(crate) use logs::measure as measure_logs;
pub(crate) use routes::measure as measure_routes;
pub(crate) use scale::measure as measure_scale;
pub(crate) use writes::require_etcd;

const NAMES: [&str; 3] = ["one", "two", "three"];

pub(crate) fn measure(dist: &Path, report: &mut Report) -> Result<()> {
    let swarm = Swarm::find()?;
    let mut cluster = Cluster::new(dist)?;
    memory::measure(&cluster, swarm.as_ref(), report).context("memory")?;
    traffic::measure(&cluster, swarm.as_ref(), report).context("traffic")?;
    scaling::measure(&cluster, swarm.as_ref(), report).context("scaling")?;
    loss::measure(&mut cluster, swarm.as_ref(), report).context("loss of a host")?;
    cluster.finish()
}

pub(crate) fn measure_starts(dist: &Path, report: &mut Report) -> Result<()> {
    let cluster = Cluster::new(dist)?;
    starts::measure(&cluster, Swarm::find()?.as_ref(), report)?;
    cluster.finish()
}

pub(crate) fn measure_encryption(dist: &Path, report: &mut Report) -> Result<()> {
    let cluster = Cluster::new(dist)?;
    encryption::measure(&cluster, report)?;
    cluster.finish()
}

pub(crate) fn measure_updates(dist: &Path, report: &mut Report) -> Result<()> {
    let cluster = Cluster::new(dist)?;
    updates::measure(&cluster, report)?;
    cluster.finish()
}

pub(crate) fn measure_churn(dist: &Path, report: &mut Report) -> Result<()> {
    let cluster = Cluster::new(dist)?;
    churn::measure(&cluster, report)?;
    cluster.finish()
}

pub(crate) fn measure_writes(dist: &Path, report: &mut Report) -> Result<()> {
    let writer = writes::build(dist)?;
    let cluster = Cluster::new(dist)?;
    writes::measure(&cluster, &writer, report)?;
    cluster.finish()
}

struct Cluster {
    lan: Lan,
    hosts: Vec<Host>,
}

impl Cluster {
    /// Creates a cluster of three managers that all run tasks and have `busybox:1`.
    fn new(dist: &Path) -> Result<Self> {
        let programs = crate::build::kind(dist);
        let lan = Lan::new()?;
        let mut hosts: Vec<Host> = Vec::new();
        for name in NAMES {
            let options = HostOptions {
                kind: programs,
                ..HostOptions::default()
            };
            let host = lan.host_with(name, options)?;
            host.load_busybox()?;
            if let Some(first) = hosts.first() {
                let token = first.shoal(&["cluster", "join-token", "-q", "manager"])?;
                host.shoal(&["cluster", "join", "--token", token.trim_end(), "198.51.100.11"])?;
            } else {
                host.shoal(&["cluster", "init"])?;
            }
            hosts.push(host);
        }
        let cluster = Self { lan, hosts };
        cluster.wait_healthy()?;
        Ok(cluster)
    }

    /// Returns the manager status of each ready manager by host name, according to `node ls`.
    fn managers(&self, host_index: usize) -> Result<BTreeMap<String, String>> {
        let rows = json_lines(&self.hosts[host_index].shoal(&["node", "ls", "--format", "json"])?)?;
        let ready = rows
            .iter()
            .filter(|row| text(row, "Status") == "Ready" && !text(row, "ManagerStatus").is_empty());
        Ok(ready
            .map(|row| (text(row, "Hostname"), text(row, "ManagerStatus")))
            .collect())
    }

    /// Waits until all three hosts are ready and are voters.
    fn wait_healthy(&self) -> Result<()> {
        until("three managers", WAIT_TIMEOUT, || {
            let found = self.managers(0)?;
            let is_healthy = |status: &String| ["Leader", "Reachable"].contains(&status.as_str());
            ensure!(found.len() == 3 && found.values().all(is_healthy), "{found:?}");
            Ok(())
        })
    }

    /// Returns the index of the leader's host.
    fn leader(&self) -> Result<usize> {
        let found = self.managers(0)?;
        let leader = found.iter().find(|(_, status)| *status == "Leader");
        let (name, _) = leader.with_context(|| format!("no leader: {found:?}"))?;
        let index = self.hosts.iter().position(|host| host.name() == name);
        index.with_context(|| format!("no host is called {name}"))
    }

    /// Creates a busybox service that sleeps, with these flags, and returns its running tasks.
    fn create_sleepers(&self, name: &str, count: usize, flags: &[&str]) -> Result<Vec<String>> {
        self.hosts[0].create(name, flags, &["sleep", "1000000"])?;
        self.hosts[0].running(name, count)
    }

    fn finish(self) -> Result<()> {
        let mut hosts = self.hosts;
        while let Some(host) = hosts.pop() {
            host.finish()?;
        }
        Ok(())
    }
}
