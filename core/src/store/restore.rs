//! Turns the state in a cluster backup into the state of a cluster that is on hold and has one new manager.
//!
//! The nodes of the backup are marked down until they rejoin, so new machines can use their host names and
//! addresses. The I/O layer supplies the manager's node, and the root CA of a new cluster.

mod source;

pub use source::SourceStore;

use crate::{
    data::volumes::history,
    model::{
        BackupStore, Cluster, ClusterId, ClusterVolume, ExternalCa, Hold, IdGen, Incarnation, JoinTokens,
        Node, NodeState, NodeStatus, OperationStep, RequestId, Role, StaleReason, VolumeOperation, WallTime,
    },
    request::{
        new_unlock_key,
        rejection::{Rejection, RejectionCode},
        validate,
    },
    store::{Change, ENTRY_VERSION, Entry, ObjectKey, StoreView},
};

/// The Raft term of the entry that begins a restored cluster's log.
pub const FIRST_TERM: u64 = 1;

/// Maximum number of incarnations that a cluster remembers. Every backup lists them.
const MAX_INCARNATIONS: usize = 32;

/// Returns the cluster of a rehearsal, without its root CA. No certificate, token or key of the original is
/// valid in it.
pub fn as_new_cluster(original: &Cluster, ids: &mut IdGen) -> Cluster {
    let mut cluster = original.clone();
    cluster.id = ClusterId::mint(ids);
    cluster.spec.external_cas.clear();
    cluster.spec.legacy_admins = false;
    // The hosts' DNS records lead to the original, so orders would only use up its rate limits.
    cluster.spec.routing.acme.clear();
    cluster.status.acme_account = None;
    // A rehearsal's heartbeats would hide the death of the original.
    cluster.status.alerts.clear();
    // It would take the original's visitors.
    cluster.status.addresses.clear();
    let status = &mut cluster.status;
    status.trust.rotation = None;
    status.trust.tickets.clear();
    status.root_certificate.clear();
    status.sealed_root_key.clear();
    status.join_tokens = JoinTokens {
        worker: RequestId::mint(ids).to_string(),
        manager: RequestId::mint(ids).to_string(),
    };
    if cluster.spec.autolock {
        status.unlock_key = new_unlock_key(ids);
    }
    cluster
}

/// Returns the cluster with other external CAs, which may have moved since the backup.
pub fn with_external_cas(original: &Cluster, cas: Vec<ExternalCa>) -> Result<Cluster, Rejection> {
    if original.spec.external_cas.is_empty() {
        let message = "the cluster in the backup signs its own certificates: leave out --external-ca";
        return Err(Rejection::new(RejectionCode::Invalid, message));
    }
    let mut cluster = original.clone();
    cluster.spec.external_cas = cas;
    let mut errors = validate::cluster(&cluster.spec);
    errors.extend(validate::external_cas(&cluster.spec, &cluster.status));
    Rejection::from_field_errors(errors).map_or(Ok(cluster), Err)
}

/// Returns the entry to apply to the backup's state, `view`. `cluster` is the backup's cluster or one derived
/// from it, and `manager` is the restoring node.
pub fn first_entry(view: &StoreView, mut cluster: Cluster, manager: Node, hold: Hold) -> Entry {
    let is_rehearsal = view.cluster().is_some_and(|original| original.id != cluster.id);
    let epoch = next_epoch(view.epoch(), hold.restored_at);
    begin_incarnation(view, &mut cluster, epoch);
    cluster.status.hold = Some(hold);
    let mut changes: Vec<Change> = vec![cluster.into(), manager.into()];
    changes.extend(view.nodes().map(|node| {
        let mut node = Node::clone(node);
        node.manager = None;
        node.spec.role = Role::Worker;
        node.status = NodeStatus {
            state: NodeState::Down,
            message: "it has not rejoined since the cluster was restored".to_owned(),
            since: hold.restored_at,
            at: view.now(),
            avoided: false,
            awaits_managers: false,
        };
        if is_rehearsal {
            disconnect(&mut node);
        }
        node.into()
    }));
    // Repeating an old restore or move could replace newer data.
    // A copy that was stale at the time of the backup may be the volume by now, so it must not expire.
    changes.extend(
        view.cluster_volumes()
            .filter(|volume| !volume.stale.is_empty())
            .map(|volume| {
                let mut volume = ClusterVolume::clone(volume);
                volume
                    .stale
                    .iter_mut()
                    .for_each(|copy| copy.reason = StaleReason::Diverged);
                Change::from(volume)
            }),
    );
    let unfinished = view.volume_operations().filter(|it| !it.is_finished());
    changes.extend(unfinished.map(|operation| {
        Change::from(VolumeOperation {
            step: OperationStep::Failed,
            error: "the cluster was restored from a backup".to_owned(),
            ..VolumeOperation::clone(operation)
        })
    }));
    if is_rehearsal {
        let users = view.users().map(|user| ObjectKey::User(user.name.clone()));
        changes.extend(users.map(Change::Delete));
        changes.extend(view.backup_stores().map(|store| {
            Change::from(BackupStore {
                read_only: true,
                ..BackupStore::clone(store)
            })
        }));
    }
    Entry {
        epoch,
        min_version: ENTRY_VERSION,
        term: FIRST_TERM,
        planned_after: view.last_effective_index(),
        at: view.now(),
        wall: hold.restored_at,
        changes,
        ..Entry::default()
    }
}

/// Distinguishes the cluster's future backups from those of the original.
fn begin_incarnation(view: &StoreView, cluster: &mut Cluster, epoch: u64) {
    let mut all = view
        .cluster()
        .map(|original| history::incarnations(original))
        .unwrap_or_default();
    all.push(Incarnation {
        cluster: cluster.id.clone(),
        epoch,
    });
    let status = &mut cluster.status;
    status.incarnations = all.split_off(all.len().saturating_sub(MAX_INCARNATIONS));
    status.epoch = epoch;
    if let Some(point) = &mut status.backup.restored {
        point.epoch = epoch;
    }
}

/// Removes the key with which a node of the original could obtain a certificate, and the address to which the
/// rehearsal's nodes would send traffic.
fn disconnect(node: &mut Node) {
    node.key_digest = None;
    if let Some(description) = &mut node.description {
        description.address.clear();
        description.encryption = None;
    }
}

/// Returns the Unix time in milliseconds, unless the backup's epoch is later. Counting on from the backup would
/// repeat the epoch of any recovery or restore that happened after the backup was made.
fn next_epoch(previous: u64, now: WallTime) -> u64 {
    let millis = u64::try_from(now.0 / 1_000_000).unwrap_or(0);
    millis.max(previous.saturating_add(1))
}
