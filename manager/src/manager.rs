//! A running manager, as `shoald` starts and stops it.
//!
//! The caller owns the TCP listener, the local socket and the signals. Start restores the log, serves at
//! once, and returns; the manager then runs until it is told to stop or its disk or log gives out.

mod mount;
mod open;
#[cfg(test)]
mod tests;

use open::Opened;
pub(crate) use open::{open, own_identity};

use crate::{
    access::{Guard, guarded},
    authority::Authority,
    driver::{self, DriverConfig, Ended, Handle},
    found::{self, FoundConfig, FoundError, Founded},
    images::retain_project_files,
    membership::{Announcer, Discovery, Membership},
    resolver::ImageResolver,
    routing::{Leader, Nodes, Router, Taker},
    server::{self, Connection},
    services::{
        control::Facts,
        dispatcher::{Roster, keep_roster},
    },
    storage::StorageError,
    streams::{Broker, Others},
    transport::{Addresses, Outbox, Transport},
};
use mount::{Mounted, services};
use shoal_api::{
    call::Managers,
    identity::{Credentials, IdentityError, JoinToken, LiveCredentials, server_config},
};
use shoal_core::model::{ClusterId, IdGen, NodeId};
use shoal_machine::{CorePlanning, MachineConfig, ProtobufCodec, ReadError};
use std::{io, path::PathBuf, sync::Arc, time::Duration};
use tokio::{
    net::TcpListener,
    sync::watch,
    task::{JoinHandle, JoinSet},
    time::{sleep, timeout},
};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{service::Routes, transport::Server};

/// Calls that are still answered after the manager was told to stop. Streams end by themselves at once.
const DRAIN: Duration = Duration::from_secs(3);

/// Streams of one connection: a node's session and the log and exec streams that it dials back.
const STREAMS_PER_CONNECTION: u32 = 1024;

/// A silent connection is asked for a sign of life after this, and dropped if none comes for as long.
const KEEP_ALIVE: Duration = Duration::from_secs(10);

/// Between looks for a state that has a cluster.
const LOOK_AGAIN: Duration = Duration::from_millis(50);

/// What a manager is started with; validated by its maker.
#[derive(Clone, Debug)]
pub struct ManagerConfig {
    /// `<state>/raft`.
    pub folder: PathBuf,
    /// The node's own; their key unwraps the folder's keys.
    pub credentials: Credentials,
    /// The same, as connections show them: replaced by whoever renews them.
    pub live: Arc<LiveCredentials>,
    /// `host:port` at which other managers reach this one; empty if it is where it was.
    pub address: String,
    /// `host:port` of managers. One that joins announces itself to them; later the store says where they are.
    pub managers: Vec<String>,
    /// Of `shoald`.
    pub version: String,
    /// As `uname -r` has it.
    pub kernel: String,
}

