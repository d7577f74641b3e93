//! `/info`: the node and its cluster membership.
//!
//! Clients check `Swarm` before they make any cluster request.

use super::{API_VERSION, ENGINE_VERSION};
use crate::{
    calls::App,
    error::ApiError,
    implicit_cluster, nodes,
    request::Request,
    response::{HttpResponse, json},
    time,
};
use serde_json::{Value, json};
use shoal_api::v1;

/// How long to wait for a manager's list of containers or nodes.
const MANAGER_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(1);

pub(super) async fn info(app: App, request: Request) -> Result<HttpResponse, ApiError> {
    let info = app.shoald.local().info(v1::InfoRequest {}).await?.into_inner();
    let cluster = match info.role() {
        v1::Role::Manager => app
            .shoald
            .control()
            .get_cluster(v1::GetClusterRequest { omit_tokens: true })
            .await
            .ok(),
        v1::Role::Worker | v1::Role::Unspecified => None,
    };
    let cluster = cluster.map(tonic::Response::into_inner);
    let mut info = info;
    if cluster.as_ref().is_some_and(implicit_cluster::is_implicit) {
        info.cluster_id.clear();
    }
    let mut details = details(&info, cluster.as_ref());
    // `info` must also work while no manager responds.
    if cluster.is_some()
        && !info.cluster_id.is_empty()
        && let Ok(Ok(managers)) = tokio::time::timeout(MANAGER_TIMEOUT, nodes::managers(&app)).await
    {
        details["Swarm"]["RemoteManagers"] = managers.into();
    }
    if request.version() < (1, 25) {
        details["ExecutionDriver"] = "<not supported>".into();
    }
    // A locked node runs no worker, so no node id is reported.
    if info.node_id.is_empty() {
        let status = app.shoald.status().await?;
        if status.locked {
            details["Swarm"]["LocalNodeState"] = "locked".into();
            details["Swarm"]["Error"] = status.problems.join("; ").into();
        }
    } else {
        count_containers(&app, &mut details).await?;
    }
    Ok(json(&details))
}

/// Counts the containers that `docker ps -a` lists. The node itself only counts those in its runtime.
async fn count_containers(app: &App, details: &mut Value) -> Result<(), ApiError> {
    let rpc = v1::ContainerListRequest {
        all: true,
        mounts: false,
    };
    let local = app
        .shoald
        .local()
        .container_list(rpc)
        .await?
        .into_inner()
        .containers;
    let paused = local.iter().filter(|container| container.paused).count();
    let up = local.iter().filter(|container| container.pid.is_some()).count();
    let tasks = local.iter().filter(|container| container.own.is_empty()).count();
    // `info` must also work while no manager does.
    let standalone = tokio::time::timeout(MANAGER_TIMEOUT, crate::containers::list_standalone(app)).await;
    let standalone = standalone.ok().and_then(Result::ok).unwrap_or_default();
    let all = up.max(tasks + standalone.len());
    details["Containers"] = all.into();
    details["ContainersRunning"] = up.saturating_sub(paused).into();
    details["ContainersPaused"] = paused.into();
    details["ContainersStopped"] = (all - up).into();
    Ok(())
}

