//! A copy's directory among the node's volumes, and the symlink that makes a mounted mirror a volume.

use crate::data::ledger::DataLedger;
use crate::data::trash::{Deletion, Trash};
use serde::{Deserialize, Serialize};
use shoal_agent_runtime::{
    ContainerId, ContainerState, DataUser, KillError, Runtime, Signal,
    volumes::{DataPlace, VolumeSpec},
};
use shoal_core::{
    data::mirror::protocol::Action,
    model::{Mirror, NodeId},
};
use shoal_drbd::Resource;
use std::{
    io::{self, Error},
    path::{Path, PathBuf},
};
use tokio::fs;

/// No volume's name starts with a dot.
const ROOT: &str = ".mirrors";
/// While this file exists, nothing may mount or create the volume on this node.
const CLOSED: &str = "closed";
const RECORD: &str = "record.json";

/// The last record that the node has acted on.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct Known {
    pub(super) node: NodeId,
    pub(super) mirror: Mirror,
}

impl Known {
    pub(super) fn is_primary(&self) -> bool {
        self.mirror.primary.node == self.node
    }
}

#[derive(Clone)]
pub(super) struct Site {
    pub(super) runtime: Runtime,
    pub(super) name: String,
    pub(super) dir: PathBuf,
}

/// Returns whether the volume is a mirror that this node does not serve. Blocks.
pub(crate) fn is_closed(volumes_dir: &Path, name: &str) -> bool {
    !name.starts_with('/')
        && (volumes_dir.join(ROOT).join(name).join(CLOSED).exists() || is_unmounted(volumes_dir, name))
}

/// Returns whether the volume leads to a mirror that is not mounted. Blocks.
pub(crate) fn is_unmounted(volumes_dir: &Path, name: &str) -> bool {
    link_target(volumes_dir, name).is_some_and(|it| !it.with_file_name("lost+found").exists())
}

fn link_target(volumes_dir: &Path, name: &str) -> Option<PathBuf> {
    volumes_dir
        .join(name)
        .join("_data")
        .read_link()
        .ok()
        .filter(|it| it.starts_with(volumes_dir.join(ROOT)))
}

pub(super) async fn names(runtime: &Runtime) -> Vec<String> {
    let mut names = entries(runtime.config().volumes_dir.join(ROOT)).await;
    names.retain(|it| !it.starts_with('.'));
    names
}

pub(super) async fn entries(dir: PathBuf) -> Vec<String> {
    let list = move || {
        std::fs::read_dir(dir)
            .into_iter()
            .flatten()
            .filter_map(|it| it.ok()?.file_name().into_string().ok())
            .collect()
    };
    tokio::task::spawn_blocking(list).await.unwrap_or_default()
}

pub(super) async fn sync(path: &Path) -> io::Result<()> {
    fs::File::open(path).await?.sync_all().await
}

pub(super) async fn remove_tree(path: &Path) -> io::Result<()> {
    if fs::try_exists(path).await? {
        fs::remove_dir_all(path).await
    } else {
        Ok(())
    }
}

impl Site {
    pub(super) fn new(runtime: &Runtime, name: &str) -> Self {
        Self {
            runtime: runtime.clone(),
            name: name.to_owned(),
            dir: runtime.config().volumes_dir.join(ROOT).join(name),
        }
    }

    pub(super) fn resource(&self, mirror: &Mirror) -> Resource {
        Resource {
            number: mirror.number,
            dir: self.dir.clone(),
        }
    }

    pub(super) fn ledger(&self) -> DataLedger {
        DataLedger::new(&self.runtime)
    }

    pub(super) async fn load(&self) -> io::Result<Option<Known>> {
        match fs::read(self.dir.join(RECORD)).await {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            bytes => serde_json::from_slice(&bytes?).map_err(|it| {
                Error::other(format!(
                    "{RECORD} in {} is damaged; delete it: {it}",
                    self.dir.display()
                ))
            }),
        }
    }

    pub(super) async fn save(&self, known: &Known) -> io::Result<()> {
        if !fs::try_exists(&self.dir).await? {
            fs::DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(&self.dir)
                .await?;
            sync(&self.dir.with_file_name("")).await?;
        }
        let new = self.dir.join("new");
        fs::write(&new, serde_json::to_vec(known)?).await?;
        sync(&new).await?;
        fs::rename(new, self.dir.join(RECORD)).await?;
        sync(&self.dir).await
    }

    pub(super) async fn set_closed(&self, is_closed: bool) -> io::Result<()> {
        let marker = self.dir.join(CLOSED);
        match (fs::try_exists(&marker).await?, is_closed) {
            (false, true) => fs::write(marker, "").await?,
            (true, false) => fs::remove_file(marker).await?,
            _ => return Ok(()),
        }
        sync(&self.dir).await
    }

