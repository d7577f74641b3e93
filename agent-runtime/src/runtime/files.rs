//! File operations on a container: stat, copy in and out, export and diff.
//!
//! A running container is accessed as its processes see it, including its mounts. For an exited container,
//! the layer and its mounts are mounted temporarily. Archives are streamed in chunks with
//! backpressure.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use bytes::Bytes;
use shoal_images::content::disk::DiskResult;
use shoal_images::content::tree::open_directory;
use shoal_images::image::blocking;
use shoal_images::snapshot::{ContainerLayers, Rootfs, view};
use shoal_images::unpack::{UnpackLimits, UnpackTarget, unpack_over};
use shoal_run_dir::id_range::IdRange;
use shoal_run_dir::layout::{self, RunDir};
use shoal_run_dir::process::FinalProcess;
use tokio::io::AsyncRead;
use tokio::runtime::Handle;
use tokio::sync::mpsc;
use tokio::sync::mpsc::error::SendTimeoutError;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::io::SyncIoBridge;

use crate::container::id::ContainerId;
use crate::container::mount::{Mount, MountKind};
use crate::container::spec::ContainerSpec;
use crate::files::changes::{Change, list_changes};
use crate::files::mapped_root::as_mapped_root;
use crate::files::mounts::with_mounts;
use crate::files::pack::{pack, pack_contents};
use crate::files::path::ContainerPath;
use crate::files::{FilesError, PathStat};

use super::{Runtime, bundle, exec, id_ranges, volumes};

/// Size of one chunk of an archive stream.
const CHUNK_BYTES: usize = 64 << 10;
/// Chunks buffered for a slow reader.
const MAX_QUEUED_CHUNKS: usize = 4;
/// Interval at which a stalled stream checks whether the container still exists and whether it has timed out.
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait for a stalled reader while an exited container's layer is mounted. The mount blocks
/// starting and removing the container.
const MOUNTED_STALL_TIMEOUT: Duration = Duration::from_secs(10);

/// A streamed tar archive. Dropping it cancels the read.
pub type FileStream = ReceiverStream<Result<Bytes, FilesError>>;

/// The root that a file operation applies to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FilesRoot {
    /// The container, or its persistent layer.
    pub container: ContainerId,
    /// The volumes and bind mounts to attach if the container is not running. Other kinds are ignored.
    pub mounts: Vec<Mount>,
}

impl From<&ContainerId> for FilesRoot {
    fn from(id: &ContainerId) -> Self {
        Self {
            container: id.clone(),
            mounts: Vec::new(),
        }
    }
}

/// Options for copying files into a container.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PutFiles {
    /// The directory that the archive is unpacked into.
    pub path: String,
    /// Whether to reject replacing a directory with a non-directory, or the reverse.
    pub keep_kinds: bool,
    /// Whether to give all files to the container's user instead of the owners in the archive.
    pub chown_to_user: bool,
}

/// An open container root, with the layer that backs it if the container has exited.
pub(super) struct Root {
    pub(super) directory: OwnedFd,
    /// The user namespace of a running container, whose mounts show the host's IDs.
    pub(super) id_range: Option<IdRange>,
    // The layer's lock prevents a second mount of the same files.
    layer: Option<Rootfs>,
    // A plugin stops serving a volume once it is unmounted, even if it is still open.
    _holds: Vec<crate::volumes::VolumeHold>,
}

impl Runtime {
    /// Returns the metadata of a path in the container.
    pub async fn stat_path(&self, at: impl Into<FilesRoot>, path: &str) -> Result<PathStat, FilesError> {
        let path = ContainerPath::parse(path)?;
        let root = self.open_root(&at.into()).await?;
        run_blocking(move || path.stat(&root.directory)).await
    }

    /// Streams a file or directory as a tar archive. The first entry is called `name`, which defaults to the
    /// last path component.
    pub async fn read_path(
        &self,
        at: impl Into<FilesRoot>,
        path: &str,
        name: Option<String>,
    ) -> Result<(PathStat, FileStream), FilesError> {
        let path = ContainerPath::parse(path)?;
        let at = at.into();
        let root = self.open_root(&at).await?;
        let resolved = run_blocking(move || {
            let stat = path.stat(&root.directory)?;
            let resolved = path.locate(&root.directory)?;
            Ok((root, stat, resolved))
        });
        let (root, stat, resolved) = resolved.await?;
        let name = name.unwrap_or_else(|| stat.name.clone());
        let stall = match &root.layer {
            Some(layer) => StallPolicy {
                liveness_path: layer.upper.clone(),
                timeout: MOUNTED_STALL_TIMEOUT,
            },
            None => StallPolicy {
                liveness_path: self.inner.run_dir(&at.container).path().to_owned(),
                timeout: Duration::MAX,
            },
        };
        let stream = spawn_stream(stall, move |to| {
            let held = root;
            pack(&resolved, &name, held.id_range, to)
        });
        Ok((stat, stream))
    }

