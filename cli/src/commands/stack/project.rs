//! Makes a Compose project's files and data directories available on a cluster whose nodes lack them.
//!
//! `binds` decides how each bind mount with a relative path is handled, and `mounts` rewrites the stack's
//! spec accordingly. Files are "shipped": uploaded as an image that the tasks mount read-only. A data
//! directory is one that containers write to. If it stays a host path, its node is marked as "holding" it, so
//! that the scheduler places the tasks that use it there.

mod binds;
mod data_files;
mod location;
mod mounts;
mod replaced_files;
mod report;
mod seeds;
mod ship;
#[cfg(test)]
mod tests;
mod tree;

pub(super) use binds::Policy;
pub(super) use location::is_remote;
pub(super) use report::local_absolute_binds;
pub(super) use seeds::Seeds;

use crate::{
    commands::{node::list_nodes, service::list_tasks},
    connect::Connection,
    progress::Omissions,
    response::{rpc_error, service_summary},
};
use anyhow::{Context, Result};
use binds::{BindPlan, Cluster, PathKind, Project, Source};
use ship::Shipper;
use shoal_api::{
    convert::error_details,
    v1::{self, ErrorCode, HostPathAction},
};
use shoal_core::{
    data::host_paths,
    model::{ContainerSpec, HostPath, MAX_HOST_PATHS, NodeId, NodeState, PROJECT_FILES_LABEL, StackSpec},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::{sleep, timeout};

/// Timeout and poll interval for waiting until the managers have recorded which node has a data directory.
const REPORT_TIMEOUT: Duration = Duration::from_secs(10);
const REPORT_POLL: Duration = Duration::from_millis(20);

/// The inputs of a deploy that affect its binds.
#[derive(Clone, Copy, Debug)]
pub(super) struct BindOptions<'a> {
    /// The project directory.
    pub(super) dir: &'a str,
    /// The absolute sources of the binds that were written as relative paths.
    pub(super) relative: &'a BTreeSet<String>,
    /// Those of them that are explicitly writable.
    pub(super) writable: &'a BTreeSet<String>,
    pub(super) policy: Policy,
    /// Whether the connected node lacks the project directory.
    pub(super) is_remote: bool,
    /// Whether this is a dry run that uploads and changes nothing.
    pub(super) plan: bool,
    /// Whether the mounts are those of a one-off run on servers, whose edited folders must not replace the stack's.
    pub(super) is_run: bool,
}

pub(super) struct Binds {
    /// One line per bind source.
    pub(super) report: String,
    /// The seeds of the running stack.
    pub(super) seeds: Seeds,
    pub(super) claims: Claims,
}

/// The data directories that must be marked on their nodes before the stack's tasks are placed.
#[derive(Default)]
pub(super) struct Claims(Option<(String, Cluster, BTreeMap<String, BindPlan>)>);

impl Claims {
    pub(super) async fn hold(self, connection: &Connection) -> Result<()> {
        match self.0 {
            Some((stack, cluster, plans)) => hold_data_dirs(connection, &stack, &cluster, &plans).await,
            None => Ok(()),
        }
    }
}

/// Uploads the project's files and rewrites the bind mounts of `stack`.
pub(super) async fn prepare(
    connection: &Connection,
    stack: &mut StackSpec,
    request: BindOptions<'_>,
    omissions: &mut Omissions,
    review: &mut super::review::Review,
) -> Result<Binds> {
    let mut project = Project {
        dir: request.dir.to_owned(),
        sources: sources(stack, request.relative),
        data_files: BTreeSet::new(),
    };
    if project.sources.is_empty() {
        return Ok(Binds {
            report: report::absolute_binds(stack, &project),
            seeds: Seeds::default(),
            claims: Claims::default(),
        });
    }
    let cluster = fetch_cluster(connection, &stack.name, request.is_remote).await?;
    let policy = request.policy;
    let is_confined = connection.is_confined().await;
    if !is_confined && !cluster.is_one_machine() && matches!(policy, Policy::Auto | Policy::Ship) {
        find_network_paths(connection, &mut project).await?;
    }
    project.data_files = data_files::find(stack, &project, &cluster, request.writable);
    let plans = binds::decide(stack, &project, &cluster, policy);
    data_files::check_uploads(&project, &plans)?;
    report::unused_copies(&project, &plans, &cluster, omissions);
    let images = Shipper::new(
        connection,
        &cluster,
        request.plan,
        is_confined.then_some(&stack.name),
    )
    .send(stack, &project, &plans, omissions)
    .await?;
    let lines = report::project_binds(stack, &project, (&plans, &images), &cluster);
    let mut lines = lines + &report::absolute_binds(stack, &project);
    if !request.is_run {
        lines +=
            &replaced_files::restart_users(connection, stack, (&project, &plans, &images), &cluster, review)
                .await?;
    }
    mounts::rewrite(stack, &project, &plans, &images);
    if request.is_run {
        mounts::separate_edited(stack, &images, &cluster);
    }
    if cluster.is_one_machine() && !is_confined && policy != Policy::Host {
        mark_project_files(stack, &project);
    }
    let has_claims = !is_confined && cluster.nodes.len() > 1;
    Ok(Binds {
        report: lines,
        seeds: Seeds::of(cluster.running.values()),
        claims: Claims(has_claims.then(|| (stack.name.clone(), cluster, plans))),
    })
}

