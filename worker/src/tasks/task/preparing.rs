//! The state machine from `accepted` to the start: image, container, network, other writers, ports and process.
//!
//! The desired state is checked between steps.

use super::outcome::TaskOutcome;
use super::{AttachFailure, Failure, ImageFacts, Output, Phase, StartedProcess, Step, TaskMachine};
use crate::data::writers::WriterObstacle;
use shoal_core::data::volumes::writers;
use shoal_core::model::{DesiredState, TaskState, WaitCode};
use std::time::{Duration, Instant};

/// Delay before retrying when the network is not ready. `shoal-net` restarts within a second.
const ATTACH_RETRY_DELAY: Duration = Duration::from_millis(500);

/// Interval at which a task checks whether another writer of its data has exited. It adds to the downtime of a handover.
const WRITER_POLL_INTERVAL: Duration = Duration::from_millis(100);

impl TaskMachine {
    pub(super) fn begin(&mut self, now: Instant) {
        if self.should_stop() {
            return self.end(TaskOutcome::shutdown(None), now);
        }
        self.phase = Phase::Fetching;
        let message = format!("preparing, image {}", self.task.spec.container.image);
        self.set_status(TaskState::Preparing, &message, None);
        self.out.push(Output::Do(Step::CheckImage));
    }

    /// Starts the fetch step. The task reports that it is pulling only if the image is missing.
    pub(super) fn image_checked(&mut self, is_present: bool) {
        if self.phase != Phase::Fetching {
            return;
        }
        if !is_present {
            let message = format!("pulling image {}", self.task.spec.container.image);
            self.set_status(TaskState::Preparing, &message, Some(WaitCode::ImagePull));
        }
        self.out.push(Output::Do(Step::Fetch));
    }

    pub(super) fn pulling(&mut self, message: &str) {
        if self.phase == Phase::Fetching {
            self.set_status(TaskState::Preparing, message, Some(WaitCode::ImagePull));
        }
    }

    pub(super) fn awaiting_data(&mut self, reason: Option<&str>) {
        if self.phase == Phase::Fetching {
            let wait = reason.map(|_| WaitCode::VolumeNode);
            self.set_status(TaskState::Preparing, reason.unwrap_or("preparing"), wait);
        }
    }

    pub(super) fn fetched(&mut self, result: Result<ImageFacts, Failure>, now: Instant) {
        if self.phase != Phase::Fetching {
            return;
        }
        match result {
            Ok(image) => {
                self.image = image;
                self.report.has_anonymous_volumes = self.task.keeps_anonymous_volumes
                    && crate::tasks::translate::anonymous_paths(&self.task, &self.image.volumes)
                        .next()
                        .is_some();
                self.create(now);
            }
            Err(failure) => self.reject(failure, now),
        }
    }

    pub(super) fn create(&mut self, now: Instant) {
        if self.should_stop() {
            return self.end(TaskOutcome::shutdown(None), now);
        }
        // The task's predecessor may still use the plugin's volume, the writable layer or a host port, or write to an anonymous volume.
        let is_exclusive = crate::tasks::translate::plugin_mounts(&self.task)
            .next()
            .is_some()
            || self.task.keeps_files()
            || self.task.is_provisional
            || self.report.has_anonymous_volumes;
        if self.desired < DesiredState::Running && is_exclusive {
            self.phase = Phase::Deferred;
            return self.set_status(TaskState::Ready, "ready to start", None);
        }
        self.phase = Phase::Creating;
        self.set_status(TaskState::Preparing, "creating the container", None);
        self.out.push(Output::Do(Step::Create));
    }

    pub(super) fn reject(&mut self, failure: Failure, now: Instant) {
        if self.restart_delay_until.is_some_and(|until| until > now) {
            let message = format!("could not be prepared: {}", failure.message);
            self.set_status(self.report.state, &message, Some(WaitCode::RestartDelay));
            self.phase = Phase::Refused(failure);
        } else {
            self.end(TaskOutcome::rejected(&failure), now);
        }
    }

    pub(super) fn created(&mut self, result: Result<(), Failure>, now: Instant) {
        if self.phase != Phase::Creating {
            return;
        }
        if let Err(failure) = result {
            return self.reject(failure, now);
        }
        if !self.has_links() {
            return self.ready(now);
        }
        if self.should_stop() {
            return self.end(TaskOutcome::shutdown(None), now);
        }
        self.set_status(TaskState::Preparing, "joining its networks", None);
        self.attach();
    }

