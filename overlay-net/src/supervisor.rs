//! Applies each network update to both the kernel (through the engine) and `shoal-net`, keeping them in step.
//!
//! An async task that processes all queued commands as one batch and handles events from `shoal-net` between
//! batches. Order matters: ports are bound before the kernel forwards them, and DNS records are served only
//! after their targets exist.

mod activity;
mod batch;
mod leaving;
mod unreachable;

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Weak};
use std::time::Instant;

use tokio::sync::{mpsc, oneshot, watch};

pub(crate) use self::activity::Activity;
use self::activity::Component;
use self::batch::CommandBatch;
use self::leaving::LeavingBackends;
use crate::desired::{Desired, Endpoint, EndpointId, Tables};
use crate::engine::{self, ApplyError, AttachError, EngineThread, KernelError, NetStatus};
use crate::message::DnsClient;
use crate::namespace::NamespaceId;
use crate::nodes::{Nodes, PathMtus, sleep_until};
use crate::process::{Process, without_ports};

/// Capacity of the command queue and maximum size of a batch. Callers wait when the queue is full.
pub(crate) const QUEUE_CAPACITY: usize = 256;

/// A request to the supervisor.
#[derive(Debug)]
pub(crate) enum Command {
    /// Applies new tables.
    Apply(Arc<Tables>, oneshot::Sender<Result<(), ApplyError>>),
    /// Attaches an endpoint.
    Attach(Box<Endpoint>, oneshot::Sender<Result<(), AttachError>>),
    /// Detaches an endpoint.
    Detach(EndpointId, oneshot::Sender<Result<(), KernelError>>),
}

/// The state of the supervisor task.
#[derive(Debug)]
pub(crate) struct NetSupervisor {
    process: Process,
    /// Weak, so that the engine stops when the last `Net` handle is dropped.
    engine: Weak<EngineThread>,
    /// The tables as received from the caller.
    received: Arc<Tables>,
    leaving: LeavingBackends,
    /// The paths that the probes have found blocked, by node address and UDP port.
    blocked: BTreeSet<SocketAddr>,
    /// `received`, with leaving and unreachable backends marked as draining.
    tables: Arc<Tables>,
    /// The measured path MTUs to other nodes.
    path_mtus: watch::Receiver<PathMtus>,
    status_tx: watch::Sender<NetStatus>,
    activity: Activity,
}

impl NetSupervisor {
    /// Brings `shoal-net` to the desired state, then calls `start` to start the engine, which configures the
    /// kernel. `shoal-net` comes first, so that an already running one loses no DNS records in between.
    pub(crate) async fn open<E>(
        mut process: Process,
        desired: Desired,
        path_mtus: watch::Receiver<PathMtus>,
        start: impl AsyncFnOnce(Desired) -> Result<EngineThread, E>,
    ) -> Result<(Self, Arc<EngineThread>), E> {
        let tables = Arc::clone(&desired.tables);
        for (id, endpoint) in &desired.endpoints {
            if let Some(client) = dns_client(endpoint) {
                process.add(id.clone(), client);
            }
        }
        // A failure is reported in the status and retried.
        drop(process.serve(&tables).await);
        let kernel_state = Desired {
            tables: without_ports(&tables, &process.taken()),
            endpoints: desired.endpoints,
        };
        let engine = Arc::new(start(kernel_state).await?);
        let supervisor = Self {
            process,
            engine: Arc::downgrade(&engine),
            received: Arc::clone(&tables),
            leaving: LeavingBackends::default(),
            blocked: BTreeSet::new(),
            tables,
            path_mtus,
            status_tx: engine.status_tx.clone(),
            activity: Activity::default(),
        };
        supervisor.publish_status();
        Ok((supervisor, engine))
    }

    /// Returns a handle that shows what the supervisor is waiting for.
    pub(crate) fn activity(&self) -> Activity {
        self.activity.clone()
    }

