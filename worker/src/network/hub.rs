//! The single access point to the node's network: applies the network tables (the networks, services and
//! endpoints that the managers send), and attaches and detaches tasks.
//!
//! Shared by the supervisor and the task runners. A caller that changes the tables waits until they are
//! applied, but with a timeout, so that an unresponsive network cannot block a stop. A background task
//! applies them, so no change is lost when the caller stops waiting.

mod updates;

pub(crate) use updates::TablesUpdate;

use super::admin::NetworkAdmin;
use super::build_network::BuildNetwork;
use super::has_links;
use super::node_side::{self, NodeNetConfig};
use super::overlay::Overlay;
use super::translation::{LocalState, RoutedServices, Translation};
use crate::tasks::assignment::{AssignedTask, Position};
use crate::tasks::task::{AttachFailure, Failure};
use futures::future::BoxFuture;
use shoal_agent_runtime::ContainerId;
use shoal_core::error_chain;
use shoal_core::model::{NetworkId, NodeId, TaskId};
use shoal_core::plan::dispatcher::{NetworkTables, TableNetwork};
use shoal_overlay_net::address::Mac;
use shoal_overlay_net::desired::{Attachment, Desired, Endpoint, EndpointId, Name, ResolverSpec};
use shoal_overlay_net::{AttachError, NetStatus, OpenError};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// How long to wait for new tables to be applied. The caller then proceeds, since it may be stopping a task.
const APPLY_TIMEOUT: Duration = Duration::from_secs(3);
/// Attaching normally takes milliseconds, but seconds under memory pressure.
const ATTACH_TIMEOUT: Duration = Duration::from_secs(10);

type AttachCall = BoxFuture<'static, Result<(), AttachError>>;

struct Departure {
    /// Closes when the other nodes have confirmed.
    confirmed: watch::Receiver<()>,
    routed_ports: BTreeSet<u16>,
}

/// The initial state of a hub.
pub(crate) struct HubConfig<'a> {
    pub(crate) node: NodeId,
    pub(crate) side: NodeNetConfig,
    pub(crate) tables: &'a NetworkTables,
    pub(crate) at: Position,
    /// Failed tasks that the previous daemon was stopping. They get no new connections.
    pub(crate) failing: Vec<TaskId>,
    /// Existing containers and the paths of their network namespaces.
    pub(crate) attached: Vec<(&'a AssignedTask, ContainerId, PathBuf)>,
}

/// The worker's handle on the node's network.
pub(crate) struct NetworkHub {
    overlay: Arc<dyn Overlay>,
    steps: BuildNetwork,
    translation: Arc<Mutex<Translation>>,
    journal: Mutex<updates::Journal>,
    /// Number of changes made to the translated tables.
    changes: watch::Sender<u64>,
    /// Number of those changes that have been applied.
    applied: watch::Receiver<u64>,
    /// Tasks that other nodes are being asked to remove from load balancing.
    departures: Mutex<BTreeMap<TaskId, Departure>>,
    /// The routed services as of the applied tables, so the host can reach all their tasks.
    routed: watch::Receiver<RoutedServices>,
    /// Attach calls that have timed out. A retry waits for the same call, because a new one would queue behind it
    /// and time out as well.
    attaching: Mutex<BTreeMap<TaskId, (Endpoint, AttachCall)>>,
    /// The task that applies changes. It is aborted when the hub is dropped.
    _applier: JoinSet<()>,
}

impl std::fmt::Debug for NetworkHub {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NetworkHub").finish_non_exhaustive()
    }
}

