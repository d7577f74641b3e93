//! Plays the leader's work on volumes. Moves and restores follow the product's state machine, and their jobs may fail.

use crate::rng::Rng;
use shoal_core::{
    data::volumes::{
        chores::{self, Chore},
        holds,
        replacement::{Action, Ending, Job, Replacement},
    },
    model::{
        Backup, Consistency, DataId, NodeId, OperationId, OperationStep, Timestamp, VolumeOperation, WallTime,
    },
    request::{OperationProgress, Request, VolumeChange},
    store::StoreView,
};
use std::{collections::BTreeMap, sync::Arc};

/// A job for a worker.
#[derive(Clone, Debug)]
pub(crate) enum DiskAction {
    Install(Vec<(String, Option<DataId>)>),
    SetAside(String),
    /// Deletes a volume, if it has this identity.
    Delete(String, DataId),
}

/// Runs a job on a node. Returns false if the node cannot be reached.
type RunJob<'a> = &'a mut dyn FnMut(&NodeId, DiskAction) -> bool;

/// What the leader has in memory.
#[derive(Debug, Default)]
pub(crate) struct VolumeRunner {
    term: u64,
    attempts: BTreeMap<OperationId, Attempt>,
}

#[derive(Debug)]
struct Attempt {
    /// The operation's count of attempts once this one has begun.
    number: u32,
    steps: Option<Replacement>,
}

impl VolumeRunner {
    /// Takes one step, and returns the leader's next request. A leader of a new term remembers nothing.
    pub(crate) fn step(
        &mut self,
        view: &StoreView,
        (term, now): (u64, Timestamp),
        rng: &mut Rng,
        run: RunJob<'_>,
    ) -> Option<Request> {
        if std::mem::replace(&mut self.term, term) != term {
            self.attempts.clear();
        }
        let mut due = chores::urgent(view);
        if rng.chance(100) {
            let periodic = chores::periodic(view, WallTime::default()).into_iter();
            due.extend(periodic.filter(|chore| matches!(chore, Chore::Delete { .. })));
        }
        let (operation, progress) = match rng.pick(&due)?.clone() {
            Chore::Run(id) => {
                let operation = view.volume_operation(&id)?;
                (operation, self.progress((view, now), operation, rng, run)?)
            }
            Chore::Discard(id) => (view.volume_operation(&id)?, OperationProgress::Discarded),
            Chore::SetAside { name, node, .. } => {
                run(&node, DiskAction::SetAside(name));
                return None;
            }
            Chore::Delete { name, node, data } => {
                run(&node, DiskAction::Delete(name, data));
                return None;
            }
            Chore::Propose(change) => return Some(Request::ChangeVolumes(change)),
            Chore::Start(_) => return None,
        };
        Some(Request::ChangeVolumes(VolumeChange::Advance {
            id: operation.id.clone(),
            attempt: operation.attempts,
            progress,
        }))
    }

    fn progress(
        &mut self,
        (view, now): (&StoreView, Timestamp),
        operation: &Arc<VolumeOperation>,
        rng: &mut Rng,
        run: RunJob<'_>,
    ) -> Option<OperationProgress> {
        let id = &operation.id;
        let Some(attempt) = self
            .attempts
            .get_mut(id)
            .filter(|it| it.number == operation.attempts)
        else {
            let number = operation.attempts + 1;
            self.attempts.insert(id.clone(), Attempt { number, steps: None });
            return Some(OperationProgress::Begin);
        };
        if !operation.kind.installs() {
            return backup_progress(view, operation);
        }
        let steps = (attempt.steps).get_or_insert_with(|| Replacement::new(Arc::clone(operation), now));
        let ending = loop {
            match steps.next(view, now) {
                Action::Run(job) if run_job(job, operation, rng, run) => steps.advance(now),
                Action::Run(_) => break steps.lose_contact(view, "simulated loss of contact".to_owned()),
                Action::Record(step) if operation.step == step => steps.advance(now),
                Action::Record(step) => return Some(OperationProgress::Step(step)),
                Action::Wait => return None,
                Action::End(ending) => break ending,
            }
        };
        self.attempts.remove(id);
        match ending {
            Ending::Complete => Some(complete(Vec::new())),
            Ending::Fail(error) => Some(OperationProgress::Fail { error }),
            Ending::Retry(_) => None,
        }
    }
}

/// Returns whether the leader learns that the job has succeeded. It may have had its effect in either case.
fn run_job(job: Job, operation: &VolumeOperation, rng: &mut Rng, run: RunJob<'_>) -> bool {
    let copies = operation
        .volumes
        .iter()
        .map(|it| (it.name.clone(), it.data.clone()));
    (job != Job::Install || run(&operation.node, DiskAction::Install(copies.collect()))) && !rng.chance(40)
}

fn backup_progress(view: &StoreView, operation: &VolumeOperation) -> Option<OperationProgress> {
    let mut policies = operation.volumes.iter().flat_map(|it| &it.policy);
    let backup = Backup {
        id: format!("{:064x}", view.index()),
        generation: view.index(),
        ..Backup::default()
    };
    match operation.step {
        _ if holds::is_lost(view, &operation.node) => Some(OperationProgress::Fail {
            error: "its node was lost".to_owned(),
        }),
        OperationStep::Copying if policies.any(|it| it.consistency == Consistency::Stop) => {
            Some(OperationProgress::Step(OperationStep::Stopping))
        }
        OperationStep::Stopping if !holds::is_quiet(view, operation) => None,
        _ => Some(complete(vec![backup; operation.volumes.len()])),
    }
}

fn complete(backups: Vec<Backup>) -> OperationProgress {
    OperationProgress::Complete {
        backups,
        warning: String::new(),
    }
}
