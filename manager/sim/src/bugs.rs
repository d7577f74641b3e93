//! The catalog of planted bugs: deliberate mistakes that test the simulator's checks. Planner bugs are
//! implemented here, in a wrapper around the planner.
//!
//! Each is a plausible mistake that the checks must detect within a bounded number of seeds.

mod scheduling;

use shoal_core::{
    model::{Attachment, IdGen, NodeState, Task, TaskId, TaskState, TaskStatus, Timestamp},
    plan::{
        allocator::TableProgress,
        dispatcher::TaskReport,
        planner::{Plan, PlannerInput, PlannerInputError, TurnContext},
    },
    request::{Request, RequestContext},
    store::{Change, Event, Object, StoreView},
};
use shoal_machine::{Bug, PlannedRequest, Planning};

macro_rules! planted {
    ($($name:literal => $variant:ident),* $(,)?) => {
        /// A deliberate bug that can be enabled for a run.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum PlantedBug { $($variant),* }

        impl PlantedBug {
            pub const ALL: &'static [Self] = &[$(Self::$variant),*];

            pub fn name(self) -> &'static str {
                match self { $(Self::$variant => $name),* }
            }
        }
    };
}

planted! {
    "acknowledged-before-sync" => AcknowledgedBeforeSync,
    "answered-before-commit" => AnsweredBeforeCommit,
    "fence-skipped" => FenceSkipped,
    "event-dropped" => EventDropped,
    "plans-before-empty-entry" => PlansBeforeEmptyEntry,
    "request-not-deduplicated" => RequestNotDeduplicated,
    "snapshot-misses-table" => SnapshotMissesTable,
    "liveness-not-restarted" => LivenessNotRestarted,
    "torn-write-accepted" => TornWriteAccepted,
    "stale-assignment-accepted" => StaleAssignmentAccepted,
    "task-placed-twice" => TaskPlacedTwice,
    "report-applied-backwards" => ReportAppliedBackwards,
    "node-overcommitted" => NodeOvercommitted,
    "stale-version-accepted" => StaleVersionAccepted,
    "planner-misses-event" => PlannerMissesEvent,
    "gap-not-forgiven" => GapNotForgiven,
    "address-given-twice" => AddressGivenTwice,
    "vip-of-removed-service" => VipOfRemovedService,
    "stale-tables-accepted" => StaleTablesAccepted,
    "silent-member-promoted" => SilentMemberPromoted,
    "voter-added-as-learner" => VoterAddedAsLearner,
    "snapshot-without-learners" => SnapshotWithoutLearners,
    "member-change-not-synced" => MemberChangeNotSynced,
    "unfit-leader-stays" => UnfitLeaderStays,
    "old-copy-not-noticed" => OldCopyNotNoticed,
    "read-not-confirmed" => ReadNotConfirmed,
    "read-not-repeated" => ReadNotRepeated,
    "members-forgotten" => MembersForgotten,
    "job-retried" => JobRetried,
    "run-time-not-recorded" => RunTimeNotRecorded,
    "data-ignored" => DataIgnored,
    "placement-not-found" => PlacementNotFound,
    "same-spec-rolled-out" => SameSpecRolledOut,
    "change-not-listed" => ChangeNotListed,
    "finalized-early" => FinalizedEarly,
    "writer-not-awaited" => WriterNotAwaited,
    "silent-task-stopped" => SilentTaskStopped,
    "outcome-not-stored" => OutcomeNotStored,
}

