//! Authentication and authorization, checked before any handler runs and identically on every connection.
//!
//! A certificate, a token or the local socket identifies the caller, the store determines its current rights, and a
//! table generated from the protos lists the roles that each RPC allows. An authorized caller is added to the
//! request's extensions for the handlers.

mod first_message;
mod layer;
mod node_calls;
mod on_behalf;
mod revocation;
mod scope;
#[cfg(test)]
mod tests;
mod token;

pub(crate) use first_message::peek_message;
pub use layer::{AccessLayer, REQUEST_ID};
pub(crate) use layer::{guarded, handle_call, peer};
pub(crate) use on_behalf::ON_BEHALF_OF;
pub(crate) use revocation::user_rights;
pub(crate) use scope::CallScope;
pub use token::ConnectionInfo;

use crate::{audit::AuditLog, driver::DriverHandle};
use http::{HeaderMap, HeaderValue};
use shoal_api::{
    access::{Access, allowed},
    convert::{Details, HINT_RETRY, status},
    identity::{Identity, Principal},
    v1::ErrorCode,
};
use shoal_core::{
    model::{ClusterId, NodeId, Role, UserRole, WallTime},
    store::StoreView,
};
use std::time::Duration;
use tokio::time::timeout;
use tokio_util::task::{TaskTracker, task_tracker::TaskTrackerToken};
use tonic::Status;

/// How long to wait for this manager to catch up with the leader before rejecting an unknown caller. Covers
/// one election.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// The resolution of a certificate's issue time: one second, in nanoseconds.
const ISSUE_TIME_RESOLUTION_NS: i64 = 1_000_000_000;

/// The path prefix of Raft's RPCs. A lagging member may not know their caller yet, since it catches up
/// through them.
const RAFT_PATH_PREFIX: &str = "/shoal.v1.Raft/";

/// The path prefix of the stream that carries writes forwarded by other managers.
const RELAY_PATH_PREFIX: &str = "/shoal.v1.Relay/";

/// The metadata key for the sending manager's epoch, which increases with each `cluster recover`. When an
/// outdated manager is rejected, the response carries the current epoch under this key.
pub(crate) const EPOCH_HEADER: &str = "shoal-epoch";

/// The identity of the remote end, as established by the connection alone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Peer {
    /// TLS without a certificate.
    Anonymous,
    /// TLS with a currently valid certificate signed by the cluster's root, or a user's token.
    Certified {
        identity: Identity,
        /// The certificate's issue time.
        issued: WallTime,
    },
    /// The local socket, opened by this user. The socket's file mode controls access.
    Socket { uid: Option<u32> },
}

impl Peer {
    /// Returns a client's name and the digest of its credential, which a legacy certificate lacks.
    pub(crate) fn user(&self) -> Option<(&str, Option<[u8; 32]>)> {
        let Self::Certified { identity, .. } = self else {
            return None;
        };
        match &identity.party {
            Principal::Admin { name, credential } => Some((name, *credential)),
            Principal::Node { .. } => None,
        }
    }
}

/// An authorized caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    pub peer: Peer,
    /// The request id, supplied by the client or generated here. It appears in both the log and the response.
    pub request_id: String,
    /// The manager that forwarded the call to this one, if any.
    pub via: Option<NodeId>,
    pub(crate) scope: CallScope,
}

/// Returns the node whose certificate authenticated the request.
pub fn caller_node(extensions: &tonic::Extensions) -> Option<NodeId> {
    match &extensions.get::<Caller>()?.peer {
        Peer::Certified {
            identity:
                Identity {
                    party: Principal::Node { id, .. },
                    ..
                },
            ..
        } => Some(id.clone()),
        Peer::Certified { .. } | Peer::Anonymous | Peer::Socket { .. } => None,
    }
}

/// Authorizes calls based on the cluster id and the current contents of the store.
#[derive(Clone, Debug)]
pub struct AccessGuard {
    cluster: ClusterId,
    handle: DriverHandle,
    /// Calls in progress, excluding the long-lived streams between managers.
    calls: TaskTracker,
    audit: Option<AuditLog>,
}

impl AccessGuard {
    pub fn new(cluster: ClusterId, handle: DriverHandle) -> Self {
        Self {
            cluster,
            handle,
            calls: TaskTracker::new(),
            audit: None,
        }
    }

    pub(crate) fn with_audit(self, log: AuditLog) -> Self {
        Self {
            audit: Some(log),
            ..self
        }
    }

    /// Waits until no call is in progress.
    pub(crate) async fn wait_idle(&self) {
        self.calls.close();
        self.calls.wait().await;
    }

    /// Tracks a call until the returned token is dropped.
    fn track_call(&self, path: &str) -> Option<TaskTrackerToken> {
        let is_long_lived = path.starts_with(RAFT_PATH_PREFIX) || path.starts_with(RELAY_PATH_PREFIX);
        (!is_long_lived).then(|| self.calls.token())
    }

