//! System call wrappers for processes: clone, signals, resource limits, seccomp and `execve`.
//!
//! Each unsafe block contains one operation. The module holds no policy.

use std::ffi::CString;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};
use std::ptr;
use std::time::{Duration, Instant};

use rustix::process::Pid;

/// Makes the new process a child of our parent, the shim.
pub(crate) const CLONE_PARENT: u64 = libc::CLONE_PARENT as u64;
/// Starts the child in a new user namespace.
pub(crate) const CLONE_NEWUSER: u64 = libc::CLONE_NEWUSER as u64;
/// Starts the child in a given v2 cgroup. Needs Linux 5.7.
const CLONE_INTO_CGROUP: u64 = 0x2_0000_0000;

/// `struct clone_args` of `linux/sched.h`, as of Linux 5.7.
#[repr(C)]
#[derive(Default)]
struct CloneArgs {
    flags: u64,
    pidfd: u64,
    child_tid: u64,
    parent_tid: u64,
    exit_signal: u64,
    stack: u64,
    stack_size: u64,
    tls: u64,
    set_tid: u64,
    set_tid_size: u64,
    cgroup: u64,
}

/// Forks with `clone3`. Returns `None` in the child. If `cgroup` is given, the child starts in it, which
/// avoids the RCU grace period of a migration.
pub(crate) fn clone_process(flags: u64, cgroup: Option<BorrowedFd<'_>>) -> io::Result<Option<Pid>> {
    let mut arguments = CloneArgs {
        flags,
        ..CloneArgs::default()
    };
    if flags & CLONE_PARENT == 0 {
        arguments.exit_signal = libc::SIGCHLD as u64;
    }
    if let Some(directory) = cgroup {
        arguments.flags |= CLONE_INTO_CGROUP;
        arguments.cgroup = u64::try_from(directory.as_raw_fd()).unwrap_or_default();
    }
    // SAFETY: without `CLONE_VM` or a stack this is a fork. The process is single-threaded, so no libc lock
    // is held in the child.
    let result = unsafe { libc::syscall(libc::SYS_clone3, &raw mut arguments, size_of::<CloneArgs>()) };
    match i32::try_from(result) {
        Ok(0) => Ok(None),
        Ok(pid) if pid > 0 => Ok(Pid::from_raw(pid)),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Forks without `clone3`, which the loaded seccomp filter blocks. Returns `None` in the child.
pub(crate) fn fork() -> io::Result<Option<Pid>> {
    // SAFETY: the process is single-threaded, so no libc lock is held in the child.
    match unsafe { libc::fork() } {
        -1 => Err(io::Error::last_os_error()),
        pid => Ok(Pid::from_raw(pid)),
    }
}

/// Creates a cgroup namespace whose root is the current cgroup.
pub(crate) fn unshare_cgroups() -> io::Result<()> {
    // SAFETY: this flag affects neither descriptors nor memory.
    Ok(unsafe { rustix::thread::unshare_unsafe(rustix::thread::UnshareFlags::NEWCGROUP) }?)
}

/// Sets the user and group of the files that this process creates, and keeps its capabilities.
pub(crate) fn set_file_owner(id: u32) -> io::Result<()> {
    let held = rustix::thread::capabilities(None)?;
    // SAFETY: the call takes a number and only changes credentials.
    unsafe { libc::setfsgid(id) };
    // SAFETY: the call takes a number and only changes credentials.
    unsafe { libc::setfsuid(id) };
    Ok(rustix::thread::set_capabilities(None, held)?)
}

/// Raises a hard limit if it is lower and this process may do so. The soft limit is unchanged.
pub(crate) fn raise_hard_limit(resource: u32, hard: u64) {
    let mut limit = libc::rlimit64 {
        rlim_cur: 0,
        rlim_max: 0,
    };
    // SAFETY: the structure outlives the call, and the new limit may be null.
    if unsafe { libc::prlimit64(0, resource, ptr::null(), &raw mut limit) } == 0 && limit.rlim_max < hard {
        let _best_effort = set_rlimit(resource, limit.rlim_cur, hard);
    }
}

/// Exits immediately, without running exit handlers or flushing buffers.
pub(crate) fn exit(code: i32) -> ! {
    // SAFETY: `_exit` runs no user code and does not return.
    unsafe { libc::_exit(code) }
}

/// Sends any signal, including real-time signals. Errors, such as an exited process, are ignored.
pub(crate) fn kill(process: Pid, signal: i32) {
    // SAFETY: the kernel validates both arguments.
    unsafe { libc::kill(process.as_raw_nonzero().get(), signal) };
}

/// Blocks all signals except those raised by faults.
pub(crate) fn block_signals() {
    let set = waitable_signals();
    // SAFETY: the set is initialised, and the old mask may be null.
    unsafe { libc::sigprocmask(libc::SIG_SETMASK, &raw const set, ptr::null_mut()) };
}

/// Waits for a blocked signal. Returns `None` if the wait was interrupted.
pub(crate) fn next_signal() -> Option<i32> {
    let set = waitable_signals();
    // SAFETY: the set is initialised, and the info pointer may be null.
    let number = unsafe { libc::sigwaitinfo(&raw const set, ptr::null_mut()) };
    (number > 0).then_some(number)
}

fn waitable_signals() -> libc::sigset_t {
    // SAFETY: an all-zero sigset_t is valid storage, and sigfillset fills it below.
    let mut set: libc::sigset_t = unsafe { std::mem::zeroed() };
    // SAFETY: the pointer refers to a local set.
    unsafe { libc::sigfillset(&raw mut set) };
    for fault in [
        libc::SIGBUS,
        libc::SIGFPE,
        libc::SIGILL,
        libc::SIGSEGV,
        libc::SIGSYS,
        libc::SIGTRAP,
    ] {
        // SAFETY: the set is initialised and the signal is valid.
        unsafe { libc::sigdelset(&raw mut set, fault) };
    }
    set
}

/// Sets the name and command line shown in process listings. The command line stays unchanged if `/proc` is
/// not readable.
pub(crate) fn set_command_line(text: &str) {
    let name = CString::new(text).unwrap_or_default();
    let _best_effort = rustix::thread::set_name(&name);
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // The command name in parentheses may contain any character. Field 3 is the first one after it.
    let after_name = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    let mut fields = after_name
        .split_ascii_whitespace()
        .map(|field| field.parse::<usize>().ok());
    let (Some(Some(start)), Some(Some(end))) = (fields.nth(48 - 3), fields.next()) else {
        return;
    };
    let capacity = end.saturating_sub(start);
    if start == 0 || capacity <= text.len() {
        return;
    }
    let arg_area = ptr::with_exposed_provenance_mut::<u8>(start);
    // SAFETY: the range is the argument area on the stack, and nothing refers to it any more.
    unsafe { ptr::write_bytes(arg_area, 0, capacity) };
    // SAFETY: as above, and `text` is shorter than `capacity`.
    unsafe { ptr::copy_nonoverlapping(text.as_ptr(), arg_area, text.len()) };
}

/// Moves this process into a new mount namespace.
pub(crate) fn unshare_mounts() -> io::Result<()> {
    // SAFETY: unsharing mounts does not touch the descriptor table or memory.
    unsafe { rustix::thread::unshare_unsafe(rustix::thread::UnshareFlags::NEWNS) }.map_err(Into::into)
}

/// Restores default signal dispositions and an empty mask. Rust ignores SIGPIPE, and the daemon may have
/// blocked other signals.
pub(crate) fn reset_signals() {
    // Use the raw system call: glibc refuses to change signals 32 and 33, which its `posix_spawn` leaves
    // ignored in the child. The kernel's `struct sigaction` has at most four words, and all zeroes means
    // `SIG_DFL`.
    let default = [0u64; 4];
    for number in 1..=64 {
        // SAFETY: the structure is large enough. The call harmlessly fails for SIGKILL and SIGSTOP.
        unsafe {
            libc::syscall(
                libc::SYS_rt_sigaction,
                number,
                default.as_ptr(),
                ptr::null_mut::<u64>(),
                size_of::<u64>(),
            )
        };
    }
    // SAFETY: an all-zero sigset_t is valid storage, and sigemptyset fills it below.
    let mut none: libc::sigset_t = unsafe { std::mem::zeroed() };
    // SAFETY: the pointer refers to a local set.
    unsafe { libc::sigemptyset(&raw mut none) };
    // SAFETY: the set is initialised, and the old mask may be null.
    unsafe { libc::sigprocmask(libc::SIG_SETMASK, &raw const none, ptr::null_mut()) };
}

/// Sets a resource limit. Without `CAP_SYS_RESOURCE`, the hard limit is clamped to the inherited one.
pub(crate) fn set_rlimit(resource: u32, soft: u64, hard: u64) -> io::Result<()> {
    let requested = libc::rlimit64 {
        rlim_cur: soft,
        rlim_max: hard,
    };
    // SAFETY: the structure outlives the call, and the old limit may be null.
    if unsafe { libc::prlimit64(0, resource, &raw const requested, ptr::null_mut()) } == 0 {
        return Ok(());
    }
    let error = io::Error::last_os_error();
    if error.raw_os_error() != Some(libc::EPERM) {
        return Err(error);
    }
    let mut inherited = libc::rlimit64 {
        rlim_cur: 0,
        rlim_max: 0,
    };
    // SAFETY: the structure outlives the call, and the new limit may be null.
    if unsafe { libc::prlimit64(0, resource, ptr::null(), &raw mut inherited) } != 0 {
        return Err(io::Error::last_os_error());
    }
    let hard = hard.min(inherited.rlim_max);
    let lowered = libc::rlimit64 {
        rlim_cur: soft.min(hard),
        rlim_max: hard,
    };
    // SAFETY: as for the first call.
    match unsafe { libc::prlimit64(0, resource, &raw const lowered, ptr::null_mut()) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Closes all descriptors from `first` on except `keep`, regardless of their owners. The caller must never
/// use or drop them again.
pub(crate) fn close_from_except(first: u32, keep: BorrowedFd<'_>) -> io::Result<()> {
    let keep = keep.as_raw_fd().unsigned_abs();
    for (from, to) in [(first, keep.saturating_sub(1)), (first.max(keep + 1), u32::MAX)] {
        if from > to {
            continue;
        }
        // SAFETY: the caller only makes system calls afterwards and exits without running destructors.
        if unsafe { libc::syscall(libc::SYS_close_range, from, to, 0) } != 0 {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}

/// Marks all descriptors from `first` on as close-on-exec.
pub(crate) fn close_on_exec_from(first: u32) -> io::Result<()> {
    // SAFETY: only sets a flag; no descriptor is closed.
    match unsafe { libc::syscall(libc::SYS_close_range, first, u32::MAX, libc::CLOSE_RANGE_CLOEXEC) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Loads a compiled seccomp program: an array of `struct sock_filter`.
pub(crate) fn load_seccomp(program: &[u8], flags: u32) -> io::Result<()> {
    let (instructions, rest) = program.as_chunks::<{ size_of::<libc::sock_filter>() }>();
    let length = u16::try_from(instructions.len());
    let (Ok(length), true, false) = (length, rest.is_empty(), instructions.is_empty()) else {
        return Err(io::ErrorKind::InvalidData.into());
    };
    let mut filter: Vec<libc::sock_filter> = instructions
        .iter()
        .map(|bytes| libc::sock_filter {
            code: u16::from_ne_bytes([bytes[0], bytes[1]]),
            jt: bytes[2],
            jf: bytes[3],
            k: u32::from_ne_bytes([bytes[4], bytes[5], bytes[6], bytes[7]]),
        })
        .collect();
    let header = libc::sock_fprog {
        len: length,
        filter: filter.as_mut_ptr(),
    };
    // SAFETY: the header points to `length` instructions that outlive the call, and the kernel copies them.
    match unsafe {
        libc::syscall(
            libc::SYS_seccomp,
            libc::SECCOMP_SET_MODE_FILTER,
            flags,
            &raw const header,
        )
    } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// How long `execve` is retried while it fails with `ETXTBSY`.
const TEXT_BUSY_TIMEOUT: Duration = Duration::from_secs(1);

/// A program with its arguments and environment, ready for `execve`.
#[derive(Debug)]
pub(crate) struct Program {
    path: CString,
    arguments: Vec<CString>,
    environment: Vec<CString>,
}

impl Program {
    /// Returns `None` if any string contains a NUL byte.
    pub(crate) fn new(path: &str, arguments: &[String], environment: &[String]) -> Option<Self> {
        let to_cstrings = |texts: &[String]| {
            texts
                .iter()
                .map(|t| CString::new(t.as_bytes()).ok())
                .collect::<Option<Vec<_>>>()
        };
        Some(Self {
            path: CString::new(path).ok()?,
            arguments: to_cstrings(arguments)?,
            environment: to_cstrings(environment)?,
        })
    }

    /// Executes the program. Returns only on error.
    ///
    /// Retries on `ETXTBSY`: if the daemon forked while writing the file, the child holds it open for writing
    /// until its own `execve`.
    pub(crate) fn execute(&self) -> io::Error {
        let pointers = |strings: &[CString]| -> Vec<*const libc::c_char> {
            strings.iter().map(|w| w.as_ptr()).chain([ptr::null()]).collect()
        };
        let arguments = pointers(&self.arguments);
        let environment = pointers(&self.environment);
        let start = Instant::now();
        loop {
            // SAFETY: both arrays are null-terminated and point to strings owned by `self`.
            unsafe { libc::execve(self.path.as_ptr(), arguments.as_ptr(), environment.as_ptr()) };
            let error = io::Error::last_os_error();
            if error.kind() != io::ErrorKind::ExecutableFileBusy || start.elapsed() > TEXT_BUSY_TIMEOUT {
                return error;
            }
            #[expect(
                clippy::disallowed_methods,
                reason = "no event signals that the last writer has closed the file"
            )]
            std::thread::sleep(Duration::from_millis(1));
        }
    }
}
