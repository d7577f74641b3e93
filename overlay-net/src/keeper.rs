//! Keeps both halves of a node's network with the same tables: the kernel, by the engine, and `shoal-net`.
//!
//! A task of its own: it works off all waiting commands in one round, and handles what happens to the process in between.
//! Ports are held before the kernel leads to them, and names are answered after what they stand for is there.

mod activity;
mod leaving;
mod round;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Weak};
use std::time::Instant;

use tokio::sync::{mpsc, oneshot, watch};

pub(crate) use self::activity::Activity;
use self::activity::Part;
use self::leaving::Leaving;
use self::round::Round;
use crate::desired::{Desired, Endpoint, EndpointId, Tables};
use crate::engine::{self, ApplyError, AttachError, EngineThread, KernelError, NetStatus};
use crate::message::Asker;
use crate::namespace::NamespaceId;
use crate::nodes::{Narrow, Nodes, until};
use crate::process::{Process, without_ports};

/// A keeper that lags this far behind makes its callers wait. Also the most that a round takes.
pub(crate) const QUEUE: usize = 256;

/// What is asked for.
#[derive(Debug)]
pub(crate) enum Command {
    /// New tables.
    Apply(Arc<Tables>, oneshot::Sender<Result<(), ApplyError>>),
    /// An endpoint.
    Attach(Box<Endpoint>, oneshot::Sender<Result<(), AttachError>>),
    /// An endpoint less.
    Detach(EndpointId, oneshot::Sender<Result<(), KernelError>>),
}

/// What the task has.
#[derive(Debug)]
pub(crate) struct Keeper {
    process: Process,
    /// Goes with the handle of the network.
    engine: Weak<EngineThread>,
    /// As the caller gave them.
    given: Arc<Tables>,
    leaving: Leaving,
    /// Those that were given, but for who is leaving.
    tables: Arc<Tables>,
    /// What was found out of the ways to other nodes.
    narrow: watch::Receiver<Narrow>,
    tell: watch::Sender<NetStatus>,
    activity: Activity,
}

impl Keeper {
    /// Makes both halves what is desired: the process first, since one that is there already must not forget any name
    /// meanwhile, then the kernel by `start`.
    pub(crate) async fn open<E>(
        mut process: Process,
        desired: Desired,
        narrow: watch::Receiver<Narrow>,
        start: impl AsyncFnOnce(Desired) -> Result<EngineThread, E>,
    ) -> Result<(Self, Arc<EngineThread>), E> {
        let tables = Arc::clone(&desired.tables);
        for (id, endpoint) in &desired.endpoints {
            if let Some(asker) = asker(endpoint) {
                process.add(id.clone(), asker);
            }
        }
        // What does not serve yet is said by the status, and tried again.
        drop(process.serve(&tables).await);
        let leading = Desired {
            tables: without_ports(&tables, &process.taken()),
            endpoints: desired.endpoints,
        };
        let engine = Arc::new(start(leading).await?);
        let keeper = Self {
            process,
            engine: Arc::downgrade(&engine),
            given: Arc::clone(&tables),
            leaving: Leaving::default(),
            tables,
            narrow,
            tell: engine.tell.clone(),
            activity: Activity::default(),
        };
        keeper.tell();
        Ok((keeper, engine))
    }

    /// What it is doing, at any time.
    pub(crate) fn activity(&self) -> Activity {
        self.activity.clone()
    }

    /// Runs until nobody can ask for anything any more. Other nodes hear of tables once they are in force, and say which of
    /// their backends are `leaving`.
    pub(crate) async fn run(
        mut self,
        mut queue: mpsc::Receiver<Command>,
        mut leaving: mpsc::Receiver<Vec<IpAddr>>,
        nodes: Weak<Nodes>,
    ) {
        let mut commands = Vec::new();
        loop {
            tokio::select! {
                biased;
                count = queue.recv_many(&mut commands, QUEUE) => {
                    if count == 0 {
                        return;
                    }
                    self.work_off(Round::of(commands.drain(..)), &nodes).await;
                }
                Some(addresses) = leaving.recv() => {
                    if self.leaving.add(&addresses, &self.given, Instant::now()) {
                        tracing::info!(?addresses, "this node's tables are late; backends are drained on their node's word");
                        self.apply_again(&nodes).await;
                    }
                }
                () = until(self.leaving.next_deadline()) => self.apply_again(&nodes).await,
                Ok(()) = self.narrow.changed() => {
                    if let Err(error) = self.lead().await {
                        tracing::error!(%error, "packets to other nodes may be too long for their way");
                    }
                }
                said = self.process.wait() => {
                    let busy = self.activity.begin(Part::Process);
                    let changed = self.process.heard(said).await;
                    drop(busy);
                    if changed && let Err(error) = self.lead().await {
                        tracing::error!(%error, "ports that are free or taken now lead where they did before");
                    }
                }
            }
            self.tell();
        }
    }

