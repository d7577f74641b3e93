//! Starts, monitors and stops this node's manager.
//!
//! Used by the `RoleManager` and at daemon startup. The directory of a former manager is moved aside.

use super::RolesError;
use crate::address;
use crate::config::NodeConfig;
use crate::files::make_dir;
use crate::identity::{Identity, Membership};
use crate::location::{ConfiguredAddresses, Location};
use crate::resolver::NodeResolver;
use crate::router::ManagerRoute;
use shoal_agent_runtime::Runtime;
use shoal_api::identity::{JoinToken, LiveCredentials};
use shoal_core::error_chain;
use shoal_manager::StopReason;
use shoal_manager::driver::{DriverExit, DriverHandle};
use shoal_manager::{Discovery, Manager, ManagerConfig, prepare_joining};
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

/// How long startup waits for the manager to serve. A sole manager leads at once; several need an election.
/// Without quorum, startup continues while the manager keeps waiting.
const SERVING_TIMEOUT: Duration = Duration::from_secs(3);
/// Initial and maximum backoff before restarting a failed manager. The backoff resets after the manager has
/// run for longer than the maximum.
const INITIAL_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(60);

/// How long a manager may be without a leader before it checks whether it was removed. Longer than an
/// election.
const LEADERLESS_TIMEOUT: Duration = Duration::from_secs(3);

/// A listener and its local address.
pub(super) type BoundListener = (TcpListener, SocketAddr);

/// The parts of the node that are needed to run a manager.
#[derive(Clone, Debug)]
pub(super) struct ManagerHost {
    pub(super) config: Arc<NodeConfig>,
    pub(super) runtime: Runtime,
    pub(super) route: watch::Sender<ManagerRoute>,
}

/// The state of the node's manager.
#[derive(Clone, Debug)]
pub(super) enum ManagerState<T> {
    None,
    Running(T),
    Failed(Failure),
}

#[derive(Clone, Debug)]
pub(super) struct Failure {
    pub(super) reason: String,
    /// Number of consecutive failures.
    failures: u32,
    pub(super) retry_at: Instant,
    /// Whether the other managers removed this Raft member. It cannot rejoin, so the next manager on this
    /// node is a new member.
    pub(super) removed: bool,
}

#[derive(Debug)]
pub(super) struct RunningManager {
    pub(super) view: ManagerView,
    /// Join tokens for workers and managers. Empty until there is a leader.
    pub(super) tokens: (String, String),
    /// Number of consecutive failures before this start.
    pub(super) failures: u32,
    started_at: Instant,
    shutdown: CancellationToken,
    ended: JoinHandle<DriverExit>,
}

/// The reason why a manager stopped or failed to start.
#[derive(Debug)]
pub(super) struct ManagerExit {
    reason: String,
    kind: ExitKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ExitKind {
    Failure,
    /// The cluster removed this manager from Raft. The node learns its new role shortly.
    Demoted,
    /// The cluster was recovered without this manager, or it is a clone, so it must not serve its state. The node
    /// learns its new role from the current managers.
    Superseded,
}

impl<E: std::error::Error> From<&E> for ManagerExit {
    fn from(error: &E) -> Self {
        Self {
            reason: error_chain(error),
            kind: ExitKind::Failure,
        }
    }
}

impl ManagerExit {
    /// Converts an error from starting the manager.
    pub(super) fn from_start_error(error: &RolesError) -> Self {
        let kind = match error {
            RolesError::Ended(ended) => ExitKind::from_ended(ended),
            RolesError::Cloned => ExitKind::Superseded,
            _ => ExitKind::Failure,
        };
        Self {
            kind,
            ..Self::from(error)
        }
    }

    /// Returns whether the manager stopped because the cluster removed it or was recovered without it. The
    /// worker then learns the node's new role from the other managers.
    pub(super) fn is_excluded(&self) -> bool {
        self.kind != ExitKind::Failure
    }
}

impl ExitKind {
    fn from_ended(ended: &DriverExit) -> Self {
        match ended {
            DriverExit::Stopped(StopReason::Removed) => Self::Demoted,
            DriverExit::Stopped(StopReason::Superseded { .. }) => Self::Superseded,
            DriverExit::Stopped(_) | DriverExit::Storage(_) => Self::Failure,
        }
    }
}

/// The daemon's handle on a running manager.
#[derive(Clone, Debug)]
pub(super) struct ManagerView {
    pub(super) listen: SocketAddr,
    pub(super) discovery: Discovery,
    handle: DriverHandle,
    /// The reason why the cluster rejects this manager.
    problem: watch::Receiver<Option<String>>,
}

impl ManagerView {
    pub(super) fn handle(&self) -> &DriverHandle {
        &self.handle
    }

