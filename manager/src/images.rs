//! Determines which nodes have an image, which may read it, and which one is pulling it from its registry.
//!
//! These are pure functions of the store. `images::finder` also queries nodes, `images::distributor`
//! schedules transfers, and `services::images` serves the nodes that need an image.

mod distributor;
mod finder;
mod platforms;
mod project_files;
pub(crate) mod registries;
mod replicator;
mod sources;
mod survey;
#[cfg(test)]
mod tests;

pub(crate) use distributor::{ImageDistributor, SourceAssignment};
pub(crate) use finder::{ImageFinder, ImageLocation, NamedImage};
pub(crate) use platforms::{is_mixed, keep_platforms};
pub(crate) use project_files::retain_project_files;
pub(crate) use replicator::{CopyTargets, ImageReplicator};

use shoal_core::{
    data::volumes::holds::incoming_tasks,
    model::{NodeId, NodeState, Revision, Task, TaskId, TaskState},
    store::{StoreView, node_scope::is_node_scoped},
};
use std::{collections::BTreeSet, sync::Arc};

/// Maximum number of source nodes returned for an image. Enough to continue if some fail.
const MAX_HOLDERS: usize = 8;

/// Returns a task for which the node needs the image, which entitles the node to read it. A task that the
/// node requested itself does not count.
pub(crate) fn task_needing(view: &StoreView, node: &NodeId, image: &str) -> Option<TaskId> {
    let mut tasks = view
        .tasks_on_node(node)
        .chain(incoming_tasks(view, node))
        .chain(shoal_core::data::mirror::placement::standby_tasks(view, node));
    let task = tasks
        .find(|task| is_current(task) && !is_node_scoped(view, task) && task_uses_image(view, task, image))?;
    Some(task.id.clone())
}

/// Returns the task's node if it is ready and the task has not started yet, so that it may still be pulling
/// the image.
fn pulling_node<'a>(view: &'a StoreView, task: &TaskId) -> Option<&'a NodeId> {
    let task = view.task(task)?;
    let node = task.node.as_ref()?;
    let is_waiting = is_current(task) && task.status.state <= TaskState::Preparing;
    (is_waiting && is_ready(view, node)).then_some(node)
}

/// Returns the nodes whose tasks run the image. The order is rotated per requester to spread the load.
fn holders(view: &StoreView, requester: &NodeId, image: &str) -> Vec<NodeId> {
    let mut nodes: Vec<NodeId> = running_nodes(view, image)
        .into_iter()
        .filter(|node| node != requester)
        .filter(platforms::has_same_variant(view, requester, image))
        .collect();
    let number: usize = requester.as_str().bytes().map(usize::from).sum();
    if let Some(first) = number.checked_rem(nodes.len()) {
        nodes.rotate_left(first);
    }
    nodes.truncate(MAX_HOLDERS);
    nodes
}

/// Returns the ready nodes whose tasks run the image.
pub(crate) fn running_nodes(view: &StoreView, image: &str) -> BTreeSet<NodeId> {
    tasks_using(view, image)
        .filter(|task| matches!(task.status.state, TaskState::Starting | TaskState::Running))
        .filter_map(|task| task.node.clone())
        .filter(|node| is_ready(view, node))
        .collect()
}

/// Returns the tasks that run or mount the image, except those that a node requested itself.
fn tasks_using<'a>(view: &'a StoreView, image: &'a str) -> impl Iterator<Item = &'a Arc<Task>> {
    view.revisions()
        .filter(|revision| revision_uses_image(revision, image))
        .flat_map(|revision| {
            let of_revision = |task: &&Arc<Task>| task.revision == revision.key.number;
            view.tasks_of_service(&revision.key.service).filter(of_revision)
        })
        .filter(|task| !is_node_scoped(view, task))
}

fn is_current(task: &Task) -> bool {
    task.is_wanted() && !task.status.state.is_terminal()
}

fn task_uses_image(view: &StoreView, task: &Task, image: &str) -> bool {
    let revision = view.revision(&task.revision_key());
    revision.is_some_and(|revision| revision_uses_image(revision, image))
}

/// Returns whether the revision's containers run or mount the image.
fn revision_uses_image(revision: &Revision, image: &str) -> bool {
    let mut images = revision.task.container.images();
    images.any(|(_, digest)| digest == Some(image))
}

fn is_ready(view: &StoreView, node: &NodeId) -> bool {
    view.node(node)
        .is_some_and(|node| node.status.state == NodeState::Ready)
}