    /// Like `check`, but first catches up if the local state may be too old to know the caller's rights.
    ///
    /// If catching up fails, for example just after startup, the caller gets a retryable error. A definite
    /// rejection would make a node stop its tasks.
    pub async fn admit(&self, path: &str, peer: &Peer) -> Result<(), Box<Details>> {
        self.learn_revocations(path, peer).await?;
        // Use one view for both `check_in` and `may_be_newer`. Otherwise a caller that the first view rejects
        // and a newer one knows would be denied without a second check.
        let view = self.handle.view();
        let checked = self.check_in(&view, path, peer);
        if checked.is_ok() || path.starts_with(RAFT_PATH_PREFIX) || !self.may_be_newer(&view, peer) {
            return checked;
        }
        let updated = self.catch_up().await;
        self.check(path, peer).or_else(|error| updated.and(Err(error)))
    }

    async fn catch_up(&self) -> Result<(), Box<Details>> {
        if let Ok(Ok(_)) = timeout(CATCH_UP_TIMEOUT, self.handle.read_index()).await {
            return Ok(());
        }
        let message = "this manager's state is too old to know the caller, and no leader has brought it up to \
             date";
        let details = Details::new(ErrorCode::Unavailable, message);
        Err(Box::new(details.with_hint(HINT_RETRY)))
    }

    /// Authorizes a call or returns the reason for denying it.
    pub fn check(&self, path: &str, peer: &Peer) -> Result<(), Box<Details>> {
        self.check_in(&self.handle.view(), path, peer)
    }

    fn check_in(&self, view: &StoreView, path: &str, peer: &Peer) -> Result<(), Box<Details>> {
        let Some(allow) = allowed(path) else {
            let message = format!("this manager does not implement {path}");
            let details = Details::new(ErrorCode::Unsupported, message);
            return Err(Box::new(
                details.with_hint("client and manager differ in version: see `shoal version`"),
            ));
        };
        if allow.contains(&Access::Anyone) {
            return Ok(());
        }
        let rights = if path.starts_with(RAFT_PATH_PREFIX) && self.may_be_member(view, peer) {
            MANAGER_RIGHTS
        } else {
            self.rights(view, peer)?
        };
        if rights.iter().any(|right| allow.contains(right)) {
            return Ok(());
        }
        Err(Box::new(forbidden(path, peer, allow)))
    }

    /// Rejects a manager from before a cluster recovery, and sends it the current epoch.
    fn reject_older_epoch(&self, path: &str, peer: &Peer, headers: &HeaderMap) -> Option<Status> {
        let theirs = parse_epoch(headers)?;
        let ours = self.handle.view().epoch();
        if !path.starts_with(RAFT_PATH_PREFIX) || theirs >= ours || self.node_identity(peer).is_none() {
            return None;
        }
        let message = format!("this cluster is in epoch {ours}; the caller's state is of epoch {theirs}");
        let mut error = status(Details::new(ErrorCode::Forbidden, message));
        error.metadata_mut().insert(EPOCH_HEADER, ours.into());
        Some(error)
    }

    /// Returns the effective caller and, for a forwarded call, the forwarding manager.
    ///
    /// Only managers may call on behalf of others. The state is brought up to date first, because a manager
    /// that is not yet known as one would be treated as calling for itself.
    async fn effective_caller(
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
        Ok(match self.node_identity(&peer) {
            Some((manager, ..)) if is_manager => {
                let caller = text
                    .to_str()
                    .ok()
                    .and_then(|text| Peer::parse(text, &self.cluster));
                // If the original caller cannot be parsed, because a newer manager encoded it, treat it as
                // anonymous.
                (caller.unwrap_or(Peer::Anonymous), Some(manager.clone()))
            }
            Some(_) | None => (peer, None),
        })
    }

    /// Returns whether the peer's certificate may grant more than `view` shows, because this manager has not
    /// yet applied the join, promotion or user change behind it.
    fn may_be_newer(&self, view: &StoreView, peer: &Peer) -> bool {
        if let Some(identity) = self.admin_identity(peer) {
            return user_rights(view, identity).is_err();
        }
        let Some((id, role, _)) = self.node_identity(peer) else {
            return false;
        };
        match view.node(id) {
            Some(node) => role == Role::Manager && node.spec.role == Role::Worker,
            None => !is_removed(view, id),
        }
    }

    /// Returns whether to accept Raft messages from this peer.
    ///
    /// A new or lagging member must accept managers that its store does not list as such, since it learns of
    /// them through these messages. A demoted manager is accepted until it is removed from Raft, because the
    /// removal needs its vote. After that, its manager certificate is accepted only if it was issued after
    /// the node's last known change, which suggests a new promotion.
    fn may_be_member(&self, view: &StoreView, peer: &Peer) -> bool {
        let Some((id, Role::Manager, issued)) = self.node_identity(peer) else {
            return false;
        };
        match view.node(id) {
            Some(node) => {
                let is_member = node.spec.role == Role::Manager || node.manager.is_some();
                is_member || issued.0 + ISSUE_TIME_RESOLUTION_NS > node.meta.updated_at.0
            }
            None => !is_removed(view, id),
        }
    }

