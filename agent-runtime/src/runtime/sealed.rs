//! `shoal-spawn` as a copy in memory that nobody can change.
//!
//! What enters a container must not be a file of the host that the container could write to (CVE-2019-5736). The copy is made
//! for the first container: a manager that runs none, and `shoald down`, need neither its time nor its memory.

use std::fs::File;
use std::io::{self, Seek as _};
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd};
use std::path::Path;
use std::sync::{Mutex, OnceLock, PoisonError};

use rustix::fs::{MemfdFlags, SealFlags, fcntl_add_seals, memfd_create};

#[derive(Debug)]
pub(super) struct SealedProgram {
    /// Held open, so that it is the daemon's own version that is copied, also after an upgrade has replaced the file.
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

    /// The copy. If it cannot be made, the next call tries again.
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
    // FUTURE_WRITE rather than WRITE, which fails while any page is still on its way through the kernel's lists: with
    // nobody holding a writable mapping they say the same.
    fcntl_add_seals(
        &copy,
        SealFlags::SEAL | SealFlags::SHRINK | SealFlags::GROW | SealFlags::FUTURE_WRITE,
    )?;
    // Executed through a read-only descriptor: a writable one would make the kernel say "text file busy".
    File::open(format!("/proc/self/fd/{}", copy.as_raw_fd()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn the_copy_is_of_the_file_that_was_opened_and_cannot_be_written_to() {
        let folder = tempfile::tempdir().unwrap();
        let (path, upgrade) = (folder.path().join("spawn"), folder.path().join("upgrade"));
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
