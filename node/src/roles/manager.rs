//! The manager of this node: started in its folder, watched, stopped.
//!
//! Called by `keeper` and at the daemon's start. The folder of a manager that is none any more is moved aside.

use super::RolesError;
use crate::address;
use crate::config::NodeConfig;
use crate::files::make_dir;
use crate::gate::Door;
use crate::identity::{Identity, Membership};
use crate::location::{Configured, Location};
use crate::resolver::NodeResolver;
use shoal_agent_runtime::Runtime;
use shoal_api::identity::{JoinToken, LiveCredentials};
use shoal_manager::StopReason;
use shoal_manager::driver::{Ended, Handle};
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

/// A manager on its own leads at once, others take an election. One that has no majority goes on waiting beside the rest.
const SERVING_PATIENCE: Duration = Duration::from_secs(3);
/// Before a failed manager is started again: at first, and at most. One that ran for longer starts counting anew.
const FIRST_PAUSE: Duration = Duration::from_secs(1);
const LONGEST_PAUSE: Duration = Duration::from_secs(60);

/// An election takes less.
const STRANDED: Duration = Duration::from_secs(3);

/// A bound listener and where it is.
pub(super) type Bound = (TcpListener, SocketAddr);

/// What a manager needs of its node.
#[derive(Clone, Debug)]
pub(super) struct ManagerSite {
    pub(super) config: Arc<NodeConfig>,
    pub(super) runtime: Runtime,
    pub(super) door: watch::Sender<Door>,
}

/// Where the manager of a node stands.
#[derive(Clone, Debug)]
pub(super) enum ManagerState<T> {
    /// There is none.
    None,
    Running(T),
    Failed(Failure),
}

#[derive(Clone, Debug)]
pub(super) struct Failure {
    pub(super) reason: String,
    /// In a row.
    failures: u32,
    pub(super) again_at: Instant,
    /// The others removed the member that it was. It does not come back: the next manager here is another one.
    pub(super) removed: bool,
}

#[derive(Debug)]
pub(super) struct RunningManager {
    pub(super) view: ManagerView,
    /// For workers and for managers; empty until there is a leader.
    pub(super) tokens: (String, String),
    /// In a row, before it was started.
    pub(super) failures: u32,
    since: Instant,
    shutdown: CancellationToken,
    ended: JoinHandle<Ended>,
}

/// Why a manager does not run.
#[derive(Debug)]
pub(super) struct End {
    reason: String,
    kind: EndKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EndKind {
    Failure,
    /// The cluster's managers took it out of their number: this node hears of its new role in a moment.
    Demoted,
    /// The cluster was recovered without it: it must not serve what it has. This node hears of its new role from the
    /// managers that there are.
    Superseded,
}

impl<E: std::error::Error> From<&E> for End {
    fn from(error: &E) -> Self {
        Self {
            reason: crate::chain(error),
            kind: EndKind::Failure,
        }
    }
}

impl End {
    /// Why one did not start.
    pub(super) fn of_start(error: &RolesError) -> Self {
        let kind = match error {
            RolesError::Ended(ended) => EndKind::of(ended),
            _ => EndKind::Failure,
        };
        Self {
            kind,
            ..Self::from(error)
        }
    }

    /// Does the cluster go on without this manager? The node's worker hears what the node is there.
    pub(super) fn is_left_out(&self) -> bool {
        self.kind != EndKind::Failure
    }
}

impl EndKind {
    fn of(ended: &Ended) -> Self {
        match ended {
            Ended::Stopped(StopReason::Removed) => Self::Demoted,
            Ended::Stopped(StopReason::Superseded { .. }) => Self::Superseded,
            Ended::Stopped(_) | Ended::Storage(_) => Self::Failure,
        }
    }
}

/// A manager that runs, as the daemon sees it.
#[derive(Clone, Debug)]
pub(super) struct ManagerView {
    pub(super) listen: SocketAddr,
    pub(super) discovery: Discovery,
    handle: Handle,
    /// Why the cluster does not take it.
    problem: watch::Receiver<Option<String>>,
}

impl ManagerView {
    pub(super) fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Waits until this member has a state and has heard no leader for a while. The others may have removed it without its
    /// knowledge, and wait for another manager here if the node was promoted again.
    pub(super) async fn stranded(&self) {
        let mut leader = self.handle.leader();
        loop {
            if leader.wait_for(|now| now.leader.is_none()).await.is_err() {
                // Its end is told by itself.
                return std::future::pending().await;
            }
            let back = leader.wait_for(|now| now.leader.is_some());
            if timeout(STRANDED, back).await.is_err() && self.handle.view().cluster().is_some() {
                return;
            }
        }
    }

    /// Why it does not serve, if so.
    pub(super) fn problem(&self) -> Option<String> {
        let no_leader =
            || "the manager has no leader: a majority of the managers must run and reach each other";
        let serves = self.handle.leader().borrow().leader.is_some() && self.handle.view().cluster().is_some();
        let refused = self.problem.borrow().clone();
        refused.or_else(|| (!serves).then(no_leader).map(str::to_owned))
    }
}

impl ManagerState<RunningManager> {
    /// How often it has failed in a row.
    pub(super) fn failures(&self) -> u32 {
        match self {
            Self::Failed(failure) => failure.failures,
            Self::Running(manager) if manager.since.elapsed() < LONGEST_PAUSE => manager.failures,
            Self::Running(_) | Self::None => 0,
        }
    }
}

impl ManagerSite {
    /// The listener of a member's manager.
    pub(super) async fn listen(&self, membership: &Membership) -> Result<Bound, RolesError> {
        bind(Configured::now(membership, self.config.listen).listen).await
    }

