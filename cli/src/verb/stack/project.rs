//! Brings the files and data folders of a compose project to a cluster whose nodes do not have them.
//!
//! `binds` decides what becomes of each relative bind, `mounts` rewrites the stack's spec accordingly, and this module sends
//! the files and marks the data folders on their nodes.

mod binds;
mod mounts;
mod report;
mod ship;
#[cfg(test)]
mod tests;
mod tree;

pub(super) use binds::Policy;

use crate::{
    connect::Connection,
    output::note,
    verb::{node::list_nodes, service::list_tasks},
    wire::{refused, service_summary},
};
use anyhow::{Context, Result};
use binds::{Cluster, Fate, Kind, Project, Source};
use ship::Shipper;
use shoal_api::{
    convert::details_of,
    v1::{self, ErrorCode, HostPathAction},
};
use shoal_core::{
    host_paths,
    model::{ContainerSpec, HostPath, MAX_HOST_PATHS, NodeId, NodeState, StackSpec},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::{sleep, timeout};

/// The entry format since which managers keep project files and know the nodes' folders.
const PROJECT_FILES: u32 = 12;

/// Time limit for a node's report of a folder to reach the store, and the interval at which that is checked.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
const REPORT_POLL: Duration = Duration::from_millis(20);

/// The inputs of a deploy that concern its binds.
#[derive(Clone, Copy, Debug)]
pub(super) struct Request<'a> {
    /// The project's folder.
    pub(super) folder: &'a str,
    /// The absolute sources of the binds that were written as relative paths.
    pub(super) relative: &'a BTreeSet<String>,
    pub(super) policy: Policy,
    /// Nothing is sent or changed.
    pub(super) plan: bool,
}

/// Rewrites the binds of `stack`, and returns one line for each that describes the result.
pub(super) async fn prepare(
    connection: &Connection,
    stack: &mut StackSpec,
    request: Request<'_>,
) -> Result<String> {
    let mut project = Project {
        folder: request.folder.to_owned(),
        sources: sources(stack, request.relative),
    };
    if project.sources.is_empty() {
        return Ok(report::absolute_binds(stack, &project));
    }
    let cluster = cluster(connection, &stack.name).await?;
    let is_supported = cluster.nodes.iter().all(|node| {
        let manager = node.manager.as_ref();
        manager.is_none_or(|manager| manager.entry_version >= PROJECT_FILES)
    });
    let policy = if is_supported {
        request.policy
    } else {
        Policy::OldCluster
    };
    if !cluster.is_one_machine() && matches!(policy, Policy::Auto | Policy::Ship) {
        find_network_paths(connection, &mut project).await?;
    }
    let fates = binds::decide(stack, &project, &cluster, policy);
    let images = Shipper::new(connection, &cluster, request.plan)
        .send(stack, &project, &fates)
        .await?;
    if is_supported && !request.plan && cluster.nodes.len() > 1 {
        hold_folders(connection, stack, &cluster, &fates).await?;
    }
    let lines = report::project_binds(stack, &project, (&fates, &images), &cluster);
    let lines = lines + &report::absolute_binds(stack, &project);
    mounts::rewrite(stack, &project, &fates, &images);
    Ok(lines)
}

/// Returns the project's paths that the stack binds, as they are on this machine.
fn sources(stack: &StackSpec, relative: &BTreeSet<String>) -> BTreeMap<String, Source> {
    let containers = stack.services.values().map(|service| &service.task.container);
    let bound: BTreeSet<&String> = containers
        .flat_map(host_paths::binds)
        .map(|(path, _)| path)
        .collect();
    let source = |path: &String| Source {
        kind: Kind::of(path),
        on_network: false,
    };
    let paths = relative.iter().filter(|path| bound.contains(path));
    paths.map(|path| (path.clone(), source(path))).collect()
}

async fn cluster(connection: &Connection, stack: &str) -> Result<Cluster> {
    let nodes = list_nodes(connection).await?;
    Ok(Cluster {
        is_remote: connection.is_remote(),
        own: nodes
            .iter()
            .find(|summary| summary.own)
            .map(|summary| summary.node.id.clone()),
        nodes: nodes.into_iter().map(|summary| summary.node).collect(),
        running: running(connection, stack).await?,
    })
}

/// Returns the containers of the stack's deployed services, by their names in the file.
async fn running(connection: &Connection, stack: &str) -> Result<BTreeMap<String, ContainerSpec>> {
    let request = v1::GetStackRequest {
        reference: stack.to_owned(),
    };
    let services = match connection.control().get_stack(request).await {
        Ok(answer) => answer.into_inner().services,
        Err(status) if details_of(&status).code() == ErrorCode::NotFound => Vec::new(),
        Err(status) => return Err(refused(status)),
    };
    let mut containers = BTreeMap::new();
    for summary in services {
        let spec = service_summary(summary)?.service.spec;
        if let Some(name) = spec.name.strip_prefix(&format!("{stack}_")) {
            containers.insert(name.to_owned(), spec.task.container);
        }
    }
    Ok(containers)
}