    /// Waits until this manager has cluster state but has had no leader for `LEADERLESS_TIMEOUT`. That may
    /// mean that the other managers removed it without its knowledge. If the node was then promoted again,
    /// they are waiting for a new manager to start here.
    pub(super) async fn wait_until_leaderless(&self) {
        let mut leader = self.handle.leader();
        loop {
            if leader.wait_for(|now| now.leader.is_none()).await.is_err() {
                // The manager has stopped, which is reported separately.
                return std::future::pending().await;
            }
            let back = leader.wait_for(|now| now.leader.is_some());
            if timeout(LEADERLESS_TIMEOUT, back).await.is_err() && self.handle.view().cluster().is_some() {
                return;
            }
        }
    }

    /// Returns the reason why the manager is not serving, if any.
    pub(super) fn problem(&self) -> Option<String> {
        let no_leader =
            || "the manager has no leader: a majority of the managers must run and reach each other";
        let serves = self.handle.leader().borrow().leader.is_some() && self.handle.view().cluster().is_some();
        let refused = self.problem.borrow().clone();
        refused.or_else(|| (!serves).then(no_leader).map(str::to_owned))
    }
}

impl ManagerState<RunningManager> {
    /// Returns the number of consecutive failures.
    pub(super) fn failures(&self) -> u32 {
        match self {
            Self::Failed(failure) => failure.failures,
            Self::Running(manager) if manager.started_at.elapsed() < MAX_BACKOFF => manager.failures,
            Self::Running(_) | Self::None => 0,
        }
    }
}

impl ManagerHost {
    /// Binds the manager's listener.
    pub(super) async fn listen(&self, membership: &Membership) -> Result<BoundListener, RolesError> {
        bind(ConfiguredAddresses::current(membership, self.config.listen).listen).await
    }

    pub(super) async fn start(
        &self,
        identity: &Identity,
        live: &Arc<LiveCredentials>,
        location: &Location,
        (listener, listen): BoundListener,
    ) -> Result<RunningManager, RolesError> {
        let address = location.manager_address(listen);
        let peers = shoal_api::call::Peers::new(live, &identity.membership.cluster)?;
        self.check_not_cloned(&identity.membership, &peers, &address)
            .await?;
        let others = identity.membership.manager_addresses().into_iter();
        let config = ManagerConfig {
            dir: self.config.state("raft"),
            credentials: identity.credentials.clone(),
            live: Arc::clone(live),
            address,
            // List the local address last, because this manager can respond only once it knows the leader.
            managers: others
                .chain([address::local_address(listen).to_string()])
                .collect(),
            version: super::full_version(),
            kernel: self.runtime.facts().kernel.clone(),
            is_development: self.config.dev,
            data_program: self.config.programs.data.clone(),
        };
        let shutdown = CancellationToken::new();
        let resolver = Arc::new(NodeResolver::new(self.runtime.images().clone()));
        let mut manager = Manager::start(config, listener, resolver, shutdown.clone()).await?;
        manager.serve_dashboard(
            self.config
                .run_dir
                .join(shoal_core::routing::routes::DASHBOARD_SOCKET),
        );
        if timeout(SERVING_TIMEOUT, manager.wait_until_serving()).await == Ok(false) {
            return Err(RolesError::Ended(manager.wait().await));
        }
        self.route
            .send_replace(ManagerRoute::Manager(manager.local_routes()));
        let text = |token: JoinToken| token.to_string();
        let tokens = manager.tokens();
        let tokens = tokens.map(|(worker, manager)| (text(worker), text(manager)));
        Ok(RunningManager {
            view: ManagerView {
                listen,
                discovery: manager.discovery().clone(),
                handle: manager.handle().clone(),
                problem: manager.problem(),
            },
            tokens: tokens.unwrap_or_default(),
            failures: 0,
            started_at: Instant::now(),
            shutdown,
            ended: tokio::spawn(manager.wait()),
        })
    }

