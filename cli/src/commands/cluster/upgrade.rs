//! `shoal cluster upgrade`: installs a release on the workers, the followers and the leader in turn.
//!
//! It drives each server's own `shoal`, which always fits that server's daemon.

use super::{
    Client,
    servers::{Package, Server},
};
use crate::{
    connect::ssh::Destination,
    context::Learned,
    failure::{hinted, usage},
    output::{note_line, print},
};
use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;
use serde_json::Value;
use std::{
    path::PathBuf,
    time::{Duration, Instant},
};

/// Allows a manager to replay its log and to catch up.
const READY_TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct UpgradeArgs {
    /// All servers of the cluster (default: those that `cluster setup` has stored with the context)
    #[arg(value_name = "[USER@]HOST[:PORT]")]
    servers: Vec<Destination>,
    /// The .deb or tarball to install (default: this client's installation)
    #[arg(long, value_name = "FILE")]
    package: Option<PathBuf>,
    /// Return to the release that each server ran before the last upgrade
    #[arg(long, conflicts_with = "package")]
    rollback: bool,
    /// Do not back up the cluster first
    #[arg(long)]
    no_backup: bool,
}

/// A row of `node ls`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct NodeRow {
    #[serde(rename = "ID")]
    id: String,
    hostname: String,
    status: String,
    manager_status: String,
}

/// The cluster, as one of its managers reports it.
struct Cluster<'a> {
    manager: &'a Server,
    info: Value,
    nodes: Vec<NodeRow>,
    unlock_key: Option<String>,
}

pub(crate) async fn run(client: &Client, mut args: UpgradeArgs) -> Result<()> {
    if args.servers.is_empty() {
        let stored = client
            .host
            .selected_context()
            .map(|it| Learned::Servers.read(&it))
            .unwrap_or_default();
        args.servers = stored
            .iter()
            .map(|it| it.parse().map_err(usage))
            .collect::<Result<_>>()?;
    }
    if args.servers.is_empty() {
        return Err(usage(
            "name all servers, or with --to a cluster that `cluster setup` has made",
        ));
    }
    let package = (!args.rollback)
        .then(|| Package::read(args.package.as_deref()))
        .transpose()?;
    let servers = Server::open_all(&args.servers).await?;
    match package {
        Some(package) => upgrade(&servers, &package, args.no_backup).await,
        None => roll_back(&servers).await,
    }
}

async fn upgrade(servers: &[Server], package: &Package, no_backup: bool) -> Result<()> {
    let cluster = Cluster::find(servers).await?;
    for node in &cluster.nodes {
        ensure!(
            node.is_healthy(),
            "node {} is not ready: repair or remove it first, or use --rollback",
            node.hostname
        );
        ensure!(
            servers.iter().any(|it| it.fact("node") == node.id),
            "node {} is missing: name all servers",
            node.hostname
        );
    }
    if !no_backup && cluster.info["Spec"]["Backup"].is_null() {
        return Err(hinted(
            "the cluster has no store for its backups",
            "Run `shoal cluster backup --output FILE`, and pass --no-backup.",
        ));
    }
    let order = cluster.order(servers)?;
    let version = package.stage(&order).await?;
    for server in &order {
        let running: semver::Version = server.fact("version").parse()?;
        ensure!(
            running <= version,
            "{} runs {running}, which is newer than {version}; only --rollback goes back",
            server.destination
        );
        ensure!(
            order.len() == 1 || are_neighbours(&running, &version),
            "{} runs {running}, which cannot be in one cluster with {version}; upgrade one minor release at a time, with --package",
            server.destination
        );
    }
    if !no_backup {
        note_line(&cluster.manager.run("shoal cluster backup", &[]).await?);
    }
    // A server that a failed upgrade has not reached must not roll back to a still older release.
    for server in &order {
        server
            .run(
                "cd /var/cache/shoal; [ -e installing ] || is_installed staged || rm -rf previous",
                &[],
            )
            .await?;
    }
    for server in order {
        let result = cluster
            .install(server, &["staged", &cluster.format().to_string()])
            .await;
        result.with_context(|| {
            format!(
                "the upgrade has stopped at {}; repeat it, or use --rollback",
                server.destination
            )
        })?;
    }
    print(&format!(
        "All servers run Shoal {version}. --rollback goes back until the upgrade is finalised.\n"
    ))
}