/// Marks the sources that the manager sees on a network file system. A missing one counts if the project's folder is there.
async fn find_network_paths(connection: &Connection, project: &mut Project) -> Result<()> {
    let paths = [&project.folder]
        .into_iter()
        .chain(project.sources.keys())
        .cloned()
        .collect();
    let found = inspect(connection, paths, HostPathAction::Unspecified).await?;
    let is_shared =
        |status: &v1::HostPathStatus| status.on_network && status.state() != v1::HostPath::Missing;
    let has_project = found.first().is_some_and(is_shared);
    for (source, status) in project.sources.values_mut().zip(found.iter().skip(1)) {
        source.on_network = is_shared(status) || (has_project && status.on_network);
    }
    Ok(())
}

async fn inspect(
    connection: &Connection,
    paths: Vec<String>,
    action: HostPathAction,
) -> Result<Vec<v1::HostPathStatus>> {
    let mut found = Vec::new();
    for paths in paths.chunks(MAX_HOST_PATHS) {
        let request = v1::HostPathsInspectRequest {
            paths: paths.to_vec(),
            action: action.into(),
        };
        let answer = connection.local().host_paths_inspect(request).await;
        found.extend(answer.map_err(refused)?.into_inner().paths);
    }
    Ok(found)
}

/// Marks data folders on their nodes: new ones on this node, and those of a running stack where its tasks are.
async fn hold_folders(
    connection: &Connection,
    stack: &StackSpec,
    cluster: &Cluster,
    fates: &BTreeMap<String, Fate>,
) -> Result<()> {
    let mut held = Vec::new();
    let mut mark = async |node: &NodeId, paths: Vec<String>, action| -> Result<()> {
        let connection = connection.clone().for_node(node.as_str())?;
        let found = inspect(&connection, paths.clone(), action).await?;
        let marked = paths
            .into_iter()
            .zip(found)
            .filter(|(_, status)| status.state() >= v1::HostPath::Held);
        held.extend(marked.map(|(path, _)| (node.clone(), path)));
        Ok(())
    };
    let claimed = fates.iter().filter(|(_, fate)| **fate == Fate::LocalData);
    let claimed: Vec<String> = claimed.map(|(path, _)| path.clone()).collect();
    if let Some(own) = &cluster.own {
        let marked = mark(own, claimed, HostPathAction::Claim).await;
        marked.context("cannot prepare the project's data folders")?;
    }
    for (node, paths) in folders_in_use(connection, stack, cluster, fates).await? {
        if let Err(error) = mark(&node, paths.into_iter().collect(), HostPathAction::Hold).await {
            note(&format!(
                "warning: cannot mark the data folders on node {}: {error:#}",
                cluster.name_of(&node)
            ));
        }
    }
    let Ok(reported) = timeout(REPORT_TIMEOUT, await_reports(connection, &held)).await else {
        note("warning: the cluster has not recorded the nodes of the data folders yet");
        return Ok(());
    };
    reported
}

/// Returns the data folders of the running stack that do not hold their tasks yet, by node.
async fn folders_in_use(
    connection: &Connection,
    stack: &StackSpec,
    cluster: &Cluster,
    fates: &BTreeMap<String, Fate>,
) -> Result<BTreeMap<NodeId, BTreeSet<String>>> {
    let kept = fates.values().filter_map(|fate| match fate {
        Fate::Kept { path, is_data: true } => Some(path),
        _ => None,
    });
    let kept: BTreeSet<&String> = kept.collect();
    let mut folders: BTreeMap<NodeId, BTreeSet<String>> = BTreeMap::new();
    if kept.is_empty() {
        return Ok(folders);
    }
    let request = v1::ListTasksRequest {
        stack: stack.name.clone(),
        current_only: true,
        ..v1::ListTasksRequest::default()
    };
    let nodes: BTreeMap<_, _> = cluster.nodes.iter().map(|node| (&node.id, node)).collect();
    for summary in list_tasks(connection, request).await? {
        let name = summary.service_name.strip_prefix(&format!("{}_", stack.name));
        let container = name.and_then(|name| cluster.running.get(name));
        let node = summary.task.node.as_ref().and_then(|id| nodes.get(id));
        let (Some(container), Some(node)) = (
            container,
            node.filter(|node| node.status.state == NodeState::Ready),
        ) else {
            continue;
        };
        for (path, _) in host_paths::binds(container) {
            if kept.contains(path) && host_paths::state(node, path) < Some(HostPath::Held) {
                folders.entry(node.id.clone()).or_default().insert(path.clone());
            }
        }
    }
    Ok(folders)
}

/// Waits until the scheduler can see that each folder is held on its node.
async fn await_reports(connection: &Connection, held: &[(NodeId, String)]) -> Result<()> {
    let mut open = held.to_vec();
    while !open.is_empty() {
        for summary in list_nodes(connection).await? {
            let node = &summary.node;
            open.retain(|(id, path)| *id != node.id || host_paths::state(node, path) < Some(HostPath::Held));
        }
        sleep(REPORT_POLL).await;
    }
    Ok(())
}
