//! Sets the AppArmor profile and SELinux context of the container's process.
//!
//! A label that cannot be set is an error, so that a process never runs without its confinement.

use std::os::fd::OwnedFd;

use rustix::fs::{CWD, Mode, OFlags, PROC_SUPER_MAGIC, ResolveFlags, fstatfs, openat, openat2};
use rustix::io::Errno;
use shoal_run_dir::process::FinalProcess;

use crate::failure::{Context, Failure};

/// Sets the labels for this thread's next `execve`. With the built-in init, which never calls `execve`, the
/// AppArmor profile changes immediately.
pub(crate) fn set(process: &FinalProcess) -> Result<(), Failure> {
    if let Some(profile) = &process.apparmor {
        let (name, verb) = if process.init {
            ("current", "changeprofile")
        } else {
            ("exec", "exec")
        };
        let file = match open_attribute(&format!("self/attr/apparmor/{name}")) {
            // Per-module attribute directories exist only since Linux 5.1.
            Err(Errno::NOENT) => open_attribute(&format!("self/attr/{name}")),
            other => other,
        };
        write(file, &format!("{verb} {profile}"))
            .context(format_args!("changing to AppArmor profile {profile}"))?;
    }
    if let Some(context) = &process.selinux {
        write(open_attribute("self/attr/exec"), context)
            .context(format_args!("changing to SELinux context {context}"))?;
    }
    Ok(())
}

/// Opens a procfs attribute file for writing, verifying that it really is procfs. A mount over `/proc` or a
/// part of it would otherwise swallow the label and leave the process unconfined (CVE-2019-16884).
fn open_attribute(path: &str) -> Result<OwnedFd, Errno> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let proc = openat(CWD, "/proc", flags, Mode::empty())?;
    if fstatfs(&proc)?.f_type != PROC_SUPER_MAGIC {
        return Err(Errno::XDEV);
    }
    let inside = ResolveFlags::BENEATH | ResolveFlags::NO_XDEV | ResolveFlags::NO_MAGICLINKS;
    openat2(
        &proc,
        path,
        OFlags::WRONLY | OFlags::CLOEXEC,
        Mode::empty(),
        inside,
    )
}

/// Writes the label in a single call: the kernel accepts all of it or none.
fn write(file: Result<OwnedFd, Errno>, label: &str) -> Result<(), Errno> {
    rustix::io::write(file?, label.as_bytes()).map(|_whole| ())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn opens_only_procfs_files() {
        assert!(open_attribute("self/attr/exec").is_ok());
        assert_eq!(open_attribute("self/attr/none").unwrap_err(), Errno::NOENT);
        assert_eq!(open_attribute("../etc/hostname").unwrap_err(), Errno::XDEV);
        // `self/root` is a magic link that leads out of `/proc`, so it is rejected.
        assert_eq!(open_attribute("self/root/etc/hostname").unwrap_err(), Errno::LOOP);
    }
}
