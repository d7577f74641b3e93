//! User requests, planned as pure transactions over a store view.
//!
//! The state machine plans a request against the applied state plus the entries in flight, and proposes the
//! changes as one Raft entry. For a dry run, the I/O layer plans without proposing. A `reference` is an id, a
//! name or an unambiguous id prefix. A payload is a secret or a config. Image digests are resolved before a
//! request gets here.

pub(crate) mod advice;
mod affinity_conflicts;
mod alert;
mod as_node;
mod as_user;
mod automation;
mod backup_store;
mod cluster;
mod cluster_backup;
pub mod confinement;
mod container;
mod data_secrets;
mod ended_backups;
pub(crate) mod endpoint;
mod floating;
mod hook;
mod implicit;
mod intent;
pub(crate) mod lifecycle;
pub mod limits;
mod maintenance;
mod manager;
mod memory;
mod migration;
mod mirror;
mod network;
mod node;
pub mod ordered;
mod pause;
mod payload;
mod previous_spec;
pub(crate) mod privileges;
mod quota;
pub mod rejection;
mod replicas;
mod response;
mod rollback;
mod route_conflicts;
mod routing;
pub(crate) mod second_writers;
mod service;
mod service_run;
mod stack;
#[cfg(test)]
mod tests;
mod transaction;
mod trust;
mod user;
mod user_namespaces;
pub mod validate;
mod volume_operation;
mod volume_owners;
mod volume_record;
mod volumes;

use crate::{
    data::mirror::placement::Probes,
    model::{
        Availability, Cluster, ClusterSpec, IdGen, Labels, ManagerStatus, NetworkSpec, Node, NodeId,
        NodeSpec, PayloadContent, PayloadKind, PayloadSpec, Quota, Role, ServiceSpec, StackSpec, Timestamp,
        Version, WallTime,
    },
    plan::allocator::TableProgress,
    request::rejection::{Rejection, RejectionCode},
    review::{Finding, FindingCode, Gate, Transition, quotas},
    store::{Change, Object, StoreView, format, resolve::ContainerScope, transfer::NodeContainers},
};
pub use alert::AlertChange;
pub use automation::{AutomationChange, JobAction};
pub use backup_store::StoreChange;
pub(crate) use cluster::new_unlock_key;
pub use cluster::{UNLOCK_KEY_DIGITS, UNLOCK_KEY_PREFIX};
pub use cluster_backup::{BackupReport, on_hold};
pub use container::{ContainerChange, ContainerUpdate};
pub use data_secrets::removed_secret_names;
pub use floating::AddressChange;
pub use hook::HookRun;
pub use lifecycle::ServiceChange;
pub use migration::{migrate, stored_end_reason};
pub use mirror::{MirrorChange, MirrorSync};
pub use pause::UpdateTarget;
pub use response::{Response, StackAction, StackChange, StackNetworkChange, StackSettingChange};
pub use routing::RoutingChange;
use service::ServiceUpdate;
pub(crate) use service_run::is_active as is_active_run;
pub use service_run::{RunOptions, RunSource};
pub use stack::{DeployOptions, DownOptions, ProjectClaim, ServiceSource, review_claim};
use transaction::Transaction;
pub use trust::{MAX_APPROVED_IMAGES, TrustChange};
pub use user::UserChange;
pub use user_namespaces::pending_user_namespaces;
pub use volume_operation::{OperationProgress, OperationRequest, RestoredVolume};
pub use volume_record::{StoredBackup, VolumeChange};

/// Maximum number of changes in one transaction. A larger one would delay all other requests.
pub const MAX_CHANGES: usize = 10_000;

