//! Rotations of the root CA, limited join tokens, the images of workers, and the audit of a node's own socket.

use anyhow::{Context, Result, ensure};
use shoal_tests::{
    Host, Lan, SLEEP, WAIT_TIMEOUT, api_command, cluster, finish, join, leader, until, wait_nodes,
};
use std::process::Stdio;

fn shoal(host: &Host, line: &str) -> Result<String> {
    Ok(host.shoal(&Vec::from_iter(line.split(' ')))?.trim().to_owned())
}

fn expect_refusal(host: &Host, line: &str, reason: &str) -> Result<()> {
    let error = host.shoal_fails(1, &Vec::from_iter(line.split(' ')))?;
    ensure!(error.contains(reason), "{line}: {error}");
    Ok(())
}

fn add_context(laptop: &Host, name: &str, text: &str) -> Result<()> {
    laptop.write_file("/srv/context.toml", text)?;
    shoal(laptop, &format!("context import {name} /srv/context.toml")).map(drop)
}

fn expect_only_root(hosts: &[Host], root: &str) -> Result<()> {
    for host in hosts {
        ensure!(
            std::fs::read_to_string(host.state_dir().join("node/ca.pem"))?.trim() == root,
            "{} has other roots",
            host.name()
        );
    }
    Ok(())
}

#[test]
fn a_rotation_restarts_no_task_and_locks_the_old_root_out() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one", "two"], &["three"])?;
    let one = &hosts[0];
    let laptop = lan.client("laptop")?;
    one.create("web", &["--mode", "global"], &SLEEP)?;
    one.wait_running("web", 3)?;
    let tasks = shoal(one, "service ps -q web")?;
    let old = shoal(one, "cluster ca")?;
    let ann = shoal(one, "cluster client-cert --name ann")?;
    add_context(&laptop, "ann", &ann)?;
    add_context(&laptop, "bob", &shoal(one, "cluster client-cert --name bob")?)?;
    let mut shell = laptop
        .shoal_command(&[
            "--context",
            "ann",
            "exec",
            tasks.lines().next().context("no task")?,
            "sleep",
            "601",
        ])
        .stderr(Stdio::null())
        .spawn()?;
    until("the open stream", WAIT_TIMEOUT, || {
        shoal(one, "audit --user ann --result ok")?
            .find("sleep")
            .context("no record")
    })?;

    let new = shoal(&laptop, "--context bob cluster ca --rotate")?;
    ensure!(new != old);
    expect_only_root(&hosts, &new)?;
    until("the stream to end", WAIT_TIMEOUT, || {
        shell.try_wait()?.context("still open")
    })?;
    expect_refusal(&laptop, "--context ann node ls", "context renew")?;
    // This client accepts the managers, so only they can refuse.
    ensure!(ann.contains(&old));
    add_context(&laptop, "mixed", &ann.replace(&old, &new))?;
    laptop.shoal_fails(1, &["--context", "mixed", "node", "ls"])?;

    let output = api_command(&hosts[1], "docker")
        .args(["swarm", "ca", "--rotate", "--quiet"])
        .output()?;
    let newest = shoal(one, "cluster ca")?;
    ensure!(output.status.success() && newest != new, "{output:?}");
    expect_only_root(&hosts, &newest)?;
    let root = shoal(one, "cluster ca --fingerprint")?;
    shoal(&laptop, &format!("context renew ann --root {root}"))?;
    shoal(&laptop, "--context ann user rm bob")?;
    expect_refusal(&laptop, &format!("context renew bob --root {root}"), "revoked")?;
    ensure!(shoal(one, "service ps -q web")? == tasks);
    laptop.finish_bare()?;
    finish(hosts)
}

#[test]
fn a_running_dashboard_uses_the_renewed_context() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one"], &[])?;
    let one = &hosts[0];
    add_context(one, "ann", &shoal(one, "cluster client-cert --name ann")?)?;
    let mut dashboard = one
        .shoal_command(&["--context", "ann", "dashboard", "--no-open", "--port", "8099"])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()?;
    let load_page = || {
        until("the page", WAIT_TIMEOUT, || {
            let output = api_command(one, "curl")
                .args(["--fail", "--noproxy", "*", "http://127.0.0.1:8099/"])
                .output()?;
            ensure!(output.status.success(), "{output:?}");
            Ok(())
        })
    };
    let result = load_page()
        .and_then(|()| shoal(one, "--context ann cluster ca --rotate"))
        .and_then(|_| load_page());
    dashboard.kill()?;
    dashboard.wait()?;
    result?;
    finish(hosts)
}

