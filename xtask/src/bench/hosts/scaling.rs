//! Measures scaling a service from 30 to 60 replicas on three hosts, until all of them run.
//!
//! Each round waits for the previous round's surplus containers to exit, so that they do not affect it.

use super::{Cluster, loss::swarm_remark, swarm::Swarm};
use crate::bench::report::{Better, Figure, Report};
use anyhow::{Result, ensure};
use shoal_tests::{WAIT_TIMEOUT, is_running, until, until_precise};
use std::time::Instant;

const FROM: usize = 30;
const TO: usize = 60;

const ROUNDS: usize = 5;
const SWARM_ROUNDS: usize = 3;

pub(super) fn measure(cluster: &Cluster, swarm: Option<&Swarm>, report: &mut Report) -> Result<()> {
    let host = &cluster.hosts[0];
    cluster.create_sleepers("many", FROM, &["--replicas", &FROM.to_string()])?;
    let mut samples = Vec::new();
    for _ in 0..ROUNDS {
        let start = Instant::now();
        host.shoal(&["service", "scale", "-d", &format!("many={TO}")])?;
        until_precise("all replicas to run", WAIT_TIMEOUT, || {
            let running = host.tasks("many")?.into_iter().filter(is_running).count();
            ensure!(running == TO, "{running} run");
            Ok(())
        })?;
        samples.push(start.elapsed().as_secs_f64());
        host.shoal(&["service", "scale", "-d", &format!("many={FROM}")])?;
        settle(cluster, FROM)?;
    }
    host.shoal(&["service", "rm", "many"])?;
    settle(cluster, 0)?;
    let mut theirs = Vec::new();
    if let Some(swarm) = swarm {
        swarm.create(1, "many", FROM)?;
        swarm.wait_running(1, ("many", FROM), None, Instant::now())?;
        for _ in 0..SWARM_ROUNDS {
            let start = Instant::now();
            swarm.scale(1, "many", TO)?;
            theirs.push(swarm.wait_running(1, ("many", TO), None, start)?);
            swarm.scale(1, "many", FROM)?;
            swarm.settle(FROM)?;
        }
        swarm.remove(1, "many")?;
        swarm.settle(0)?;
    }
    report.add(Figure {
        name: "Scaling from 30 to 60 replicas",
        unit: "s",
        better: Better::Less,
        samples,
        remark: swarm_remark(theirs),
    })
}

/// Waits until exactly `count` containers exist, so that exiting ones do not affect the next round.
pub(super) fn settle(cluster: &Cluster, count: usize) -> Result<()> {
    until(&format!("{count} containers"), WAIT_TIMEOUT, || {
        let mut found = 0;
        for host in &cluster.hosts {
            found += host.containers()?.len();
        }
        ensure!(found == count, "{found} containers");
        Ok(())
    })
}
