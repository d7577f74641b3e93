//! The node's record of its volumes and data folders, and the one check that data is what it should be.
//!
//! Each has a random identity, which is in an extended attribute of its directory and in an entry outside the
//! volumes directory. Data whose directory lacks the recorded identity is missing: nothing may create, mount or
//! back it up. The ledger describes the host's disks, so it is kept when the node leaves its cluster.

mod directory;
mod entries;
mod mounts;
mod rules;
#[cfg(test)]
mod tests;

use crate::local::is_anonymous;
use crate::tasks::assignment::AssignedTask;
use directory::Unmarkable;
pub(super) use directory::has_files;
use rules::{Ledger, Location};
use shoal_agent_runtime::Runtime;
use shoal_agent_runtime::volumes::{Volume, Volumes};
use shoal_core::data::volumes::{identity, noun};
use shoal_core::error_chain;
use shoal_core::model::{
    DataId, DataName, DataRecord, MountSource, RestartCondition, VolumeDriver, VolumeSlot,
};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

#[derive(Debug, thiserror::Error)]
pub(crate) enum LedgerError {
    #[error(
        "{} {name} is missing on its node: mount its disk or put it back, restore a backup (shoal volume restore \
         {name}), or start with an empty one (shoal volume forget {name})",
        noun(name)
    )]
    Missing { name: String },
    #[error(
        "{} {name} is missing on its node, and other files are in its place: mount its disk or put it back, restore \
         a backup (shoal volume restore {name}), or use these files (shoal volume adopt {name})",
        noun(name)
    )]
    Replaced { name: String },
    #[error(
        "{} {name} is missing on its node, because no disk is mounted at {point}: mount it. If the disk is gone, \
         restore a backup (shoal volume restore {name}), use the files that are there (shoal volume adopt {name}), or \
         start afresh (shoal volume forget {name})",
        noun(name)
    )]
    Unmounted { name: String, point: String },
    #[error(
        "volume {name} is a mirror that this node does not serve at the moment; see `shoal volume ls --cluster`"
    )]
    Closed { name: String },
    #[error("cannot use the node's record of its data")]
    Io(#[from] io::Error),
}

/// A handle to the ledger. All state is on disk.
#[derive(Clone, Debug)]
pub(crate) struct DataLedger {
    ledger: Ledger,
    volumes: Volumes,
}

/// The records by name, and the released identities.
pub(crate) type DataSurvey = (BTreeMap<String, DataRecord>, BTreeSet<DataId>);

impl DataLedger {
    pub(crate) fn new(runtime: &Runtime) -> Self {
        let config = runtime.config();
        Self {
            ledger: Ledger::new(config.state_dir.join("data-ledger"), config.volumes_dir.clone()),
            volumes: runtime.volumes().clone(),
        }
    }

    /// Fails if the data is missing. `expected` is the identity that the cluster has recorded.
    pub(crate) async fn verify(&self, name: &str, expected: Option<&DataId>) -> Result<(), LedgerError> {
        let location = self.locate(name).await;
        let expected = expected.cloned();
        self.run(move |ledger| {
            // A full disk must not prevent a backup.
            drop(ledger.follow(&location));
            ledger.verify(&location, expected.as_ref())
        })
        .await
    }

    /// Like `verify`, but also for a volume that is closed for its conversion to a mirror.
    pub(crate) async fn verify_files(&self, name: &str) -> Result<(), LedgerError> {
        let location = self.locate(name).await;
        self.run(move |ledger| ledger.verify_files(&location, None)).await
    }

    /// Returns whether the path is in a data folder that is missing. Blocks.
    pub(crate) fn is_in_missing_folder(&self, path: &str) -> bool {
        identity::enclosing(path)
            .filter(|name| self.ledger.is_data(name).unwrap_or(true))
            .any(|name| self.ledger.verify(&Location::new(name), None).is_err())
    }

