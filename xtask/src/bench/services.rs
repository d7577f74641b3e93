//! Measures the time from `service create` to the container's first instruction.
//!
//! The container prints its start time, using the same clock as the host.

use super::{
    cluster::Cluster,
    report::{Better, Figure, Report},
};
use anyhow::{Context, Result, bail};
use std::{
    path::Path,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

const SINGLES: usize = 30;
const MANY: usize = 60;
const ROUNDS: usize = 5;

/// Timeout for all replicas to start.
const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn measure(dist: &Path, report: &mut Report) -> Result<()> {
    let cluster = Cluster::with_image(dist)?;
    let singles = (0..SINGLES)
        .map(|_| create(&cluster, 1))
        .collect::<Result<Vec<_>>>()?;
    report.add(Figure {
        name: "`service create` of one replica, until its process runs",
        unit: "ms",
        better: Better::Less,
        samples: singles,
        remark: String::new(),
    })?;
    let many = (0..ROUNDS)
        .map(|_| create(&cluster, MANY))
        .collect::<Result<Vec<_>>>()?;
    report.add(Figure {
        name: "`service create` of 60 replicas, until the last process runs",
        unit: "ms",
        better: Better::Less,
        samples: many,
        remark: String::new(),
    })
}

/// Creates a service, waits until every replica has printed its start time, and removes the service. Returns
/// the milliseconds until the last replica started.
fn create(cluster: &Cluster, replicas: usize) -> Result<f64> {
    let start = SystemTime::now().duration_since(UNIX_EPOCH)?.as_nanos();
    let count = replicas.to_string();
    cluster.run(&[
        "service",
        "create",
        "-d",
        "-q",
        "--name",
        "stamp",
        "--network",
        "host",
        "--stop-signal",
        "SIGKILL",
        "--replicas",
        &count,
        "hello:1",
        "stamp",
    ])?;
    let deadline = Instant::now() + TIMEOUT;
    let last = loop {
        let logs = cluster
            .run(&["service", "logs", "--raw", "stamp"])
            .unwrap_or_default();
        let stamps: Vec<u128> = logs.lines().filter_map(|line| line.trim().parse().ok()).collect();
        if stamps.len() >= replicas {
            break stamps.into_iter().max().context("no stamp")?;
        }
        if Instant::now() > deadline {
            bail!("{} of {replicas} containers started", stamps.len());
        }
    };
    cluster.run(&["service", "rm", "stamp"])?;
    cluster.wait_empty()?;
    Ok(Duration::from_nanos(u64::try_from(last.saturating_sub(start))?).as_secs_f64() * 1000.0)
}
