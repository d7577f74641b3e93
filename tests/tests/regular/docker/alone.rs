//! Docker containers on a node without a cluster, and operations on containers in any state.
//!
//! Covers connecting a running container to networks, copying files of a stopped one, and port ranges.

use super::{docker, docker_fails, docker_with, inspected, rows};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, HostOptions, WAIT_TIMEOUT, busybox_root, text, until};

fn swarm(host: &Host) -> Result<String> {
    Ok(docker(host, &["info", "--format", "{{.Swarm.LocalNodeState}}"])?
        .trim()
        .to_owned())
}

#[test]
fn a_node_without_a_cluster_runs_containers() -> Result<()> {
    let bare = HostOptions {
        dev: false,
        ..HostOptions::default()
    };
    let mut host = Host::new("alone", bare)?;
    host.start_daemon()?;
    ensure!(docker(&host, &["ps", "-aq"])?.is_empty(), "there is a container");
    docker_with(&host, &["import", "-", "busybox:1"], &busybox_root()?)?;
    // The node's first build has a network too.
    let dockerfile = b"FROM busybox:1\nRUN ip route | grep default\n";
    docker_with(&host, &["build", "-"], dockerfile)?;
    ensure!(
        docker(&host, &["run", "--rm", "busybox:1", "echo", "ran"])? == "ran\n",
        "nothing ran"
    );
    ensure!(swarm(&host)? == "inactive", "the node reports a swarm");
    let networks = docker(&host, &["network", "ls", "--format", "{{.Name}}"])?;
    ensure!(networks == "bridge\nhost\nnone\n", "{networks}");
    docker_fails(&host, &["swarm", "leave", "--force"], "not part of a swarm")?;

    docker(
        &host,
        &[
            "run",
            "-d",
            "--name",
            "web",
            "--init",
            "busybox:1",
            "sleep",
            "1000",
        ],
    )?;
    let init = [
        "swarm",
        "init",
        "--advertise-addr",
        "127.0.0.1",
        "--listen-addr",
        "127.0.0.1:7001",
    ];
    docker(&host, &init)?;
    ensure!(swarm(&host)? == "active", "the node reports no swarm");
    docker(&host, &["rm", "-f", "web"])?;
    host.finish()
}

#[test]
fn networks_are_joined_and_left_while_a_container_runs() -> Result<()> {
    let host = Host::with_busybox("joining")?;
    for network in ["front", "back"] {
        docker(&host, &["network", "create", network])?;
    }
    let sleep = ["busybox:1", "sleep", "1000"];
    let run = |args: &[&str]| docker(&host, &[&["run", "-d", "--init"], args, &sleep].concat());
    run(&["--name", "db", "--network", "back"])?;
    run(&["--name", "web"])?;
    let ping = || docker(&host, &["exec", "web", "ping", "-c1", "-w1", "db"]);
    ensure!(ping().is_err(), "db is reachable before connecting");
    let networks = || -> Result<Vec<String>> {
        let found = inspected(&host, "container", "web")?["NetworkSettings"]["Networks"].take();
        Ok(found
            .as_object()
            .context("no networks")?
            .keys()
            .cloned()
            .collect())
    };
    docker(&host, &["network", "connect", "--alias", "www", "back", "web"])?;
    until("db to be reachable", WAIT_TIMEOUT, ping)?;
    ensure!(networks()? == ["back", "bridge"], "{:?}", networks()?);
    until("the alias", WAIT_TIMEOUT, || {
        docker(&host, &["exec", "db", "ping", "-c1", "-w1", "www"])
    })?;
    docker_fails(
        &host,
        &["network", "connect", "back", "web"],
        "already exists in network",
    )?;

    // Removing the first interface must leave the others working.
    docker(&host, &["network", "connect", "front", "web"])?;
    docker(&host, &["network", "disconnect", "bridge", "web"])?;
    until(
        "db to be reachable after the interface change",
        WAIT_TIMEOUT,
        ping,
    )?;
    docker(&host, &["network", "disconnect", "back", "web"])?;
    until("db to be unreachable", WAIT_TIMEOUT, || {
        ensure!(ping().is_err(), "db is still reachable");
        Ok(())
    })?;
    docker(&host, &["restart", "-t", "1", "web"])?;
    ensure!(networks()? == ["front"], "{:?}", networks()?);
    for name in ["web", "db"] {
        docker(&host, &["rm", "-f", name])?;
    }
    host.finish()
}