    /// Unpacks a tar archive, compressed or not, into a directory of the container.
    pub async fn write_path(
        &self,
        at: impl Into<FilesRoot>,
        put: PutFiles,
        archive: impl AsyncRead + Send + Unpin + 'static,
    ) -> Result<(), FilesError> {
        let path = ContainerPath::parse(&format!("{}/", put.path))?;
        let at = at.into();
        let root = self.open_root(&at).await?;
        let owner = if put.chown_to_user {
            process_owner(&self.inner.run_dir(&at.container))
        } else {
            None
        };
        let archive = SyncIoBridge::new(archive);
        run_blocking(move || {
            let target = path.locate(&root.directory)?;
            let over = UnpackTarget {
                base: path.normalized,
                owner,
                id_offset: root.id_range.map_or(0, |range| range.first),
                keep_kinds: put.keep_kinds,
            };
            let top = root.directory.try_clone().on("open", Path::new("/"))?;
            let limits = UnpackLimits::default();
            let unpack = || unpack_over(archive, (top, &target.directory), &over, limits);
            if as_mapped_root(root.id_range, unpack).on("write to", &over.base)?? {
                Ok(())
            } else {
                Err(FilesError::Truncated)
            }
        })
        .await
    }

    /// Streams the container's file system as a tar archive, excluding its mounts.
    pub async fn export(&self, id: &ContainerId) -> Result<FileStream, FilesError> {
        let layers = self.container_layers(id).await?;
        let (view, upper) = run_blocking(move || Ok((layers.mount_container()?, layers.upper))).await?;
        let container_id = id.clone();
        let stall = StallPolicy {
            liveness_path: upper.clone(),
            timeout: Duration::MAX,
        };
        Ok(spawn_stream(stall, move |to| {
            pack_contents(&view, to)?;
            // If the container was removed during the export, files would be silently missing.
            upper
                .exists()
                .then_some(())
                .ok_or(FilesError::Removed(container_id))
        }))
    }

    /// Returns the container's changes to its image's files, sorted by path.
    pub async fn changes(&self, id: &ContainerId) -> Result<Vec<Change>, FilesError> {
        let layers = self.container_layers(id).await?;
        let mounted = mount_points(&self.inner.run_dir(id));
        run_blocking(move || {
            let upper = open_directory(rustix::fs::CWD, &layers.upper).on("open", &layers.upper)?;
            list_changes(&upper, &layers.mount_image()?, &mounted)
        })
        .await
    }

    pub(super) async fn container_layers(&self, id: &ContainerId) -> Result<ContainerLayers, FilesError> {
        let layers = self.inner.snapshots.layers(self.snapshot_id(id).as_str()).await?;
        layers.ok_or_else(|| FilesError::NotFound(id.clone()))
    }

    pub(super) async fn open_root(&self, at: &FilesRoot) -> Result<Root, FilesError> {
        let id = &at.container;
        let directory = self.inner.run_dir(id);
        let running = run_blocking(move || Ok(exec::open_root(&directory).unwrap_or_default())).await?;
        if let Some(directory) = running {
            return Ok(Root {
                directory,
                id_range: id_ranges::recorded(&self.inner.run_dir(id)),
                layer: None,
                _holds: Vec::new(),
            });
        }
        let layer = self.inner.snapshots.reopen(self.snapshot_id(id).as_str()).await?;
        let layer = layer.ok_or_else(|| FilesError::NotFound(id.clone()))?;
        let used = at.mounts.iter().filter(|mount| mount.kind == MountKind::Volume);
        let holds = used
            .clone()
            .map(|mount| self.inner.volumes.hold(&mount.source))
            .collect();
        let opened = async {
            let mounts = volumes::host_mounts(&self.inner, &at.mounts).await?;
            run_blocking(move || {
                let above = Some((layer.upper.as_path(), layer.work.as_path()));
                let overlay = view::mount_overlay(&layer.lowers, above, false)?;
                Ok(Root {
                    directory: with_mounts(overlay, &layer.work, mounts)?,
                    id_range: None,
                    layer: Some(layer),
                    _holds: holds,
                })
            })
            .await
        };
        let root = opened.await;
        // The root has its own references to the volumes' file systems.
        volumes::release(&self.inner, used.map(|mount| mount.source.clone()).collect()).await;
        root
    }
}