#[test]
fn a_rotation_outlasts_its_leader_and_absent_nodes_return() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one", "two", "three"], &["four"])?;
    let name = leader(&hosts[0])?;
    hosts.sort_by_key(|it| it.name() != name);
    hosts[3].kill_daemon()?;
    let new = shoal(&hosts[0], "cluster ca --rotate --detach")?;
    let output = hosts[0].shoal_output(&["cluster", "join-token", "--once", "worker"])?;
    ensure!(String::from_utf8(output.stderr)?.contains("ends with the running rotation"));
    ensure!(shoal(&hosts[0], "cluster info")?.contains("a rotation started"));
    hosts[0].kill_daemon()?;
    wait_nodes(&hosts[1], 2)?;
    let output = hosts[1].shoal_output(&["cluster", "ca", "--rotate", "--skip-down"])?;
    ensure!(
        output.status.success() && str::from_utf8(&output.stderr)?.contains("rotate once more"),
        "{output:?}"
    );
    ensure!(shoal(&hosts[1], "cluster ca --wait")? == new);
    let status = String::from_utf8(hosts[1].shoal_output(&["status"])?.stdout)?;
    ensure!(status.contains("missed a rotation"), "{status}");
    let args = ["node", "ls", "--format", "{{.TLSStatus}}"];
    let docker = api_command(&hosts[1], "docker").args(args).output()?;
    for list in [hosts[1].shoal(&args)?, String::from_utf8(docker.stdout)?] {
        ensure!(list.matches("Needs Rotation").count() == 2, "{list}");
    }
    for index in [3, 0] {
        hosts[index].start_daemon()?;
        if index == 3 {
            until("the worker's remedy", WAIT_TIMEOUT, || {
                let info = shoal(&hosts[index], "cluster info")?;
                info.find("missed a rotation").context(info)
            })?;
        }
        join(&hosts[index], &hosts[1], "worker")?;
    }
    ensure!(wait_nodes(&hosts[0], 4)?.len() == 4);
    expect_only_root(&hosts, &new)?;
    finish(hosts)
}

#[test]
fn a_manager_rejoins_a_cluster_that_was_restored_with_its_old_root() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &[])?;
    hosts.push(lan.host("two")?);
    let one = &hosts[0];
    let two = &hosts[1];
    hosts
        .iter()
        .try_for_each(|it| it.write_file("/srv/password", "a long enough password"))?;
    shoal(
        one,
        "cluster backup --output /srv/backup --password-file /srv/password",
    )?;
    two.write_file(
        "/srv/backup",
        std::fs::read(one.external_path("/srv/backup".as_ref()))?,
    )?;
    shoal(one, "cluster ca --rotate")?;
    shoal(two, "cluster restore /srv/backup --password-file /srv/password")?;
    let command = shoal(two, "cluster join-token worker")?;
    let flags = command.split_once("cluster join ").context("no command")?.1;
    let address = flags.rsplit_once(' ').context("no address")?.1;
    expect_refusal(one, &format!("cluster rejoin {address}"), "add --token")?;
    shoal(one, &format!("cluster rejoin {flags}"))?;
    wait_nodes(two, 2)?;
    expect_only_root(&hosts, &shoal(two, "cluster ca")?)?;
    finish(hosts)
}

#[test]
fn limited_tokens_end_and_reading_a_token_is_recorded() -> Result<()> {
    let lan = Lan::new()?;
    let mut hosts = cluster(&lan, &["one"], &[])?;
    hosts.extend([lan.host("two")?, lan.host("three")?]);
    let command = |flags: &str| -> Result<String> {
        let output = shoal(&hosts[0], &format!("cluster join-token {flags} worker"))?;
        Ok(output.rsplit_once("shoal ").context("no command")?.1.to_owned())
    };
    let once = command("--once")?;
    let revoked = command("--expires 1h")?;
    shoal(&hosts[1], &once)?;
    for line in [once, command("--expires 1ms")?] {
        expect_refusal(&hosts[2], &line, "no longer")?;
    }
    let reads = || shoal(&hosts[0], "audit").map(|it| it.matches("read the join tokens").count());
    shoal(&hosts[0], "cluster info")?;
    ensure!(reads()? == 0);
    command("--rotate")?;
    ensure!(reads()? == 1);
    expect_refusal(&hosts[2], &revoked, "no longer")?;
    shoal(&hosts[1], "cluster leave")?;
    let log = shoal(&hosts[0], "audit")?;
    ensure!(
        log.contains("Bootstrap/Leave") && log.contains("worker, for 3600 s, once"),
        "{log}"
    );
    finish(hosts)
}

#[test]
fn a_workers_image_needs_approval_and_its_socket_is_audited() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = cluster(&lan, &["one", "two"], &["three"])?;
    let follower = &hosts[1];
    let worker = &hosts[2];
    let create = |name: &str| format!("service create --init --name {name} 127.0.0.1:9/{name} sleep 600");
    for name in ["app", "db"] {
        shoal(worker, &format!("image tag busybox:1 127.0.0.1:9/{name}"))?;
        expect_refusal(follower, &create(name), "image tag --node three")?;
    }
    let output = api_command(follower, "docker")
        .args(["service", "create", "--detach", "127.0.0.1:9/app"])
        .output()?;
    ensure!(!output.status.success() && String::from_utf8(output.stderr)?.contains("image tag --node three"));
    shoal(follower, "image tag --node three 127.0.0.1:9/app 127.0.0.1:9/app")?;
    shoal(follower, &create("app"))?;
    shoal(follower, "image save --node three -o /srv/db.tar 127.0.0.1:9/db")?;
    expect_refusal(follower, &create("db"), "image tag --node three")?;
    shoal(follower, "image load --node three -i /srv/db.tar")?;
    shoal(follower, &create("db"))?;
    let log = shoal(follower, "audit --call ImageLoad --object 127.0.0.1:9/db")?;
    ensure!(log.contains("on three"), "{log}");
    until("the worker's records", WAIT_TIMEOUT, || {
        let log = shoal(follower, "audit --user socket:0@three --result ok")?;
        ensure!(
            log.matches("Local/ImageTag").count() == 2 && log.contains("busybox:1 127.0.0.1:9/db"),
            "{log}"
        );
        Ok(())
    })?;
    finish(hosts)
}
