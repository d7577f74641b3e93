//! The one hand on the node's network: keeps the tables, puts them in force, attaches and detaches tasks.
//!
//! Shared by the supervisor and the keepers. Whoever has changed the tables waits until they are in force, but never
//! longer than a bound: a stop must not hang on a network that does not answer. A task of the hub's own puts them in
//! force, so that no change is lost when nobody waits any more.

use super::care::NetworkCare;
use super::has_links;
use super::node_side::NodeSide;
use super::overlay::Overlay;
use super::steps::StepPlaces;
use super::translation::{Standing, Translation, difference};
use crate::assignment::{AssignedTask, Position};
use crate::keeper::chain;
use crate::task::{AttachFailure, Failure};
use futures::future::BoxFuture;
use shoal_agent_runtime::ContainerId;
use shoal_core::dispatcher::{NetworkTables, TablesDiff};
use shoal_core::model::{NodeId, TaskId};
use shoal_overlay_net::address::Mac;
use shoal_overlay_net::desired::{Attachment, Desired, Endpoint, EndpointId, Name, ResolverSpec};
use shoal_overlay_net::{AttachError, NetStatus, OpenError};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// A network that has not taken new tables by then is gone past: what waits for them may be a stop.
const APPLY_LIMIT: Duration = Duration::from_secs(3);
/// Attaching takes milliseconds, on a machine short of memory seconds.
const ATTACH_LIMIT: Duration = Duration::from_secs(10);

/// What a hub is opened with.
pub(crate) struct Opening<'a> {
    pub(crate) node: NodeId,
    pub(crate) side: NodeSide,
    pub(crate) tables: &'a NetworkTables,
    pub(crate) at: Position,
    /// Tasks that are about to be stopped again: they get no connections meanwhile.
    pub(crate) failing: Vec<TaskId>,
    /// Containers that are there, and where their namespaces are.
    pub(crate) attached: Vec<(&'a AssignedTask, ContainerId, PathBuf)>,
}

/// See the module.
pub(crate) struct NetworkHub {
    overlay: Arc<dyn Overlay>,
    steps: StepPlaces,
    translation: Arc<Mutex<Translation>>,
    /// Counts the changes of the translation's tables.
    changes: watch::Sender<u64>,
    /// So many of them are in force.
    in_force: watch::Receiver<u64>,
    /// Tasks that other nodes are being asked to drop. The channel of each closes when that is done.
    departures: Mutex<BTreeMap<TaskId, watch::Receiver<()>>>,
    /// Puts them there, and ends with the hub.
    _keeper: JoinSet<()>,
}

impl std::fmt::Debug for NetworkHub {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NetworkHub").finish_non_exhaustive()
    }
}

