//! The `job` commands, and schedules while leaders are killed.

use super::{shoal, wait_for};
use anyhow::{Result, ensure};
use shoal_tests::{Host, Lan, ScheduledJob, cluster, finish};

#[test]
fn every_run_executes_once_while_leaders_are_killed() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one", "two", "three"], &[])?;
    let mut job = ScheduledJob::create(&mut hosts, 1)?;
    let mut count = 0;
    for _ in 0..5 {
        job.kill_leader(|| ())?;
        count = job.executions(count + 2)?.len();
    }
    let runs = job.suspend()?;
    ensure!(job.executions(runs)?.len() == runs);
    finish(hosts)
}

#[test]
fn runs_report_their_results_and_keep_their_logs() -> Result<()> {
    let host = Host::with_cluster("jobs")?;
    host.load_busybox()?;
    shoal(&host, "cluster update --task-history-limit 1")?;
    shoal(
        &host,
        "service create --name report --mode replicated-job --schedule @yearly --stop-signal KILL busybox:1 echo first",
    )?;
    shoal(&host, "job suspend report")?;
    shoal(&host, "job run report")?;
    for (args, timeout, reason) in [
        ("sh -c 'echo second; exit 3'", "0s", "3"),
        ("sleep 600", "1s", "timed out"),
    ] {
        host.shoal(&[
            "service",
            "update",
            "--args",
            args,
            "--schedule-timeout",
            timeout,
            "report",
        ])?;
        let error = host.shoal_fails(1, &["job", "run", "report"])?;
        ensure!(
            error.contains("did not complete") && error.contains(reason),
            "{error}"
        );
    }
    ensure!(
        shoal(&host, "job history --format {{.Run}}:{{.State}} report")?
            == "3:failed\n2:failed\n1:completed\n"
    );
    ensure!(
        shoal(&host, "job logs --run 1 report")? + &shoal(&host, "job logs --run 2 report")?
            == "first\nsecond\n"
    );
    wait_for(
        &host,
        "job ls --format {{.Schedule}},{{.Next}}",
        "@yearly UTC,suspended",
    )?;
    wait_for(
        &host,
        "events --since 10m --until 0s --filter event=run_failed",
        "timed out after 1s",
    )?;
    host.finish()
}
