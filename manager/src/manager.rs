//! A running manager, started and stopped by `shoald`.
//!
//! The caller owns the TCP listener, the local socket and signal handling. `start` restores the log, begins
//! serving and returns. The manager then runs until it is shut down or its disk or log fails.

mod mount;
mod open;
#[cfg(test)]
mod tests;

use open::OpenedMember;
pub(crate) use open::{open, own_identity};

use crate::{
    access::AccessGuard,
    audit::{AuditLog, AuditMember},
    authority::{CertificateAuthority, RootRotator},
    bootstrap::{self, BootstrapConfig, BootstrapError, BootstrappedCluster},
    dedicated::DedicatedRuntime,
    driver::{self, DriverConfig, DriverExit, DriverHandle},
    images::{CopyTargets, ImageFinder, ImageReplicator, retain_project_files},
    leader::{
        acme::Renewals,
        alerts::AlertSender,
        backup::{self, ClusterBackups, ImageCollector},
        floating::AddressKeeper,
        membership::{Announcer, Discovery, MembershipReconciler},
        supervise,
        volumes::VolumeRunner,
    },
    resolver::ImageResolver,
    routing::{LeaderRouter, NodeRouter, RelayReceiver, Router},
    server::{self, Connection},
    services::{control::ManagerInfo, dispatcher::sync_roster},
    storage::{ClusterKey, StorageError},
    streams::{PeerManagers, StreamBroker},
    transport::{ManagerAddresses, Outbox, RAFT_PROTOCOL, Transport},
};
use mount::{ServiceDeps, build_services, guard_with_dashboard};
use shoal_api::{
    call::Managers,
    identity::{Credentials, IdentityError, JoinToken, LiveCredentials, server_config},
};
use shoal_core::model::{ClusterId, IdGen, NodeId};
use shoal_dashboard::Dashboard;
use shoal_data_protocol::DataProgram;
use shoal_machine::{CorePlanning, MachineConfig, ProtobufCodec, ReadError};
use std::{io, path::PathBuf, sync::Arc, time::Duration};
use tokio::{
    net::TcpListener,
    sync::watch,
    task::{JoinHandle, JoinSet},
    time::{sleep, timeout},
};
use tokio_stream::{Stream, StreamExt as _, wrappers::ReceiverStream};
use tokio_util::sync::CancellationToken;
use tonic::{service::Routes, transport::Server};

/// How long in-progress calls may continue after shutdown begins. Streams end immediately.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);

/// Maximum number of HTTP/2 streams per connection: a node's session plus the log and exec streams that it
/// opens at the manager's request.
const MAX_STREAMS_PER_CONNECTION: u32 = 1024;

/// An idle connection is pinged after this time, and dropped if no response arrives within the same time.
const KEEP_ALIVE: Duration = Duration::from_secs(10);

/// The polling interval while waiting for a state that contains a cluster.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The configuration of a manager, validated by the caller.
#[derive(Clone, Debug)]
pub struct ManagerConfig {
    /// `<state>/raft`.
    pub dir: PathBuf,
    /// The node's credentials. Their key unwraps the keys in the data directory.
    pub credentials: Credentials,
    /// The credentials presented on connections. They are replaced on renewal.
    pub live: Arc<LiveCredentials>,
    /// The `host:port` advertised to other managers; empty to keep the stored address.
    pub address: String,
    /// Manager addresses (`host:port`) to which a joining manager announces itself. Afterwards the store
    /// provides the addresses.
    pub managers: Vec<String>,
    /// The version of `shoald`.
    pub version: String,
    /// The kernel release, as in `uname -r`.
    pub kernel: String,
    /// Whether this is the cluster of `shoal dev up`.
    pub is_development: bool,
    pub data_program: DataProgram,
}

/// The reason why a manager did not start. Nothing is left running.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error("expected a manager certificate, found {found}")]
    NotAManager { found: String },
    #[error("cannot {action} {path}")]
    Io {
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("{path} is not a valid member file: {reason}")]
    BadMemberFile { path: PathBuf, reason: String },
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