impl NetworkHub {
    /// Opens the network with what was kept: what runs stays attached, and nothing of it is changed.
    pub(crate) async fn open<F>(opening: Opening<'_>, open: F) -> Result<Self, OpenError>
    where
        F: FnOnce(Desired) -> BoxFuture<'static, Result<Arc<dyn Overlay>, OpenError>>,
    {
        let (steps, host) = (opening.side.steps(), opening.side.host_v4());
        let mut translation = Translation::new(opening.node, opening.side, opening.tables, opening.at);
        for task in &opening.failing {
            translation.stand(task, Some(Standing::Draining));
        }
        let attached = opening.attached.into_iter();
        let endpoints = attached.filter_map(|(task, container, namespace)| {
            let endpoint = endpoint(&translation, task, &container, namespace).ok()?;
            Some((endpoint.id.clone(), Arc::new(endpoint)))
        });
        let desired = Desired {
            tables: translation.tables(),
            endpoints: endpoints.collect(),
        };
        let overlay = open(desired).await?;
        let translation = Arc::new(Mutex::new(translation));
        let (changes, changed) = watch::channel(0);
        let (reached, in_force) = watch::channel(0);
        let mut keeper = JoinSet::new();
        keeper.spawn(keep_in_force(
            Arc::downgrade(&overlay),
            Arc::clone(&translation),
            changed,
            reached,
        ));
        Ok(Self {
            steps: StepPlaces::new(Arc::clone(&overlay), steps, host),
            overlay,
            translation,
            changes,
            in_force,
            departures: Mutex::default(),
            _keeper: keeper,
        })
    }

    pub(crate) fn status(&self) -> watch::Receiver<NetStatus> {
        self.overlay.status()
    }

    /// Up to where the kernel has the managers' tables.
    pub(crate) fn position_in_force(&self) -> Position {
        let in_kernel = self.overlay.status().borrow().revision;
        self.state().position(in_kernel)
    }

    /// The network of steps of builds.
    pub(crate) fn steps(&self) -> StepPlaces {
        self.steps.clone()
    }

    /// For what people ask of it by hand.
    pub(crate) fn care(&self) -> NetworkCare {
        NetworkCare::new(Arc::clone(&self.overlay))
    }

    /// What a message changes of the tables that are held; of a full one, what is different in it.
    pub(crate) fn change(&self, tables: TablesDiff, full: bool) -> TablesDiff {
        if full {
            difference(self.state().known(), &tables)
        } else {
            tables
        }
    }

    /// Applies the managers' tables of a position, which are on disk, and returns when they are in force, or late. Other nodes
    /// are then asked in the background to drop the tasks that stop serving here, so that no start waits for their answer.
    pub(crate) async fn update(&self, at: Position, diff: &TablesDiff) {
        let leaving = self.state().leaving(diff);
        self.put_in_force(|translation| translation.update(at, diff))
            .await;
        let addresses: Vec<_> = leaving.values().flatten().copied().collect();
        if addresses.is_empty() {
            return;
        }
        let (done, departure) = watch::channel(());
        locked(&self.departures).extend(leaving.into_keys().map(|task| (task, departure.clone())));
        let overlay = Arc::clone(&self.overlay);
        tokio::spawn(async move {
            // The overlay has a bound of its own, a second; this one is for an overlay that does not answer.
            let _late = tokio::time::timeout(APPLY_LIMIT, overlay.leave(addresses)).await;
            drop(done);
        });
    }

    /// Waits until other nodes have dropped a task, if `update` took it out of service. Its stop signal must not come earlier.
    pub(crate) async fn departed(&self, task: &TaskId) {
        let departure = locked(&self.departures).remove(task);
        if let Some(mut departure) = departure {
            let _closed = departure.changed().await;
        }
    }

    /// Tasks of this node get no new connections from here on: they are about to be stopped.
    pub(crate) async fn withdraw(&self, tasks: &[TaskId]) {
        let drain = |translation: &mut Translation| {
            let mut changed = false;
            for task in tasks {
                if translation.standing(task).is_none() {
                    changed |= translation.stand(task, Some(Standing::Draining));
                }
            }
            changed
        };
        self.put_in_force(drain).await;
    }

    /// A task runs (again): what the managers say of it counts.
    pub(crate) async fn restore(&self, task: &TaskId) {
        self.put_in_force(|translation| translation.stand(task, None))
            .await;
    }

    /// A task is no longer this node's.
    pub(crate) fn forget(&self, task: &TaskId) {
        locked(&self.departures).remove(task);
        let mut translation = self.state();
        if translation.stand(task, None) {
            // Nobody waits: the next change takes it along.
            self.changes.send_if_modified(|changes| {
                *changes += 1;
                false
            });
        }
    }

    /// Gives a task's container its links and names.
    pub(crate) async fn attach(
        &self,
        task: &AssignedTask,
        container: &ContainerId,
        namespace: PathBuf,
    ) -> Result<(), AttachFailure> {
        let endpoint = endpoint(&self.state(), task, container, namespace)?;
        self.put_in_force(|translation| {
            let is_restart = translation.standing(&task.id) == Some(Standing::Gone);
            is_restart && translation.stand(&task.id, Some(Standing::Restarted))
        })
        .await;
        let attached = tokio::time::timeout(ATTACH_LIMIT, self.overlay.attach(endpoint)).await;
        match attached {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error @ (AttachError::Gone { .. } | AttachError::Kernel { .. }))) => {
                Err(AttachFailure::Refused(Failure::new(chain(&error))))
            }
            Ok(Err(error @ (AttachError::Names { .. } | AttachError::Closed))) => {
                Err(AttachFailure::NotReady(chain(&error)))
            }
            Err(_late) => Err(AttachFailure::NotReady(format!(
                "it did not answer within {ATTACH_LIMIT:?}: {}",
                self.overlay.delay()
            ))),
        }
    }

    /// A task's container has ended, or is about to be removed: its address leaves this node's tables at once.
    pub(crate) async fn detach(&self, task: &TaskId, container: &ContainerId) {
        self.put_in_force(|translation| translation.stand(task, Some(Standing::Gone)))
            .await;
        let Ok(id) = container.as_str().parse::<EndpointId>() else {
            return;
        };
        match tokio::time::timeout(APPLY_LIMIT, self.overlay.detach(id)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                tracing::warn!(%task, error = %chain(&error), "what an ended container had in the network stays for now");
            }
            Err(_late) => {
                tracing::warn!(%task, why = self.overlay.delay(), "the network is late; it takes out an ended container by itself");
            }
        }
    }

    async fn put_in_force(&self, change: impl FnOnce(&mut Translation) -> bool) {
        let wanted = {
            let mut translation = self.state();
            if !change(&mut translation) {
                return;
            }
            self.changes.send_modify(|changes| *changes += 1);
            *self.changes.borrow()
        };
        let mut in_force = self.in_force.clone();
        let reached = in_force.wait_for(|changes| *changes >= wanted);
        if tokio::time::timeout(APPLY_LIMIT, reached).await.is_err() {
            let why = self.overlay.delay();
            tracing::warn!(why, "new network tables are not in force yet; going on meanwhile");
        }
    }

    fn state(&self) -> MutexGuard<'_, Translation> {
        locked(&self.translation)
    }
}