    pub(super) async fn start(
        &self,
        identity: &Identity,
        live: &Arc<LiveCredentials>,
        location: &Location,
        (listener, listen): Bound,
    ) -> Result<RunningManager, RolesError> {
        let others = identity.membership.manager_addresses().into_iter();
        let config = ManagerConfig {
            folder: self.config.state("raft"),
            credentials: identity.credentials.clone(),
            live: Arc::clone(live),
            address: location.manager_address(listen),
            // Itself last: it can answer once it leads or knows who does.
            managers: others.chain([address::own(listen).to_string()]).collect(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            kernel: self.runtime.facts().kernel.clone(),
        };
        let shutdown = CancellationToken::new();
        let resolver = Arc::new(NodeResolver::new(self.runtime.images().clone()));
        let manager = Manager::start(config, listener, resolver, shutdown.clone()).await?;
        if timeout(SERVING_PATIENCE, manager.serving()).await == Ok(false) {
            return Err(RolesError::Ended(manager.ended().await));
        }
        self.door.send_replace(Door::Manager(manager.local_routes()));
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
            since: Instant::now(),
            shutdown,
            ended: tokio::spawn(manager.ended()),
        })
    }

    /// Notes that the manager ended or did not start, and when it is started again.
    pub(super) fn failed(&self, manager: &mut ManagerState<RunningManager>, end: End) {
        let End { reason, kind } = end;
        let failures = manager.failures() + 1;
        let pause = FIRST_PAUSE
            .saturating_mul(2_u32.saturating_pow(failures - 1))
            .min(LONGEST_PAUSE);
        let pause = match kind {
            EndKind::Failure | EndKind::Demoted => pause,
            EndKind::Superseded => LONGEST_PAUSE,
        };
        match kind {
            EndKind::Demoted => tracing::info!(reason, "the manager has ended"),
            EndKind::Superseded => tracing::warn!(reason, "the manager has ended"),
            EndKind::Failure => tracing::error!(
                reason,
                ?pause,
                "the manager has failed and is started again after a pause"
            ),
        }
        self.door.send_replace(Door::Failed(reason.clone()));
        *manager = ManagerState::Failed(Failure {
            reason,
            failures,
            again_at: Instant::now() + pause,
            removed: kind == EndKind::Demoted,
        });
    }

    /// Is there what a manager starts from? What was begun beside the folder is put in place by its start.
    pub(super) fn is_prepared(&self) -> bool {
        let folder = self.config.state("raft");
        !is_empty(&folder) || folder.with_extension("founding").exists()
    }

    /// Makes what the manager of a cluster that exists starts from.
    pub(super) async fn prepare(&self, identity: &Identity, cluster_key: Vec<u8>) -> Result<(), RolesError> {
        let (folder, credentials) = (self.config.state("raft"), identity.credentials.clone());
        let cluster = identity.membership.cluster.clone();
        let preparing = tokio::task::spawn_blocking(move || {
            prepare_joining(&folder, &cluster, &cluster_key, &credentials)
        });
        match preparing.await {
            Ok(prepared) => Ok(prepared.map(drop)?),
            Err(panic) => std::panic::resume_unwind(panic.into_panic()),
        }
    }

    /// Moves the folder of a manager that is none any more aside, where the next one replaces it.
    pub(super) fn retire(&self) -> io::Result<()> {
        let folder = self.config.state("raft");
        remove(&folder.with_extension("founding"))?;
        if is_empty(&folder) {
            return Ok(());
        }
        let aside = folder.with_extension("retired");
        remove(&aside)?;
        fs::rename(&folder, &aside)?;
        make_dir(&folder, 0o700).map_err(|error| error.source)
    }
}

fn is_empty(folder: &Path) -> bool {
    fs::read_dir(folder).map_or(true, |mut entries| entries.next().is_none())
}

/// Removes a folder, if there is one.
pub(super) fn remove(folder: &Path) -> io::Result<()> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

pub(super) async fn bind(address: SocketAddr) -> Result<Bound, RolesError> {
    let fail = |source| RolesError::Listen { address, source };
    let listener = TcpListener::bind(address).await.map_err(fail)?;
    let bound = listener.local_addr().map_err(fail)?;
    Ok((listener, bound))
}

impl RunningManager {
    /// Waits for its end and says the reason.
    pub(super) async fn ended(&mut self) -> End {
        match (&mut self.ended).await {
            Ok(ended) => End {
                kind: EndKind::of(&ended),
                ..End::from(&ended)
            },
            Err(_) => End {
                reason: "it panicked, as the daemon's log says".to_owned(),
                kind: EndKind::Failure,
            },
        }
    }

    /// Hands leadership over, answers what is under way, and closes the log.
    pub(super) async fn stop(mut self) {
        self.shutdown.cancel();
        let End { reason, .. } = self.ended().await;
        tracing::debug!(reason, "the manager has stopped");
    }
}
