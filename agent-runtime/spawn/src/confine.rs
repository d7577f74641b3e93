//! Confines a root process in the container: user, resource limits, seccomp filter and capabilities.
//!
//! The init process and execs share this code. It has two phases: [`prepare`] runs during creation, so that
//! its errors are creation errors, and [`exec_program`] ends in `execve`.

use std::fs;
use std::io;

use rustix::fs::{Gid, Uid};
use rustix::io::Errno;
use rustix::process::Signal;
use rustix::thread::{
    CapabilitySet, CapabilitySets, clear_ambient_capability_set, configure_capability_in_ambient_set,
    remove_capability_from_bounding_set, set_capabilities, set_keep_capabilities, set_no_new_privs,
    set_thread_groups, set_thread_res_gid, set_thread_res_uid,
};
use shoal_run_dir::crash::ArmedCrashPoint;
use shoal_run_dir::process::{Capabilities, FinalProcess};
use shoal_run_dir::report::Report;

use crate::failure::{Context, Failure};
use crate::init;
use crate::label;
use crate::lookup;
use crate::report::ReportPipe;
use crate::sys::{self, Program};

/// Width of a capability set in bits. The kernel rejects numbers that it does not support.
const CAPABILITY_BITS: u32 = 64;

/// Applies all settings that do not drop privileges permanently. Returns the program to execute.
pub(crate) fn prepare(process: &FinalProcess, create_cwd: bool) -> Result<Program, Failure> {
    chown_stdio(process.uid);
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(process.umask));
    for limit in &process.rlimits {
        sys::set_rlimit(limit.resource, limit.soft, limit.hard)
            .context(format_args!("setting resource limit {}", limit.resource))?;
    }
    let chdir_as_root = enter_cwd(&process.cwd, create_cwd);
    switch_user(process)?;
    if let Err(failure) = chdir_as_root {
        // On NFS with `root_squash`, root may be denied a directory that the container's user can enter.
        // Retry as that user. If that fails too, return the first, more precise error.
        rustix::process::chdir(process.cwd.as_str()).map_err(|_same| failure)?;
    }
    verify_cwd(&process.cwd)?;
    let all = rustix::thread::capabilities(None).context("reading capabilities")?;
    let program_caps = CapabilitySet::from_bits_retain(process.capabilities.effective) & all.permitted;
    set_capabilities(
        None,
        CapabilitySets {
            effective: program_caps,
            ..all
        },
    )
    .context("setting capabilities")?;
    let command = process.args.first().map_or("", String::as_str);
    let resolved = lookup::find(command, &process.env);
    set_capabilities(
        None,
        CapabilitySets {
            effective: all.permitted,
            ..all
        },
    )
    .context("setting capabilities")?;
    let nul = || {
        Failure::not_found(format_args!(
            "exec: {command:?}: an argument or environment variable contains a NUL byte"
        ))
    };
    Program::new(&resolved?, &process.args, &process.env).ok_or_else(nul)
}

/// Drops privileges and executes the program. Returns only on failure.
pub(crate) fn exec_program(
    process: &FinalProcess,
    program: &Program,
    seccomp: Option<&[u8]>,
    report: &ReportPipe,
    armed: &ArmedCrashPoint,
) -> Failure {
    if let Err(failure) = confine(process, seccomp, report) {
        return failure;
    }
    armed.reached("spawn.exec.4-confined");
    report.send(&Report::Ready);
    if process.init
        && let Err(failure) = init::fork_program()
    {
        return failure;
    }
    let error = program.execute();
    let command = process.args.first().map_or("", String::as_str);
    match Errno::from_io_error(&error) {
        Some(Errno::NOENT) => Failure::not_found(format_args!("exec {command}: no such file or directory")),
        Some(Errno::NOEXEC) => Failure::not_executable(format_args!("exec {command}: exec format error")),
        Some(Errno::ACCESS) => Failure::not_executable(format_args!("exec {command}: permission denied")),
        _ => Failure::not_executable(format_args!("exec {command}: {error}")),
    }
}

fn confine(process: &FinalProcess, seccomp: Option<&[u8]>, report: &ReportPipe) -> Result<(), Failure> {
    sys::reset_signals();
    label::set(process)?;
    if process.no_new_privileges {
        set_no_new_privs(true).context("setting no_new_privs")?;
    }
    // Must precede the seccomp filter: a custom profile may forbid `close_range`.
    sys::close_on_exec_from(3).context("closing descriptors on exec")?;
    // Loading needs `CAP_SYS_ADMIN` unless `no_new_privs` is set, so it precedes dropping capabilities.
    if let Some(filter) = seccomp {
        sys::load_seccomp(filter, process.seccomp_flags).context("loading the seccomp filter")?;
    }
    drop_capabilities(&process.capabilities)?;
    // Changing credentials clears the parent-death signal, so set it again after the last change.
    report.tie_to_shim()
}

