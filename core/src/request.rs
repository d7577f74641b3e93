//! What users ask for, as pure transactions over a view of the store.
//!
//! The machine plans a request against its overlay and proposes the changes as one entry; the shell
//! plans with nothing proposed to show what would change. A reference is an id, a name or an
//! unambiguous prefix of an id. Image digests are resolved before a request gets here.

mod cluster;
mod container;
pub(crate) mod endpoint;
mod formats;
mod manager;
mod network;
mod node;
mod pause;
mod payload;
mod powers;
mod replicas;
mod service;
mod stack;
#[cfg(test)]
mod tests;
mod transaction;
mod user;
mod volumes;

use crate::{
    allocator::Dropped,
    model::{
        Cluster, ClusterSpec, Content, IdGen, Labels, ManagerStatus, NetworkId, NetworkSpec, Node, NodeId,
        NodeSpec, PayloadId, PayloadKind, PayloadSpec, Role, ServiceId, ServiceSpec, StackId, StackSpec,
        Timestamp, Version, WallTime,
    },
    refusal::{Refusal, RefusalCode},
    resolve::ContainersOf,
    store::{Change, StoreView},
};
pub use cluster::{UNLOCK_KEY_DIGITS, UNLOCK_KEY_PREFIX, upgrade};
pub use container::{ContainerChange, ContainerUpdate};
pub use pause::UpdateTarget;
use transaction::Transaction;
pub use user::UserChange;

/// Changes in one user's transaction; a larger one would hold up everyone else's.
pub const MAX_CHANGES: usize = 10_000;

/// One user's write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    CreateService {
        spec: ServiceSpec,
    },
    UpdateService {
        reference: String,
        /// The version that the spec was made from.
        version: Version,
        spec: ServiceSpec,
        /// Replace all tasks although nothing about them changed.
        force: bool,
    },
    RemoveService {
        reference: String,
    },
    /// Takes the task spec, ports, networks, secrets and configs of an earlier revision back.
    RollbackService {
        reference: String,
        version: Version,
        /// Absent: the revision before the last update.
        to: Option<u64>,
    },
    /// Stops replacing tasks, or continues with it.
    PauseUpdate {
        target: UpdateTarget,
        resume: bool,
    },
    /// All or none.
    ScaleServices {
        /// Reference and replicas.
        scales: Vec<(String, u32)>,
    },
    /// A container of a node's own, started if its mode says so.
    CreateContainer {
        spec: ServiceSpec,
        /// Another node may have it if the one that the spec names does not fit.
        elsewhere: bool,
    },
    ChangeContainer {
        of: ContainersOf,
        /// A name, an id or the beginning of one.
        reference: String,
        change: ContainerChange,
    },
    DeployStack {
        spec: StackSpec,
        /// Remove services of the stack that the spec no longer names.
        prune: bool,
    },
    /// Deploys an earlier revision again.
    RollbackStack {
        reference: String,
        /// Absent: the revision before the current one.
        to: Option<u64>,
        /// Remove services that the revision did not have.
        prune: bool,
    },
    RemoveStack {
        reference: String,
    },
    CreateNetwork {
        spec: NetworkSpec,
    },
    /// Only one that no service uses.
    RemoveNetwork {
        reference: String,
    },
    CreatePayload {
        spec: PayloadSpec,
        content: Content,
    },
    UpdatePayload {
        kind: PayloadKind,
        reference: String,
        version: Version,
        labels: Labels,
        /// Absent: it stays. Another one rolls the services that use the payload.
        content: Option<Content>,
    },
    /// Only one that no service uses.
    RemovePayload {
        kind: PayloadKind,
        reference: String,
    },
    UpdateNode {
        reference: String,
        version: Version,
        spec: NodeSpec,
    },
    /// Only a node that is down, and no manager, unless forced. Never the last manager.
    RemoveNode {
        reference: String,
        force: bool,
    },
    UpdateCluster {
        version: Version,
        spec: ClusterSpec,
    },
    /// The first entry of a cluster: the cluster itself and its first node.
    Bootstrap {
        cluster: Box<Cluster>,
        node: Box<Node>,
    },
    /// A node that showed a join token. Nothing happens if it is known already.
    AddNode {
        node: Box<Node>,
        /// Refused if another node that is not down has it.
        hostname: String,
        /// `host[:port]` by which others shall reach it, likewise; of a manager with the port.
        address: String,
    },
    /// The public key that a node has shown, as the digest of it.
    RecordKey {
        node: NodeId,
        digest: [u8; 32],
    },
    /// A manager says that it runs, and where.
    Announce {
        node: NodeId,
        manager: ManagerStatus,
        /// As in `RecordKey`.
        key_digest: [u8; 32],
    },
    /// This member was removed from Raft: its node is no manager any more.
    Retire {
        node: NodeId,
        raft_id: u64,
    },
    /// Makes the join token of a role invalid, and a new one.
    RotateJoinToken {
        role: Role,
    },
    /// Replaces the unlock key. Refused while autolock is off.
    RotateUnlockKey,
    ChangeUser(UserChange),
}

