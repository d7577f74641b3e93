//! `kill`, `pause`, `unpause`, `update` and `top`: operations on the processes of a container on this node.
//!
//! Called on the local socket and by managers. The consequences of an exit, such as a replacement task, are
//! decided elsewhere.

use super::{LocalService, error_status, target::Target};
use crate::tasks::pauses::PausedContainers;
use crate::tasks::translate;
use shoal_agent_runtime::{KillError, PauseError, Signal, TopError};
use shoal_api::convert::{Details, status};
use shoal_api::v1::{self, ErrorCode};
use shoal_core::model::LiveLimits;
use std::sync::Arc;
use tonic::Status;

impl LocalService {
    pub(super) async fn kill_container(
        &self,
        request: &v1::ContainerKillRequest,
    ) -> Result<v1::ContainerKillResponse, Status> {
        let signal = match request.signal.as_str() {
            "" => Signal::KILL,
            text => parse_signal(text)?,
        };
        let target = self.resolve_target(&request.container).await?;
        self.events.signalling(&target.container, signal);
        self.record_signal(&target, signal);
        let killed = self.runtime.kill(&target.container, signal).await;
        self.sync_pause_state(&target);
        killed.map_err(|error| match error {
            KillError::NotFound(_) | KillError::NotRunning(_) => not_running(&target),
            KillError::Signal { .. } => error_status(ErrorCode::Internal, &error),
        })?;
        if signal == Signal::KILL {
            self.exit_of(&target).await?;
        }
        Ok(v1::ContainerKillResponse {})
    }

    /// Updates the limits of a running container. A stopped one gets its limits when it starts.
    pub(super) async fn limit_container(&self, request: v1::ContainerLimitRequest) -> Result<(), Status> {
        let target = self.resolve_target(&request.container).await?;
        if !target.is_running {
            return Ok(());
        }
        let posted = self.board().map(|board| board.all()).unwrap_or_default();
        let Some(posted) = posted.iter().find(|posted| posted.container == target.container) else {
            return Ok(());
        };
        let mut spec = posted.task.spec.container.clone();
        request
            .live_limits()?
            .or(LiveLimits::of(&spec))
            .apply_to(&mut spec);
        let limited = self
            .runtime
            .update_limits(&target.container, &translate::limits(&spec))
            .await;
        limited.map_err(|error| error_status(ErrorCode::Invalid, &error))
    }

    pub(super) async fn pause_container(&self, reference: &str) -> Result<(), Status> {
        let target = self.resolve_target(reference).await?;
        self.mark_pausing(&target);
        let paused = self.runtime.pause(&target.container).await;
        self.sync_pause_state(&target);
        paused.map_err(|error| pause_error_status(&target, &error))?;
        self.events.container(&target.container, "pause", &[]);
        Ok(())
    }

    pub(super) async fn unpause_container(&self, reference: &str) -> Result<(), Status> {
        let target = self.resolve_target(reference).await?;
        let resumed = self.runtime.unpause(&target.container).await;
        self.sync_pause_state(&target);
        resumed.map_err(|error| pause_error_status(&target, &error))?;
        self.events.container(&target.container, "unpause", &[]);
        Ok(())
    }

    pub(super) async fn list_processes(
        &self,
        request: &v1::ContainerTopRequest,
    ) -> Result<v1::ContainerTopResponse, Status> {
        let target = self.resolve_target(&request.container).await?;
        let table = self.runtime.top(&target.container, &request.ps_options).await;
        let table = table.map_err(|error| match error {
            TopError::NotFound(_) | TopError::NotRunning(_) => not_running(&target),
            TopError::Options(_) | TopError::PsFailed(_) => error_status(ErrorCode::Invalid, &error),
            TopError::Run(_) => error_status(ErrorCode::Internal, &error),
        })?;
        self.events.container(&target.container, "top", &[]);
        let processes = table.processes.into_iter();
        Ok(v1::ContainerTopResponse {
            titles: table.titles,
            processes: processes
                .map(|columns| v1::ContainerProcess { columns })
                .collect(),
        })
    }

    /// Tells the health checker that the container is about to be paused, so that a probe that is frozen with
    /// it does not count as a failure.
    pub(super) fn mark_pausing(&self, target: &Target) {
        if let Some(pauses) = self.pauses() {
            pauses.set(&target.container, true);
        }
    }

    /// Publishes the container's actual pause state to its health checker.
    pub(super) fn sync_pause_state(&self, target: &Target) {
        if let Some(pauses) = self.pauses() {
            pauses.set(&target.container, self.runtime.is_paused(&target.container));
        }
    }

    fn pauses(&self) -> Option<Arc<PausedContainers>> {
        let worker = self.worker.borrow();
        worker.as_ref().map(|worker| Arc::clone(&worker.pauses))
    }
}

pub(super) fn parse_signal(text: &str) -> Result<Signal, Status> {
    text.parse().map_err(|error: shoal_agent_runtime::SignalError| {
        status(Details::new(ErrorCode::Invalid, error.to_string()).with_field("signal"))
    })
}

pub(super) fn not_running(target: &Target) -> Status {
    let details = Details::new(ErrorCode::InUse, format!("{} is not running", target.name));
    status(details.with_hint("`shoal ps` lists the running containers"))
}

fn pause_error_status(target: &Target, error: &PauseError) -> Status {
    let message = match error {
        PauseError::NotFound(_) | PauseError::NotRunning(_) => return not_running(target),
        PauseError::AlreadyPaused(_) => format!("{} is already paused", target.name),
        PauseError::NotPaused(_) => format!("{} is not paused", target.name),
        PauseError::Freezer { .. } => return error_status(ErrorCode::Internal, error),
    };
    status(Details::new(ErrorCode::InUse, message))
}
