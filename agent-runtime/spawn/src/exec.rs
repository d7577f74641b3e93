//! The `exec` command: starts an additional process in a running container's cgroup and namespaces, with the
//! same confinement.
//!
//! `libcontainer`'s own exec is not used: it runs as root, without the seccomp filter and outside the user
//! namespace.

use std::fs::File;
use std::io::{Read, Write};
use std::os::fd::{AsFd, OwnedFd};

use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::DumpableBehavior;
use rustix::thread::ThreadNameSpaceType;
use shoal_run_dir::crash::ArmedCrashPoint;
use shoal_run_dir::report::Report;
use shoal_run_dir::request::ExecRequest;

use crate::cgroup;
use crate::confine;
use crate::create::{check_version, read_seccomp, set_oom_score};
use crate::failure::{Context, Failure};
use crate::report::ReportPipe;
use crate::sys;
use crate::{terminal, user_namespace};

/// Maximum request size. The kernel limits arguments and environment to a quarter of the stack limit (2 MiB),
/// and JSON at most doubles that.
const MAX_REQUEST_SIZE: u64 = 4 * 1024 * 1024;

/// Starts the process described by descriptor 4 in the container whose pidfd is descriptor 5.
pub(crate) fn run(report: &ReportPipe, armed: &ArmedCrashPoint) -> Result<(), Failure> {
    report.tie_to_shim()?;
    let request = read_request()?;
    let container = sys::inherited(sys::CONTAINER_FD);
    let console = request.process.terminal.then(|| sys::inherited(sys::CONSOLE_FD));
    let seccomp = read_seccomp(&request.process)?;
    armed.reached("spawn.exec.1-request-read");
    set_oom_score(&request.process)?;
    // Prevent container processes from inspecting this one while it holds host descriptors.
    rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable)
        .context("making the process non-dumpable")?;
    let cgroup_dir = cgroup::open_v2(&request.cgroup)?;
    if cgroup_dir.is_none() {
        cgroup::join_v1(&request.cgroup)?;
    }
    user_namespace::prepare_entry(&request.process)?;
    enter_namespaces(&container)?;
    armed.reached("spawn.exec.2-joined");
    let (release_rx, release_tx) = pipe_with(PipeFlags::CLOEXEC).context("making a pipe")?;
    let child = sys::clone_process(sys::CLONE_PARENT, cgroup_dir.as_ref().map(AsFd::as_fd))
        .context("starting a process")?;
    let Some(pid) = child else {
        drop(release_tx);
        return Err(run_child(
            (&request, &container),
            console,
            seccomp.as_deref(),
            File::from(release_rx),
            report,
            armed,
        ));
    };
    armed.reached("spawn.exec.3-forked");
    report.send(&Report::Process {
        pid: pid.as_raw_nonzero().get().cast_unsigned(),
    });
    // Release the child only after the shim has been sent its PID.
    File::from(release_tx)
        .write_all(b"g")
        .context("releasing the process")
}

/// Runs in the new process inside the container. Returns only on failure.
fn run_child(
    (request, container): (&ExecRequest, &OwnedFd),
    console: Option<OwnedFd>,
    seccomp: Option<&[u8]>,
    mut release_rx: File,
    report: &ReportPipe,
    armed: &ArmedCrashPoint,
) -> Failure {
    let mut released = [0];
    if release_rx.read(&mut released).ok() != Some(1) {
        return Failure::runtime("shoal-spawn exited before reporting the process");
    }
    let prepared = enter_cgroup_namespace(container)
        .and_then(|()| user_namespace::enter(&request.process, container.as_fd()))
        .and_then(|()| rustix::process::setsid().context("making a session"))
        .and_then(|_session| terminal::connect(request, console))
        .and_then(|()| confine::prepare(&request.process, false));
    match prepared {
        Err(failure) => failure,
        Ok(program) => confine::exec_program(&request.process, &program, seccomp, report, armed),
    }
}

/// Enters the namespaces of the container's init process, except the cgroup and user namespaces. The PID namespace
/// applies only to children.
fn enter_namespaces(container: &OwnedFd) -> Result<(), Failure> {
    let namespaces = ThreadNameSpaceType::MOUNT
        | ThreadNameSpaceType::HOST_NAME_AND_NIS_DOMAIN_NAME
        | ThreadNameSpaceType::INTER_PROCESS_COMMUNICATION
        | ThreadNameSpaceType::NETWORK
        | ThreadNameSpaceType::PROCESS_ID;
    rustix::thread::move_into_thread_name_spaces(container.as_fd(), namespaces)
        .context("entering the container's namespaces")
}

/// Enters the container's cgroup namespace, which may be the host's. With the `nsdelegate` mount option, which systemd sets,
/// cloning into the cgroup fails if the parent has already entered the namespace. The child therefore enters
/// it after the clone.
fn enter_cgroup_namespace(container: &OwnedFd) -> Result<(), Failure> {
    rustix::thread::move_into_thread_name_spaces(container.as_fd(), ThreadNameSpaceType::CONTROL_GROUP)
        .context("entering the container's cgroup namespace")
}

fn read_request() -> Result<ExecRequest, Failure> {
    let mut text = Vec::new();
    File::from(sys::inherited(sys::REQUEST_FD))
        .take(MAX_REQUEST_SIZE)
        .read_to_end(&mut text)
        .context("reading the request")?;
    let request: ExecRequest = serde_json::from_slice(&text).context("reading the request")?;
    check_version(request.version)?;
    Ok(request)
}
