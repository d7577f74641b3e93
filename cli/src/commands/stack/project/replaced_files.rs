//! Updates the services whose tasks see old files although the deploy does not change their specs.
//!
//! On a server, an edit of a bound file or folder updates its service, as it does when the files are shipped. A development
//! cluster relies on the live mount, so only a new inode counts there: a running container never sees it. And a volume has
//! the files of an earlier seed if another service that mounts it was rolled back.

use super::{
    binds::{BindPlan, Cluster, PathKind, Project},
    mounts::{Image, Images},
    tree::{Budget, Tree},
};
use crate::{
    commands::{
        service::{list_services, list_tasks},
        stack::review::Review,
    },
    connect::Connection,
    output::one_line,
};
use anyhow::Result;
use shoal_api::v1;
use shoal_core::{
    data::{host_paths, volumes::writers::writable_mounts},
    model::{ContainerSpec, NodeId, ServiceSpec, StackSpec, Task, TaskState},
    review::{Finding, FindingCode},
};
use std::{
    collections::BTreeMap,
    fs,
    path::Path,
    time::{SystemTime, UNIX_EPOCH},
};

/// The project's paths that a task can see outdated.
struct Candidates<'a> {
    local_node: Option<&'a NodeId>,
    /// The paths that are bound from this machine, with `None` for a missing one.
    files: BTreeMap<&'a String, Option<PathTimes>>,
    /// The seeds that replace the files of a volume.
    seeds: Vec<(&'a String, &'a Image)>,
}

impl Candidates<'_> {
    /// Describes the paths that the task and the new spec both mount, and that were deleted, or replaced although they can hold data.
    fn findings(
        &self,
        project: &Project,
        running: &ServiceSpec,
        new: &ServiceSpec,
        task: &Task,
    ) -> Vec<Finding> {
        let name = &running.name;
        let container = &running.task.container;
        let is_local = task.node.as_ref() == self.local_node && task.status.state == TaskState::Running;
        let kept = host_paths::binds(container)
            .filter(|bind| is_local && host_paths::binds(&new.task.container).any(|other| other.0 == bind.0));
        let findings = kept.filter_map(|(path, _)| {
            let shown = project.relative(path);
            let Some(times) = self.files.get(path)? else {
                let message = format!("{shown} is gone, but {name} still mounts it; put it back, or remove the mount");
                return Some(FindingCode::StartsEmpty.about(shown, message));
            };
            let is_data = (times.is_dir || project.data_files.contains(path)) && writable_mounts(container).any(|(data, _)| data == path);
            if !is_data {
                return None;
            }
            times.change_since(task)?;
            let message = format!(
                "{shown} was replaced, so {name} loses what it has written there, or waits for that data; put the original back, \
                 or bind it with :ro if it holds only code"
            );
            Some(FindingCode::DataReplaced.about(shown, message))
        });
        findings.collect()
    }

    /// Returns a path of which the task sees an old version, and the cause.
    fn outdated<'a>(
        &'a self,
        container: &'a ContainerSpec,
        task: &Task,
    ) -> Option<(&'a String, &'static str)> {
        let node = task.node.as_ref()?;
        if Some(node) == self.local_node
            && let Some(found) = host_paths::binds(container)
                .find_map(|(path, _)| Some((path, self.files.get(path)?.as_ref()?.change_since(task)?)))
        {
            return Some(found);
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
    review: &mut Review,
) -> Result<String> {
    let files = project.sources.iter().filter(|(path, source)| {
        let is_mounted = matches!(
            plans.get(*path),
            Some(BindPlan::Host(_) | BindPlan::Existing { .. })
        );
        source.kind != PathKind::Special && is_mounted && !cluster.running.is_empty() && !cluster.is_remote
    });
    let candidates = Candidates {
        local_node: cluster.local_node.as_ref(),
        files: files
            .filter_map(|(path, source)| match source.kind {
                PathKind::Missing => Some((path, None)),
                _ => Some((
                    path,
                    Some(PathTimes::read(
                        path,
                        counts_edits(stack, project, cluster, path),
                    )?),
                )),
            })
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
        let mut live = tasks.filter(|task| !task.status.state.is_terminal());
        if let Some(spec) = &spec {
            let findings = live
                .clone()
                .flat_map(|task| candidates.findings(project, running, spec, task));
            findings.for_each(|finding| review.show(finding.into()));
        }
        let outdated = live.find_map(|task| candidates.outdated(&running.task.container, task));
        if let Some((spec, (path, cause))) = spec.filter(|spec| !spec.mode.is_job()).zip(outdated) {
            spec.task.force_update = running.task.force_update.wrapping_add(1);
            let path = one_line(&project.relative(path));
            report += &format!("Bind {path}: {cause}, so {} needs an update\n", running.name);
        }
    }
    Ok(report)
}

/// Returns whether an edit at this path updates its services. The edits of data are the work of tasks.
fn counts_edits(stack: &StackSpec, project: &Project, cluster: &Cluster, path: &str) -> bool {
    let is_server = cluster
        .nodes
        .iter()
        .flat_map(|node| &node.description)
        .any(|node| !node.address.is_empty());
    let written = stack
        .services
        .values()
        .flat_map(|service| writable_mounts(&service.task.container));
    let mut data = written.map(|(source, _)| source).filter(|source| {
        project.data_files.contains(*source)
            || project
                .sources
                .get(*source)
                .is_some_and(|source| source.kind != PathKind::File)
    });
    is_server && !data.any(|data| Path::new(data).starts_with(path) || Path::new(path).starts_with(data))
}

/// The times of a bound file or folder, in nanoseconds since the Unix epoch.
struct PathTimes {
    is_dir: bool,
    /// `None` if the file system does not record it.
    created: Option<i64>,
    /// The last edit of anything at or below the path, if edits count.
    edited: Option<i64>,
}

impl PathTimes {
    fn read(path: &str, counts_edits: bool) -> Option<Self> {
        let nanos = |time: SystemTime| time.duration_since(UNIX_EPOCH).ok()?.as_nanos().try_into().ok();
        let metadata = fs::metadata(path).ok()?;
        // A folder that is too large to ship is not examined.
        let tree = counts_edits.then(|| Tree::scan(path, (&[".git"], &[]), &mut Budget::default()).ok());
        Some(Self {
            is_dir: metadata.is_dir(),
            created: metadata.created().ok().and_then(nanos),
            edited: tree.flatten().and_then(|tree| nanos(tree.last_edit()?)),
        })
    }

    /// Describes a change that the task's container has missed.
    fn change_since(&self, task: &Task) -> Option<&'static str> {
        // A node creates missing folders and mount points while it starts a task.
        let running_since = (task.status.state == TaskState::Running).then_some(task.status.wall.0);
        let start = Some(if self.is_dir {
            running_since?
        } else {
            task.meta.created_at.0
        });
        if self.created > start {
            return Some(if self.is_dir {
                "replaced by a new folder"
            } else {
                "saved as a new file"
            });
        }
        (self.edited > Some(running_since?)).then_some("edited")
    }
}
