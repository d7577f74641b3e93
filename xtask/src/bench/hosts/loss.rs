//! A host is lost: how long until the next write is accepted, and until its tasks run elsewhere.
//!
//! Only the daemon is killed, so its peers receive TCP resets. The time is counted from the kill.

use super::{Cluster, swarm::Swarm};
use crate::bench::report::{Better, Figure, Report};
use anyhow::{Result, ensure};
use shoal_tests::{PATIENCE, as_soon_as, is_running, text};
use std::time::Instant;

const LEADERS: usize = 20;

const WORKERS: usize = 5;

/// Docker Swarm takes longer.
const SWARM_LEADERS: usize = 3;

const TASKS: usize = 12;

pub(super) fn measure(cluster: &mut Cluster, swarm: Option<&Swarm>, report: &mut Report) -> Result<()> {
    let samples = (0..LEADERS)
        .map(|round| leader(cluster, round))
        .collect::<Result<Vec<_>>>()?;
    let theirs = match swarm {
        Some(swarm) => (0..SWARM_LEADERS)
            .map(|round| swarm_leader(swarm, round))
            .collect::<Result<Vec<_>>>()?,
        None => Vec::new(),
    };
    report.add(Figure {
        name: "the leader killed, until the next write is accepted",
        unit: "s",
        goal: 0.9,
        better: Better::Less,
        samples,
        remark: beside(theirs),
    })?;
    cluster.sleepers("lost", TASKS, &["--replicas", &TASKS.to_string()])?;
    let samples = (0..WORKERS)
        .map(|_| worker(cluster))
        .collect::<Result<Vec<_>>>()?;
    let theirs = match swarm {
        Some(swarm) => vec![swarm_worker(swarm)?],
        None => Vec::new(),
    };
    report.add(Figure {
        name: "a host killed, until its tasks run elsewhere",
        unit: "s",
        goal: 5.0,
        better: Better::Less,
        samples,
        remark: beside(theirs),
    })
}

/// What is said of Docker Swarm beside a figure in seconds.
pub(super) fn beside(mut theirs: Vec<f64>) -> String {
    theirs.sort_by(f64::total_cmp);
    match theirs.get(theirs.len() / 2) {
        Some(middle) => format!("Docker Swarm: {middle:.1} s, median of {}", theirs.len()),
        None => "Docker Swarm was not there".to_owned(),
    }
}

fn leader(cluster: &mut Cluster, round: usize) -> Result<f64> {
    let leader = cluster.leader()?;
    let other = (leader + 1) % cluster.hosts.len();
    let begun = Instant::now();
    cluster.hosts[leader].kill_daemon()?;
    cluster.hosts[other].shoal(&["network", "create", &format!("after{round}")])?;
    let time = begun.elapsed().as_secs_f64();
    cluster.hosts[leader].start_daemon()?;
    cluster.wait_whole()?;
    Ok(time)
}

fn swarm_leader(swarm: &Swarm, round: usize) -> Result<f64> {
    let (leader, other) = swarm.leader()?;
    let name = format!("after{round}");
    let begun = Instant::now();
    swarm.kill(leader)?;
    swarm.create(other, &name, 0)?;
    let time = begun.elapsed().as_secs_f64();
    swarm.heal(leader)?;
    swarm.remove(other, &name)?;
    Ok(time)
}

fn worker(cluster: &mut Cluster) -> Result<f64> {
    let leader = cluster.leader()?;
    let lost = (leader + 1) % cluster.hosts.len();
    // It has some again since the last round.
    cluster.hosts[leader].shoal(&["service", "update", "-q", "--force", "lost"])?;
    let name = cluster.hosts[lost].name().to_owned();
    let elsewhere = |cluster: &Cluster| {
        let tasks = cluster.hosts[leader].tasks("lost")?;
        let current = |task: &&serde_json::Value| is_running(task) && text(task, "DesiredState") == "Running";
        Ok(tasks
            .iter()
            .filter(current)
            .filter(|task| text(task, "Node") != name)
            .count())
    };
    let left: Result<usize> = elsewhere(cluster);
    ensure!(left? < TASKS, "{name} has no task to lose");
    let begun = Instant::now();
    cluster.hosts[lost].kill_daemon()?;
    as_soon_as("the tasks to run elsewhere", PATIENCE, || {
        let running: Result<usize> = elsewhere(cluster);
        let running = running?;
        ensure!(running == TASKS, "{running} of {TASKS} run");
        Ok(())
    })?;
    let time = begun.elapsed().as_secs_f64();
    cluster.hosts[lost].start_daemon()?;
    cluster.wait_whole()?;
    Ok(time)
}

fn swarm_worker(swarm: &Swarm) -> Result<f64> {
    let (leader, lost) = swarm.leader()?;
    swarm.create(leader, "lost", TASKS)?;
    swarm.wait_running(leader, ("lost", TASKS), None, Instant::now())?;
    let begun = Instant::now();
    swarm.kill(lost)?;
    let time = swarm.wait_running(leader, ("lost", TASKS), Some(lost), begun)?;
    swarm.heal(lost)?;
    swarm.remove(leader, "lost")?;
    Ok(time)
}