    /// Whoever asked may have stopped waiting, so answers may be heard by nobody.
    async fn work_off(&mut self, mut round: Round, nodes: &Weak<Nodes>) {
        if let Some((tables, replies)) = round.tables.take() {
            let applied = self.apply(tables, nodes).await;
            for reply in replies {
                drop(reply.send(applied.clone()));
            }
        }
        if !round.detached.is_empty() {
            let (ids, replies): (Vec<_>, Vec<_>) = std::mem::take(&mut round.detached).into_iter().unzip();
            let detached = self.detach(ids).await;
            for reply in replies {
                drop(reply.send(detached.clone()));
            }
        }
        let (endpoints, replies): (Vec<_>, Vec<_>) = round.attached().into_iter().unzip();
        if !endpoints.is_empty() {
            let ids: Vec<_> = endpoints.iter().map(|endpoint| endpoint.id.clone()).collect();
            let failures = self.attach(endpoints).await;
            for (id, reply) in ids.iter().zip(replies) {
                drop(reply.send(failures.get(id).cloned().map_or(Ok(()), Err)));
            }
        }
    }

    /// After a change of who is leaving.
    async fn apply_again(&mut self, nodes: &Weak<Nodes>) {
        if let Err(error) = self.apply(Arc::clone(&self.given), nodes).await {
            tracing::warn!(%error, "what other nodes say of their backends is not wholly in force");
        }
    }

    async fn apply(&mut self, tables: Arc<Tables>, nodes: &Weak<Nodes>) -> Result<(), ApplyError> {
        let in_force = self.tables.revision;
        if tables.revision < in_force {
            let given = tables.revision;
            return Err(ApplyError::Stale { given, in_force });
        }
        self.tables = self.leaving.lay_over(&tables, Instant::now());
        self.given = tables;
        {
            let _busy = self.activity.begin(Part::Process);
            // When it fails here it fails below.
            drop(self.process.hold(&self.tables).await);
        }
        let led = self.lead().await;
        let _busy = self.activity.begin(Part::Process);
        let answered = self.process.answer(&self.tables).await;
        led?;
        if let Some(nodes) = nodes.upgrade() {
            nodes.in_force(Arc::clone(&self.tables));
        }
        answered
            .map(|_failures| ())
            .map_err(|why| ApplyError::Names { why })
    }

    /// The kernel gets the tables, but for ports that somebody else has.
    async fn lead(&mut self) -> Result<(), ApplyError> {
        let mut tables = without_ports(&self.tables, &self.process.taken());
        let narrow = self.narrow.borrow_and_update().clone();
        if narrow != tables.others.narrow {
            Arc::make_mut(&mut tables).others.narrow = narrow;
        }
        let asked = self.ask(|reply| engine::Command::Apply(tables, reply)).await;
        asked.unwrap_or(Err(ApplyError::Closed))
    }

    /// Gives endpoints their links and names; says which of them did not get these.
    async fn attach(&mut self, endpoints: Vec<Endpoint>) -> BTreeMap<EndpointId, AttachError> {
        let askers: BTreeMap<_, _> = endpoints
            .iter()
            .map(|endpoint| (endpoint.id.clone(), asker(endpoint)))
            .collect();
        let asked = self.ask(|reply| engine::Command::Attach(endpoints, reply)).await;
        let Some(mut failures) = asked else {
            return askers.into_keys().map(|id| (id, AttachError::Closed)).collect();
        };
        let mut linked = Vec::new();
        for (id, asker) in askers {
            if failures.contains_key(&id) {
                continue;
            }
            if let Some(asker) = asker {
                self.process.add(id.clone(), asker);
                linked.push(id);
            } else {
                let why = "it ended meanwhile".to_owned();
                failures.insert(id.clone(), AttachError::Gone { id, why });
            }
        }
        let _busy = self.activity.begin(Part::Process);
        let brought = self.process.bring().await;
        for id in linked {
            let why = match &brought {
                Ok(nameless) => nameless.get(&id).cloned(),
                Err(why) => Some(why.clone()),
            };
            if let Some(why) = why {
                failures.insert(id.clone(), AttachError::Names { id, why });
            }
        }
        failures
    }

    /// The process lets go of the namespaces first: its sockets keep them, and the links in them, alive.
    async fn detach(&mut self, ids: Vec<EndpointId>) -> Result<(), KernelError> {
        let known = ids.iter().filter(|id| self.process.remove(id)).count();
        if known > 0 {
            let _busy = self.activity.begin(Part::Process);
            drop(self.process.bring().await);
        }
        let asked = self.ask(|reply| engine::Command::Detach(ids, reply)).await;
        asked.unwrap_or_else(|| Err(KernelError::closed()))
    }

    async fn ask<T>(&self, command: impl FnOnce(oneshot::Sender<T>) -> engine::Command) -> Option<T> {
        let _busy = self.activity.begin(Part::Kernel);
        let (reply, answer) = oneshot::channel();
        let sent = self.engine.upgrade()?.send(command(reply)).await;
        if !sent {
            return None;
        }
        answer.await.ok()
    }

    fn tell(&self) {
        let (state, taken) = (self.process.state(), self.process.taken());
        self.tell
            .send_if_modified(|status| status.take_process(state, taken, self.process.nameless()));
    }
}

/// Who asks from an endpoint; none if it is gone.
fn asker(endpoint: &Endpoint) -> Option<Asker> {
    let own = endpoint.attachments.iter().map(|attachment| &attachment.network);
    Some(Asker {
        namespace: endpoint.namespace.clone(),
        id: NamespaceId::of(&endpoint.namespace).ok()?,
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
