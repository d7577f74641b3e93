//! `cluster join` on a member: points it at managers that have moved.
//!
//! The node keeps its id, role and tasks. Nothing is stored unless a manager of its own cluster answers at one of the addresses.

use super::{NodeStatus, Roles, RolesError};
use crate::files::read_file;
use crate::identity::{IdentityError, Membership};
use crate::joining::diagnose;
use shoal_api::call::Managers;
use shoal_api::identity::JoinToken;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

/// A connection attempt to the old addresses, and an election. A cluster without a quorum is not waited for: the other
/// managers may get the same command next.
const READY_PATIENCE: Duration = Duration::from_secs(8);
const POLL: Duration = Duration::from_millis(100);

/// The addresses that `cluster join` was given. Those of the node itself stay as they are where they are absent.
#[derive(Clone, Debug)]
pub(crate) struct Reconnect {
    pub managers: Vec<String>,
    pub listen: Option<SocketAddr>,
    pub advertise: Option<String>,
    pub data_path: Option<IpAddr>,
}

/// A request for the loop that owns the identity, and the signal that it is in force.
pub(super) type ReconnectCall = (Reconnect, oneshot::Sender<()>);

impl Reconnect {
    pub(super) fn apply(self, membership: &mut Membership) {
        membership.suggested_managers = self.managers;
        membership.listen = self.listen.or(membership.listen);
        membership.advertise = self.advertise.or(membership.advertise.take());
        membership.data_path = self.data_path.or(membership.data_path);
    }
}

impl Roles {
    pub(crate) fn is_member(&self) -> Result<bool, RolesError> {
        Ok(Membership::load(&self.config.state("node"))?.is_some())
    }

    /// Points this member at managers. Returns its status once it is ready, or after `READY_PATIENCE`.
    pub(crate) async fn reconnect(
        &self,
        token: Option<JoinToken>,
        request: Reconnect,
    ) -> Result<NodeStatus, RolesError> {
        if self.is_locked() {
            return Err(IdentityError::Locked.into());
        }
        let (member, calls) = {
            let running = self.running.try_lock().or(Err(RolesError::Busy))?;
            let Some(running) = running.as_ref() else {
                self.refuse_member()?;
                return Err(RolesError::NoMember);
            };
            (running.member.borrow().clone(), running.reconnect.clone())
        };
        let root = read_file(&self.config.state("node").join("ca.pem")).map_err(IdentityError::from)?;
        let own = JoinToken::new(&root.unwrap_or_default(), "")?;
        if member.removed.is_some() || token.is_some_and(|token| token.root_digest() != own.root_digest()) {
            let cluster = member.membership.cluster;
            return Err(RolesError::Member { cluster });
        }
        // Shows no certificate: this node's may have expired while it could reach no manager.
        let managers = Managers::joining(request.managers.clone(), &own)?;
        managers.connect().await.map_err(diagnose)?;
        let (done, applied) = oneshot::channel();
        calls.send((request, done)).await.or(Err(RolesError::Busy))?;
        applied.await.or(Err(RolesError::Busy))?;
        let give_up = Instant::now() + READY_PATIENCE;
        loop {
            let status = self.status().await;
            if status.ready || Instant::now() >= give_up {
                return Ok(status);
            }
            sleep(POLL).await;
        }
    }
}
