//! Waits until a container's task is ready to attach to, or has started.
//!
//! A long wait is reported with its reason, as is a task that ends before it starts.

use super::waiting::{WaitNotice, WaitPrinter};
use crate::{
    commands::session::SessionEnd,
    connect::Connection,
    failure::{Exit, NOT_RUN},
    output::note_line,
    progress::{Watch, WatchEvent},
    signals::TerminationSignals,
};
use anyhow::{Result, bail};
use shoal_api::v1;
use shoal_core::model::{Task, TaskState, WaitCode};
use tokio::time::Instant;

/// Docker's exit codes for a program that cannot be executed or found.
const NOT_EXECUTABLE: i32 = 126;
const NOT_FOUND: i32 = 127;

/// The exit code of a process that got SIGKILL.
const KILLED: i32 = 137;

/// Waits until the container's task is ready for the client to attach, and returns its ID. Tasks with a
/// sequence number below `first` belong to earlier starts of the container and are ignored.
pub(in crate::commands) async fn until_ready(
    connection: &Connection,
    service: &str,
    first: u64,
) -> Result<String> {
    let is_ready = |task: &Task| task.status.state >= TaskState::Ready;
    match wait_for_task(connection, (service, first), is_ready).await? {
        Outcome::Reached(task) if !task.status.state.is_terminal() => Ok(task.id.to_string()),
        Outcome::Reached(task) => Err(not_started(&task)),
        Outcome::Removed => bail!("the container was removed before it was started"),
    }
}

/// Waits until the program is running or has already exited. Fails if one of its ports is not published.
pub(in crate::commands) async fn until_started(
    connection: &Connection,
    service: &str,
    first: u64,
) -> Result<()> {
    match wait_for_task(connection, (service, first), has_started).await? {
        Outcome::Reached(task) => check_start(&task),
        // `Removed` counts as started: a container is only removed automatically after its program has run.
        Outcome::Removed => Ok(()),
    }
}

/// Runs the session of an attached client. Ends it with an error if the program cannot be started, or if one of the container's
/// ports is not published.
pub(in crate::commands) async fn unless_start_fails(
    connection: &Connection,
    service: &str,
    first: u64,
    session: impl Future<Output = Result<SessionEnd>>,
) -> Result<SessionEnd> {
    // The session reports all other failures, and forwards the signals that end this wait.
    let mut started = Box::pin(wait_for_task(connection, (service, first), has_started));
    let mut session = Box::pin(session);
    let (outcome, end) = tokio::select! {
        end = &mut session => match end? {
            // A container that fails to start is killed, and only its task has the reason.
            SessionEnd::Exited(exit) if exit.code == KILLED => (started.await, Some(SessionEnd::Exited(exit))),
            end => return Ok(end),
        },
        outcome = &mut started => (outcome, None),
    };
    if let Ok(Outcome::Reached(task)) = outcome {
        check_start(&task)?;
    }
    match end {
        Some(end) => Ok(end),
        None => session.await,
    }
}

fn has_started(task: &Task) -> bool {
    task.status.state >= TaskState::Running || task.status.has_run()
}

fn check_start(task: &Task) -> Result<()> {
    if task.status.state.is_terminal() && !task.status.has_run() {
        return Err(not_started(task));
    }
    if task
        .wait
        .as_ref()
        .is_none_or(|wait| wait.code != WaitCode::PortTaken)
    {
        return Ok(());
    }
    note_line(&format!(
        "shoal: the container has started, but {}",
        task.status.message
    ));
    Err(Exit(NOT_RUN).into())
}

enum Outcome {
    /// The task reached the requested state or ended.
    Reached(Box<Task>),
    /// The container was removed.
    Removed,
}

