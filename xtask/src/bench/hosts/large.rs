//! A cluster of three managers and many workers, and the check that it stayed stable under load.

use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, HostOptions, Lan, WAIT_TIMEOUT, finish, join, nodes, text, until, wait_nodes};
use std::{
    cell::Cell,
    env,
    io::{Read, Write},
    path::Path,
    time::{Duration, Instant},
};

pub(super) const MANAGERS: usize = 3;

/// Timeout for one operation on the whole cluster.
pub(super) const OPERATION_TIMEOUT: Duration = Duration::from_secs(900);

/// The virtual switch has a /24 subnet.
const MAX_NODES: usize = 240;

const METRICS_ADDRESS: &str = "127.0.0.1:9323";

pub(super) struct LargeCluster {
    /// The managers, then the workers.
    pub(super) hosts: Vec<Host>,
    /// The Raft term when the cluster was complete.
    term: String,
    /// The start of the last stability check.
    checked: Cell<Instant>,
    _lan: Lan,
}

/// Returns the number in an environment variable, or `default` if it is not set.
pub(super) fn size(variable: &str, default: usize) -> Result<usize> {
    env::var(variable).map_or(Ok(default), |text| {
        text.parse()
            .with_context(|| format!("expected a number in {variable}, found {text:?}"))
    })
}

impl LargeCluster {
    /// Creates a cluster whose nodes have no images.
    pub(super) fn new(dist: &Path, count: usize) -> Result<Self> {
        ensure!(
            (MANAGERS + 1..=MAX_NODES).contains(&count),
            "expected {} to {MAX_NODES} nodes, found {count}",
            MANAGERS + 1
        );
        let lan = Lan::new()?;
        let mut hosts: Vec<Host> = Vec::new();
        for index in 0..count {
            let is_manager = index < MANAGERS;
            let metrics = is_manager.then(|| format!("--metrics-address={METRICS_ADDRESS}"));
            let options = HostOptions {
                kind: crate::build::kind(dist),
                daemon_args: metrics.into_iter().collect(),
                ..HostOptions::default()
            };
            let host = lan.host_with(&format!("n{}", index + 1), options)?;
            match hosts.first() {
                None => host.shoal(&["cluster", "init"])?,
                Some(_) if is_manager => join(&host, &hosts[0], "manager")?,
                // Spread the workers' sessions over the managers.
                Some(_) => join(&host, &hosts[index % MANAGERS], "worker")?,
            };
            hosts.push(host);
        }
        wait_nodes(&hosts[0], count)?;
        until("three voters", WAIT_TIMEOUT, || {
            let rows = nodes(&hosts[0])?;
            let statuses = rows.values().map(|row| text(row, "ManagerStatus"));
            let voters = statuses.filter(|status| status == "Leader" || status == "Reachable");
            ensure!(voters.count() == MANAGERS, "{rows:#?}");
            Ok(())
        })?;
        Ok(Self {
            term: raft_term(&hosts[0])?,
            checked: Cell::new(Instant::now()),
            hosts,
            _lan: lan,
        })
    }

    /// Fails if there was an election, or if a node was declared down since the last check.
    pub(super) fn ensure_stable(&self) -> Result<()> {
        let manager = &self.hosts[0];
        let seconds = self.checked.replace(Instant::now()).elapsed().as_secs() + 2;
        let since = format!("--since={seconds}s");
        let events = manager.shoal(&["events", &since, "--until=0s", "--filter=type=node"])?;
        ensure!(
            !events.contains("events lost"),
            "the nodes' history is incomplete:\n{events}"
        );
        ensure!(
            !events.contains("state.new=down"),
            "a live node was declared down:\n{events}"
        );
        let term = raft_term(manager)?;
        ensure!(
            term == self.term,
            "leadership changed: the Raft term went from {} to {term}",
            self.term
        );
        Ok(())
    }

    pub(super) fn finish(self) -> Result<()> {
        finish(self.hosts)
    }
}

fn raft_term(manager: &Host) -> Result<String> {
    let mut stream = manager.net()?.connect(METRICS_ADDRESS)?;
    stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: bench\r\nConnection: close\r\n\r\n")?;
    let mut page = String::new();
    stream.read_to_string(&mut page)?;
    let term = page
        .lines()
        .find_map(|line| line.strip_prefix("shoal_raft_term "));
    Ok(term.context("the metrics have no Raft term")?.to_owned())
}
