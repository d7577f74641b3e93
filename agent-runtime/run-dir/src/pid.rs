//! Identifies a process by PID and start time, so that a reused PID is not mistaken for it.
//!
//! The start time is in clock ticks since boot. The boot ID detects a run directory that survived a reboot.

use std::fs;
use std::io;
use std::path::Path;

use crate::RecordError;
use crate::record::{Reader, Writer};

/// The identity of a process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PidRecord {
    /// PID in the host's namespace.
    pub pid: u32,
    /// Field 22 of `/proc/<pid>/stat`.
    pub start_time: u64,
    /// `/proc/sys/kernel/random/boot_id`.
    pub boot_id: String,
}

impl PidRecord {
    /// Returns the record of a running process.
    pub fn for_pid(pid: u32) -> io::Result<Self> {
        Ok(Self {
            pid,
            start_time: start_time(pid)?,
            boot_id: boot_id()?,
        })
    }

    /// Returns whether the PID still belongs to the recorded process, which may be a zombie.
    pub fn is_current(&self) -> bool {
        start_time(self.pid).is_ok_and(|now| now == self.start_time)
            && boot_id().is_ok_and(|now| now == self.boot_id)
    }

    /// Writes the record to `path`.
    pub fn write(&self, path: &Path) -> io::Result<()> {
        Writer::new()
            .field("pid", self.pid)
            .field("start-time", self.start_time)
            .field("boot-id", &self.boot_id)
            .write(path)
    }

    /// Reads the record. Returns `None` if the file does not exist.
    pub fn read(path: &Path) -> Result<Option<Self>, RecordError> {
        let reader = match Reader::open(path) {
            Err(error) if error.is_missing() => return Ok(None),
            other => other?,
        };
        Ok(Some(Self {
            pid: reader.get("pid")?,
            start_time: reader.get("start-time")?,
            boot_id: reader.get("boot-id")?,
        }))
    }
}

/// Returns whether a process has exited. Zombies count as exited.
pub fn has_ended(pid: u32) -> bool {
    stat_field(pid, 3).map_or(true, |state| matches!(state.as_str(), "Z" | "X"))
}

/// Returns whether root started this process outside any container. A process's name and arguments are not
/// enough to trust it, because any user can choose them.
pub fn is_host_root(pid: u32) -> bool {
    let status = fs::read(format!("/proc/{pid}/status")).unwrap_or_default();
    let status = String::from_utf8_lossy(&status);
    let values = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name));
        line.unwrap_or_default().split_whitespace()
    };
    // The first `Uid` value is the real UID. `NSpid` has one value per PID namespace that the process is in.
    values("Uid:").next() == Some("0") && values("NSpid:").count() <= 1
}

fn start_time(pid: u32) -> io::Result<u64> {
    let ticks = stat_field(pid, 22)?.parse();
    ticks.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Returns a field of `/proc/<pid>/stat` by its number in proc(5). `number` must be at least 3.
fn stat_field(pid: u32, number: usize) -> io::Result<String> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // The command name in parentheses may contain any character. Field 3 is the first one after it.
    let after_name = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    let stat_field = after_name.split_ascii_whitespace().nth(number - 3);
    stat_field
        .map(str::to_owned)
        .ok_or_else(|| io::ErrorKind::InvalidData.into())
}

fn boot_id() -> io::Result<String> {
    Ok(fs::read_to_string("/proc/sys/kernel/random/boot_id")?
        .trim()
        .to_owned())
}

#[cfg(test)]
mod tests {
    use super::{PidRecord, has_ended};
    use std::process::Command;

    #[test]
    fn zombie_counts_as_ended() {
        assert!(!has_ended(std::process::id()));
        let mut child = Command::new("cat")
            .stdin(std::process::Stdio::piped())
            .spawn()
            .unwrap();
        assert!(!has_ended(child.id()));
        drop(child.stdin.take());
        while !has_ended(child.id()) {
            std::thread::yield_now();
        }
        child.wait().unwrap();
        assert!(has_ended(child.id()));
    }

    #[test]
    fn different_start_time_or_boot_id_is_not_current() {
        let me = PidRecord::for_pid(std::process::id()).unwrap();
        assert!(me.is_current());
        assert!(
            !PidRecord {
                start_time: me.start_time + 1,
                ..me.clone()
            }
            .is_current()
        );
        assert!(
            !PidRecord {
                boot_id: String::new(),
                ..me
            }
            .is_current()
        );
    }
}
