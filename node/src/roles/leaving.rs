//! The ends of a membership: leaving a cluster, and going on as its only manager.
//!
//! What a cluster gave this node goes when it leaves: tasks, networks, the manager's state, last of all the identity, so
//! that after a crash it can be asked to leave again. Images, volumes and logs stay.

use super::own::OwnManager;
use super::start::Running;
use super::{Roles, RolesError};
use crate::down::end_containers;
use crate::files::make_dir;
use crate::gate::Door;
use crate::identity::{Identity, Membership};
use shoal_core::model::{ClusterId, Role};
use shoal_manager::recover::recover;
use shoal_worker::local::WorkerView;
use std::time::Duration;
use tokio::time::timeout;

/// The others take a manager out of their number within a second or two.
const DEMOTION_PATIENCE: Duration = Duration::from_secs(30);
/// One round of a network that the kernel refuses takes less.
const NETWORK_PATIENCE: Duration = Duration::from_secs(10);
/// Who leaves by force does not wait long for a cluster that may be gone.
const FORCED_PATIENCE: Duration = Duration::from_secs(5);

/// A cluster that goes on with this manager alone.
#[derive(Clone, Debug)]
pub(crate) struct RecoveredCluster {
    pub cluster: ClusterId,
    pub epoch: u64,
}

impl Roles {
    /// Ends this node's membership. A manager is demoted first, which the cluster may refuse.
    pub(crate) async fn leave(&self, force: bool) -> Result<(), RolesError> {
        let mut running = self.running.try_lock().or(Err(RolesError::Busy))?;
        if Membership::load(&self.config.state("node"))?.is_none() {
            return Err(RolesError::NoMember);
        }
        if self.is_locked() && !force {
            return Err(RolesError::LeavingLocked);
        }
        if let Some(member) = running.as_ref() {
            self.give_up_management(member, force).await?;
        }
        let network = self.worker.borrow().as_ref().map(WorkerView::watch_network);
        if let Some(member) = running.take() {
            member.leave(end_containers(&self.runtime)).await?;
        } else {
            end_containers(&self.runtime).await?;
        }
        self.worker.send_replace(None);
        if let Some(mut network) = network {
            // Who keeps the network in order would make anew what is taken away now. Its status is told until it has ended.
            let ended = async { while network.changed().await.is_ok() {} };
            if timeout(NETWORK_PATIENCE, ended).await.is_err() {
                tracing::warn!("this node's network is still being worked on; it is taken away all the same");
            }
        }
        shoal_overlay_net::purge(self.net.clone())
            .await
            .map_err(RolesError::Network)?;
        self.site().retire().map_err(RolesError::Remove)?;
        for name in ["worker", "raft.retired", "node"] {
            let folder = self.config.state(name);
            super::manager::remove(&folder).map_err(RolesError::Remove)?;
        }
        for name in ["worker", "node"] {
            make_dir(&self.config.state(name), 0o700).map_err(|error| RolesError::Remove(error.source))?;
        }
        self.door.send_replace(Door::Alone);
        tracing::info!("this node has left its cluster");
        Ok(())
    }

    async fn give_up_management(&self, member: &Running, force: bool) -> Result<(), RolesError> {
        let mut state = member.member.clone();
        if state.borrow().membership.role == Role::Worker || state.borrow().removed.is_some() {
            return Ok(());
        }
        let patience = if force { FORCED_PATIENCE } else { DEMOTION_PATIENCE };
        let giving_up = async {
            let mut own = OwnManager::behind(&self.door).ok_or(RolesError::NoLeader)?;
            own.demote(force).await?;
            // Its sender lives as long as the roles.
            drop(
                state
                    .wait_for(|member| member.membership.role == Role::Worker)
                    .await,
            );
            Ok(())
        };
        match timeout(patience, giving_up).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(reason)) if force => {
                tracing::warn!(reason = %crate::chain(&reason), "the cluster did not let this manager go: it goes all the same");
                Ok(())
            }
            Ok(Err(RolesError::Refused(reason))) => Err(RolesError::Kept(reason)),
            Ok(Err(reason)) => Err(reason),
            Err(_) if force => Ok(()),
            Err(_) => Err(RolesError::NoLeader),
        }
    }

    /// Makes this manager the only one of its cluster; the others have to join anew.
    pub(crate) async fn recover(&self) -> Result<RecoveredCluster, RolesError> {
        let mut running = self.running.try_lock().or(Err(RolesError::Busy))?;
        let dir = self.config.state("node");
        let state = running.as_ref().map(|running| running.member.clone());
        let unlock_key = || state.as_ref()?.borrow().unlock_key.clone();
        let mut identity = Identity::load(&dir, unlock_key())?.ok_or(RolesError::NoMember)?;
        if identity.membership.role == Role::Worker {
            return Err(RolesError::NoManager);
        }
        if let Some(member) = running.take() {
            member.stop().await;
            // The keeper may have sealed the key anew before it stopped.
            identity.unlock_key = unlock_key();
        }
        if identity.unlock_key.is_some() {
            // Until the roles run again: if they do not start, the unlock key is needed for the next attempt.
            self.door.send_replace(Door::Locked);
        }
        let (folder, credentials) = (self.config.state("raft"), identity.credentials.clone());
        let recovering = tokio::task::spawn_blocking(move || recover(&folder, &credentials));
        let recovered = match recovering.await {
            Ok(recovered) => recovered,
            Err(panic) => std::panic::resume_unwind(panic.into_panic()),
        };
        if recovered.is_ok() {
            identity.membership.managers.clear();
            identity.save_membership(&dir)?;
        }
        let cluster = identity.membership.cluster.clone();
        let listener = self.site().listen(&identity.membership).await?;
        *running = Some(self.start(identity, Some(listener)).await?);
        let recovered = recovered?;
        tracing::warn!(epoch = recovered.epoch, demoted = ?recovered.demoted, old = %recovered.old_folder.display(), "the cluster goes on with this manager alone");
        Ok(RecoveredCluster {
            cluster,
            epoch: recovered.epoch,
        })
    }
}
