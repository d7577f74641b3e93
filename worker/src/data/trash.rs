//! The one way in which a node deletes a volume: its files go to the trash, from which they can come back.
//!
//! A deleted volume's directory has a note with its name and identity. [`upkeep`] deletes it for good.

pub(crate) mod upkeep;

use super::anonymous::AnonymousVolumes;
use super::last_use::LastUse;
use super::ledger::{self, DataLedger};
use crate::clock;
use crate::local::is_anonymous;
use shoal_agent_runtime::Runtime;
use shoal_agent_runtime::volumes::{DataPlace, Volume, VolumeError, Volumes};
use shoal_core::error_chain;
use shoal_core::model::{DeletedVolume, STACK_LABEL, VolumeDriver, VolumeSlot};
use shoal_images::content::disk::DiskError;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

/// The note in the directory of a deleted volume. It stays there until an undelete is complete.
const NOTE_FILE: &str = "deleted.json";

/// The file that remembers a deleted volume's size, because measuring it takes long.
const SIZE_FILE: &str = "deleted-size";

const SHORT_DISK: &str = "the disk of its node is short of space";

/// Held from the writing of a note until its directory has moved. Two deletions of one volume would otherwise leave the id of one
/// in the directory that is named after the other.
static MOVING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// A handle to the node's trash. All state is on disk.
#[derive(Clone, Debug)]
pub(crate) struct Trash {
    runtime: Runtime,
    ledger: DataLedger,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Deletion {
    /// Whether to forget a volume that its plugin cannot remove.
    pub(crate) force: bool,
    /// Whether to skip the trash.
    pub(crate) now: bool,
}

/// What has become of a deleted volume's files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Kept,
    /// The volume had no files of its own, or was to be deleted at once.
    Gone,
    /// The files cannot be expected to come back, for this reason.
    Lost(&'static str),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum UndeleteError {
    #[error(
        "the trash has no volume with the id {0}; it may have expired, or have been evicted from a short disk"
    )]
    NotFound(String),
    #[error("this node has another volume named {0}; remove that one first, which moves it to the trash")]
    Exists(String),
    #[error(transparent)]
    Volume(#[from] VolumeError),
    #[error(transparent)]
    Ledger(#[from] ledger::LedgerError),
}

impl Trash {
    pub(crate) fn new(runtime: &Runtime) -> Self {
        Self {
            runtime: runtime.clone(),
            ledger: DataLedger::new(runtime),
        }
    }

    /// Deletes a volume that no container uses, and releases its identity even if the caller is cancelled.
    pub(crate) async fn delete(&self, name: &str, deletion: Deletion) -> Result<Fate, VolumeError> {
        let this = self.clone();
        let name = name.to_owned();
        let removal = tokio::spawn(async move {
            let fate = this.dispose(&name, deletion).await?;
            if let Err(error) = this.ledger.release(&name).await {
                tracing::warn!(
                    name,
                    error = error_chain(&error),
                    "a removed volume will count as missing"
                );
            }
            Ok(fate)
        });
        removal.await.unwrap_or(Err(VolumeError::Stopped))
    }

    /// Returns why the files of a volume that is deleted now could not be expected to come back.
    pub(crate) fn obstacle(&self, volume: &Volume) -> Option<&'static str> {
        if volume.is_plugin() {
            Some("it belongs to a plugin")
        } else {
            (volume.options.is_empty() && upkeep::is_short(&self.runtime)).then_some(SHORT_DISK)
        }
    }

    /// Returns the deleted volumes. Their sizes are 0 unless `with_sizes` is set.
    pub(crate) async fn list(&self, with_sizes: bool) -> Vec<DeletedVolume> {
        let dir = self.volumes().trash_directory();
        let read = move || {
            let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
            Vec::from_iter(entries.filter_map(|entry| read_note(&entry.path())))
        };
        let mut volumes = tokio::task::spawn_blocking(read).await.unwrap_or_default();
        if with_sizes {
            for volume in &mut volumes {
                volume.size = size_of(self.volumes().trash_directory().join(&volume.id)).await;
            }
        }
        volumes.sort_by(|one, other| (&one.name, one.deleted_at).cmp(&(&other.name, other.deleted_at)));
        volumes
    }

    /// Deletes a volume in the trash for good.
    pub(crate) async fn purge(&self, volume: &DeletedVolume) -> Result<(), VolumeError> {
        self.volumes().purge(&volume.id, None).await
    }

    /// Returns the deleted volume with this id, or the volume `name` if its undelete was interrupted.
    pub(crate) fn find(&self, id: &str, name: Option<&str>) -> Result<DeletedVolume, UndeleteError> {
        let dirs = [
            Some(self.volumes().trash_directory().join(id)),
            name.map(|name| self.volumes().directory(name)),
        ];
        let mut notes = dirs.iter().flatten().filter_map(|dir| read_note(dir));
        notes
            .find(|note| note.id == id)
            .ok_or_else(|| UndeleteError::NotFound(id.to_owned()))
    }

    /// Returns whether the volume `name` is the deleted one, whose undelete was interrupted.
    pub(crate) fn has_left(&self, volume: &DeletedVolume, name: &str) -> bool {
        read_note(&self.volumes().directory(name)).is_some_and(|note| note.id == volume.id)
    }

    /// Brings a volume back under `name`, with the identity in `volume`. Calling it again completes an interrupted call.
    pub(crate) async fn undelete(&self, volume: &DeletedVolume, name: &str) -> Result<(), UndeleteError> {
        let dir = self.volumes().directory(name);
        if !self.has_left(volume, name) {
            if dir.exists() {
                return Err(UndeleteError::Exists(name.to_owned()));
            }
            // Whichever service has the name now is to take the volume over.
            LastUse::update(&self.volumes().trash_directory().join(&volume.id), |used| {
                used.owner = None;
                used.generation = None;
                used.baseline = None;
            });
            self.volumes().take_from_trash(&volume.id, name).await?;
        }
        self.ledger.adopt(name, volume.data.clone()).await?;
        let replica = VolumeSlot::of_volume(name).map(|replica| (replica.service.to_owned(), replica.number));
        for writer in volume.writers.clone().into_iter().chain(replica) {
            drop(self.ledger.record(name, Some(writer)).await);
        }
        for file in [SIZE_FILE, NOTE_FILE] {
            drop(tokio::fs::remove_file(dir.join(file)).await);
        }
        Ok(())
    }

    async fn dispose(&self, name: &str, deletion: Deletion) -> Result<Fate, VolumeError> {
        let volumes = self.volumes();
        // The files of a volume with a damaged record are worth as much as any.
        let volume = match volumes.inspect(name).await {
            Err(VolumeError::Record { .. } | VolumeError::Version { .. } | VolumeError::Disk { .. }) => None,
            found => Some(found?),
        };
        let obstacle = volume.as_ref().and_then(|volume| self.obstacle(volume));
        let is_plugin = volume.as_ref().is_some_and(Volume::is_plugin);
        if deletion.now || is_plugin || !self.has_own_files(name, volume.as_ref()).await {
            volumes.destroy(name, &[], deletion.force).await?;
            return Ok(match obstacle {
                Some(reason) if is_plugin && !deletion.now => Fate::Lost(reason),
                Some(_) | None => Fate::Gone,
            });
        }
        let note = self.describe(name, volume.as_ref()).await;
        let dir = volumes.directory(name);
        let id = note.id.clone();
        let _turn = MOVING.lock().await;
        if let Err(error @ VolumeError::NotFound { .. }) = volumes.inspect(name).await {
            return Err(error);
        }
        let noted = tokio::task::spawn_blocking(move || write_note(&dir, &note)).await;
        let moved = match noted.or(Err(VolumeError::Stopped))? {
            Ok(()) => volumes.move_to_trash(name, &id).await,
            Err(source) => Err(VolumeError::Disk {
                name: name.to_owned(),
                source: DiskError::new("write", &volumes.directory(name).join(NOTE_FILE), source),
            }),
        };
        match moved {
            Ok(()) => Ok(obstacle.map_or(Fate::Kept, Fate::Lost)),
            // A user must be able to free a full disk.
            Err(error) if crate::images::image_gc::is_disk_full(&error) => volumes
                .destroy(name, &[], false)
                .await
                .map(|()| Fate::Lost(SHORT_DISK)),
            Err(error) => Err(error),
        }
    }

    /// Returns whether there is anything to bring back.
    async fn has_own_files(&self, name: &str, volume: Option<&Volume>) -> bool {
        let Some(volume) = volume else {
            return true;
        };
        let dir = match VolumeDriver::bound_dir(&volume.options) {
            Some(bound) => PathBuf::from(bound),
            None if !volume.options.is_empty() => return false,
            None => volume.mountpoint.clone(),
        };
        // The files on a disk that is mounted there stay on it, and would not come back with the directory.
        let is_elsewhere = matches!(self.volumes().place_of(name).await, Ok(DataPlace::Folder(_)));
        if volume.options.is_empty()
            && is_elsewhere
            && !dir.is_symlink()
            && !self.volumes().directory(name).is_symlink()
        {
            return false;
        }
        if is_anonymous(volume) && volume.options.is_empty() && !self.ledger.has_identity(name) {
            return AnonymousVolumes::new(&self.runtime).is_written(name, None).await;
        }
        tokio::task::spawn_blocking(move || ledger::has_files(&dir))
            .await
            .unwrap_or(true)
    }

    async fn describe(&self, name: &str, volume: Option<&Volume>) -> DeletedVolume {
        let used = LastUse::read(&self.volumes().directory(name)).unwrap_or_default();
        let record = self.ledger.record_of(name).await;
        let labelled = || volume?.labels.get(STACK_LABEL).cloned();
        DeletedVolume {
            id: hex::encode(rand::random::<[u8; 6]>()),
            name: name.to_owned(),
            deleted_at: clock::wall(),
            size: 0,
            is_anonymous: volume.is_some_and(is_anonymous),
            stack: Some(used.stack)
                .filter(|stack| !stack.is_empty())
                .or_else(labelled)
                .unwrap_or_default(),
            replica_volume: used
                .replica_volume
                .filter(|kept| kept != name && crate::local::is_of_container(name)),
            data: record.as_ref().map(|record| record.id.clone()),
            writers: record.map(|record| record.writers).unwrap_or_default(),
            payloads: used.payloads,
        }
    }

    fn volumes(&self) -> &Volumes {
        self.runtime.volumes()
    }
}

fn read_note(dir: &Path) -> Option<DeletedVolume> {
    serde_json::from_slice(&std::fs::read(dir.join(NOTE_FILE)).ok()?).ok()
}

/// Writes the note durably, so that no directory in the trash lacks one.
fn write_note(dir: &Path, note: &DeletedVolume) -> io::Result<()> {
    let mut file = std::fs::File::create(dir.join(NOTE_FILE))?;
    file.write_all(&serde_json::to_vec(note)?)?;
    file.sync_all()?;
    std::fs::File::open(dir)?.sync_all()
}

async fn size_of(dir: PathBuf) -> u64 {
    let file = dir.join(SIZE_FILE);
    if let Some(size) = tokio::fs::read_to_string(&file)
        .await
        .ok()
        .and_then(|text| text.parse().ok())
    {
        return size;
    }
    // Nothing is freed behind a link.
    let data = dir.join("_data");
    let size = if dir.is_symlink() || data.is_symlink() {
        0
    } else {
        DataPlace::measure(data).await
    };
    // On a full disk, it is measured again.
    drop(tokio::fs::write(file, size.to_string()).await);
    size
}