impl PlantedBug {
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|bug| bug.name() == name)
    }

    /// Returns the corresponding state machine bug, if there is one.
    pub(super) fn machine_bug(self) -> Option<Bug> {
        Some(match self {
            Self::AcknowledgedBeforeSync => Bug::AcknowledgedBeforeSync,
            Self::AnsweredBeforeCommit => Bug::AnsweredBeforeCommit,
            Self::FenceSkipped => Bug::FenceSkipped,
            Self::EventDropped => Bug::EventDropped,
            Self::PlansBeforeEmptyEntry => Bug::PlansBeforeEmptyEntry,
            Self::RequestNotDeduplicated => Bug::RequestNotDeduplicated,
            Self::SnapshotMissesTable => Bug::SnapshotMissesTable,
            Self::LivenessNotRestarted => Bug::LivenessNotRestarted,
            Self::VipOfRemovedService => Bug::VipOfRemovedService,
            Self::SilentMemberPromoted => Bug::SilentMemberPromoted,
            Self::VoterAddedAsLearner => Bug::VoterAddedAsLearner,
            Self::SnapshotWithoutLearners => Bug::SnapshotWithoutLearners,
            Self::MemberChangeNotSynced => Bug::MemberChangeNotSynced,
            Self::UnfitLeaderStays => Bug::UnfitLeaderStays,
            Self::OldCopyNotNoticed => Bug::OldCopyNotNoticed,
            Self::ReadNotConfirmed => Bug::ReadNotConfirmed,
            Self::ReadNotRepeated => Bug::ReadNotRepeated,
            Self::TornWriteAccepted
            | Self::StaleAssignmentAccepted
            | Self::TaskPlacedTwice
            | Self::ReportAppliedBackwards
            | Self::NodeOvercommitted
            | Self::StaleVersionAccepted
            | Self::PlannerMissesEvent
            | Self::GapNotForgiven
            | Self::AddressGivenTwice
            | Self::StaleTablesAccepted
            | Self::JobRetried
            | Self::RunTimeNotRecorded
            | Self::DataIgnored
            | Self::PlacementNotFound
            | Self::SameSpecRolledOut
            | Self::ChangeNotListed
            | Self::FinalizedEarly
            | Self::WriterNotAwaited
            | Self::SilentTaskStopped
            | Self::OutcomeNotStored
            | Self::MembersForgotten => return None,
        })
    }
}

/// A planner wrapper that optionally injects a bug.
#[derive(Debug)]
pub(super) struct BuggyPlanner<P> {
    inner: P,
    bug: Option<PlantedBug>,
    ids: IdGen,
    /// For `ReportAppliedBackwards`: task reports that the next plan applies even if they are outdated.
    reports: Vec<TaskReport>,
    turns: u64,
}

impl<P: Planning> BuggyPlanner<P> {
    pub(super) fn new(inner: P, bug: Option<PlantedBug>, ids: IdGen) -> Self {
        Self {
            inner,
            bug,
            ids,
            reports: Vec::new(),
            turns: 0,
        }
    }

    fn has(&self, bug: PlantedBug) -> bool {
        self.bug == Some(bug)
    }

    /// Applies the received reports regardless of the tasks' current status.
    fn apply_reports_unchecked(&mut self, view: &StoreView, changes: &mut Vec<Change>) {
        for report in std::mem::take(&mut self.reports) {
            let planned = changes.iter_mut().find_map(|change| match change {
                Change::Put(Object::Task(task)) if task.id == report.task => Some(task),
                _ => None,
            });
            let reported_status = |task: &Task| TaskStatus {
                at: task.status.at,
                started: task.status.started,
                ..report.status.clone()
            };
            if let Some(task) = planned {
                *task = Task {
                    status: reported_status(task),
                    ..Task::clone(task)
                }
                .into();
            } else if let Some(task) = view.task(&report.task) {
                changes.push(
                    Task {
                        status: reported_status(task),
                        ..Task::clone(task)
                    }
                    .into(),
                );
            }
        }
    }

