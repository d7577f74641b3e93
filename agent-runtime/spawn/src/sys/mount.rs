//! A wrapper for mount_setattr(2), used to set the flags, propagation and ID mapping of detached mounts.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

use shoal_run_dir::request::Propagation;

/// `struct mount_attr` of `linux/mount.h`.
#[repr(C)]
#[derive(Default)]
struct MountAttributes {
    set: u64,
    clear: u64,
    propagation: u64,
    user_namespace: u64,
}

/// Attributes to set on a mount. Those that are `false` or `None` stay unchanged.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct MountChange {
    /// Whether to apply the change to submounts too.
    pub(crate) recursive: bool,
    pub(crate) read_only: bool,
    pub(crate) no_suid: bool,
    pub(crate) no_devices: bool,
    pub(crate) no_exec: bool,
    pub(crate) propagation: Option<Propagation>,
}

/// Applies `change` to a mount returned by open_tree(2).
pub(crate) fn change_mount(tree: BorrowedFd<'_>, change: MountChange) -> io::Result<()> {
    let flags = [
        (change.read_only, libc::MOUNT_ATTR_RDONLY),
        (change.no_suid, libc::MOUNT_ATTR_NOSUID),
        (change.no_devices, libc::MOUNT_ATTR_NODEV),
        (change.no_exec, libc::MOUNT_ATTR_NOEXEC),
    ];
    let set = flags.iter().filter(|(enabled, _)| *enabled);
    let attributes = MountAttributes {
        set: set.fold(0, |all, (_, flag)| all | *flag),
        propagation: change.propagation.map_or(0, |propagation| match propagation {
            Propagation::Private => libc::MS_PRIVATE,
            Propagation::Slave => libc::MS_SLAVE,
            Propagation::Shared => libc::MS_SHARED,
        }),
        ..MountAttributes::default()
    };
    set_attributes(tree, &attributes, change.recursive)
}

/// Maps the owners in a detached mount and its submounts through a user namespace.
pub(crate) fn idmap_mount(tree: BorrowedFd<'_>, user_namespace: BorrowedFd<'_>) -> io::Result<()> {
    let attributes = MountAttributes {
        set: libc::MOUNT_ATTR_IDMAP,
        user_namespace: u64::try_from(user_namespace.as_raw_fd()).unwrap_or_default(),
        ..MountAttributes::default()
    };
    set_attributes(tree, &attributes, true)
}

fn set_attributes(tree: BorrowedFd<'_>, attributes: &MountAttributes, is_recursive: bool) -> io::Result<()> {
    let recursive = if is_recursive { libc::AT_RECURSIVE } else { 0 };
    // SAFETY: the path is NUL-terminated, the size matches the structure, and the kernel only reads both.
    let result = unsafe {
        libc::syscall(
            libc::SYS_mount_setattr,
            tree.as_raw_fd(),
            c"".as_ptr(),
            libc::AT_EMPTY_PATH | recursive,
            std::ptr::from_ref(attributes),
            size_of::<MountAttributes>(),
        )
    };
    if result == 0 {
        Ok(())
    } else {
        Err(io::Error::last_os_error())
    }
}
