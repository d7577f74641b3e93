//! Benchmarks replicated, synced writes against etcd on the same hosts.
//!
//! The clients are the `api` crate's benchmark program: 64 concurrent ones, spread over each side's three
//! members.

use super::{Cluster, NAMES};
use crate::bench::report::{Better, Figure, Report};
use anyhow::{Context, Result, bail, ensure};
use shoal_tests::{WAIT_TIMEOUT, until};
use std::{
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

const ROUNDS: usize = 5;

const SECONDS: &str = "3";

/// Checks for etcd before anything is built.
pub(crate) fn require_etcd() -> Result<()> {
    match Command::new("etcd")
        .arg("--version")
        .stdout(Stdio::null())
        .status()
    {
        Ok(status) if status.success() => Ok(()),
        _ => bail!(
            "the measurements compare with etcd, which does not run here: `xtask/scripts/setup etcd-server` installs it"
        ),
    }
}

/// Builds the client program, before anything is measured.
pub(super) fn build(dist: &Path) -> Result<PathBuf> {
    crate::bench::programs::build_program(dist, "writes")
}

pub(super) fn measure(cluster: &Cluster, program: &Path, report: &mut Report) -> Result<()> {
    let etcd = Etcd::start(cluster)?;
    let sockets: Vec<String> = cluster
        .hosts
        .iter()
        .map(|host| {
            host.external_path(Path::new("/run/shoal/shoal.sock"))
                .display()
                .to_string()
        })
        .collect();
    let mut ratios = Vec::new();
    let mut ours = Vec::new();
    let mut theirs = Vec::new();
    for round in 0..ROUNDS {
        let own = rate(
            cluster,
            program,
            &format!("shoal {SECONDS} {round} {}", sockets.join(" ")),
        )?;
        let peer = rate(
            cluster,
            program,
            &format!("etcd {SECONDS} {round} {}", etcd.clients.join(" ")),
        )?;
        ratios.push(own / peer);
        ours.push(own);
        theirs.push(peer);
    }
    drop(etcd);
    ours.sort_by(f64::total_cmp);
    theirs.sort_by(f64::total_cmp);
    report.add(Figure {
        name: "Rate of synced 1 KB writes from 64 clients, relative to etcd",
        unit: "×",
        better: Better::More,
        samples: ratios,
        remark: format!(
            "Shoal: {:.0} configs/s over Unix sockets, with TLS between managers; etcd: {:.0} keys/s without TLS",
            ours[ROUNDS / 2],
            theirs[ROUNDS / 2]
        ),
    })
}

/// Returns the acknowledged writes per second. The program runs in the switch's namespace, from which it
/// reaches all hosts.
fn rate(cluster: &Cluster, program: &Path, args: &str) -> Result<f64> {
    let output = cluster.lan.net.run(&program.display().to_string(), args)?;
    Ok(output.trim_end().parse()?)
}

/// Three etcd members on the cluster's hosts, with their data next to Shoal's.
struct Etcd {
    members: Vec<Child>,
    clients: Vec<String>,
}

impl Etcd {
    fn start(cluster: &Cluster) -> Result<Self> {
        let url = |number: usize| format!("http://198.51.100.{}", 11 + number);
        let all: Vec<String> = (0..NAMES.len())
            .map(|number| format!("{}={}:2380", NAMES[number], url(number)))
            .collect();
        let mut etcd = Self {
            members: Vec::new(),
            clients: (0..NAMES.len())
                .map(|number| format!("{}:2379", url(number)))
                .collect(),
        };
        for (number, host) in cluster.hosts.iter().enumerate() {
            let peers = format!("{}:2380", url(number));
            let clients = &etcd.clients[number];
            let mut command = host.command("etcd");
            command
                .args(["--name", NAMES[number], "--initial-cluster", &all.join(",")])
                .args([
                    "--listen-peer-urls",
                    &peers,
                    "--initial-advertise-peer-urls",
                    &peers,
                ])
                .args([
                    "--listen-client-urls",
                    clients,
                    "--advertise-client-urls",
                    clients,
                ])
                .arg("--data-dir")
                .arg(host.dir().join("etcd"))
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(Stdio::null());
            etcd.members.push(command.spawn().context("etcd")?);
        }
        until("etcd to have a leader", WAIT_TIMEOUT, || {
            let args = format!("-sf {}/health", etcd.clients[0]);
            let health = cluster.lan.net.run("curl", &args)?;
            ensure!(health.contains("true"), "{health}");
            Ok(())
        })?;
        Ok(etcd)
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        for member in &mut self.members {
            // The process may have exited already.
            drop(member.kill());
            drop(member.wait());
        }
    }
}
