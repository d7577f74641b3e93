//! Who calls, and may they? Checked before any handler runs, on every connection alike.
//!
//! The certificate or the local socket says who the caller is, the store what it may do now, and the
//! table made from the protos what the RPC asks for. A caller that passes is put into the request's
//! extensions for the handlers.

mod layer;
mod on_behalf;
mod revocation;
#[cfg(test)]
mod tests;

pub use layer::{AccessLayer, REQUEST_ID};
pub(crate) use layer::{answer, guarded};
pub(crate) use on_behalf::ON_BEHALF_OF;
pub(crate) use revocation::check_admin;

use crate::driver::Handle;
use http::{HeaderMap, HeaderValue};
use shoal_api::{
    access::{Access, allowed},
    convert::{Details, HINT_RETRY, status},
    identity::{Identity, Party},
    v1::ErrorCode,
};
use shoal_core::{
    model::{ClusterId, NodeId, Role, WallTime},
    store::StoreView,
};
use std::time::Duration;
use tokio::time::timeout;
use tokio_util::task::{TaskTracker, task_tracker::TaskTrackerToken};
use tonic::Status;

/// How long to wait for a state that may know a caller that this one does not: an election at most.
const NEWER_STATE: Duration = Duration::from_secs(2);

/// Certificates say when they were made in whole seconds.
const CERTIFICATE_SECOND: i64 = 1_000_000_000;

/// Calls by which a member catches up: it may not know yet who calls.
const RAFT_CALLS: &str = "/shoal.v1.Raft/";

/// The stream of other managers' writes.
const RELAY_CALLS: &str = "/shoal.v1.Relay/";

/// Metadata of calls between managers: the epoch of the sender's state, and in a refusal the newer one that it missed.
pub(crate) const EPOCH: &str = "shoal-epoch";

/// Who is at the other end of a connection, as far as the connection itself shows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Peer {
    /// TLS without a certificate.
    Nobody,
    /// TLS with a certificate that our root signed and that is valid now.
    Certified {
        identity: Identity,
        /// When the certificate was made.
        issued: WallTime,
    },
    /// The local socket, opened by this user. Its mode decides who can open it.
    Socket { uid: Option<u32> },
}

/// A caller whose call was let through.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    pub peer: Peer,
    /// The request's id: the client's own, else made here. The same in log and answer.
    pub request_id: String,
    /// The manager that was asked, and passed the call on to this one.
    pub via: Option<NodeId>,
}

/// The node whose certificate a request came with.
pub fn caller_node(extensions: &tonic::Extensions) -> Option<NodeId> {
    match &extensions.get::<Caller>()?.peer {
        Peer::Certified {
            identity:
                Identity {
                    party: Party::Node { id, .. },
                    ..
                },
            ..
        } => Some(id.clone()),
        Peer::Certified { .. } | Peer::Nobody | Peer::Socket { .. } => None,
    }
}

/// What decides: which cluster this is, and the store's current word on its nodes.
#[derive(Clone, Debug)]
pub struct Guard {
    cluster: ClusterId,
    handle: Handle,
    /// Calls under way, without those between managers, which last.
    calls: TaskTracker,
}

impl Guard {
    pub fn new(cluster: ClusterId, handle: Handle) -> Self {
        Self {
            cluster,
            handle,
            calls: TaskTracker::new(),
        }
    }

    /// Waits until no call is under way.
    pub(crate) async fn idle(&self) {
        self.calls.close();
        self.calls.wait().await;
    }

    /// Counts a call for as long as the token is kept.
    fn begin(&self, path: &str) -> Option<TaskTrackerToken> {
        let lasts = path.starts_with(RAFT_CALLS) || path.starts_with(RELAY_CALLS);
        (!lasts).then(|| self.calls.token())
    }