impl NetworkHub {
    /// Opens the network from stored state. Running containers stay attached and unchanged.
    pub(crate) async fn open<F>(config: HubConfig<'_>, open: F) -> Result<Self, OpenError>
    where
        F: FnOnce(Desired) -> BoxFuture<'static, Result<Arc<dyn Overlay>, OpenError>>,
    {
        let steps = config.side.build_subnet();
        let host = config.side.host_v4();
        let mut translation = Translation::new(config.node, config.side, config.tables, config.at);
        for task in &config.failing {
            translation.set_local_state(task, Some(LocalState::Draining));
        }
        let attached = config.attached.into_iter();
        let endpoints = attached.filter_map(|(task, container, namespace)| {
            let endpoint = endpoint(&translation, task, &container, namespace).ok()?;
            Some((endpoint.id.clone(), Arc::new(endpoint)))
        });
        let desired = Desired {
            tables: translation.tables(),
            endpoints: endpoints.collect(),
        };
        let overlay = open(desired).await?;
        let (route, routed) = watch::channel(translation.routed_services());
        let translation = Arc::new(Mutex::new(translation));
        let (changes, changed) = watch::channel(0);
        let (reached, applied) = watch::channel(0);
        let mut applier = JoinSet::new();
        applier.spawn(apply_changes(
            Arc::downgrade(&overlay),
            Arc::clone(&translation),
            changed,
            reached,
            route,
        ));
        Ok(Self {
            steps: BuildNetwork::new(Arc::clone(&overlay), steps, host),
            overlay,
            translation,
            journal: Mutex::new(updates::Journal::stored_at(config.at)),
            changes,
            applied,
            departures: Mutex::default(),
            routed,
            attaching: Mutex::default(),
            _applier: applier,
        })
    }

    pub(crate) fn status(&self) -> watch::Receiver<NetStatus> {
        self.overlay.status()
    }

    pub(crate) fn table_network(&self, id: &NetworkId) -> Option<TableNetwork> {
        self.state().source().networks.get(id).cloned()
    }

    /// Returns the network for build steps.
    pub(crate) fn steps(&self) -> BuildNetwork {
        self.steps.clone()
    }

    /// Returns a handle for verifying the network and rotating its key.
    pub(crate) fn admin(&self) -> NetworkAdmin {
        NetworkAdmin::new(Arc::clone(&self.overlay))
    }

    /// Waits until other nodes have stopped sending new connections to a task that `update` took out of
    /// service. Call this before sending the stop signal. Returns the ports on which proxies may still have requests.
    pub(crate) async fn wait_for_departure(&self, task: &TaskId) -> BTreeSet<u16> {
        let Some(mut departure) = locked(&self.departures).remove(task) else {
            return BTreeSet::new();
        };
        let _closed = departure.confirmed.changed().await;
        departure.routed_ports
    }

    pub(crate) fn routed_services(&self) -> watch::Receiver<RoutedServices> {
        self.routed.clone()
    }

    /// Lets containers connect to the ports of this node's proxy.
    pub(crate) async fn set_proxy_ports(&self, ports: Option<[u16; 2]>) {
        self.change_and_apply(|translation| translation.set_proxy_ports(ports))
            .await;
    }

    /// Sets the ports on which visitors reach the routes.
    pub(crate) async fn set_visited_ports(&self, ports: BTreeSet<u16>) {
        self.change_and_apply(|translation| translation.set_visited_ports(ports))
            .await;
    }

    /// Sets whether new connections to a floating address wait, because it is about to move.
    pub(crate) async fn set_moving(&self, address: IpAddr, is_moving: bool) {
        self.change_and_apply(|translation| translation.set_moving(address, is_moving))
            .await;
    }

    /// Returns whether containers see some node's host at this address.
    pub(crate) fn is_host_address(&self, address: IpAddr) -> bool {
        node_side::is_host_address(&self.state().source().pools, address)
    }

    /// Returns the addresses of the clients behind the nodes that are down. Nobody closes their connections.
    pub(crate) async fn lost_clients(&self) -> BTreeSet<IpAddr> {
        let down = self.state().tables().others.down.clone();
        if down.is_empty() {
            BTreeSet::new()
        } else {
            self.overlay.clients_through(down).await
        }
    }

    /// Stops sending new connections to these local tasks, which are about to be stopped.
    pub(crate) async fn withdraw(&self, tasks: &[TaskId]) {
        let drain = |translation: &mut Translation| {
            let mut changed = false;
            for task in tasks {
                if translation.local_state(task).is_none() {
                    changed |= translation.set_local_state(task, Some(LocalState::Draining));
                }
            }
            changed
        };
        self.change_and_apply(drain).await;
    }

    /// Returns a task that this node restarted to load balancing, by clearing its `LocalState`.
    pub(crate) async fn restore(&self, task: &TaskId) {
        self.change_and_apply(|translation| translation.set_local_state(task, None))
            .await;
    }

    /// Forgets a task that is no longer assigned to this node.
    pub(crate) fn forget(&self, task: &TaskId) {
        locked(&self.departures).remove(task);
        locked(&self.attaching).remove(task);
        let mut translation = self.state();
        if translation.set_local_state(task, None) {
            // Count the change but do not wake `apply_changes`. It is applied along with the next one.
            self.changes.send_if_modified(|changes| {
                *changes += 1;
                false
            });
        }
    }

    /// Creates the network interfaces and DNS names of a task's container.
    pub(crate) async fn attach(
        &self,
        task: &AssignedTask,
        container: &ContainerId,
        namespace: PathBuf,
    ) -> Result<(), AttachFailure> {
        let endpoint = endpoint(&self.state(), task, container, namespace)?;
        self.change_and_apply(|translation| {
            let is_restart = translation.local_state(&task.id) == Some(LocalState::Gone);
            is_restart && translation.set_local_state(&task.id, Some(LocalState::Restarted))
        })
        .await;
        let mut call = self.attach_call(&task.id, &endpoint);
        match tokio::time::timeout(ATTACH_TIMEOUT, &mut call).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(error @ (AttachError::Gone { .. } | AttachError::Kernel { .. }))) => {
                Err(AttachFailure::Refused(Failure::new(error_chain(&error))))
            }
            Ok(Err(error @ (AttachError::Names { .. } | AttachError::Closed))) => {
                Err(AttachFailure::NotReady(error_chain(&error)))
            }
            Err(_timeout) => {
                locked(&self.attaching).insert(task.id.clone(), (endpoint, call));
                Err(AttachFailure::NotReady(format!(
                    "it did not answer within {ATTACH_TIMEOUT:?}: {}",
                    self.overlay.delay()
                )))
            }
        }
    }

    /// Returns the task's unfinished call for this endpoint, or a new one.
    fn attach_call(&self, task: &TaskId, endpoint: &Endpoint) -> AttachCall {
        match locked(&self.attaching).remove(task) {
            Some((earlier, call)) if earlier == *endpoint => call,
            _ => {
                let overlay = Arc::clone(&self.overlay);
                let endpoint = endpoint.clone();
                Box::pin(async move { overlay.attach(endpoint).await })
            }
        }
    }

    /// Detaches a container that has exited or is about to be removed. Its address leaves this node's tables
    /// immediately.
    pub(crate) async fn detach(&self, task: &TaskId, container: &ContainerId) {
        locked(&self.attaching).remove(task);
        self.change_and_apply(|translation| translation.set_local_state(task, Some(LocalState::Gone)))
            .await;
        let Ok(id) = container.as_str().parse::<EndpointId>() else {
            return;
        };
        match tokio::time::timeout(APPLY_TIMEOUT, self.overlay.detach(id)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                tracing::warn!(%task, error = %error_chain(&error), "cannot detach an exited container from the network");
            }
            Err(_timeout) => {
                tracing::warn!(%task, why = self.overlay.delay(), "detaching timed out; the network will remove the exited container later");
            }
        }
    }

    async fn change_and_apply(&self, change: impl FnOnce(&mut Translation) -> bool) {
        let target = {
            let mut translation = self.state();
            if !change(&mut translation) {
                return;
            }
            self.changes.send_modify(|changes| *changes += 1);
            *self.changes.borrow()
        };
        wait_until_applied(self.applied.clone(), target, &*self.overlay).await;
    }

    fn state(&self) -> MutexGuard<'_, Translation> {
        locked(&self.translation)
    }
}

