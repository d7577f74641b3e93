//! Formats the result for each bind in a deploy's output.
//!
//! Prints one line per path, however many services mount it.

use super::{
    binds::{BindPlan, Cluster, PathKind, Project},
    mounts::{Images, per_node_volumes},
};
use crate::{output::one_line, progress::Omissions, units::human_size};
use shoal_core::{
    data::host_paths,
    model::{MountSource, StackSpec},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    env, fs,
    path::{Path, PathBuf},
};

pub(super) fn absolute_binds(stack: &StackSpec, project: &Project) -> String {
    let containers = stack.services.values().map(|service| &service.task.container);
    let paths: BTreeSet<&String> = containers
        .flat_map(host_paths::binds)
        .map(|(path, _)| path)
        .collect();
    let absolute = paths
        .into_iter()
        .filter(|path| !project.sources.contains_key(*path));
    absolute.map(|path| line(path, "host path")).collect()
}

pub(super) fn project_binds(
    stack: &StackSpec,
    project: &Project,
    (plans, images): (&BTreeMap<String, BindPlan>, &Images),
    cluster: &Cluster,
) -> String {
    let per_node = per_node_volumes(stack, plans);
    let mounts = stack
        .services
        .values()
        .flat_map(|service| &service.task.container.mounts);
    let writable: BTreeSet<&String> = mounts
        .filter_map(|mount| match &mount.source {
            MountSource::Bind { path, .. } if !mount.read_only => Some(path),
            _ => None,
        })
        .collect();
    let size = |path: &str| images.get(path).and_then(|image| image.bytes).map(human_size);
    let result = |path: &String, plan: &BindPlan| match plan {
        BindPlan::Host(reason) => format!("host path {path} ({reason})"),
        BindPlan::Existing { path, is_data: true } => {
            format!("data in host path {path}, unchanged from the running stack")
        }
        BindPlan::Existing { path, .. } => match project.sources.get(path).map(|source| source.kind) {
            Some(PathKind::File | PathKind::Dir) => {
                format!("host path {path}, unchanged from the running stack (use --ship-files to upload it)")
            }
            _ => format!("host path {path}, unchanged from the running stack"),
        },
        BindPlan::LocalData => {
            let node = cluster
                .local_node
                .as_ref()
                .map(|local_node| cluster.node_name(local_node))
                .unwrap_or_default();
            format!("data in host path {path} on node {node}; the services that use it run on that node")
        }
        BindPlan::Shipped => {
            let size = size(path).unwrap_or_else(|| "unchanged".to_owned());
            let mut dirs = Path::new(path).ancestors().filter_map(Path::to_str);
            let copy = match dirs.find(|dir| plans.get(*dir).is_some_and(BindPlan::is_data)) {
                Some(data) => format!(
                    "; warning: this is a copy, so changes in {} do not affect it",
                    project.relative(data)
                ),
                None => String::new(),
            };
            let remedy = if writable.contains(path) {
                "; add :rw if the application writes to it"
            } else {
                ""
            };
            format!("shipped with the stack, read-only ({size}){remedy}{copy}")
        }
        BindPlan::Volume { root } => volume(
            &project.volume_name(&stack.name, root),
            root,
            (project, images),
            cluster,
            per_node.contains(root),
        ),
    };
    let lines = plans.iter();
    lines
        .map(|(path, plan)| line(&project.relative(path), &result(path, plan)))
        .collect()
}

fn volume(
    name: &str,
    root: &str,
    (project, images): (&Project, &Images),
    cluster: &Cluster,
    is_per_node: bool,
) -> String {
    let location = match cluster.node_with_volume(name) {
        _ if is_per_node => " on each node".to_owned(),
        Some(node) => format!(" on node {}", cluster.node_name(&node.id)),
        None => String::new(),
    };
    let noun = if project.data_files.contains(root) {
        "file"
    } else {
        "directory"
    };
    let content = match images
        .get(root)
        .map(|image| (image.bytes.map(human_size), !image.replaces_on.is_empty()))
    {
        Some((_, true)) => format!("replaced with this {noun}, since no task has changed it"),
        Some((Some(size), false)) => format!("seeded from this {noun} ({size})"),
        None if location.is_empty() => "initially empty".to_owned(),
        Some((None, false)) | None => "existing contents are kept".to_owned(),
    };
    format!("data in volume {name}{location}, {content}")
}

/// Reports the local files that do not reach the tasks, because the stack mounts the copies on its nodes.
pub(super) fn unused_copies(
    project: &Project,
    plans: &BTreeMap<String, BindPlan>,
    cluster: &Cluster,
    omissions: &mut Omissions,
) {
    for (local, plan) in plans {
        let BindPlan::Existing { path, is_data } = plan else {
            continue;
        };
        let is_shared = project.sources.get(local).is_some_and(|source| source.on_network);
        if (path == local && (!cluster.is_remote || is_shared)) || !has_content(local) {
            continue;
        }
        let remedy = if *is_data {
            "change the files there, or bind it with :ro and pass --ship-files"
        } else {
            "pass --ship-files to upload it"
        };
        omissions.push(format!(
            "{} is not deployed, since the running stack mounts {path} of its nodes; {remedy}",
            project.relative(local)
        ));
    }
}

/// Returns the bind sources that are host paths, although they name the user's own files: in the project or the home
/// directory.
pub(crate) fn local_absolute_binds(
    stack: &StackSpec,
    dir: &str,
    relative: &BTreeSet<String>,
) -> BTreeSet<String> {
    let own = [Some(PathBuf::from(dir)), env::home_dir()].into_iter().flatten();
    let own: Vec<_> = own.filter(|dir| dir.parent().is_some()).collect();
    let containers = stack.services.values().map(|service| &service.task.container);
    let paths = containers.flat_map(host_paths::binds).map(|(path, _)| path);
    paths
        .filter(|path| !relative.contains(*path) && own.iter().any(|dir| Path::new(path).starts_with(dir)))
        .filter(|path| has_content(path))
        .cloned()
        .collect()
}

fn has_content(path: &str) -> bool {
    match fs::read_dir(path) {
        Ok(mut entries) => entries.next().is_some(),
        Err(_) => fs::metadata(path).is_ok_and(|metadata| metadata.len() > 0),
    }
}

fn line(path: &str, result: &str) -> String {
    format!("Bind {}: {}\n", one_line(path), one_line(result))
}
