//! `shoal cluster update`: settings of the whole cluster.
//!
//! They are read, changed and written back; what a flag does not name stays.

use super::{
    Client,
    settings::SettingArgs,
    unlock_key::{print_instructions, warn_if_unseen},
};
use crate::{
    connect::Connection,
    failure::hinted,
    output::print,
    verb::{request_id, rewrite::rewrite},
    wire::refused,
};
use anyhow::{Context, Result};
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
#[command(group = clap::ArgGroup::new("change").required(true).multiple(true).args(["allow_privileged", "legacy_admins", "task_history_limit", "cert_expiry", "dispatcher_heartbeat", "snapshot_interval", "max_snapshots", "autolock", "external_ca"]))]
pub(crate) struct UpdateArgs {
    /// Whether services may be privileged or have like powers over their nodes: host devices, the host's PID or IPC
    /// namespace, no seccomp or AppArmor profile, further capabilities. What runs goes on
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    allow_privileged: Option<bool>,
    /// Whether managers accept client certificates of older releases, which belong to no user (`shoal user ls`)
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    legacy_admins: Option<bool>,
    #[command(flatten)]
    settings: SettingArgs,
}

pub(crate) async fn run(client: &Client, args: UpdateArgs) -> Result<()> {
    let connection = client.connect().await?;
    let makes_a_key = args.settings.autolock == Some(true);
    warn_if_unseen(makes_a_key, update(&connection, &args).await)
}

pub(super) async fn cluster(connection: &Connection) -> Result<v1::Cluster> {
    let answer = connection.control().get_cluster(v1::GetClusterRequest {}).await;
    let cluster = answer.map_err(refused)?.into_inner().cluster;
    cluster.context("the manager sent no cluster")
}

async fn update(connection: &Connection, args: &UpdateArgs) -> Result<()> {
    rewrite(async || {
        let cluster = cluster(connection).await?;
        let mut spec = cluster.spec.unwrap_or_default();
        spec.allow_privileged = args.allow_privileged.or(spec.allow_privileged);
        spec.legacy_admins = args.legacy_admins.or(spec.legacy_admins);
        args.settings.apply(&mut spec);
        let request = v1::UpdateClusterRequest {
            version: cluster.meta.unwrap_or_default().version,
            spec: Some(spec),
            request_id: request_id(),
        };
        Ok(connection.control().update_cluster(request).await)
    })
    .await?;
    let stored = cluster(connection).await?.spec.unwrap_or_default();
    let accepts_legacy = stored.legacy_admins.unwrap_or(true);
    let legacy = args.legacy_admins.filter(|wanted| *wanted != accepts_legacy);
    if let Some(flag) = args
        .settings
        .ignored(&stored)
        .or(legacy.map(|_| "--legacy-admins"))
    {
        return Err(hinted(
            format!("the leader has ignored {flag}"),
            "It may run a release without that setting: upgrade all managers, then run the command again.",
        ));
    }
    print("Cluster updated.\n")?;
    match args.settings.autolock {
        Some(true) => {
            print("\n")?;
            print_instructions(connection).await
        }
        Some(false) => {
            print("Keep the unlock key, if there was one, until every manager has run without it.\n")
        }
        None => Ok(()),
    }
}