#[test]
fn files_ports_and_limits_of_containers() -> Result<()> {
    let mut host = Host::with_busybox("details")?;
    check_files_of_stopped_container(&host)?;
    check_ports_and_limits(&host)?;
    check_unhealthy_container_keeps_running(&host)?;
    check_manual_stop(&mut host)?;
    docker(&host, &["rm", "-f", "one", "two", "always"])?;
    docker(&host, &["system", "prune", "-f"])?;
    ensure!(docker(&host, &["ps", "-aq"])?.is_empty(), "a container is left");
    host.finish()
}

/// Copies files before the first start, and into a volume of a stopped container.
fn check_files_of_stopped_container(host: &Host) -> Result<()> {
    let file = host.dir().join("page");
    std::fs::write(&file, "hello\n")?;
    let file = file.display().to_string();

    let make = [
        "create",
        "--name",
        "web",
        "-v",
        "data:/data",
        "-v",
        "/cache",
        "busybox:1",
        "cat",
        "/page",
        "/data/page",
    ];
    docker(host, &make)?;
    docker(host, &["cp", &file, "web:/page"])?;
    docker(host, &["cp", &file, "web:/data/"])?;
    ensure!(
        inspected(host, "container", "web")?["State"]["Status"] == "created",
        "cp started the container"
    );
    ensure!(
        docker(host, &["start", "-a", "web"])? == "hello\nhello\n",
        "the files are not there"
    );
    ensure!(
        docker(host, &["cp", "web:/data/page", "-"])?.contains("hello"),
        "cp returned no file"
    );
    ensure!(
        docker(host, &["diff", "web"])?.contains("A /page"),
        "diff does not list the file"
    );

    let from = [
        "run",
        "--rm",
        "--volumes-from",
        "web:ro",
        "busybox:1",
        "cat",
        "/data/page",
    ];
    ensure!(docker(host, &from)? == "hello\n", "the volume is not there");
    let mounts = inspected(host, "container", "web")?["Mounts"].take();
    ensure!(
        mounts[0]["Name"] == "data" && mounts[1]["Destination"] == "/cache",
        "{mounts:#}"
    );
    Ok(())
}

fn check_ports_and_limits(host: &Host) -> Result<()> {
    // Each container gets the first free port of the range.
    let range = ["-d", "--init", "-p", "8000-8001:80", "busybox:1", "sleep", "1000"];
    for (name, port) in [("one", "8000"), ("two", "8001")] {
        docker(host, &[&["run", "--name", name], &range[..]].concat())?;
        let published = docker(host, &["port", name, "80"])?;
        ensure!(published.contains(&format!(":{port}\n")), "{published}");
    }
    docker_fails(
        host,
        &[&["run", "--name", "three"], &range[..]].concat(),
        "no free port in the range 8000 to 8001",
    )?;
    docker_fails(
        host,
        &["update", "--memory", "8k", "--memory-swap", "8k", "one"],
        "memory",
    )?;
    Ok(())
}

fn check_unhealthy_container_keeps_running(host: &Host) -> Result<()> {
    let check = [
        "--health-cmd",
        "false",
        "--health-interval",
        "1s",
        "--health-retries",
        "1",
    ];
    let program = ["busybox:1", "sleep", "1000"];
    docker(
        host,
        &[&["run", "-d", "--init", "--name", "sick"], &check[..], &program].concat(),
    )?;
    until("a check that fails", WAIT_TIMEOUT, || {
        let state = inspected(host, "container", "sick")?["State"].take();
        ensure!(state["Health"]["Status"] == "unhealthy", "{state:#}");
        ensure!(state["Status"] == "running", "{state:#}");
        Ok(())
    })?;
    docker(host, &["rm", "-f", "sick"])?;
    Ok(())
}

/// After a daemon restart, a manually stopped container stays stopped unless its policy is `always`.
fn check_manual_stop(host: &mut Host) -> Result<()> {
    for (name, policy) in [("always", "always"), ("unless", "unless-stopped")] {
        docker(
            host,
            &[
                "run",
                "-d",
                "--init",
                "--name",
                name,
                "--restart",
                policy,
                "busybox:1",
                "sleep",
                "1000",
            ],
        )?;
        docker(host, &["stop", "-t", "1", name])?;
    }
    host.restart_daemon()?;
    until(
        "the container with policy always to restart",
        WAIT_TIMEOUT,
        || {
            let running = rows(host, &["ps"])?;
            let names: Vec<String> = running.iter().map(|row| text(row, "Names")).collect();
            ensure!(names.iter().any(|name| name == "always"), "{names:?}");
            ensure!(!names.iter().any(|name| name == "unless"), "{names:?}");
            Ok(())
        },
    )?;
    Ok(())
}
