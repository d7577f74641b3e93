//! Configuration of the runtime. The daemon validates it, and it is fixed while the runtime is open.

use std::path::PathBuf;

use shoal_images::image::RegistrySettings;

/// Default directories from the CDI specification.
pub const CDI_DIRS: [&str; 2] = ["/etc/cdi", "/var/run/cdi"];

/// Validated settings of the runtime.
#[derive(Debug, Clone)]
pub struct RuntimeConfig {
    /// Directory for images, snapshots and metadata. Survives a reboot.
    pub state_dir: PathBuf,
    /// Parent of `containers/`, which holds the run directories.
    pub run_dir: PathBuf,
    /// Directory for logs, with one subdirectory per container.
    pub logs_dir: PathBuf,
    /// Directory for named volumes.
    pub volumes_dir: PathBuf,
    /// Eight hexadecimal characters that identify this daemon's data directory in cgroup and other names.
    pub tag: String,
    /// The `shoal-shim` binary.
    pub shim: PathBuf,
    /// The `shoal-spawn` binary; opened once, and copied into a sealed memfd for the first container.
    pub spawn: PathBuf,
    /// Registry connection settings.
    pub registries: RegistrySettings,
    /// Directories with CDI files; later ones take precedence. Usually [`CDI_DIRS`].
    pub cdi_dirs: Vec<PathBuf>,
    /// Whether to remount cgroup2 with `favordynmods`, which makes cgroup migrations cheaper for the whole
    /// machine.
    pub favordynmods: bool,
    /// The v2 cgroup in which a rootless daemon may create those of its containers.
    pub delegated_cgroup: Option<PathBuf>,
    /// Bytes of memory that containers must leave to the host. Zero reserves nothing, and `None` a share of the
    /// host's memory.
    pub reserved_memory: Option<u64>,
}
