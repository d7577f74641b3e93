//! The roles that this node plays: started when it is a member, or made one by `cluster init`, `cluster join` or `--dev`.
//!
//! Manager and worker are given nothing of each other but an address: the worker comes in through the
//! listener, with the node's certificate.

mod autolock;
mod certificates;
mod founding;
mod keeper;
mod leaving;
mod manager;
mod own;
mod reconnect;
mod start;

use crate::config::NodeConfig;
use crate::down::DownError;
use crate::gate::{Door, Gate, HINT_UNLOCK, LOCKED};
use crate::identity::{Identity, IdentityError, Membership};
use crate::joining::{JoinError, JoinSpec};
use crate::renewal::RenewalError;
pub(crate) use own::new_request_id;
pub(crate) use reconnect::Reconnect;
use shoal_agent_runtime::Runtime;
use shoal_api::convert::details_of;
use shoal_api::limits::MAX_MESSAGE_BYTES;
use shoal_api::v1::{bootstrap_server::BootstrapServer, local_server::LocalServer};
use shoal_core::model::{AddressPools, Availability, ClusterId, ClusterSpec, NodeId, NodeProblem, Role};
use shoal_manager::driver::{Ended, Handle};
use shoal_manager::recover::RecoverError;
use shoal_manager::{FoundError, PoolsAsked, StartError};
use shoal_overlay_net::{NetConfig, NetStatus};
use shoal_worker::WorkerError;
use shoal_worker::local::{LocalService, WorkerView};
use start::Running;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::UnixListener;
use tokio::sync::{Mutex, watch};
use tokio_stream::wrappers::UnixListenerStream;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;
use tonic::transport::Server;

/// A session opens within a second, and a manager has a vote once it has the whole state.
const JOIN_PATIENCE: Duration = Duration::from_secs(30);

/// How a cluster shall begin.
#[derive(Clone, Debug)]
pub(crate) struct InitSpec {
    pub cluster: ClusterSpec,
    pub listen: Option<SocketAddr>,
    pub advertise: Option<String>,
    pub data_path: Option<IpAddr>,
    pub availability: Availability,
    pub pools: PoolsAsked,
}

/// A cluster that has begun.
#[derive(Clone, Debug)]
pub(crate) struct Made {
    pub cluster: ClusterId,
    pub node: NodeId,
    pub worker_token: String,
    pub manager_token: String,
    pub pools: AddressPools,
}

/// How far the node is.
#[derive(Clone, Debug, Default)]
pub(crate) struct NodeStatus {
    pub membership: Option<Membership>,
    pub listen: Option<SocketAddr>,
    pub problems: Vec<String>,
    pub ready: bool,
    pub manager_serves: bool,
    /// It waits for the unlock key.
    pub locked: bool,
    /// What stands in the way of its containers; it takes part all the same.
    pub of_containers: Vec<NodeProblem>,
    /// The one that the worker is in session with, `host:port`.
    pub manager: Option<String>,
}

