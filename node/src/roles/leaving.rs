//! Leaving a cluster, and recovering one with this node as its only manager.
//!
//! Leaving removes tasks, networks and the manager's state. Standalone containers and bridge networks stay, in
//! an implicit cluster. Images, volumes and logs are kept.

use super::local_manager::LocalManager;
use super::start::RunningRoles;
use super::transfer::ExportError;
use super::{InitSpec, JOIN_TIMEOUT, Roles, RolesError, transfer};
use crate::identity::{Identity, Membership};
use crate::router::ManagerRoute;
use shoal_api::{convert::error_details, v1::ErrorCode};
use shoal_core::error_chain;
use shoal_core::model::{ClusterId, Role, short_container_id};
use shoal_core::store::transfer::NodeContainers;
use shoal_manager::recover::recover;
use std::time::Duration;
use tokio::time::timeout;

/// Timeout for demotion, which normally takes a second or two.
const DEMOTION_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for demotion with `--force`, where the cluster may be gone.
const FORCED_DEMOTION_TIMEOUT: Duration = Duration::from_secs(5);

/// How long to wait for the new role after the node's own manager has failed to answer, as it does while it stops.
const STOPPING_TIMEOUT: Duration = Duration::from_secs(3);

/// The arguments of `cluster leave`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaveSpec {
    pub force: bool,
    /// Fails instead of removing standalone containers that cannot be kept, even with `force`.
    pub keep_containers: bool,
}

/// What happened to the standalone containers of a node that left, by name.
#[derive(Clone, Debug)]
pub(crate) enum LeftContainers {
    Kept(Vec<String>),
    Removed(Vec<String>),
}

/// A recovered cluster, with this node as its only manager.
#[derive(Clone, Debug)]
pub(crate) struct RecoveredCluster {
    pub cluster: ClusterId,
    pub epoch: u64,
}

impl Roles {
    /// Leaves the cluster. A manager is demoted first, which the cluster may reject.
    pub(crate) async fn leave(&self, spec: LeaveSpec) -> Result<LeftContainers, RolesError> {
        let mut running = self.running.try_lock().or(Err(RolesError::Busy))?;
        if Membership::load(&self.config.state("node"))?.is_none() {
            return Err(RolesError::NoMember);
        }
        if self.is_locked() && !spec.force {
            return Err(RolesError::LeavingLocked);
        }
        let lost = match Box::pin(self.leave_with_containers(&mut running, spec.force)).await {
            Ok(Some(kept)) => return Ok(LeftContainers::Kept(kept)),
            Ok(None) => Vec::new(),
            Err(RolesError::NotKept { names, .. }) if spec.force && !spec.keep_containers => names,
            Err(error) => return Err(error),
        };
        if let Some(member) = running.as_ref() {
            self.demote_self(member, spec.force).await?;
        }
        self.remove_cluster(running.take()).await?;
        self.events.standalone_removed();
        for layer in self.runtime.persistent_layers().await.unwrap_or_default() {
            if let Err(error) = self.runtime.remove_layer(&layer).await {
                tracing::warn!(%layer, error = %error_chain(&error), "cannot remove a container's files");
            }
        }
        if !lost.is_empty() {
            tracing::warn!(containers = ?lost, "removed standalone containers with their files");
        }
        Ok(LeftContainers::Removed(lost))
    }

