//! The reconciliation loop that keeps the kernel in the desired state.
//!
//! It runs on its own thread because it enters other namespaces, and handles one command at a time. For a
//! requested change, it plans against its cached view of the kernel and executes the plan. If the kernel
//! reports an external change or rejects a request, it reads the kernel's state again and replans.

mod background;
mod destinations;
mod endpoints;
mod fast_path;
mod flush;
mod handshakes;
mod kernel;
mod keys;
mod mesh;
mod observe;
mod offline;
mod purge;
mod repair;
mod status;
mod thread;
mod verify;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub(crate) use handshakes::await_handshakes;
pub(crate) use offline::remove_backends;
pub(crate) use purge::purge;
pub use status::{Effect, HostRoute, MeshStatus, NamesState, NetStatus, Problem};
pub(crate) use status::{MAX_REASON_LEN, sanitize_line};
pub(crate) use thread::{Command, EngineThread};
pub use verify::Findings;

use self::fast_path::FastPath;
use self::flush::{ConntrackFlusher, FlushRequest};
use self::kernel::{ChangeError, Kernel};
use self::keys::KeyRotation;
use self::mesh::MeshMonitor;
use self::observe::Selection;
use self::watch::Watch;
use crate::desired::{Desired, EndpointId, Revision, Tables, Tag};
use crate::error_chain::error_chain;
use crate::namespace::Namespace;
use crate::observed::Observed;
use crate::plan::{Change, Scope, plan};
use crate::wireguard::MeshConfig;

/// Delay before retrying a reconciliation that failed or did not converge.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of consecutive observe-and-plan passes. Convergence takes one pass that makes changes and
/// one that finds none; the rest allow for concurrent changes.
const MAX_PASSES: usize = 4;
/// `iptables-legacy` sends no change notifications, so it is polled.
const LEGACY_POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Delay before removing the links of detached endpoints that still exist. A link normally disappears by
/// itself within milliseconds of its namespace.
const SWEEP_DELAY: Duration = Duration::from_secs(30);

/// An error from configuring the kernel.
#[derive(Debug, Clone, thiserror::Error)]
#[error("{0}")]
pub struct KernelError(String);

/// An error from applying network tables.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ApplyError {
    /// The tables are older than the applied ones.
    #[error("network tables of revision {given:?} are older than the applied revision {applied:?}")]
    Stale {
        /// The revision of the rejected tables.
        given: Revision,
        /// The applied revision.
        applied: Revision,
    },
    /// The kernel rejected a change. The engine retries.
    #[error("apply network tables: {0}")]
    Kernel(KernelError),
    /// The kernel was updated, but `shoal-net` was not. It receives the tables when it is running again.
    #[error("send network tables to shoal-net: {reason}")]
    Names {
        /// The cause.
        reason: String,
    },
    /// The engine was closed.
    #[error("the node's network is closed")]
    Closed,
}

/// An error from attaching an endpoint.
#[derive(Debug, Clone, thiserror::Error)]
pub enum AttachError {
    /// The network namespace does not exist.
    #[error("endpoint {id}: its network namespace is not there: {reason}")]
    Gone {
        /// The endpoint.
        id: EndpointId,
        /// The cause.
        reason: String,
    },
    /// The kernel rejected a change.
    #[error("attach endpoint {id}: {reason}")]
    Kernel {
        /// The endpoint.
        id: EndpointId,
        /// The cause.
        reason: KernelError,
    },
    /// The links were created, but DNS could not be set up.
    #[error("set up DNS for endpoint {id}: {reason}")]
    Names {
        /// The endpoint.
        id: EndpointId,
        /// The cause.
        reason: String,
    },
    /// The engine was closed.
    #[error("the node's network is closed")]
    Closed,
}

/// The state of the reconciliation loop.
#[derive(Debug)]
pub(crate) struct Engine {
    kernel: Kernel,
    fast_path: FastPath,
    flusher: ConntrackFlusher,
    watch: Watch,
    desired: Desired,
    /// The cached view of the kernel's state.
    observed: Observed,
    status: NetStatus,
    /// Endpoints whose namespace was not found when the network was opened, with the reason.
    missing: BTreeMap<EndpointId, String>,
    /// Endpoints whose configuration the kernel rejected, with the reason. A container can cause this in its
    /// own namespace, so it must not affect other endpoints.
    rejected: BTreeMap<EndpointId, String>,
    /// Next retry of the rejected endpoints or of a failed mesh change.
    retry_at: Option<Instant>,
    /// The last reconciliation error and the number of consecutive failed rounds.
    failure: Option<(String, u32)>,
    /// The state of the encrypted mesh.
    mesh: MeshMonitor,
    keys: KeyRotation,
    /// The parts of the kernel's state to read at `observe_at`.
    pending: Selection,
    observe_at: Option<Instant>,
    /// Next removal of leftover links.
    sweep_at: Option<Instant>,
    /// Next poll of `iptables-legacy`.
    legacy_poll_at: Instant,
    /// The times of recent repairs.
    repairs: Vec<Instant>,
}