/// A role could not be started, or a cluster not made.
#[derive(Debug, thiserror::Error)]
pub enum RolesError {
    #[error("the address to advertise cannot be used")]
    Address(#[from] crate::interfaces::AddressError),
    #[error("this node already belongs to cluster {cluster}")]
    Member { cluster: ClusterId },
    #[error("this node is becoming a member of a cluster already")]
    Busy,
    #[error(transparent)]
    Join(#[from] JoinError),
    #[error(transparent)]
    Disk(#[from] IdentityError),
    #[error("making the cluster's identity")]
    Identity(#[from] shoal_api::identity::IdentityError),
    #[error("listening on {address}")]
    Listen {
        address: SocketAddr,
        #[source]
        source: std::io::Error,
    },
    #[error("making a cluster")]
    Found(#[from] FoundError),
    #[error("starting the manager")]
    Manager(#[from] StartError),
    #[error("the manager ended before it served: {0}")]
    Ended(Ended),
    #[error("starting the worker")]
    Worker(#[from] WorkerError),
    #[error("the cluster refused: {}", details_of(.0).message)]
    Refused(Box<tonic::Status>),
    #[error("this manager may not leave: {}", details_of(.0).message)]
    Kept(Box<tonic::Status>),
    #[error("this node is in no cluster")]
    NoMember,
    #[error("this node is not locked")]
    NotLocked,
    #[error("this manager is locked, so it cannot ask the cluster to demote it")]
    LeavingLocked,
    #[error("this node is a worker: its cluster is recovered on a manager")]
    NoManager,
    #[error(
        "the managers of the cluster did not let this one go: a majority of them must run and reach each other"
    )]
    NoLeader,
    #[error(transparent)]
    Renewal(#[from] RenewalError),
    #[error("recovering the cluster")]
    Recover(#[from] RecoverError),
    #[error(transparent)]
    Down(#[from] DownError),
    #[error("taking the network of this node's containers down")]
    Network(#[source] shoal_overlay_net::OpenError),
    #[error("removing what belonged to the cluster")]
    Remove(#[source] std::io::Error),
    #[error("this node has joined the cluster, but takes no part in it yet: {problems}")]
    Slow { problems: String },
}

impl RolesError {
    fn refused(status: tonic::Status) -> Self {
        Self::Refused(Box::new(status))
    }
}

/// See the module.
#[derive(Debug)]
pub(crate) struct Roles {
    config: Arc<NodeConfig>,
    runtime: Runtime,
    net: NetConfig,
    running: Mutex<Option<Running>>,
    door: watch::Sender<Door>,
    worker: watch::Sender<Option<WorkerView>>,
}

impl Roles {
    pub(crate) fn new(config: Arc<NodeConfig>, runtime: Runtime, net: NetConfig) -> Self {
        Self {
            config,
            runtime,
            net,
            running: Mutex::new(None),
            door: watch::Sender::default(),
            worker: watch::Sender::new(None),
        }
    }

    pub(crate) fn config(&self) -> &NodeConfig {
        &self.config
    }

    pub(crate) fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    /// How the network of this node's containers is; `None` before it is a member.
    pub(crate) fn network(&self) -> Option<NetStatus> {
        let worker = self.worker.borrow();
        worker.as_ref().map(|worker| worker.network_status())
    }

    /// The manager of this node, if one runs and no role is being started or ended.
    pub(crate) fn manager(&self) -> Option<Handle> {
        let running = self.running.try_lock().ok()?;
        running.as_ref()?.manager()
    }

    /// Starts what the identity on disk says; with `--dev` makes one if there is none.
    pub(crate) async fn take_up(self: &Arc<Self>) -> Result<(), RolesError> {
        match Identity::load(&self.config.state("node"), None) {
            Ok(Some(identity)) => {
                let mut running = self.running.lock().await;
                *running = Some(self.resume(identity).await?);
                return Ok(());
            }
            Err(IdentityError::Locked) => {
                tracing::warn!("this manager is locked: run `shoal cluster unlock`");
                self.door.send_replace(Door::Locked);
                return Ok(());
            }
            Err(error) => return Err(error.into()),
            Ok(None) => {}
        }
        if self.config.dev {
            let spec = InitSpec {
                cluster: ClusterSpec {
                    legacy_admins: false,
                    ..ClusterSpec::default()
                },
                listen: None,
                advertise: self.config.advertise.clone(),
                data_path: None,
                availability: Availability::Active,
                pools: PoolsAsked::default(),
            };
            self.init(spec).await?;
        }
        Ok(())
    }

    /// Starts the roles of an identity that was read from disk.
    async fn resume(&self, mut identity: Identity) -> Result<Running, RolesError> {
        self.follow_advertise_setting(&mut identity)?;
        let membership = &identity.membership;
        let listener = match membership.role {
            Role::Manager => match self.site().listen(membership).await {
                // Any user can occupy the port. The worker starts anyway, and the manager is retried.
                Err(RolesError::Listen { source, .. }) if source.kind() == std::io::ErrorKind::AddrInUse => {
                    None
                }
                bound => Some(bound?),
            },
            Role::Worker => None,
        };
        self.start(identity, listener).await
    }

    /// Makes a cluster with this node as its first manager.
    ///
    /// The cluster exists once the identity is written: a crash before leaves nothing that the next try minds.
    pub(crate) async fn init(self: &Arc<Self>, spec: InitSpec) -> Result<Made, RolesError> {
        let mut running = self.running.try_lock().or(Err(RolesError::Busy))?;
        self.refuse_member()?;
        let autolock = spec.cluster.autolock;
        let (identity, pools, listener) = self.found(spec).await?;
        let membership = identity.membership.clone();
        let started = self.start(identity, Some(listener)).await?;
        let (worker_token, manager_token) = started.tokens.clone();
        let started = running.insert(started);
        if autolock {
            started.sealed().await;
        }
        tracing::info!(cluster = %membership.cluster, node = %membership.node, "a cluster was made");
        Ok(Made {
            cluster: membership.cluster,
            node: membership.node,
            worker_token,
            manager_token,
            pools,
        })
    }

    /// Waits until the next command finds the node that made a cluster by its name. The cluster is there in any case, and
    /// `cluster info` says what holds the node up.
    pub(crate) async fn wait_until_listed(&self) {
        if let Some(running) = self.running.lock().await.as_ref() {
            let _late = tokio::time::timeout(JOIN_PATIENCE, running.taking_part(&self.door)).await;
        }
    }

    /// Makes this node a member of a cluster that exists; returns once it takes part.
    pub(crate) async fn join(self: &Arc<Self>, spec: JoinSpec) -> Result<Membership, RolesError> {
        let mut running = self.running.try_lock().or(Err(RolesError::Busy))?;
        self.refuse_member()?;
        let (identity, listener) = self.admit(spec).await?;
        let membership = identity.membership.clone();
        tracing::info!(cluster = %membership.cluster, node = %membership.node, role = ?membership.role, "joined a cluster");
        let started = running.insert(self.start(identity, listener).await?);
        let taking_part = tokio::time::timeout(JOIN_PATIENCE, started.taking_part(&self.door)).await;
        taking_part.map_err(|_late| RolesError::Slow {
            problems: started.status().problems.join("; "),
        })?;
        Ok(membership)
    }

    /// What is on disk counts: a member whose roles could not be started is one all the same.
    fn refuse_member(&self) -> Result<(), RolesError> {
        match Membership::load(&self.config.state("node"))? {
            None => Ok(()),
            Some(membership) => Err(RolesError::Member {
                cluster: membership.cluster,
            }),
        }
    }

    /// Serves the local socket until told to stop.
    pub(crate) fn serve_socket(
        &self,
        listener: UnixListener,
        bootstrap: crate::bootstrap::BootstrapService,
        stop: CancellationToken,
    ) -> impl Future<Output = Result<(), tonic::transport::Error>> + Send + 'static {
        let local = LocalService::new(self.runtime.clone(), self.worker.subscribe());
        let local = LocalServer::new(local)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        let mut own = Routes::builder();
        own.add_service(local)
            .add_service(BootstrapServer::new(bootstrap));
        let routes = Gate::new(own.routes(), self.door.subscribe()).routes();
        let incoming = UnixListenerStream::new(listener);
        async move {
            Server::builder()
                .add_routes(routes)
                .serve_with_incoming_shutdown(incoming, stop.cancelled_owned())
                .await
        }
    }

    /// How far the node is.
    pub(crate) async fn status(&self) -> NodeStatus {
        match self.running.lock().await.as_ref() {
            None if self.is_locked() => {
                let stored = Membership::load(&self.config.state("node")).ok().flatten();
                // The file has the role that the node joined with until its next change.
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

    /// Ends the roles, the worker first. Containers go on.
    pub(crate) async fn stop(&self) {
        if let Some(running) = self.running.lock().await.take() {
            running.stop().await;
        }
        self.door.send_replace(Door::Alone);
    }
}