    /// Runs until the command queue is closed. Passes each applied network state on to `nodes`. `leaving`
    /// delivers the backends that other nodes are about to stop.
    pub(crate) async fn run(
        mut self,
        mut queue: mpsc::Receiver<Command>,
        mut leaving: mpsc::Receiver<Vec<IpAddr>>,
        nodes: Weak<Nodes>,
    ) {
        let mut commands = Vec::new();
        let mut status = self.status_tx.subscribe();
        loop {
            tokio::select! {
                biased;
                count = queue.recv_many(&mut commands, QUEUE_CAPACITY) => {
                    if count == 0 {
                        return;
                    }
                    self.process_batch(CommandBatch::from_commands(commands.drain(..)), &nodes).await;
                }
                Some(mut addresses) = leaving.recv() => {
                    // Apply all queued notices at once.
                    addresses.extend(std::iter::from_fn(|| leaving.try_recv().ok()).take(QUEUE_CAPACITY).flatten());
                    if self.leaving.add(&addresses, &self.received, Instant::now()) {
                        tracing::info!(?addresses, "network tables are behind; draining backends at their node's request");
                        self.reapply(&nodes).await;
                    }
                }
                () = sleep_until(self.leaving.next_deadline()) => self.reapply(&nodes).await,
                Ok(()) = status.changed() => {
                    let blocked = status.borrow_and_update().unreachable.keys().copied().collect();
                    if std::mem::replace(&mut self.blocked, blocked) != self.blocked {
                        self.reapply(&nodes).await;
                    }
                }
                Ok(()) = self.path_mtus.changed() => {
                    if let Err(error) = self.apply_to_kernel().await {
                        tracing::error!(%error, "cannot apply new path MTUs");
                    }
                }
                event = self.process.wait() => {
                    let busy = self.activity.begin(Component::Process);
                    let changed = self.process.handle_event(event).await;
                    drop(busy);
                    if changed && let Err(error) = self.apply_to_kernel().await {
                        tracing::error!(%error, "cannot update forwarding after a change in port availability");
                    }
                }
            }
            self.publish_status();
        }
    }

    /// Processes one batch. A reply that cannot be sent is ignored, because its caller has stopped waiting.
    async fn process_batch(&mut self, mut batch: CommandBatch, nodes: &Weak<Nodes>) {
        if let Some((tables, replies)) = batch.tables.take() {
            let applied = self.apply(tables, nodes).await;
            for reply in replies {
                drop(reply.send(applied.clone()));
            }
        }
        if !batch.detached.is_empty() {
            let (ids, replies): (Vec<_>, Vec<_>) = std::mem::take(&mut batch.detached).into_iter().unzip();
            let detached = self.detach(ids).await;
            for reply in replies {
                drop(reply.send(detached.clone()));
            }
        }
        let (endpoints, replies): (Vec<_>, Vec<_>) = batch.take_attached().into_iter().unzip();
        if !endpoints.is_empty() {
            let ids: Vec<_> = endpoints.iter().map(|endpoint| endpoint.id.clone()).collect();
            let failures = self.attach(endpoints).await;
            for (id, reply) in ids.iter().zip(replies) {
                drop(reply.send(failures.get(id).cloned().map_or(Ok(()), Err)));
            }
        }
    }

    /// Reapplies the tables after the set of leaving or unreachable backends changed.
    async fn reapply(&mut self, nodes: &Weak<Nodes>) {
        if let Err(error) = self.apply(Arc::clone(&self.received), nodes).await {
            tracing::warn!(%error, "cannot fully drain backends of other nodes");
        }
    }

    async fn apply(&mut self, tables: Arc<Tables>, nodes: &Weak<Nodes>) -> Result<(), ApplyError> {
        let applied = self.tables.revision;
        if tables.revision < applied {
            let given = tables.revision;
            return Err(ApplyError::Stale { given, applied });
        }
        self.tables = unreachable::skip(&self.leaving.apply_to(&tables, Instant::now()), &self.blocked);
        self.received = tables;
        {
            let _busy = self.activity.begin(Component::Process);
            // Ignore a failure here: `set_names` below fails the same way and reports it.
            drop(self.process.set_ports(&self.tables).await);
        }
        let kernel_result = self.apply_to_kernel().await;
        let _busy = self.activity.begin(Component::Process);
        let dns_result = self.process.set_names(&self.tables).await;
        kernel_result?;
        if let Some(nodes) = nodes.upgrade() {
            nodes.set_applied(Arc::clone(&self.tables));
        }
        dns_result
            .map(|_failures| ())
            .map_err(|reason| ApplyError::Names { reason })
    }