    pub(super) fn attach(&mut self) {
        self.phase = Phase::Attaching { retry_at: None };
        self.out.push(Output::Do(Step::Attach));
    }

    /// Handles the result of changing a running container's networks.
    fn reattached(&mut self, result: Result<(), AttachFailure>, now: Instant) {
        match result {
            Ok(()) => {}
            Err(AttachFailure::NotReady(_)) => self.attach_retry_at = Some(now + ATTACH_RETRY_DELAY),
            Err(AttachFailure::Refused(failure)) => {
                let message = format!("its networks could not be changed: {}", failure.message);
                self.set_status(self.report.state, &message, None);
            }
        }
    }

    pub(super) fn attached(&mut self, result: Result<(), AttachFailure>, now: Instant) {
        if self.phase == Phase::Up {
            return self.reattached(result, now);
        }
        if !matches!(self.phase, Phase::Attaching { .. }) {
            return;
        }
        if self.should_stop() {
            return self.end(TaskOutcome::shutdown(None), now);
        }
        match result {
            Ok(()) => self.ready(now),
            Err(AttachFailure::Refused(failure)) => self.reject(failure, now),
            Err(AttachFailure::NotReady(why)) => {
                let message = format!("waiting for the node's network: {why}");
                self.set_status(TaskState::Preparing, &message, Some(WaitCode::NetworkNotReady));
                self.phase = Phase::Attaching {
                    retry_at: Some(now + ATTACH_RETRY_DELAY),
                };
            }
        }
    }

    fn ready(&mut self, now: Instant) {
        self.phase = Phase::Ready;
        self.set_status(TaskState::Ready, "ready to start", None);
        self.leave_ready(now);
    }

    pub(super) fn leave_ready(&mut self, now: Instant) {
        if self.should_stop() {
            return self.end(TaskOutcome::shutdown(None), now);
        }
        // Clear an expired restart delay even if the task should not run yet, so that `next_deadline` stops
        // returning it.
        self.restart_delay_until = self.restart_delay_until.filter(|until| *until > now);
        let held = self.restart_delay_until.is_some();
        if self.desired == DesiredState::Running && !held && !self.awaits_client(now) {
            if writers::writes(&self.task.spec.container) || self.report.has_anonymous_volumes {
                self.check_writers();
            } else {
                self.check_ports();
            }
        }
    }

    pub(super) fn check_writers(&mut self) {
        self.phase = Phase::AwaitingWriters { retry_at: None };
        self.out.push(Output::Do(Step::CheckWriters));
    }

    pub(super) fn writers_checked(&mut self, result: Result<(), WriterObstacle>, now: Instant) {
        if !matches!(self.phase, Phase::AwaitingWriters { .. }) {
            return;
        }
        let Err(WriterObstacle { message, blocker }) = result else {
            return self.check_ports();
        };
        if self.report.message != message || self.report.blocker != blocker {
            self.report.blocker = blocker;
            self.set_status(TaskState::Ready, &message, Some(WaitCode::OldTaskStopping));
        }
        self.phase = Phase::AwaitingWriters {
            retry_at: Some(now + WRITER_POLL_INTERVAL),
        };
    }

    fn check_ports(&mut self) {
        self.phase = Phase::Checking;
        self.out.push(Output::Do(Step::CheckPorts));
    }

    pub(super) fn ports_checked(&mut self, result: Result<(), Failure>, now: Instant) {
        if self.phase != Phase::Checking {
            return;
        }
        if self.should_stop() {
            return self.end(TaskOutcome::shutdown(None), now);
        }
        if let Err(failure) = result {
            return self.end(TaskOutcome::rejected(&failure), now);
        }
        self.phase = Phase::Starting;
        self.set_status(TaskState::Starting, "starting", None);
        self.out.push(Output::Do(Step::Start));
    }

    pub(super) fn started(&mut self, result: Result<StartedProcess, Failure>, now: Instant) {
        if self.phase != Phase::Starting {
            return;
        }
        match result {
            Ok(facts) => {
                self.up(facts);
                self.after_start(now);
            }
            Err(failure) => self.end(TaskOutcome::failed(&failure), now),
        }
    }
}