fn locked<T>(value: &Mutex<T>) -> MutexGuard<'_, T> {
    // A change is complete in itself or has not begun, so a panic elsewhere leaves nothing half done.
    value.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Puts every change of the tables in force, whether or not somebody still waits for it. Changes that come while others
/// are being put in force go together.
async fn keep_in_force(
    overlay: Weak<dyn Overlay>,
    translation: Arc<Mutex<Translation>>,
    mut changes: watch::Receiver<u64>,
    in_force: watch::Sender<u64>,
) {
    while changes.changed().await.is_ok() {
        let Some(overlay) = overlay.upgrade() else {
            return;
        };
        let (tables, latest) = {
            // Changes are counted while the translation is locked.
            let translation = locked(&translation);
            (translation.tables(), *changes.borrow_and_update())
        };
        if let Err(error) = overlay.apply(tables).await {
            // The overlay has them and goes on trying by itself.
            tracing::warn!(error = %chain(&error), "new tables are not wholly in force");
        }
        in_force.send_replace(latest);
    }
}

/// The names that a container has for others. The managers let only such through as can be asked for.
fn links(task: &AssignedTask) -> BTreeMap<Name, Name> {
    let links = task.spec.networks.iter().flat_map(|used| &used.links);
    let named = links.filter_map(|(name, target)| {
        let name = name.to_ascii_lowercase().parse().ok()?;
        Some((name, target.to_ascii_lowercase().parse().ok()?))
    });
    named.collect()
}

fn endpoint(
    translation: &Translation,
    task: &AssignedTask,
    container: &ContainerId,
    namespace: PathBuf,
) -> Result<Endpoint, AttachFailure> {
    let refused = |error: &dyn std::error::Error| AttachFailure::Refused(Failure::new(chain(error)));
    if task.attachments.is_empty() && has_links(task) {
        let message = "the managers gave this task no address; update the service to have it made anew";
        return Err(AttachFailure::Refused(Failure::new(message)));
    }
    let id = container.as_str().parse().map_err(|error| refused(&error))?;
    let mut attachments = Vec::with_capacity(task.attachments.len());
    for (link, attachment) in task.attachments.iter().enumerate() {
        attachments.push(Attachment {
            network: attachment
                .network
                .as_str()
                .parse()
                .map_err(|error| refused(&error))?,
            addresses: attachment.addresses.iter().collect(),
            mac: task.mac_address(link).map(|address| Mac(address.octets())),
            wire: translation
                .wire(&attachment.network)
                .map_err(|error| refused(&error))?,
        });
    }
    Ok(Endpoint {
        id,
        namespace,
        attachments,
        resolver: ResolverSpec {
            servers: task.spec.container.dns.servers.clone(),
            first: translation.first_names(&task.service, &task.attachments),
            last: translation.last_names(&task.service, &task.attachments),
            links: links(task),
        },
    })
}

#[cfg(test)]
mod tests;
