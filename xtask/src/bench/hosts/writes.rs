//! Writes that every member has to keep before they are acknowledged, beside etcd's on the same hosts.
//!
//! The clients are the measuring program of the `api` crate: 64 at a time, spread over the three members of either side.

use super::{Cluster, NAMES};
use crate::bench::report::{Better, Figure, Report};
use anyhow::{Context, Result, bail, ensure};
use shoal_tests::{PATIENCE, until};
use std::{
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
};

const ROUNDS: usize = 5;

const SECONDS: &str = "3";

/// Said before anything is built, as for the other peers.
pub(crate) fn need_peer() -> Result<()> {
    match Command::new("etcd")
        .arg("--version")
        .stdout(Stdio::null())
        .status()
    {
        Ok(status) if status.success() => Ok(()),
        _ => bail!(
            "the measurements compare with etcd, which does not run here: `scripts/setup etcd-server` installs it"
        ),
    }
}

/// The program of the clients, made before anything is measured.
pub(super) fn build() -> Result<PathBuf> {
    crate::bench::programs::built("examples/writes")
}

pub(super) fn measure(cluster: &Cluster, program: &Path, report: &mut Report) -> Result<()> {
    let etcd = Etcd::start(cluster)?;
    let sockets: Vec<String> = cluster
        .hosts
        .iter()
        .map(|host| {
            host.outside(Path::new("/run/shoal/shoal.sock"))
                .display()
                .to_string()
        })
        .collect();
    let (mut ratios, mut ours, mut theirs) = (Vec::new(), Vec::new(), Vec::new());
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
        name: "synced writes of 1 KB from 64 clients to three members, as a part of etcd's",
        unit: "",
        goal: 1.0,
        better: Better::More,
        samples: ratios,
        remark: format!(
            "configs beside keys; {:.0} a second, etcd {:.0}. Ours over the managers' sockets, etcd's over TCP \
             without TLS; between members ours is encrypted, etcd's is not",
            ours[ROUNDS / 2],
            theirs[ROUNDS / 2]
        ),
    })
}

/// Acknowledged writes a second. The program runs beside the switch, from where it reaches all hosts.
fn rate(cluster: &Cluster, program: &Path, words: &str) -> Result<f64> {
    let said = cluster.lan.net.run(&program.display().to_string(), words)?;
    Ok(said.trim_end().parse()?)
}

/// Three members on the cluster's hosts, with their data beside Shoal's.
struct Etcd {
    members: Vec<Child>,
    clients: Vec<String>,
}

impl Etcd {
    fn start(cluster: &Cluster) -> Result<Self> {
        let place = |number: usize| format!("http://198.51.100.{}", 11 + number);
        let all: Vec<String> = (0..NAMES.len())
            .map(|number| format!("{}={}:2380", NAMES[number], place(number)))
            .collect();
        let mut etcd = Self {
            members: Vec::new(),
            clients: (0..NAMES.len())
                .map(|number| format!("{}:2379", place(number)))
                .collect(),
        };
        for (number, host) in cluster.hosts.iter().enumerate() {
            let (peers, clients) = (format!("{}:2380", place(number)), &etcd.clients[number]);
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
                .arg(host.folder().join("etcd"))
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(Stdio::null());
            etcd.members.push(command.spawn().context("etcd")?);
        }
        until("etcd to have a leader", PATIENCE, || {
            let words = format!("-sf {}/health", etcd.clients[0]);
            let health = cluster.lan.net.run("curl", &words)?;
            ensure!(health.contains("true"), "{health}");
            Ok(())
        })?;
        Ok(etcd)
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        for member in &mut self.members {
            // One that has ended is what is wanted.
            drop(member.kill());
            drop(member.wait());
        }
    }
}
