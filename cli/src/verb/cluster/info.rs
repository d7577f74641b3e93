//! `shoal cluster info`: what the cluster is, and the state of the node that answers.
//!
//! Join tokens are secrets: only `--format` shows them.

use super::{Client, pools, pools_text};
use crate::{
    output::{Template, fields, inspected, print},
    units::{ago, human_duration, rfc3339},
    verb::now,
    wire::{is_unserved, refused},
};
use anyhow::{Context, Result};
use serde_json::{Value, json};
use shoal_api::v1;
use shoal_core::model::{ClusterSpec, WallTime};
use std::time::Duration;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct InfoArgs {
    /// `json`, or a template such as '{{.ID}}'
    #[arg(short, long, value_name = "FORMAT")]
    format: Option<String>,
}

pub(crate) async fn run(client: &Client, args: InfoArgs) -> Result<()> {
    let connection = client.connect().await?;
    // Only a node's own socket tells of the node.
    let status = match connection.bootstrap().status(v1::StatusRequest {}).await {
        Err(status) if is_unserved(&status) => None,
        answer => Some(answer.map_err(refused)?.into_inner()),
    };
    if status.as_ref().is_some_and(|status| status.cluster_id.is_empty()) {
        return Err(crate::failure::hinted(
            "this node is in no cluster",
            "Make one with `shoal cluster init`, or join one with `shoal cluster join`.",
        ));
    }
    // Only managers with a leader know the cluster; the node itself is shown in any case.
    let knows = |status: &v1::StatusResponse| {
        // Daemons of older versions say only whether the worker is ready too.
        status.manager_serves || (status.ready && status.role() == v1::Role::Manager)
    };
    let cluster = if status.as_ref().is_none_or(knows) {
        let answer = connection.control().get_cluster(v1::GetClusterRequest {}).await;
        Some(answer.map_err(refused)?.into_inner())
    } else {
        None
    };
    let json = || json(cluster.as_ref(), status.as_ref());
    match args.format.as_deref() {
        None => print(&pretty(cluster.as_ref(), status.as_ref())?),
        Some("json") => print(&format!("{}\n", json()?)),
        Some(template) => {
            let template: Template = template.parse().map_err(crate::failure::usage)?;
            print(&inspected(&[json()?], Some(&template))?)
        }
    }
}

fn json(answer: Option<&v1::GetClusterResponse>, status: Option<&v1::StatusResponse>) -> Result<Value> {
    let mut shown = answer.map_or_else(|| Ok(json!({})), cluster_json)?;
    if let Some(status) = status {
        shown["ID"] = json!(status.cluster_id);
        shown["Node"] = json!({
            "ID": status.node_id, "Role": role(status), "StateDirectory": status.state_directory,
            "ListenAddress": status.listen_address, "Manager": status.manager,
            "Ready": status.ready, "Problems": status.problems,
        });
    }
    Ok(shown)
}

fn cluster_json(answer: &v1::GetClusterResponse) -> Result<Value> {
    let cluster = answer.cluster.as_ref().context("the manager sent no cluster")?;
    let spec = cluster.spec.clone().unwrap_or_default();
    let pools = pools(&spec)?;
    let v4: Vec<_> = pools.v4.iter().map(ToString::to_string).collect();
    let meta = cluster.meta.unwrap_or_default();
    let settings = settings(&spec)?;
    let cas = settings.external_cas.iter();
    let cas: Vec<_> = cas
        .map(|ca| json!({"Protocol": "cfssl", "URL": ca.url}))
        .collect();
    let position = answer.position.unwrap_or_default();
    Ok(json!({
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
            "ExternalCAs": cas,
        },
        "DataPathPort": settings.data_path_port,
        "DefaultAddrPool": v4,
        "SubnetSize": pools.v4_subnet_length,
        "DefaultAddrPoolIPv6": pools.v6.map(|pool| pool.to_string()),
        "Nodes": answer.nodes, "Managers": answer.managers,
        "JoinTokens": {"Worker": answer.worker_join_token, "Manager": answer.manager_join_token},
        "Epoch": position.epoch, "Index": position.index, "Digest": answer.digest,
    }))
}

/// With the defaults for settings that an older manager does not send.
fn settings(spec: &v1::ClusterSpec) -> Result<ClusterSpec> {
    ClusterSpec::try_from(spec.clone()).context("the manager sent malformed settings")
}

fn role(status: &v1::StatusResponse) -> &'static str {
    match status.role() {
        v1::Role::Manager => "manager",
        v1::Role::Worker | v1::Role::Unspecified => "worker",
    }
}

/// For people; without the join tokens, which are secrets.
fn pretty(answer: Option<&v1::GetClusterResponse>, status: Option<&v1::StatusResponse>) -> Result<String> {
    let mut rows = answer.map_or_else(|| Ok(Vec::new()), cluster_rows)?;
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

fn cluster_rows(answer: &v1::GetClusterResponse) -> Result<Vec<(&'static str, String)>> {
    let cluster = answer.cluster.as_ref().context("the manager sent no cluster")?;
    let spec = cluster.spec.clone().unwrap_or_default();
    let created = cluster.meta.unwrap_or_default().created_at;
    let position = answer.position.unwrap_or_default();
    let life = human_duration(Duration::from_nanos(spec.certificate_life_ns));
    let pools = pools_text(&pools(&spec)?);
    let privileged = match spec.allow_privileged {
        Some(false) => "forbidden",
        Some(true) | None => "",
    };
    let settings = settings(&spec)?;
    let urls: Vec<_> = settings.external_cas.iter().map(|ca| ca.url.as_str()).collect();
    let certificates = match urls.is_empty() {
        true => format!("live {life}"),
        false => format!("signed by {}", urls.join(", ")),
    };
    let (interval, kept) = (settings.snapshot_interval, settings.max_snapshots.max(1));
    let autolock = if settings.autolock { "on" } else { "" };
    let legacy = if settings.legacy_admins { "accepted" } else { "" };
    Ok(vec![
        ("ID", cluster.id.clone()),
        ("Name", spec.name),
        ("Created", ago(WallTime(created), now())),
        ("Nodes", answer.nodes.to_string()),
        ("Managers", answer.managers.to_string()),
        ("Index", format!("{} (epoch {})", position.index, position.epoch)),
        ("Certificates", certificates),
        ("Address pools", pools),
        ("Data path", format!("UDP port {}", settings.data_path_port)),
        (
            "Snapshots",
            format!("every {interval} log entries; the newest and {kept} more are kept"),
        ),
        ("Autolock", autolock.to_owned()),
        ("Legacy admins", legacy.to_owned()),
        ("Privileged", privileged.to_owned()),
    ])
}
