//! Finds the directories behind a job's volumes, and the containers that use them.

use super::{DataJob, JobFailure, JobResult};
use crate::{data::ledger::DataLedger, local::WorkerView};
use serde::{Deserialize, Serialize};
use shoal_agent_runtime::volumes::{DataPlace, VolumeError};
use shoal_agent_runtime::{ContainerId, ContainerState, DataUser, Runtime};
use shoal_core::model::{DataId, DataName, HostPath, VolumeDriver};
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

/// The volumes and data folders of this node.
pub(super) struct NodeData {
    pub(super) runtime: Runtime,
    pub(super) ledger: DataLedger,
    /// `None` until the node is a cluster member.
    pub(super) worker: Option<WorkerView>,
}

/// A volume or directory of a job.
#[derive(Debug)]
pub(super) struct DataSource {
    pub(super) place: DataPlace,
    /// The directory with the files; `None` for a volume that does not exist.
    pub(super) dir: Option<PathBuf>,
    pub(super) description: Description,
}

/// What a node needs, apart from the files, to create a volume again. Backups store it as JSON.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Description {
    /// The name under which it was backed up.
    pub(super) name: String,
    pub(super) labels: BTreeMap<String, String>,
    /// The directory that the volume's options bind.
    pub(super) bound_dir: Option<String>,
    /// The options of a volume that binds a directory.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) options: BTreeMap<String, String>,
    /// Whether it is a compose project's directory.
    pub(super) is_project: bool,
    /// The patterns of the paths that a backup has left out. Backups of earlier releases do not record them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) exclude: Option<Vec<String>>,
}

impl DataSource {
    pub(super) fn existing_dir(&self) -> JobResult<PathBuf> {
        let missing = || JobFailure(format!("volume {} does not exist", self.description.name));
        self.dir.clone().ok_or_else(missing)
    }

    /// Returns the paths by which a container can mount the files.
    pub(super) fn dirs(&self) -> impl Iterator<Item = PathBuf> {
        let named = Some(&self.description.name).filter(|name| DataName::parse(name).is_folder());
        let named = named.or(self.description.bound_dir.as_ref()).map(PathBuf::from);
        named.into_iter().chain(self.dir.clone())
    }
}

impl DataJob {
    pub(super) fn data(&self) -> NodeData {
        NodeData::new(&self.runtime, Some(self.worker.clone()))
    }

    pub(super) async fn sources(&self) -> JobResult<Vec<DataSource>> {
        let mut sources = Vec::new();
        for volume in &self.volumes {
            sources.push(self.data().source(&volume.name).await?);
        }
        Ok(sources)
    }

    /// Returns the identities that the cluster has recorded, by name.
    pub(super) fn identities(&self) -> JobResult<BTreeMap<String, DataId>> {
        let known = self.volumes.iter().filter(|volume| !volume.data.is_empty());
        known
            .map(|volume| Ok((volume.name.clone(), volume.data.parse()?)))
            .collect()
    }

    /// Fails if any of the job's data is missing, or is not the recorded data.
    pub(super) async fn verify(&self) -> JobResult<()> {
        let ledger = DataLedger::new(&self.runtime);
        let ids = self.identities()?;
        for volume in &self.volumes {
            ledger.verify(&volume.name, ids.get(&volume.name)).await?;
        }
        Ok(())
    }

    pub(super) async fn users(&self, sources: &[DataSource]) -> JobResult<Vec<DataUser>> {
        self.data().users(sources).await
    }

    pub(super) async fn stopped_users(&self, sources: &[DataSource]) -> JobResult<Vec<DataUser>> {
        self.data().stopped_users(sources).await
    }

    /// Fails if a container may have written to the volumes since `before` were stopped or frozen.
    pub(super) async fn check_undisturbed(
        &self,
        sources: &[DataSource],
        before: &[DataUser],
    ) -> JobResult<()> {
        match self.data().writer_since(sources, before).await? {
            Some(id) => Err(JobFailure(format!(
                "container {} ran during the last pass over the files",
                self.container_name(&id)
            ))),
            None => Ok(()),
        }
    }

    pub(super) fn container_name(&self, id: &ContainerId) -> String {
        self.data().container_name(id)
    }

    pub(super) async fn measure(&self) -> BTreeMap<String, u64> {
        let mut sizes = BTreeMap::new();
        for volume in &self.volumes {
            if let Ok(DataSource { dir: Some(dir), .. }) = self.data().source(&volume.name).await {
                sizes.insert(volume.name.clone(), DataPlace::measure(dir).await);
            }
        }
        sizes
    }
}

impl NodeData {
    pub(super) fn new(runtime: &Runtime, worker: Option<WorkerView>) -> Self {
        Self {
            runtime: runtime.clone(),
            ledger: DataLedger::new(runtime),
            worker,
        }
    }

    /// Returns the paths of the node's data folders.
    pub(super) async fn folders(&self) -> JobResult<BTreeSet<String>> {
        let recorded = self
            .ledger
            .survey(&[])
            .await?
            .0
            .into_keys()
            .filter(|name| DataName::parse(name).is_folder());
        let held = self
            .host_paths()
            .into_iter()
            .filter(|(_, state)| *state >= HostPath::Held);
        Ok(recorded.chain(held.map(|(path, _)| path)).collect())
    }

