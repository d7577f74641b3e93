//! Measures the time until a new route answers on all three hosts, and until a floating address does after a power cut.

use super::Cluster;
use crate::bench::report::{Better, Figure, Report};
use anyhow::{Context, Result, ensure};
use shoal_tests::{Host, Lan, Netns, WAIT_TIMEOUT, curl, leader, until_precise, wait_nodes};
use std::{
    io::{Write as _, read_to_string},
    path::Path,
    time::Instant,
};

const ROUNDS: usize = 20;
const FAILOVERS: usize = 3;
const FLOATING: &str = "198.51.100.50";

pub(crate) fn measure(dist: &Path, report: &mut Report) -> Result<()> {
    let cluster = Cluster::new(dist)?;
    let manager = &cluster.hosts[0];
    manager.shoal(&["network", "create", "--driver", "overlay", "front"])?;
    manager.create_web("web", &["--network", "front"])?;
    let mut samples = Vec::new();
    for round in 0..=ROUNDS {
        let host = format!("site{round}.test");
        let start = Instant::now();
        manager.shoal(&[
            "service",
            "update",
            "--detach",
            "--route-add",
            &format!("{host}:80,tls=off"),
            "web",
        ])?;
        for number in 11..=13 {
            until_precise("the route", WAIT_TIMEOUT, || {
                request(&cluster.lan.net, number, &host)
            })?;
        }
        samples.push(start.elapsed().as_secs_f64() * 1000.0);
    }
    let remark = format!(
        "from the start of the command; the first route, which starts the proxies, took {:.0} ms",
        samples.remove(0)
    );
    report.add(Figure {
        name: "A new route answers on all hosts",
        unit: "ms",
        better: Better::Less,
        samples,
        remark,
    })?;
    manager.shoal(&["service", "rm", "--detach=false", "web"])?;
    measure_failover(cluster, report)
}

fn measure_failover(mut cluster: Cluster, report: &mut Report) -> Result<()> {
    cluster.hosts[0].create_web(
        "web",
        &["--network=front", "--mode=global", "--route=site.test:80,tls=off"],
    )?;
    for (name, is_leader) in [
        ("A floating address answers after its node loses power", false),
        ("The same, if that node was the leader", true),
    ] {
        let samples = (0..FAILOVERS)
            .map(|_| fail_over(&cluster.lan, &mut cluster.hosts, is_leader))
            .collect::<Result<_>>()?;
        report.add(Figure {
            name,
            unit: "s",
            better: Better::Less,
            samples,
            remark: "a new connection every 100 ms".to_owned(),
        })?;
    }
    cluster.finish()
}

fn fail_over(lan: &Lan, hosts: &mut [Host], is_leader: bool) -> Result<f64> {
    let leader = leader(&hosts[0])?;
    let holder = hosts
        .iter()
        .position(|it| (it.name() == leader) == is_leader)
        .context("no such host")?;
    // Only an active node receives an address.
    let set_others = |state: &str| {
        let mut others = hosts
            .iter()
            .map(Host::name)
            .filter(|it| *it != hosts[holder].name());
        others.try_for_each(|it| {
            hosts[0]
                .shoal(&["node", "update", "--availability", state, it])
                .map(drop)
        })
    };
    set_others("pause")?;
    hosts[0].shoal(&["address", "create", FLOATING])?;
    set_others("active")?;
    let answers = || curl(&lan.net, FLOATING, "-f --connect-timeout 0.1 http://site.test/");
    until_precise("the address", WAIT_TIMEOUT, answers)?;
    let start = Instant::now();
    hosts[holder].power_off()?;
    until_precise("the address", WAIT_TIMEOUT, answers)?;
    let seconds = start.elapsed().as_secs_f64();
    hosts[holder].start_daemon()?;
    wait_nodes(&hosts[holder], hosts.len())?;
    hosts[0].wait_running("web", hosts.len())?;
    hosts[0].shoal(&["address", "rm", FLOATING])?;
    Ok(seconds)
}

pub(super) fn request(net: &Netns, number: u8, host: &str) -> Result<()> {
    let mut stream = net.connect(&format!("198.51.100.{number}:80"))?;
    stream.write_all(format!("GET / HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n").as_bytes())?;
    let response = read_to_string(stream)?;
    ensure!(response.starts_with("HTTP/1.1 200"), "{response}");
    Ok(())
}
