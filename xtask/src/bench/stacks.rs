//! Measures `stack deploy` of 100 services, and a repeated deploy that changes nothing.
//!
//! Each container prints its start time, using the same clock as the host.

use super::{
    cluster::{Cluster, millis},
    report::{Better, Figure, Report},
};
use anyhow::{Result, ensure};
use std::{
    fmt::Write as _,
    fs,
    path::Path,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

const SERVICES: usize = 100;

const ROUNDS: usize = 5;

/// Number of unchanged deploys in each round.
const REDEPLOYS: usize = 4;

/// Timeout for a container to start.
const TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) fn measure(dist: &Path, report: &mut Report) -> Result<()> {
    let cluster = Cluster::with_image(dist)?;
    let file = cluster.path("hundred.yaml");
    fs::write(&file, compose()?)?;
    let mut first = Vec::new();
    let mut again = Vec::new();
    for _ in 0..ROUNDS {
        first.push(until_all_run(&cluster, &file)?);
        let deploy = ["stack", "deploy", "-q", "-c", &file, "hundred"];
        // This deploy waits until the new containers have settled.
        cluster.run(&deploy)?;
        for _ in 0..REDEPLOYS {
            let start = Instant::now();
            let output = cluster.run(&deploy)?;
            again.push(millis(start.elapsed()) / 1000.0);
            ensure!(output.matches("Keeping service").count() == SERVICES, "{output}");
        }
        cluster.run(&["stack", "rm", "hundred"])?;
        cluster.wait_empty()?;
    }
    report.add(Figure {
        name: "`stack deploy` of 100 services, until the last process runs",
        unit: "s",
        better: Better::Less,
        samples: first,
        remark: "one replica each, on the stack's network".to_owned(),
    })?;
    report.add(Figure {
        name: "The same deploy again, without changes",
        unit: "s",
        better: Better::Less,
        samples: again,
        remark: "includes the check that all services run".to_owned(),
    })
}

fn compose() -> Result<String> {
    let mut text = "services:\n".to_owned();
    for number in 1..=SERVICES {
        writeln!(
            text,
            "  s{number}: {{ image: 'hello:1', command: [stamp], stop_signal: SIGKILL }}"
        )?;
    }
    Ok(text)
}

/// Returns the seconds from the client's start to the last container's first instruction.
fn until_all_run(cluster: &Cluster, file: &str) -> Result<f64> {
    let start = SystemTime::now().duration_since(UNIX_EPOCH)?.as_nanos();
    cluster.run(&["stack", "deploy", "-d", "-c", file, "hundred"])?;
    let mut last = 0;
    for number in 1..=SERVICES {
        last = last.max(stamp(cluster, &format!("hundred_s{number}"))?);
    }
    Ok(Duration::from_nanos(u64::try_from(last.saturating_sub(start))?).as_secs_f64())
}

/// Returns the start time of the service's only container, in nanoseconds since the Unix epoch.
fn stamp(cluster: &Cluster, service: &str) -> Result<u128> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let logs = cluster
            .run(&["service", "logs", "--raw", service])
            .unwrap_or_default();
        if let Some(stamp) = logs.lines().find_map(|line| line.trim().parse().ok()) {
            return Ok(stamp);
        }
        ensure!(Instant::now() < deadline, "{service} did not start");
    }
}
