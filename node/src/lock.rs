//! Advisory locks that allow one `shoald` per state directory and per run directory, held for the life of the
//! process.
//!
//! The lock file contains the holder's PID, for error messages. Only root may open it, because read access is
//! enough to lock a file. A world-readable file from an earlier release is replaced.

use shoal_agent_runtime::{has_ended, is_host_root};
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

/// Maximum number of bytes read from the lock file, which holds a PID and a newline.
const MAX_PID_BYTES: u64 = 32;

const LOCK_FILE: &str = "lock";

/// How long to wait for the lock of a dead holder. A daemon that was killed while spawning a child leaves the
/// child with a copy of the locked descriptor until it calls `exec`. That is brief, except on a busy machine.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// A directory lock, released on drop or when the process exits.
#[derive(Debug)]
pub struct StateLock {
    file: File,
}

impl Drop for StateLock {
    /// Unlocks explicitly. Closing is not enough, because a child that is being spawned shares the file until
    /// its `exec`.
    fn drop(&mut self) {
        let _released_on_close_anyway = self.file.unlock();
    }
}

/// A failure to lock a directory.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    #[error(
        "{dir} is in use by another shoald (pid {pid}): stop it, or give this one its own --state-dir and --run-dir"
    )]
    Held { dir: PathBuf, pid: String },
    #[error("locking {path}")]
    Io {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
}

impl StateLock {
    /// Locks an existing directory. If the recorded holder has exited, waits briefly for its lock to be
    /// released.
    pub fn acquire(dir: &Path) -> Result<Self, LockError> {
        let path = dir.join(LOCK_FILE);
        let fail = |source| LockError::Io {
            path: path.clone(),
            source,
        };
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        let mut file = loop {
            let mut file = open(&path).map_err(fail)?;
            let is_locked = match file.try_lock() {
                Ok(()) => true,
                Err(TryLockError::WouldBlock) => false,
                Err(TryLockError::Error(source)) => return Err(fail(source)),
            };
            let pid = read_holder(&mut file);
            let has_no_daemon = is_locked || !is_daemon(&pid);
            if has_no_daemon && is_same_file(&file, &path) && is_public(&file) {
                fs::remove_file(&path).map_err(fail)?;
                continue;
            }
            // Another daemon may have replaced the file since it was opened.
            if is_locked && is_same_file(&file, &path) {
                break file;
            }
            if !has_no_daemon || Instant::now() > deadline {
                let dir = dir.to_owned();
                return Err(LockError::Held { dir, pid });
            }
            thread::park_timeout(RETRY_INTERVAL);
        };
        file.set_len(0).map_err(fail)?;
        file.rewind().map_err(fail)?;
        writeln!(file, "{}", std::process::id()).map_err(fail)?;
        Ok(Self { file })
    }

    /// Returns whether a process holds the directory's lock, without changing anything.
    pub fn is_held(dir: &Path) -> bool {
        let locked = |mut probe: Self| {
            matches!(probe.file.try_lock(), Err(TryLockError::WouldBlock))
                && (!is_public(&probe.file) || is_daemon(&read_holder(&mut probe.file)))
        };
        File::open(dir.join(LOCK_FILE))
            .map(|file| Self { file })
            .is_ok_and(locked)
    }
}

fn open(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false);
    options.mode(0o600).open(path)
}

/// Returns whether an earlier daemon left this file readable by other users. An empty file is new, so its
/// mode is ignored.
fn is_public(file: &File) -> bool {
    file.metadata()
        .is_ok_and(|found| found.mode() & 0o077 != 0 && found.len() > 0)
}

fn is_same_file(file: &File, path: &Path) -> bool {
    let inode = |found: io::Result<fs::Metadata>| found.ok().map(|found| found.ino());
    inode(file.metadata()) == inode(fs::metadata(path))
}

/// Returns whether the PID from a lock file may belong to a running daemon.
fn is_daemon(pid: &str) -> bool {
    pid.parse().is_ok_and(|pid| !has_ended(pid) && is_host_root(pid))
}

fn read_holder(file: &mut File) -> String {
    let mut text = String::new();
    let read = file
        .rewind()
        .and_then(|()| file.take(MAX_PID_BYTES).read_to_string(&mut text));
    match read {
        Ok(_) if !text.trim().is_empty() => text.trim().to_owned(),
        Ok(_) | Err(_) => "unknown".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;
    use std::process::{Command, Stdio};

    #[test]
    fn second_acquire_reports_holder_pid() {
        let dir = tempfile::tempdir().unwrap();
        let lock = StateLock::acquire(dir.path()).unwrap();
        let error = StateLock::acquire(dir.path()).unwrap_err().to_string();
        assert!(
            error.contains(&format!("(pid {})", std::process::id())),
            "{error}"
        );
        assert!(StateLock::is_held(dir.path()));
        // Simulates a child between `fork` and `exec`.
        let _copy = lock.file.try_clone().unwrap();
        drop(lock);
        assert!(!StateLock::is_held(dir.path()));
        drop(StateLock::acquire(dir.path()).unwrap());
    }

    #[test]
    fn replaces_public_lock_file_unless_daemon_runs() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(LOCK_FILE);
        fs::write(&path, std::process::id().to_string()).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        let reader = File::open(&path).unwrap();
        reader.lock().unwrap();
        assert!(StateLock::is_held(dir.path()));
        StateLock::acquire(dir.path()).unwrap_err();

        // No process has this PID.
        fs::write(&path, u32::MAX.to_string()).unwrap();
        assert!(!StateLock::is_held(dir.path()));
        let _lock = StateLock::acquire(dir.path()).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
    }

    #[test]
    fn waits_for_lock_inherited_by_child() {
        let dir = tempfile::tempdir().unwrap();
        // The child inherits the open file, and with it the lock.
        let inherited = open(&dir.path().join(LOCK_FILE)).unwrap();
        inherited.lock().unwrap();
        let mut child = Command::new("cat")
            .stdin(Stdio::piped())
            .stdout(inherited)
            .spawn()
            .unwrap();
        let mut holder = Command::new("true").spawn().unwrap();
        fs::write(dir.path().join(LOCK_FILE), holder.id().to_string()).unwrap();
        holder.wait().unwrap();
        assert!(StateLock::is_held(dir.path()));
        thread::scope(|scope| {
            let waiting = scope.spawn(|| StateLock::acquire(dir.path()));
            thread::park_timeout(RETRY_INTERVAL * 10);
            assert!(!waiting.is_finished());
            drop(child.stdin.take());
            child.wait().unwrap();
            waiting.join().unwrap().unwrap();
        });
    }
}