/// Records which host paths are the project's, so that the backup of a single server includes them.
fn mark_project_files(stack: &mut StackSpec, project: &Project) {
    // A laptop's project is its user's working copy.
    let services = stack.services.values_mut();
    for service in services.filter(|service| !service.labels.contains_key(super::destination::FOLDER_LABEL)) {
        let paths = host_paths::binds(&service.task.container).map(|(path, _)| path);
        let own = Vec::from_iter(paths.filter(|path| project.sources.contains_key(*path)));
        if !own.is_empty() {
            let value = serde_json::json!(own).to_string();
            service.labels.insert(PROJECT_FILES_LABEL.to_owned(), value);
        }
    }
}

/// Returns the project paths that the stack binds, with their local file types.
fn sources(stack: &StackSpec, relative: &BTreeSet<String>) -> BTreeMap<String, Source> {
    let containers = stack.services.values().map(|service| &service.task.container);
    let bound: BTreeSet<&String> = containers
        .flat_map(host_paths::binds)
        .map(|(path, _)| path)
        .collect();
    let source = |path: &String| Source {
        kind: PathKind::detect(path),
        on_network: false,
    };
    let paths = relative.iter().filter(|path| bound.contains(path));
    paths.map(|path| (path.clone(), source(path))).collect()
}

async fn fetch_cluster(connection: &Connection, stack: &str, is_remote: bool) -> Result<Cluster> {
    let nodes = list_nodes(connection).await?;
    Ok(Cluster {
        is_remote,
        local_node: nodes
            .iter()
            .find(|summary| summary.is_self)
            .map(|summary| summary.node.id.clone()),
        nodes: nodes.into_iter().map(|summary| summary.node).collect(),
        running: running_containers(connection, stack).await?,
    })
}

/// Returns the container specs of the stack's deployed services, by their names in the Compose file.
async fn running_containers(connection: &Connection, stack: &str) -> Result<BTreeMap<String, ContainerSpec>> {
    let request = v1::GetStackRequest {
        reference: stack.to_owned(),
    };
    let services = match connection.control().get_stack(request).await {
        Ok(response) => response.into_inner().services,
        Err(status) if error_details(&status).code() == ErrorCode::NotFound => Vec::new(),
        Err(status) => return Err(rpc_error(status)),
    };
    let mut containers = BTreeMap::new();
    for summary in services {
        let summary = service_summary(summary)?;
        let prefix = format!("{}_", summary.stack);
        let spec = summary.service.spec;
        if let Some(name) = spec.name.strip_prefix(&prefix) {
            containers.insert(name.to_owned(), spec.task.container);
        }
    }
    Ok(containers)
}

/// Sets `on_network` for each bind source that is on a network file system on the manager. A source that does
/// not exist yet counts only if the project directory exists on a network file system there.
async fn find_network_paths(connection: &Connection, project: &mut Project) -> Result<()> {
    let paths = [&project.dir]
        .into_iter()
        .chain(project.sources.keys())
        .cloned()
        .collect();
    let statuses = inspect_host_paths(connection, paths, HostPathAction::Unspecified).await?;
    let is_shared =
        |status: &v1::HostPathStatus| status.on_network && status.state() != v1::HostPath::Missing;
    let has_project = statuses.first().is_some_and(is_shared);
    for (source, status) in project.sources.values_mut().zip(statuses.iter().skip(1)) {
        source.on_network = is_shared(status) || (has_project && status.on_network);
    }
    Ok(())
}