/// A write request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    CreateService {
        spec: ServiceSpec,
    },
    UpdateService {
        reference: String,
        /// The version that the spec is based on.
        version: Version,
        spec: ServiceSpec,
        /// Replaces all tasks even if nothing changed.
        force: bool,
    },
    RemoveService {
        reference: String,
    },
    /// Restores the task spec, ports, networks, secrets and configs of an earlier revision.
    RollbackService {
        reference: String,
        version: Version,
        /// Defaults to the revision before the last update.
        to: Option<u64>,
    },
    /// Swaps the spec with the previous one, including replicas and labels, as a rollback does in Swarm.
    RestorePreviousSpec {
        reference: String,
        version: Version,
    },
    /// Pauses or resumes an update.
    PauseUpdate {
        target: UpdateTarget,
        resume: bool,
    },
    RunService {
        source: RunSource,
        options: RunOptions,
    },
    /// Scales several services atomically.
    ScaleServices {
        /// Pairs of service reference and replica count.
        scales: Vec<(String, u32)>,
    },
    /// Stops, starts or restarts services in one transaction.
    ChangeServices {
        references: Vec<String>,
        change: ServiceChange,
    },
    /// Carries out the pending stops and restarts whose turn has come.
    ContinueChanges,
    /// Creates a standalone container, and starts it unless the spec's replica count is 0.
    CreateContainer {
        spec: ServiceSpec,
        /// Allows another node to be chosen if the one in the spec is not eligible.
        any_node: bool,
    },
    ChangeContainer {
        of: ContainerScope,
        /// A name, id or id prefix.
        reference: String,
        change: ContainerChange,
    },
    DeployStack {
        spec: StackSpec,
        /// Removes the stack's services that are not in the spec.
        prune: bool,
    },
    /// A `DeployStack` with further options.
    DeployProject {
        spec: StackSpec,
        options: DeployOptions,
    },
    /// Deploys an earlier revision again.
    RollbackStack {
        reference: String,
        /// Defaults to the revision before the current one.
        to: Option<u64>,
        /// Removes the services that are not in that revision.
        prune: bool,
    },
    RemoveStack {
        reference: String,
    },
    /// Removes a project's stack or some of its services, and then its volumes. The stack need not exist.
    TakeDown {
        stack: String,
        options: DownOptions,
    },
    CreateNetwork {
        spec: NetworkSpec,
    },
    /// Fails if a service uses the network.
    RemoveNetwork {
        reference: String,
    },
    CreatePayload {
        spec: PayloadSpec,
        content: PayloadContent,
    },
    UpdatePayload {
        kind: PayloadKind,
        reference: String,
        version: Version,
        labels: Labels,
        /// `None` keeps the content. New content triggers a rolling update of the services that use the
        /// payload.
        content: Option<PayloadContent>,
    },
    /// Fails if a service uses the payload.
    RemovePayload {
        kind: PayloadKind,
        reference: String,
    },
    UpdateNode {
        reference: String,
        version: Version,
        spec: NodeSpec,
    },
    /// Unless forced, the node must be down and not a manager. The last manager can never be removed.
    RemoveNode {
        reference: String,
        force: bool,
    },
    UpdateCluster {
        version: Version,
        spec: ClusterSpec,
    },
    /// Records a result of the cluster's backups to a store.
    RecordClusterBackup {
        store: String,
        report: BackupReport,
    },
    /// Ends the hold after a restore.
    ResumeCluster,
    /// Moves an upgraded cluster to the newest entry format. The entry changes no object.
    FinalizeUpgrade,
    /// The first entry of a cluster, which creates the cluster object and its first node.
    Bootstrap {
        cluster: Box<Cluster>,
        node: Box<Node>,
    },
    /// Adds a node that presented a join token. Does nothing if the node already exists.
    AddNode {
        node: Box<Node>,
        /// The request is rejected if another node that is not down has this host name.
        hostname: String,
        /// The advertised `host[:port]`, with the port for a manager. Must be unique, like the host name.
        address: String,
    },
    /// Records the digest of the public key that a node presented.
    RecordKey {
        node: NodeId,
        digest: [u8; 32],
    },
    /// Records that a node's manager is running, and its address.
    Announce {
        node: NodeId,
        manager: ManagerStatus,
        /// The digest of the public key that the node presented.
        key_digest: [u8; 32],
    },
    /// Records that the Raft member `raft_id` was removed, so `node` is no longer a manager.
    Retire {
        node: NodeId,
        raft_id: u64,
    },
    /// Replaces the join token of a role.
    RotateJoinToken {
        role: Role,
    },
    /// Replaces the unlock key. Rejected while autolock is off.
    RotateUnlockKey,
    ChangeTrust(TrustChange),
    ChangeUser(UserChange),
    ChangeBackupStore(StoreChange),
    ChangeAlert {
        name: String,
        change: AlertChange,
    },
    ChangeQuota {
        stack: String,
        /// The bounds to change, as in [`Quota::updated`]. `None` removes the quota.
        change: Option<Quota>,
    },
    ChangeVolumes(VolumeChange),
    ChangeMirror {
        name: String,
        change: MirrorChange,
        probes: Probes,
    },
    /// A deploy, with the sizes of the mirrors that its file declares.
    WithMirrors {
        request: Box<Request>,
        sizes: std::collections::BTreeMap<String, u64>,
        probes: Probes,
        /// Whether this is the cluster of `shoal dev up`, which uses plain volumes instead.
        is_development: bool,
    },
    /// A request that is reviewed, and refused if the gate does not admit its findings. It must be the outermost one.
    Gated {
        gate: Gate,
        request: Box<Request>,
    },
    ChangeRouting(RoutingChange),
    ChangeAutomation(AutomationChange),
    /// A request that a node makes with its node certificate. It is limited to that node's standalone
    /// containers and bridge networks.
    AsNode {
        node: NodeId,
        request: Box<Request>,
    },
    /// A request of an operator. It is limited to the operator's stacks.
    AsUser {
        name: String,
        request: Box<Request>,
    },
    /// Adds the containers that a node brings from its previous cluster. Valid only inside `AsNode`.
    ImportContainers(NodeContainers),
    /// Changes the kind of a cluster whose only manager is `node`.
    ConvertCluster {
        node: NodeId,
        to: ClusterKind,
    },
}

