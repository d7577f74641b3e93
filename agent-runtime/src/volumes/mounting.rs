//! Mounts a volume's file system at its `_data` with mount(8), and unmounts it.
//!
//! A volume is mounted when a container is created and unmounted when its last user is removed. The kernel's
//! mount table is the only record, so no state is lost when the daemon restarts.

use std::fs::File;
use std::io::{self, Write};
use std::net::{IpAddr, ToSocketAddrs};
use std::path::Path;
use std::process::Stdio;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use rustix::fs::{MemfdFlags, memfd_create};
use rustix::mount::{UnmountFlags, unmount as unmount_one};
use shoal_images::image::blocking;

use super::options::{self, MountCall};
use super::record::VolumeRecord;
use super::{Shared, Volume, VolumeError, VolumeSpec, Volumes};

/// Timeout for mount(8). A reachable server responds sooner; for an unreachable one, the kernel would keep
/// retrying for minutes.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum number of stacked mounts removed from one mount point.
const MAX_STACKED: usize = 100;

/// Error from mounting or unmounting a volume.
#[derive(Debug, thiserror::Error)]
pub enum MountError {
    /// The server's name could not be resolved.
    #[error("no address is known for server {server:?}; check its name, and the name servers of this node")]
    Server {
        server: String,
        #[source]
        source: io::Error,
    },
    /// mount(8) could not be run.
    #[error("the program \"mount\" cannot be run on this node; install it (package util-linux or mount)")]
    Program(#[source] io::Error),
    /// The mount timed out.
    #[error(
        "{device} ({kind}) did not answer within {} s; check that the server is up and that this node reaches it",
        MOUNT_TIMEOUT.as_secs()
    )]
    TimedOut { device: String, kind: String },
    /// mount(8) failed.
    #[error("mounting {device} ({kind}): {message}")]
    Failed {
        device: String,
        kind: String,
        message: String,
    },
    /// Reading the mount table or unmounting failed.
    #[error("the mount at {path} cannot be looked up or removed")]
    Table {
        path: String,
        #[source]
        source: io::Error,
    },
}

impl Volumes {
    /// Mounts a volume's file system, unless it is already mounted or the volume has no options.
    ///
    /// # Errors
    /// Fails if the volume does not exist or its device or server is unavailable.
    pub async fn mount(&self, name: &str) -> Result<(), VolumeError> {
        let volume = self.inspect(name).await?;
        if volume.is_plugin() {
            return self.mount_plugin(name).await.map(drop);
        }
        if volume.options.is_empty() {
            return Ok(());
        }
        let lock = self.shared.mount_lock(name);
        let _guard = lock.lock().await;
        mount(&volume).await.map_err(|source| VolumeError::Mount {
            name: name.to_owned(),
            source,
        })
    }

    /// Replaces a volume's options with those of `spec`. Running containers keep the old file system.
    ///
    /// # Errors
    /// Fails if the options are invalid or would hide local files.
    pub async fn set_options(&self, name: &str, spec: VolumeSpec) -> Result<(), VolumeError> {
        let lock = self.shared.mount_lock(name);
        let _guard = lock.lock().await;
        self.run_blocking(name, move |shared, name| shared.set_options(name, spec))
            .await
    }

    /// Unmounts a local volume's file system, unless `is_used` returns `true`.
    ///
    /// # Errors
    /// Fails if unmounting fails.
    pub async fn release(
        &self,
        name: &str,
        is_used: impl FnOnce() -> bool + Send + 'static,
    ) -> Result<(), VolumeError> {
        // The lock of a plugin's volume may be held for as long as the plugin hangs.
        if self.inspect(name).await.is_ok_and(|volume| volume.is_plugin()) {
            return Ok(());
        }
        let lock = self.shared.mount_lock(name);
        let _guard = lock.lock().await;
        self.run_blocking(name, move |shared, name| {
            let has_mount = match shared.read(name) {
                Err(VolumeError::NotFound { .. }) => false,
                // If the record is unreadable, check the mount table anyway.
                other => other.map_or(true, |volume| !volume.options.is_empty()),
            };
            if !has_mount || is_used() {
                return Ok(());
            }
            unmount(&shared.dir.join(name).join("_data")).map_err(|source| VolumeError::Mount {
                name: name.to_owned(),
                source,
            })
        })
        .await
    }
}

