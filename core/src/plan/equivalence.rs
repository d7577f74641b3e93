//! Decides which differences between two revisions need new containers.
//!
//! The restart policy, the stop options and the placement rules are no part of a container, so a running task takes them
//! over from a new revision.

use crate::{
    model::{Placement, RestartPolicy, Revision, Service, Task, TaskSpec, TaskState, constraint},
    plan::{one_offs, orchestrator::tasks::is_live},
    store::StoreView,
};
use std::time::Duration;

/// The restart delay and the stop grace period that Docker's API shows for a spec without them.
const DOCKER_RESTART_DELAY: Duration = Duration::from_secs(5);
const DOCKER_STOP_GRACE: Duration = Duration::from_secs(10);

/// Returns whether two revisions differ at most in forced updates, defaults that are spelled out, and versions of payloads.
pub(crate) fn has_same_settings(one: &Revision, other: &Revision) -> bool {
    has_same_endpoint(one, other) && with_defaults(&one.task) == with_defaults(&other.task)
}

/// Returns whether two revisions create the same containers. One may be a forced update of the other.
pub(crate) fn has_same_container(one: &Revision, other: &Revision) -> bool {
    has_same_endpoint(one, other)
        && one.payloads == other.payloads
        && container_part(&one.task) == container_part(&other.task)
}

/// Returns whether a task of an earlier revision can go on running as one of the service's current revision.
pub(crate) fn can_adopt(view: &StoreView, service: &Service, task: &Task) -> bool {
    let revisions = view
        .revision(&task.revision_key())
        .zip(view.revision(&service.revision_key()));
    let node = task.node.as_ref().and_then(|id| view.node(id));
    let Some(((old, new), node)) = revisions.zip(node) else {
        return false;
    };
    let is_placed = || {
        let limits = [old, new].map(|revision| revision.task.placement.max_replicas_per_node);
        let constraints = constraint::parse_all(&new.task.placement.constraints);
        (limits[1] == 0 || (1..=limits[1]).contains(&limits[0]))
            && constraints.iter().all(|constraint| constraint.matches(node))
    };
    // The files that a replica keeps belong to the number of its revision.
    task.status.state == TaskState::Running
        && !new.task.container.keeps_files()
        && old.task.force_update == new.task.force_update
        && has_same_container(old, new)
        && is_placed()
        && !one_offs::is_one_off(view, service)
}

/// Returns whether the service's update replaces a task, or would if the service had one.
pub(crate) fn replaces_tasks(view: &StoreView, service: &Service) -> bool {
    let live = view.tasks_of_service(&service.id).filter(|task| is_live(task));
    let mut old = live.filter(|task| task.revision != service.revision).peekable();
    old.peek().is_none() || old.any(|task| !can_adopt(view, service, task))
}

fn has_same_endpoint(one: &Revision, other: &Revision) -> bool {
    one.ports == other.ports && one.networks == other.networks
}

/// Returns the spec with its defaults spelled out, its unordered lists sorted, and without its count of forced updates.
fn with_defaults(spec: &TaskSpec) -> TaskSpec {
    let mut spec = TaskSpec {
        force_update: 0,
        ..spec.clone()
    };
    spec.restart.delay.get_or_insert(DOCKER_RESTART_DELAY);
    spec.restart.max_attempts.get_or_insert(0);
    spec.restart.window.get_or_insert_default();
    spec.placement.constraints.sort();
    let container = &mut spec.container;
    container.stop_grace.get_or_insert(DOCKER_STOP_GRACE);
    container.cap_add.sort();
    container.cap_drop.sort();
    container.mounts.sort_by(|a, b| a.target.cmp(&b.target));
    spec
}

fn container_part(spec: &TaskSpec) -> TaskSpec {
    let mut spec = with_defaults(spec);
    spec.restart = RestartPolicy::default();
    // The selected platform decides which image a node runs.
    spec.placement = Placement {
        selected_platforms: spec.placement.selected_platforms,
        ..Placement::default()
    };
    spec.container.stop_grace = None;
    spec.container.stop_signal = None;
    spec
}
