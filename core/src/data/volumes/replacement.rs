//! The steps of a move or restore: stage a copy on the target, stop the tasks, and install the copy.
//!
//! The leader and the simulator ask this state machine what to do next, and report the result. Only the `OperationStep` is
//! stored, so a new leader starts over unless the copy is already being installed.

use super::{backups, holds};
use crate::{
    model::{NodeId, NodeState, OperationKind, OperationStep, Timestamp, VolumeOperation},
    store::StoreView,
};
use std::{sync::Arc, time::Duration};

/// How long an operation waits for tasks to stop, and its error afterwards. Their grace period is usually ten seconds.
pub const STOP_TIMEOUT: Duration = Duration::from_secs(15 * 60);
pub const STOP_ERROR: &str = "the tasks that use the volume did not stop within 15 minutes";

/// How long a node may take to report a volume that it has installed, and the error afterwards.
const REPORT_TIMEOUT: Duration = Duration::from_secs(60);
const REPORT_ERROR: &str = "the node did not report the volume; see `shoal status`";

/// One attempt at a move or restore.
#[derive(Clone, Debug)]
pub struct Replacement {
    operation: Arc<VolumeOperation>,
    /// The current step and those after it.
    steps: &'static [Step],
    /// When the current step began.
    since: Timestamp,
}

/// What the leader must do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Run the job, and then call `advance`.
    Run(Job),
    /// Store the step, and then call `advance`.
    Record(OperationStep),
    /// Ask again when the store has changed or time has passed.
    Wait,
    End(Ending),
}

/// Work on the nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Job {
    /// The target fetches the images of the running tasks, so that these are not stopped in vain or for longer.
    FetchImages,
    /// The target stages the backups.
    Download,
    /// The target stages the source's data while the tasks still run.
    FirstPass,
    /// The target receives what has changed since.
    LastPass,
    /// The target swaps the staged copies into place. It may be repeated.
    Install,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ending {
    Complete,
    /// The tasks return to the previous copy.
    Fail(String),
    /// The tasks stay stopped until another attempt has succeeded.
    Retry(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Run(Job),
    Record(OperationStep),
    AwaitStop,
    AwaitTarget,
    AwaitReport,
}

const MOVE: &[Step] = &[
    Step::Run(Job::FetchImages),
    Step::Run(Job::FirstPass),
    Step::Record(OperationStep::Stopping),
    Step::AwaitStop,
    Step::Run(Job::LastPass),
    Step::Record(OperationStep::Installing),
    Step::Run(Job::Install),
    Step::AwaitReport,
];

const RESTORE: &[Step] = &[
    Step::Run(Job::FetchImages),
    Step::Run(Job::Download),
    Step::Record(OperationStep::Stopping),
    Step::AwaitStop,
    Step::Record(OperationStep::Installing),
    Step::Run(Job::Install),
    Step::AwaitReport,
];

const UNDELETE: &[Step] = &[
    Step::Run(Job::FetchImages),
    Step::Record(OperationStep::Stopping),
    Step::AwaitStop,
    Step::Record(OperationStep::Installing),
    Step::Run(Job::Install),
    Step::AwaitReport,
];

const RESUMED: &[Step] = &[Step::AwaitTarget, Step::Run(Job::Install), Step::AwaitReport];

impl Replacement {
    /// Starts an attempt at an operation, as it is stored after `OperationProgress::Begin`.
    pub fn new(operation: Arc<VolumeOperation>, now: Timestamp) -> Self {
        let steps = match operation.kind {
            _ if operation.step == OperationStep::Installing => RESUMED,
            OperationKind::Move => MOVE,
            _ if operation.is_undelete() => UNDELETE,
            _ => RESTORE,
        };
        Self {
            operation,
            steps,
            since: now,
        }
    }

    /// Returns the node that has the previous copy.
    pub fn source(&self) -> Option<&NodeId> {
        self.operation.volumes.iter().find_map(|it| it.source.as_ref())
    }

    pub fn next(&mut self, view: &StoreView, now: Timestamp) -> Action {
        while self.steps.first().is_some_and(|step| self.is_met(view, *step)) {
            self.advance(now);
        }
        if let Some(ending) = self.interruption(view) {
            return Action::End(ending);
        }
        let wait = |limit: Duration, error: &str| {
            if now.since(self.since) < limit {
                Action::Wait
            } else {
                Action::End(Ending::Fail(error.to_owned()))
            }
        };
        match self.steps.first() {
            Some(Step::Run(job)) => Action::Run(*job),
            Some(Step::Record(step)) => Action::Record(*step),
            Some(Step::AwaitStop) => wait(STOP_TIMEOUT, STOP_ERROR),
            Some(Step::AwaitTarget) => Action::Wait,
            Some(Step::AwaitReport) => wait(REPORT_TIMEOUT, REPORT_ERROR),
            None => Action::End(Ending::Complete),
        }
    }

    /// Records that the current step has succeeded.
    pub fn advance(&mut self, now: Timestamp) {
        (self.steps, self.since) = (self.steps.get(1..).unwrap_or_default(), now);
    }

    /// Returns how the attempt ends if a node that it still needs is down. This also ends a running job, because a
    /// connection to a node without power does not fail by itself.
    pub fn interruption(&self, view: &StoreView) -> Option<Ending> {
        self.steps.first().filter(|step| **step != Step::AwaitTarget)?;
        let source = if self.steps.contains(&Step::Run(Job::LastPass)) {
            self.source()
        } else {
            None
        };
        let mut needed = source.into_iter().chain([&self.operation.node]);
        let lost = needed.find(|node| !is_ready(view, node))?;
        let host = view.node(lost).map_or(lost.as_str(), |node| node.name());
        Some(self.lose_contact(view, format!("lost contact with node {host}: it is down")))
    }

    /// Returns how the attempt ends if the result of its job is unknown.
    pub fn lose_contact(&self, view: &StoreView, error: String) -> Ending {
        let is_installing = !self.steps.contains(&Step::Record(OperationStep::Installing));
        if is_installing && self.must_finish(view) {
            Ending::Retry(error)
        } else {
            Ending::Fail(error)
        }
    }

    /// Returns whether the target replaces its own copies. It may have replaced only some, so the tasks cannot go back.
    fn must_finish(&self, view: &StoreView) -> bool {
        self.source() == Some(&self.operation.node) && view.node(&self.operation.node).is_some()
    }

    fn is_met(&self, view: &StoreView, step: Step) -> bool {
        match step {
            Step::AwaitStop => holds::is_quiet(view, &self.operation),
            Step::AwaitTarget => !self.must_finish(view) || is_ready(view, &self.operation.node),
            Step::AwaitReport => backups::is_installed(view, &self.operation),
            Step::Run(_) | Step::Record(_) => false,
        }
    }
}

fn is_ready(view: &StoreView, node: &NodeId) -> bool {
    view.node(node)
        .is_some_and(|node| node.status.state == NodeState::Ready)
}