impl Shared {
    fn set_options(&self, name: &str, spec: VolumeSpec) -> Result<(), VolumeError> {
        let _guard = self.lock();
        let directory = self.dir.join(name);
        let name = name.to_owned();
        let mut record = VolumeRecord::read(&directory, &name)?;
        if record.options == spec.options {
            return Ok(());
        }
        if let Err(source) = options::check(&spec) {
            return Err(VolumeError::Options { name, source });
        }
        let data = directory.join("_data");
        let is_empty = || std::fs::read_dir(&data).is_ok_and(|mut files| files.next().is_none());
        if record.options.is_empty() && !is_empty() {
            return Err(VolumeError::HasFiles { name });
        }
        if let Err(source) = unmount(&data) {
            return Err(VolumeError::Mount { name, source });
        }
        record.options = spec.options;
        let written = record.write(&directory);
        self.changed.send_replace(());
        written.map_err(|source| VolumeError::Disk { name, source })
    }

    pub(super) fn mount_lock(&self, name: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut locks = self.mount_locks.lock().unwrap_or_else(PoisonError::into_inner);
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        Arc::clone(locks.entry(name.to_owned()).or_default())
    }
}

async fn mount(volume: &Volume) -> Result<(), MountError> {
    let options = volume.options.clone();
    let mount_point = volume.mountpoint.clone();
    let call = blocking(move || {
        if is_mounted(&mount_point)? {
            Ok(None)
        } else {
            options::mount_call(&options, resolve)
        }
    });
    let Some(call) = call.await.unwrap_or(Ok(None))? else {
        return Ok(());
    };
    // Pass the options in an in-memory fstab: they may contain a password, and every local user can read a
    // command line.
    let fstab = fstab_line(&call, &volume.mountpoint);
    let file = write_to_memfd(&fstab).map_err(MountError::Program)?;
    let mut command = tokio::process::Command::new("mount");
    command.arg("-n");
    if call.internal {
        command.arg("-i");
        // Otherwise mount(8) responds to a denied login with a second, read-only attempt.
        if !call.options.split(',').any(|option| option == "ro") {
            command.arg("-w");
        }
    }
    command
        .args(["-T", "/proc/self/fd/0"])
        .arg(&volume.mountpoint)
        .env("LC_ALL", "C")
        .stdin(Stdio::from(file))
        .stdout(Stdio::null())
        .kill_on_drop(true);
    let output = match tokio::time::timeout(MOUNT_TIMEOUT, command.output()).await {
        Ok(output) => output.map_err(MountError::Program)?,
        Err(_elapsed) => {
            return Err(MountError::TimedOut {
                device: call.device,
                kind: call.kind,
            });
        }
    };
    if output.status.success() {
        return Ok(());
    }
    Err(MountError::Failed {
        message: explain(
            &String::from_utf8_lossy(&output.stderr),
            &call.kind,
            &volume.mountpoint,
        ),
        device: call.device,
        kind: call.kind,
    })
}

fn write_to_memfd(text: &str) -> io::Result<File> {
    let mut file = File::from(memfd_create("shoal-fstab", MemfdFlags::CLOEXEC)?);
    file.write_all(text.as_bytes())?;
    Ok(file)
}

/// Formats the call as an fstab(5) line.
fn fstab_line(call: &MountCall, mount_point: &Path) -> String {
    let options = match call.options.as_str() {
        "" => "defaults",
        options => options,
    };
    let mount_point = mount_point.display().to_string();
    let fields = [&call.device, &mount_point, &call.kind, options].map(escape);
    format!("{} 0 0\n", fields.join(" "))
}

