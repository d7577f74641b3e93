//! `kill`, `pause`, `unpause`, `update` and `top`: what is done with the processes of a container of this node.
//!
//! Called on the local socket and by managers. What follows from an end, a new task perhaps, others decide.

use super::{LocalService, refuse, target::Target};
use crate::pauses::Pauses;
use crate::translate;
use shoal_agent_runtime::{KillError, PauseError, Signal, TopError};
use shoal_api::convert::{Details, status};
use shoal_api::v1::{self, ErrorCode};
use shoal_core::model::Limits;
use std::sync::Arc;
use tonic::Status;

impl LocalService {
    pub(super) async fn kill_container(
        &self,
        request: &v1::ContainerKillRequest,
    ) -> Result<v1::ContainerKillResponse, Status> {
        let signal = match request.signal.as_str() {
            "" => Signal::KILL,
            text => text.parse().map_err(|error: shoal_agent_runtime::SignalError| {
                status(Details::of(ErrorCode::Invalid, error.to_string()).with_field("signal"))
            })?,
        };
        let target = self.target(&request.container).await?;
        let killed = self.runtime.kill(&target.container, signal).await;
        self.note_pause(&target);
        killed.map_err(|error| match error {
            KillError::NotFound(_) | KillError::NotRunning(_) => not_running(&target),
            KillError::Signal { .. } => refuse(ErrorCode::Internal, &error),
        })?;
        Ok(v1::ContainerKillResponse {})
    }

    /// One that does not run gets its limits when it starts.
    pub(super) async fn limit_container(&self, request: v1::ContainerLimitRequest) -> Result<(), Status> {
        let target = self.target(&request.container).await?;
        let posted = self.board().map(|board| board.all()).unwrap_or_default();
        let posted = posted.iter().find(|posted| posted.container == target.container);
        let Some(posted) = posted.filter(|_| target.is_running) else {
            return Ok(());
        };
        let mut wanted = posted.task.spec.container.clone();
        let limits: Limits = request.limits.unwrap_or_default().into();
        wanted.limits.cpu = limits.cpu.or(wanted.limits.cpu);
        wanted.limits.memory = limits.memory.or(wanted.limits.memory);
        wanted.limits.pids = limits.pids.or(wanted.limits.pids);
        wanted.memory_swap = request.memory_swap.or(wanted.memory_swap);
        wanted.cpu_shares = request.cpu_shares.or(wanted.cpu_shares);
        wanted.cpuset = request.cpuset.or(wanted.cpuset);
        let limited = self
            .runtime
            .update_limits(&target.container, &translate::limits(&wanted))
            .await;
        limited.map_err(|error| refuse(ErrorCode::Invalid, &error))
    }

    pub(super) async fn pause_container(&self, reference: &str) -> Result<(), Status> {
        let target = self.target(reference).await?;
        self.expect_pause(&target);
        let paused = self.runtime.pause(&target.container).await;
        self.note_pause(&target);
        paused.map_err(|error| pause_refused(&target, &error))
    }

    pub(super) async fn unpause_container(&self, reference: &str) -> Result<(), Status> {
        let target = self.target(reference).await?;
        let resumed = self.runtime.unpause(&target.container).await;
        self.note_pause(&target);
        resumed.map_err(|error| pause_refused(&target, &error))
    }

    pub(super) async fn list_processes(
        &self,
        request: &v1::ContainerTopRequest,
    ) -> Result<v1::ContainerTopResponse, Status> {
        let target = self.target(&request.container).await?;
        let table = self.runtime.top(&target.container, &request.ps_options).await;
        let table = table.map_err(|error| match error {
            TopError::NotFound(_) | TopError::NotRunning(_) => not_running(&target),
            TopError::Options(_) | TopError::PsFailed(_) => refuse(ErrorCode::Invalid, &error),
            TopError::Run(_) => refuse(ErrorCode::Internal, &error),
        })?;
        let processes = table.processes.into_iter();
        Ok(v1::ContainerTopResponse {
            titles: table.titles,
            processes: processes
                .map(|columns| v1::ContainerProcess { columns })
                .collect(),
        })
    }

    /// Before it is paused: a health check that is under way would fail by that.
    pub(super) fn expect_pause(&self, target: &Target) {
        if let Some(pauses) = self.pauses() {
            pauses.set(&target.container, true);
        }
    }

    /// Whoever checks its health hears how it is.
    pub(super) fn note_pause(&self, target: &Target) {
        if let Some(pauses) = self.pauses() {
            pauses.set(&target.container, self.runtime.is_paused(&target.container));
        }
    }

    fn pauses(&self) -> Option<Arc<Pauses>> {
        let worker = self.worker.borrow();
        worker.as_ref().map(|worker| Arc::clone(&worker.pauses))
    }
}

pub(super) fn not_running(target: &Target) -> Status {
    let details = Details::of(ErrorCode::InUse, format!("{} is not running", target.name));
    status(details.with_hint("`shoal ps` shows the containers that run"))
}

fn pause_refused(target: &Target, error: &PauseError) -> Status {
    let message = match error {
        PauseError::NotFound(_) | PauseError::NotRunning(_) => return not_running(target),
        PauseError::AlreadyPaused(_) => format!("{} is already paused", target.name),
        PauseError::NotPaused(_) => format!("{} is not paused", target.name),
        PauseError::Freezer { .. } => return refuse(ErrorCode::Internal, error),
    };
    status(Details::of(ErrorCode::InUse, message))
}