    /// Like `check`. If this member's state may only be too old to know what the caller may do, it is brought up to date
    /// first. While that fails, as when the manager has just started, the caller is told to try again: a node that is
    /// refused ends its tasks.
    pub async fn admit(&self, path: &str, peer: &Peer) -> Result<(), Box<Details>> {
        self.learn_revocations(path, peer).await?;
        // One state for both questions: a newer one knows the caller that this one has refused.
        let view = self.handle.view();
        let checked = self.check_in(&view, path, peer);
        if checked.is_ok() || path.starts_with(RAFT_CALLS) || !self.may_be_newer(&view, peer) {
            return checked;
        }
        let updated = self.catch_up().await;
        self.check(path, peer)
            .or_else(|refusal| updated.and(Err(refusal)))
    }

    async fn catch_up(&self) -> Result<(), Box<Details>> {
        if let Ok(Ok(_)) = timeout(NEWER_STATE, self.handle.read_index()).await {
            return Ok(());
        }
        let message =
            "this manager's state is too old to know the caller, and no leader has brought it up to date";
        let details = Details::of(ErrorCode::Unavailable, message);
        Err(Box::new(details.with_hint(HINT_RETRY)))
    }

    /// Lets a call through or says why not.
    pub fn check(&self, path: &str, peer: &Peer) -> Result<(), Box<Details>> {
        self.check_in(&self.handle.view(), path, peer)
    }

    fn check_in(&self, view: &StoreView, path: &str, peer: &Peer) -> Result<(), Box<Details>> {
        let Some(allow) = allowed(path) else {
            let message = format!("this manager knows no call {path}");
            let details = Details::of(ErrorCode::Unsupported, message);
            return Err(Box::new(
                details.with_hint("client and manager differ in version: see `shoal version`"),
            ));
        };
        if allow.contains(&Access::Anyone) {
            return Ok(());
        }
        let rights = if path.starts_with(RAFT_CALLS) && self.may_be_member(view, peer) {
            MANAGER
        } else {
            self.rights(view, peer)?
        };
        if rights.iter().any(|right| allow.contains(right)) {
            return Ok(());
        }
        Err(Box::new(forbidden(path, peer, allow)))
    }

    /// Refuses a manager that missed how the cluster was recovered without it, and tells it the epoch.
    fn refuse_older_epoch(&self, path: &str, peer: &Peer, headers: &HeaderMap) -> Option<Status> {
        let theirs = epoch_of(headers)?;
        let ours = self.handle.view().epoch();
        if !path.starts_with(RAFT_CALLS) || theirs >= ours || self.node_of(peer).is_none() {
            return None;
        }
        let message = format!("this cluster is in epoch {ours}; the caller's state is of epoch {theirs}");
        let mut refusal = status(Details::of(ErrorCode::Forbidden, message));
        refusal.metadata_mut().insert(EPOCH, ours.into());
        Some(refusal)
    }

    /// On whose behalf a peer calls, and the manager that passes the call on, if one does. Nobody else speaks for others.
    /// A manager that is not known as one here yet would be taken to call for itself, so the state is brought up to date first.
    async fn speaker(
        &self,
        peer: Peer,
        on_behalf_of: Option<&HeaderValue>,
    ) -> Result<(Peer, Option<NodeId>), Box<Details>> {
        let Some(text) = on_behalf_of else {
            return Ok((peer, None));
        };
        if self.may_be_newer(&self.handle.view(), &peer) {
            self.catch_up().await?;
        }
        let is_manager = self
            .rights(&self.handle.view(), &peer)
            .is_ok_and(|rights| rights.contains(&Access::Manager));
        Ok(match self.node_of(&peer) {
            Some((manager, ..)) if is_manager => {
                let caller = text
                    .to_str()
                    .ok()
                    .and_then(|text| Peer::parse(text, &self.cluster));
                // What a newer manager may say of callers is not known here: they get no rights.
                (caller.unwrap_or(Peer::Nobody), Some(manager.clone()))
            }
            Some(_) | None => (peer, None),
        })
    }

    /// Does the certificate say more than the store does here?
    fn may_be_newer(&self, view: &StoreView, peer: &Peer) -> bool {
        if let Some(identity) = self.admin_of(peer) {
            return check_admin(view, identity).is_err();
        }
        let Some((id, role, _)) = self.node_of(peer) else {
            return false;
        };
        match view.node(id) {
            Some(node) => role == Role::Manager && node.spec.role == Role::Worker,
            None => !is_removed(view, id),
        }
    }

