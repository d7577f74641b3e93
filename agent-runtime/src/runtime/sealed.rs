//! An immutable in-memory copy of `shoal-spawn`, in a sealed memfd.
//!
//! A program that enters a container must not be a host file that the container could overwrite
//! (CVE-2019-5736). The copy is made lazily, so that a manager without containers and `shoald down` do not
//! pay for it.

use std::fs::File;
use std::io::{self, Seek as _};
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd};
use std::path::Path;
use std::sync::{Mutex, OnceLock, PoisonError};

use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};

#[derive(Debug)]
pub(super) struct SealedProgram {
    /// Opened at startup, so that the copy matches the running daemon even if an upgrade replaces the file.
    file: Mutex<File>,
    copy: OnceLock<File>,
}

impl SealedProgram {
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        Ok(Self {
            file: Mutex::new(File::open(path)?),
            copy: OnceLock::new(),
        })
    }

    /// Returns the sealed copy, creating it on first use. After a failure, the next call tries again.
    pub(super) fn descriptor(&self) -> io::Result<BorrowedFd<'_>> {
        let mut file = self.file.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(copy) = self.copy.get() {
            return Ok(copy.as_fd());
        }
        let copy = seal(&mut file)?;
        Ok(self.copy.get_or_init(|| copy).as_fd())
    }
}

fn seal(program: &mut File) -> io::Result<File> {
    let mut copy = File::from(memfd_create(
        "shoal-spawn",
        MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING,
    )?);
    program.rewind()?;
    io::copy(program, &mut copy)?;
    // Use `FUTURE_WRITE` because `WRITE` fails while the kernel still holds transient page references.
    // Without writable mappings the two are equivalent.
    fcntl_add_seals(
        &copy,
        SealFlags::SEAL | SealFlags::SHRINK | SealFlags::GROW | SealFlags::FUTURE_WRITE,
    )?;
    // Reopen read-only: executing a file that is open for writing fails with `ETXTBSY`.
    File::open(format!("/proc/self/fd/{}", copy.as_raw_fd()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn copy_is_of_opened_file_and_immutable() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("spawn");
        let upgrade = dir.path().join("upgrade");
        fs::write(&path, "old").unwrap();
        let program = SealedProgram::open(&path).unwrap();
        fs::write(&upgrade, "new").unwrap();
        fs::rename(&upgrade, &path).unwrap();

        let descriptor = program.descriptor().unwrap().as_raw_fd();
        let copy = format!("/proc/self/fd/{descriptor}");
        assert!(fs::write(&copy, "bad").is_err());
        assert_eq!(fs::read_to_string(&copy).unwrap(), "old");
        assert_eq!(program.descriptor().unwrap().as_raw_fd(), descriptor);
    }
}
