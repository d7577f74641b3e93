//! Runs the node's roles, manager and worker. They start with the daemon if the node is a cluster member, or
//! when it becomes one through `cluster init`, `cluster join` or `--dev`.
//!
//! The worker knows the local manager only by its address, and connects to its listener with the node's
//! certificate.

mod autolock;
mod certificates;
mod cloned;
mod container_cache;
mod enrollment;
mod implicit;
mod leaving;
mod local_manager;
mod manager;
mod reconnect;
mod rejoin;
mod repair;
mod restore;
mod role_manager;
mod start;
mod switch;
mod transfer;

use crate::config::NodeConfig;
use crate::down::DownError;
use crate::identity::{Identity, IdentityError, Membership};
use crate::joining::{JoinError, JoinSpec};
use crate::manager_link::ManagerLink;
use crate::renewal::RenewalError;
use crate::router::{HINT_UNLOCK, LOCKED, ManagerRoute, SocketRouter};
pub(crate) use leaving::{LeaveSpec, LeftContainers};
pub(crate) use local_manager::new_request_id;
pub(crate) use reconnect::Reconnect;
pub(crate) use restore::{BackupSource, RestoreSpec};
use shoal_agent_runtime::Runtime;
use shoal_api::convert::error_details;
use shoal_api::limits::MAX_MESSAGE_BYTES;
use shoal_api::v1::{bootstrap_server::BootstrapServer, local_server::LocalServer};
use shoal_core::model::{AddressPools, Availability, ClusterId, ClusterSpec, NodeId, NodeProblem, Role};
use shoal_manager::driver::{DriverExit, DriverHandle};
use shoal_manager::recover::RecoverError;
use shoal_manager::restore::RestoreError;
use shoal_manager::{BootstrapError, RequestedPools, StartError};
use shoal_overlay_net::{NetConfig, NetStatus};
use shoal_worker::WorkerError;
use shoal_worker::local::events::NodeEvents;
use shoal_worker::local::{LocalService, WorkerView};
use start::RunningRoles;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::net::UnixListener;
use tokio::sync::{Mutex, watch};
use tokio_stream::wrappers::UnixListenerStream;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::transport::Server;

/// How long to wait for a new member to become ready. A worker connects within a second, but a manager
/// becomes a Raft voter only after it has received the whole cluster state.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// The arguments of `cluster init`.
#[derive(Clone, Debug)]
pub(crate) struct InitSpec {
    pub cluster: ClusterSpec,
    pub listen: Option<SocketAddr>,
    pub advertise: Option<String>,
    pub data_path: Option<IpAddr>,
    pub availability: Availability,
    pub pools: RequestedPools,
}

impl InitSpec {
    /// Returns the arguments for an implicit cluster.
    pub(crate) fn implicit() -> Self {
        Self {
            cluster: ClusterSpec::implicit(),
            listen: Some(implicit::LISTEN),
            advertise: None,
            data_path: None,
            availability: Availability::Active,
            pools: RequestedPools::default(),
        }
    }
}

/// A newly created cluster.
#[derive(Clone, Debug)]
pub(crate) struct CreatedCluster {
    pub cluster: ClusterId,
    pub node: NodeId,
    pub worker_token: String,
    pub manager_token: String,
    pub pools: AddressPools,
}

/// The node's membership and readiness.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeStatus {
    pub membership: Option<Membership>,
    pub listen: Option<SocketAddr>,
    pub problems: Vec<String>,
    pub ready: bool,
    pub manager_serves: bool,
    /// Whether the node is waiting for the unlock key.
    pub locked: bool,
    pub implicit: bool,
    /// Problems that affect containers but not the node's participation in the cluster.
    pub container_problems: Vec<NodeProblem>,
    /// `host:port` of the manager that the worker has a session with.
    pub manager: Option<String>,
}