fn details(info: &v1::InfoResponse, cluster: Option<&v1::GetClusterResponse>) -> Value {
    let node = info.description.clone().unwrap_or_default();
    let resources = node.resources.unwrap_or_default();
    let labels: Vec<String> = node
        .engine_labels
        .iter()
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    let version = if info.cgroup.contains('2') { "2" } else { "1" };
    let system = std::fs::read_to_string("/etc/os-release").unwrap_or_default();
    let registries = info.registries.clone().unwrap_or_default();
    let plugins = node.volume_drivers.iter().map(String::as_str);
    let volume_drivers: Vec<&str> = std::iter::once("local").chain(plugins).collect();
    let stopped = info.containers.saturating_sub(info.containers_running);
    json!({
        "ID": info.node_id,
        "Containers": info.containers, "ContainersRunning": info.containers_running, "ContainersPaused": 0,
        "ContainersStopped": stopped,
        "Images": info.images,
        "Driver": "overlayfs",
        "DriverStatus": [["Snapshotter", info.snapshotter]],
        "Plugins": {
            "Volume": volume_drivers, "Network": ["bridge", "host", "null", "overlay"], "Authorization": null,
            "Log": ["json-file", "local"],
        },
        "MemoryLimit": true, "SwapLimit": true, "KernelMemoryTCP": false, "CpuCfsPeriod": true, "CpuCfsQuota": true, "CPUShares": true,
        "CPUSet": true, "PidsLimit": true, "IPv4Forwarding": true, "BridgeNfIptables": true, "BridgeNfIp6tables": true,
        "OomKillDisable": version == "1", "Debug": false, "NFd": 0, "NGoroutines": 0, "NEventsListener": 0,
        "SystemTime": time::rfc3339(time::now()),
        "LoggingDriver": "json-file", "CgroupDriver": "cgroupfs", "CgroupVersion": version,
        "KernelVersion": info.kernel,
        "OperatingSystem": os_release_value(&system, "PRETTY_NAME"), "OSVersion": os_release_value(&system, "VERSION_ID"), "OSType": "linux",
        "Architecture": std::env::consts::ARCH,
        "IndexServerAddress": "https://index.docker.io/v1/",
        "RegistryConfig": {
            "AllowNondistributableArtifactsCIDRs": null, "AllowNondistributableArtifactsHostnames": null,
            "InsecureRegistryCIDRs": ["127.0.0.0/8"], "Mirrors": null,
            "IndexConfigs": {"docker.io": {"Name": "docker.io", "Mirrors": [], "Secure": true, "Official": true}},
        },
        "NCPU": resources.cpu_nanos / 1_000_000_000, "MemTotal": resources.memory_bytes, "GenericResources": null,
        "DockerRootDir": info.state_directory,
        "HttpProxy": registries.http_proxy, "HttpsProxy": registries.https_proxy, "NoProxy": registries.no_proxy,
        "Name": node.hostname, "Labels": labels, "ExperimentalBuild": false,
        "ServerVersion": ENGINE_VERSION, "ApiVersion": API_VERSION,
        "Runtimes": {"runc": {"path": "shoal-spawn"}, "shoal": {"path": "shoal-spawn"}}, "DefaultRuntime": "shoal",
        "Swarm": swarm(info, cluster),
        "LiveRestoreEnabled": true, "Isolation": "", "InitBinary": "", "ContainerdCommit": {"ID": "", "Expected": ""},
        "RuncCommit": {"ID": "", "Expected": ""}, "InitCommit": {"ID": "", "Expected": ""},
        "SecurityOptions": ["name=seccomp,profile=builtin"], "CDISpecDirs": [],
        "Warnings": info.warnings,
    })
}

fn swarm(info: &v1::InfoResponse, cluster: Option<&v1::GetClusterResponse>) -> Value {
    if info.cluster_id.is_empty() {
        return json!({
            "NodeID": "", "NodeAddr": "", "LocalNodeState": "inactive", "ControlAvailable": false, "Error": "",
            "RemoteManagers": null,
        });
    }
    let node = info.description.clone().unwrap_or_default();
    let mut swarm = json!({
        "NodeID": info.node_id, "NodeAddr": node.address, "LocalNodeState": "active",
        "ControlAvailable": cluster.is_some(), "Error": "",
        "RemoteManagers": [{"NodeID": "", "Addr": info.manager_address}],
    });
    if let Some(cluster) = cluster {
        swarm["Nodes"] = cluster.nodes.into();
        swarm["Managers"] = cluster.managers.into();
        swarm["Cluster"] = crate::swarm::cluster(cluster);
    }
    swarm
}

/// Returns a value from os-release(5).
fn os_release_value(text: &str, name: &str) -> String {
    let mut values = text
        .lines()
        .filter_map(|line| line.strip_prefix(name)?.strip_prefix('='));
    values.next().unwrap_or_default().trim_matches('"').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_without_a_cluster_is_inactive() {
        let info = v1::InfoResponse {
            containers: 3,
            containers_running: 1,
            ..v1::InfoResponse::default()
        };
        let details = details(&info, None);
        assert_eq!(details["Swarm"]["LocalNodeState"], "inactive");
        assert_eq!(details["ContainersStopped"], 2);
        let worker = v1::InfoResponse {
            cluster_id: "c".to_owned(),
            ..v1::InfoResponse::default()
        };
        assert_eq!(swarm(&worker, None)["LocalNodeState"], "active");
        assert_eq!(swarm(&worker, None)["ControlAvailable"], false);
    }

    #[test]
    fn parses_os_release() {
        let text = "ID=debian\nPRETTY_NAME=\"Debian GNU/Linux 13\"\nVERSION_ID=13\n";
        assert_eq!(os_release_value(text, "PRETTY_NAME"), "Debian GNU/Linux 13");
        assert_eq!(os_release_value(text, "VERSION_ID"), "13");
        assert_eq!(os_release_value(text, "VERSION"), "");
    }
}
