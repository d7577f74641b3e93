//! The process that keeps a rootless cluster's namespaces, and its uplink running, while daemons come and go.
//!
//! Its standard input is a locked file with its PID. The lock shows that it is alive.

use super::uplink::{Uplink, network_paths};
use super::{Files, RootlessError, failed};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, Signal, kill_process_group, pidfd_open};
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

/// The hidden subcommand of `shoald` that runs the holder.
pub(super) const COMMAND: &str = "hold-namespaces";

const LOCK_FILE: &str = "holder.lock";

/// The pause after every installed uplink program has exited, as pasta does on a machine without a route.
const RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// How long the first daemon waits for the uplink, so that its first containers have one. That takes milliseconds.
const UPLINK_TIMEOUT: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// How long to wait for the holder to exit after SIGKILL.
const EXIT_TIMEOUT: Timespec = Timespec {
    tv_sec: 10,
    tv_nsec: 0,
};

/// Runs the holder until it is killed.
pub fn run(run_dir: &Path) -> ! {
    let files = Files::of(run_dir);
    // Signals for the daemon's terminal must not reach it, and `stop` kills its process group.
    let _already_leader = rustix::process::setsid();
    let paths = network_paths(&files);
    loop {
        let mut failures = Vec::new();
        for uplink in Uplink::installed() {
            failures.extend(paths.iter().map(|path| uplink.run(&files, path)));
        }
        failures.dedup();
        // If the disk is full, the containers still need their namespaces.
        let _best_effort = fs::write(files.uplink_failure(), failures.join("; "));
        std::thread::park_timeout(RETRY_INTERVAL);
    }
}

/// Returns the PID of the running holder.
pub(super) fn running(files: &Files) -> Option<Pid> {
    let file = File::open(files.0.join(LOCK_FILE)).ok()?;
    file.try_lock_shared().err()?;
    Pid::from_raw(io::read_to_string(file).ok()?.trim().parse().ok()?)
}

/// Starts a holder in this process's namespaces, unless there is one.
pub(super) fn ensure_running(files: &Files, program: &Path, run_dir: &Path) -> Result<(), RootlessError> {
    if running(files).is_some() {
        return Ok(());
    }
    let start = || {
        let _usually_missing = fs::remove_file(files.uplink_failure());
        let mut lock = File::create(files.0.join(LOCK_FILE))?;
        lock.lock()?;
        let log = File::create(files.0.join("holder.log"))?;
        let mut command = Command::new(program);
        command
            .arg(COMMAND)
            .arg(run_dir)
            .current_dir("/")
            .env_remove("NOTIFY_SOCKET");
        let child = command
            .stdin(lock.try_clone()?)
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        writeln!(lock, "{}", child.id())
    };
    start().map_err(failed("starting the process that holds the namespaces"))?;
    let deadline = Instant::now() + UPLINK_TIMEOUT;
    while !shoal_worker::network::uplink::is_up(&files.network())
        && !files.uplink_failure().exists()
        && Instant::now() < deadline
    {
        std::thread::park_timeout(POLL_INTERVAL);
    }
    Ok(())
}

/// Kills the holder and its uplink program.
pub(super) fn stop(files: &Files) -> Result<(), RootlessError> {
    let Some((pid, process)) =
        running(files).and_then(|pid| Some((pid, pidfd_open(pid, PidfdFlags::empty()).ok()?)))
    else {
        return Ok(());
    };
    let action = "stopping the process that holds the namespaces";
    kill_process_group(pid, Signal::KILL).map_err(failed(action))?;
    match poll(&mut [PollFd::new(&process, PollFlags::IN)], Some(&EXIT_TIMEOUT)).map_err(failed(action))? {
        0 => Err(failed(action)(io::ErrorKind::TimedOut)),
        _ => Ok(()),
    }
}
