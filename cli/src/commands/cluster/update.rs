//! `shoal cluster update`: changes cluster-wide settings.
//!
//! The spec is read, modified and written back; settings without a flag are unchanged.

use super::{
    Client,
    backup_policy::BackupPolicyArgs,
    routing::RoutingArgs,
    settings::SettingArgs,
    unlock_key::{print_instructions, warn_about_new_key},
};
use crate::{
    commands::{conflict::retry_on_conflict, invite::dashboard_url, request_id, service::print_warnings},
    connect::Connection,
    output::print,
    response::rpc_error,
    units::parse_duration,
};
use anyhow::{Context, Result};
use shoal_api::v1;
use std::time::Duration;

#[derive(Clone, Debug, Default, clap::Args)]
#[command(group = clap::ArgGroup::new("change").required(true).multiple(true).args(["allow_privileged", "legacy_admins", "task_history_limit", "cert_expiry", "dispatcher_heartbeat", "snapshot_interval", "max_snapshots", "autolock", "external_ca", "backup_to", "backup_every", "backup_keep", "no_backup"]))]
pub(crate) struct UpdateArgs {
    /// Allow privileged services and equivalent access to nodes: host devices, the host's PID or IPC
    /// namespace, no seccomp or AppArmor profile, added capabilities. Running tasks are not affected
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    allow_privileged: Option<bool>,
    /// Accept client certificates from older releases, which belong to no user (see `shoal user ls`)
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    legacy_admins: Option<bool>,
    /// Serve the dashboard over HTTPS at this DNS name, which must point at managers, or `none`
    #[arg(long, value_name = "NAME", group = "change")]
    pub(super) dashboard_host: Option<String>,
    /// Limit on the processes of each task that has none of its own, or 0 for no limit (8192 in a new cluster). It also
    /// applies to running tasks
    #[arg(long, value_name = "NUMBER", group = "change")]
    default_pids_limit: Option<u64>,
    /// Give the services of operators' stacks private user namespaces, from their next deploy or update on
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true", group = "change")]
    operator_userns: Option<bool>,
    /// How long nodes keep a deleted volume in their trash (7 days in a new cluster, and one day on a laptop)
    #[arg(long, value_name = "DURATION", value_parser = parse_duration, group = "change")]
    trash_period: Option<Duration>,
    /// Name of the cluster in alerts
    #[arg(long, group = "change")]
    pub(super) name: Option<String>,
    #[command(flatten)]
    pub(super) settings: SettingArgs,
    #[command(flatten)]
    pub(super) backup: BackupPolicyArgs,
    #[command(flatten)]
    pub(super) routing: RoutingArgs,
}

impl UpdateArgs {
    fn apply_isolation(&self, spec: &mut v1::ClusterSpec) {
        spec.default_pids_limit = self
            .default_pids_limit
            .or(spec.default_pids_limit)
            .filter(|limit| *limit > 0);
        spec.operator_userns = self.operator_userns.unwrap_or(spec.operator_userns);
    }
}

pub(crate) async fn run(client: &Client, args: UpdateArgs) -> Result<()> {
    let connection = client.connect().await?;
    let creates_key = args.settings.autolock == Some(true);
    warn_about_new_key(creates_key, update(&connection, &args).await)
}

pub(super) async fn fetch_cluster(connection: &Connection) -> Result<v1::Cluster> {
    let response = connection
        .control()
        .get_cluster(v1::GetClusterRequest { omit_tokens: true })
        .await;
    let cluster = response.map_err(rpc_error)?.into_inner().cluster;
    cluster.context("the manager sent no cluster")
}

async fn update(connection: &Connection, args: &UpdateArgs) -> Result<()> {
    crate::commands::support::check(connection, &[]).await?;
    let dashboard_host = args
        .dashboard_host
        .as_deref()
        .map(|host| if host == "none" { "" } else { host });
    let response = retry_on_conflict(async || {
        let cluster = fetch_cluster(connection).await?;
        let mut spec = cluster.spec.unwrap_or_default();
        spec.name = args.name.clone().unwrap_or(spec.name);
        spec.allow_privileged = args.allow_privileged.or(spec.allow_privileged);
        spec.legacy_admins = args.legacy_admins.or(spec.legacy_admins);
        spec.dashboard_host = dashboard_host.map(str::to_owned);
        args.settings.apply(&mut spec);
        args.apply_isolation(&mut spec);
        let trash_period = args
            .trash_period
            .map(|period| u64::try_from(period.as_nanos()).unwrap_or(u64::MAX));
        spec.trash_period_ns = trash_period.or(spec.trash_period_ns);
        spec.backup = args.backup.apply(spec.backup)?;
        let routing = args.routing.apply(
            spec.routing
                .take()
                .map(TryInto::try_into)
                .transpose()?
                .unwrap_or_default(),
        )?;
        spec.routing
            .insert(routing.into())
            .options
            .get_or_insert_default();
        let request = v1::UpdateClusterRequest {
            version: cluster.meta.unwrap_or_default().version,
            spec: Some(spec),
            request_id: request_id(),
            remove_backup: args.backup.no_backup,
            known_format: shoal_core::store::ENTRY_VERSION,
        };
        Ok(connection.control().update_cluster(request).await)
    })
    .await?;
    print_warnings(&response.warnings);
    let stored = fetch_cluster(connection).await?.spec.unwrap_or_default();
    report(connection, args, &stored).await
}

async fn report(connection: &Connection, args: &UpdateArgs, stored: &v1::ClusterSpec) -> Result<()> {
    print("Cluster updated.\n")?;
    if args.dashboard_host.is_some() {
        print_dashboard(stored)?;
    }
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

fn print_dashboard(spec: &v1::ClusterSpec) -> Result<()> {
    let Some(url) = dashboard_url(spec) else {
        return Ok(());
    };
    print(&format!(
        "The managers serve the dashboard at {url}. `shoal user invite` prints a login link.\n"
    ))?;
    if spec
        .routing
        .as_ref()
        .is_none_or(|routing| routing.acme.is_empty())
    {
        print("Its certificate is self-signed until you set --acme.\n")?;
    }
    Ok(())
}
