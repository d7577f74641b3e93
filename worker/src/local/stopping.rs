//! Stops a container on this node, or waits for it, without a manager.
//!
//! The managers see an ordinary exit, so a service replaces the task according to its restart policy. A
//! standalone container that a user ends with a signal is marked, and is not restarted.
//!
//! `stop`, `kill` and `rm --force` all wait in `exit_of`, which fails if the process survives SIGKILL.

use super::operations::{not_running, parse_signal};
use super::{LocalService, error_status, target::Target};
use crate::tasks::name::task_of;
use crate::tasks::task::DEFAULT_GRACE;
use shoal_agent_runtime::{KillError, KillFailure, Signal};
use shoal_api::convert::{Details, status};
use shoal_api::v1::{self, ErrorCode};
use shoal_core::model::StopOptions;
use tonic::Status;

impl LocalService {
    pub(super) async fn stop_container(
        &self,
        request: v1::ContainerStopRequest,
    ) -> Result<v1::ContainerExit, Status> {
        let options = StopOptions::from(request.options.unwrap_or_default());
        let requested = options.signal.as_deref().map(parse_signal).transpose()?;
        let target = self.resolve_target(&request.container).await?;
        let signal = requested.or_else(|| self.runtime.stop_signal(&target.container));
        let posted = self.last_posted(&target);
        let configured = posted.and_then(|posted| posted.task.spec.container.stop_grace);
        let grace = options.grace.or(configured).unwrap_or(DEFAULT_GRACE);
        let service = self.clone();
        // Finish the stop even if the caller disconnects.
        let stopping = tokio::spawn(async move {
            service
                .signal_if_running(&target, signal.unwrap_or(Signal::TERM))
                .await?;
            if let Ok(exit) = tokio::time::timeout(grace, service.exit_code_of(&target)).await {
                return exit;
            }
            service.signal_if_running(&target, Signal::KILL).await?;
            service.exit_code_of(&target).await
        });
        let stopped = stopping.await;
        stopped.map_err(|error| error_status(ErrorCode::Internal, &error))?
    }

    pub(super) async fn wait_container(&self, reference: &str) -> Result<v1::ContainerExit, Status> {
        self.exit_code_of(&self.resolve_target(reference).await?).await
    }

    /// Exempts a standalone container's next exit from its restart policy, if `signal` is meant to end it.
    pub(super) fn record_signal(&self, target: &Target, signal: Signal) {
        let is_standalone = target.is_running && target.layer_id().is_some();
        if is_standalone
            && ends_container(signal, self.runtime.stop_signal(&target.container))
            && let (Some(board), Some((task, _))) = (self.board(), task_of(&target.container))
        {
            board.mark_killed(&task);
        }
    }

    async fn signal_if_running(&self, target: &Target, signal: Signal) -> Result<(), Status> {
        self.events.signalling(&target.container, signal);
        let sent = self.runtime.kill(&target.container, signal).await;
        self.sync_pause_state(target);
        match sent {
            Ok(()) | Err(KillError::NotFound(_) | KillError::NotRunning(_)) => Ok(()),
            Err(error @ KillError::Signal { .. }) => Err(error_status(ErrorCode::Internal, &error)),
        }
    }

    /// Waits for the exit, and returns its code.
    async fn exit_code_of(&self, target: &Target) -> Result<v1::ContainerExit, Status> {
        let code = self.exit_of(target).await?;
        code.map(|code| v1::ContainerExit { code })
            .ok_or_else(|| not_running(target))
    }

    /// Waits until the process is gone, and returns its exit code if that is known. Fails with
    /// [`ErrorCode::Internal`] if the process survives SIGKILL.
    pub(super) async fn exit_of(&self, target: &Target) -> Result<Option<i32>, Status> {
        let exit = tokio::select! {
            biased;
            exit = self.runtime.wait(&target.container) => exit,
            Some(failure) = self.runtime.kill_failure(&target.container) => {
                return Err(still_running(target, &failure));
            }
        };
        // The task's report has the exit code of a container that is already removed.
        Ok(match exit {
            Ok(exit) => Some(exit.code),
            Err(_removed) => self
                .last_posted(target)
                .and_then(|posted| posted.report.exit_code),
        })
    }
}

fn still_running(target: &Target, failure: &KillFailure) -> Status {
    let hint = match failure {
        KillFailure::Refused(_) => "look for AppArmor or SELinux denials in the kernel's log on its node",
        KillFailure::Stuck(_) => "check its node for a disk or network file system that does not respond",
    };
    let message = format!("{} is still running: {failure}", target.name);
    status(Details::new(ErrorCode::Internal, message).with_hint(hint))
}

/// Returns whether a signal is a request to end a container, rather than to reload or report something.
fn ends_container(signal: Signal, stop_signal: Option<Signal>) -> bool {
    signal == Signal::KILL
        || match stop_signal {
            Some(stop_signal) => signal == stop_signal,
            None => [Signal::TERM, Signal::INT, Signal::QUIT].contains(&signal),
        }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_terminating_signals_end_a_container() {
        for (signal, stop_signal, expected) in [
            ("TERM", None, true),
            ("INT", None, true),
            ("HUP", None, false),
            ("KILL", Some("CONT"), true),
            ("TERM", Some("CONT"), false),
            ("USR1", Some("10"), true),
        ] {
            let configured = stop_signal.map(|name: &str| name.parse().unwrap());
            let ends = ends_container(signal.parse().unwrap(), configured);
            assert_eq!(ends, expected, "{signal} {stop_signal:?}");
        }
    }
}