/// Conditions under which a stalled archive stream gives up.
struct StallPolicy {
    /// A path that exists as long as the container does.
    liveness_path: PathBuf,
    /// Maximum time to wait for the reader to take one chunk.
    timeout: Duration,
}

/// Runs `write` on a blocking thread and returns its output as a stream.
fn spawn_stream(
    stall: StallPolicy,
    write: impl FnOnce(&mut ChunkWriter) -> Result<(), FilesError> + Send + 'static,
) -> FileStream {
    let (sender, receiver) = mpsc::channel(MAX_QUEUED_CHUNKS);
    let mut writer = ChunkWriter {
        stall,
        runtime: Handle::current(),
        sender,
        buffer: Vec::with_capacity(CHUNK_BYTES),
    };
    tokio::task::spawn_blocking(move || {
        if let Err(error) = write(&mut writer) {
            // Ignore the error if the reader is gone.
            drop(writer.sender.blocking_send(Err(error)));
        }
    });
    ReceiverStream::new(receiver)
}

async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, FilesError> + Send + 'static,
) -> Result<T, FilesError> {
    blocking(work).await.unwrap_or(Err(FilesError::Stopped))
}

/// Returns the UID and GID of the container's main process.
fn process_owner(directory: &RunDir) -> Option<(u32, u32)> {
    let process = bundle::read_json::<FinalProcess>(&directory.join(layout::PROCESS)).ok()?;
    Some((process.uid, process.gid))
}

/// Mount points and marker files that every container has.
const ALWAYS_MOUNTED: [&str; 8] = [
    ".dockerenv",
    "etc/mtab",
    "dev",
    "proc",
    "sys",
    "etc/hostname",
    "etc/hosts",
    "etc/resolv.conf",
];

/// Returns a container's mount points, without a leading slash. Without a run directory, only the default
/// ones are known.
pub(super) fn mount_points(directory: &RunDir) -> BTreeSet<PathBuf> {
    let spec = bundle::read_json::<ContainerSpec>(&directory.join(layout::SPEC)).ok();
    let config = directory.join(layout::BUNDLE).join(layout::CONFIG);
    let config = bundle::read_json::<oci_spec::runtime::Spec>(&config).ok();
    let built = config
        .and_then(|config| config.mounts().clone())
        .unwrap_or_default();
    let payloads = spec.map(|spec| spec.payloads).unwrap_or_default();
    let built = built.into_iter().map(|mount| mount.destination().clone());
    let targets = built.chain(payloads.into_iter().map(|file| file.target));
    let relative = |path: PathBuf| path.strip_prefix("/").map(Path::to_owned).unwrap_or(path);
    let always = ALWAYS_MOUNTED.into_iter().map(PathBuf::from);
    targets.map(relative).chain(always).collect()
}

/// A writer that sends its data to a channel in chunks.
struct ChunkWriter {
    stall: StallPolicy,
    runtime: Handle,
    sender: mpsc::Sender<Result<Bytes, FilesError>>,
    buffer: Vec<u8>,
}

impl ChunkWriter {
    fn send(&mut self) -> io::Result<()> {
        let buffer = std::mem::replace(&mut self.buffer, Vec::with_capacity(CHUNK_BYTES));
        let mut chunk = Ok(Bytes::from(buffer));
        let started = Instant::now();
        loop {
            let sent = self
                .runtime
                .block_on(self.sender.send_timeout(chunk, STALL_CHECK_INTERVAL));
            chunk = match sent {
                Ok(()) => return Ok(()),
                Err(SendTimeoutError::Closed(_)) => return Err(io::ErrorKind::BrokenPipe.into()),
                Err(SendTimeoutError::Timeout(chunk)) => chunk,
            };
            if !self.stall.liveness_path.exists() {
                return Err(io::Error::other("the container was removed during the copy"));
            }
            if started.elapsed() >= self.stall.timeout {
                let message = "timed out waiting for the client to read the stopped container's files";
                return Err(io::Error::new(io::ErrorKind::TimedOut, message));
            }
        }
    }
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let room = CHUNK_BYTES - self.buffer.len();
        let taken = bytes.get(..room).unwrap_or(bytes);
        self.buffer.extend_from_slice(taken);
        if self.buffer.len() == CHUNK_BYTES {
            self.send()?;
        }
        Ok(taken.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            Ok(())
        } else {
            self.send()
        }
    }
}