impl StartError {
    /// Returns whether the manager's files are damaged, so that only the other managers or a backup have its state.
    pub fn is_damage(&self) -> bool {
        matches!(
            self.storage(),
            Some(StorageError::Damaged { .. } | StorageError::Foreign { .. })
        ) || matches!(self, Self::BadMemberFile { .. })
    }

    /// Returns whether the disk or its contents are at fault, rather than the installation.
    pub fn is_disk_fault(&self) -> bool {
        self.is_damage()
            || self
                .storage()
                .is_some_and(|it| !matches!(it, StorageError::TooNew { .. } | StorageError::InUse { .. }))
    }

    fn storage(&self) -> Option<&StorageError> {
        match self {
            Self::Storage(error) | Self::Driver(driver::StartError::Storage(error)) => Some(error),
            _ => None,
        }
    }
}

/// A running manager.
#[derive(Debug)]
pub struct Manager {
    components: Components,
    routes: Routes,
    dashboard: Dashboard,
    guard: Arc<AccessGuard>,
    shutdown: CancellationToken,
    problem: watch::Receiver<Option<String>>,
    server: JoinHandle<Result<(), tonic::transport::Error>>,
    driver: JoinHandle<DriverExit>,
    /// Background tasks that follow the state and talk to other managers. They are aborted on drop.
    tasks: JoinSet<()>,
}

/// Components shared across the manager. All are cheap to clone.
#[derive(Clone, Debug)]
struct Components {
    cluster: ClusterId,
    raft_id: u64,
    handle: DriverHandle,
    managers: Managers,
    addresses: ManagerAddresses,
    discovery: Discovery,
    membership: MembershipReconciler,
    broker: StreamBroker,
    nodes: NodeRouter,
    copy_targets: CopyTargets,
    volumes: VolumeRunner,
    /// Cancelled at shutdown to end sessions and watches.
    streams_shutdown: CancellationToken,
    /// Cancelled after leadership has been handed over, to end the streams from other managers.
    peers_shutdown: CancellationToken,
}

impl Manager {
    /// Bootstraps a new cluster. See the `bootstrap` module.
    pub async fn bootstrap(config: BootstrapConfig) -> Result<BootstrappedCluster, BootstrapError> {
        Box::pin(bootstrap::bootstrap(config)).await
    }

    /// Restores the manager from its directory and serves on `listener`, and wherever the caller mounts
    /// `local_routes`, until `shutdown` is cancelled.
    pub async fn start(
        config: ManagerConfig,
        listener: TcpListener,
        resolver: Arc<dyn ImageResolver>,
        shutdown: CancellationToken,
    ) -> Result<Self, StartError> {
        let (cluster, node) = own_identity(&config.credentials)?;
        let opened = open_blocking(&config, &cluster).await?;
        let tls = (server_config(&config.live)?, Arc::clone(&config.live));
        let managers = Managers::new(config.managers.clone(), &config.live, &cluster)?;
        let key_digest = config.credentials.key_digest()?;
        let raft_id = opened.member.raft_id;
        let outbox = Outbox::default();
        let raft_thread = DedicatedRuntime::for_raft("shoald-raft").map_err(driver::StartError::Thread)?;
        let workers = DedicatedRuntime::like_current("shoald-workers").map_err(driver::StartError::Thread)?;
        let (handle, driver) = driver::start(DriverConfig {
            machine: MachineConfig::new(raft_id, rand::random(), IdGen::new(rand::random())),
            first_voters: opened.member.first_voters(),
            codec: || Box::new(ProtobufCodec),
            planning: Box::new(CorePlanning::new()),
            storage: opened.storage,
            outbox: outbox.clone(),
            workers: workers.handle().clone(),
        })?;
        let components = Components::new((cluster, raft_id), &node, handle, managers, &shutdown);
        let audit = components.audit_log(&config, &node)?;
        let backups = components.backups(&config, opened.cluster_key, &resolver);
        let backup_schedule = backups.clone().run_schedule();
        components.discovery.set_candidates(config.managers);
        let (roster, roster_rx) = watch::channel(());
        let deps = ServiceDeps {
            authority: backups.authority.clone(),
            backups,
            resolver: Arc::clone(&resolver),
            facts: ManagerInfo {
                node: node.clone(),
                version: config.version,
                kernel: config.kernel,
                is_development: config.is_development,
            },
            roster: roster_rx,
            audit: audit.clone(),
        };
        let announcer = components.announcer(node.clone(), config.address, key_digest);
        let problem = announcer.problem.subscribe();
        let guard = AccessGuard::new(components.cluster.clone(), components.handle.clone());
        let guard = Arc::new(guard.with_audit(audit));
        let routes = build_services(&components, &guard, deps);
        let (routes, dashboard) = guard_with_dashboard(&components, &guard, routes);
        let incoming = server::accept(listener, tls, Arc::clone(&guard), shutdown.child_token());
        let server = spawn_servers(&routes, incoming.others, incoming.workers, workers, &shutdown);
        let mut tasks = components.spawn_tasks(roster, announcer, resolver);
        let raft = exchange_raft(
            components.transport(),
            outbox,
            routes.clone(),
            incoming.raft,
            shutdown.clone(),
        );
        tasks.spawn(raft_thread.run(raft));
        tasks.spawn(backup_schedule);
        tasks.spawn(supervise(&components.handle, Renewals(components.handle.clone())));
        Ok(Self {
            components,
            routes,
            dashboard,
            guard,
            shutdown,
            problem,
            server,
            driver,
            tasks,
        })
    }

