//! The lines in which a deploy states the result for each bind.
//!
//! One line a path, whatever the number of services that mount it.

use super::{
    binds::{Cluster, Fate, Kind, Project},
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
    (fates, images): (&BTreeMap<String, Fate>, &Images),
    cluster: &Cluster,
) -> String {
    let per_node = per_node_volumes(stack, fates);
    let size = |path: &str| images.get(path).and_then(|image| image.bytes).map(human_size);
    let result = |path: &String, fate: &Fate| match fate {
        Fate::Host(reason) => format!("host path {path} ({reason})"),
        Fate::Kept { path, is_data: true } => format!("data in host path {path}, as in the running stack"),
        Fate::Kept { path, .. } => match project.sources.get(path).map(|source| source.kind) {
            Some(Kind::File | Kind::Folder) => {
                format!("host path {path}, as in the running stack (--ship-files ships it)")
            }
            _ => format!("host path {path}, as in the running stack"),
        },
        Fate::LocalData => {
            let node = cluster
                .own
                .as_ref()
                .map(|own| cluster.name_of(own))
                .unwrap_or_default();
            format!("data in host path {path} on node {node}, where its services run")
        }
        Fate::Shipped => {
            let size = size(path).unwrap_or_else(|| "unchanged".to_owned());
            let mut folders = Path::new(path).ancestors().filter_map(Path::to_str);
            let copy = match folders.find(|folder| fates.get(*folder).is_some_and(Fate::is_data)) {
                Some(data) => format!(
                    "; warning: a copy, which writes to {} do not change",
                    project.relative(data)
                ),
                None => String::new(),
            };
            format!("shipped with the stack, read-only ({size}){copy}")
        }
        Fate::Volume { root } => {
            let name = project.volume_name(&stack.name, root);
            let place = match cluster.node_with_volume(&name) {
                _ if per_node.contains(root) => " on each node".to_owned(),
                Some(node) => format!(" on node {}", cluster.name_of(&node.id)),
                None => String::new(),
            };
            let content = match size(root) {
                Some(size) => format!("seeded once from this folder ({size})"),
                None if place.is_empty() && !images.contains_key(root) => "which starts empty".to_owned(),
                None => "which deploys do not overwrite".to_owned(),
            };
            format!("data in volume {name}{place}, {content}")
        }
    };
    let lines = fates.iter();
    lines
        .map(|(path, fate)| line(&project.relative(path), &result(path, fate)))
        .collect()
}

fn line(path: &str, result: &str) -> String {
    format!("Bind {}: {}\n", one_line(path), one_line(result))
}