    /// Applies the tables in the kernel, omitting ports that another program has bound.
    async fn apply_to_kernel(&mut self) -> Result<(), ApplyError> {
        let mut tables = without_ports(&self.tables, &self.process.taken());
        let path_mtus = self.path_mtus.borrow_and_update().clone();
        if path_mtus != tables.others.path_mtus {
            Arc::make_mut(&mut tables).others.path_mtus = path_mtus;
        }
        let response = self
            .call_engine(|reply| engine::Command::Apply(tables, reply))
            .await;
        response.unwrap_or(Err(ApplyError::Closed))
    }

    /// Sets up links and DNS for endpoints. Returns those that failed.
    async fn attach(&mut self, endpoints: Vec<Endpoint>) -> BTreeMap<EndpointId, AttachError> {
        let clients: BTreeMap<_, _> = endpoints
            .iter()
            .map(|endpoint| (endpoint.id.clone(), dns_client(endpoint)))
            .collect();
        let response = self
            .call_engine(|reply| engine::Command::Attach(endpoints, reply))
            .await;
        let Some(mut failures) = response else {
            return clients.into_keys().map(|id| (id, AttachError::Closed)).collect();
        };
        let mut linked = Vec::new();
        for (id, client) in clients {
            if failures.contains_key(&id) {
                continue;
            }
            if let Some(client) = client {
                self.process.add(id.clone(), client);
                linked.push(id);
            } else {
                let reason = "the container has exited".to_owned();
                failures.insert(id.clone(), AttachError::Gone { id, reason });
            }
        }
        let _busy = self.activity.begin(Component::Process);
        let synced = self.process.sync().await;
        for id in linked {
            let reason = match &synced {
                Ok(dns_failures) => dns_failures.get(&id).cloned(),
                Err(reason) => Some(reason.clone()),
            };
            if let Some(reason) = reason {
                failures.insert(id.clone(), AttachError::Names { id, reason });
            }
        }
        failures
    }

    /// Detaches endpoints. `shoal-net` goes first, because its sockets keep the namespaces and their links
    /// alive.
    async fn detach(&mut self, ids: Vec<EndpointId>) -> Result<(), KernelError> {
        let known = ids.iter().filter(|id| self.process.remove(id)).count();
        if known > 0 {
            let _busy = self.activity.begin(Component::Process);
            drop(self.process.sync().await);
        }
        let response = self
            .call_engine(|reply| engine::Command::Detach(ids, reply))
            .await;
        response.unwrap_or_else(|| Err(KernelError::closed()))
    }

    async fn call_engine<T>(&self, command: impl FnOnce(oneshot::Sender<T>) -> engine::Command) -> Option<T> {
        let _busy = self.activity.begin(Component::Kernel);
        let (reply, response) = oneshot::channel();
        let sent = self.engine.upgrade()?.send(command(reply)).await;
        if !sent {
            return None;
        }
        response.await.ok()
    }

    fn publish_status(&self) {
        let state = self.process.state();
        let taken = self.process.taken();
        self.status_tx
            .send_if_modified(|status| status.update_process(state, taken, self.process.dns_failures()));
    }
}

/// Returns the DNS client description of an endpoint, or `None` if its namespace is gone.
fn dns_client(endpoint: &Endpoint) -> Option<DnsClient> {
    let own = endpoint.attachments.iter().map(|attachment| &attachment.network);
    Some(DnsClient {
        namespace: endpoint.namespace.clone(),
        id: NamespaceId::from_path(&endpoint.namespace).ok()?,
        networks: endpoint
            .resolver
            .first
            .iter()
            .chain(own)
            .chain(&endpoint.resolver.last)
            .cloned()
            .collect(),
        addresses: endpoint
            .attachments
            .iter()
            .flat_map(|attachment| attachment.addresses.iter())
            .collect(),
        links: endpoint.resolver.links.clone(),
        servers: endpoint.resolver.servers.clone(),
        port: None,
    })
}