    /// A member that is new or far behind must take Raft messages from managers that it does not know as such: it learns of
    /// them by these. A demoted manager takes part until it is removed from Raft, which it must agree to; after that, a
    /// certificate from before the node's last known change gives nothing.
    fn may_be_member(&self, view: &StoreView, peer: &Peer) -> bool {
        let Some((id, Role::Manager, issued)) = self.node_of(peer) else {
            return false;
        };
        match view.node(id) {
            Some(node) => {
                let is_member = node.spec.role == Role::Manager || node.manager.is_some();
                is_member || issued.0 + CERTIFICATE_SECOND > node.meta.updated_at.0
            }
            None => !is_removed(view, id),
        }
    }

    /// The node of this cluster that a certificate names.
    fn node_of<'a>(&self, peer: &'a Peer) -> Option<(&'a NodeId, Role, WallTime)> {
        let Peer::Certified { identity, issued } = peer else {
            return None;
        };
        match &identity.party {
            Party::Node { id, role } if identity.cluster == self.cluster => Some((id, *role, *issued)),
            Party::Node { .. } | Party::Admin { .. } => None,
        }
    }

    /// What this peer may do now. A certificate never gives more than the store does, nor the store more
    /// than the certificate: a demoted manager's old one is a worker's, a removed node's is nothing.
    fn rights(&self, view: &StoreView, peer: &Peer) -> Result<&'static [Access], Box<Details>> {
        let identity = match peer {
            Peer::Nobody => return Ok(&[]),
            // The socket of a manager; a worker's own is guarded by the node.
            Peer::Socket { .. } => return Ok(&[Access::Socket, Access::Admin]),
            Peer::Certified { identity, .. } => identity,
        };
        if identity.cluster != self.cluster {
            let message = format!(
                "the certificate is of cluster {}, not of this one",
                identity.cluster
            );
            return Err(Box::new(Details::of(ErrorCode::Unauthenticated, message)));
        }
        let Party::Node { id, role } = &identity.party else {
            check_admin(view, identity)?;
            return Ok(&[Access::Admin]);
        };
        let Some(node) = view.node(id) else {
            let message = format!("node {id} does not belong to this cluster (any more)");
            let details = Details::of(ErrorCode::Forbidden, message).with_hint("join it again");
            return Err(Box::new(details));
        };
        Ok(match (role, node.spec.role) {
            (Role::Manager, Role::Manager) => MANAGER,
            (Role::Worker, _) | (Role::Manager, Role::Worker) => WORKER,
        })
    }
}

pub(crate) fn epoch_of(headers: &HeaderMap) -> Option<u64> {
    headers.get(EPOCH)?.to_str().ok()?.parse().ok()
}

const WORKER: &[Access] = &[Access::Worker];
const MANAGER: &[Access] = &[Access::Worker, Access::Manager];

fn is_removed(view: &StoreView, node: &NodeId) -> bool {
    let cluster = view.cluster();
    cluster.is_some_and(|cluster| cluster.status.removed_nodes.contains_key(node))
}

fn forbidden(path: &str, peer: &Peer, allow: &[Access]) -> Details {
    let wanted: Vec<&str> = allow.iter().map(|access| name(*access)).collect();
    let wanted = wanted.join(", ");
    let found = match peer {
        Peer::Nobody => {
            let message = format!("{path} needs a certificate ({wanted}); none was shown");
            return Details::of(ErrorCode::Unauthenticated, message)
                .with_hint("use the manager's local socket, or a context with a client certificate");
        }
        Peer::Socket { .. } => "the local socket".to_owned(),
        Peer::Certified { identity, .. } => match &identity.party {
            Party::Node { id, .. } => format!("node {id}"),
            Party::Admin { name, .. } => format!("administrator {name}"),
        },
    };
    Details::of(
        ErrorCode::Forbidden,
        format!("{found} may not call {path}: it is for {wanted}"),
    )
}

fn name(access: Access) -> &'static str {
    match access {
        Access::Anyone => "anyone",
        Access::Worker => "workers",
        Access::Manager => "managers",
        Access::Admin => "administrators",
        Access::Socket => "the local socket",
    }
}
