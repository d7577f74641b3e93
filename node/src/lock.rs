//! One `shoald` per state directory and per run directory: advisory locks, held for the life of the process.
//!
//! The file also names its holder, so that a second one can say who is in the way. Only root may open it, since read access
//! is enough to lock a file. Earlier releases let everyone read it, so such a file is replaced.

use shoal_agent_runtime::{has_ended, is_host_root};
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Read, Seek, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, Instant};

/// Bytes of the lock file that are read: a pid and a line feed.
const PID_LIMIT: u64 = 32;

const LOCK: &str = "lock";

/// A process that was killed while it started another leaves it with a copy of its files, until that one executes its
/// program: a moment, but for a machine that is busy.
const PATIENCE: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_millis(5);

/// The lock; released when dropped or when the process ends.
#[derive(Debug)]
pub struct StateLock {
    file: File,
}

impl Drop for StateLock {
    /// Closing is not enough: until its exec, a process that is just being started has the file open too.
    fn drop(&mut self) {
        let _goes_with_the_file_otherwise = self.file.unlock();
    }
}

/// The directory could not be locked.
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
    /// Takes the lock of a directory, which must exist. Waits for a moment if the holder has ended, which only lets go
    /// of what it held.
    pub fn take(dir: &Path) -> Result<Self, LockError> {
        let path = dir.join(LOCK);
        let fail = |source| LockError::Io {
            path: path.clone(),
            source,
        };
        let give_up = Instant::now() + PATIENCE;
        let mut file = loop {
            let mut file = open(&path).map_err(fail)?;
            let is_locked = match file.try_lock() {
                Ok(()) => true,
                Err(TryLockError::WouldBlock) => false,
                Err(TryLockError::Error(source)) => return Err(fail(source)),
            };
            let pid = holder(&mut file);
            let has_no_daemon = is_locked || !is_daemon(&pid);
            if has_no_daemon && is_at(&file, &path) && is_public(&file) {
                fs::remove_file(&path).map_err(fail)?;
                continue;
            }
            // Another daemon may have replaced the file since it was opened.
            if is_locked && is_at(&file, &path) {
                break file;
            }
            if !has_no_daemon || Instant::now() > give_up {
                let dir = dir.to_owned();
                return Err(LockError::Held { dir, pid });
            }
            thread::park_timeout(PAUSE);
        };
        file.set_len(0).map_err(fail)?;
        file.rewind().map_err(fail)?;
        writeln!(file, "{}", std::process::id()).map_err(fail)?;
        Ok(Self { file })
    }

    /// Does a process hold the directory's lock now? Changes nothing.
    pub fn is_held(dir: &Path) -> bool {
        let locked = |mut probe: Self| {
            matches!(probe.file.try_lock(), Err(TryLockError::WouldBlock))
                && (!is_public(&probe.file) || is_daemon(&holder(&mut probe.file)))
        };
        File::open(dir.join(LOCK))
            .map(|file| Self { file })
            .is_ok_and(locked)
    }
}

fn open(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false);
    options.mode(0o600).open(path)
}

/// Returns whether an earlier daemon left this file readable by other users. An empty file is new, whatever its mode.
fn is_public(file: &File) -> bool {
    file.metadata()
        .is_ok_and(|found| found.mode() & 0o077 != 0 && found.len() > 0)
}

fn is_at(file: &File, path: &Path) -> bool {
    let inode = |found: io::Result<fs::Metadata>| found.ok().map(|found| found.ino());
    inode(file.metadata()) == inode(fs::metadata(path))
}

/// Returns whether the process that a lock file names can still be a daemon.
fn is_daemon(pid: &str) -> bool {
    pid.parse().is_ok_and(|pid| !has_ended(pid) && is_host_root(pid))
}

fn holder(file: &mut File) -> String {
    let mut text = String::new();
    let read = file
        .rewind()
        .and_then(|()| file.take(PID_LIMIT).read_to_string(&mut text));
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
    fn a_second_holder_is_told_of_the_first() {
        let dir = tempfile::tempdir().unwrap();
        let lock = StateLock::take(dir.path()).unwrap();
        let error = StateLock::take(dir.path()).unwrap_err().to_string();
        assert!(
            error.contains(&format!("(pid {})", std::process::id())),
            "{error}"
        );
        assert!(StateLock::is_held(dir.path()));
        // As a process has that is being started.
        let _copy = lock.file.try_clone().unwrap();
        drop(lock);
        assert!(!StateLock::is_held(dir.path()));
        drop(StateLock::take(dir.path()).unwrap());
    }

    #[test]
    fn a_public_lock_file_is_replaced_unless_its_daemon_runs() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(LOCK);
        fs::write(&path, std::process::id().to_string()).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        let reader = File::open(&path).unwrap();
        reader.lock().unwrap();
        assert!(StateLock::is_held(dir.path()));
        StateLock::take(dir.path()).unwrap_err();

        // No process has this id.
        fs::write(&path, u32::MAX.to_string()).unwrap();
        assert!(!StateLock::is_held(dir.path()));
        let _lock = StateLock::take(dir.path()).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o777, 0o600);
    }

    #[test]
    fn what_a_killed_holder_left_to_its_child_is_waited_for() {
        let dir = tempfile::tempdir().unwrap();
        // The child has a copy of the open file, and with it the lock.
        let left = open(&dir.path().join(LOCK)).unwrap();
        left.lock().unwrap();
        let mut child = Command::new("cat")
            .stdin(Stdio::piped())
            .stdout(left)
            .spawn()
            .unwrap();
        let mut holder = Command::new("true").spawn().unwrap();
        fs::write(dir.path().join(LOCK), holder.id().to_string()).unwrap();
        holder.wait().unwrap();
        assert!(StateLock::is_held(dir.path()));
        thread::scope(|scope| {
            let waiting = scope.spawn(|| StateLock::take(dir.path()));
            thread::park_timeout(PAUSE * 10);
            assert!(!waiting.is_finished());
            drop(child.stdin.take());
            child.wait().unwrap();
            waiting.join().unwrap().unwrap();
        });
    }
}