/// Makes the user the owner of the standard streams, so that a non-root program can reopen `/dev/stdout`.
pub(crate) fn chown_stdio(uid: u32) {
    let null = rustix::fs::stat("/dev/null").map(|s| s.st_rdev);
    let streams = [
        rustix::stdio::stdin(),
        rustix::stdio::stdout(),
        rustix::stdio::stderr(),
    ];
    for stream in streams {
        let is_null = rustix::fs::fstat(stream).is_ok_and(|s| Ok(s.st_rdev) == null && s.st_rdev != 0);
        if !is_null {
            // As in runc, ignore failures on read-only or foreign file systems.
            let _best_effort = rustix::fs::fchown(stream, Some(Uid::from_raw(uid)), None);
        }
    }
}

fn enter_cwd(cwd: &str, create: bool) -> Result<(), Failure> {
    let enter = || rustix::process::chdir(cwd);
    let outcome = match enter() {
        Err(Errno::NOENT) if create => fs::create_dir_all(cwd).and_then(|()| Ok(enter()?)),
        other => other.map_err(io::Error::from),
    };
    outcome.map_err(|error| match error.raw_os_error() {
        Some(libc::ENOENT) => Failure::not_found(format_args!(
            "chdir to working directory {cwd:?}: no such file or directory"
        )),
        Some(libc::ENOTDIR) => Failure::not_found(format_args!(
            "chdir to working directory {cwd:?}: not a directory"
        )),
        Some(libc::EACCES) => Failure::not_executable(format_args!(
            "chdir to working directory {cwd:?}: permission denied"
        )),
        _ => Failure::runtime(format_args!("chdir to working directory {cwd:?}: {error}")),
    })
}

/// Checks that the working directory is inside the container. A path through `/proc/self/fd` could escape
/// (CVE-2024-21626), in which case `getcwd` returns no absolute path.
fn verify_cwd(cwd: &str) -> Result<(), Failure> {
    let actual = rustix::process::getcwd(Vec::new()).context("reading the working directory")?;
    if actual.as_bytes().starts_with(b"/") {
        return Ok(());
    }
    Err(Failure::runtime(format_args!(
        "working directory {cwd:?} is outside the container"
    )))
}

/// Switches user and groups but keeps the capabilities, which [`confine`] drops later.
fn switch_user(process: &FinalProcess) -> Result<(), Failure> {
    let uid = Uid::from_raw(process.uid);
    let gid = Gid::from_raw(process.gid);
    let groups: Vec<Gid> = process.groups.iter().copied().map(Gid::from_raw).collect();
    set_keep_capabilities(true).context("keeping capabilities")?;
    set_thread_groups(&groups).context("setting supplementary groups")?;
    set_thread_res_gid(gid, gid, gid).context(format_args!("setting group {}", process.gid))?;
    set_thread_res_uid(uid, uid, uid).context(format_args!("setting user {}", process.uid))?;
    set_keep_capabilities(false).context("keeping capabilities")?;
    let caps = rustix::thread::capabilities(None).context("reading capabilities")?;
    set_capabilities(
        None,
        CapabilitySets {
            effective: caps.permitted,
            ..caps
        },
    )
    .context("raising capabilities")?;
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL))
        .context("setting the parent-death signal")
}

fn drop_capabilities(caps: &Capabilities) -> Result<(), Failure> {
    for number in (0..CAPABILITY_BITS).filter(|n| caps.bounding & (1 << n) == 0) {
        match remove_capability_from_bounding_set(CapabilitySet::from_bits_retain(1 << number)) {
            // Past the last capability that the kernel supports.
            Err(Errno::INVAL) => break,
            other => other.context(format_args!("dropping capability {number}"))?,
        }
    }
    let sets = CapabilitySets {
        effective: CapabilitySet::from_bits_retain(caps.effective),
        permitted: CapabilitySet::from_bits_retain(caps.permitted),
        inheritable: CapabilitySet::from_bits_retain(caps.inheritable),
    };
    set_capabilities(None, sets).context("setting capabilities")?;
    clear_ambient_capability_set().context("clearing ambient capabilities")?;
    for number in (0..CAPABILITY_BITS).filter(|n| caps.ambient & (1 << n) != 0) {
        configure_capability_in_ambient_set(CapabilitySet::from_bits_retain(1 << number), true)
            .context(format_args!("raising ambient capability {number}"))?;
    }
    Ok(())
}
