//! Mounting what a volume was made with at its `_data`, by mount(8), and taking it away.
//!
//! Called while a container is created, and when the last one that uses the volume is gone. The kernel's mount table is
//! the only record of what is mounted, so that a restart of the daemon loses nothing.

use std::fs::File;
use std::io::{self, Write};
use std::net::{IpAddr, ToSocketAddrs};
use std::path::Path;
use std::process::Stdio;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use rustix::fs::{MemfdFlags, memfd_create};
use rustix::mount::{UnmountFlags, unmount as unmount_one};

use super::options::{self, MountCall};
use super::record::Record;
use super::{Shared, Volume, VolumeError, VolumeSpec, Volumes};
use crate::image::blocking;

/// A server that is there answers in less; the kernel alone would go on for minutes.
const LIMIT: Duration = Duration::from_secs(30);

/// Mounts on one place, one over the other, that are taken away at most.
const MAX_STACKED: usize = 100;

/// Why what a volume was made with is not mounted, or still is.
#[derive(Debug, thiserror::Error)]
pub enum MountError {
    /// A server's name has no address.
    #[error("no address is known for server {server:?}; check its name, and the name servers of this node")]
    Server {
        server: String,
        #[source]
        source: io::Error,
    },
    /// There is no mount(8).
    #[error("the program \"mount\" cannot be run on this node; install it (package util-linux or mount)")]
    Program(#[source] io::Error),
    /// The server is silent.
    #[error(
        "{device} ({kind}) did not answer within {} s; check that the server is up and that this node reaches it",
        LIMIT.as_secs()
    )]
    Silent { device: String, kind: String },
    /// It said no.
    #[error("mounting {device} ({kind}): {message}")]
    Refused {
        device: String,
        kind: String,
        message: String,
    },
    /// The table of mounts could not be read or changed.
    #[error("the mount at {path} cannot be looked up or removed")]
    Table {
        path: String,
        #[source]
        source: io::Error,
    },
}

impl Volumes {
    /// Mounts what a volume was made with, unless it is mounted already or has no options.
    ///
    /// # Errors
    /// When there is no such volume, or its device or server cannot be had.
    pub async fn mount(&self, name: &str) -> Result<(), VolumeError> {
        let volume = self.inspect(name).await?;
        if volume.options.is_empty() {
            return Ok(());
        }
        let turn = self.shared.turn(name);
        let _guard = turn.lock().await;
        mount(&volume).await.map_err(|source| VolumeError::Mount {
            name: name.to_owned(),
            source,
        })
    }

    /// Gives an existing volume the options of `spec`. Running containers keep the file system that they have.
    ///
    /// # Errors
    /// When the options are not valid, or would hide files on this node's disk.
    pub async fn set_options(&self, name: &str, spec: VolumeSpec) -> Result<(), VolumeError> {
        let turn = self.shared.turn(name);
        let _guard = turn.lock().await;
        self.with(name, move |shared, name| shared.set_options(name, spec))
            .await
    }