/// Waits, with a timeout, until the change with the number `target` has been applied.
async fn wait_until_applied(mut applied: watch::Receiver<u64>, target: u64, overlay: &dyn Overlay) {
    let reached = applied.wait_for(|changes| *changes >= target);
    if tokio::time::timeout(APPLY_TIMEOUT, reached).await.is_err() {
        tracing::warn!(
            why = overlay.delay(),
            "new network tables are not applied yet; continuing"
        );
    }
}

fn locked<T>(value: &Mutex<T>) -> MutexGuard<'_, T> {
    // Ignoring a poisoned lock is safe: every update leaves the state consistent.
    value.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Applies every table change, whether or not a caller still waits for it. Changes that arrive during an
/// apply are batched.
async fn apply_changes(
    overlay: Weak<dyn Overlay>,
    translation: Arc<Mutex<Translation>>,
    mut changes: watch::Receiver<u64>,
    applied: watch::Sender<u64>,
    routed: watch::Sender<RoutedServices>,
) {
    while changes.changed().await.is_ok() {
        let Some(overlay) = overlay.upgrade() else {
            return;
        };
        let (tables, services, latest) = {
            // The counter changes only under this lock, so it matches the tables.
            let translation = locked(&translation);
            (
                translation.tables(),
                translation.routed_services(),
                *changes.borrow_and_update(),
            )
        };
        if let Err(error) = overlay.apply(tables).await {
            // The overlay keeps the tables and retries on its own.
            tracing::warn!(error = %error_chain(&error), "new network tables were only partly applied");
        }
        routed.send_if_modified(|current| std::mem::replace(current, services) != *current);
        applied.send_replace(latest);
    }
}

/// Returns the container's Docker-style links, as a map from alias to target name. The managers accept only
/// valid DNS names, so parsing drops none.
fn link_aliases(task: &AssignedTask) -> BTreeMap<Name, Name> {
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
    let refused = |error: &dyn std::error::Error| AttachFailure::Refused(Failure::new(error_chain(error)));
    if task.attachments.is_empty() && has_links(task) {
        let message = "the managers assigned this task no address; update the service to replace the task";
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
            first: translation.first_names((&task.id, &task.service), &task.attachments),
            last: translation.last_names(&task.service, &task.attachments),
            links: link_aliases(task),
        },
        // Standalone containers reach each other in the default network, as on Docker's bridge.
        peer_network: if task.own { translation.ingress() } else { None },
    })
}

#[cfg(test)]
mod tests;
