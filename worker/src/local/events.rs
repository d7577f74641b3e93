//! The node's events, with Docker's types, actions and attributes, as `docker events` shows them.
//!
//! The daemon keeps one bounded journal in memory, whether or not the node is in a cluster. Task runners
//! record what happens to processes, the local service records operations, and a manager supplies the changes
//! that exist only in the store. Recording never waits for a reader.

mod containers;
mod exec;
mod follow;
mod images;
mod journal;
mod reader;
mod task;
#[cfg(test)]
mod tests;

pub(crate) use exec::ExecEvents;
pub(crate) use reader::EventStream;
pub(crate) use task::TaskEvents;

use crate::clock;
use crate::tasks::task::Report;
use containers::Containers;
use follow::Barrier;
use journal::Journal;
use shoal_agent_runtime::volumes::VolumeChange;
use shoal_agent_runtime::{ContainerId, Runtime, Signal};
use shoal_api::v1;
use shoal_core::model::{NodeId, TaskId};
use shoal_images::image::Images;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::watch;

/// How long a caller waits for a manager or for a container's exit before it continues without.
const WAIT_TIMEOUT: Duration = Duration::from_secs(1);

type Attributes = BTreeMap<String, String>;

/// The handle to the node's event journal. Cheap to clone.
#[derive(Clone, Default)]
pub struct NodeEvents(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    /// Notified after every change to `state`.
    changed: watch::Sender<()>,
    /// Notified when a manager reports a change to this node's standalone containers or networks.
    stored_changes: watch::Sender<()>,
    /// Notified when the managers have stored task reports.
    stored_reports: watch::Sender<()>,
    barrier: Barrier,
    /// The source of image labels. Absent in tests that have no runtime.
    images: Option<Images>,
}

#[derive(Debug, Default)]
struct State {
    journal: Journal,
    containers: Containers,
    /// This node's ID in its current cluster.
    node: String,
    /// The leader's wall time of the last change received from a manager.
    last_change: i64,
    is_closed: bool,
}

impl std::fmt::Debug for NodeEvents {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NodeEvents").finish_non_exhaustive()
    }
}

impl NodeEvents {
    /// Creates the journal and subscribes it to the runtime's volumes.
    pub fn new(runtime: &Runtime) -> Self {
        let events = Self(Arc::new(Shared {
            images: Some(runtime.images().clone()),
            ..Shared::default()
        }));
        let observer = events.clone();
        runtime.volumes().observe(move |change, name, driver| {
            let action = match change {
                VolumeChange::Created => "create",
                VolumeChange::Removed => "destroy",
                VolumeChange::Evicted => "evict",
            };
            observer.record("volume", action, name, &[("driver", driver)]);
        });
        events
    }

    /// Ends all streams after their remaining events, because the daemon is stopping.
    pub fn close(&self) {
        self.update(|state| {
            state.journal.release_all();
            state.is_closed = true;
        });
    }

    /// Subscribes to stored changes of this node's standalone containers and networks. Each new connection to a
    /// manager counts as one.
    pub fn watch_stored_changes(&self) -> watch::Receiver<()> {
        self.0.stored_changes.subscribe()
    }

    /// Subscribes to the managers' acknowledgements of task reports.
    pub fn watch_stored_reports(&self) -> watch::Receiver<()> {
        self.0.stored_reports.subscribe()
    }

    pub(crate) fn set_node(&self, node: &NodeId) {
        self.state().node = node.to_string();
    }

    /// Records an event that needs no container attributes.
    pub(crate) fn record(&self, kind: &str, action: &str, id: &str, pairs: &[(&str, &str)]) {
        self.update(|state| state.journal.push(event(kind, action, id, attributes(pairs))));
    }

    /// Records an event of a container, given by its own ID or by that of its current run.
    pub(crate) fn container(&self, container: &ContainerId, action: &str, pairs: &[(&str, &str)]) {
        self.update(|state| state.record_container(container.as_str(), action, attributes(pairs)));
    }

    /// Records a signal that is about to be sent, so that `kill` precedes the `die` that it causes.
    pub(crate) fn signalling(&self, container: &ContainerId, signal: Signal) {
        if self.state().containers.is_running(container.as_str()) {
            self.container(container, "kill", &[("signal", &signal.number().to_string())]);
        }
    }

    pub(crate) fn pruned(&self, kind: &str, reclaimed_bytes: u64) {
        self.record(kind, "prune", "", &[("reclaimed", &reclaimed_bytes.to_string())]);
    }

    /// Records the removal of a container that this node has deleted. Does nothing if it is already recorded.
    pub(crate) fn destroyed(&self, container: &ContainerId) {
        self.update(|state| state.destroy(container.as_str()));
    }

    /// Publishes the events that waited for the managers to store these reports.
    pub(crate) fn reports_stored(&self, reports: &[(TaskId, Report)]) {
        self.0.stored_reports.send_replace(());
        let mut state = self.state();
        if state.journal.release(reports) {
            self.0.changed.send_replace(());
        }
    }

    /// Awaits `removal`, which stops and removes all containers, and records their exits. Standalone
    /// containers are not destroyed, because they may move to the next cluster.
    pub async fn removing_all<T>(&self, runtime: &Runtime, removal: impl Future<Output = T>) -> T {
        let running = self.state().containers.running();
        let exits = running.iter().map(|container| async move {
            if let Ok(exit) = runtime.wait(container).await {
                self.update(|state| state.record_exit(container.as_str(), &exit));
            }
        });
        let mut exits = Box::pin(futures::future::join_all(exits));
        let mut removal = Box::pin(removal);
        let result = tokio::select! {
            biased;
            _ = &mut exits => removal.await,
            result = &mut removal => result,
        };
        self.update(State::destroy_tasks);
        result
    }

    /// Records the removal of all standalone containers, when the node has left its cluster without them.
    pub fn standalone_removed(&self) {
        self.update(|state| state.apply_list(Vec::new()));
    }

    /// Handles `Local.EventRecord`.
    pub(crate) async fn handle_record(&self, request: v1::EventRecordRequest) {
        if request.catch_up {
            self.catch_up().await;
        }
        let mut changed = self.0.changed.subscribe();
        let destroyed = async {
            while self.is_being_removed(&request.removed_container) && changed.changed().await.is_ok() {}
        };
        let _timeout = tokio::time::timeout(WAIT_TIMEOUT, destroyed).await;
        let Some(given) = request.event else { return };
        self.update(|state| match given.r#type.as_str() {
            "container" if !given.id.is_empty() => {
                state.record_container(&given.id, &given.action, given.attributes);
            }
            kind => state
                .journal
                .push(event(kind, &given.action, &given.id, given.attributes)),
        });
    }

    fn is_being_removed(&self, reference: &str) -> bool {
        self.state().containers.is_being_removed(reference)
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state());
        self.0.changed.send_replace(());
    }

    /// Ignoring a poisoned lock is safe: at worst, one event is missing.
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns an event of this node with the current time.
fn event(kind: &str, action: &str, id: &str, attributes: Attributes) -> v1::NodeEvent {
    v1::NodeEvent {
        wall: clock::wall().0,
        r#type: kind.to_owned(),
        action: action.to_owned(),
        id: id.to_owned(),
        attributes,
        cluster_scope: false,
    }
}

fn attributes(pairs: &[(&str, &str)]) -> Attributes {
    let owned = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
    pairs.iter().map(owned).collect()
}
