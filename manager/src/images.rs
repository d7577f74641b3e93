//! Which node has an image, which may have it, and which one fetches it from its registry.
//!
//! Pure: made from the store's view. `images::finder` asks nodes beyond that, `services::images` answers the nodes that
//! need an image.

mod finder;
mod project_files;
#[cfg(test)]
mod tests;

pub(crate) use finder::{ImageFinder, NamedImage, Whereabouts};
pub(crate) use project_files::retain_project_files;

use shoal_core::{
    model::{DesiredState, NodeId, NodeState, Revision, Task, TaskId, TaskState},
    store::StoreView,
};
use std::sync::Arc;

/// Nodes named to one that needs an image: enough to go on if some fail.
const MOST_HOLDERS: usize = 8;

/// The task for which a node needs an image, if there is one: the right to have it.
pub(crate) fn needed_by(view: &StoreView, node: &NodeId, image: &str) -> Option<TaskId> {
    let mut tasks = view.tasks_on_node(node);
    let task = tasks.find(|task| is_current(task) && is_of(view, task, image))?;
    Some(task.id.clone())
}

/// The node on which a task still waits for its image, so that others can wait for that node.
fn fetched_by<'a>(view: &'a StoreView, task: &TaskId) -> Option<&'a NodeId> {
    let task = view.task(task)?;
    let node = task.node.as_ref()?;
    let waits = is_current(task) && task.status.state <= TaskState::Preparing;
    (waits && is_ready(view, node)).then_some(node)
}

/// Nodes on which tasks run the image. Each asker begins at another one, so that they share the work.
fn holders(view: &StoreView, asker: &NodeId, image: &str) -> Vec<NodeId> {
    let has = |task: &Arc<Task>| matches!(task.status.state, TaskState::Starting | TaskState::Running);
    let mut nodes: Vec<NodeId> = view
        .revisions()
        .filter(|revision| uses(revision, image))
        .flat_map(|revision| {
            let of_revision = |task: &&Arc<Task>| task.revision == revision.key.number;
            view.tasks_of_service(&revision.key.service).filter(of_revision)
        })
        .filter(|task| has(task))
        .filter_map(|task| task.node.clone())
        .filter(|node| node != asker && is_ready(view, node))
        .collect();
    nodes.sort();
    nodes.dedup();
    let number: usize = asker.as_str().bytes().map(usize::from).sum();
    if let Some(first) = number.checked_rem(nodes.len()) {
        nodes.rotate_left(first);
    }
    nodes.truncate(MOST_HOLDERS);
    nodes
}

fn is_current(task: &Task) -> bool {
    task.desired <= DesiredState::Running && !task.status.state.is_terminal()
}

fn is_of(view: &StoreView, task: &Task, image: &str) -> bool {
    let revision = view.revision(&task.revision_key());
    revision.is_some_and(|revision| uses(revision, image))
}

/// Is it the image of the revision's containers, or one that they mount?
fn uses(revision: &Revision, image: &str) -> bool {
    let mut images = revision.task.container.images();
    images.any(|(_, digest)| digest == Some(image))
}

fn is_ready(view: &StoreView, node: &NodeId) -> bool {
    view.node(node)
        .is_some_and(|node| node.status.state == NodeState::Ready)
}