    /// Fails unless the task would get all its recorded data.
    pub(crate) async fn admit(&self, task: &AssignedTask) -> Result<(), LedgerError> {
        let anonymous = task
            .data
            .keys()
            .filter(|name| VolumeSlot::of_volume(name).is_some());
        let anonymous = Vec::from_iter(anonymous.map(|name| (name.as_str(), None, true)));
        for (mounted, options, _) in named_mounts(task).into_iter().chain(anonymous) {
            for name in identity::enclosing(mounted) {
                let expected = task.data.get(name).cloned();
                let mut location = self.locate(name).await;
                if let Some(options) = options {
                    location = location.with_options(options);
                }
                let is_explicit = options.is_some();
                self.run(move |ledger| ledger.admit(&location, expected.as_ref(), is_explicit))
                    .await?;
            }
        }
        Ok(())
    }

    /// Records the data that an admitted task has mounted.
    pub(crate) async fn record_mounts(&self, task: &AssignedTask) -> Result<(), Unmarkable> {
        for (name, _, is_writable) in named_mounts(task) {
            let is_writer = is_writable && !task.own && !task.service_name.is_empty();
            let writer = is_writer.then(|| (task.service_name.clone(), identity::writer_number(&task.slot)));
            if is_writer || DataName::parse(name).is_volume() {
                self.record(name, writer).await?;
            }
            let starts_by_itself = !task.own || task.spec.restart.condition != RestartCondition::None;
            if DataName::parse(name).is_folder() && starts_by_itself {
                let location = Location::new(name);
                if let Err(error) = self.run(move |ledger| Ok(ledger.record_disk(&location)?)).await {
                    tracing::warn!(
                        name,
                        error = error_chain(&error),
                        "cannot record the disk of a bind source"
                    );
                }
            }
        }
        Ok(())
    }

    /// Gives existing data an identity unless it has one. A passing failure, as on a full disk, is only logged.
    pub(crate) async fn record(&self, name: &str, writer: Option<(String, u32)>) -> Result<(), Unmarkable> {
        let location = self.locate(name).await;
        let error = match self
            .run(move |ledger| Ok(ledger.record(&location, writer)?))
            .await
        {
            Ok(true) => {
                self.volumes.notify_change();
                return Ok(());
            }
            Ok(false) => return Ok(()),
            Err(LedgerError::Io(error)) => match error.downcast::<Unmarkable>() {
                Ok(unmarkable) => return Err(unmarkable),
                Err(other) => other.into(),
            },
            Err(other) => other,
        };
        tracing::warn!(
            name,
            error = error_chain(&error),
            "cannot record the identity of data"
        );
        Ok(())
    }

    /// Gives newly installed data this identity, or else the recorded one, or else a new one.
    pub(crate) async fn adopt(&self, name: &str, id: Option<DataId>) -> Result<(), LedgerError> {
        let location = self.locate(name).await;
        self.change(move |ledger| Ok(ledger.adopt(&location, id)?)).await
    }

    /// Records the changes that an older release has made to the data. After a failure, that data counts as missing.
    pub(crate) async fn catch_up(&self) {
        if let Err(error) = self.change(|ledger| Ok(ledger.catch_up()?)).await {
            tracing::warn!(
                error = error_chain(&error),
                "cannot record the changes of an older release to this node's data"
            );
        }
    }

    /// Ends the record of data that was removed or renamed on purpose.
    pub(crate) async fn release(&self, name: &str) -> Result<(), LedgerError> {
        let name = name.to_owned();
        self.change(move |ledger| Ok(ledger.release(&name, None)?)).await
    }

    /// Forgets missing data, or adopts the files in its place. Returns false if it is not missing.
    pub(crate) async fn resolve(
        &self,
        name: &str,
        expected: Option<DataId>,
        adopt: bool,
    ) -> Result<bool, LedgerError> {
        let location = self.locate(name).await;
        self.change(move |ledger| ledger.resolve(&location, expected.as_ref(), adopt))
            .await
    }

