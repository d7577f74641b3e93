//! Measures how punctual and reliable schedules are, and how quickly the autoscaler reacts.

use super::{Cluster, routes::request};
use crate::bench::report::{Better, Figure, Report};
use anyhow::{Result, ensure};
use shoal_tests::{ScheduledJob, WAIT_TIMEOUT, until};
use std::{
    collections::BTreeSet,
    io::Write as _,
    path::Path,
    time::{Duration, Instant, UNIX_EPOCH},
};

/// The seconds between runs. An election and a reconnect must fit in, or the schedule rightly skips a run.
const PERIOD: u64 = 5;
const QUIET_RUNS: usize = 8;
const KILLS: u64 = 100;
const SCALING_ROUNDS: usize = 5;

pub(crate) fn measure(dist: &Path, report: &mut Report) -> Result<()> {
    let mut cluster = Cluster::new(dist)?;
    scaling(&cluster, report)?;
    schedules(ScheduledJob::create(&mut cluster.hosts, PERIOD)?, report)?;
    cluster.finish()
}

fn scaling(cluster: &Cluster, report: &mut Report) -> Result<()> {
    let manager = &cluster.hosts[0];
    let net = &cluster.lan.net;
    manager.shoal(&["network", "create", "--driver", "overlay", "front"])?;
    let flags = "--network front --route web.test:80,tls=off --autoscale-min 0 --autoscale-max 3 --autoscale-requests 2 --autoscale-down-after 1s";
    let server = "mkdir -p /www/cgi-bin; cd /www; echo >index.html; printf '#!/bin/sh\\nsleep 60' >cgi-bin/slow; chmod +x cgi-bin/slow; exec httpd -f";
    manager.create("web", &Vec::from_iter(flags.split(' ')), &["sh", "-c", server])?;
    let mut wakes = Vec::new();
    let mut steps = Vec::new();
    for _ in 0..SCALING_ROUNDS {
        until("the service to be scaled to zero", WAIT_TIMEOUT, || {
            ensure!(manager.tasks("web")?.is_empty());
            Ok(())
        })?;
        let start = Instant::now();
        request(net, 12, "web.test")?;
        wakes.push(start.elapsed().as_secs_f64() * 1000.0);
        let start = Instant::now();
        let mut open = Vec::new();
        for _ in 0..6 {
            let mut stream = net.connect("198.51.100.12:80")?;
            stream.write_all(b"GET /cgi-bin/slow HTTP/1.1\r\nHost: web.test\r\n\r\n")?;
            open.push(stream);
        }
        manager.wait_running("web", 3)?;
        steps.push(start.elapsed().as_secs_f64());
        drop(open);
    }
    manager.shoal(&["service", "rm", "web"])?;
    report.add(figure(
        "First response of a service with zero tasks",
        "ms",
        wakes,
        "the image is on the node",
    ))?;
    report.add(figure(
        "Load step, until all new tasks run",
        "s",
        steps,
        "from 1 to 3 replicas, by requests in flight",
    ))
}

#[expect(clippy::disallowed_methods, reason = "each kill is timed by the clock")]
fn schedules(mut job: ScheduledJob<'_>, report: &mut Report) -> Result<()> {
    (1..QUIET_RUNS).try_for_each(|count| job.executions(count).map(drop))?;
    let delays = job
        .executions(QUIET_RUNS)?
        .iter()
        .map(|time| time.as_secs_f64() % PERIOD as f64 * 1000.0)
        .collect();
    report.add(figure(
        "Scheduled time, until the job's process runs",
        "ms",
        delays,
        "the image is on the node",
    ))?;
    for kill in 0..KILLS {
        job.kill_leader(|| {
            let now = UNIX_EPOCH.elapsed().unwrap_or_default();
            let due = (now.as_secs() / PERIOD + 1) * PERIOD;
            std::thread::sleep(Duration::from_millis(due * 1000 - 20 + 2 * kill).saturating_sub(now));
        })?;
        job.executions(QUIET_RUNS + usize::try_from(kill)? + 1)?;
    }
    let runs = job.suspend()?;
    let times = job.executions(1)?;
    let periods: BTreeSet<u64> = times.iter().map(|time| time.as_secs() / PERIOD).collect();
    let due = usize::try_from(
        periods
            .first()
            .zip(periods.last())
            .map_or(0, |(first, last)| last - first + 1),
    )?;
    let remark = format!(
        "{due} due, {runs} started, {} executed; each kill from 20 ms before to 180 ms after a due time",
        times.len()
    );
    let wrong = due.abs_diff(runs) + runs.abs_diff(times.len());
    report.add(figure(
        "Runs doubled or lost in 100 kills of the leader's daemon",
        "",
        vec![wrong as f64],
        &remark,
    ))
}

fn figure<'a>(name: &'a str, unit: &'static str, samples: Vec<f64>, remark: &str) -> Figure<'a> {
    Figure {
        name,
        unit,
        better: Better::Less,
        samples,
        remark: remark.to_owned(),
    }
}
