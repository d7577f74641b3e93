//! Finds the directories behind a job's volumes, and the containers that use them.

use super::{DataJob, JobFailure, JobResult};
use serde::{Deserialize, Serialize};
use shoal_agent_runtime::volumes::{DataPlace, VolumeError};
use shoal_agent_runtime::{ContainerId, ContainerState, DataUser};
use shoal_core::model::{HostPath, VolumeDriver};
use shoal_core::volumes::is_path;
use std::collections::BTreeMap;
use std::path::PathBuf;

/// A volume or directory of a job.
#[derive(Debug)]
pub(super) struct DataSource {
    pub(super) place: DataPlace,
    /// The directory with the files; `None` for a volume that does not exist.
    pub(super) dir: Option<PathBuf>,
    pub(super) description: Description,
}

/// What a node needs, apart from the files, to create a volume again. Backups store it as JSON.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Description {
    /// The name under which it was backed up.
    pub(super) name: String,
    pub(super) labels: BTreeMap<String, String>,
    /// The directory that the volume's options bind.
    pub(super) bound_dir: Option<String>,
    /// Whether it is a compose project's directory.
    pub(super) is_project: bool,
}

impl DataSource {
    pub(super) fn existing_dir(&self) -> JobResult<PathBuf> {
        let missing = || JobFailure(format!("volume {} does not exist", self.description.name));
        self.dir.clone().ok_or_else(missing)
    }
}

impl DataJob {
    pub(super) async fn sources(&self) -> JobResult<Vec<DataSource>> {
        let mut sources = Vec::new();
        for volume in &self.volumes {
            sources.push(self.source(&volume.name).await?);
        }
        Ok(sources)
    }

    pub(super) async fn source(&self, name: &str) -> JobResult<DataSource> {
        let mut description = Description {
            name: name.to_owned(),
            ..Description::default()
        };
        if is_path(name) {
            description.is_project =
                self.worker.description.borrow().host_paths.get(name) == Some(&HostPath::Project);
            return Ok(folder(name, description).await);
        }
        let place = DataPlace::Volume(name.to_owned());
        let volume = match self.runtime.volumes().inspect(name).await {
            Err(VolumeError::NotFound { .. }) => {
                return Ok(DataSource {
                    place,
                    dir: None,
                    description,
                });
            }
            found => found?,
        };
        description.labels = volume.labels;
        description.bound_dir = VolumeDriver::bound_dir(&volume.options).map(ToString::to_string);
        match description.bound_dir.clone() {
            _ if volume.driver != "local" => Err(JobFailure(format!(
                "volume {name} belongs to the plugin {}",
                volume.driver
            ))),
            Some(dir) => Ok(folder(&dir, description).await),
            None if volume.options.is_empty() => Ok(DataSource {
                place,
                dir: Some(volume.mountpoint),
                description,
            }),
            None => Err(JobFailure(format!(
                "volume {name} is a mount of another file system"
            ))),
        }
    }

    pub(super) async fn users(&self, sources: &[DataSource]) -> JobResult<Vec<DataUser>> {
        let names = self.volumes.iter().map(|volume| volume.name.clone());
        let (paths, volumes): (Vec<_>, Vec<_>) = names.partition(|name| is_path(name));
        let dirs = sources.iter().filter_map(|source| source.dir.clone());
        let dirs: Vec<_> = dirs.chain(paths.into_iter().map(PathBuf::from)).collect();
        Ok(self
            .runtime
            .data_users(&volumes.into_iter().collect(), &dirs)
            .await?)
    }

    /// Returns the containers that mount the volumes, and fails unless all of them have exited.
    pub(super) async fn stopped_users(&self, sources: &[DataSource]) -> JobResult<Vec<DataUser>> {
        let users = self.users(sources).await?;
        match users
            .iter()
            .find(|user| !matches!(user.state, ContainerState::Exited(_)))
        {
            Some(user) => Err(JobFailure(format!(
                "container {} is using the volume; stop it first",
                self.container_name(&user.id)
            ))),
            None => Ok(users),
        }
    }

    /// Fails if a container may have written to the volumes since `before` were stopped or frozen.
    pub(super) async fn check_undisturbed(
        &self,
        sources: &[DataSource],
        before: &[DataUser],
    ) -> JobResult<()> {
        let is_idle = |user: &&DataUser| {
            let was = before.iter().find(|old| old.id == user.id);
            !user.writes
                || user.state == ContainerState::Created
                || was.is_some_and(|old| {
                    old.state == user.state && (user.is_paused || user.state != ContainerState::Running)
                })
        };
        match self.users(sources).await?.iter().find(|user| !is_idle(user)) {
            Some(user) => Err(JobFailure(format!(
                "container {} ran during the last pass over the files",
                self.container_name(&user.id)
            ))),
            None => Ok(()),
        }
    }

    pub(super) fn container_name(&self, id: &ContainerId) -> String {
        let posted = self
            .worker
            .board
            .all()
            .into_iter()
            .find(|posted| posted.container == *id);
        posted.map_or_else(|| id.to_string(), |posted| posted.task.name())
    }

    pub(super) async fn measure(&self) -> BTreeMap<String, u64> {
        let mut sizes = BTreeMap::new();
        for volume in &self.volumes {
            if let Ok(DataSource { dir: Some(dir), .. }) = self.source(&volume.name).await {
                sizes.insert(volume.name.clone(), DataPlace::measure(dir).await);
            }
        }
        sizes
    }
}

/// Returns a directory as a source. If the path is a symlink, as for data on another disk, it is the link's target.
async fn folder(path: &str, description: Description) -> DataSource {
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
