//! Tracks the node's containers for the journal: their attributes, and which of their events are still due.
//!
//! Runners and managers report the same container independently. This module turns their reports into one
//! `create` and one `destroy`, and delays `destroy` until the process has exited.

use super::{Attributes, State, attributes, event};
use crate::clock;
use shoal_agent_runtime::{ContainerId, Exit};
use shoal_api::v1::{self, StandaloneChangeKind as Kind};
use shoal_core::model::{Labels, WallTime};
use std::collections::{BTreeMap, BTreeSet, VecDeque};

/// Number of destroyed containers that are remembered, so that a task that starts late does not revive one.
const MAX_DESTROYED: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Containers {
    by_id: BTreeMap<String, TrackedContainer>,
    destroyed: VecDeque<String>,
    /// Whether a manager has listed the standalone containers. Any that appears after that is new.
    is_listed: bool,
}

/// The attributes that every event of a container has.
#[derive(Clone, Debug, Default)]
pub(super) struct ContainerInfo {
    pub(super) name: String,
    pub(super) image: String,
    pub(super) labels: Labels,
    pub(super) is_standalone: bool,
}

#[derive(Debug, Default)]
struct TrackedContainer {
    info: ContainerInfo,
    /// The runtime's ID of the latest run. It differs from a standalone container's own ID.
    runtime_id: Option<ContainerId>,
    /// When the process started, while it is running.
    running_since: Option<WallTime>,
    /// Whether the managers have removed the container, which is still running.
    is_removed: bool,
    /// Whether the next start completes a restart.
    is_restarting: bool,
    /// Whether the next exit completes a stop.
    is_stopping: bool,
    /// The `ONCE_PER_RUN` actions that were recorded since the last start.
    recorded: BTreeSet<&'static str>,
}

/// Actions that both the node and the API client's request can report.
const ONCE_PER_RUN: [&str; 2] = ["stop", "restart"];

impl Containers {
    pub(super) fn contains(&self, id: &str) -> bool {
        self.by_id.contains_key(id)
    }

    pub(super) fn is_running(&self, reference: &str) -> bool {
        self.find(reference)
            .is_some_and(|(_, found)| found.running_since.is_some())
    }

    pub(super) fn is_being_removed(&self, reference: &str) -> bool {
        self.find(reference).is_some_and(|(_, found)| found.is_removed)
    }

    /// Returns the runtime's IDs of the running containers.
    pub(super) fn running(&self) -> Vec<ContainerId> {
        let running = self.by_id.values().filter(|found| found.running_since.is_some());
        running.filter_map(|found| found.runtime_id.clone()).collect()
    }

    /// Starts tracking a container, unless it is known or was destroyed. Returns whether it was added.
    pub(super) fn add(&mut self, id: &str, info: ContainerInfo) -> bool {
        let is_new = !self.contains(id) && !self.destroyed.iter().any(|other| other == id);
        if is_new {
            let tracked = TrackedContainer {
                info,
                ..TrackedContainer::default()
            };
            self.by_id.insert(id.to_owned(), tracked);
        }
        is_new
    }

    /// Adds the labels of a container's image. The container's own labels take precedence.
    pub(super) fn inherit_labels(&mut self, id: &str, image_labels: Labels) {
        if let Some(tracked) = self.by_id.get_mut(id) {
            let own = std::mem::replace(&mut tracked.info.labels, image_labels);
            tracked.info.labels.extend(own);
        }
    }

    /// Sets the container's current run, and its start time if it is running.
    pub(super) fn set_run(&mut self, id: &str, runtime_id: &ContainerId, running_since: Option<WallTime>) {
        if let Some(tracked) = self.by_id.get_mut(id) {
            tracked.runtime_id = Some(runtime_id.clone());
            tracked.running_since = running_since;
        }
    }

    /// Finds a container by its ID, its run's ID, its name or an ID prefix, in this order.
    fn find(&self, reference: &str) -> Option<(&String, &TrackedContainer)> {
        let reference = Some(reference.trim_start_matches('/')).filter(|text| !text.is_empty())?;
        let is_run = |id: &ContainerId| id.as_str() == reference;
        let all = || self.by_id.iter();
        (self.by_id.get_key_value(reference))
            .or_else(|| all().find(|(_, found)| found.runtime_id.as_ref().is_some_and(is_run)))
            .or_else(|| all().find(|(_, found)| found.info.name == reference))
            .or_else(|| all().find(|(id, _)| id.starts_with(reference)))
    }

    fn find_mut(&mut self, reference: &str) -> Option<(String, &mut TrackedContainer)> {
        let id = self.find(reference)?.0.clone();
        let tracked = self.by_id.get_mut(&id)?;
        Some((id, tracked))
    }
}

