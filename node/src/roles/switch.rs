//! Replaces this node's cluster with another on disk, so that a crash leaves it in exactly one of them.
//!
//! The next cluster is staged in `<state>/next`, and already lists the node's containers. Storing the identity
//! there commits the switch. The old cluster is then removed and the staged directories are moved into place,
//! if necessary by the next daemon.

use super::manager::remove_dir_if_exists;
use super::start::RunningRoles;
use super::{Roles, RolesError};
use crate::down::remove_containers;
use crate::files::make_dir;
use crate::identity::{Identity, Membership};
use crate::router::ManagerRoute;
use shoal_worker::local::WorkerView;
use std::path::PathBuf;
use std::time::Duration;
use std::{fs, io};
use tokio::time::timeout;

const STAGING_DIR: &str = "next";

/// How long to wait for the network to stop. Longer than one reconciliation round, even one that the kernel
/// rejects.
const NETWORK_STOP_TIMEOUT: Duration = Duration::from_secs(10);

impl Roles {
    /// Creates an empty staging directory and returns it.
    pub(super) fn begin_switch(&self) -> Result<PathBuf, RolesError> {
        let dir = self.config.state(STAGING_DIR);
        remove_dir_if_exists(&dir).map_err(RolesError::Remove)?;
        make_dir(&dir.join("node"), 0o700).map_err(|error| RolesError::Remove(error.source))?;
        Ok(dir)
    }

    /// Commits the staged switch to the cluster of `identity` and carries it out. The caller starts the roles.
    pub(super) async fn switch(
        &self,
        running: &mut Option<RunningRoles>,
        identity: &Identity,
    ) -> Result<(), RolesError> {
        identity.save(&self.config.state(STAGING_DIR).join("node"))?;
        self.remove_cluster(running.take()).await?;
        self.install_staged().map_err(RolesError::Remove)
    }

    /// Completes a committed switch, or discards one that was not committed.
    pub(super) async fn finish_interrupted_switch(&self) -> Result<(), RolesError> {
        let dir = self.config.state(STAGING_DIR);
        if Membership::load(&dir.join("node"))?.is_none() {
            return remove_dir_if_exists(&dir).map_err(RolesError::Remove);
        }
        tracing::info!("completing an interrupted change of clusters");
        // The old identity is removed last, and before anything is moved into place.
        if self.is_member()? {
            self.remove_cluster(None).await?;
        }
        self.install_staged().map_err(RolesError::Remove)
    }

    /// Stops the roles and removes the cluster's tasks, networks and state. The identity goes last, so that
    /// this can be repeated after a crash. Images, volumes, logs and writable layers are kept.
    pub(super) async fn remove_cluster(&self, running: Option<RunningRoles>) -> Result<(), RolesError> {
        let network = self.worker.borrow().as_ref().map(WorkerView::watch_network);
        match running {
            Some(member) => {
                let removal = remove_containers(&self.runtime);
                member
                    .leave(self.events.removing_all(&self.runtime, removal))
                    .await?;
            }
            None => remove_containers(&self.runtime).await?,
        }
        self.worker.send_replace(None);
        self.link.send_replace(None);
        if let Some(mut network) = network {
            // Wait for the network's reconciler to stop, or it would recreate what is purged below. Its
            // status channel closes when it stops.
            let stopped = async { while network.changed().await.is_ok() {} };
            if timeout(NETWORK_STOP_TIMEOUT, stopped).await.is_err() {
                tracing::warn!("the network reconciler is still running; removing the network anyway");
            }
        }
        shoal_worker::network::proxy::kill_all(&self.config.run_dir).await;
        shoal_overlay_net::purge(self.net.clone())
            .await
            .map_err(RolesError::Network)?;
        self.manager_host().retire().map_err(RolesError::Remove)?;
        for name in ["worker", "worker.damaged", "raft.retired", "raft.damaged", "node"] {
            remove_dir_if_exists(&self.config.state(name)).map_err(RolesError::Remove)?;
        }
        for name in ["worker", "node"] {
            make_dir(&self.config.state(name), 0o700).map_err(|error| RolesError::Remove(error.source))?;
        }
        self.route.send_replace(ManagerRoute::NoCluster);
        tracing::info!("this node has left its cluster");
        Ok(())
    }

    fn install_staged(&self) -> io::Result<()> {
        let staging = self.config.state(STAGING_DIR);
        // The identity goes last, because it marks the switch as pending.
        for name in ["raft.founding", "node"] {
            let from = staging.join(name);
            let to = self.config.state(name);
            if from.exists() {
                remove_dir_if_exists(&to)?;
                fs::rename(from, to)?;
                fs::File::open(&self.config.state_dir)?.sync_all()?;
            }
        }
        remove_dir_if_exists(&staging)
    }
}