    /// Returns whether the volume or folder has an identity, or may have one. Blocks briefly.
    pub(crate) fn has_identity(&self, name: &str) -> bool {
        self.ledger.is_data(name).unwrap_or(true)
    }

    pub(crate) async fn record_of(&self, name: &str) -> Option<DataRecord> {
        let name = name.to_owned();
        self.run(move |ledger| Ok(ledger.record_of(&name)?)).await.ok()?
    }

    /// Records the folder in which `find` recognises a database, given the data's directory.
    pub(crate) async fn note_database(&self, name: &str, find: fn(&Path) -> Option<String>) {
        let location = self.locate(name).await;
        if let Ok(true) = self
            .run(move |ledger| Ok(ledger.note_database(&location, find)?))
            .await
        {
            self.volumes.notify_change();
        }
    }

    /// Records those of `volumes` that are new, and returns the state of all data on local disks.
    pub(crate) async fn survey(&self, volumes: &[Volume]) -> Result<DataSurvey, LedgerError> {
        // A replica's anonymous volume becomes data only when it is written to.
        let named = volumes
            .iter()
            .filter(|volume| VolumeSlot::of_volume(&volume.name).is_none());
        let locations: Vec<_> = named.map(Location::of_volume).collect();
        self.run(move |ledger| Ok(ledger.survey(&locations)?)).await
    }

    async fn locate(&self, name: &str) -> Location {
        let volume = self.volumes.inspect(name).await;
        volume.map_or_else(
            |_not_a_volume| Location::new(name),
            |volume| Location::of_volume(&volume),
        )
    }

    async fn change<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Ledger) -> Result<T, LedgerError> + Send + 'static,
    ) -> Result<T, LedgerError> {
        let result = self.run(work).await;
        self.volumes.notify_change();
        result
    }

    async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Ledger) -> Result<T, LedgerError> + Send + 'static,
    ) -> Result<T, LedgerError> {
        let ledger = self.ledger.clone();
        tokio::task::spawn_blocking(move || work(&ledger))
            .await
            .map_err(io::Error::from)?
    }
}

type VolumeOptions = BTreeMap<String, String>;

impl Location {
    fn of_volume(volume: &Volume) -> Self {
        let mut location = Self::new(&volume.name).with_options(&volume.options);
        location.is_exempt |=
            volume.is_plugin() || (is_anonymous(volume) && VolumeSlot::of_volume(&volume.name).is_none());
        location
    }

    fn with_options(self, options: &VolumeOptions) -> Self {
        let bound_dir = VolumeDriver::bound_dir(options).map(PathBuf::from);
        Self {
            is_exempt: !options.is_empty() && bound_dir.is_none(),
            bound_dir,
            ..self
        }
    }
}

/// Returns whether the task mounts the volume or folder, or a part of it. Unlike `task.data`, this includes new data.
pub(crate) fn mounts_data(task: &AssignedTask, name: &str) -> bool {
    let mut mounted = named_mounts(task).into_iter();
    mounted.any(|(mounted, ..)| identity::enclosing(mounted).any(|it| it == name))
        || VolumeSlot::of_volume(name) == Some(VolumeSlot::new(&task.service_name, &task.slot))
}

/// Returns the name or path of each mount, the volume options that it sets, and whether it is writable.
fn named_mounts(task: &AssignedTask) -> Vec<(&str, Option<&VolumeOptions>, bool)> {
    let mounts = task.spec.container.mounts.iter();
    let named = mounts.filter_map(|mount| match &mount.source {
        MountSource::Volume { name, driver, .. } => {
            let options = Some(&driver.options).filter(|options| !options.is_empty());
            Some((name.as_deref()?, options, !mount.read_only))
        }
        MountSource::Bind { path, .. } => Some((path.as_str(), None, !mount.read_only)),
        MountSource::Tmpfs { .. } | MountSource::Image { .. } => None,
    });
    named.collect()
}
