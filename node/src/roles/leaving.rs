//! Leaving a cluster, and recovering one with this node as its only manager.
//!
//! Leaving removes tasks, networks and the manager's state. The identity is removed last, so that leaving can
//! be retried after a crash. Images, volumes and logs are kept.

use super::local_manager::LocalManager;
use super::start::RunningRoles;
use super::{Roles, RolesError};
use crate::down::remove_containers;
use crate::files::make_dir;
use crate::identity::{Identity, Membership};
use crate::router::ManagerRoute;
use shoal_core::error_chain;
use shoal_core::model::{ClusterId, Role};
use shoal_manager::recover::recover;
use shoal_worker::local::WorkerView;
use std::time::Duration;
use tokio::time::timeout;

/// Timeout for demotion, which normally takes a second or two.
const DEMOTION_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait for the network to stop. Longer than one reconciliation round, even one that the kernel
/// rejects.
const NETWORK_STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for demotion with `--force`, where the cluster may be gone.
const FORCED_DEMOTION_TIMEOUT: Duration = Duration::from_secs(5);

/// A recovered cluster, with this node as its only manager.
#[derive(Clone, Debug)]
pub(crate) struct RecoveredCluster {
    pub cluster: ClusterId,
    pub epoch: u64,
}

impl Roles {
    /// Leaves the cluster. A manager is demoted first, which the cluster may reject.
    pub(crate) async fn leave(&self, force: bool) -> Result<(), RolesError> {
        let mut running = self.running.try_lock().or(Err(RolesError::Busy))?;
        if Membership::load(&self.config.state("node"))?.is_none() {
            return Err(RolesError::NoMember);
        }
        if self.is_locked() && !force {
            return Err(RolesError::LeavingLocked);
        }
        if let Some(member) = running.as_ref() {
            self.demote_self(member, force).await?;
        }
        let network = self.worker.borrow().as_ref().map(WorkerView::watch_network);
        if let Some(member) = running.take() {
            let removal = remove_containers(&self.runtime);
            member
                .leave(self.events.removing_all(&self.runtime, removal))
                .await?;
        } else {
            remove_containers(&self.runtime).await?;
        }
        self.worker.send_replace(None);
        if let Some(mut network) = network {
            // Wait for the network's reconciler to stop, or it would recreate what is purged below. Its
            // status channel closes when it stops.
            let stopped = async { while network.changed().await.is_ok() {} };
            if timeout(NETWORK_STOP_TIMEOUT, stopped).await.is_err() {
                tracing::warn!("the network reconciler is still running; removing the network anyway");
            }
        }
        shoal_overlay_net::purge(self.net.clone())
            .await
            .map_err(RolesError::Network)?;
        self.manager_host().retire().map_err(RolesError::Remove)?;
        for name in ["worker", "raft.retired", "node"] {
            let dir = self.config.state(name);
            super::manager::remove_dir_if_exists(&dir).map_err(RolesError::Remove)?;
        }
        for name in ["worker", "node"] {
            make_dir(&self.config.state(name), 0o700).map_err(|error| RolesError::Remove(error.source))?;
        }
        self.route.send_replace(ManagerRoute::NoCluster);
        tracing::info!("this node has left its cluster");
        Ok(())
    }

    async fn demote_self(&self, member: &RunningRoles, force: bool) -> Result<(), RolesError> {
        let mut state = member.member.clone();
        if state.borrow().membership.role == Role::Worker || state.borrow().removed.is_some() {
            return Ok(());
        }
        let limit = if force {
            FORCED_DEMOTION_TIMEOUT
        } else {
            DEMOTION_TIMEOUT
        };
        let demotion = async {
            let mut manager = LocalManager::from_route(&self.route).ok_or(RolesError::NoLeader)?;
            manager.demote(force).await?;
            // This cannot fail: the sender lives as long as the roles.
            drop(
                state
                    .wait_for(|member| member.membership.role == Role::Worker)
                    .await,
            );
            Ok(())
        };
        match timeout(limit, demotion).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(reason)) if force => {
                tracing::warn!(reason = %error_chain(&reason), "cannot demote this manager; leaving anyway");
                Ok(())
            }
            Ok(Err(RolesError::Refused(reason))) => Err(RolesError::LeaveRejected(reason)),
            Ok(Err(reason)) => Err(reason),
            Err(_) if force => Ok(()),
            Err(_) => Err(RolesError::NoLeader),
        }
    }

    /// Makes this manager the only one in its cluster. The other managers have to join again.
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
            // The `RoleManager` may have resealed the key before it stopped.
            identity.unlock_key = unlock_key();
        }
        if identity.unlock_key.is_some() {
            // Report the node as locked until the roles run again. If they fail to start, the node stays
            // locked and the user must enter the unlock key.
            self.route.send_replace(ManagerRoute::Locked);
        }
        let (raft_dir, credentials) = (self.config.state("raft"), identity.credentials.clone());
        let recovering = tokio::task::spawn_blocking(move || recover(&raft_dir, &credentials));
        let recovered = match recovering.await {
            Ok(recovered) => recovered,
            Err(panic) => std::panic::resume_unwind(panic.into_panic()),
        };
        if recovered.is_ok() {
            identity.membership.managers.clear();
            identity.save_membership(&dir)?;
        }
        let cluster = identity.membership.cluster.clone();
        let listener = self.manager_host().listen(&identity.membership).await?;
        *running = Some(self.start(identity, Some(listener)).await?);
        let recovered = recovered?;
        tracing::warn!(epoch = recovered.epoch, demoted = ?recovered.demoted, old = %recovered.old_dir.display(), "recovered the cluster with this node as its only manager");
        Ok(RecoveredCluster {
            cluster,
            epoch: recovered.epoch,
        })
    }
}
