//! The `exit` file, which records how a container exited.
//!
//! It is written once: by the shim, or by the daemon if the shim has died. Its presence means that the
//! container has exited.

use std::fmt;
use std::io;
use std::path::Path;
use std::str::FromStr;

use crate::RecordError;
use crate::record::{self, Reader, Writer};

/// Maximum message length in characters. Bounded because listing containers reads every exit record in full.
const MAX_MESSAGE: usize = 4096;

/// The exit status of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExitRecord {
    /// Exit code, or 128 plus the signal number if the process was killed by a signal.
    pub code: i32,
    /// The terminating signal, if any.
    pub signal: Option<i32>,
    /// Number of the container's processes that the OOM killer killed.
    pub oom_kills: u64,
    /// Cause of the exit.
    pub reason: ExitReason,
    /// Error message for the user, set for [`ExitReason::NeverStarted`].
    pub message: String,
    /// Exit time in nanoseconds since the Unix epoch.
    pub at_ns: u64,
}

/// The cause of a container's exit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExitReason {
    /// The init process exited.
    Exited,
    /// The shim was killed, which also killed the container.
    ShimLost,
    /// The container's program could not be started.
    NeverStarted,
}

const REASONS: [(ExitReason, &str); 3] = [
    (ExitReason::Exited, "exited"),
    (ExitReason::ShimLost, "shim-lost"),
    (ExitReason::NeverStarted, "never-started"),
];

impl fmt::Display for ExitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = REASONS
            .iter()
            .find(|(reason, _)| reason == self)
            .map_or("exited", |(_, name)| name);
        f.write_str(name)
    }
}

impl FromStr for ExitReason {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        REASONS
            .iter()
            .find(|(_, name)| *name == text)
            .map(|(reason, _)| *reason)
            .ok_or(())
    }
}

impl ExitRecord {
    /// Atomically writes the record to `file`, which is `exit` or `ending` in a run directory.
    pub fn write(&self, file: &Path) -> io::Result<()> {
        let message: String = self.message.chars().take(MAX_MESSAGE).collect();
        Writer::new()
            .field("code", self.code)
            .optional("signal", self.signal)
            .field("oom-kills", self.oom_kills)
            .field("reason", self.reason)
            .field("message", message)
            .field("at-ns", self.at_ns)
            .write(file)
    }

    /// Reserves disk space for a later write to `file`.
    pub fn reserve(file: &Path) -> io::Result<()> {
        record::reserve(file)
    }

    /// Reads the record. Returns `None` if the file does not exist.
    pub fn read(file: &Path) -> Result<Option<Self>, RecordError> {
        let reader = match Reader::open(file) {
            Err(error) if error.is_missing() => return Ok(None),
            other => other?,
        };
        Ok(Some(Self {
            code: reader.get("code")?,
            signal: reader.optional("signal")?,
            oom_kills: reader.get("oom-kills")?,
            reason: reader.get("reason")?,
            message: reader.get("message")?,
            at_ns: reader.get("at-ns")?,
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::{ExitReason, ExitRecord};

    #[test]
    fn round_trips() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("exit");
        assert_eq!(ExitRecord::read(&file).unwrap(), None);
        let record = ExitRecord {
            code: 137,
            signal: Some(9),
            oom_kills: 2,
            reason: ExitReason::NeverStarted,
            message: "exec: \"x\"\nno".to_owned(),
            at_ns: u64::MAX,
        };
        record.write(&file).unwrap();
        assert_eq!(ExitRecord::read(&file).unwrap(), Some(record.clone()));
        ExitRecord::reserve(&file).unwrap();
        record.write(&file).unwrap();
        assert_eq!(ExitRecord::read(&file).unwrap(), Some(record));
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);
    }
}
