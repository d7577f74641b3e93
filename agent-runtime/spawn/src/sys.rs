//! All unsafe code of `shoal-spawn`: system calls for which `rustix` has no safe wrapper.
//!
//! Soundness relies on the program being single-threaded.
#![expect(
    unsafe_code,
    reason = "system calls without a safe wrapper are confined to this module"
)]

mod bpf;
mod mount;
mod network;
mod process;

pub(crate) use bpf::attach_device_program;
pub(crate) use mount::{MountChange, change_mount, idmap_mount};
pub(crate) use network::bring_up_loopback;
pub(crate) use process::{
    CLONE_NEWUSER, CLONE_PARENT, Program, block_signals, clone_process, close_from_except,
    close_on_exec_from, exit, fork, kill, load_seccomp, next_signal, raise_hard_limit, reset_signals,
    set_command_line, set_file_owner, set_rlimit, unshare_cgroups, unshare_mounts,
};

use std::os::fd::{FromRawFd, OwnedFd};

/// Descriptor of the report pipe.
pub(crate) const REPORT_FD: i32 = 3;
/// Descriptor of an exec's request.
pub(crate) const REQUEST_FD: i32 = 4;
/// Descriptor of the pidfd of the container's init process, for an exec.
pub(crate) const CONTAINER_FD: i32 = 5;
/// Descriptor of the socket that receives an exec's terminal master.
pub(crate) const CONSOLE_FD: i32 = 6;

/// Takes ownership of a descriptor inherited from the shim and marks it close-on-exec.
pub(crate) fn inherited(number: i32) -> OwnedFd {
    // SAFETY: each number is taken once, at startup, before anything else is opened. If the descriptor is not
    // open, using it only fails with `EBADF`.
    let descriptor = unsafe { OwnedFd::from_raw_fd(number) };
    // An invalid descriptor is reported at its first use.
    let _best_effort = rustix::io::fcntl_setfd(&descriptor, rustix::io::FdFlags::CLOEXEC);
    descriptor
}