async fn inspect_host_paths(
    connection: &Connection,
    paths: Vec<String>,
    action: HostPathAction,
) -> Result<Vec<v1::HostPathStatus>> {
    let mut statuses = Vec::new();
    for paths in paths.chunks(MAX_HOST_PATHS) {
        let request = v1::HostPathsInspectRequest {
            paths: paths.to_vec(),
            action: action.into(),
            ..Default::default()
        };
        let response = connection.local().host_paths_inspect(request).await;
        statuses.extend(response.map_err(rpc_error)?.into_inner().paths);
    }
    Ok(statuses)
}

/// Marks each data directory as held by a node, so that the tasks that use it are scheduled there. New
/// directories are marked on the connected node, and those of a running stack on the nodes that run its
/// tasks.
async fn hold_data_dirs(
    connection: &Connection,
    stack: &str,
    cluster: &Cluster,
    plans: &BTreeMap<String, BindPlan>,
) -> Result<()> {
    let mut held = Vec::new();
    let mut mark = async |node: &NodeId, paths: Vec<String>, action| -> Result<()> {
        let connection = connection.clone().for_node(node.as_str())?;
        let statuses = inspect_host_paths(&connection, paths.clone(), action).await?;
        let marked = paths
            .into_iter()
            .zip(statuses)
            .filter(|(_, status)| status.state() >= v1::HostPath::Held);
        held.extend(marked.map(|(path, _)| (node.clone(), path)));
        Ok(())
    };
    let claimed = plans
        .iter()
        .filter(|(_, bind_plan)| **bind_plan == BindPlan::LocalData);
    let claimed: Vec<String> = claimed.map(|(path, _)| path.clone()).collect();
    if let Some(local_node) = &cluster.local_node {
        let marked = mark(local_node, claimed, HostPathAction::Claim).await;
        marked.context("cannot prepare the project's data directories")?;
    }
    for (node, paths) in unheld_data_dirs(connection, stack, cluster, plans).await? {
        if let Err(error) = mark(&node, paths.into_iter().collect(), HostPathAction::Hold).await {
            crate::journal::warn(format!(
                "cannot mark the data directories on node {}: {error:#}",
                cluster.node_name(&node)
            ));
        }
    }
    let Ok(reported) = timeout(REPORT_TIMEOUT, await_reports(connection, &held)).await else {
        crate::journal::warn("the cluster has not recorded the nodes of the data directories yet");
        return Ok(());
    };
    reported
}

/// Returns, by node, the data directories that the running stack's tasks use but that are not yet marked as
/// held by that node.
async fn unheld_data_dirs(
    connection: &Connection,
    stack: &str,
    cluster: &Cluster,
    plans: &BTreeMap<String, BindPlan>,
) -> Result<BTreeMap<NodeId, BTreeSet<String>>> {
    let data_paths = plans.values().filter_map(|bind_plan| match bind_plan {
        BindPlan::Existing { path, is_data: true } => Some(path),
        _ => None,
    });
    let data_paths: BTreeSet<&String> = data_paths.collect();
    let mut dirs: BTreeMap<NodeId, BTreeSet<String>> = BTreeMap::new();
    if data_paths.is_empty() {
        return Ok(dirs);
    }
    let request = v1::ListTasksRequest {
        stack: stack.to_owned(),
        current_only: true,
        ..v1::ListTasksRequest::default()
    };
    let nodes: BTreeMap<_, _> = cluster.nodes.iter().map(|node| (&node.id, node)).collect();
    for summary in list_tasks(connection, request).await? {
        let name = summary.service_name.strip_prefix(&format!("{stack}_"));
        let container = name.and_then(|name| cluster.running.get(name));
        let node = summary.task.node.as_ref().and_then(|id| nodes.get(id));
        let (Some(container), Some(node)) = (
            container,
            node.filter(|node| node.status.state == NodeState::Ready),
        ) else {
            continue;
        };
        for (path, _) in host_paths::binds(container) {
            if data_paths.contains(path) && host_paths::state(node, path) < Some(HostPath::Held) {
                dirs.entry(node.id.clone()).or_default().insert(path.clone());
            }
        }
    }
    Ok(dirs)
}

/// Polls the managers until they have recorded, for each pair in `held`, that the node holds the directory.
/// The scheduler relies on that record.
async fn await_reports(connection: &Connection, held: &[(NodeId, String)]) -> Result<()> {
    let mut pending = held.to_vec();
    while !pending.is_empty() {
        for summary in list_nodes(connection).await? {
            let node = &summary.node;
            pending
                .retain(|(id, path)| *id != node.id || host_paths::state(node, path) < Some(HostPath::Held));
        }
        sleep(REPORT_POLL).await;
    }
    Ok(())
}
