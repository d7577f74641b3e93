//! Sets the damaged state of a manager or worker aside, so that the cluster can supply it again.

use super::manager::remove_dir_if_exists;
use super::role_manager::RoleManager;
use super::{Roles, RolesError};
use crate::down::remove_containers;
use crate::files::make_dir;
use crate::renewal::renew;
use shoal_api::call::Managers;
use std::path::Path;
use std::{fs, io};

impl RoleManager {
    /// Sets the manager's directory aside if the other managers have a leader. The next manager here is then a new Raft member,
    /// because one that has forgotten its log and its vote must never vote again. Without a leader, nothing is touched.
    pub(super) async fn discard_damaged_log(&self) -> Result<(), RolesError> {
        let membership = &self.identity.membership;
        let others = Managers::new(membership.manager_addresses(), &self.live, &membership.cluster)?;
        renew(&self.identity, &others, None).await?;
        set_aside(&self.host.config.state("raft")).map_err(RolesError::Remove)
    }
}

impl Roles {
    /// Sets the worker's directory aside. Its containers are stopped first, because their networks were recorded there.
    pub(super) async fn discard_damaged_assignments(&self) -> Result<(), RolesError> {
        remove_containers(&self.runtime).await?;
        set_aside(&self.config.state("worker")).map_err(RolesError::Remove)
    }
}

/// Replaces a directory with an empty one, and keeps it as `NAME.damaged` in place of an earlier one.
fn set_aside(dir: &Path) -> io::Result<()> {
    let aside = dir.with_extension("damaged");
    remove_dir_if_exists(&aside)?;
    fs::rename(dir, &aside)?;
    tracing::error!(path = %aside.display(), "damaged state was set aside; the cluster replaces it");
    make_dir(dir, 0o700).map_err(|error| error.source)
}
