//! Checks whether a plugin's mount still works, and detaches a FUSE mount whose server has died.
//!
//! A probe of a hanging file system blocks its thread, so each path has at most one such thread.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rustix::fs::{AtFlags, CWD, FileType, StatxFlags, makedev, statx};
use rustix::io::Errno;
use rustix::mount::{UnmountFlags, unmount};

use crate::plugins::lock;

/// Time after which a file system counts as unresponsive.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// The state of a mounted directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum MountState {
    /// The directory, with symlinks resolved, is on this device.
    Present { path: PathBuf, device: u64 },
    /// The directory is missing, or its FUSE server has died.
    Gone,
    /// The file system hangs or returns another error, and may recover.
    Unresponsive,
}

/// The paths whose probes are still running.
#[derive(Debug, Default)]
pub(super) struct Prober(Arc<Mutex<BTreeSet<PathBuf>>>);

impl Prober {
    pub(super) async fn probe(&self, path: &Path) -> MountState {
        self.run(path, examine).await
    }

    /// Detaches the mount that contains `path` if its FUSE server has died. A plugin cannot mount over it.
    pub(super) async fn detach_if_dead(&self, path: &Path) {
        let detach = |path: &Path| {
            detach_dead_mount(path);
            examine(path)
        };
        self.run(path, detach).await;
    }

    async fn run(&self, path: &Path, work: fn(&Path) -> MountState) -> MountState {
        if !lock(&self.0).insert(path.to_owned()) {
            return MountState::Unresponsive;
        }
        let running = Arc::clone(&self.0);
        let target = path.to_owned();
        let (sender, receiver) = tokio::sync::oneshot::channel();
        // The daemon's shutdown would wait for a thread of the blocking pool.
        let spawned = std::thread::Builder::new().spawn(move || {
            let state = work(&target);
            lock(&running).remove(&target);
            drop(sender.send(state));
        });
        if spawned.is_err() {
            lock(&self.0).remove(path);
        }
        let state = tokio::time::timeout(PROBE_TIMEOUT, receiver).await;
        state
            .ok()
            .and_then(Result::ok)
            .unwrap_or(MountState::Unresponsive)
    }
}

fn examine(path: &Path) -> MountState {
    // Bypass the attribute cache, which outlives a FUSE server.
    match statx(CWD, path, AtFlags::STATX_FORCE_SYNC, StatxFlags::TYPE) {
        Ok(stat) if FileType::from_raw_mode(stat.stx_mode.into()) == FileType::Directory => {
            let device = makedev(stat.stx_dev_major, stat.stx_dev_minor);
            let resolved = std::fs::canonicalize(path);
            resolved.map_or(MountState::Unresponsive, |path| MountState::Present {
                path,
                device,
            })
        }
        Ok(_) | Err(Errno::NOENT | Errno::NOTDIR | Errno::NOTCONN | Errno::CONNABORTED) => MountState::Gone,
        Err(_) => MountState::Unresponsive,
    }
}

/// Detaches the dead mount that contains `path`. Its root is the topmost directory that is disconnected.
fn detach_dead_mount(path: &Path) {
    let is_dead = |dir: &&Path| {
        statx(CWD, *dir, AtFlags::STATX_FORCE_SYNC, StatxFlags::TYPE).err() == Some(Errno::NOTCONN)
    };
    if let Some(root) = path.ancestors().take_while(is_dead).last()
        && let Err(error) = unmount(root, UnmountFlags::DETACH)
    {
        tracing::warn!(path = %root.display(), %error, "cannot detach a plugin's dead mount");
    }
}