/// Returns whether nodes of these releases can be in one cluster.
fn are_neighbours(older: &semver::Version, newer: &semver::Version) -> bool {
    older.major != newer.major || newer.minor <= older.minor + 1
}

async fn roll_back(servers: &[Server]) -> Result<()> {
    // These come first, because the cluster may have no leader without them.
    for server in servers
        .iter()
        .filter(|it| it.fact("version").is_empty() && !it.fact("unfinished").is_empty())
    {
        note_line(&format!("Repairing {}", server.destination));
        server.install(&["previous"]).await?;
    }
    let cluster = Cluster::find(servers).await?;
    let mut order = cluster.order(servers)?;
    order.retain(|it| !it.fact("previous").is_empty());
    ensure!(!order.is_empty(), "no server has kept an earlier release");
    for server in &order {
        let format: u64 = server.fact("previous").parse()?;
        ensure!(
            format >= cluster.format(),
            "the upgrade is finalised, so the earlier release cannot read the cluster's state"
        );
    }
    for server in order {
        cluster.install(server, &["previous"]).await?;
    }
    print("The servers run their earlier release again.\n")
}

impl<'a> Cluster<'a> {
    async fn find(servers: &'a [Server]) -> Result<Self> {
        for manager in servers {
            let Ok(nodes) = nodes(manager).await else { continue };
            let info = info(manager).await?;
            let mut unlock_key = None;
            if info["Spec"]["AutoLockManagers"] == true {
                unlock_key = Some(manager.run("shoal cluster unlock-key -q", &[]).await?);
            }
            return Ok(Self {
                manager,
                info,
                nodes,
                unlock_key,
            });
        }
        bail!("none of the servers is a manager with a leader")
    }

    /// Returns the entry format. Releases up to format 17 do not report it.
    fn format(&self) -> u64 {
        self.info["Upgrade"]["EntryFormat"].as_u64().unwrap_or(17)
    }

    fn node(&self, server: &Server) -> Option<&NodeRow> {
        self.nodes.iter().find(|it| match server.fact("node") {
            "" => it.hostname == server.fact("name"),
            id => it.id == id,
        })
    }

    fn order(&self, servers: &'a [Server]) -> Result<Vec<&'a Server>> {
        if let Some(other) = servers.iter().find(|it| self.node(it).is_none()) {
            bail!(
                "{} is not in this cluster: name the servers that are",
                other.destination
            );
        }
        let mut order = Vec::from_iter(servers);
        order.sort_by_key(|it| {
            self.node(it)
                .map(|it| (!it.manager_status.is_empty(), it.manager_status == "Leader"))
        });
        Ok(order)
    }

    async fn install(&self, server: &Server, args: &[&str]) -> Result<()> {
        note_line(&format!("Installing on {}", server.destination));
        server.install(args).await?;
        let start = Instant::now();
        loop {
            match self.check_ready(server).await {
                Err(_) if start.elapsed() < READY_TIMEOUT => tokio::time::sleep(POLL_INTERVAL).await,
                result => return result,
            }
        }
    }

    async fn check_ready(&self, server: &Server) -> Result<()> {
        let node = self.node(server).context("it is no member")?;
        if let Some(key) = &self.unlock_key
            && !node.manager_status.is_empty()
        {
            // This fails if the manager is unlocked already. One that stays locked is not ready.
            drop(server.feed("shoal cluster unlock", &[], key.as_bytes()).await);
        }
        let own = info(server).await?["Node"].take();
        ensure!(own["Ready"] == true, "it is not ready: {}", own["Problems"]);
        ensure!(
            nodes(self.manager)
                .await?
                .iter()
                .any(|it| it.id == node.id && it.is_healthy()),
            "the managers do not reach it"
        );
        Ok(())
    }
}

impl NodeRow {
    fn is_healthy(&self) -> bool {
        self.status == "Ready" && ["", "Leader", "Reachable"].contains(&self.manager_status.as_str())
    }
}

async fn info(server: &Server) -> Result<Value> {
    Ok(serde_json::from_str(
        &server.run("shoal cluster info --format json", &[]).await?,
    )?)
}

async fn nodes(manager: &Server) -> Result<Vec<NodeRow>> {
    manager
        .run("shoal node ls --format json", &[])
        .await?
        .lines()
        .map(|it| Ok(serde_json::from_str(it)?))
        .collect()
}
