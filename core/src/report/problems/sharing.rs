//! Data that is shared although it should not be, and data that is split although it should be shared.

use super::{Problem, Subject};
use crate::{
    data::volumes::{self, anonymous, databases, replicas, writers::writable_mounts},
    model::{DataRecord, Mount, MountSource, Node, Service, Task, TaskState, VolumeSlot, templates},
    request::advice::Advice,
    store::StoreView,
};
use std::collections::{BTreeMap, BTreeSet};

/// A running task's writable mount.
struct RunningWriter<'a> {
    service: &'a Service,
    task: &'a Task,
    mount: &'a Mount,
}

/// Returns the node's data that several running tasks write to, if it holds a database or they run the same program.
pub(super) fn of_writers(view: &StoreView, node: &Node) -> Vec<Problem> {
    let Some(records) = node
        .description
        .as_ref()
        .map(|it| &it.data)
        .filter(|records| !records.is_empty())
    else {
        return Vec::new();
    };
    let mut by_data = BTreeMap::<String, Vec<RunningWriter<'_>>>::new();
    for task in view
        .tasks_on_node(&node.id)
        .filter(|task| task.status.state == TaskState::Running)
    {
        let Some((service, revision)) = view
            .service(&task.service)
            .zip(view.revision(&task.revision_key()))
        else {
            continue;
        };
        for (data, mount) in writable_mounts(&revision.task.container) {
            let raw = match &mount.source {
                MountSource::Volume { name: Some(name), .. } => name,
                _ => data,
            };
            let name = templates::volume_name(view, (&task.service, &task.slot), Some(&node.id), raw);
            by_data
                .entry(name.unwrap_or_default())
                .or_default()
                .push(RunningWriter { service, task, mount });
        }
    }
    let shared = by_data.iter().filter(|(_, writers)| writers.len() > 1);
    shared
        .filter_map(|(name, writers)| of_shared_data(view, node, (name, records.get(name)?), writers))
        .collect()
}

fn of_shared_data(
    view: &StoreView,
    node: &Node,
    (name, record): (&str, &DataRecord),
    writers: &[RunningWriter<'_>],
) -> Option<Problem> {
    let host = node.name();
    let subject = Subject::Volume(name.to_owned());
    if let Some(folder) = &record.database {
        let servers = writers
            .iter()
            .filter(|writer| databases::reaches(writer.mount, folder));
        let tasks =
            BTreeMap::from_iter(servers.map(|writer| (&writer.task.id, writer.service.spec.name.as_str())));
        let services = Vec::from_iter(BTreeSet::from_iter(tasks.values().copied())).join(" and ");
        let cause = format!(
            "it holds the files of a database server, and {} tasks of {services} write to it on node {host}",
            tasks.len()
        );
        let step = "keep one writer: remove or scale down the others, mount it read-only, or put {{.Task.Slot}} in its name";
        return (tasks.len() > 1).then(|| subject.has("database-shared", cause, step));
    }
    let (old, new) = writers.iter().find_map(|old| {
        let new = writers.iter().find(|new| {
            old.service.meta.created_at < new.service.meta.created_at && is_renamed(view, old, new)
        })?;
        Some((old.service, &new.service.spec.name))
    })?;
    let removal = Advice::RemoveService(old).plan(view);
    let removal = removal.map_or_else(
        |_refusal| "remove that".to_owned(),
        |command| format!("run `{command}`"),
    );
    let old = &old.spec.name;
    let cause = format!("{old} and {new} run the same program, and both write to it on node {host}");
    let step = format!("if {new} replaces {old}, {removal}, which keeps the data");
    Some(subject.has("second-writer", cause, step))
}

/// Returns whether two services are the same apart from their names, and no file lists both.
fn is_renamed(view: &StoreView, old: &RunningWriter<'_>, new: &RunningWriter<'_>) -> bool {
    let [one, other] = [old, new].map(|writer| {
        let container = &writer.service.spec.task.container;
        (
            &container.image,
            &container.command,
            &container.args,
            &container.env,
            &writer.mount.target,
        )
    });
    let is_manual = |service: &Service| service.spec.own.is_some() || service.spec.lifecycle.run_of.is_some();
    // `second_writers` judges the stacks that have a file.
    let has_file = |service: &Service| {
        let stack = service.stack.as_ref().and_then(|id| view.stack(id));
        stack.is_none_or(|stack| !stack.spec.services.is_empty())
    };
    one == other
        && old.service.stack == new.service.stack
        && [old, new]
            .iter()
            .all(|writer| !is_manual(writer.service) && !has_file(writer.service))
}

/// Returns the volumes of which the service's replicas have separate copies, although its spec does not ask for that.
pub(super) fn of_replicas(view: &StoreView, service: &Service) -> Vec<Problem> {
    if service.volume_nodes.len() < 2
        || replicas::max_tasks(service) < 2
        || replicas::asks_for_copies(service)
    {
        return Vec::new();
    }
    let names = replicas::wanted_volumes(view, service, &service.spec.task).into_iter();
    let problems = names.filter_map(|name| {
        let copies = replicas::copies(view, service, name);
        let [first, second, ..] = copies.as_slice() else {
            return None;
        };
        let cause = format!(
            "the replicas of {} have separate copies on nodes {} and {}, so they see different files",
            service.spec.name,
            first.name(),
            second.name()
        );
        let step = format!(
            "{}. To keep separate copies, add a spread preference or max_replicas_per_node",
            replicas::describe_joining(service, name, second, first)
        );
        Some(Subject::Volume(name.clone()).has("data-split", cause, step))
    });
    problems.collect()
}

/// Describes an anonymous volume that its replica wrote to only after it had been placed on another node.
pub(super) fn of_left_volume(
    view: &StoreView,
    node: &Node,
    name: &str,
    record: &DataRecord,
) -> Option<Problem> {
    let replica = VolumeSlot::of_volume(name)?;
    let service = view
        .service(&record.owner.as_ref()?.service)
        .filter(|service| anonymous::is_single(service))?;
    let home = view.node(&service.volume_nodes.get(&replica.number)?.node)?;
    let mut replaced = anonymous::replaced_paths(&service.spec.task.container);
    let is_left = replica.number == 1
        && home.id != node.id
        && volumes::has(view, node, name)
        && !volumes::reports(home, name)
        && replaced.all(|path| replica.volume(path) != name);
    let [here, there] = [node, home].map(Node::name);
    let cause = format!(
        "{} wrote to it on node {here}, but now runs without it on node {there}",
        replica.service
    );
    let step = format!(
        "stop the service and run `shoal volume move {name} --to {there}`, or run `shoal volume --node {here} rm {name}`"
    );
    is_left.then(|| Subject::Volume(name.to_owned()).has("data-split", cause, step))
}