/// What a request did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    Done,
    Service {
        id: ServiceId,
        warnings: Vec<String>,
    },
    Container {
        id: ServiceId,
        /// Was it not yet as it was asked for?
        changed: bool,
    },
    /// In the order asked.
    Scaled {
        ids: Vec<ServiceId>,
    },
    Stack {
        id: StackId,
        networks: Vec<StackNetworkChange>,
        changes: Vec<StackChange>,
        warnings: Vec<String>,
    },
    Network {
        id: NetworkId,
        warnings: Vec<String>,
    },
    Node {
        id: NodeId,
    },
    Payload {
        id: PayloadId,
        /// The names of those that are updated with it.
        services: Vec<String>,
    },
}

/// What a stack's deploy or removal does to one of its own networks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StackNetworkChange {
    /// The stored name.
    pub network: String,
    pub network_id: NetworkId,
    pub action: StackAction,
    pub details: Vec<String>,
}

/// What a stack's deploy or removal does to one service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StackChange {
    /// The stored name, `<stack>_<name>`.
    pub service: String,
    /// Of a service that existed before, or was just created.
    pub service_id: Option<ServiceId>,
    pub action: StackAction,
    /// What differs, one line each (`image: a -> b`; `replicas: scaled by hand to 5`).
    pub details: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum StackAction {
    Create,
    Update,
    Remove,
    Keep,
}

/// What planning a request needs beside the view: fresh ids, the two times, and the entry format.
#[derive(Debug)]
pub struct RequestContext<'a> {
    pub ids: &'a mut IdGen,
    pub now: Timestamp,
    pub dropped: Dropped,
    pub wall: WallTime,
    /// The newest entry format that every manager reads.
    pub version: u32,
}

/// Validates everything, then says what to change; nothing is half done.
pub fn plan(
    view: &StoreView,
    request: &Request,
    ctx: &mut RequestContext<'_>,
) -> Result<(Vec<Change>, Response), Refusal> {
    let mut tx = Transaction::new(view, ctx);
    let response = write(&mut tx, request)?;
    let version = tx.version;
    let changes = tx.finish();
    formats::check(&changes, version)?;
    powers::check(view, &changes)?;
    replicas::check(view, &changes)?;
    if changes.len() > MAX_CHANGES {
        return Err(Refusal::new(
            RefusalCode::TooLarge,
            format!(
                "the request makes {} changes; at most {MAX_CHANGES} fit one transaction",
                changes.len()
            ),
        )
        .with_hint("split it"));
    }
    Ok((changes, response))
}

fn write(tx: &mut Transaction<'_>, request: &Request) -> Result<Response, Refusal> {
    match request {
        Request::CreateService { spec } => service::create(tx, spec),
        Request::UpdateService {
            reference,
            version,
            spec,
            force,
        } => service::update(tx, reference, *version, &service::Wanted { spec, force: *force }),
        Request::RemoveService { reference } => service::remove(tx, reference),
        Request::RollbackService {
            reference,
            version,
            to,
        } => service::roll_back(tx, reference, *version, *to),
        Request::PauseUpdate { target, resume } => pause::set(tx, target, *resume),
        Request::ScaleServices { scales } => service::scale(tx, scales),
        Request::CreateContainer { spec, elsewhere } => container::create(tx, spec, *elsewhere),
        Request::ChangeContainer {
            of,
            reference,
            change,
        } => container::change(tx, (of, reference), change),
        Request::DeployStack { spec, prune } => stack::deploy(tx, spec, *prune),
        Request::RollbackStack { reference, to, prune } => stack::roll_back(tx, reference, *to, *prune),
        Request::RemoveStack { reference } => stack::remove(tx, reference),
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
            let wanted = payload::Wanted { labels, content };
            payload::update(tx, *kind, (reference, *version), wanted)
        }
        Request::RemovePayload { kind, reference } => payload::remove(tx, *kind, reference),
        Request::UpdateNode {
            reference,
            version,
            spec,
        } => node::update(tx, reference, *version, spec),
        Request::RemoveNode { reference, force } => node::remove(tx, reference, *force),
        Request::UpdateCluster { version, spec } => cluster::update(tx, *version, spec),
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
        Request::ChangeUser(change) => user::change(tx, change),
    }
}

/// Refuses a write made from a version that is no longer the current one.
fn check_version(noun: &str, name: &str, found: Version, current: Version) -> Result<(), Refusal> {
    if found == current {
        return Ok(());
    }
    Err(Refusal::new(
        RefusalCode::Stale,
        format!(
            "{noun} {name:?} was changed by someone else: the update was made from version {}, the current one is {}",
            found.0, current.0
        ),
    )
    .with_field("version")
    .with_hint("read it again and repeat the update"))
}
