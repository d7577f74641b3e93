//! `cluster restore`: makes this node the only manager of the cluster in a backup.
//!
//! The backup is unpacked and verified, and its images are loaded, before the node's identity is stored. Until then
//! the node is in no cluster, and the next start removes what an interrupted restore has left.

use super::manager::{BoundListener, bind, remove_dir_if_exists};
use super::{Roles, RolesError};
use crate::files::make_dir;
use crate::identity::{Identity, IdentityError, Membership};
use crate::key_file::UnlockKey;
use crate::routes::host_routes;
use crate::{address, crash};
use shoal_core::error_chain;
use shoal_core::model::{Availability, ExternalCa, Role, SecretText, StoreLocation, WallTime};
use shoal_images::image::{LoadError, Progress};
use shoal_manager::leader::backup::SavedImage;
use shoal_manager::restore::{BackupChoice, OpenedBackup, RestoreConfig, discard_staged};
use std::io::Read;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

/// The directory, in the state directory, into which a backup is unpacked.
const UNPACK_DIR: &str = "restore-staging";

/// The location of a backup.
pub(crate) enum BackupSource {
    /// A backup file, which is read on a blocking thread.
    File(Box<dyn Read + Send>),
    Store(StoreLocation, BackupChoice),
}

/// The arguments of `cluster restore`.
#[derive(Clone, Debug)]
pub(crate) struct RestoreSpec {
    pub password: SecretText,
    pub listen: Option<SocketAddr>,
    pub advertise: Option<String>,
    pub data_path: Option<IpAddr>,
    pub availability: Availability,
    pub as_new_cluster: bool,
    pub external_cas: Vec<ExternalCa>,
}

/// The result of a restore.
#[derive(Clone, Debug)]
pub(crate) struct RestoreOutcome {
    pub membership: Membership,
    pub epoch: u64,
    pub backup_time: WallTime,
    pub images: usize,
    pub warnings: Vec<String>,
}

impl Roles {
    /// Restores a cluster and starts its manager. The cluster is on hold.
    pub(crate) async fn restore(
        &self,
        source: BackupSource,
        spec: RestoreSpec,
    ) -> Result<RestoreOutcome, RolesError> {
        let mut running = self.running.try_lock().or(Err(RolesError::Busy))?;
        if running.as_ref().is_some_and(|it| it.implicit_cluster().is_some()) {
            return Err(RolesError::Implicit);
        }
        self.check_not_member()?;
        let committed = Box::pin(self.commit_restore(source, spec)).await;
        if let Err(error) = self.clean_up_restore() {
            tracing::warn!(error = %error_chain(&error), "cannot remove the files of a restore");
        }
        let (identity, listener, outcome) = committed?;
        tracing::warn!(cluster = %outcome.membership.cluster, epoch = outcome.epoch, "restored a cluster from a backup; it is on hold");
        *running = Some(self.start(identity, Some(listener)).await?);
        Ok(outcome)
    }

    /// Removes the unpacked backup, and the manager's directory unless the restore was committed.
    pub(super) fn clean_up_restore(&self) -> Result<(), RolesError> {
        remove_dir_if_exists(&self.config.state(UNPACK_DIR)).map_err(RolesError::Remove)?;
        if !self.is_member()? {
            discard_staged(&self.config.state("raft")).map_err(RolesError::Remove)?;
        }
        Ok(())
    }

    async fn commit_restore(
        &self,
        source: BackupSource,
        spec: RestoreSpec,
    ) -> Result<(Identity, BoundListener, RestoreOutcome), RolesError> {
        let advertise = spec.advertise.as_deref();
        let listen = spec
            .listen
            .or(address::first_listener(self.config.listen, advertise));
        let bound = bind(listen.unwrap_or(self.config.listen)).await?;
        let backup = self.open_backup(source, spec.password).await?;
        crash::reached("restore.1-unpacked");
        let staged = backup.stage(RestoreConfig {
            dir: self.config.state("raft"),
            address: address::manager_address(advertise, bound.1, address::detect(&[])),
            availability: spec.availability,
            routes: host_routes(),
            as_new_cluster: spec.as_new_cluster,
            external_cas: spec.external_cas,
        });
        let restored = staged.await?;
        crash::reached("restore.2-staged");
        let mut images = 0;
        let mut warnings = backup.warnings().to_vec();
        for (image, path) in backup.images() {
            match self.load_image(image, &path).await? {
                None => images += 1,
                Some(problem) => warnings.push(format!("image {} was not restored: {problem}", image.digest)),
            }
        }
        warnings.extend(backup.restore_project_files().await);
        crash::reached("restore.3-images-loaded");
        let identity = Identity {
            membership: Membership {
                listen,
                advertise: spec.advertise,
                advertise_setting: Some(self.advertise_setting()),
                data_path: spec.data_path,
                ..Membership::new(restored.cluster, restored.node, Role::Manager)
            },
            credentials: restored.credentials,
            unlock_key: UnlockKey::from_cluster(&restored.unlock_key.0),
        };
        identity.save(&self.config.state("node"))?;
        crash::reached("restore.4-committed");
        let outcome = RestoreOutcome {
            membership: identity.membership.clone(),
            epoch: restored.epoch,
            backup_time: backup.time(),
            images,
            warnings,
        };
        Ok((identity, bound, outcome))
    }

    async fn open_backup(
        &self,
        source: BackupSource,
        password: SecretText,
    ) -> Result<OpenedBackup, RolesError> {
        let dir = self.config.state(UNPACK_DIR);
        remove_dir_if_exists(&dir).map_err(RolesError::Remove)?;
        make_dir(&dir, 0o700).map_err(IdentityError::from)?;
        Ok(match source {
            BackupSource::File(file) => OpenedBackup::from_file(file, password, dir).await?,
            BackupSource::Store(location, choice) => {
                OpenedBackup::from_store(&self.config.programs.data, (location, password), &choice, &dir)
                    .await?
            }
        })
    }

    /// Loads and tags an image. Returns the problem of an image that was already damaged when it was backed up, since
    /// that must not prevent the restore.
    async fn load_image(&self, image: &SavedImage, path: &Path) -> Result<Option<String>, RolesError> {
        let failed = |error: &dyn std::error::Error| RolesError::RestoreImage {
            image: image.digest.clone(),
            reason: error_chain(error),
        };
        let images = self.runtime.images();
        let archive = tokio::fs::File::open(path)
            .await
            .map_err(|error| failed(&error))?;
        match images.load(archive, &Progress::none()).await {
            Ok(_) => {}
            Err(
                error @ (LoadError::Mismatch { .. } | LoadError::Missing { .. } | LoadError::Document(_)),
            ) => {
                return Ok(Some(error_chain(&error)));
            }
            Err(error) => return Err(failed(&error)),
        }
        // Free the space for the next image.
        tokio::fs::remove_file(path)
            .await
            .map_err(|error| failed(&error))?;
        for tag in image.tags.iter().filter_map(|tag| tag.parse().ok()) {
            images
                .tag(&image.digest, &tag)
                .await
                .map_err(|error| failed(&error))?;
        }
        Ok(None)
    }
}