    pub(super) fn is_linked(&self) -> bool {
        link_target(&self.runtime.config().volumes_dir, &self.name).is_some()
    }

    /// Creates the volume without its `_data`, and returns that path. A plain volume with files is renamed first.
    pub(super) async fn vacate(&self, spec: VolumeSpec, is_converted: bool) -> io::Result<PathBuf> {
        let volumes = self.runtime.volumes();
        let name = &self.name;
        self.unlink().await?;
        if !entries(self.runtime.config().volumes_dir.join(name).join("_data"))
            .await
            .is_empty()
        {
            volumes
                .set_aside(
                    DataPlace::Volume(name.clone()),
                    suffix(if is_converted { "moved" } else { "diverged" }),
                    is_converted,
                )
                .await
                .map_err(Error::other)?;
        }
        let data = volumes.ensure(name, spec).await.map_err(Error::other)?.mountpoint;
        if fs::try_exists(&data).await? {
            fs::remove_dir(&data).await?;
        }
        Ok(data)
    }

    /// Removes the volume if it is only a link to the mirror.
    pub(super) async fn unlink(&self) -> io::Result<()> {
        if self.is_linked() {
            self.set_closed(true).await?;
            Trash::new(&self.runtime)
                .delete(
                    &self.name,
                    Deletion {
                        now: true,
                        force: false,
                    },
                )
                .await
                .map_err(Error::other)?;
        }
        Ok(())
    }

    /// Returns the containers that mount the volume and have not exited.
    pub(super) async fn users(&self) -> io::Result<Vec<DataUser>> {
        let mut users = self
            .runtime
            .data_users(&[self.name.clone()].into(), &[])
            .await
            .map_err(Error::other)?;
        users.retain(|it| !matches!(it.state, ContainerState::Exited(_)));
        Ok(users)
    }

    /// Keeps a suspended database from answering reads from its cache. The list of containers outlives the daemon.
    pub(super) async fn set_frozen(&self, resource: &Resource, is_frozen: bool) -> io::Result<()> {
        let list = resource.run_dir().join("frozen");
        let ids: Vec<ContainerId> = match (list.exists(), is_frozen && self.is_linked()) {
            (false, true) => self
                .users()
                .await?
                .into_iter()
                .filter(|it| !it.is_paused)
                .map(|it| it.id)
                .collect(),
            (true, false) => serde_json::from_slice(&std::fs::read(&list)?).unwrap_or_default(),
            _ => return Ok(()),
        };
        std::fs::write(&list, serde_json::to_vec(&ids)?)?;
        // A container may have exited meanwhile.
        ids.iter()
            .for_each(|it| drop(self.runtime.set_frozen(it, is_frozen)));
        if is_frozen {
            Ok(())
        } else {
            std::fs::remove_file(list)
        }
    }

    pub(super) async fn execute(&self, action: Action, known: &Known) -> io::Result<()> {
        tracing::info!(volume = self.name, ?action, "changing a mirror's device");
        if matches!(action, Action::Detach | Action::Down) && self.is_linked() {
            // A failed disk must not keep the containers alive.
            drop(self.set_closed(true).await);
            for user in self.users().await? {
                if let Err(error @ KillError::Signal { .. }) = self.runtime.kill(&user.id, Signal::KILL).await
                {
                    return Err(Error::other(error));
                }
            }
        }
        let number = known.mirror.number;
        self.resource(&known.mirror)
            .execute(action, &known.mirror, !known.is_primary())
            .await?;
        if action == Action::Down {
            tokio::task::spawn_blocking(move || shoal_overlay_net::mirror_link::remove(number)).await??;
        }
        Ok(())
    }

    /// Removes the directory of a stopped copy. Unless the cluster has retired the copy, its image stays as a volume.
    pub(super) async fn remove(&self, is_retired: bool) -> io::Result<()> {
        self.unlink().await?;
        let image = self.dir.join("image");
        if !is_retired && fs::try_exists(&image).await? {
            let name = format!("{}{}", self.name, suffix("image"));
            let data = self
                .runtime
                .volumes()
                .ensure(&name, VolumeSpec::default())
                .await
                .map_err(Error::other)?
                .mountpoint;
            fs::rename(image, data.join("image")).await?;
            sync(&data).await?;
            tracing::warn!(
                volume = name,
                "keeping a copy of a mirror that the cluster no longer uses"
            );
        }
        remove_tree(&self.dir).await
    }
}

fn suffix(kind: &str) -> String {
    format!(".{kind}-{}", jiff::Timestamp::now().strftime("%Y%m%d-%H%M%S"))
}
