//! Updates the services whose tasks see old files although the deploy does not change their specs.
//!
//! A bind mount holds on to a file's inode. Most editors and `git` save a file by creating a new one, which a running
//! container never sees. And a volume has the files of an earlier seed if another service that mounts it was rolled back.

use super::{
    binds::{BindPlan, Cluster, PathKind, Project},
    mounts::{Image, Images},
};
use crate::{
    commands::service::{list_services, list_tasks},
    connect::Connection,
    output::one_line,
};
use anyhow::Result;
use shoal_api::v1;
use shoal_core::{
    data::host_paths,
    model::{ContainerSpec, NodeId, StackSpec, Task},
};
use std::{collections::BTreeMap, fs, time::UNIX_EPOCH};

/// The project's paths that a task can see outdated.
struct Candidates<'a> {
    local_node: Option<&'a NodeId>,
    /// The creation time of each file that is bound from this machine.
    files: BTreeMap<&'a String, i64>,
    /// The seeds that replace the files of a volume.
    seeds: Vec<(&'a String, &'a Image)>,
}

impl Candidates<'_> {
    /// Returns a path of which the task sees an old version, and the cause.
    fn outdated<'a>(
        &'a self,
        container: &'a ContainerSpec,
        task: &Task,
    ) -> Option<(&'a String, &'static str)> {
        let node = task.node.as_ref()?;
        let is_newer = |created: &i64| Some(node) == self.local_node && *created > task.meta.created_at.0;
        let mut binds = host_paths::binds(container).map(|(path, _)| path);
        if let Some(path) = binds.find(|path| self.files.get(path).is_some_and(is_newer)) {
            return Some((path, "saved as a new file"));
        }
        let has_seed = |seed: &str| container.mounts.iter().any(|it| it.source.seed() == Some(seed));
        let mut seeds = self.seeds.iter();
        let found = seeds.find(|(_, seed)| seed.replaces_on.contains(node) && has_seed(&seed.reference));
        found.map(|(path, _)| (*path, "has other files than its volume"))
    }
}

/// Forces an update of those services, and returns a line of the report for each.
pub(super) async fn restart_users(
    connection: &Connection,
    stack: &mut StackSpec,
    (project, plans, images): (&Project, &BTreeMap<String, BindPlan>, &Images),
    cluster: &Cluster,
) -> Result<String> {
    let files = project.sources.iter().filter(|(path, source)| {
        let is_mounted = matches!(
            plans.get(*path),
            Some(BindPlan::Host(_) | BindPlan::Existing { .. })
        );
        source.kind == PathKind::File && is_mounted && !cluster.is_remote
    });
    let candidates = Candidates {
        local_node: cluster.local_node.as_ref(),
        files: files
            .filter_map(|(path, _)| Some((path, created_at(path)?)))
            .collect(),
        seeds: images
            .iter()
            .filter(|(_, it)| !it.replaces_on.is_empty())
            .collect(),
    };
    if cluster.running.is_empty() || (candidates.files.is_empty() && candidates.seeds.is_empty()) {
        return Ok(String::new());
    }
    let request = v1::ListTasksRequest {
        stack: stack.name.clone(),
        current_only: true,
        ..v1::ListTasksRequest::default()
    };
    let mut tasks: BTreeMap<String, Vec<Task>> = BTreeMap::new();
    for summary in list_tasks(connection, request).await? {
        tasks.entry(summary.service_name).or_default().push(summary.task);
    }
    let mut report = String::new();
    for summary in list_services(connection, stack.name.clone()).await? {
        let running = &summary.service.spec;
        let name = running.name.strip_prefix(&format!("{}_", stack.name));
        let spec = name.and_then(|name| stack.services.get_mut(name));
        let tasks = tasks.get(&running.name).into_iter().flatten();
        let outdated = tasks
            .filter(|task| !task.status.state.is_terminal())
            .find_map(|task| candidates.outdated(&running.task.container, task));
        if let Some((spec, (path, cause))) = spec.filter(|spec| !spec.mode.is_job()).zip(outdated) {
            spec.task.force_update = running.task.force_update.wrapping_add(1);
            let path = one_line(&project.relative(path));
            report += &format!("Bind {path}: {cause}, so {} needs an update\n", running.name);
        }
    }
    Ok(report)
}

/// Returns the nanoseconds from the Unix epoch to the creation of a file, if its file system records that.
fn created_at(path: &str) -> Option<i64> {
    let created = fs::metadata(path).ok()?.created().ok()?;
    let since = created.duration_since(UNIX_EPOCH).ok()?;
    since.as_nanos().try_into().ok()
}