/// Why a manager did not start. Nothing of it is left running.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("the node's certificate is no manager's: it is {found}")]
    NotAManager { found: String },
    #[error("cannot {action} {path}")]
    Io {
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{path} does not say which member of a cluster it belongs to: {reason}")]
    Member { path: PathBuf, reason: String },
    #[error("{path} belongs to cluster {found}, the node's certificate to {expected}")]
    OtherCluster {
        path: PathBuf,
        found: ClusterId,
        expected: ClusterId,
    },
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Driver(#[from] driver::StartError),
}

/// A manager that runs.
#[derive(Debug)]
pub struct Manager {
    parts: Parts,
    routes: Routes,
    guard: Arc<Guard>,
    shutdown: CancellationToken,
    problem: watch::Receiver<Option<String>>,
    server: JoinHandle<Result<(), tonic::transport::Error>>,
    driver: JoinHandle<Ended>,
    /// What follows the state and speaks to other managers; ends with this value.
    tasks: JoinSet<()>,
}

/// What most parts of a manager share; all of it is cheap to clone.
#[derive(Clone, Debug)]
struct Parts {
    cluster: ClusterId,
    raft_id: u64,
    handle: Handle,
    managers: Managers,
    addresses: Addresses,
    discovery: Discovery,
    membership: Membership,
    broker: Broker,
    nodes: Nodes,
    /// Ends sessions and watches, when the manager is told to stop.
    streaming: CancellationToken,
    /// Ends what other managers send, once this one has handed leadership over.
    members_gone: CancellationToken,
}

impl Manager {
    /// Founds a cluster: see `found`.
    pub async fn bootstrap(config: FoundConfig) -> Result<Founded, FoundError> {
        found::found(config).await
    }

    /// Restores the manager from its folder and serves on `listener`, and on whatever the caller mounts
    /// `local_routes` on, until `shutdown`.
    pub async fn start(
        config: ManagerConfig,
        listener: TcpListener,
        resolver: Arc<dyn ImageResolver>,
        shutdown: CancellationToken,
    ) -> Result<Self, StartError> {
        let (cluster, node) = own_identity(&config.credentials)?;
        let opened = open_beside(&config, &cluster).await?;
        let tls = server_config(&config.live)?;
        let managers = Managers::new(config.managers.clone(), &config.live, &cluster)?;
        let key_digest = config.credentials.key_digest()?;
        let raft_id = opened.member.raft_id;
        let outbox = Outbox::default();
        let (handle, driver) = driver::start(DriverConfig {
            machine: MachineConfig::new(raft_id, rand::random(), IdGen::new(rand::random())),
            first_voters: opened.member.first_voters(),
            codec: || Box::new(ProtobufCodec),
            planning: Box::new(CorePlanning::new()),
            storage: opened.storage,
            outbox: outbox.clone(),
        })?;
        let addresses = Addresses::default();
        let others = Others::new(raft_id, &handle, &managers, &addresses);
        let broker = Broker::new(IdGen::new(rand::random())).with_others(others);
        let parts = Parts {
            cluster,
            raft_id,
            discovery: Discovery::new(raft_id, addresses.clone(), config.managers),
            membership: Membership::new(handle.clone()),
            nodes: Nodes::new(node.clone(), handle.clone(), broker.clone()),
            broker,
            handle,
            managers,
            addresses,
            streaming: shutdown.child_token(),
            members_gone: CancellationToken::new(),
        };
        let (roster, seen) = watch::channel(Roster::default());
        let mounted = Mounted {
            authority: Authority::new(parts.handle.clone(), opened.cluster_key, Arc::clone(&config.live)),
            resolver,
            facts: Facts {
                node: node.clone(),
                version: config.version,
                kernel: config.kernel,
            },
            roster: seen,
        };
        let announcer = parts.announcer(node.clone(), config.address, key_digest);
        let problem = announcer.problem.subscribe();
        let guard = Arc::new(Guard::new(parts.cluster.clone(), parts.handle.clone()));
        let routes = services(&parts, &guard, mounted);
        let router = parts.router(&guard, routes.clone());
        let routes = guarded(routes, Arc::clone(&guard), router);
        let connections = server::accept(listener, tls, Arc::clone(&guard), shutdown.child_token());
        let server = serve(routes.clone(), connections, shutdown.clone());
        let mut tasks = parts.spawn_tasks(outbox, roster);
        tasks.spawn(announcer.run());
        tasks.spawn(retain_project_files(parts.handle.clone(), parts.nodes.clone()));
        Ok(Self {
            parts,
            routes,
            guard,
            shutdown,
            problem,
            server,
            driver,
            tasks,
        })
    }

    /// Every service of the manager, for the local socket: whoever can open it is an administrator. Mount
    /// it with tonic's own unix stream, whose connect info the guard reads.
    pub fn local_routes(&self) -> Routes {
        self.routes.clone()
    }

    pub fn handle(&self) -> &Handle {
        &self.parts.handle
    }

    pub fn discovery(&self) -> &Discovery {
        &self.parts.discovery
    }

    /// Is there a leader, and a cluster in the state here?
    pub fn is_serving(&self) -> bool {
        let leader = *self.parts.handle.leader().borrow();
        leader.leader.is_some() && self.parts.handle.view().cluster().is_some()
    }

    /// Waits until there is a leader and this manager has everything that was written before; false if it ended instead.
    pub async fn serving(&self) -> bool {
        loop {
            match self.parts.handle.read_index().await {
                Ok(view) if view.cluster().is_some() => return true,
                Err(ReadError::Stopping) => return false,
                Ok(_) | Err(ReadError::NoLeader | ReadError::Busy { .. }) => sleep(LOOK_AGAIN).await,
            }
        }
    }

    /// Why the cluster does not take this manager as a member, if so.
    pub fn problem(&self) -> watch::Receiver<Option<String>> {
        self.problem.clone()
    }

    /// The join tokens in force: a worker's and a manager's.
    pub fn tokens(&self) -> Option<(JoinToken, JoinToken)> {
        let view = self.parts.handle.view();
        let status = &view.cluster()?.status;
        let token = |secret: &str| JoinToken::new(&status.root_certificate, secret).ok();
        Some((
            token(&status.join_tokens.worker)?,
            token(&status.join_tokens.manager)?,
        ))
    }

    /// Waits for the end: after `shutdown`, or because the manager cannot go on. Calls under way are
    /// answered, streams are told to come back, leadership is handed over; only then is the log closed.
    pub async fn ended(mut self) -> Ended {
        let early = tokio::select! {
            () = self.shutdown.cancelled() => None,
            ended = &mut self.driver => Some(ended),
        };
        self.shutdown.cancel();
        let ended = match early {
            Some(ended) => ended,
            None => {
                // Other managers' streams stay: handing over needs them.
                if timeout(DRAIN, self.guard.idle()).await.is_err() {
                    tracing::debug!("some calls were not answered before the manager stopped");
                }
                self.parts.handle.stop().await;
                (&mut self.driver).await
            }
        };
        self.parts.members_gone.cancel();
        self.parts.nodes.close_idle();
        if timeout(DRAIN, &mut self.server).await.is_err() {
            tracing::debug!("calls that did not end were cut off");
            self.server.abort();
        }
        self.tasks.shutdown().await;
        match ended {
            Ok(ended) => ended,
            Err(panic) => std::panic::resume_unwind(panic.into_panic()),
        }
    }
}

/// Opening syncs and may replay a log: not on a thread that serves.
async fn open_beside(config: &ManagerConfig, cluster: &ClusterId) -> Result<Opened, StartError> {
    let (folder, credentials) = (config.folder.clone(), config.credentials.clone());
    let cluster = cluster.clone();
    match tokio::task::spawn_blocking(move || open(&folder, &credentials, &cluster)).await {
        Ok(opened) => opened,
        Err(panic) => std::panic::resume_unwind(panic.into_panic()),
    }
}

fn serve(
    routes: Routes,
    connections: ReceiverStream<io::Result<Connection>>,
    shutdown: CancellationToken,
) -> JoinHandle<Result<(), tonic::transport::Error>> {
    let serving = Server::builder()
        .max_concurrent_streams(Some(STREAMS_PER_CONNECTION))
        .http2_keepalive_interval(Some(KEEP_ALIVE))
        .http2_keepalive_timeout(Some(KEEP_ALIVE))
        .add_routes(routes)
        .serve_with_incoming_shutdown(connections, shutdown.cancelled_owned());
    tokio::spawn(serving)
}

impl Parts {
    fn spawn_tasks(&self, outbox: Outbox, roster: watch::Sender<Roster>) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        tasks.spawn(self.transport().run(outbox));
        tasks.spawn(self.membership.clone().run());
        tasks.spawn(
            self.discovery
                .clone()
                .run(self.handle.clone(), self.managers.clone()),
        );
        tasks.spawn(keep_roster(self.handle.clone(), roster));
        tasks
    }

    fn transport(&self) -> Transport {
        Transport {
            cluster: self.cluster.clone(),
            raft_id: self.raft_id,
            handle: self.handle.clone(),
            managers: self.managers.clone(),
            addresses: self.addresses.clone(),
        }
    }

    fn router(&self, guard: &Arc<Guard>, services: Routes) -> Router {
        let taker = Taker {
            services,
            guard: Arc::clone(guard),
            stopping: self.streaming.clone(),
            stopped: self.members_gone.clone(),
        };
        let (handle, addresses) = (self.handle.clone(), self.addresses.clone());
        let leader = Leader::new(
            self.raft_id,
            handle.clone(),
            self.managers.clone(),
            addresses.clone(),
        );
        Router::new(handle, addresses, (leader, self.nodes.clone()), taker)
    }

    /// Where this manager is counts from now on, before the store says it.
    fn announcer(&self, node: NodeId, address: String, key_digest: [u8; 32]) -> Announcer {
        self.addresses.store_says(&self.handle.view());
        if !address.is_empty() {
            self.addresses.own(self.raft_id, address);
        }
        Announcer {
            node,
            raft_id: self.raft_id,
            key_digest,
            handle: self.handle.clone(),
            managers: self.managers.clone(),
            addresses: self.addresses.clone(),
            problem: watch::Sender::new(None),
        }
    }
}