/// The start of the subject of a deploy's change to a mirror.
pub const MIRROR_SUBJECT: &str = "mirror of volume ";

/// The target of `Request::ConvertCluster`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClusterKind {
    /// Removes everything but the node's standalone containers and local networks. Each request takes one
    /// step; repeat it until the cluster is implicit.
    Implicit,
    /// Turns an implicit cluster into an ordinary one with these settings.
    Ordinary {
        spec: Box<ClusterSpec>,
        availability: Availability,
    },
}

/// The inputs for planning a request, other than the view.
#[derive(Debug)]
pub struct RequestContext<'a> {
    pub ids: &'a mut IdGen,
    pub now: Timestamp,
    pub table_progress: TableProgress,
    pub wall: WallTime,
    /// The entry format to write.
    pub version: u32,
}

impl<'a> RequestContext<'a> {
    /// Returns the context of a plan that is not proposed.
    pub fn for_dry_run(view: &StoreView, ids: &'a mut IdGen, wall: WallTime) -> Self {
        Self {
            ids,
            now: view.now(),
            // Only the leader's planner knows which released addresses the nodes have stopped using.
            table_progress: TableProgress::default(),
            wall,
            // The leader raises an older store before it plans a request.
            version: view.version().max(format::PREVIOUS_RELEASE),
        }
    }
}

impl Request {
    /// Returns whether the request is planned and stored in the newest format. That includes `cluster init` on a node
    /// that has an implicit cluster from an older release, because new clusters start with the newest format.
    pub fn finalizes_upgrade(&self) -> bool {
        if let Self::Gated { request, .. } = self {
            return request.finalizes_upgrade();
        }
        matches!(
            self,
            Self::FinalizeUpgrade
                | Self::ConvertCluster {
                    to: ClusterKind::Ordinary { .. },
                    ..
                }
        )
    }

    /// Returns whether quotas bind the request, as they do an operator and the autoscaler.
    fn is_bound_by_quotas(&self) -> bool {
        match self {
            Self::AsUser { .. } | Self::ChangeAutomation(AutomationChange::Scale { .. }) => true,
            Self::WithMirrors { request, .. } => request.is_bound_by_quotas(),
            _ => false,
        }
    }

    /// Returns whether the request only removes tasks, whose files may be what has filled a disk.
    pub fn frees_space(&self) -> bool {
        match self {
            Self::RemoveService { .. }
            | Self::RemoveStack { .. }
            | Self::TakeDown { .. }
            | Self::ContinueChanges => true,
            Self::ChangeContainer { change, .. } => {
                matches!(change, ContainerChange::Stop(_) | ContainerChange::Remove { .. })
            }
            Self::ChangeServices { change, .. } => {
                matches!(change, ServiceChange::Stop(_) | ServiceChange::StopInOrder(_))
            }
            Self::ScaleServices { scales } => scales.iter().all(|(_, replicas)| *replicas == 0),
            Self::AsNode { request, .. } | Self::AsUser { request, .. } | Self::Gated { request, .. } => {
                request.frees_space()
            }
            _ => false,
        }
    }
}