    /// Returns the node, role and issue time in a node certificate of this cluster.
    fn node_identity<'a>(&self, peer: &'a Peer) -> Option<(&'a NodeId, Role, WallTime)> {
        let Peer::Certified { identity, issued } = peer else {
            return None;
        };
        match &identity.party {
            Principal::Node { id, role } if identity.cluster == self.cluster => Some((id, *role, *issued)),
            Principal::Node { .. } | Principal::Admin { .. } => None,
        }
    }

    /// Returns the peer's current rights: those granted by both its certificate and the store. A demoted
    /// manager's old certificate grants worker rights, and a removed node's grants none.
    fn rights(&self, view: &StoreView, peer: &Peer) -> Result<&'static [Access], Box<Details>> {
        let identity = match peer {
            Peer::Anonymous => return Ok(&[]),
            // Users of a manager's local socket are administrators. A worker's socket never gets here: the
            // node daemon authorizes those calls.
            Peer::Socket { .. } => return Ok(&[Access::Socket, Access::Admin]),
            Peer::Certified { identity, .. } => identity,
        };
        if identity.cluster != self.cluster {
            let message = format!(
                "the certificate belongs to cluster {}, not to this one",
                identity.cluster
            );
            return Err(Box::new(Details::new(ErrorCode::Unauthenticated, message)));
        }
        let Principal::Node { id, role } = &identity.party else {
            return Ok(match user_rights(view, identity)?.role {
                UserRole::Viewer => &[Access::Viewer],
                UserRole::Operator => &[Access::Viewer, Access::Operator],
                UserRole::Admin => &[Access::Admin],
            });
        };
        let node = view.node(id).ok_or_else(|| Box::new(unknown_node(view, id)))?;
        Ok(match (role, node.spec.role) {
            (Role::Manager, Role::Manager) => MANAGER_RIGHTS,
            (Role::Worker, _) | (Role::Manager, Role::Worker) => WORKER_RIGHTS,
        })
    }
}

pub(crate) fn parse_epoch(headers: &HeaderMap) -> Option<u64> {
    headers.get(EPOCH_HEADER)?.to_str().ok()?.parse().ok()
}

const WORKER_RIGHTS: &[Access] = &[Access::Worker, Access::Owner];
const MANAGER_RIGHTS: &[Access] = &[Access::Worker, Access::Owner, Access::Manager];

pub(crate) fn is_removed(view: &StoreView, node: &NodeId) -> bool {
    let cluster = view.cluster();
    cluster.is_some_and(|cluster| cluster.status.removed_nodes.contains_key(node))
}

/// Returns the error for a node that the store lacks. A node stops its tasks when it gets `Forbidden`, which must not
/// happen while a restored cluster is on hold.
fn unknown_node(view: &StoreView, id: &NodeId) -> Details {
    if view.is_on_hold() && !is_removed(view, id) {
        let message =
            format!("node {id} joined after the restored backup was made, so the cluster does not have it");
        let hint = "run `shoal cluster leave --force` on it, which ends its tasks and keeps its volumes, and join it \
             with a token";
        return Details::new(ErrorCode::Busy, message).with_hint(hint);
    }
    let message = format!("node {id} does not belong to this cluster (any more)");
    Details::new(ErrorCode::Forbidden, message).with_hint("join it again")
}

fn forbidden(path: &str, peer: &Peer, allow: &[Access]) -> Details {
    let allowed_roles: Vec<&str> = allow.iter().map(|access| access_name(*access)).collect();
    let allowed_roles = allowed_roles.join(", ");
    let caller = match peer {
        Peer::Anonymous => {
            let message = format!("{path} needs a certificate ({allowed_roles}); none was presented");
            return Details::new(ErrorCode::Unauthenticated, message)
                .with_hint("use the manager's local socket, or a context with a client certificate");
        }
        Peer::Socket { .. } => "the local socket".to_owned(),
        Peer::Certified { identity, .. } => match &identity.party {
            Principal::Node { id, .. } => format!("node {id}"),
            Principal::Admin { name, .. } if allow.contains(&Access::Admin) => {
                let role = if allow.contains(&Access::Operator) {
                    "operator or admin"
                } else {
                    "admin"
                };
                let call = path.trim_start_matches("/shoal.v1.");
                let message = format!("user {name} may not call {call}: it needs the role {role}");
                let hint = if call.starts_with("Local/") {
                    "this command addresses a node; `ps`, `stats` and `volume ls` show your stacks with --cluster"
                } else {
                    "`shoal user whoami` shows your rights"
                };
                return Details::new(ErrorCode::Forbidden, message).with_hint(hint);
            }
            Principal::Admin { name, .. } => format!("user {name}"),
        },
    };
    Details::new(
        ErrorCode::Forbidden,
        format!("{caller} may not call {path}: it is for {allowed_roles}"),
    )
}

fn access_name(access: Access) -> &'static str {
    match access {
        Access::Anyone => "anyone",
        Access::Worker => "workers",
        Access::Manager => "managers",
        Access::Admin => "administrators",
        Access::Viewer => "viewers",
        Access::Operator => "operators",
        Access::Socket => "the local socket",
        Access::Owner => "the node that owns the object",
    }
}
