//! `shoal cluster info`: displays the cluster and the state of the connected node.
//!
//! Join tokens are secret, so only `--format` shows them.

use super::{Client, address_pools, backup_policy, finalize, format_pools, routing};
use crate::{
    commands::now,
    output::{Template, fields, print, render_inspect},
    response::{is_unsupported, rpc_error},
    units::{ago, human_duration, rfc3339},
};
use anyhow::{Context, Result};
use serde_json::{Value, json};
use shoal_api::v1;
use shoal_core::model::{ClusterSpec, ClusterStatus, WallTime};
use std::time::Duration;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct InfoArgs {
    /// Output format: `json`, or a template such as '{{.ID}}'
    #[arg(short, long, value_name = "FORMAT")]
    format: Option<String>,
}

pub(crate) async fn run(client: &Client, args: InfoArgs) -> Result<()> {
    let connection = client.connect().await?;
    // The node's status is only available on its local socket.
    let status = match connection.bootstrap().status(v1::StatusRequest {}).await {
        Err(status) if is_unsupported(&status) => None,
        response => Some(response.map_err(rpc_error)?.into_inner()),
    };
    if status.as_ref().is_some_and(|status| status.cluster_id.is_empty()) {
        return Err(crate::failure::hinted(
            "this node is in no cluster",
            "Create one with `shoal cluster init`, or join one with `shoal cluster join`.",
        ));
    }
    // Only a manager with a leader can describe the cluster; the node itself is always shown.
    let cluster = if status.as_ref().is_none_or(|status| status.manager_serves) {
        let response = connection
            .control()
            .get_cluster(v1::GetClusterRequest {
                omit_tokens: args.format.is_none(),
            })
            .await;
        Some(response.map_err(rpc_error)?.into_inner())
    } else {
        None
    };
    let json = || json(cluster.as_ref(), status.as_ref());
    match args.format.as_deref() {
        None => print(&pretty(cluster.as_ref(), status.as_ref())?),
        Some("json") => print(&format!("{}\n", json()?)),
        Some(template) => {
            let template: Template = template.parse().map_err(crate::failure::usage)?;
            print(&render_inspect(&[json()?], Some(&template))?)
        }
    }
}

fn json(response: Option<&v1::GetClusterResponse>, status: Option<&v1::StatusResponse>) -> Result<Value> {
    let mut value = response.map_or_else(|| Ok(json!({})), cluster_json)?;
    if let Some(status) = status {
        value["ID"] = json!(status.cluster_id);
        value["Node"] = json!({
            "ID": status.node_id, "Role": role(status), "StateDirectory": status.state_directory,
            "ListenAddress": status.listen_address, "Manager": status.manager,
            "Ready": status.ready, "Problems": status.problems,
        });
    }
    Ok(value)
}

fn cluster_json(response: &v1::GetClusterResponse) -> Result<Value> {
    let cluster = response.cluster.as_ref().context("the manager sent no cluster")?;
    let spec = cluster.spec.clone().unwrap_or_default();
    let pools = address_pools(&spec)?;
    let v4: Vec<_> = pools.v4.iter().map(ToString::to_string).collect();
    let meta = cluster.meta.unwrap_or_default();
    let settings = settings(&spec)?;
    let cas = settings.external_cas.iter();
    let cas: Vec<_> = cas
        .map(|ca| json!({"Protocol": "cfssl", "URL": ca.url}))
        .collect();
    let position = response.position.unwrap_or_default();
    let mut value = json!({
        "ID": cluster.id,
        "CreatedAt": rfc3339(WallTime(meta.created_at)),
        "Spec": {
            "Name": spec.name, "Labels": spec.labels,
            "TaskHistoryRetentionLimit": spec.task_history_limit,
            "HeartbeatPeriod": spec.heartbeat_period_ns,
            "NodeCertExpiry": spec.certificate_life_ns,
            "AllowPrivileged": spec.allow_privileged.unwrap_or(true),
            "SnapshotInterval": settings.snapshot_interval,
            "KeepOldSnapshots": settings.max_snapshots,
            "AutoLockManagers": settings.autolock,
            "LegacyAdmins": settings.legacy_admins,
            "DashboardHost": settings.dashboard_host,
            "DefaultPidsLimit": settings.default_pids_limit.unwrap_or(0),
            "TrashPeriod": spec.trash_period_ns,
            "OperatorUserns": settings.operator_userns,
            "ExternalCAs": cas,
            "Routing": routing::json(&settings.routing),
        },
        "RootRotationInProgress": cluster_status(cluster)?.trust.rotation.is_some(),
        "DataPathPort": settings.data_path_port,
        "DefaultAddrPool": v4,
        "SubnetSize": pools.v4_subnet_length,
        "DefaultAddrPoolIPv6": pools.v6.map(|pool| pool.to_string()),
        "Nodes": response.nodes, "Managers": response.managers,
        "JoinTokens": {"Worker": response.worker_join_token, "Manager": response.manager_join_token},
        "Epoch": position.epoch, "Index": position.index, "Digest": response.digest,
    });
    if let Some(upgrade) = &response.upgrade {
        value["Upgrade"] = finalize::json(upgrade);
    }
    backup_policy::add_json(&mut value, &settings, &cluster_status(cluster)?);
    Ok(value)
}

