//! File names in a container's run directory, `<run>/containers/<id>/`.
//!
//! The shim and `shoal-spawn` use that directory as their working directory, so they use the names as
//! relative paths. The daemon joins the names to the directory's path.

use std::path::{Path, PathBuf};

/// Subdirectory of the daemon's run directory that holds one directory per container.
pub const CONTAINERS: &str = "containers";
/// The container spec given by the caller (daemon only).
pub const SPEC: &str = "spec.json";
/// The image configuration (daemon only).
pub const IMAGE: &str = "image.json";
/// Bind-mounted at `/etc/hostname`. Stored next to the upper layer, not in the run directory.
pub const HOSTNAME: &str = "hostname";
/// Bind-mounted at `/etc/hosts`. Stored next to the upper layer, not in the run directory.
pub const HOSTS: &str = "hosts";
/// Bind-mounted at `/etc/resolv.conf`. Stored next to the upper layer, not in the run directory.
pub const RESOLV_CONF: &str = "resolv.conf";
/// The OCI bundle that `libcontainer` reads.
pub const BUNDLE: &str = "bundle";
/// `libcontainer`'s configuration inside [`BUNDLE`].
pub const CONFIG: &str = "config.json";
/// Mount point of the root file system. Mounted only in the container's mount namespace.
pub const ROOTFS: &str = "rootfs";
/// Mount point of the read-only cgroup v1 tree, in the same namespace as [`ROOTFS`].
pub const CGROUP_STAGE: &str = "cgroup";
/// Mount points for volume subdirectories, in the same namespace as [`ROOTFS`].
pub const BINDS: &str = "binds";
/// The [`crate::process::FinalProcess`] of the container.
pub const PROCESS: &str = "process.json";
/// Mount point of the container's secrets and configs, in the same namespace as [`ROOTFS`].
pub const PAYLOADS: &str = "payloads";
/// The [`crate::request::CreateRequest`].
pub const CREATE: &str = "create.json";
/// The [`crate::id_range::IdRange`] of a container with its own user namespace (daemon only).
pub const ID_RANGE: &str = "id-range.json";
/// The compiled seccomp BPF program.
pub const SECCOMP: &str = "seccomp.bpf";
/// `libcontainer`'s state directory.
pub const STATE: &str = "state";
/// Name of the container in [`STATE`]. Short because socket paths are limited to 108 bytes.
pub const STATE_ID: &str = "c";
/// The socket in `STATE/STATE_ID`. Connecting to it starts the container's program.
pub const NOTIFY: &str = "state/c/notify.sock";
/// The socket on which the shim receives the container's terminal master.
pub const CONSOLE: &str = "console.sock";
/// The [`crate::conf::ShimConf`].
pub const SHIM_CONF: &str = "shim.conf";
/// The shim's socket.
pub const SHIM_SOCKET: &str = "shim.sock";
/// The shim's [`crate::pid::PidRecord`].
pub const SHIM_PID: &str = "shim.pid";
/// The init process's [`crate::pid::PidRecord`]. Exists once the container has been created.
pub const INIT_PID: &str = "init.pid";
/// Start time in nanoseconds since the Unix epoch. Exists once the program has started.
pub const STARTED: &str = "started";
/// A provisional [`crate::exit::ExitRecord`], written before the log is drained in case the shim dies
/// meanwhile.
pub const ENDING: &str = "ending";
/// The final [`crate::exit::ExitRecord`]. Exists once the container has exited.
pub const EXIT: &str = "exit";

/// The path of one container's run directory, as used by the daemon.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunDir {
    path: PathBuf,
}

impl RunDir {
    /// Returns the run directory of container `id` under `run`.
    pub fn new(run: &Path, id: &str) -> Self {
        Self {
            path: run.join(CONTAINERS).join(id),
        }
    }

    /// Returns the path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the path of `name`, one of this module's constants.
    pub fn join(&self, name: &str) -> PathBuf {
        self.path.join(name)
    }
}
