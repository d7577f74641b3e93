//! The tasks of a light-weight worker. A task has no container: it advances whenever its last report is
//! acknowledged, through `starting` to `running`, or to `shutdown`.

use crate::{SharedTotals, worker::wall_now};
use shoal_api::v1::{self, DesiredState, TaskState};
use std::collections::{BTreeMap, BTreeSet};

pub(crate) struct Tasks {
    /// The desired state and the last acknowledged state, by task id.
    states: BTreeMap<String, (DesiredState, TaskState)>,
    totals: SharedTotals,
    /// The numbers of assigned and of running tasks that `totals` includes.
    counted: (usize, usize),
}

impl Tasks {
    pub(crate) fn new(totals: SharedTotals) -> Self {
        Self {
            states: BTreeMap::new(),
            totals,
            counted: (0, 0),
        }
    }

    /// Applies the parts of one update.
    pub(crate) fn assign(&mut self, parts: &[v1::Assignments]) {
        let listed = || {
            parts
                .iter()
                .flat_map(|part| &part.tasks)
                .filter_map(|assignment| assignment.task.as_ref())
        };
        if parts.iter().any(|part| part.full) {
            let kept: BTreeSet<_> = listed().map(|task| &task.id).collect();
            self.states.retain(|id, _| kept.contains(id));
        }
        for id in parts.iter().flat_map(|part| &part.removed_tasks) {
            self.states.remove(id);
        }
        for task in listed() {
            let new = (task.desired(), TaskState::Assigned);
            self.states.entry(task.id.clone()).or_insert(new).0 = task.desired();
        }
        self.count();
    }

    pub(crate) fn has_unreported(&self) -> bool {
        self.states.values().any(|states| next_state(*states).is_some())
    }

    /// Returns a report for each task that can advance.
    pub(crate) fn reports(&self) -> Vec<v1::TaskReport> {
        let report = |(id, states): (&String, &(DesiredState, TaskState))| {
            let status = v1::TaskStatus {
                state: next_state(*states)?.into(),
                message: "simulated".to_owned(),
                container: Some(format!("{id:0<64}")),
                wall: wall_now(),
                ..v1::TaskStatus::default()
            };
            Some(v1::TaskReport {
                task: id.clone(),
                status: Some(status),
                wait: None,
            })
        };
        self.states.iter().filter_map(report).collect()
    }

    pub(crate) fn acknowledge(&mut self, reports: Vec<v1::TaskReport>) {
        for report in reports {
            if let Some(((_, state), status)) = self.states.get_mut(&report.task).zip(report.status) {
                *state = status.state();
            }
        }
        self.count();
    }

    fn count(&mut self) {
        let running = self
            .states
            .values()
            .filter(|(_, state)| *state == TaskState::Running);
        let assigned = self.states.len();
        let running = running.count();
        let mut totals = self.totals.lock();
        totals.assigned = totals.assigned + assigned - self.counted.0;
        totals.running = totals.running + running - self.counted.1;
        self.counted = (assigned, running);
    }
}

fn next_state((desired, state): (DesiredState, TaskState)) -> Option<TaskState> {
    match (desired, state) {
        (_, TaskState::Shutdown) => None,
        (DesiredState::Shutdown | DesiredState::Remove, _) => Some(TaskState::Shutdown),
        (DesiredState::Running, TaskState::Assigned) => Some(TaskState::Starting),
        (DesiredState::Running, TaskState::Starting) => Some(TaskState::Running),
        _ => None,
    }
}
