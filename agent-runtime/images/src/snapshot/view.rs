//! Merges layers in a detached overlay mount.
//!
//! The mount lives as long as its descriptor and never appears in the host's mount table.

use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::sched::CloneFlags;
use rustix::fs::{CWD, Mode, OFlags};
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MountFlags, MountPropagationFlags, OpenTreeFlags,
    fsconfig_create, fsconfig_set_fd, fsconfig_set_flag, fsconfig_set_string, fsmount, fsopen, mount,
    mount_change, open_tree,
};

use crate::content::disk::DiskError;
use crate::rootless::is_rootless;

/// Mounts an overlay of `lowers`, topmost first. `writable` holds the upper and work directories, if any.
pub fn mount_overlay(
    lowers: &[PathBuf],
    writable: Option<(&Path, &Path)>,
    read_only: bool,
) -> Result<OwnedFd, DiskError> {
    let display_path = lowers.first().map_or(Path::new("/"), PathBuf::as_path);
    let context = fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC)
        .map_err(|errno| DiskError::new("open an overlay of", display_path, errno))?;
    match mount_with_fsconfig(&context, lowers, writable, read_only) {
        // Kernels before 6.7 reject `lowerdir+` with these errors, so fall back to `mount(2)`. If the cause
        // was something else, the fallback fails too.
        Err(Errno::INVAL | Errno::OPNOTSUPP) => mount_legacy(lowers, writable, read_only).map_err(|errno| {
            let cause = with_kernel_messages(&context, errno);
            DiskError::new("mount an overlay of", display_path, cause)
        }),
        done => done.map_err(|errno| {
            DiskError::new(
                "mount an overlay of",
                display_path,
                with_kernel_messages(&context, errno),
            )
        }),
    }
}

fn mount_with_fsconfig(
    context: &OwnedFd,
    lowers: &[PathBuf],
    writable: Option<(&Path, &Path)>,
    read_only: bool,
) -> Result<OwnedFd, Errno> {
    for lower in lowers {
        add_lower(context, lower)?;
    }
    if let Some((upper, work)) = writable {
        fsconfig_set_string(context, "upperdir", upper)?;
        fsconfig_set_string(context, "workdir", work)?;
    }
    if is_rootless() {
        fsconfig_set_flag(context, "userxattr")?;
    }
    fsconfig_create(context)?;
    let attributes = if read_only {
        MountAttrFlags::MOUNT_ATTR_RDONLY
    } else {
        MountAttrFlags::empty()
    };
    fsmount(context, FsMountFlags::FSMOUNT_CLOEXEC, attributes)
}

/// Adds a layer by descriptor (Linux 6.13), which has no path length limit, or else by path (Linux 6.7).
fn add_lower(context: &OwnedFd, lower: &Path) -> Result<(), Errno> {
    let opened = open_layer(lower)?;
    // Older kernels fail in several ways. Debian 13's answers EBADF, because the descriptor has `O_PATH`.
    fsconfig_set_fd(context, "lowerdir+", opened.as_fd())
        .or_else(|_older| fsconfig_set_string(context, "lowerdir+", lower))
}

fn open_layer(path: &Path) -> Result<OwnedFd, Errno> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    rustix::fs::open(path, flags, Mode::empty())
}

/// Mounts with the legacy API, which takes one page of options and needs a mount point. A thread mounts in a
/// private mount namespace and clones the mount out of it.
fn mount_legacy(
    lowers: &[PathBuf],
    writable: Option<(&Path, &Path)>,
    read_only: bool,
) -> Result<OwnedFd, Errno> {
    let mounted = std::thread::scope(|scope| {
        let work = || mount_in_private_namespace(lowers, writable, read_only);
        let thread = std::thread::Builder::new().spawn_scoped(scope, work)?;
        thread.join().unwrap_or_else(|_panic| Err(Errno::IO.into()))
    });
    mounted.map_err(|error| Errno::from_io_error(&error).unwrap_or(Errno::IO))
}