async fn wait_for_task(
    connection: &Connection,
    (service, first): (&str, u64),
    reached: impl Fn(&Task) -> bool,
) -> Result<Outcome> {
    let request = v1::WatchRequest {
        kinds: vec![v1::Kind::Service.into(), v1::Kind::Task.into()],
        services: vec![service.to_owned()],
        snapshot: true,
        ..v1::WatchRequest::default()
    };
    let mut watch = Watch::open(connection, request).await?;
    let mut presence = ServicePresence::default();
    let mut waiting = WaitNotice::default();
    let mut printer = WaitPrinter::default();
    let mut signals = TerminationSignals::listen()?;
    loop {
        let seen = tokio::select! {
            seen = watch.next() => seen?,
            () = waiting.until_due() => {
                printer.print(waiting.take_message());
                continue;
            }
            // There is no program yet to forward the signal to.
            exit = signals.next() => return Err(exit.into()),
        };
        for seen in seen {
            let task = presence.apply(seen).filter(|task| task.sequence >= first);
            let Some(task) = task else { continue };
            if reached(&task) || task.status.state.is_terminal() {
                return Ok(Outcome::Reached(task));
            }
            if waiting.update(task.wait, Instant::now()) {
                printer.print(waiting.take_message());
            }
        }
        if presence.is_gone() {
            return Ok(Outcome::Removed);
        }
    }
}

/// Tracks whether the container's service still exists. This is unknown until the watch has delivered its
/// initial snapshot.
#[derive(Debug, Default)]
struct ServicePresence {
    exists: bool,
    is_synced: bool,
}

impl ServicePresence {
    /// Applies an event. Returns the task if it is a task update.
    fn apply(&mut self, event: WatchEvent) -> Option<Box<Task>> {
        match event {
            WatchEvent::Task(task) => return Some(task),
            WatchEvent::Service(_) => self.exists = true,
            WatchEvent::ServiceRemoved(_) => self.exists = false,
            WatchEvent::Reset => *self = Self::default(),
            WatchEvent::SnapshotEnd => self.is_synced = true,
            WatchEvent::TaskRemoved(_) => {}
        }
        None
    }

    fn is_gone(&self) -> bool {
        self.is_synced && !self.exists
    }
}

/// Prints why the container did not start, and returns the matching exit code.
fn not_started(task: &Task) -> anyhow::Error {
    note_line(&format!("shoal: the container did not start: {}", reason(task)));
    Exit(start_failure_code(task.status.exit_code)).into()
}

fn start_failure_code(exit_code: Option<i32>) -> u8 {
    match exit_code {
        Some(code @ (NOT_EXECUTABLE | NOT_FOUND)) => u8::try_from(code).unwrap_or(NOT_RUN),
        _ => NOT_RUN,
    }
}

fn reason(task: &Task) -> &str {
    let error = task.status.error.as_deref().unwrap_or_default();
    if error.is_empty() {
        &task.status.message
    } else {
        error
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_core::model::{TaskStatus, Timestamp, WallTime};

    #[test]
    fn removal_is_detected_after_snapshot() {
        let mut presence = ServicePresence::default();
        assert!(!presence.is_gone());
        presence.apply(WatchEvent::SnapshotEnd);
        assert!(presence.is_gone(), "it was removed before the watch started");
        presence.exists = true;
        assert!(!presence.is_gone());
        presence.apply(WatchEvent::Reset);
        assert!(!presence.is_gone(), "a new snapshot follows");
    }

    #[test]
    fn instantly_exited_task_has_run() {
        let ended = |started: Option<Timestamp>, pid: Option<u32>| TaskStatus {
            state: TaskState::Complete,
            attempt: 0,
            message: String::new(),
            error: None,
            exit_code: Some(0),
            container: None,
            pid,
            at: Timestamp(1),
            wall: WallTime(1),
            started,
            reason: None,
            oom_kills: 0,
            has_anonymous_volumes: false,
            listening: Default::default(),
        };
        assert!(ended(Some(Timestamp(1)), None).has_run());
        assert!(ended(None, Some(7)).has_run());
        assert!(!ended(None, None).has_run());
    }

    #[test]
    fn exit_codes_match_docker() {
        for (exit_code, expect) in [(None, 125), (Some(126), 126), (Some(127), 127), (Some(1), 125)] {
            assert_eq!(start_failure_code(exit_code), expect, "{exit_code:?}");
        }
    }
}
