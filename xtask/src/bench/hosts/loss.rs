//! Measures the loss of a host: the time until the next write is accepted, and until its tasks run elsewhere.
//!
//! A killed daemon's peers receive TCP resets. Those of a host that loses power receive nothing.

use super::{Cluster, swarm::Swarm};
use crate::bench::report::{Better, Figure, Report};
use anyhow::{Result, ensure};
use shoal_tests::{WAIT_TIMEOUT, is_running, text, until_precise};
use std::time::Instant;

const LEADER_ROUNDS: usize = 20;

const WORKER_ROUNDS: usize = 5;

/// Fewer rounds, because Docker Swarm takes longer.
const SWARM_LEADER_ROUNDS: usize = 3;

const TASKS: usize = 12;

pub(super) fn measure(cluster: &mut Cluster, swarm: Option<&Swarm>, report: &mut Report) -> Result<()> {
    let samples = (0..LEADER_ROUNDS)
        .map(|round| lose_leader(cluster, round))
        .collect::<Result<Vec<_>>>()?;
    let theirs = match swarm {
        Some(swarm) => (0..SWARM_LEADER_ROUNDS)
            .map(|round| lose_swarm_leader(swarm, round))
            .collect::<Result<Vec<_>>>()?,
        None => Vec::new(),
    };
    report.add(Figure {
        name: "Leader killed, until the next write succeeds",
        unit: "s",
        better: Better::Less,
        samples,
        remark: swarm_remark(theirs),
    })?;
    cluster.create_sleepers("lost", TASKS, &["--replicas", &TASKS.to_string()])?;
    let samples = (0..WORKER_ROUNDS)
        .map(|_| lose_worker(cluster))
        .collect::<Result<Vec<_>>>()?;
    let theirs = match swarm {
        Some(swarm) => vec![lose_swarm_worker(swarm)?],
        None => Vec::new(),
    };
    report.add(Figure {
        name: "Host killed, until its tasks run elsewhere",
        unit: "s",
        better: Better::Less,
        samples,
        remark: swarm_remark(theirs),
    })?;
    let rounds = (0..WORKER_ROUNDS).map(|round| cut_leader(cluster, round));
    let (writes, tasks) = rounds.collect::<Result<(Vec<_>, Vec<_>)>>()?;
    for (name, samples) in [
        ("Leader loses power, until the next write succeeds", writes),
        ("Leader loses power, until its tasks run elsewhere", tasks),
    ] {
        report.add(Figure {
            name,
            unit: "s",
            better: Better::Less,
            samples,
            remark: "its link is cut, so no connection is reset".to_owned(),
        })?;
    }
    Ok(())
}

/// Formats Docker Swarm's median, in seconds, as a figure's remark.
pub(super) fn swarm_remark(mut theirs: Vec<f64>) -> String {
    theirs.sort_by(f64::total_cmp);
    match theirs.get(theirs.len() / 2) {
        Some(median) => format!("Docker Swarm: {median:.1} s, median of {}", theirs.len()),
        None => "Docker Swarm was not measured".to_owned(),
    }
}

fn lose_leader(cluster: &mut Cluster, round: usize) -> Result<f64> {
    let leader = cluster.leader()?;
    let other = (leader + 1) % cluster.hosts.len();
    let start = Instant::now();
    cluster.hosts[leader].kill_daemon()?;
    cluster.hosts[other].shoal(&["network", "create", &format!("after{round}")])?;
    let time = start.elapsed().as_secs_f64();
    cluster.hosts[leader].start_daemon()?;
    cluster.wait_healthy()?;
    Ok(time)
}

fn lose_swarm_leader(swarm: &Swarm, round: usize) -> Result<f64> {
    let (leader, other) = swarm.leader()?;
    let name = format!("after{round}");
    let start = Instant::now();
    swarm.kill(leader)?;
    swarm.create(other, &name, 0)?;
    let time = start.elapsed().as_secs_f64();
    swarm.restart(leader)?;
    swarm.remove(other, &name)?;
    Ok(time)
}

fn lose_worker(cluster: &mut Cluster) -> Result<f64> {
    let leader = cluster.leader()?;
    let lost = (leader + 1) % cluster.hosts.len();
    spread_tasks(cluster, leader, lost)?;
    let start = Instant::now();
    cluster.hosts[lost].kill_daemon()?;
    wait_elsewhere(cluster, leader, lost)?;
    let time = start.elapsed().as_secs_f64();
    cluster.hosts[lost].start_daemon()?;
    cluster.wait_healthy()?;
    Ok(time)
}

/// Returns the times until a write succeeds, and until the leader's tasks run elsewhere.
fn cut_leader(cluster: &mut Cluster, round: usize) -> Result<(f64, f64)> {
    let leader = cluster.leader()?;
    let other = (leader + 1) % cluster.hosts.len();
    spread_tasks(cluster, other, leader)?;
    cluster.hosts[leader].run("ip", "link set lan down")?;
    let start = Instant::now();
    cluster.hosts[other].shoal(&["network", "create", &format!("cut{round}")])?;
    let write = start.elapsed().as_secs_f64();
    wait_elsewhere(cluster, other, leader)?;
    let tasks = start.elapsed().as_secs_f64();
    cluster.hosts[leader].power_off()?;
    cluster.hosts[leader].power_on()?;
    cluster.hosts[leader].start_daemon()?;
    cluster.wait_healthy()?;
    Ok((write, tasks))
}

/// Forces an update, since the previous round left one host without tasks.
fn spread_tasks(cluster: &Cluster, asked: usize, lost: usize) -> Result<()> {
    cluster.hosts[asked].shoal(&["service", "update", "-q", "--force", "lost"])?;
    ensure!(
        count_elsewhere(cluster, asked, lost)? < TASKS,
        "the host has no task to lose"
    );
    Ok(())
}

fn count_elsewhere(cluster: &Cluster, asked: usize, lost: usize) -> Result<usize> {
    let tasks = cluster.hosts[asked].tasks("lost")?;
    let current = |task: &&serde_json::Value| is_running(task) && text(task, "DesiredState") == "Running";
    let name = cluster.hosts[lost].name();
    Ok(tasks
        .iter()
        .filter(current)
        .filter(|task| text(task, "Node") != name)
        .count())
}

fn wait_elsewhere(cluster: &Cluster, asked: usize, lost: usize) -> Result<()> {
    until_precise("the tasks to run elsewhere", WAIT_TIMEOUT, || {
        let running = count_elsewhere(cluster, asked, lost)?;
        ensure!(running == TASKS, "{running} of {TASKS} run");
        Ok(())
    })
}

fn lose_swarm_worker(swarm: &Swarm) -> Result<f64> {
    let (leader, lost) = swarm.leader()?;
    swarm.create(leader, "lost", TASKS)?;
    swarm.wait_running(leader, ("lost", TASKS), None, Instant::now())?;
    let start = Instant::now();
    swarm.kill(lost)?;
    let time = swarm.wait_running(leader, ("lost", TASKS), Some(lost), start)?;
    swarm.restart(lost)?;
    swarm.remove(leader, "lost")?;
    Ok(time)
}