impl Engine {
    /// Adopts the existing kernel objects that are marked with this node's `tag`, and reconciles them with
    /// `desired`.
    pub(crate) fn open(
        tag: Tag,
        router: &Namespace,
        mesh: Option<MeshConfig>,
        desired: Desired,
    ) -> Result<Self, KernelError> {
        let kernel = Kernel::open(tag, router, mesh)?;
        let watch = Watch::open(&kernel)?;
        let flusher = ConntrackFlusher::start(&kernel)?;
        let fast_path = FastPath::start(&kernel.router.namespace)?;
        let observed = Observed {
            timeout_policies: kernel.timeout_policies,
            rootless: crate::namespace::substitute_host().is_some(),
            ..Observed::default()
        };
        let mut engine = Self {
            kernel,
            fast_path,
            flusher,
            watch,
            desired: Desired::default(),
            observed,
            status: NetStatus::default(),
            missing: BTreeMap::new(),
            rejected: BTreeMap::new(),
            retry_at: None,
            failure: None,
            mesh: MeshMonitor::default(),
            keys: KeyRotation::default(),
            pending: Selection::default(),
            observe_at: None,
            sweep_at: None,
            legacy_poll_at: Instant::now() + LEGACY_POLL_INTERVAL,
            repairs: Vec::new(),
        };
        let endpoints = desired.endpoints.values().cloned().collect::<Vec<_>>();
        for endpoint in endpoints {
            if let Err(reason) = engine.resolve_namespace(&endpoint) {
                engine.missing.insert(endpoint.id.clone(), reason.to_string());
            }
        }
        engine.desired = Desired {
            tables: engine.keys.update(desired.tables, Instant::now()),
            ..desired
        };
        let everything = Scope {
            sweep: true,
            ..Scope::whole()
        };
        engine.reconcile(&Selection::all(), &everything)?;
        engine.update_fast_path();
        Ok(engine)
    }

    /// Applies new tables. Only the differences are planned.
    pub(crate) fn apply(&mut self, tables: Arc<Tables>) -> Result<(), ApplyError> {
        let applied = self.desired.tables.revision;
        if tables.revision < applied {
            let given = tables.revision;
            return Err(ApplyError::Stale { given, applied });
        }
        let new = Desired {
            tables: self.keys.update(tables, Instant::now()),
            endpoints: self.desired.endpoints.clone(),
        };
        self.set_desired(new).map_err(ApplyError::Kernel)
    }

    fn set_desired(&mut self, new: Desired) -> Result<(), KernelError> {
        let scope = Scope::between(&self.desired, &new);
        self.desired = new;
        if scope.nodes {
            // Poll the WireGuard device now: this change may create it, and no notification reports when it
            // is ready.
            self.mesh.poll_at = Some(Instant::now());
        }
        let changes = plan(&self.kernel.tag, &self.desired, &self.observed, &scope);
        let executed = self.execute(&changes, &scope);
        if let Err(error) = &executed {
            tracing::debug!(%error, "cached kernel state is out of date; reading it again");
        }
        if executed.is_err() || scope.endpoints.iter().any(|id| self.rejected.contains_key(id)) {
            self.reconcile(&Selection::all(), &Scope::whole())?;
        }
        self.status.revision = self.desired.tables.revision;
        self.update_status();
        Ok(())
    }

    /// Executes a plan, updates the cached state and returns the number of changes made. If a change for one
    /// endpoint is rejected, only that endpoint's remaining changes are skipped.
    fn execute(&mut self, changes: &[Change], scope: &Scope) -> Result<usize, KernelError> {
        self.rejected.retain(|id, _| !scope.has_endpoint(id));
        if scope.whole || scope.nodes {
            self.mesh.failure = None;
        }
        self.flusher
            .expedite(|addresses| scope.whole || scope.nodes || !addresses.is_disjoint(&scope.locations));
        let mut applied_count = 0;
        let mut failed_links = BTreeSet::new();
        for (index, change) in changes.iter().enumerate() {
            let endpoint = change.endpoint();
            if endpoint.is_some_and(|id| self.rejected.contains_key(id))
                || change.needs_any_link(&failed_links)
            {
                continue;
            }
            self.queue_flush(change, scope);
            match (self.execute_change(change), endpoint) {
                (Ok(()), _) => applied_count += 1,
                (Err(error), Some(id)) => {
                    failed_links.extend(change.new_router_links());
                    self.record_rejection(id, error.to_string());
                }
                (Err(error), None) if change.is_mesh_only(self.mesh_link_index()) => {
                    failed_links.extend(change.new_router_links());
                    self.record_mesh_failure(error.to_string());
                }
                (Err(error), None) => {
                    // Queue the plan's remaining conntrack flushes before giving up. They are for backends
                    // that have already been removed, so the next plan would not contain them.
                    let later = changes.iter().skip(index + 1);
                    later.for_each(|change| self.queue_flush(change, scope));
                    return Err(error);
                }
            }
        }
        let links = changes.iter().flat_map(Change::new_router_links);
        for link in self.kernel.wait_for_carrier(links.collect())? {
            // The kernel chose this id, which identifies the container in notifications.
            if let Some(cached) = self.observed.router.links.get_mut(&link.index) {
                cached.peer_nsid = link.peer_nsid;
            }
        }
        if applied_count > 0 {
            self.update_fast_path();
        }
        Ok(applied_count)
    }

