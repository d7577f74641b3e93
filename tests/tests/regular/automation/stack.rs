//! The compose keys, and updates by deploys and by Docker's client.

use super::{shoal, wait_for};
use anyhow::{Result, ensure};
use shoal_tests::{Host, api_command, client};

const STACK: &str = "
services:
  work:
    image: busybox:1
    command: [sh, -c, 'while :; do :; done']
    stop_signal: KILL
    cpus: 0.05
    x-shoal:
      autoscale: {max: 2, cpu: 0.01}
      rebalance: true
  report:
    image: busybox:1
    deploy: {mode: replicated-job}
    x-shoal:
      schedule: {cron: 0 0 29 2 *, timezone: Europe/Berlin}
      placement: {near: work}
";

const DEPLOY: [&str; 5] = ["stack", "deploy", "-c", "/srv/compose.yaml", "app"];

#[test]
fn the_count_and_the_settings_survive_deploys() -> Result<()> {
    let host = Host::with_cluster("autoscale")?;
    host.load_busybox()?;
    for (good, bad, part) in [
        ("29 2", "30 2", "x-shoal.schedule.cron"),
        ("Berlin", "Atlantis", "x-shoal.schedule.timezone"),
        ("max: 2", "min: 3, max: 2", "at most the maximum"),
        ("max: 2", "min: 0, max: 2", "needs a route"),
        ("near: work", "near: work, apart: work", "x-shoal.placement.apart"),
        (
            "{cron: 0 0 29 2 *, timezone: Europe/Berlin}",
            "${UNSET:-}",
            "schedule",
        ),
        ("replicated-job", "replicated", "replicated-job"),
    ] {
        host.write_file(DEPLOY[3], STACK.replace(good, bad))?;
        let error = host.shoal_fails(1, &DEPLOY)?;
        ensure!(error.contains(part), "{error}");
    }
    ensure!(shoal(&host, "service ls -q")?.is_empty());
    host.write_file(DEPLOY[3], STACK)?;
    host.shoal(&DEPLOY)?;
    wait_for(&host, "service why app_work", "Last scaled: from 1 to 2")?;
    let settings = || -> Result<_> {
        let work = &host.inspect("service", "app_work")?["Spec"];
        let report = &host.inspect("service", "app_report")?["Spec"];
        let restart = &report["TaskTemplate"]["RestartPolicy"]["Condition"];
        Ok([
            &work["Mode"],
            &work["Autoscale"],
            &work["Rebalance"],
            &report["Schedule"],
            &report["Affinity"],
            restart,
        ]
        .map(Clone::clone))
    };
    let before = settings()?;
    host.shoal(&DEPLOY)?;
    for args in [
        "--replicas 1 app_work",
        "--env-add A=b --restart-condition any app_report",
    ] {
        let output = api_command(&host, "timeout")
            .arg("60")
            .arg(client("docker/usr/bin/docker", "docker"))
            .args(["service", "update", "--quiet"])
            .args(args.split(' '))
            .output()?;
        ensure!(output.status.success(), "{output:?}");
    }
    ensure!(
        settings()? == before && before.iter().all(|value| !value.is_null()),
        "{before:?}"
    );
    ensure!(host.tasks("app_report")?.is_empty());
    host.finish()
}
