//! Autolock on this node: unlocks after a restart, and keeps `key.pem` sealed (encrypted) with the cluster's
//! unlock key.
//!
//! A locked node runs neither manager nor worker, since both need the private key. A worker's key file is
//! never sealed, so before a demoted manager unseals its key, it deletes all data that the key could decrypt.
//! The `RoleManager` owns the `KeyLock`.

use super::manager::{ManagerHost, remove_dir_if_exists};
use super::start::RunningRoles;
use super::{Roles, RolesError};
use crate::identity::{Identity, IdentityError, Membership};
use crate::key_file::UnlockKey;
use crate::router::ManagerRoute;
use shoal_core::error_chain;
use shoal_core::model::Role;
use shoal_core::store::StoreView;
use shoal_manager::driver::DriverHandle;
use std::time::Duration;
use std::{fs, io};
use tokio::time::{sleep, timeout};

/// Delay before retrying a failed write of the key file, for example on a full disk.
const WRITE_RETRY_DELAY: Duration = Duration::from_secs(2);
/// Delay between attempts to reach a leader. An election takes about a second.
const READ_RETRY_DELAY: Duration = Duration::from_millis(200);
/// How long `cluster init` waits for the key file to be sealed. A sole manager becomes leader at once, so
/// only a hung disk takes this long.
const SEAL_TIMEOUT: Duration = Duration::from_secs(30);

/// Keeps the key file sealed with the `desired` unlock key, or unsealed if that is `None`.
#[derive(Debug)]
pub(super) struct KeyLock {
    pub(super) desired: Option<UnlockKey>,
    /// The reason why the key file is not in the desired state.
    pub(super) problem: Option<String>,
}

impl Roles {
    /// Starts the roles of a locked node. After an error the node is still locked.
    pub(crate) async fn unlock(&self, key: UnlockKey) -> Result<(), RolesError> {
        let mut running = self.running.lock().await;
        let dir = self.config.state("node");
        Membership::load(&dir)?.ok_or(RolesError::NoMember)?;
        if running.is_some() {
            return Err(RolesError::NotLocked);
        }
        let identity = Identity::load(&dir, Some(key))?.ok_or(RolesError::NoMember)?;
        let started = self.resume(identity).await;
        if started.is_err() {
            self.route.send_replace(ManagerRoute::Locked);
        }
        *running = Some(started?);
        tracing::info!("this manager was unlocked");
        Ok(())
    }

    pub(super) fn is_locked(&self) -> bool {
        matches!(*self.route.borrow(), ManagerRoute::Locked)
    }
}

impl RunningRoles {
    /// Waits until the key file of a new cluster's manager is sealed.
    pub(super) async fn wait_until_sealed(&self) {
        let mut member = self.member.clone();
        let sealed = member.wait_for(|member| member.unlock_key.is_some() || member.key_problem.is_some());
        if timeout(SEAL_TIMEOUT, sealed).await.is_err() {
            tracing::warn!("this manager's key is not sealed yet; it will be when the manager serves");
        }
    }
}

impl KeyLock {
    pub(super) fn new(identity: &Identity) -> Self {
        Self {
            desired: identity.unlock_key.clone(),
            problem: None,
        }
    }

    /// Rewrites the key file if it is not sealed with `desired`. If the node was demoted to a worker, its
    /// manager must already have stopped.
    pub(super) fn apply(&mut self, identity: &mut Identity, host: &ManagerHost) {
        if identity.membership.role == Role::Worker {
            self.desired = None;
        }
        // Rewrite after any failure even if the keys match, because the failed write may still have replaced
        // the file.
        if self.desired == identity.unlock_key && self.problem.is_none() {
            return;
        }
        let problem = self.write(identity, host).err().map(|error| error_chain(&error));
        match &problem {
            None => tracing::info!(
                sealed = self.desired.is_some(),
                "updated the key file for autolock"
            ),
            Some(error) if self.problem.is_none() => {
                tracing::error!(error, "cannot update the key file for autolock");
            }
            Some(_) => {}
        }
        self.problem = problem;
    }

    fn write(&self, identity: &mut Identity, host: &ManagerHost) -> Result<(), RolesError> {
        if identity.membership.role == Role::Worker {
            erase_manager_data(host).map_err(RolesError::Remove)?;
        }
        Ok(identity.seal_key(&host.config.state("node"), self.desired.clone())?)
    }

    /// Seals the key file immediately. Called before a new manager's certificate or data is written.
    pub(super) fn seal(
        &mut self,
        identity: &mut Identity,
        host: &ManagerHost,
        key: UnlockKey,
    ) -> Result<(), IdentityError> {
        self.desired = Some(key);
        identity.seal_key(&host.config.state("node"), self.desired.clone())
    }

    /// Waits until the cluster's unlock key changes or a failed write is due for a retry. Returns the key to
    /// seal with.
    pub(super) async fn changed(&self, manager: Option<DriverHandle>) -> Option<UnlockKey> {
        let key_change = async {
            match manager {
                Some(handle) => wait_for_key_change(&handle, self.desired.as_ref()).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            key = key_change => key,
            () = sleep(WRITE_RETRY_DELAY), if self.problem.is_some() => self.desired.clone(),
        }
    }
}

/// Waits until the cluster's unlock key differs from `known`.
///
/// A manager that replays its Raft log sees old keys and periods without autolock. A different key is
/// therefore returned only after the leader has confirmed that this manager's state is current.
async fn wait_for_key_change(handle: &DriverHandle, known: Option<&UnlockKey>) -> Option<UnlockKey> {
    let differing = |view: StoreView| {
        let key = UnlockKey::from_cluster(&view.cluster()?.status.unlock_key);
        (key.as_ref() != known).then_some(key)
    };
    let mut applied = handle.applied();
    loop {
        applied.mark_unchanged();
        if differing(handle.view()).is_some() {
            match handle.read_index().await.ok().and_then(differing) {
                Some(key) => return key,
                None => sleep(READ_RETRY_DELAY).await,
            }
        } else if applied.changed().await.is_err() {
            // The manager has stopped, which the `RoleManager` detects separately.
            return std::future::pending().await;
        }
    }
}

/// Durably deletes the manager's directory and the copies that demotion and `cluster recover` leave next to
/// it.
fn erase_manager_data(host: &ManagerHost) -> io::Result<()> {
    host.retire()?;
    let state = &host.config.state_dir;
    for entry in fs::read_dir(state)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name == "raft.retired" || name.starts_with("raft.before-epoch-") {
            remove_dir_if_exists(&entry.path())?;
        }
    }
    fs::File::open(state)?.sync_all()
}
