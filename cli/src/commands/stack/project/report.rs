//! Formats the result for each bind in a deploy's output.
//!
//! Prints one line per path, however many services mount it.

use super::{
    binds::{BindPlan, Cluster, PathKind, Project},
    mounts::{Images, per_node_volumes},
};
use crate::{output::one_line, units::human_size};
use shoal_core::{host_paths, model::StackSpec};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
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
            format!("shipped with the stack, read-only ({size}){copy}")
        }
        BindPlan::Volume { root } => {
            let name = project.volume_name(&stack.name, root);
            let location = match cluster.node_with_volume(&name) {
                _ if per_node.contains(root) => " on each node".to_owned(),
                Some(node) => format!(" on node {}", cluster.node_name(&node.id)),
                None => String::new(),
            };
            let content = match size(root) {
                Some(size) => format!("seeded once from this directory ({size})"),
                None if location.is_empty() && !images.contains_key(root) => "initially empty".to_owned(),
                None => "existing contents are kept".to_owned(),
            };
            format!("data in volume {name}{location}, {content}")
        }
    };
    let lines = plans.iter();
    lines
        .map(|(path, plan)| line(&project.relative(path), &result(path, plan)))
        .collect()
}

fn line(path: &str, result: &str) -> String {
    format!("Bind {}: {}\n", one_line(path), one_line(result))
}