    fn corrupt_plan(&mut self, view: &StoreView, plan: &mut Plan) {
        self.turns += 1;
        let nodes: Vec<_> = view
            .nodes()
            .filter(|node| node.status.state == NodeState::Ready)
            .collect();
        let mut duplicates = Vec::new();
        for change in &mut plan.changes {
            let Change::Put(Object::Task(task)) = change else {
                continue;
            };
            if self.bug == Some(PlantedBug::AddressGivenTwice) && self.turns.is_multiple_of(5) {
                *task = Task {
                    attachments: duplicate_addresses(view, task),
                    ..Task::clone(task)
                }
                .into();
            }
            if task.status.state != TaskState::Assigned || nodes.len() < 2 {
                continue;
            }
            if self.bug == Some(PlantedBug::TaskPlacedTwice) && self.turns.is_multiple_of(7) {
                let other = nodes.iter().find(|node| Some(&node.id) != task.node.as_ref());
                let node = other.map(|node| node.id.clone());
                duplicates.push(Change::from(Task {
                    id: TaskId::mint(&mut self.ids),
                    node,
                    ..Task::clone(task)
                }));
            }
            let placed_now = view.task(&task.id).is_none_or(|old| old.node.is_none());
            if self.bug == Some(PlantedBug::NodeOvercommitted) && placed_now {
                let node = nodes.first().map(|node| node.id.clone());
                *task = Task {
                    node,
                    ..Task::clone(task)
                }
                .into();
            }
        }
        plan.changes.extend(duplicates);
        if self.has(PlantedBug::OutcomeNotStored) {
            plan.changes
                .retain(|change| !matches!(change, Change::Put(Object::Revision(_))));
        }
        self.apply_reports_unchecked(view, &mut plan.changes);
    }
}

/// Returns a new task's attachments, each replaced with an address already in use in that network.
fn duplicate_addresses(view: &StoreView, task: &Task) -> Vec<Attachment> {
    let mut attachments = task.attachments.clone();
    if view.task(&task.id).is_some() {
        return attachments;
    }
    for attachment in &mut attachments {
        let others = view.tasks().filter(|other| !other.status.state.is_terminal());
        let mut held = others.flat_map(|other| &other.attachments);
        if let Some(other) = held.find(|other| other.network == attachment.network) {
            attachment.clone_from(other);
        }
    }
    attachments
}

impl<P: Planning> Planning for BuggyPlanner<P> {
    fn lead(&mut self, view: &StoreView, now: Timestamp) {
        self.reports.clear();
        self.inner.lead(view, now);
    }

    fn replan(&mut self, view: &StoreView, now: Timestamp) {
        self.inner.replan(view, now);
    }

    fn restart_liveness(&mut self, view: &StoreView, now: Timestamp) {
        if !self.has(PlantedBug::GapNotForgiven) {
            self.inner.restart_liveness(view, now);
        }
    }

    fn observe(&mut self, view: &StoreView, events: &[Event]) {
        let miss = self.has(PlantedBug::PlannerMissesEvent)
            && events.first().is_some_and(|event| event.index.is_multiple_of(3));
        if !miss {
            self.inner.observe(view, events);
        }
    }

    fn handle(
        &mut self,
        view: &StoreView,
        input: PlannerInput,
        now: Timestamp,
    ) -> Result<(), PlannerInputError> {
        if let PlannerInput::Reports { reports, .. } = &input
            && self.has(PlantedBug::ReportAppliedBackwards)
        {
            self.reports.extend(reports.iter().cloned());
        }
        self.inner.handle(view, input, now)
    }

    fn dropped(&mut self, view: &StoreView, now: Timestamp) -> TableProgress {
        self.inner.dropped(view, now)
    }

    fn request(
        &mut self,
        view: &StoreView,
        request: &Request,
        ctx: &mut RequestContext<'_>,
    ) -> PlannedRequest {
        if let Request::UpdateService {
            reference,
            spec,
            force,
            ..
        } = request
            && self.has(PlantedBug::StaleVersionAccepted)
            && let Some(service) = view.service_by_name(reference)
        {
            let request = Request::UpdateService {
                reference: reference.clone(),
                version: service.meta.version,
                spec: spec.clone(),
                force: *force,
            };
            return self.inner.request(view, &request, ctx);
        }
        let mut result = self.inner.request(view, request, ctx);
        if let Ok((_, response)) = &mut result {
            scheduling::corrupt_request(self.bug, response);
        }
        result
    }

    fn has_work(&self) -> bool {
        self.inner.has_work()
    }

    fn turn(&mut self, view: &StoreView, ctx: TurnContext<'_>) -> Plan {
        let mut plan = self.inner.turn(view, ctx);
        if let Some(bug) = self.bug {
            scheduling::corrupt(bug, view, &mut plan.changes, &mut self.ids);
            self.corrupt_plan(view, &mut plan);
        }
        plan
    }

    fn next_deadline(&self) -> Option<Timestamp> {
        self.inner.next_deadline()
    }
}