/// Temporary mount point. Any directory that always exists works, since only this thread's namespace sees the
/// mount.
const TEMP_MOUNT_POINT: &str = "/proc";

fn mount_in_private_namespace(
    lowers: &[PathBuf],
    writable: Option<(&Path, &Path)>,
    read_only: bool,
) -> std::io::Result<OwnedFd> {
    nix::sched::unshare(CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_FS)?;
    mount_change("/", MountPropagationFlags::REC | MountPropagationFlags::PRIVATE)?;
    // Refer to layers as `/proc/self/fd/N`, so that many fit into the one page of mount options. The
    // descriptors must be opened in this mount namespace.
    let mut open_layers = Vec::new();
    let mut name = |path: &Path| -> Result<String, Errno> {
        let layer = open_layer(path)?;
        let name = format!("/proc/self/fd/{}", layer.as_raw_fd());
        open_layers.push(layer);
        Ok(name)
    };
    let named: Result<Vec<String>, Errno> = lowers.iter().map(|lower| name(lower)).collect();
    let mut options = format!("lowerdir={}", named?.join(":"));
    if let Some((upper, work)) = writable {
        options.push_str(&format!(",upperdir={},workdir={}", name(upper)?, name(work)?));
    }
    if is_rootless() {
        options.push_str(",userxattr");
    }
    let flags = if read_only {
        MountFlags::RDONLY
    } else {
        MountFlags::empty()
    };
    let options = std::ffi::CString::new(options)?;
    mount("overlay", TEMP_MOUNT_POINT, "overlay", flags, options.as_c_str())?;
    let tree = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    Ok(open_tree(CWD, TEMP_MOUNT_POINT, tree)?)
}

/// Returns the error with the messages that the kernel logged to the `fsopen` context.
fn with_kernel_messages(context: &OwnedFd, errno: Errno) -> std::io::Error {
    let mut messages = Vec::new();
    // Each read returns one message. The kernel keeps at most eight.
    for _ in 0..8 {
        let mut buffer = [0; 512];
        match rustix::io::read(context, &mut buffer) {
            Ok(length) if length > 0 => {
                messages.push(String::from_utf8_lossy(&buffer[..length]).trim().to_owned());
            }
            _ => break,
        }
    }
    let system = std::io::Error::from(errno);
    if messages.is_empty() {
        system
    } else {
        std::io::Error::new(system.kind(), messages.join("; "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rustix::fs::openat;

    /// Newer kernels still support the fallback for those before 6.7, so it can be tested anywhere.
    #[test]
    fn legacy_mount_gives_same_view() {
        let dir = tempfile::tempdir().expect("tempdir");
        let path = |name: &str| dir.path().join(name);
        for (layer, file) in [("one", "first"), ("two:,\\", "second"), ("upper", "third")] {
            std::fs::create_dir(path(layer)).expect("mkdir");
            std::fs::write(path(layer).join(file), layer).expect("write");
        }
        std::fs::create_dir(path("work")).expect("mkdir");
        let lowers = [path("one"), path("two:,\\")];
        let upper = path("upper");
        let work = path("work");
        for (writable, read_only) in [(None, true), (Some((upper.as_path(), work.as_path())), false)] {
            let view = mount_legacy(&lowers, writable, read_only).expect("mount");
            for (file, seen) in [("first", true), ("second", true), ("third", writable.is_some())] {
                let opened = openat(&view, file, OFlags::RDONLY, Mode::empty());
                assert_eq!(opened.is_ok(), seen, "{file}");
            }
            let made = openat(&view, "made", OFlags::CREATE | OFlags::WRONLY, Mode::RUSR);
            assert_eq!(made.is_err(), read_only);
        }
        let mounts = std::fs::read_to_string("/proc/self/mountinfo").expect("mountinfo");
        assert!(!mounts.contains("overlay /proc"), "the host sees the mount");
    }
}
