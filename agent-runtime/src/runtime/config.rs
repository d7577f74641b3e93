//! What the daemon tells the runtime: where things live and what it is called.
//!
//! Validated by its maker; never changed while the runtime is open.

use std::path::PathBuf;

use crate::image::RegistrySettings;

/// The directories of the CDI specification.
pub const CDI_DIRS: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];

/// Validated settings of the runtime.
#[derive(Debug, Clone)]
pub struct RuntimeConfig {
    /// Images, snapshots and metadata; survives a reboot.
    pub state_dir: PathBuf,
    /// Run directories; `containers/` is made inside.
    pub run_dir: PathBuf,
    /// Containers' logs, a directory each.
    pub logs_dir: PathBuf,
    /// Named volumes.
    pub volumes_dir: PathBuf,
    /// The mark of this daemon's data directory in every cgroup and name: eight hexadecimal characters.
    pub tag: String,
    /// The `shoal-shim` binary.
    pub shim: PathBuf,
    /// The `shoal-spawn` binary; opened once, and copied into a sealed memfd for the first container.
    pub spawn: PathBuf,
    /// How registries are reached.
    pub registries: RegistrySettings,
    /// Where CDI files are; a later directory wins. Usually [`CDI_DIRS`].
    pub cdi_dirs: Vec<PathBuf>,
    /// Whether cgroup2 is remounted with `favordynmods`: cheaper cgroup moves for the whole machine.
    pub favordynmods: bool,
}
