//! Determines a container's exit status: reads it from the run directory, or reconstructs it if the shim
//! died.
//!
//! One task per container waits for the shim to exit. Normally the shim has recorded the status by then. If
//! the shim was killed, the task kills the container too. The parent-death signal is not enough for that,
//! because it is cleared when the program switches users, as many images do at startup.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use shoal_run_dir::conf::ShimConf;
use shoal_run_dir::exit::{ExitReason as Reason, ExitRecord};
use shoal_run_dir::layout::{self, RunDir};
use shoal_run_dir::pid::PidRecord;

use crate::container::id::ContainerId;
use crate::container::status::{Exit, ExitReason};
use crate::reserve::OomCause;

use super::process::Process;
use super::{ContainerEntry, Inner, Runtime, cgroup, reserve};

/// How long to wait for the main process's exit status after its shim was killed. The status is available
/// once the orphaned process is reaped, which is almost immediate. Kernels before 6.15 never report it, so
/// the wait is short.
const REAP_TIMEOUT: Duration = Duration::from_millis(200);
const REAP_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Waits for a container to exit and publishes its status.
pub(super) async fn watch(inner: Arc<Inner>, entry: Arc<ContainerEntry>, id: ContainerId) {
    let directory = inner.run_dir(&id);
    // Open the main process's pidfd now, while it exists. Its exit status can then be read even if the shim
    // dies and another process reaps it.
    let main_process = open_main_process(&directory).unwrap_or_default();
    let shim = PidRecord::read(&directory.join(layout::SHIM_PID)).ok().flatten();
    if let Some(Ok(Some(shim))) = shim.as_ref().map(Process::from_record)
        && let Err(error) = shim.wait().await
    {
        tracing::error!(container = %id, %error, "failed to wait for shim");
        return;
    }
    // `remove` deletes the exit record. Hold the lock so that we neither read nor recreate it.
    let _guard = entry.lock().await;
    if entry.is_removed() || !directory.path().exists() {
        return;
    }
    match resolve_exit(&inner, &id, &directory, main_process).await {
        Ok(exit) => {
            if exit.oom_cause == OomCause::Node {
                inner.reserve.record_kill(exit.at);
            }
            // A failure is reported again by the removal, and by the next container that mounts the database.
            if let Err(error) = Box::pin(Runtime { inner }.move_logs_out(&id)).await {
                tracing::warn!(container = %id, %error, "cannot keep the log of a SQLite database");
            }
            entry.publish_exit(exit);
        }
        Err(error) => tracing::error!(container = %id, %error, "failed to determine container exit status"),
    }
}

/// Returns the exit status of a container whose shim has exited. If the shim recorded none, kills the
/// container and records one.
async fn resolve_exit(
    inner: &Inner,
    id: &ContainerId,
    directory: &RunDir,
    main_process: Option<Process>,
) -> io::Result<Exit> {
    if let Some(exit) = read(directory)? {
        return Ok(exit);
    }
    let group = cgroup::for_container(&inner.facts.cgroups, &inner.config.tag, id.as_str());
    let main_process = match main_process {
        None => open_main_process(directory)?,
        held => held,
    };
    if let Some(main_process) = &main_process {
        main_process.signal(libc::SIGKILL)?;
    }
    cgroup::kill_all(&group)
        .await
        .map_err(|stuck| io::Error::other(format!("process {} did not exit after SIGKILL", stuck.0)))?;
    let partial = ExitRecord::read(&directory.join(layout::ENDING)).map_err(io::Error::other)?;
    let record = match partial {
        Some(record) => record,
        None => reconstruct_exit(main_process.as_ref(), oom_kills(directory)).await,
    };
    if let Err(error) = record.write(&directory.join(layout::EXIT)) {
        // Not fatal: the container has exited, and a later call derives the status again.
        tracing::warn!(container = %id, %error, "failed to write container exit record");
    }
    Ok(to_exit(record, directory))
}

pub(super) fn open_main_process(directory: &RunDir) -> io::Result<Option<Process>> {
    let record = PidRecord::read(&directory.join(layout::INIT_PID)).map_err(io::Error::other)?;
    let process = record.as_ref().map(Process::from_record).transpose()?;
    Ok(process.flatten())
}

/// Builds the exit record that the shim did not write. If the main process exited before the shim died, Linux
/// 6.15 and later still report its status. Otherwise the reason is `ShimLost`.
async fn reconstruct_exit(main_process: Option<&Process>, oom_kills: u64) -> ExitRecord {
    let lost = ExitRecord {
        code: 128 + libc::SIGKILL,
        signal: Some(libc::SIGKILL),
        oom_kills,
        reason: Reason::ShimLost,
        message: String::new(),
        at_ns: now_ns(),
    };
    let Some(main_process) = main_process else {
        return lost;
    };
    let deadline = Instant::now() + REAP_TIMEOUT;
    let status = loop {
        match main_process.exit_status() {
            None if Instant::now() < deadline => tokio::time::sleep(REAP_POLL_INTERVAL).await,
            status => break status,
        }
    };
    match status {
        Some(status) if libc::WIFEXITED(status) => ExitRecord {
            code: libc::WEXITSTATUS(status),
            signal: None,
            reason: Reason::Exited,
            ..lost
        },
        Some(status) if libc::WIFSIGNALED(status) && libc::WTERMSIG(status) != libc::SIGKILL => ExitRecord {
            code: 128 + libc::WTERMSIG(status),
            signal: Some(libc::WTERMSIG(status)),
            reason: Reason::Exited,
            ..lost
        },
        Some(_) | None => lost,
    }
}

/// Returns the OOM kill count from the cgroup file that the shim uses, which outlives the shim.
fn oom_kills(directory: &RunDir) -> u64 {
    let conf = ShimConf::read(directory.path()).ok();
    let text = conf
        .and_then(|conf| std::fs::read_to_string(conf.oom_file?).ok())
        .unwrap_or_default();
    let count = text.lines().find_map(|line| line.strip_prefix("oom_kill "));
    count.and_then(|count| count.trim().parse().ok()).unwrap_or(0)
}

/// Reads the recorded exit status, if there is one.
pub(super) fn read(directory: &RunDir) -> io::Result<Option<Exit>> {
    let record = ExitRecord::read(&directory.join(layout::EXIT)).map_err(io::Error::other)?;
    Ok(record.map(|record| to_exit(record, directory)))
}

fn to_exit(record: ExitRecord, directory: &RunDir) -> Exit {
    Exit {
        code: record.code,
        signal: record.signal,
        oom_killed: record.oom_kills > 0,
        oom_cause: match record.oom_kills {
            0 => OomCause::Unknown,
            _ => reserve::oom_cause(directory),
        },
        reason: match record.reason {
            Reason::Exited => ExitReason::Exited,
            Reason::ShimLost => ExitReason::ShimLost,
            Reason::NeverStarted => ExitReason::NeverStarted {
                message: record.message,
            },
        },
        at: time_from_ns(record.at_ns),
    }
}

/// Returns the start time of the container's program, if it has started.
pub(super) fn started_at(directory: &RunDir) -> Option<SystemTime> {
    let text = std::fs::read_to_string(directory.join(layout::STARTED)).ok()?;
    text.trim().parse().ok().map(time_from_ns)
}

pub(super) fn time_from_ns(ns: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_nanos(ns)
}

fn now_ns() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_nanos()).unwrap_or(u64::MAX)
}