    /// Returns all services for the local socket, whose users are administrators. Mount them on tonic's Unix
    /// stream, whose connect info the access guard reads.
    pub fn local_routes(&self) -> Routes {
        self.routes.clone()
    }

    /// Serves the dashboard to this node's proxy on a Unix socket, whenever the cluster has a dashboard host.
    pub fn serve_dashboard(&mut self, socket: PathBuf) {
        let dashboard = self.dashboard.clone();
        let handle = self.handle().clone();
        self.tasks
            .spawn(crate::dashboard::serve_proxy(dashboard, handle, socket));
    }

    pub fn handle(&self) -> &DriverHandle {
        &self.components.handle
    }

    pub fn discovery(&self) -> &Discovery {
        &self.components.discovery
    }

    /// Returns whether there is a leader and the local state contains a cluster.
    pub fn is_serving(&self) -> bool {
        let leader = *self.components.handle.leader().borrow();
        leader.leader.is_some() && self.components.handle.view().cluster().is_some()
    }

    /// Waits until there is a leader and this manager has all earlier writes. Returns false if the manager
    /// stops first.
    pub async fn wait_until_serving(&self) -> bool {
        loop {
            match self.components.handle.read_index().await {
                Ok(view) if view.cluster().is_some() => return true,
                Err(ReadError::Stopping) => return false,
                Ok(_) | Err(ReadError::NoLeader | ReadError::Busy { .. }) => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Returns a receiver for the error that keeps this manager from announcing itself to the cluster, if
    /// any.
    pub fn problem(&self) -> watch::Receiver<Option<String>> {
        self.problem.clone()
    }

    /// Returns the current worker and manager join tokens.
    pub fn tokens(&self) -> Option<(JoinToken, JoinToken)> {
        let view = self.components.handle.view();
        let status = &view.cluster()?.status;
        let token = |secret: &str| JoinToken::new(&status.root_certificate, secret).ok();
        Some((
            token(&status.join_tokens.worker)?,
            token(&status.join_tokens.manager)?,
        ))
    }

    /// Waits until the manager exits, after `shutdown` or on a fatal error.
    ///
    /// In-progress calls are completed, streams are asked to reconnect and leadership is handed over before
    /// the log is closed.
    pub async fn wait(mut self) -> DriverExit {
        let mut failure = None;
        let early = loop {
            tokio::select! {
                () = self.shutdown.cancelled() => break None,
                exit = &mut self.driver => break Some(exit),
                // Without one of its tasks, the manager would only appear to work.
                Some(ended) = self.tasks.join_next() => if let Err(error) = ended {
                    failure = Some(error);
                    break None;
                },
            }
        };
        self.shutdown.cancel();
        let exit = match early {
            Some(exit) => exit,
            None => {
                // Keep the streams from other managers open: the handover needs them.
                if timeout(DRAIN_TIMEOUT, self.guard.wait_idle()).await.is_err() {
                    tracing::debug!("some calls were still in progress at shutdown");
                }
                self.components.handle.stop().await;
                (&mut self.driver).await
            }
        };
        if let Ok(DriverExit::Storage(error)) = &exit {
            crate::leader::alerts::report_storage_failure(
                &self.components.handle.view(),
                &shoal_core::error_chain(error),
            )
            .await;
        }
        self.components.peers_shutdown.cancel();
        self.components.nodes.close_idle();
        if timeout(DRAIN_TIMEOUT, &mut self.server).await.is_err() {
            tracing::debug!("aborting calls that did not finish");
            self.server.abort();
        }
        self.tasks.shutdown().await;
        match failure.map_or(exit, Err) {
            Ok(exit) => exit,
            Err(panic) => std::panic::resume_unwind(panic.into_panic()),
        }
    }
}

/// Opens the data directory on a blocking thread, since it syncs and may replay a log.
async fn open_blocking(config: &ManagerConfig, cluster: &ClusterId) -> Result<OpenedMember, StartError> {
    let dir = config.dir.clone();
    let credentials = config.credentials.clone();
    let cluster = cluster.clone();
    match tokio::task::spawn_blocking(move || open(&dir, &credentials, &cluster)).await {
        Ok(opened) => opened,
        Err(panic) => std::panic::resume_unwind(panic.into_panic()),
    }
}

async fn serve(
    routes: Routes,
    connections: impl Stream<Item = io::Result<Connection>>,
    shutdown: CancellationToken,
) -> Result<(), tonic::transport::Error> {
    Server::builder()
        .max_concurrent_streams(Some(MAX_STREAMS_PER_CONNECTION))
        .http2_keepalive_interval(Some(KEEP_ALIVE))
        .http2_keepalive_timeout(Some(KEEP_ALIVE))
        .add_routes(routes)
        .serve_with_incoming_shutdown(connections, shutdown.cancelled_owned())
        .await
}

/// Serves the workers' connections on `runtime`, and the others on the current one. Both end with the task.
fn spawn_servers(
    routes: &Routes,
    others: ReceiverStream<Connection>,
    workers: ReceiverStream<Connection>,
    runtime: DedicatedRuntime,
    shutdown: &CancellationToken,
) -> JoinHandle<Result<(), tonic::transport::Error>> {
    let others = serve(routes.clone(), others.map(Ok), shutdown.clone());
    let workers = runtime.run(serve(routes.clone(), moved(workers), shutdown.clone()));
    tokio::spawn(async { tokio::try_join!(others, workers).map(drop) })
}

/// Moves each connection to the runtime that polls the stream.
fn moved(connections: impl Stream<Item = Connection>) -> impl Stream<Item = io::Result<Connection>> {
    connections.filter_map(|connection| {
        let log_error = |error: &io::Error| tracing::warn!(%error, "cannot serve a node's connection");
        let connection = connection.move_to_current_runtime();
        connection.inspect_err(log_error).ok().map(Ok)
    })
}

/// Sends and receives the messages between managers until dropped.
async fn exchange_raft(
    transport: Transport,
    outbox: Outbox,
    routes: Routes,
    connections: impl Stream<Item = Connection>,
    shutdown: CancellationToken,
) {
    let ((), _served) = tokio::join!(transport.run(outbox), serve(routes, moved(connections), shutdown));
}

impl Components {
    fn new(
        (cluster, raft_id): (ClusterId, u64),
        node: &NodeId,
        handle: DriverHandle,
        managers: Managers,
        shutdown: &CancellationToken,
    ) -> Self {
        let addresses = ManagerAddresses::default();
        let others = PeerManagers::new(raft_id, &handle, &managers, &addresses);
        let broker = StreamBroker::new(IdGen::new(rand::random())).with_others(others);
        Self {
            cluster,
            raft_id,
            discovery: Discovery::new(raft_id, addresses.clone(), Vec::new()),
            membership: MembershipReconciler::new(handle.clone()),
            nodes: NodeRouter::new(node.clone(), handle.clone(), broker.clone()),
            copy_targets: CopyTargets::default(),
            volumes: VolumeRunner::new(handle.clone(), broker.clone()),
            broker,
            handle,
            managers,
            addresses,
            streams_shutdown: shutdown.child_token(),
            peers_shutdown: CancellationToken::new(),
        }
    }

    /// Starts the audit log. Its directory is beside Raft's, so that it outlasts a demotion.
    fn audit_log(&self, config: &ManagerConfig, node: &NodeId) -> Result<AuditLog, driver::StartError> {
        let member = AuditMember {
            node: node.clone(),
            raft_id: self.raft_id,
            handle: self.handle.clone(),
            managers: self.managers.clone(),
            addresses: self.addresses.clone(),
        };
        let dir = config.dir.with_file_name("audit").join(self.cluster.as_str());
        AuditLog::start(dir, member).map_err(driver::StartError::Thread)
    }

    fn spawn_tasks(
        &self,
        roster: watch::Sender<()>,
        announcer: Announcer,
        resolver: Arc<dyn ImageResolver>,
    ) -> JoinSet<()> {
        let mut tasks = JoinSet::new();
        tasks.spawn(supervise(&self.handle, self.membership.clone()));
        tasks.spawn(
            self.discovery
                .clone()
                .run(self.handle.clone(), self.managers.clone()),
        );
        tasks.spawn(sync_roster(self.handle.clone(), roster));
        tasks.spawn(supervise(&self.handle, AlertSender(self.handle.clone())));
        tasks.spawn(supervise(
            &self.handle,
            AddressKeeper {
                handle: self.handle.clone(),
                nodes: self.nodes.clone(),
            },
        ));
        tasks.spawn(announcer.run());
        tasks.spawn(supervise(&self.handle, RootRotator(self.handle.clone())));
        tasks.spawn(supervise(&self.handle, self.volumes.clone()));
        tasks.spawn(supervise(
            &self.handle,
            crate::leader::ordered::OrderedChanges(self.handle.clone()),
        ));
        let replicator = ImageReplicator {
            handle: self.handle.clone(),
            nodes: self.nodes.clone(),
            finder: ImageFinder::new(self.handle.clone(), self.nodes.clone()),
            resolver,
            targets: self.copy_targets.clone(),
        };
        tasks.spawn(supervise(&self.handle, replicator));
        tasks.spawn(retain_project_files(self.handle.clone(), self.nodes.clone()));
        tasks
    }

    fn backups(
        &self,
        config: &ManagerConfig,
        key: ClusterKey,
        resolver: &Arc<dyn ImageResolver>,
    ) -> ClusterBackups {
        let finder = ImageFinder::new(self.handle.clone(), self.nodes.clone());
        ClusterBackups {
            handle: self.handle.clone(),
            authority: CertificateAuthority::new(self.handle.clone(), key, Arc::clone(&config.live)),
            images: ImageCollector::new(finder, self.nodes.clone(), Arc::clone(resolver)),
            program: config.data_program.clone(),
            node: self.nodes.own().clone(),
            staging_root: backup::staging_root(&config.dir),
            store_lock: Arc::default(),
        }
    }

    fn transport(&self) -> Transport {
        Transport {
            cluster: self.cluster.clone(),
            raft_id: self.raft_id,
            handle: self.handle.clone(),
            managers: self.managers.offering(RAFT_PROTOCOL),
            addresses: self.addresses.clone(),
        }
    }

    fn router(&self, guard: &Arc<AccessGuard>, services: Routes) -> Router {
        let relay = RelayReceiver {
            services,
            guard: Arc::clone(guard),
            stopping: self.streams_shutdown.clone(),
            stopped: self.peers_shutdown.clone(),
        };
        let handle = self.handle.clone();
        let addresses = self.addresses.clone();
        let leader = LeaderRouter::new(
            self.raft_id,
            handle.clone(),
            self.managers.clone(),
            addresses.clone(),
        );
        Router::new(handle, addresses, (leader, self.nodes.clone()), relay)
    }

    /// Creates the task that registers this manager's address in the store. This manager uses its configured
    /// address at once, before the store has it.
    fn announcer(&self, node: NodeId, address: String, key_digest: [u8; 32]) -> Announcer {
        self.addresses.update_from_store(&self.handle.view());
        if !address.is_empty() {
            self.addresses.set_own(self.raft_id, address);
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