    fn update_fast_path(&self) {
        self.fast_path.update(fast_path::Config::from_state(
            &self.desired,
            &self.observed.router,
        ));
    }

    fn execute_change(&mut self, change: &Change) -> Result<(), KernelError> {
        self.kernel.execute(change)?;
        self.observed
            .apply(change)
            .map_err(|error| KernelError(error.to_string()))
    }

    /// Queues a conntrack flush if `change` asks for one.
    fn queue_flush(&self, change: &Change, scope: &Scope) {
        if let Change::FlushConntrack { addresses } = change {
            let is_released = |address: &IpAddr| {
                scope.locations.contains(address) && self.desired.tables.others.node_of(*address).is_none()
            };
            self.flusher.flush(FlushRequest {
                backends: addresses.clone(),
                urgent: !addresses.iter().all(is_released),
                host: self.desired.tables.node.host.iter().collect(),
                endpoints: self.desired.endpoints.clone(),
                namespaces: self.kernel.endpoints.clone(),
            });
        }
    }

    fn record_rejection(&mut self, id: &EndpointId, reason: String) {
        // Do not warn if the container has exited. The exit is reported shortly, and its links disappear with
        // it.
        let has_ended = matches!(self.kernel.namespace_of(id), Ok(None));
        if !has_ended && self.status.lost.get(id) != Some(&reason) {
            tracing::warn!(%id, reason, "the kernel rejected an endpoint's configuration; retrying");
        }
        self.rejected.insert(id.clone(), reason);
    }

    /// Observes, plans and executes until the plan is empty, and returns the number of changes made.
    /// Schedules a retry if this fails or does not converge.
    fn reconcile(&mut self, selection: &Selection, scope: &Scope) -> Result<usize, KernelError> {
        let mut applied_count = 0;
        let mut result = self.reconcile_once(selection, scope);
        for _ in 1..MAX_PASSES {
            match result {
                Ok(0) => break,
                Ok(changes) => applied_count += changes,
                Err(error) => tracing::debug!(%error, "reconciliation failed; reading kernel state again"),
            }
            result = self.reconcile_once(&Selection::all(), scope);
        }
        if !matches!(result, Ok(0)) {
            self.pending = Selection::all();
            self.observe_at = Some(Instant::now() + RETRY_INTERVAL);
        }
        let failure = result.as_ref().err().map(ToString::to_string);
        if failure.is_some() || self.failure.is_some() {
            self.failure =
                failure.map(|reason| (reason, self.failure.as_ref().map_or(0, |(_, rounds)| *rounds) + 1));
            self.update_status();
        }
        let rejected = !self.rejected.is_empty() || self.mesh.failure.is_some();
        self.retry_at = rejected.then(|| Instant::now() + RETRY_INTERVAL);
        result.map(|changes| applied_count + changes)
    }

    fn reconcile_once(&mut self, selection: &Selection, scope: &Scope) -> Result<usize, KernelError> {
        self.status.full_checks += 1;
        self.kernel.observe(selection, &mut self.observed)?;
        let changes = plan(&self.kernel.tag, &self.desired, &self.observed, scope);
        let applied_count = self.execute(&changes, scope)?;
        if scope.whole {
            self.status.revision = self.desired.tables.revision;
        }
        self.update_status();
        Ok(applied_count)
    }
}

impl KernelError {
    pub(crate) fn closed() -> Self {
        Self("the node's network is closed".to_owned())
    }
}

impl From<ChangeError> for KernelError {
    fn from(error: ChangeError) -> Self {
        Self(error_chain(&error))
    }
}

impl From<crate::namespace::NamespaceError> for KernelError {
    fn from(error: crate::namespace::NamespaceError) -> Self {
        ChangeError::from(error).into()
    }
}
