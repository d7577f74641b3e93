//! Keeps the store's records of data: which identity each volume and data folder has on each node.
//!
//! A node generates the identity and reports it. From then on the record ends only if the node reports that it has
//! released that identity, or if the node is removed. Missing data therefore still pins its tasks, and their
//! assignments forbid the node to create it.

use super::{anonymous, raw_names};
use crate::{
    model::{
        ContainerSpec, DataId, DataName, DataRecord, MAX_DATA_WRITERS, MAX_HOST_PATH_BYTES, MAX_HOST_PATHS,
        MAX_NODE_VOLUMES, MAX_RELEASED_DATA, MAX_UNLISTED_VOLUMES, Node, NodeDescription, Slot, Task,
    },
    store::StoreView,
};
use std::{collections::BTreeMap, path::Path};

/// Maximum length of a service's or a volume's name in a report.
const MAX_NAME_BYTES: usize = 255;

/// Returns the identity of the volume or folder on the node.
pub fn of<'a>(node: &'a Node, name: &str) -> Option<&'a DataId> {
    record(node, name).map(|record| &record.id)
}

/// Returns whether the node should have the volume or folder, and cannot find it.
pub fn is_missing(node: &Node, name: &str) -> bool {
    record(node, name).is_some_and(|record| record.missing)
}

pub fn record<'a>(node: &'a Node, name: &str) -> Option<&'a DataRecord> {
    node.description.as_ref()?.data.get(name)
}

/// Returns the number that stands for the slot in `DataRecord::writers`.
pub fn writer_number(slot: &Slot) -> u32 {
    match slot {
        Slot::Replica(number) => *number,
        Slot::Node(_) => 0,
    }
}

/// Returns the names of the data that a mount of `name` depends on: itself, and the folders that contain it.
pub fn enclosing(name: &str) -> impl Iterator<Item = &str> {
    let names = Path::new(name).ancestors().filter_map(Path::to_str);
    names.filter(|name| !name.is_empty())
}

/// Returns the recorded data that the task mounts on its node. The templates in `spec` must be expanded.
pub(crate) fn to_mount(view: &StoreView, task: &Task, spec: &ContainerSpec) -> BTreeMap<String, DataId> {
    let identify = |name: &str| {
        Some((
            name.to_owned(),
            of(view.node(task.node.as_ref()?)?, name)?.clone(),
        ))
    };
    let service = view.service(&task.service).into_iter();
    let anonymous = Vec::from_iter(
        service.flat_map(|service| anonymous::written(view, (service, &task.slot), task.node.as_ref(), spec)),
    );
    raw_names(spec)
        .chain(&anonymous)
        .flat_map(|name| enclosing(name))
        .filter_map(identify)
        .collect()
}

/// Turns a node's report into the description to store. Recorded data that the node has neither reported nor
/// released stays, as missing: the node has lost its own records, for example to an older image of its disk.
pub(crate) fn merge(stored: Option<&NodeDescription>, reported: &mut NodeDescription) {
    let released = std::mem::take(&mut reported.released_data);
    let mut folders = reported
        .data
        .keys()
        .filter(|name| DataName::parse(name).is_folder())
        .count();
    for (name, old) in stored.into_iter().flat_map(|stored| &stored.data) {
        let is_folder = DataName::parse(name).is_folder();
        match reported.data.get(name) {
            _ if released.contains(&old.id) => continue,
            Some(new) if new.id == old.id => continue,
            Some(_) => {}
            None if is_folder && folders < MAX_HOST_PATHS => folders += 1,
            None if !is_folder && reported.volumes.len() < MAX_NODE_VOLUMES => {
                reported.volumes.insert(name.clone());
            }
            // A full report is truncated, so an absent name proves nothing.
            None => continue,
        }
        let missing = DataRecord {
            missing: true,
            ..old.clone()
        };
        reported.data.insert(name.clone(), missing);
    }
}

/// Gives a moved or recovered copy the writers of its source, until its node reports writers of its own.
pub(crate) fn inherit_writers(view: &StoreView, node: &Node, reported: &mut NodeDescription) {
    for (name, new) in reported.data.iter_mut().filter(|(_, new)| new.writers.is_empty()) {
        let on = |node: &Node| {
            let same = record(node, name).filter(|old| old.id == new.id);
            same.map(|old| old.writers.clone())
        };
        let elsewhere = || {
            view.nodes()
                .filter_map(|other| on(other))
                .find(|writers| !writers.is_empty())
        };
        new.writers = on(node).or_else(elsewhere).unwrap_or_default();
    }
}

/// Returns whether a node's report is small enough to be replicated.
pub(crate) fn is_within_limits(reported: &NodeDescription) -> bool {
    let is_small = |(name, record): (&String, &DataRecord)| {
        name.len() <= MAX_HOST_PATH_BYTES
            && record
                .database
                .as_ref()
                .is_none_or(|path| path.len() <= MAX_HOST_PATH_BYTES)
            && record.writers.len() <= MAX_DATA_WRITERS
            && record.writers.keys().all(|writer| writer.len() <= MAX_NAME_BYTES)
    };
    reported.data.len() <= MAX_NODE_VOLUMES + MAX_HOST_PATHS
        && reported.released_data.len() <= MAX_RELEASED_DATA
        && reported.unlisted_volumes.len() <= MAX_UNLISTED_VOLUMES
        && reported.remote_volumes.len() <= MAX_NODE_VOLUMES
        && reported.evicted_volumes.len() <= MAX_NODE_VOLUMES
        && reported
            .evicted_volumes
            .iter()
            .flat_map(|(id, name)| [id, name])
            .chain(&reported.remote_volumes)
            .all(|name| name.len() <= MAX_NAME_BYTES)
        && reported.data.iter().all(is_small)
}
