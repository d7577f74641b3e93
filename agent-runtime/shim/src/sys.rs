//! All unsafe code of the shim: signal handling and starting `shoal-spawn`.
//!
//! Each unsafe block contains one operation. The module holds no policy.
#![expect(
    unsafe_code,
    reason = "system calls without a safe wrapper are confined to this module"
)]

use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::ptr;

use rustix::process::Pid;

/// Signals that the shim ignores. It exits only when its container does, or on SIGKILL.
const IGNORED_SIGNALS: [libc::c_int; 6] = [
    libc::SIGHUP,
    libc::SIGINT,
    libc::SIGQUIT,
    libc::SIGTERM,
    libc::SIGPIPE,
    libc::SIGUSR1,
];

/// Descriptor numbers below this one are reserved for passing to `shoal-spawn`.
const FIRST_FREE_FD: libc::c_int = 16;

/// The shim starts with its listening socket as stdin and the lock on the container's file system snapshot as
/// stdout. Returns duplicates of both, and redirects all standard streams to `/dev/null`.
pub(crate) fn take_standard_streams() -> io::Result<(OwnedFd, OwnedFd)> {
    let listener = rustix::io::fcntl_dupfd_cloexec(rustix::stdio::stdin(), FIRST_FREE_FD)?;
    let lock = rustix::io::fcntl_dupfd_cloexec(rustix::stdio::stdout(), FIRST_FREE_FD)?;
    let null = File::options().read(true).write(true).open("/dev/null")?;
    rustix::stdio::dup2_stdin(&null)?;
    rustix::stdio::dup2_stdout(&null)?;
    rustix::stdio::dup2_stderr(&null)?;
    Ok((listener, lock))
}

/// Ignores [`IGNORED_SIGNALS`] and returns a signalfd for SIGCHLD.
pub(crate) fn child_signals() -> io::Result<OwnedFd> {
    for signal in IGNORED_SIGNALS {
        // SAFETY: SIG_IGN is a valid disposition.
        unsafe { libc::signal(signal, libc::SIG_IGN) };
    }
    let children = child_set();
    // SAFETY: the set is initialised, and the old mask may be null.
    if unsafe { libc::sigprocmask(libc::SIG_BLOCK, &raw const children, ptr::null_mut()) } != 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the set is initialised.
    let number = unsafe { libc::signalfd(-1, &raw const children, libc::SFD_CLOEXEC | libc::SFD_NONBLOCK) };
    if number < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the descriptor is new and has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(number) })
}

fn child_set() -> libc::sigset_t {
    // SAFETY: an all-zero sigset_t is valid storage; sigemptyset fills it below.
    let mut set: libc::sigset_t = unsafe { std::mem::zeroed() };
    // SAFETY: the pointer refers to a local set.
    unsafe { libc::sigemptyset(&raw mut set) };
    // SAFETY: the set is initialised and the signal is valid.
    unsafe { libc::sigaddset(&raw mut set, libc::SIGCHLD) };
    set
}

/// Drops the shim's resident code pages to save memory; they are paged in again on demand. Most of the code
/// is only needed to start the container. Only executable mappings are dropped, because the others hold
/// relocated data.
pub(crate) fn release_code_pages() {
    let maps = std::fs::read_to_string("/proc/self/maps").unwrap_or_default();
    for line in maps
        .lines()
        .filter(|line| line.contains(" r-xp ") && line.contains('/'))
    {
        let range = line.split(' ').next().and_then(|range| range.split_once('-'));
        let number = |text: &str| usize::from_str_radix(text, 16).ok();
        if let Some((Some(start), Some(end))) = range.map(|(start, end)| (number(start), number(end))) {
            let address = ptr::without_provenance_mut::<libc::c_void>(start);
            // SAFETY: the mapping is private, file-backed and never written, so its pages are reloaded from
            // the file.
            unsafe { libc::madvise(address, end - start, libc::MADV_DONTNEED) };
        }
    }
}

/// Sends any signal, real-time ones included.
pub(crate) fn kill(pid: Pid, signal: i32) -> io::Result<()> {
    // SAFETY: the kernel validates both arguments.
    match unsafe { libc::kill(pid.as_raw_nonzero().get(), signal) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Forks and executes `program` with an empty environment. `descriptors` maps descriptor numbers in the child
/// to their sources.
pub(crate) fn start(
    program: BorrowedFd<'_>,
    args: &[&str],
    descriptors: &[(RawFd, BorrowedFd<'_>)],
) -> io::Result<Pid> {
    let args: Vec<CString> = args.iter().map(|w| CString::new(*w)).collect::<Result<_, _>>()?;
    let mut arguments: Vec<*const libc::c_char> = args.iter().map(|w| w.as_ptr()).collect();
    arguments.push(ptr::null());
    // Move the descriptors above the reserved range, so that `dup2` cannot overwrite one that is still
    // needed.
    let program = rustix::io::fcntl_dupfd_cloexec(program, FIRST_FREE_FD)?;
    let mut moved = Vec::with_capacity(descriptors.len());
    for (target, source) in descriptors {
        moved.push((*target, rustix::io::fcntl_dupfd_cloexec(source, FIRST_FREE_FD)?));
    }
    // SAFETY: the process is single-threaded, and the child only makes async-signal-safe calls.
    match unsafe { libc::fork() } {
        -1 => Err(io::Error::last_os_error()),
        0 => {
            exec_program(program.as_fd(), &arguments, &moved);
            // SAFETY: exits the child without running the parent's exit handlers.
            unsafe { libc::_exit(127) }
        }
        pid => Pid::from_raw(pid).ok_or_else(io::Error::last_os_error),
    }
}

/// Executes the program in the forked child. Returns only on failure.
fn exec_program(
    program: BorrowedFd<'_>,
    arguments: &[*const libc::c_char],
    descriptors: &[(RawFd, OwnedFd)],
) {
    for (target, source) in descriptors {
        // SAFETY: both descriptors are valid. `dup2` clears close-on-exec on the new one.
        if unsafe { libc::dup2(source.as_fd().as_raw_fd(), *target) } < 0 {
            return;
        }
    }
    let children = child_set();
    // SAFETY: the set is initialised, and the old mask may be null.
    unsafe { libc::sigprocmask(libc::SIG_UNBLOCK, &raw const children, ptr::null_mut()) };
    let environment: [*const libc::c_char; 1] = [ptr::null()];
    // SAFETY: both arrays are null-terminated and point to strings that the caller keeps alive.
    unsafe {
        libc::syscall(
            libc::SYS_execveat,
            program.as_raw_fd(),
            c"".as_ptr(),
            arguments.as_ptr(),
            environment.as_ptr(),
            libc::AT_EMPTY_PATH,
        )
    };
}
