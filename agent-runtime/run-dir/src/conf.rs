//! The shim's configuration file, `shim.conf`.
//!
//! The daemon writes it before starting the shim. The shim reads it once and never modifies it.

use std::io;
use std::path::{Path, PathBuf};

use crate::RecordError;
use crate::layout::SHIM_CONF;
use crate::record::{Reader, Writer};

/// Configuration of one shim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShimConf {
    /// Container ID.
    pub id: String,
    /// Short ID derived from the daemon's data directory. It tells apart daemons that share a host.
    pub tag: String,
    /// Directory for the log files. Must exist.
    pub log_dir: PathBuf,
    /// Size in bytes at which a log file is rotated.
    pub log_max_size: u64,
    /// Number of log files to keep, including the current one.
    pub log_max_files: u32,
    /// Whether the container has a terminal.
    pub terminal: bool,
    /// Initial terminal size as (columns, rows), if specified.
    pub terminal_size: Option<(u16, u16)>,
    /// Whether stdin is a pipe that the shim keeps open. A terminal stays open regardless.
    pub stdin: bool,
    /// The container's cgroup directory in any one hierarchy, used to list its processes.
    pub cgroup: PathBuf,
    /// The memory cgroup file that contains an `oom_kill N` line. `None` without the memory controller.
    pub oom_file: Option<PathBuf>,
}

impl ShimConf {
    /// Writes `shim.conf` to the given run directory.
    pub fn write(&self, directory: &Path) -> io::Result<()> {
        Writer::new()
            .field("id", &self.id)
            .field("tag", &self.tag)
            .field("log-dir", self.log_dir.display())
            .field("log-max-size", self.log_max_size)
            .field("log-max-files", self.log_max_files)
            .field("terminal", self.terminal)
            .optional("terminal-columns", self.terminal_size.map(|size| size.0))
            .optional("terminal-rows", self.terminal_size.map(|size| size.1))
            .field("stdin", self.stdin)
            .field("cgroup", self.cgroup.display())
            .optional("oom-file", self.oom_file.as_ref().map(|p| p.display()))
            .write(&directory.join(SHIM_CONF))
    }

    /// Reads `shim.conf` from the given run directory.
    pub fn read(directory: &Path) -> Result<Self, RecordError> {
        let reader = Reader::open(&directory.join(SHIM_CONF))?;
        Ok(Self {
            id: reader.get("id")?,
            tag: reader.get("tag")?,
            log_dir: reader.get("log-dir")?,
            log_max_size: reader.get("log-max-size")?,
            log_max_files: reader.get("log-max-files")?,
            terminal: reader.get("terminal")?,
            terminal_size: reader
                .optional("terminal-columns")?
                .zip(reader.optional("terminal-rows")?),
            stdin: reader.optional("stdin")?.unwrap_or_default(),
            cgroup: reader.get("cgroup")?,
            oom_file: reader.optional("oom-file")?,
        })
    }
}