fn cluster_status(cluster: &v1::Cluster) -> Result<ClusterStatus> {
    let status = cluster.status.clone().unwrap_or_default();
    status.try_into().context("the manager sent a malformed status")
}

fn settings(spec: &v1::ClusterSpec) -> Result<ClusterSpec> {
    ClusterSpec::try_from(spec.clone()).context("the manager sent malformed settings")
}

fn role(status: &v1::StatusResponse) -> &'static str {
    match status.role() {
        v1::Role::Manager => "manager",
        v1::Role::Worker | v1::Role::Unspecified => "worker",
    }
}

/// Returns the human-readable form, without the join tokens.
fn pretty(response: Option<&v1::GetClusterResponse>, status: Option<&v1::StatusResponse>) -> Result<String> {
    let mut rows = response.map_or_else(|| Ok(Vec::new()), cluster_rows)?;
    if let Some(status) = status {
        if rows.is_empty() {
            rows.push(("ID", status.cluster_id.clone()));
        }
        rows.extend([
            ("This node", format!("{} ({})", status.node_id, role(status))),
            ("State", status.state_directory.clone()),
            ("Listens on", status.listen_address.clone()),
            ("Session with", status.manager.clone()),
        ]);
        rows.extend(status.problems.iter().map(|problem| ("Problem", problem.clone())));
    }
    Ok(fields(rows))
}

fn cluster_rows(response: &v1::GetClusterResponse) -> Result<Vec<(&'static str, String)>> {
    let cluster = response.cluster.as_ref().context("the manager sent no cluster")?;
    let spec = cluster.spec.clone().unwrap_or_default();
    let created = cluster.meta.unwrap_or_default().created_at;
    let position = response.position.unwrap_or_default();
    let life = human_duration(Duration::from_nanos(spec.certificate_life_ns));
    let pools = format_pools(&address_pools(&spec)?);
    let privileged = match spec.allow_privileged {
        Some(false) => "forbidden",
        Some(true) | None => "",
    };
    let settings = settings(&spec)?;
    let urls: Vec<_> = settings.external_cas.iter().map(|ca| ca.url.as_str()).collect();
    let certificates = if urls.is_empty() {
        format!("live {life}")
    } else {
        format!("signed by {}", urls.join(", "))
    };
    let interval = settings.snapshot_interval;
    let kept = settings.max_snapshots.max(1);
    let autolock = if settings.autolock { "on" } else { "" };
    let legacy = if settings.legacy_admins { "accepted" } else { "" };
    let rotation = cluster_status(cluster)?.trust.rotation.map(|it| {
        format!(
            "a rotation started {}; `shoal cluster ca --wait` follows it",
            ago(it.started_at, now())
        )
    });
    let mut rows = vec![
        ("ID", cluster.id.clone()),
        ("Name", spec.name),
        ("Created", ago(WallTime(created), now())),
        ("Nodes", response.nodes.to_string()),
        ("Managers", response.managers.to_string()),
        ("Index", format!("{} (epoch {})", position.index, position.epoch)),
        ("Certificates", certificates),
        ("Root CA", rotation.unwrap_or_default()),
        ("Address pools", pools),
        ("Data path", format!("UDP port {}", settings.data_path_port)),
        (
            "Snapshots",
            format!("every {interval} log entries; the newest and {kept} more are kept"),
        ),
        ("Autolock", autolock.to_owned()),
        ("Legacy admins", legacy.to_owned()),
        ("Privileged", privileged.to_owned()),
        (
            "Pids limit",
            settings
                .default_pids_limit
                .map(|limit| format!("{limit} for each task, by default"))
                .unwrap_or_default(),
        ),
        (
            "Operator userns",
            if settings.operator_userns { "private" } else { "" }.to_owned(),
        ),
        (
            "Trash period",
            settings
                .trash_period
                .map(crate::view::trash::describe_period)
                .unwrap_or_default(),
        ),
        ("Dashboard", settings.dashboard_host.clone()),
    ];
    rows.extend(response.upgrade.iter().flat_map(finalize::rows));
    rows.extend(routing::rows(&settings.routing));
    rows.extend(backup_policy::rows(&settings, &cluster_status(cluster)?));
    Ok(rows)
}
