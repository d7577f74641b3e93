//! A service scaled from 30 to 60 replicas on three hosts, until all of them run.
//!
//! Between two rounds the containers that were too many have ended: they would take the next round's time.

use super::{Cluster, loss::beside, swarm::Swarm};
use crate::bench::report::{Better, Figure, Report};
use anyhow::{Result, ensure};
use shoal_tests::{PATIENCE, as_soon_as, is_running, until};
use std::time::Instant;

const FROM: usize = 30;
const TO: usize = 60;

const ROUNDS: usize = 5;
const SWARM_ROUNDS: usize = 3;

pub(super) fn measure(cluster: &Cluster, swarm: Option<&Swarm>, report: &mut Report) -> Result<()> {
    let asked = &cluster.hosts[0];
    cluster.sleepers("many", FROM, &["--replicas", &FROM.to_string()])?;
    let mut samples = Vec::new();
    for _ in 0..ROUNDS {
        let begun = Instant::now();
        asked.shoal(&["service", "scale", "-d", &format!("many={TO}")])?;
        as_soon_as("all replicas to run", PATIENCE, || {
            let running = asked.tasks("many")?.into_iter().filter(is_running).count();
            ensure!(running == TO, "{running} run");
            Ok(())
        })?;
        samples.push(begun.elapsed().as_secs_f64());
        asked.shoal(&["service", "scale", "-d", &format!("many={FROM}")])?;
        settle(cluster, FROM)?;
    }
    asked.shoal(&["service", "rm", "many"])?;
    settle(cluster, 0)?;
    let mut theirs = Vec::new();
    if let Some(swarm) = swarm {
        swarm.create(1, "many", FROM)?;
        swarm.wait_running(1, ("many", FROM), None, Instant::now())?;
        for _ in 0..SWARM_ROUNDS {
            let begun = Instant::now();
            swarm.scale(1, "many", TO)?;
            theirs.push(swarm.wait_running(1, ("many", TO), None, begun)?);
            swarm.scale(1, "many", FROM)?;
            swarm.settle(FROM)?;
        }
        swarm.remove(1, "many")?;
        swarm.settle(0)?;
    }
    report.add(Figure {
        name: "30 replicas scaled to 60, until all run",
        unit: "s",
        goal: 0.7,
        better: Better::Less,
        samples,
        remark: beside(theirs),
    })
}

/// Waits until only so many containers are there: those that end would take the next round's time.
pub(super) fn settle(cluster: &Cluster, count: usize) -> Result<()> {
    until(&format!("{count} containers"), PATIENCE, || {
        let mut found = 0;
        for host in &cluster.hosts {
            found += host.containers()?.len();
        }
        ensure!(found == count, "{found} containers");
        Ok(())
    })
}
