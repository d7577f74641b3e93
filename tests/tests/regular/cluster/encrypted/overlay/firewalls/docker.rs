//! Docker Engine on every host, in a swarm with an overlay network. Neither cluster may disturb the other.
//!
//! The Swarm service has no VIP, which would require IPVS in the kernel.

use super::{Daemon, HOSTS, Services, log, mount_packages, on_each};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, Lan, Netns, WAIT_TIMEOUT, finish, join, read_tag, until, wait_nodes};
use std::fs;

const SOCKET: &str = "unix:///run/dockerd.sock";

#[test]
fn networks_work_beside_a_docker_swarm() -> Result<()> {
    let lan = Lan::new()?;
    let hosts = vec![lan.host("one")?, lan.host("two")?, lan.host("three")?];
    let engines = on_each(&hosts, start_engine)?;
    start_swarm(&hosts)?;
    check_swarm(&lan, &hosts)?;

    let error = hosts[0].shoal_fails(1, &["cluster", "init"])?;
    ensure!(error.contains("2377") && error.contains("--listen"), "{error}");
    hosts[0].shoal(&["cluster", "init", "--listen-addr", "0.0.0.0:2387"])?;
    for host in &hosts[1..] {
        join(host, &hosts[0], "worker")?;
    }
    wait_nodes(&hosts[0], 3)?;
    Services::deploy(&lan, &hosts)?.check(&lan, &hosts)?;
    check_swarm(&lan, &hosts)?;
    let rules = hosts[0].run("iptables", "-S FORWARD")?;
    ensure!(rules.contains("-P FORWARD DROP"), "{rules}");

    for (host, engine) in hosts.iter().zip(&engines) {
        host.signal("-TERM", &engine.0.id().to_string())?;
    }
    for (host, mut engine) in hosts.iter().zip(engines) {
        until("dockerd to exit", WAIT_TIMEOUT * 2, || {
            engine.0.try_wait()?.context("still running")
        })?;
        remove_cgroups(host)?;
    }
    finish(hosts)
}

fn docker(host: &Host, args: &str) -> Result<String> {
    let output = host.run(
        "docker",
        &format!("--config /run/docker-client --host {SOCKET} {args}"),
    )?;
    Ok(output.trim().to_owned())
}

/// Returns the name of Docker's parent cgroup. It is named like the node's own cgroups, so that the test
/// harness checks it for leaks and removes it after a failure.
fn cgroup(host: &Host) -> Result<String> {
    Ok(format!(
        "shoal-{}-docker",
        read_tag(&host.state_dir()).context("no tag")?
    ))
}

fn remove_cgroups(host: &Host) -> Result<()> {
    let hierarchies = fs::read_dir("/sys/fs/cgroup")?
        .flatten()
        .map(|entry| entry.path());
    for hierarchy in hierarchies.chain(["/sys/fs/cgroup".into()]) {
        let dir = hierarchy.join(cgroup(host)?);
        if dir.is_dir() {
            host.run("find", &format!("{} -type d -delete", dir.display()))?;
        }
    }
    Ok(())
}

fn start_engine(host: &Host) -> Result<Daemon> {
    host.load_busybox()?;
    mount_packages(host)?;
    // Turn forwarding off, since a new namespace inherits the machine's setting. Docker sets its FORWARD DROP
    // policy only if it has to enable forwarding itself.
    host.run("sysctl", "net.ipv4.ip_forward=0")?;
    let dir = host.dir().display();
    fs::write(host.dir().join("daemon.json"), "{}")?;
    let flags = format!(
        "--host {SOCKET} --config-file {dir}/daemon.json --data-root {dir}/docker --storage-driver vfs \
         --exec-opt native.cgroupdriver=cgroupfs --cgroup-parent /{}",
        cgroup(host)?
    );
    let engine = Daemon::start(host, "dockerd", &flags)?;
    until("dockerd", WAIT_TIMEOUT * 2, || docker(host, "version")).with_context(|| log(host, "dockerd"))?;
    docker(host, &format!("load --input {dir}/busybox.tar"))?;
    Ok(engine)
}

fn start_swarm(hosts: &[Host]) -> Result<()> {
    let manager = &hosts[0];
    docker(manager, &format!("swarm init --advertise-addr {}", HOSTS[0]))?;
    let token = docker(manager, "swarm join-token --quiet worker")?;
    on_each(&hosts[1..], |host| {
        docker(host, &format!("swarm join --token {token} {}", HOSTS[0]))
    })?;
    docker(manager, "network create --driver overlay theirs")?;
    // An image referenced by id is never pulled.
    let image = docker(manager, "image inspect --format {{.Id}} busybox:1")?;
    let create = format!(
        "service create --detach --no-resolve-image --name theirs --mode global --network theirs --endpoint-mode dnsrr \
         --publish mode=host,published=9090,target=7 --stop-signal KILL {image} {}",
        shoal_tests::ECHO.join(" ")
    );
    docker(manager, &create).map(drop)
}

/// Checks that every Swarm task reaches all others and is reachable on its published port.
fn check_swarm(lan: &Lan, hosts: &[Host]) -> Result<()> {
    let echo = |from: &Netns, to: String| shoal_tests::echo_over(&mut from.connect(&to)?, "hello");
    for (host, address) in hosts.iter().zip(HOSTS) {
        until("Swarm's published port", WAIT_TIMEOUT * 2, || {
            echo(&lan.net, format!("{address}:9090"))
        })
        .with_context(|| log(host, "dockerd"))?;
    }
    let mut tasks = Vec::new();
    for host in hosts {
        let id = docker(host, "ps --quiet")?;
        let inspect = |field: &str| docker(host, &format!("inspect --format {{{{{field}}}}} {id}"));
        tasks.push((
            Netns::from_pid(&inspect(".State.Pid")?)?,
            inspect(".NetworkSettings.Networks.theirs.IPAddress")?,
        ));
    }
    for (from, _) in &tasks {
        for (_, to) in &tasks {
            until("Swarm's overlay", WAIT_TIMEOUT * 2, || {
                echo(from, format!("{to}:7"))
            })?;
        }
    }
    Ok(())
}