    pub(super) fn host_paths(&self) -> BTreeMap<String, HostPath> {
        let worker = self.worker.as_ref();
        worker
            .map(|it| it.description.borrow().host_paths.clone())
            .unwrap_or_default()
    }

    pub(super) async fn has_files(&self, source: &DataSource) -> JobResult<bool> {
        match source.dir.clone() {
            Some(dir) => Ok(self.runtime.volumes().has_files(dir).await?),
            None => Ok(false),
        }
    }

    pub(super) async fn source(&self, name: &str) -> JobResult<DataSource> {
        let mut description = Description {
            name: name.to_owned(),
            ..Description::default()
        };
        if DataName::parse(name).is_folder() {
            description.is_project = self.host_paths().get(name) == Some(&HostPath::Project);
            return Ok(folder(name, description).await);
        }
        let volume = match self.runtime.volumes().inspect(name).await {
            Err(VolumeError::NotFound { .. }) => {
                return Ok(DataSource {
                    place: DataPlace::Volume(name.to_owned()),
                    dir: None,
                    description,
                });
            }
            found => found?,
        };
        let dir = self.runtime.config().volumes_dir.clone();
        let own = name.to_owned();
        if tokio::task::spawn_blocking(move || crate::data::mirrors::is_unmounted(&dir, &own)).await? {
            return Err(crate::data::ledger::LedgerError::Closed {
                name: name.to_owned(),
            }
            .into());
        }
        description.labels = volume.labels;
        description.bound_dir = VolumeDriver::bound_dir(&volume.options).map(ToString::to_string);
        match description.bound_dir.clone() {
            _ if volume.driver != "local" => Err(JobFailure(format!(
                "volume {name} belongs to the plugin {}",
                volume.driver
            ))),
            Some(dir) => {
                description.options = volume.options;
                Ok(folder(&dir, description).await)
            }
            None if volume.options.is_empty() => {
                let place = self.runtime.volumes().place_of(name).await?;
                let dir = Some(match &place {
                    DataPlace::Folder(dir) => dir.clone(),
                    DataPlace::Volume(_) => volume.mountpoint,
                });
                Ok(DataSource {
                    place,
                    dir,
                    description,
                })
            }
            None => Err(JobFailure(format!(
                "volume {name} is a mount of another file system"
            ))),
        }
    }

    pub(super) async fn users(&self, sources: &[DataSource]) -> JobResult<Vec<DataUser>> {
        let dirs: Vec<_> = sources.iter().flat_map(DataSource::dirs).collect();
        let mut volumes = self.bound_volumes(&dirs).await?;
        volumes.extend(sources.iter().map(|source| source.description.name.clone()));
        Ok(self.runtime.data_users(&volumes, &dirs).await?)
    }

    /// Returns the containers that mount the volumes, and fails unless all of them have exited.
    pub(super) async fn stopped_users(&self, sources: &[DataSource]) -> JobResult<Vec<DataUser>> {
        let users = self.users(sources).await?;
        match users
            .iter()
            .find(|user| !matches!(user.state, ContainerState::Exited(_)))
        {
            Some(user) => Err(JobFailure(format!(
                "container {} is using the volume; stop it first, or scale its service to 0",
                self.container_name(&user.id)
            ))),
            None => Ok(users),
        }
    }

    /// Returns a container that may have written to the volumes since they had the users `before`.
    pub(super) async fn writer_since(
        &self,
        sources: &[DataSource],
        before: &[DataUser],
    ) -> JobResult<Option<ContainerId>> {
        let is_idle = |user: &&DataUser| {
            let was = before.iter().find(|old| old.id == user.id);
            !user.writes
                || user.state == ContainerState::Created
                || was.is_some_and(|old| {
                    old.state == user.state && (user.is_paused || user.state != ContainerState::Running)
                })
        };
        Ok(self
            .users(sources)
            .await?
            .iter()
            .find(|user| !is_idle(user))
            .map(|user| user.id.clone()))
    }

    fn container_name(&self, id: &ContainerId) -> String {
        let posted = self
            .worker
            .iter()
            .flat_map(|worker| worker.board.all())
            .find(|posted| posted.container == *id);
        posted.map_or_else(|| id.to_string(), |posted| posted.task.name())
    }
}

/// Returns a directory as a source. If the path is a symlink, as for data on another disk, it is the link's target.
pub(super) async fn folder(path: &str, description: Description) -> DataSource {
    let dir = tokio::fs::canonicalize(path).await.ok();
    let link = tokio::fs::read_link(path).await.ok();
    // The link dangles while its target is being replaced.
    let target = link.and_then(|link| Some(std::path::Path::new(path).parent()?.join(link)));
    DataSource {
        place: DataPlace::Folder(dir.clone().or(target).unwrap_or_else(|| path.into())),
        dir,
        description,
    }
}
