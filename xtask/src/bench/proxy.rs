//! Benchmarks `shoal-http` against Traefik, Caddy and nginx: requests per CPU second, and idle memory.

mod servers;

use super::{
    memory::pss_mb,
    report::{Better, Figure, Report},
};
use anyhow::{Context, Result, ensure};
use servers::{Server, Servers};
use shoal_tests::{Lan, Netns, WAIT_TIMEOUT, until};
use std::{fs, path::Path};

const ROUNDS: usize = 3;
const REQUESTS: u32 = 32_000;
const CONNECTIONS: u32 = 32;

pub(super) fn measure(dist: &Path, report: &mut Report) -> Result<()> {
    let lan = Lan::new()?;
    let servers = Servers::start(&lan.net, dist)?;
    let mut memory = Vec::new();
    for proxy in &servers.proxies {
        until(proxy.name, WAIT_TIMEOUT, || {
            lan.net.run("curl", &format!("-fksS --noproxy * {}", proxy.url()))
        })?;
        memory.push(pss_mb(proxy.pid())?);
    }
    let peers = || servers.proxies.iter().enumerate().skip(1);
    for (protocol, flag) in [("HTTP/1.1", "--h1"), ("HTTP/2", "")] {
        let round = |_| {
            servers
                .proxies
                .iter()
                .map(|proxy| rate(&lan.net, proxy, flag))
                .collect()
        };
        let rounds: Vec<Vec<f64>> = (0..ROUNDS).map(round).collect::<Result<_>>()?;
        let mean = |index: usize| rounds.iter().map(|round| round[index]).sum::<f64>() / ROUNDS as f64;
        for (index, Server { name, .. }) in peers() {
            report.add(Figure {
                name: &format!("HTTPS requests per CPU second with {protocol}, relative to {name}"),
                unit: "×",
                better: Better::More,
                samples: rounds.iter().map(|round| round[0] / round[index]).collect(),
                remark: format!("Shoal: {:.0}; {name}: {:.0}", mean(0), mean(index)),
            })?;
        }
    }
    let others =
        Vec::from_iter(peers().map(|(index, peer)| format!("{}: {:.0} MB", peer.name, memory[index])));
    report.add(Figure {
        name: "Idle memory with one route",
        unit: "MB",
        better: Better::Less,
        samples: vec![memory[0]],
        remark: format!("PSS; {}", others.join("; ")),
    })
}

fn rate(net: &Netns, proxy: &Server, flag: &str) -> Result<f64> {
    let before = cpu_seconds(proxy.pid())?;
    let output = net.run(
        "h2load",
        &format!("{flag} -n {REQUESTS} -c {CONNECTIONS} {}", proxy.url()),
    );
    let output = output.context("h2load is in Debian's package nghttp2-client")?;
    ensure!(
        output.contains(&format!("{REQUESTS} 2xx")),
        "{}: {output}",
        proxy.name
    );
    Ok(f64::from(REQUESTS) / (cpu_seconds(proxy.pid())? - before))
}

/// Returns the time for which a process's threads have run.
fn cpu_seconds(pid: u32) -> Result<f64> {
    let mut nanos = 0.0;
    for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
        let text = fs::read_to_string(thread?.path().join("schedstat"))?;
        nanos += text.split(' ').next().unwrap_or_default().parse::<f64>()?;
    }
    Ok(nanos / 1e9)
}
