//! The end of a run: nothing goes wrong any more, and the cluster must come to what its users asked for.
//!
//! Called once by the world; whatever has not settled by its deadline is a failure.

use super::{Event, REST, World};
use crate::{client::Client, network::MS};
use shoal_core::{
    dependencies,
    model::{DesiredState, Mode, NodeState, Service, Task, TaskState, UpdateState, WaitCode, WaitOwner},
    store::StoreView,
};

impl World {
    /// Heals the world once its time is over; from then on looks whether it has come to rest.
    pub(super) fn look(&mut self) {
        if !self.calm {
            self.heal();
        }
        // What users had asked for before may pause a node still.
        if self.users.iter().all(Client::is_idle) {
            let view = self.history.view.clone();
            self.users[0].calm(&view);
        }
        let reads = self.try_reads();
        match self.is_at_rest().and(reads) {
            Ok(()) => {
                self.done = true;
                let lost = self.history.all_acknowledged_in(&self.history.view);
                self.check(lost);
                let reads = self.registers.check();
                self.check(reads);
            }
            Err(reason) if self.now > self.options.duration + REST => {
                self.check(Err(format!("did not come to rest: {reason}")));
            }
            Err(_) => self.after(500 * MS, Event::Look),
        }
    }

    fn is_at_rest(&self) -> Result<(), String> {
        let leader = self.established_leader();
        let leader = leader.ok_or_else(|| format!("there is no leader: {}", self.describe_members()))?;
        self.check_size()?;
        self.check_votes(leader)?;
        if let Some(user) = self.users.iter().position(|user| !user.is_idle()) {
            return Err(format!(
                "user {user} still waits for {:?}",
                self.users[user].pending
            ));
        }
        let view = &self.history.view;
        for member in self.members.iter().filter(|member| member.active) {
            let machine = member
                .machine
                .as_ref()
                .ok_or_else(|| format!("member {} is down", member.id))?;
            if machine.view().index() != view.index() {
                return Err(format!(
                    "member {} is at {}, not {}",
                    member.id,
                    machine.view().index(),
                    view.index()
                ));
            }
        }
        for service in view.services() {
            check_service(view, service)?;
        }
        if let Some(task) = view.tasks().find(|task| view.service(&task.service).is_none()) {
            return Err(format!("task {} of a removed service is still there", task.id));
        }
        self.check_workers(view)
    }

    pub(super) fn describe_members(&self) -> String {
        let describe = |index: usize| {
            let member = &self.members[index];
            let (id, votes) = (member.id, member.votes);
            match &member.machine {
                Some(machine) => format!(
                    "member {id} (votes: {votes}) is in term {} at entry {} and knows members {:?}",
                    machine.term(),
                    machine.applied(),
                    machine.members()
                ),
                None => format!("member {id} (votes: {votes}) is down"),
            }
        };
        self.active_members().map(describe).collect::<Vec<_>>().join("; ")
    }

    /// The members are those that the operator asked for, and each has a vote.
    fn check_votes(&self, leader: usize) -> Result<(), String> {
        let voters: Vec<u64> = self.voters_of(leader);
        let active = self.active_members().map(|member| self.members[member].id);
        if active.eq(voters.iter().copied()) {
            return Ok(());
        }
        Err(format!("the members with a vote are {voters:?}"))
    }

    /// What runs is what is assigned, and nothing else.
    fn check_workers(&self, view: &StoreView) -> Result<(), String> {
        for (number, worker) in self.workers.iter().enumerate() {
            let ready = view
                .node(&worker.node)
                .is_some_and(|node| node.status.state == NodeState::Ready);
            if !ready {
                let node = view.node(&worker.node);
                return Err(format!(
                    "node {number} is not ready: {node:?}, session {:?}",
                    worker.session
                ));
            }
            let assigned = view
                .tasks_on_node(&worker.node)
                .filter(|task| task.status.state >= TaskState::Assigned && !task.status.state.is_terminal());
            let mut count = 0;
            for task in assigned {
                count += 1;
                let held = worker.tasks.get(&task.id);
                let held = held.ok_or_else(|| format!("worker {number} does not know task {}", task.id))?;
                if held.desired != task.desired || held.state != task.status.state {
                    return Err(format!(
                        "worker {number} has task {} as {held:?}, not {task:?}",
                        task.id
                    ));
                }
            }
            let live = worker
                .tasks
                .values()
                .filter(|held| !held.state.is_terminal())
                .count();
            if live != count {
                return Err(format!("worker {number} runs {live} tasks, {count} are assigned"));
            }
        }
        Ok(())
    }
}

fn check_service(view: &StoreView, service: &Service) -> Result<(), String> {
    let name = &service.spec.name;
    let live: Vec<&Task> = view
        .tasks_of_service(&service.id)
        .map(AsRef::as_ref)
        .filter(|task| task.desired < DesiredState::Shutdown && !task.status.state.is_terminal())
        .collect();
    // A service that it depends on may wait for the user in its turn.
    let waits_for_user = |task: &Task| {
        task.wait
            .as_ref()
            .is_some_and(|wait| wait.code.owner() == WaitOwner::User || wait.code == WaitCode::Dependency)
    };
    let updating = service
        .update
        .as_ref()
        .is_some_and(|update| matches!(update.state, UpdateState::Updating | UpdateState::RollingBack));
    // Its running tasks wait for nothing while another service holds the new revision back.
    let held = service.awaits_dependencies && dependencies::awaited(view, service).is_some();
    if updating && !held && !live.iter().any(|task| waits_for_user(task)) {
        return Err(format!(
            "service {name} is still updating: {:?}, {live:?}",
            service.update
        ));
    }
    let stuck = live
        .iter()
        .find(|task| task.status.state != TaskState::Running && !waits_for_user(task));
    if let Some(task) = stuck {
        return Err(format!("a task of {name} neither runs nor says why: {task:?}"));
    }
    if let Mode::Replicated { replicas } = service.spec.mode {
        let ended = slots_that_ended(view, service);
        if live.len() + ended < usize::try_from(replicas).unwrap_or(0) {
            return Err(format!("service {name} has {} of {replicas} tasks", live.len()));
        }
    }
    Ok(())
}

/// Slots whose last task ended for good: by itself, where the policy asks for no restart.
fn slots_that_ended(view: &StoreView, service: &Service) -> usize {
    use shoal_core::model::RestartCondition;
    if service.spec.task.restart.condition == RestartCondition::Any {
        return 0;
    }
    let ended: std::collections::BTreeSet<_> = view
        .tasks_of_service(&service.id)
        .filter(|task| task.status.state == TaskState::Complete)
        .map(|task| &task.slot)
        .collect();
    ended.len()
}
