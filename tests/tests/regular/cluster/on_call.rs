//! What an operator can still find out after a failure: old logs, the timeline, and the service that fills a disk.

use super::{cluster, cluster_with, finish, wait_nodes};
use anyhow::{Result, ensure};
use shoal_tests::{Host, HostOptions, Lan, WAIT_TIMEOUT, is_running, json_lines, text, until, wait_for};

/// Runs `shoal`, and returns both of its outputs, whether or not it succeeds.
fn said(host: &Host, line: &str) -> Result<String> {
    let output = host.shoal_output(&Vec::from_iter(line.split(' ')))?;
    Ok(String::from_utf8([output.stdout, output.stderr].concat())?)
}

#[test]
fn logs_outlive_their_tasks_and_a_reboot_and_gaps_are_named() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &["two"])?;
    hosts[0].shoal(&["cluster", "update", "--task-history-limit=0"])?;
    let flags = ["--constraint=node.hostname==two", "--env=SAY=the-error"];
    hosts[0].create(
        "app",
        &flags,
        &["sh", "-c", "seq 9000; echo $SAY; seq 9000; exec sleep 1d"],
    )?;
    wait_for("the-error", || said(&hosts[0], "service logs app"))?;
    hosts[0].shoal(&["service", "update", "--env-add=SAY=fine", "app"])?;
    hosts[0].shoal(&["service", "scale", "app=0"])?;
    hosts[1].power_off()?;
    wait_for("Down", || said(&hosts[0], "node ls"))?;
    let partial = said(&hosts[0], "service logs app")?;
    ensure!(partial.contains("node two: it is down"), "{partial}");

    hosts[1].start_daemon()?;
    wait_nodes(&hosts[0], 2)?;
    let found = said(&hosts[0], "service logs --raw --grep the-error -C 2 app")?;
    ensure!(found == "8999\n9000\nthe-error\n1\n2\n", "{found}");
    hosts[1].shoal(&["system", "prune", "--force"])?;
    let pruned = said(&hosts[0], "service logs app")?;
    ensure!(
        pruned.contains("were deleted") && !pruned.contains("the-error"),
        "{pruned}"
    );
    finish(hosts)
}

#[test]
fn the_timeline_has_the_deploy_with_its_commit_a_killed_worker_and_an_outage() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &["two"])?;
    let compose = "services:
  web:
    image: busybox:1
    init: true
    command: sh -c 'tail /dev/zero; exec sleep 1d'
    deploy: {resources: {limits: {memory: 20M}}, placement: {constraints: [node.hostname==two]}}";
    hosts[0].write_file("/srv/shop/compose.yaml", compose)?;
    let git = |args: &str| {
        hosts[0].run(
            "git",
            &format!("-C /srv/shop -c user.name=test -c user.email=test@shop.test {args}"),
        )
    };
    ["init", "add .", "commit -m first"]
        .into_iter()
        .try_for_each(|args| git(args).map(drop))?;
    let commit = git("rev-parse --short=12 HEAD")?;
    hosts[0].shoal(&["stack", "deploy", "-c", "/srv/shop/compose.yaml", "shop"])?;
    wait_for(" oom ", || said(&hosts[0], "events --since 5m --until 0s"))?;

    hosts[1].power_off()?;
    wait_for("entries of node two are missing", || {
        said(&hosts[0], "service why shop_web")
    })?;
    wait_for("Down", || said(&hosts[0], "node ls"))?;
    hosts[1].start_daemon()?;
    wait_nodes(&hosts[0], 2)?;
    let rows =
        json_lines(&hosts[0].shoal(&["service", "why", "--since=1h", "--format=json", "shop_web"])?)?;
    let events = Vec::from_iter(rows.iter().map(|row| text(row, "Event")));
    let position = |event: &str| events.iter().position(|found| found == event);
    let order = ["deploy", "start", "oom", "node"].map(position);
    ensure!(order[0] == Some(0) && order.is_sorted(), "{rows:?}");
    ensure!(
        text(&rows[0], "Commit") == commit.trim() && text(&rows[0], "User") == "socket:0",
        "{rows:?}"
    );
    finish(hosts)
}

#[test]
fn a_service_that_fills_a_disk_is_named_and_stays() -> Result<()> {
    let lan = Lan::new()?;
    let options = HostOptions {
        disk: Some("96m"),
        ..HostOptions::default()
    };
    let hosts = cluster_with(&lan, &["one"], &["two", "three"], &options)?;
    let flags = ["--constraint=node.role==worker"];
    hosts[0].create(
        "cache",
        &flags,
        &[
            "sh",
            "-c",
            "until test -e /go; do sleep 0.1; done; cat /dev/zero >/cache; exec sleep 1d",
        ],
    )?;
    let task = hosts[0].wait_running("cache", 1)?.remove(0);
    let node = text(&task, "Node");
    hosts[0].create(
        "other",
        &[&flags[..], &["--replicas=2"]].concat(),
        &shoal_tests::SLEEP,
    )?;
    hosts[0].shoal(&["exec", "cache.1", "touch", "/go"])?;
    wait_for("the service cache has written", || said(&hosts[0], "status"))?;
    until("the other service to leave the node", WAIT_TIMEOUT, || {
        let tasks = hosts[0].wait_running("other", 2)?;
        ensure!(tasks.iter().all(|task| text(task, "Node") != node), "{tasks:?}");
        Ok(())
    })?;
    let tasks = hosts[0].tasks("cache")?;
    ensure!(tasks.len() == 1 && is_running(&tasks[0]), "{tasks:?}");
    hosts[0].shoal(&["service", "rm", "--detach=false", "cache"])?;
    finish(hosts)
}
