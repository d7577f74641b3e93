//! Autolock on this node: unlocking after a restart, and keeping `key.pem` sealed with the cluster's unlock key.
//!
//! A locked node runs neither manager nor worker, since both need the private key. The keeper owns the `KeyLock`.
//! A worker's key is never sealed, so a demoted manager first deletes everything that its key could open.

use super::manager::{ManagerSite, remove};
use super::start::Running;
use super::{Roles, RolesError};
use crate::gate::Door;
use crate::identity::{Identity, IdentityError, Membership};
use crate::key_file::UnlockKey;
use shoal_core::model::Role;
use shoal_core::store::StoreView;
use shoal_manager::driver::Handle;
use std::time::Duration;
use std::{fs, io};
use tokio::time::{sleep, timeout};

/// Before a key file that could not be written is written again: somebody has to make room on the disk.
const WRITE_AGAIN: Duration = Duration::from_secs(2);
/// Between attempts to reach a leader; an election takes about a second.
const READ_AGAIN: Duration = Duration::from_millis(200);
/// A sole manager leads at once; only a disk that hangs takes longer.
const SEAL_PATIENCE: Duration = Duration::from_secs(30);

/// The unlock key that the key file must be sealed with.
#[derive(Debug)]
pub(super) struct KeyLock {
    pub(super) desired: Option<UnlockKey>,
    /// Why the file is not in that state.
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
            self.door.send_replace(Door::Locked);
        }
        *running = Some(started?);
        tracing::info!("this manager was unlocked");
        Ok(())
    }

    pub(super) fn is_locked(&self) -> bool {
        matches!(*self.door.borrow(), Door::Locked)
    }
}

impl Running {
    /// Waits until the key file of a new cluster's manager is sealed.
    pub(super) async fn sealed(&self) {
        let mut member = self.member.clone();
        let sealed = member.wait_for(|member| member.unlock_key.is_some() || member.key_problem.is_some());
        if timeout(SEAL_PATIENCE, sealed).await.is_err() {
            tracing::warn!("this manager's key is not sealed yet; it will be when the manager serves");
        }
    }
}

impl KeyLock {
    pub(super) fn of(identity: &Identity) -> Self {
        Self {
            desired: identity.unlock_key.clone(),
            problem: None,
        }
    }

    /// Brings the key file into the desired state. A worker's manager must have stopped.
    pub(super) fn apply(&mut self, identity: &mut Identity, site: &ManagerSite) {
        if identity.membership.role == Role::Worker {
            self.desired = None;
        }
        // A write that failed may have replaced the file all the same.
        if self.desired == identity.unlock_key && self.problem.is_none() {
            return;
        }
        let problem = self.write(identity, site).err().map(|error| crate::chain(&error));
        match &problem {
            None => tracing::info!(
                sealed = self.desired.is_some(),
                "this node's key file follows autolock"
            ),
            Some(error) if self.problem.is_none() => {
                tracing::error!(error, "this node's key file cannot be changed for autolock");
            }
            Some(_) => {}
        }
        self.problem = problem;
    }

    fn write(&self, identity: &mut Identity, site: &ManagerSite) -> Result<(), RolesError> {
        if identity.membership.role == Role::Worker {
            erase_manager_data(site).map_err(RolesError::Remove)?;
        }
        Ok(identity.seal_key(&site.config.state("node"), self.desired.clone())?)
    }

    /// Seals the key file at once, before a new manager's certificate or data is written.
    pub(super) fn seal(
        &mut self,
        identity: &mut Identity,
        site: &ManagerSite,
        key: UnlockKey,
    ) -> Result<(), IdentityError> {
        self.desired = Some(key);
        identity.seal_key(&site.config.state("node"), self.desired.clone())
    }

    /// Waits until `apply` has something to do, and returns the key that is desired then.
    pub(super) async fn changed(&self, manager: Option<Handle>) -> Option<UnlockKey> {
        let other_key = async {
            match manager {
                Some(handle) => other_key(&handle, self.desired.as_ref()).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            key = other_key => key,
            () = sleep(WRITE_AGAIN), if self.problem.is_some() => self.desired.clone(),
        }
    }
}

/// Waits until the cluster's unlock key differs from `known`.
///
/// A manager that replays its log passes through old keys and through times without autolock. So a difference counts only in
/// a state that the leader has confirmed as current.
async fn other_key(handle: &Handle, known: Option<&UnlockKey>) -> Option<UnlockKey> {
    let differing = |view: StoreView| {
        let key = UnlockKey::of_cluster(&view.cluster()?.status.unlock_key);
        (key.as_ref() != known).then_some(key)
    };
    let mut applied = handle.applied();
    loop {
        applied.mark_unchanged();
        if differing(handle.view()).is_some() {
            match handle.read_index().await.ok().and_then(differing) {
                Some(key) => return key,
                None => sleep(READ_AGAIN).await,
            }
        } else if applied.changed().await.is_err() {
            // The keeper hears of the manager's end by itself.
            return std::future::pending().await;
        }
    }
}

/// Deletes the manager's folder and the copies that demotion and `cluster recover` keep beside it, durably.
fn erase_manager_data(site: &ManagerSite) -> io::Result<()> {
    site.retire()?;
    let state = &site.config.state_dir;
    for entry in fs::read_dir(state)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name == "raft.retired" || name.starts_with("raft.before-epoch-") {
            remove(&entry.path())?;
        }
    }
    fs::File::open(state)?.sync_all()
}