impl State {
    /// Records an event with the container's attributes. Does nothing for an unknown container.
    pub(super) fn record_container(&mut self, reference: &str, action: &str, mut all: Attributes) {
        let Some((id, tracked)) = self.containers.find_mut(reference) else {
            return;
        };
        tracked.is_restarting &= action != "restart";
        // A stop can return before the task's runner has seen the exit.
        if action == "stop" && tracked.running_since.is_some() {
            tracked.is_stopping = true;
            return;
        }
        let once = ONCE_PER_RUN.into_iter().find(|once| *once == action);
        if once.is_some_and(|action| !tracked.recorded.insert(action)) {
            return;
        }
        let info = &tracked.info;
        all.extend(info.labels.clone());
        all.extend(attributes(&[("image", &info.image), ("name", &info.name)]));
        self.journal.push(event("container", action, &id, all));
    }

    /// Records `start`, followed by `restart` if a user requested one.
    pub(super) fn record_start(&mut self, id: &str, runtime_id: &ContainerId) {
        self.containers.set_run(id, runtime_id, Some(clock::wall()));
        let Some(tracked) = self.containers.by_id.get_mut(id) else {
            return;
        };
        tracked.recorded.clear();
        let is_restart = tracked.is_restarting;
        self.record_container(id, "start", Attributes::new());
        if is_restart {
            self.record_container(id, "restart", Attributes::new());
        }
    }

    /// Records `die` for a running container, preceded by `stop` if a user requested one, as in Docker 26.
    pub(super) fn record_exit(&mut self, reference: &str, exit: &Exit) {
        let Some((_, tracked)) = self.containers.find_mut(reference) else {
            return;
        };
        let Some(started) = tracked.running_since.take() else {
            return;
        };
        let is_stop = std::mem::take(&mut tracked.is_stopping);
        let seconds = clock::to_wall(exit.at).0.saturating_sub(started.0).max(0) / 1_000_000_000;
        let code = exit.code.to_string();
        let seconds = seconds.to_string();
        let details = attributes(&[("exitCode", &code), ("execDuration", &seconds)]);
        if is_stop {
            self.record_container(reference, "stop", Attributes::new());
        }
        self.record_container(reference, "die", details);
    }

    /// Records `destroy` if the managers have removed the container and its process has exited.
    pub(super) fn destroy_if_due(&mut self, id: &str) {
        let tracked = self.containers.by_id.get(id);
        if tracked.is_some_and(|tracked| tracked.is_removed && tracked.running_since.is_none()) {
            self.destroy(id);
        }
    }

    pub(super) fn destroy(&mut self, id: &str) {
        if !self.containers.contains(id) {
            return;
        }
        self.record_container(id, "destroy", Attributes::new());
        let containers = &mut self.containers;
        containers.by_id.remove(id);
        if containers.destroyed.len() == MAX_DESTROYED {
            containers.destroyed.pop_front();
        }
        containers.destroyed.push_back(id.to_owned());
    }

    /// Records the removal of the services' containers, after all processes were ended.
    pub(super) fn destroy_tasks(&mut self) {
        let mut ids = Vec::new();
        for (id, tracked) in &mut self.containers.by_id {
            tracked.running_since = None;
            ids.extend((!tracked.info.is_standalone).then(|| id.clone()));
        }
        for id in ids {
            self.destroy(&id);
        }
    }

    /// Applies a manager's report about a standalone container.
    pub(super) fn apply_change(&mut self, change: v1::StandaloneChange, image_labels: Labels) {
        let kind = change.kind();
        let id = change.id.as_str();
        if kind == Kind::Removed {
            return self.mark_removed(id);
        }
        // Containers that predate this daemon were announced by an earlier one.
        let is_recent = kind == Kind::Created
            || self.containers.is_listed
            || change.created_at >= self.journal.created_at;
        let info = ContainerInfo {
            name: change.name.clone(),
            image: change.image,
            labels: change.labels,
            is_standalone: true,
        };
        self.containers.destroyed.retain(|other| other != id);
        let is_added = self.containers.add(id, info);
        self.containers.inherit_labels(id, image_labels);
        if is_added && is_recent {
            self.record_container(id, "create", Attributes::new());
        }
        let Some(tracked) = self.containers.by_id.get_mut(id) else {
            return;
        };
        tracked.is_restarting |= kind == Kind::Restarting;
        let old_name = std::mem::replace(&mut tracked.info.name, change.name);
        if old_name != tracked.info.name {
            self.record_container(id, "rename", attributes(&[("oldName", &format!("/{old_name}"))]));
        }
        if kind == Kind::Updated {
            self.record_container(id, "update", Attributes::new());
        }
    }

    /// Applies a manager's complete list of this node's standalone containers.
    pub(super) fn apply_list(&mut self, ids: Vec<String>) {
        let ids = BTreeSet::from_iter(ids);
        let all = self.containers.by_id.iter();
        let missing = all.filter(|(id, tracked)| tracked.info.is_standalone && !ids.contains(*id));
        let missing: Vec<String> = missing.map(|(id, _)| id.clone()).collect();
        for id in missing {
            self.mark_removed(&id);
        }
        self.containers.is_listed = true;
    }

    fn mark_removed(&mut self, id: &str) {
        if let Some(tracked) = self.containers.by_id.get_mut(id) {
            tracked.is_removed = true;
        }
        self.destroy_if_due(id);
    }
}