/// Validates a request and returns its changes and response. On error there are no changes.
pub fn plan(
    view: &StoreView,
    request: &Request,
    ctx: &mut RequestContext<'_>,
) -> Result<(Vec<Change>, Response), Rejection> {
    let (gate, request) = match request {
        Request::Gated { gate, request } => (Some(gate), &**request),
        _ => (None, request),
    };
    cluster_backup::check_hold(view, request)?;
    let mut tx = Transaction::new(view, ctx);
    let mut response = write(&mut tx, request).map_err(|rejection| with_owner(rejection, &tx.findings))?;
    volume_owners::record(&mut tx)?;
    automation::wake_for_sidecars(&mut tx);
    lifecycle::finish_scaling(&mut tx);
    ordered::supersede(&mut tx, request, &response);
    memory::record(&mut tx);
    automation::release_awaited_jobs(&mut tx);
    ended_backups::record(&mut tx);
    data_secrets::record(&mut tx);
    let version = tx.version;
    let after = tx.view.clone();
    let findings = std::mem::take(&mut tx.findings);
    let changes = tx.finish();
    format::check(&changes, version)?;
    if let Some(known) = gate.and_then(|gate| gate.client_format) {
        format::check_client(view, &changes, known)?;
    }
    check_conflicts(view, &after, request, &changes).map_err(|rejection| with_owner(rejection, &findings))?;
    if changes.len() > MAX_CHANGES {
        return Err(Rejection::new(
            RejectionCode::TooLarge,
            format!(
                "the request makes {} changes; at most {MAX_CHANGES} fit one transaction",
                changes.len()
            ),
        )
        .with_hint("split it into smaller requests"));
    }
    stack::complete_report(&mut response, view, &after);
    let transition = Transition::new(view, &after, &changes, request.intent());
    let over_quota = quotas::check(&transition, request.is_bound_by_quotas())?;
    let Some(gate) = gate else {
        return Ok((changes, response));
    };
    let review = transition.review(findings.into_iter().chain(over_quota));
    gate.check(&review.findings)?;
    let response = Box::new(response);
    Ok((changes, Response::Reviewed { response, review }))
}

/// Checks the rules that concern several objects.
fn check_conflicts(
    before: &StoreView,
    after: &StoreView,
    request: &Request,
    changes: &[Change],
) -> Result<(), Rejection> {
    privileges::check(before, changes)?;
    replicas::check(before, changes)?;
    route_conflicts::check(before, after, changes)?;
    hook::check_references(before, after)?;
    user_namespaces::check_sharing(before, after, changes)?;
    affinity_conflicts::check(before, after, changes)?;
    second_writers::check(before, after, request, changes)
}

/// Replaces the advice of a rejection if the stack is another project's, since following it would change that project.
fn with_owner(rejection: Rejection, findings: &[Finding]) -> Rejection {
    match findings
        .iter()
        .find(|finding| finding.code == FindingCode::OtherProject)
    {
        Some(finding) => rejection.with_hint(&finding.message),
        None => rejection,
    }
}