    /// Leaves for an implicit cluster that has this node's containers and networks, and returns the names of
    /// the containers. Changes nothing if it returns `None`, because there are none, or `NotKept`.
    async fn leave_with_containers(
        &self,
        running: &mut Option<RunningRoles>,
        force: bool,
    ) -> Result<Option<Vec<String>>, RolesError> {
        // The containers that the cluster lists for a clone belong to its original.
        if self.manager_host().clone_marker().exists() {
            return self.check_no_files("this machine is a clone".to_owned()).await;
        }
        let Some(member) = running.as_ref() else {
            return self
                .check_no_files("the node is locked or has not started".to_owned())
                .await;
        };
        let is_implicit = member.implicit_cluster().is_some();
        let exported = match member.export().await {
            Ok(exported) => Ok(exported),
            Err(ExportError::Rejected(reason)) => Err(reason),
            Err(ExportError::Unavailable(reason)) => self.cached_containers().await.ok_or(reason),
        };
        if exported.as_ref().is_ok_and(NodeContainers::is_empty) {
            return Ok(None);
        }
        let view = member.manager().map(|handle| handle.view());
        if force && !is_implicit && member.can_dissolve() {
            let node = member.node();
            let containers = view.iter().flat_map(|view| view.containers_of_node(&node));
            let kept = containers.map(|container| container.spec.name.clone()).collect();
            member.dissolve().await?;
            return Ok(Some(kept));
        }
        let exported = match exported {
            Ok(exported) => exported,
            Err(reason) => return self.check_no_files(reason).await,
        };
        if is_implicit {
            return Err(RolesError::NotKept {
                names: transfer::names(&exported),
                reason:
                    "this single-node cluster exists to store them; `shoal cluster init` and `shoal cluster \
                    join` work without leaving it"
                        .to_owned(),
            });
        }
        let staged = self.stage_cluster(InitSpec::implicit(), exported.clone(), view.as_ref());
        let (identity, _, listener) = staged.await?;
        self.demote_self(member, force).await?;
        let managers = member.managers.clone();
        self.switch(running, &identity).await?;
        let started = running.insert(self.start(identity, Some(listener)).await?);
        transfer::remove_exported(&managers, &exported).await;
        // The node has left in any case, and `cluster info` shows what blocks it.
        let _timeout = timeout(JOIN_TIMEOUT, started.wait_until_ready(&self.route)).await;
        started.wait_for_containers().await;
        let kept = exported
            .containers
            .into_iter()
            .map(|container| container.spec.name);
        Ok(Some(kept.collect()))
    }

    /// Fails with `NotKept` if the node has the files of standalone containers, whose specs are unknown for
    /// this `reason`.
    async fn check_no_files(&self, reason: String) -> Result<Option<Vec<String>>, RolesError> {
        let layers = self.runtime.persistent_layers().await;
        let layers = layers.map_err(|error| RolesError::Remove(std::io::Error::other(error)))?;
        if layers.is_empty() {
            return Ok(None);
        }
        let worker = self.worker.borrow();
        let names = layers.iter().map(|layer| {
            let name = worker.as_ref().and_then(|worker| worker.container_name(layer));
            name.unwrap_or_else(|| short_container_id(layer.as_str()).to_owned())
        });
        let names = names.collect();
        Err(RolesError::NotKept { names, reason })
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
            let request = async {
                let mut manager = LocalManager::from_route(&self.route).ok_or(RolesError::NoLeader)?;
                manager.demote(force).await
            };
            let result = request.await;
            let patience = result.as_ref().err().map_or(limit, patience_after);
            let demoted = timeout(
                patience,
                state.wait_for(|member| member.membership.role == Role::Worker),
            );
            demoted
                .await
                .map(drop)
                .or_else(|_elapsed| result.and(Err(RolesError::NoLeader)))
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
        let raft_dir = self.config.state("raft");
        let credentials = identity.credentials.clone();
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

/// Returns how long the node may still become a worker after its request for that has failed. It also fails if a user has
/// just demoted the node, because a worker may not make it.
fn patience_after(error: &RolesError) -> Duration {
    let RolesError::Refused(status) = error else {
        return STOPPING_TIMEOUT;
    };
    match error_details(status).code() {
        ErrorCode::Forbidden => DEMOTION_TIMEOUT,
        ErrorCode::Unavailable | ErrorCode::OutcomeUnknown | ErrorCode::NotLeader => STOPPING_TIMEOUT,
        _ => Duration::ZERO,
    }
}
