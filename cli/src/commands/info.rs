//! `shoal info`: a summary of one node, with the keys of `docker info`.
//!
//! It also works on a node that is not in a cluster. `shoal cluster info` shows the cluster's settings.

use super::Client;
use crate::{
    failure::usage,
    output::{Template, fields, print, render_inspect},
    response::rpc_error,
    units::human_size,
};
use anyhow::Result;
use serde_json::{Value, json};
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(crate) struct InfoArgs {
    /// Output format: `json`, or a template such as '{{.ServerVersion}}'
    #[arg(short, long, value_name = "FORMAT")]
    format: Option<String>,
}

pub(crate) async fn run(client: &Client, args: InfoArgs) -> Result<()> {
    let connection = client.connect().await?;
    let info = connection.local().info(v1::InfoRequest {}).await;
    let info = info.map_err(rpc_error)?.into_inner();
    match args.format.as_deref() {
        None => print(&pretty(&info)),
        Some("json") => print(&format!("{}\n", json(&info))),
        Some(template) => {
            let template: Template = template.parse().map_err(usage)?;
            print(&render_inspect(&[json(&info)], Some(&template))?)
        }
    }
}

fn json(info: &v1::InfoResponse) -> Value {
    let node = info.description.clone().unwrap_or_default();
    let resources = node.resources.unwrap_or_default();
    let registries = info.registries.clone().unwrap_or_default();
    let state = if info.cluster_id.is_empty() {
        "inactive"
    } else {
        "active"
    };
    json!({
        "ID": info.node_id, "Name": node.hostname, "ServerVersion": info.version,
        "Containers": info.containers, "ContainersRunning": info.containers_running,
        "ContainersStopped": info.containers.saturating_sub(info.containers_running),
        "Images": info.images, "Driver": info.snapshotter,
        "CgroupVersion": if info.cgroup == "v2" { "2" } else { "1" },
        "KernelVersion": info.kernel, "OSType": node.os, "Architecture": node.arch,
        "NCPU": resources.cpu_nanos / 1_000_000_000, "MemTotal": resources.memory_bytes,
        "DockerRootDir": info.state_directory,
        "HttpProxy": registries.http_proxy, "HttpsProxy": registries.https_proxy, "NoProxy": registries.no_proxy,
        "RegistryConfig": {"InsecureRegistries": registries.insecure, "Mirrors": registries.mirrors},
        "Swarm": {
            "LocalNodeState": state, "NodeID": info.node_id, "NodeAddr": node.address,
            "ControlAvailable": info.role() == v1::Role::Manager, "Cluster": {"ID": info.cluster_id},
        },
        "Warnings": info.warnings,
    })
}

fn pretty(info: &v1::InfoResponse) -> String {
    let registries = info.registries.clone().unwrap_or_default();
    let cluster = match info.role() {
        _ if info.cluster_id.is_empty() => "none".to_owned(),
        v1::Role::Manager => format!("{} (as a manager)", info.cluster_id),
        v1::Role::Worker | v1::Role::Unspecified => format!("{} (as a worker)", info.cluster_id),
    };
    let mut rows = vec![
        ("Version", info.version.clone()),
        ("Cluster", cluster),
        ("Node", info.node_id.clone()),
    ];
    if let Some(node) = &info.description {
        let resources = node.resources.unwrap_or_default();
        rows.extend([
            ("Name", node.hostname.clone()),
            ("Address", node.address.clone()),
            ("Platform", format!("{}/{}", node.os, node.arch)),
            ("CPUs", (resources.cpu_nanos / 1_000_000_000).to_string()),
            ("Memory", human_size(resources.memory_bytes)),
        ]);
    }
    rows.extend([
        (
            "Containers",
            format!("{} ({} running)", info.containers, info.containers_running),
        ),
        ("Images", info.images.to_string()),
        ("Kernel", info.kernel.clone()),
        ("Cgroups", info.cgroup.clone()),
        ("Storage", info.snapshotter.clone()),
        ("State", info.state_directory.clone()),
        ("HTTP proxy", registries.http_proxy),
        ("HTTPS proxy", registries.https_proxy),
        ("No proxy", registries.no_proxy),
        ("Insecure", registries.insecure.join(", ")),
        ("Mirrors", registries.mirrors.join(", ")),
    ]);
    rows.extend(info.warnings.iter().map(|warning| ("Warning", warning.clone())));
    fields(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renders_node_without_cluster() {
        let info = v1::InfoResponse {
            containers: 3,
            containers_running: 1,
            registries: Some(v1::RegistryInfo {
                https_proxy: "http://proxy:3128".to_owned(),
                ..v1::RegistryInfo::default()
            }),
            ..v1::InfoResponse::default()
        };
        let expect = "Cluster:       none\nContainers:    3 (1 running)\nImages:        0\nHTTPS proxy:   http://proxy:3128\n";
        assert_eq!(pretty(&info), expect);
        assert_eq!(json(&info)["Swarm"]["LocalNodeState"], "inactive");
        assert_eq!(json(&info)["ContainersStopped"], 2);
    }
}