fn write(tx: &mut Transaction<'_>, request: &Request) -> Result<Response, Rejection> {
    match request {
        Request::CreateService { spec } => service::create(tx, spec),
        Request::UpdateService {
            reference,
            version,
            spec,
            force,
        } => service::update(tx, reference, *version, &ServiceUpdate { spec, force: *force }),
        Request::RemoveService { reference } => service::remove(tx, reference),
        Request::RollbackService {
            reference,
            version,
            to,
        } => rollback::by_user(tx, reference, *version, *to),
        Request::RestorePreviousSpec { reference, version } => {
            previous_spec::restore(tx, reference, *version)
        }
        Request::PauseUpdate { target, resume } => pause::set(tx, target, *resume),
        Request::RunService { source, options } => service_run::start(tx, source, options),
        Request::ScaleServices { scales } => service::scale(tx, scales),
        Request::CreateContainer { spec, any_node } => container::create(tx, spec, *any_node),
        Request::ChangeContainer {
            of,
            reference,
            change,
        } => container::change(tx, (of, reference), change),
        Request::DeployStack { spec, prune } => stack::deploy(tx, spec, &DeployOptions::pruning(*prune)),
        Request::DeployProject { spec, options } => stack::deploy(tx, spec, options),
        Request::ChangeServices { references, change } => lifecycle::change(tx, references, change),
        Request::RollbackStack { reference, to, prune } => stack::roll_back(tx, reference, *to, *prune),
        Request::RemoveStack { reference } => stack::remove(tx, reference),
        Request::TakeDown { stack, options } => stack::take_down(tx, stack, options),
        Request::ContinueChanges => Ok(ordered::advance(tx)),
        Request::CreateNetwork { spec } => network::create(tx, spec),
        Request::RemoveNetwork { reference } => network::remove(tx, reference),
        Request::CreatePayload { spec, content } => payload::create(tx, spec, content),
        Request::UpdatePayload {
            kind,
            reference,
            version,
            labels,
            content,
        } => {
            let content = content.as_ref();
            let update = payload::PayloadUpdate { labels, content };
            payload::update(tx, *kind, (reference, *version), update)
        }
        Request::RemovePayload { kind, reference } => payload::remove(tx, *kind, reference),
        Request::UpdateNode {
            reference,
            version,
            spec,
        } => node::update(tx, reference, *version, spec),
        Request::RemoveNode { reference, force } => node::remove(tx, reference, *force),
        Request::UpdateCluster { version, spec } => cluster::update(tx, *version, spec),
        Request::RecordClusterBackup { store, report } => cluster_backup::record(tx, store, report),
        Request::ResumeCluster => cluster_backup::resume(tx),
        Request::FinalizeUpgrade => {
            crate::plan::upgrade::check_finalize(tx.base(), tx.version).map(|()| Response::Done)
        }
        Request::Bootstrap { cluster, node } => cluster::bootstrap(tx, cluster, node),
        Request::AddNode {
            node,
            hostname,
            address,
        } => node::add(tx, node, hostname, address),
        Request::RecordKey { node, digest } => node::record_key(tx, node, *digest),
        Request::Announce {
            node,
            manager,
            key_digest,
        } => manager::announce(tx, node, manager, *key_digest),
        Request::Retire { node, raft_id } => manager::retire(tx, node, *raft_id),
        Request::RotateJoinToken { role } => cluster::rotate_join_token(tx, *role),
        Request::RotateUnlockKey => cluster::rotate_unlock_key(tx),
        Request::ChangeTrust(change) => trust::change(tx, change),
        Request::ChangeUser(change) => user::change(tx, change),
        Request::ChangeAlert { name, change } => alert::change(tx, name, change),
        Request::ChangeQuota { stack, change } => quota::change(tx, stack, *change),
        Request::ChangeBackupStore(change) => backup_store::change(tx, change),
        Request::ChangeVolumes(change) => volume_record::change(tx, change),
        Request::ChangeMirror { name, change, probes } => {
            mirror::change(tx, name, change, probes).map(|()| Response::Done)
        }
        Request::WithMirrors {
            request,
            sizes,
            probes,
            is_development,
        } => mirror::deploy(tx, request, sizes, probes, *is_development),
        Request::Gated { .. } => Err(misplaced_gate()),
        Request::ChangeRouting(change) => routing::change(tx, change),
        Request::ChangeAutomation(change) => automation::change(tx, change),
        Request::AsNode { node, request } => as_node::write(tx, node, request),
        Request::AsUser { name, request } => as_user::write(tx, name, request),
        Request::ImportContainers(_) => Err(as_node::import_needs_node()),
        Request::ConvertCluster { node, to } => implicit::convert(tx, node, to),
    }
}

fn misplaced_gate() -> Rejection {
    Rejection::new(RejectionCode::Invalid, "a gate must enclose the whole request")
}

/// Rejects a write that is based on a version from before the object's last edit.
fn check_version(
    tx: &Transaction<'_>,
    object: impl Into<Object>,
    kind: &str,
    name: &str,
    found: Version,
) -> Result<(), Rejection> {
    let object = object.into();
    let current = object.meta().version;
    if tx.base().versions_since_edit(&object).contains(&found) {
        return Ok(());
    }
    Err(Rejection::new(
        RejectionCode::Stale,
        format!(
            "{kind} {name:?} was changed by someone else: the update was made from version {}, the current one is {}",
            found.0, current.0
        ),
    )
    .with_field("version")
    .with_hint("read it again and repeat the update"))
}
