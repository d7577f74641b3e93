//! Measures the start time of one container on a cluster of three hosts, without a named network.
//!
//! Each of Shoal's runs is followed by the same command on Docker Swarm, if available.

use super::{Cluster, scaling::settle, swarm::Swarm};
use crate::bench::{
    cluster::millis,
    docker::timed,
    report::{Better, Figure, Report},
};
use anyhow::{Result, ensure};
use shoal_tests::{SLEEP, WAIT_TIMEOUT, api_command, is_running, until_precise};
use std::time::Instant;

const ROUNDS: usize = 15;
/// Fewer rounds, because Swarm takes seconds to remove a service.
const SWARM_ROUNDS: usize = 5;
const SERVICE: &str = "started";

pub(super) fn measure(cluster: &Cluster, swarm: Option<&Swarm>, report: &mut Report) -> Result<()> {
    let run = || {
        let start = Instant::now();
        cluster.hosts[0].shoal(&["run", "--rm", "busybox:1", "true"])?;
        Ok(millis(start.elapsed()))
    };
    let name = "`run --rm IMAGE true`";
    report.add(figure(name, run, swarm.map(|swarm| || swarm.time_run()))?)?;
    let name = "`docker run --rm IMAGE true` on a follower";
    let follower = &cluster.hosts[(cluster.leader()? + 1) % cluster.hosts.len()];
    let run = || timed(api_command(follower, "docker").args(["run", "--rm", "busybox:1", "true"]));
    report.add(figure(name, run, swarm.map(|swarm| || swarm.time_run()))?)?;
    let without_network = "`service create` of one replica, until the task runs";
    let with_port = "`service create` with a published port, until the task runs";
    for (name, flags) in [(without_network, &[][..]), (with_port, &["-p", "18080:80"])] {
        let theirs = swarm.map(|swarm| || swarm.time_create(SERVICE, flags));
        report.add(figure(name, || time_create(cluster, flags), theirs)?)?;
    }
    Ok(())
}

fn time_create(cluster: &Cluster, flags: &[&str]) -> Result<f64> {
    let host = &cluster.hosts[0];
    let create = ["service", "create", "-d", "--stop-signal=KILL", "--name", SERVICE];
    let start = Instant::now();
    host.shoal(&[&create, flags, &["busybox:1"], &SLEEP].concat())?;
    until_precise("the task to run", WAIT_TIMEOUT, || {
        ensure!(host.tasks(SERVICE)?.iter().any(is_running), "no task runs");
        Ok(())
    })?;
    let time = millis(start.elapsed());
    host.shoal(&["service", "rm", SERVICE])?;
    settle(cluster, 0)?;
    Ok(time)
}

/// Alternates between Shoal's and Docker Swarm's measurement, each in milliseconds, and returns the figure.
fn figure(
    name: &str,
    ours: impl Fn() -> Result<f64>,
    theirs: Option<impl Fn() -> Result<f64>>,
) -> Result<Figure<'_>> {
    let mut samples = Vec::new();
    let mut peer = Vec::new();
    for round in 0..ROUNDS {
        samples.push(ours()?);
        if let Some(theirs) = &theirs
            && round < SWARM_ROUNDS
        {
            peer.push(theirs()?);
        }
    }
    peer.sort_by(f64::total_cmp);
    let remark = match peer.get(peer.len() / 2) {
        Some(median) => format!("Docker Swarm: {median:.0} ms, median of {}", peer.len()),
        None => "Docker Swarm was not measured".to_owned(),
    };
    Ok(Figure {
        name,
        unit: "ms",
        better: Better::Less,
        samples,
        remark,
    })
}