/// Escapes a field as in fstab(5) and the kernel's mount table.
fn escape(text: &str) -> String {
    let text = text.replace('\\', "\\134").replace(' ', "\\040");
    text.replace('\t', "\\011").replace('\n', "\\012")
}

/// Turns mount(8)'s stderr into a message: strips the internal mount point and appends advice.
fn explain(stderr: &str, kind: &str, mount_point: &Path) -> String {
    let prefix = format!("mount: {}: ", mount_point.display());
    let lines = stderr.lines().map(|line| line.trim().trim_start_matches(&prefix));
    let lines = lines.filter(|line| !line.is_empty() && !line.starts_with("dmesg("));
    let text = lines.collect::<Vec<_>>().join(" ");
    let is_share = matches!(kind, "nfs" | "nfs4" | "cifs" | "smb3");
    // mount(8) describes `EACCES` as if a local device were write-protected.
    if is_share && (text.contains("write-protected") || text.contains("read-only")) {
        return "the server denied access; check the user name and password, and that it admits this node"
            .to_owned();
    }
    let advice = if text.contains("unknown filesystem type") {
        format!(
            "; the kernel of this node does not know {kind}: install its module, or correct the option type"
        )
    } else if text.contains("helper program") {
        format!("; where the options are right, install the program mount.{kind} on this node")
    } else if text.contains("does not exist") || text.contains("No such file") {
        if is_share {
            "; check that the server exports this path".to_owned()
        } else {
            "; the option device must be there on every node that runs the service: constrain \
                      the service to the node that has it (node.hostname==NAME)"
                .to_owned()
        }
    } else {
        String::new()
    };
    format!("{}{advice}", text.trim_end_matches('.'))
}

fn resolve(server: &str) -> Result<IpAddr, MountError> {
    let failed = |source| MountError::Server {
        server: server.to_owned(),
        source,
    };
    let mut addresses = (server, 0).to_socket_addrs().map_err(failed)?;
    let address = addresses.next().map(|addresses| addresses.ip());
    address.ok_or_else(|| failed(io::ErrorKind::NotFound.into()))
}

/// Lazily unmounts everything at `mount_point`. As in Docker, open files stay usable.
pub(crate) fn unmount(mount_point: &Path) -> Result<(), MountError> {
    for _covered in 0..MAX_STACKED {
        if !is_mounted(mount_point)? {
            return Ok(());
        }
        unmount_one(mount_point, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW)
            .map_err(|errno| table_error(mount_point)(errno.into()))?;
    }
    Err(table_error(mount_point)(io::ErrorKind::ResourceBusy.into()))
}

/// Checks the kernel's mount table, because accessing the path would hang on an unreachable server.
pub(crate) fn is_mounted(mount_point: &Path) -> Result<bool, MountError> {
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").map_err(table_error(mount_point))?;
    let mount_point = escape(&mount_point.display().to_string());
    Ok(mounts
        .lines()
        .any(|line| line.split(' ').nth(4) == Some(&mount_point)))
}

/// Returns a mount point below `dir` that is inside `dir/part` or contains it, as the mount table spells it.
pub(super) fn mount_below(dir: &Path, part: &Path) -> io::Result<Option<String>> {
    let mounts = std::fs::read("/proc/self/mountinfo")?;
    let [dir, part] = [dir, &dir.join(part)].map(|path| escape(&path.display().to_string()));
    let is_inside = |inner: &str, outer: &str| Path::new(inner).starts_with(outer);
    let mounts = String::from_utf8_lossy(&mounts);
    let mut points = mounts.lines().filter_map(|line| line.split(' ').nth(4));
    let found =
        points.find(|point| !is_inside(&dir, point) && (is_inside(point, &part) || is_inside(&part, point)));
    Ok(found.map(str::to_owned))
}

fn table_error(mount_point: &Path) -> impl Fn(io::Error) -> MountError {
    let path = mount_point.display().to_string();
    move |source| MountError::Table {
        path: path.clone(),
        source,
    }
}