/// A failure to start a role or to change the node's membership.
#[derive(Debug, thiserror::Error)]
pub enum RolesError {
    #[error("the address to advertise cannot be used")]
    Address(#[from] crate::interfaces::AddressError),
    #[error(
        "a daemon without root cannot be part of a cluster with other nodes: install shoald.service on this machine instead"
    )]
    Rootless,
    #[error("this node already belongs to cluster {cluster}")]
    Member { cluster: ClusterId },
    #[error("this node is already joining or creating a cluster")]
    Busy,
    #[error("this machine is a clone of another node")]
    Cloned,
    #[error(transparent)]
    Join(#[from] JoinError),
    #[error(transparent)]
    Disk(#[from] IdentityError),
    #[error("creating the cluster's identity")]
    Identity(#[from] shoal_api::identity::IdentityError),
    #[error("listening on {address}")]
    Listen {
        address: SocketAddr,
        #[source]
        source: std::io::Error,
    },
    #[error("creating a cluster")]
    Bootstrap(#[from] BootstrapError),
    #[error("starting the manager")]
    Manager(#[from] StartError),
    #[error("the manager stopped before it was ready: {0}")]
    Ended(DriverExit),
    #[error("starting the worker")]
    Worker(#[from] WorkerError),
    #[error("the cluster refused: {}", error_details(.0).message)]
    Refused(Box<tonic::Status>),
    #[error("this manager may not leave: {}", error_details(.0).message)]
    LeaveRejected(Box<tonic::Status>),
    #[error("this node is in no cluster")]
    NoMember,
    #[error("this node is not locked")]
    NotLocked,
    #[error("this manager is locked, so it cannot ask the cluster to demote it")]
    LeavingLocked,
    #[error("this node is a worker: a cluster can only be recovered on a manager")]
    NoManager,
    #[error(
        "cannot demote this manager: a majority of the managers must be running and able to reach each \
         other"
    )]
    NoLeader,
    #[error(transparent)]
    Renewal(#[from] RenewalError),
    #[error("recovering the cluster")]
    Recover(#[from] RecoverError),
    #[error(transparent)]
    Down(#[from] DownError),
    #[error("removing this node's container network")]
    Network(#[source] shoal_overlay_net::OpenError),
    #[error("removing the cluster's data from this node")]
    Remove(#[source] std::io::Error),
    #[error("this node has joined the cluster but is not ready yet: {problems}")]
    NotReady { problems: String },
    #[error("this node's standalone containers and networks cannot be kept ({}): {reason}", names.join(", "))]
    NotKept { names: Vec<String>, reason: String },
    #[error("this node's single-node cluster has services, stacks, secrets or configs, which would be lost")]
    HasObjects,
    #[error("converting this node's cluster: {0}")]
    Convert(String),
    #[error(transparent)]
    Restore(#[from] RestoreError),
    #[error("cannot load image {image} from the backup: {reason}")]
    RestoreImage { image: String, reason: String },
    #[error("this node has a single-node cluster for its standalone containers")]
    Implicit,
    #[error("the manager at {address} belongs to a different cluster than this node, or has another root CA")]
    OtherCluster { address: String },
    #[error(
        "this node is a manager, and the cluster at that address was not restored after this node's state"
    )]
    NotRestored,
}

impl RolesError {
    fn refused(status: tonic::Status) -> Self {
        Self::Refused(Box::new(status))
    }
}

/// Starts, stops and reports on the node's manager and worker.
#[derive(Debug)]
pub(crate) struct Roles {
    config: Arc<NodeConfig>,
    runtime: Runtime,
    net: NetConfig,
    events: NodeEvents,
    start_reported: Arc<AtomicBool>,
    running: Mutex<Option<RunningRoles>>,
    route: watch::Sender<ManagerRoute>,
    link: watch::Sender<Option<ManagerLink>>,
    worker: watch::Sender<Option<WorkerView>>,
}

impl Roles {
    pub(crate) fn new(config: Arc<NodeConfig>, runtime: Runtime, net: NetConfig) -> Self {
        Self {
            events: NodeEvents::new(&runtime),
            start_reported: Arc::default(),
            config,
            runtime,
            net,
            running: Mutex::new(None),
            route: watch::Sender::default(),
            link: watch::Sender::new(None),
            worker: watch::Sender::new(None),
        }
    }

    pub(crate) fn config(&self) -> &NodeConfig {
        &self.config
    }

    pub(crate) fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    /// Returns the status of the node's container network, or `None` if the node is not a member.
    pub(crate) fn network(&self) -> Option<NetStatus> {
        let worker = self.worker.borrow();
        worker.as_ref().map(|worker| worker.network_status())
    }

    /// Returns the metrics of the node's routes in Prometheus's text format.
    pub(crate) async fn route_metrics(&self) -> String {
        let metrics = self
            .worker
            .borrow()
            .as_ref()
            .map(|worker| worker.proxy_metrics.clone());
        match metrics {
            Some(metrics) => metrics.text().await,
            None => String::new(),
        }
    }

    /// Returns the local manager, or `None` if there is none or the roles are starting or stopping.
    pub(crate) fn manager(&self) -> Option<DriverHandle> {
        let running = self.running.try_lock().ok()?;
        running.as_ref()?.manager()
    }

    /// Starts the roles of the identity on disk. If there is none, `--dev` creates a cluster.
    pub(crate) async fn start_from_disk(self: &Arc<Self>) -> Result<(), RolesError> {
        Box::pin(self.finish_interrupted_switch()).await?;
        self.clean_up_restore()?;
        match Identity::load(&self.config.state("node"), None) {
            Ok(Some(identity)) => {
                let mut running = self.running.lock().await;
                *running = Some(self.resume(identity).await?);
                return Ok(());
            }
            Err(IdentityError::Locked) => {
                tracing::warn!("this manager is locked: run `shoal cluster unlock`");
                self.route.send_replace(ManagerRoute::Locked);
                return Ok(());
            }
            Err(error) => return Err(error.into()),
            Ok(None) => {}
        }
        if self.config.dev {
            let spec = InitSpec {
                cluster: crate::rootless::with_route_ports(ClusterSpec::initial()),
                listen: None,
                advertise: self.config.advertise.clone(),
                data_path: None,
                availability: Availability::Active,
                pools: RequestedPools::default(),
            };
            Box::pin(self.init(spec)).await?;
        }
        Ok(())
    }

    /// Starts the roles of an identity that was read from disk.
    async fn resume(&self, mut identity: Identity) -> Result<RunningRoles, RolesError> {
        self.apply_advertise_setting(&mut identity)?;
        let membership = &identity.membership;
        let listener = match membership.role {
            Role::Manager => match self.manager_host().listen(membership).await {
                // The worker starts anyway, and the manager is retried.
                Err(RolesError::Listen { source, .. }) if crate::address::may_become_bindable(&source) => {
                    None
                }
                bound => Some(bound?),
            },
            Role::Worker => None,
        };
        match Box::pin(self.start(identity.clone(), listener)).await {
            // The role manager starts the manager again, and reports or repairs the fault.
            Err(RolesError::Manager(error)) if error.is_disk_fault() => {
                Box::pin(self.start(identity, None)).await
            }
            started => started,
        }
    }

    /// Creates a cluster with this node as its first manager. It takes the place of an implicit cluster.
    ///
    /// The cluster exists once the identity is written. A crash before that leaves nothing that would block a
    /// retry.
    pub(crate) async fn init(self: &Arc<Self>, spec: InitSpec) -> Result<CreatedCluster, RolesError> {
        let mut running = self.running.try_lock().or(Err(RolesError::Busy))?;
        let autolock = spec.cluster.autolock;
        let implicit = if spec.cluster.is_implicit {
            None
        } else {
            running.as_ref().and_then(RunningRoles::implicit_cluster)
        };
        let (identity, pools, listener) = match implicit {
            Some(view) => match running.as_ref() {
                Some(member) if implicit::can_convert(&view, &spec) => {
                    return self.convert(member, spec).await;
                }
                Some(_) | None => Box::pin(self.replace_implicit(&mut running, &view, spec)).await?,
            },
            None => {
                self.check_not_member()?;
                let created = Box::pin(self.bootstrap(spec, None)).await?;
                created.0.save(&self.config.state("node"))?;
                created
            }
        };
        let membership = identity.membership.clone();
        let started = self.start(identity, Some(listener)).await?;
        let (worker_token, manager_token) = started.tokens.clone();
        let started = running.insert(started);
        if autolock {
            started.wait_until_sealed().await;
        }
        tracing::info!(cluster = %membership.cluster, node = %membership.node, "created a cluster");
        Ok(CreatedCluster {
            cluster: membership.cluster,
            node: membership.node,
            worker_token,
            manager_token,
            pools,
        })
    }

    /// Waits, after `cluster init`, until the cluster lists this node with its host name, so that the user's
    /// next command can refer to it. A timeout is ignored: the cluster exists anyway, and `cluster info`
    /// shows what blocks the node.
    pub(crate) async fn wait_until_listed(&self) {
        if let Some(running) = self.running.lock().await.as_ref() {
            let _timeout = tokio::time::timeout(JOIN_TIMEOUT, running.wait_until_ready(&self.route)).await;
            running.wait_for_containers().await;
        }
    }

    /// Joins an existing cluster and waits until the node is ready.
    pub(crate) async fn join(self: &Arc<Self>, spec: JoinSpec) -> Result<Membership, RolesError> {
        if shoal_images::rootless::is_rootless() {
            return Err(RolesError::Rootless);
        }
        let mut running = self.running.try_lock().or(Err(RolesError::Busy))?;
        let (identity, listener) = match running.as_ref().and_then(RunningRoles::implicit_cluster) {
            Some(view) => Box::pin(self.join_from_implicit(&mut running, &view, spec)).await?,
            None => {
                self.check_not_member()?;
                let enrolled = self.enroll(spec).await?;
                enrolled.0.save(&self.config.state("node"))?;
                enrolled
            }
        };
        let membership = identity.membership.clone();
        tracing::info!(cluster = %membership.cluster, node = %membership.node, role = ?membership.role, "joined a cluster");
        let started = running.insert(self.start(identity, listener).await?);
        let ready = tokio::time::timeout(JOIN_TIMEOUT, started.wait_until_ready(&self.route)).await;
        ready.map_err(|_timeout| RolesError::NotReady {
            problems: started.status().problems.join("; "),
        })?;
        started.wait_for_containers().await;
        Ok(membership)
    }

    /// Fails if the node is a member according to the disk, even if its roles could not be started.
    fn check_not_member(&self) -> Result<(), RolesError> {
        match Membership::load(&self.config.state("node"))? {
            None => Ok(()),
            Some(membership) => Err(RolesError::Member {
                cluster: membership.cluster,
            }),
        }
    }

    /// Serves the local socket until `stop` is cancelled.
    pub(crate) fn serve_socket(
        &self,
        listener: UnixListener,
        bootstrap: crate::bootstrap::BootstrapService,
        stop: CancellationToken,
    ) -> impl Future<Output = Result<(), tonic::transport::Error>> + Send + 'static {
        let local = LocalService::new(self.runtime.clone(), self.worker.subscribe(), self.events.clone());
        let identity = self.config.state("node");
        let local = local.with_member_check(move || !matches!(Membership::load(&identity), Ok(None)));
        let local = LocalServer::new(local)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        let mut node_routes = Routes::builder();
        node_routes
            .add_service(local)
            .add_service(BootstrapServer::new(bootstrap));
        let routes = SocketRouter::new(
            node_routes.routes(),
            self.route.subscribe(),
            self.link.subscribe(),
        )
        .into_routes();
        let incoming = UnixListenerStream::new(listener);
        async move {
            Server::builder()
                .add_routes(routes)
                .serve_with_incoming_shutdown(incoming, stop.cancelled_owned())
                .await
        }
    }

    pub(crate) async fn status(&self) -> NodeStatus {
        match self.running.lock().await.as_ref() {
            None if self.is_locked() => {
                let stored = Membership::load(&self.config.state("node")).ok().flatten();
                // A locked node is always a manager, even if `node.json` still has the role that the node
                // joined with.
                let role = Role::Manager;
                NodeStatus {
                    membership: stored.map(|stored| Membership { role, ..stored }),
                    problems: vec![format!("{LOCKED}; {HINT_UNLOCK}")],
                    locked: true,
                    ..NodeStatus::default()
                }
            }
            None => NodeStatus::default(),
            Some(running) => running.status(),
        }
    }

    /// Stops the roles, the worker first. Containers keep running.
    pub(crate) async fn stop(&self) {
        if let Some(running) = self.running.lock().await.take() {
            running.stop().await;
        }
        self.route.send_replace(ManagerRoute::NoCluster);
        self.events.close();
    }
}

/// Returns this program's version, followed by `+` and its commit if that is known.
fn full_version() -> String {
    let version = concat!(env!("CARGO_PKG_VERSION"), "+", env!("SHOAL_COMMIT"));
    version.trim_end_matches('+').to_owned()
}