    /// Takes away what is mounted for a volume, unless `is_used` says that a container still needs it.
    ///
    /// # Errors
    /// When the kernel refuses.
    pub async fn release(
        &self,
        name: &str,
        is_used: impl FnOnce() -> bool + Send + 'static,
    ) -> Result<(), VolumeError> {
        let turn = self.shared.turn(name);
        let _guard = turn.lock().await;
        self.with(name, move |shared, name| {
            let has_mount = match shared.read(name) {
                Err(VolumeError::NotFound { .. }) => false,
                // Where it cannot be said, looking is cheap.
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
        let (directory, name) = (self.dir.join(name), name.to_owned());
        let mut record = Record::read(&directory, &name)?;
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

    fn turn(&self, name: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut turns = self.mounting.lock().unwrap_or_else(PoisonError::into_inner);
        turns.retain(|_, turn| Arc::strong_count(turn) > 1);
        Arc::clone(turns.entry(name.to_owned()).or_default())
    }
}

async fn mount(volume: &Volume) -> Result<(), MountError> {
    let (options, place) = (volume.options.clone(), volume.mountpoint.clone());
    let call = blocking(move || match is_mounted(&place)? {
        true => Ok(None),
        false => options::mount_call(&options, resolve),
    });
    let Some(call) = call.await.unwrap_or(Ok(None))? else {
        return Ok(());
    };
    // Options may have a password, and everybody on the node can read the arguments of a program.
    let table = table_line(&call, &volume.mountpoint);
    let file = in_memory(&table).map_err(MountError::Program)?;
    let mut command = tokio::process::Command::new("mount");
    command.arg("-n");
    if call.internal {
        command.arg("-i");
    }
    command
        .args(["-T", "/proc/self/fd/0"])
        .arg(&volume.mountpoint)
        .env("LC_ALL", "C")
        .stdin(Stdio::from(file))
        .stdout(Stdio::null())
        .kill_on_drop(true);
    let output = match tokio::time::timeout(LIMIT, command.output()).await {
        Ok(output) => output.map_err(MountError::Program)?,
        Err(_elapsed) => {
            return Err(MountError::Silent {
                device: call.device,
                kind: call.kind,
            });
        }
    };
    if output.status.success() {
        return Ok(());
    }
    Err(MountError::Refused {
        message: explain(
            &String::from_utf8_lossy(&output.stderr),
            &call.kind,
            &volume.mountpoint,
        ),
        device: call.device,
        kind: call.kind,
    })
}

fn in_memory(text: &str) -> io::Result<File> {
    let mut file = File::from(memfd_create("shoal-fstab", MemfdFlags::CLOEXEC)?);
    file.write_all(text.as_bytes())?;
    Ok(file)
}

/// The call as a line of fstab(5).
fn table_line(call: &MountCall, place: &Path) -> String {
    let options = match call.options.as_str() {
        "" => "defaults",
        options => options,
    };
    let place = place.display().to_string();
    let fields = [&call.device, &place, &call.kind, options].map(escape);
    format!("{} 0 0\n", fields.join(" "))
}

/// As fstab(5) and the kernel's mount table have it.
fn escape(text: &str) -> String {
    let text = text.replace('\\', "\\134").replace(' ', "\\040");
    text.replace('\t', "\\011").replace('\n', "\\012")
}

/// What mount(8) says, without the place, which its user did not choose, and with what to do.
fn explain(said: &str, kind: &str, place: &Path) -> String {
    let own = format!("mount: {}: ", place.display());
    let lines = said.lines().map(|line| line.trim().trim_start_matches(&own));
    let lines = lines.filter(|line| !line.is_empty() && !line.starts_with("dmesg("));
    let text = lines.collect::<Vec<_>>().join(" ");
    let advice = if text.contains("unknown filesystem type") {
        format!(
            "; the kernel of this node does not know {kind}: install its module, or correct the option type"
        )
    } else if text.contains("helper program") {
        format!("; where the options are right, install the program mount.{kind} on this node")
    } else if text.contains("does not exist") || text.contains("No such file") {
        "; the option device must be there on every node that runs the service".to_owned()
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
    let mut found = (server, 0).to_socket_addrs().map_err(failed)?;
    let address = found.next().map(|found| found.ip());
    address.ok_or_else(|| failed(io::ErrorKind::NotFound.into()))
}

/// Takes away everything that is mounted at a place. Who has it open keeps it until then, as with Docker.
pub(super) fn unmount(place: &Path) -> Result<(), MountError> {
    for _covered in 0..MAX_STACKED {
        if !is_mounted(place)? {
            return Ok(());
        }
        unmount_one(place, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW)
            .map_err(|errno| table(place)(errno.into()))?;
    }
    Err(table(place)(io::ErrorKind::ResourceBusy.into()))
}

/// Asks the kernel's table: looking at the place itself would wait for a server that is gone.
fn is_mounted(place: &Path) -> Result<bool, MountError> {
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").map_err(table(place))?;
    let place = escape(&place.display().to_string());
    Ok(mounts.lines().any(|line| line.split(' ').nth(4) == Some(&place)))
}

fn table(place: &Path) -> impl Fn(io::Error) -> MountError {
    let path = place.display().to_string();
    move |source| MountError::Table {
        path: path.clone(),
        source,
    }
}