    /// Records that the manager stopped or failed to start, and schedules the restart.
    pub(super) fn record_exit(&self, manager: &mut ManagerState<RunningManager>, exit: ManagerExit) {
        let ManagerExit { reason, kind } = exit;
        let failures = manager.failures() + 1;
        let pause = INITIAL_BACKOFF
            .saturating_mul(2_u32.saturating_pow(failures - 1))
            .min(MAX_BACKOFF);
        let pause = match kind {
            ExitKind::Failure | ExitKind::Demoted => pause,
            ExitKind::Superseded => MAX_BACKOFF,
        };
        match kind {
            ExitKind::Demoted => tracing::info!(reason, "the manager has ended"),
            ExitKind::Superseded => tracing::warn!(reason, "the manager has ended"),
            ExitKind::Failure => tracing::error!(
                reason,
                ?pause,
                "the manager has failed and will be started again after a backoff"
            ),
        }
        self.route.send_replace(ManagerRoute::Failed(reason.clone()));
        *manager = ManagerState::Failed(Failure {
            reason,
            failures,
            retry_at: Instant::now() + pause,
            removed: kind == ExitKind::Demoted,
        });
    }

    /// Returns whether the manager has a data directory to start from. `raft.founding`, a staged directory,
    /// also counts, because startup moves it into place.
    pub(super) fn is_prepared(&self) -> bool {
        let dir = self.config.state("raft");
        !is_empty(&dir) || dir.with_extension("founding").exists()
    }

    /// Creates the directory of a manager that joins an existing cluster.
    pub(super) async fn prepare(&self, identity: &Identity, cluster_key: Vec<u8>) -> Result<(), RolesError> {
        let dir = self.config.state("raft");
        let credentials = identity.credentials.clone();
        let cluster = identity.membership.cluster.clone();
        let preparing =
            tokio::task::spawn_blocking(move || prepare_joining(&dir, &cluster, &cluster_key, &credentials));
        match preparing.await {
            Ok(prepared) => Ok(prepared.map(drop)?),
            Err(panic) => std::panic::resume_unwind(panic.into_panic()),
        }
    }

    /// Renames the data directory of a former manager to `raft.retired`, replacing an earlier one.
    pub(super) fn retire(&self) -> io::Result<()> {
        let dir = self.config.state("raft");
        remove_dir_if_exists(&dir.with_extension("founding"))?;
        if is_empty(&dir) {
            return Ok(());
        }
        let aside = dir.with_extension("retired");
        remove_dir_if_exists(&aside)?;
        fs::rename(&dir, &aside)?;
        make_dir(&dir, 0o700).map_err(|error| error.source)
    }
}

fn is_empty(dir: &Path) -> bool {
    fs::read_dir(dir).map_or(true, |mut entries| entries.next().is_none())
}

/// Removes a directory tree if it exists.
pub(super) fn remove_dir_if_exists(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

pub(super) async fn bind(address: SocketAddr) -> Result<BoundListener, RolesError> {
    let fail = |source| RolesError::Listen { address, source };
    let listener = TcpListener::bind(address).await.map_err(fail)?;
    let bound = listener.local_addr().map_err(fail)?;
    Ok((listener, bound))
}

impl RunningManager {
    /// Waits for the manager to stop and returns the reason.
    pub(super) async fn wait_for_exit(&mut self) -> ManagerExit {
        match (&mut self.ended).await {
            Ok(ended) => ManagerExit {
                kind: ExitKind::from_ended(&ended),
                ..ManagerExit::from(&ended)
            },
            Err(_) => ManagerExit {
                reason: "the manager panicked; see the daemon's log".to_owned(),
                kind: ExitKind::Failure,
            },
        }
    }

    /// Transfers leadership, completes requests in progress, and closes the log.
    pub(super) async fn stop(mut self) {
        self.shutdown.cancel();
        let ManagerExit { reason, .. } = self.wait_for_exit().await;
        tracing::debug!(reason, "the manager has stopped");
    }
}
