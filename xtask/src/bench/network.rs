//! Network benchmarks: starting a container with a network, the time until a published port responds, VIPs
//! and DNS.
//!
//! This program opens sockets in the containers' namespaces itself, so that no other program is measured. The
//! comparison is with Docker, using the image in `SHOAL_BENCH_DOCKER_IMAGE`.

use super::{
    cluster::{Cluster, millis},
    docker::{Peer, timed},
    report::{Better, Figure, Report},
};
use crate::command::root;
use anyhow::{Context, Result, bail};
use shoal_tests::{Netns, json_lines, text};
use std::{
    env,
    net::TcpListener,
    path::Path,
    time::{Duration, Instant},
};

pub(super) mod names;
pub(super) mod vips;

const RUNS: usize = 20;

const SERVICES: usize = 15;

/// Timeout for a response.
const TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn measure(dist: &Path, report: &mut Report) -> Result<()> {
    let cluster = Cluster::with_image(dist)?;
    let archive = root().join("target/dist/web.tar");
    cluster.run(&["image", "load", "--input", &archive.display().to_string()])?;
    cluster.run(&["network", "create", "bench"])?;
    run_and_remove(&cluster, report).context("run --rm")?;
    time_to_first_response(&cluster, report).context("a service's port")?;
    let pair = Pair::new(&cluster)?;
    vips::measure(&pair, "", report).context("VIPs")?;
    names::measure(&pair, report).context("names")
}

fn run_and_remove(cluster: &Cluster, report: &mut Report) -> Result<()> {
    let peer = Peer::find()?;
    let image = env::var("SHOAL_BENCH_DOCKER_IMAGE").unwrap_or_else(|_| "busybox".to_owned());
    let mut ours = Vec::new();
    let mut ratios = Vec::new();
    let mut theirs = Vec::new();
    for _ in 0..RUNS {
        let mut command =
            cluster.shoal(&["run", "--rm", "--network", "bench", "shoal-example/web:1", "true"]);
        let time = timed(&mut command)?;
        ours.push(time);
        if let Some(peer) = &peer {
            let reference = peer.time(&["run", "--rm", &image, "true"])?;
            theirs.push(reference);
            ratios.push(time / reference);
        }
    }
    report.add(Figure {
        name: "`run --rm IMAGE true` with a network",
        unit: "ms",
        better: Better::Less,
        samples: ours,
        remark: "the container gets a link, two addresses and DNS".to_owned(),
    })?;
    theirs.sort_by(f64::total_cmp);
    let Some(reference) = theirs.get(theirs.len() / 2) else {
        return report.add_unmeasured("`run --rm IMAGE true` with a network, relative to Docker");
    };
    report.add(Figure {
        name: "`run --rm IMAGE true` with a network, relative to Docker",
        unit: "×",
        better: Better::Less,
        samples: ratios,
        remark: format!("Docker on a bridge: {reference:.0} ms"),
    })
}

fn time_to_first_response(cluster: &Cluster, report: &mut Report) -> Result<()> {
    let host = Netns::from_pid("self")?;
    let samples = (0..SERVICES)
        .map(|_| {
            let port = free_port()?;
            let publish = format!("{port}:80");
            let start = Instant::now();
            cluster.run(&[
                "service",
                "create",
                "-d",
                "-q",
                "--name",
                "port",
                "--network",
                "bench",
                "--publish",
                &publish,
                "--stop-signal",
                "SIGKILL",
                "hello:1",
                "serve",
                "[::]:80",
            ])?;
            let answered = wait_for_page(&host, port)?;
            cluster.run(&["service", "rm", "port"])?;
            cluster.wait_empty()?;
            Ok(millis(answered.duration_since(start)))
        })
        .collect::<Result<Vec<_>>>()?;
    report.add(Figure {
        name: "`service create` of one replica, until its port responds",
        unit: "ms",
        better: Better::Less,
        samples,
        remark: "until an HTTP response from 127.0.0.1".to_owned(),
    })
}

fn wait_for_page(host: &Netns, port: u16) -> Result<Instant> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match host.get(&format!("127.0.0.1:{port}")) {
            Ok(_) => return Ok(Instant::now()),
            Err(error) if Instant::now() > deadline => return Err(error),
            // A refused connection returns at once, so yield the CPU to the server.
            Err(_) => std::thread::park_timeout(Duration::from_millis(1)),
        }
    }
}

/// Returns an unused port.
pub(super) fn free_port() -> Result<u16> {
    Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?.port())
}

/// Two containers on one network: a client, and a target behind a VIP.
pub(super) struct Pair {
    client: Netns,
    target: Netns,
}

impl Pair {
    /// Wraps two existing containers. The target's service must be named `target`.
    pub(super) fn from_namespaces(client: Netns, target: Netns) -> Self {
        Self { client, target }
    }

    fn new(cluster: &Cluster) -> Result<Self> {
        for name in ["asker", "target"] {
            cluster.run(&[
                "service",
                "create",
                "-q",
                "--name",
                name,
                "--network",
                "bench",
                "--stop-signal",
                "SIGKILL",
                "hello:1",
                "stamp",
            ])?;
        }
        let rows = json_lines(&cluster.run(&["ps", "--no-trunc", "--format", "json"])?)?;
        let net = |service: &str| {
            let row = rows.iter().find(|row| text(row, "Service") == service);
            Netns::from_pid(&text(row.with_context(|| format!("{rows:#?}"))?, "Pid"))
        };
        Ok(Self {
            client: net("asker")?,
            target: net("target")?,
        })
    }

    /// Resolves a name on the pair's network to an IPv4 address.
    fn address(&self, name: &str) -> Result<String> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let found = self.client.lookup(name)?;
            match found.iter().find(|address| address.is_ipv4()) {
                Some(address) => return Ok(address.to_string()),
                None if Instant::now() > deadline => bail!("{name} has no address: {found:?}"),
                None => std::thread::park_timeout(Duration::from_millis(10)),
            }
        }
    }
}
