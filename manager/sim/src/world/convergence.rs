//! The end of a run: faults stop, and the cluster must converge to the desired state before a deadline.

use super::{CONVERGENCE_TIMEOUT, Event, World};
use crate::{
    client::Client,
    network::MS,
    operator::{Operator, STACK_PREFIX},
    promises::{placement, releases},
};
use shoal_core::{
    data::volumes::chores,
    model::{DesiredState, Mode, NodeState, Service, Task, TaskState, UpdateState, WaitCode, WaitOwner},
    plan::{dependencies, restart},
    store::StoreView,
};

impl World {
    /// Stops all faults on the first call, then polls until the cluster has converged.
    pub(super) fn poll_convergence(&mut self) {
        if !self.faults_stopped {
            self.heal();
        }
        // Reactivate nodes on every poll, since a request from before the faults stopped may still pause one.
        if self.users.iter().all(Client::is_idle) {
            let view = self.history.view.clone();
            self.users[0].activate_nodes(&view);
            self.users[0].queue(Operator::settle(&view));
        }
        let reads = self.check_reads();
        match self.check_converged().and(reads) {
            Ok(()) => {
                self.done = true;
                let lost = self.history.all_acknowledged_in(&self.history.view);
                self.check(lost);
                let reads = self.registers.check();
                self.check(reads);
            }
            Err(reason) if self.now > self.options.duration + CONVERGENCE_TIMEOUT => {
                self.check(Err(format!("did not converge: {reason}")));
            }
            Err(_) => self.schedule_after(500 * MS, Event::CheckConvergence),
        }
    }

    fn check_converged(&self) -> Result<(), String> {
        let leader = self.established_leader();
        let leader = leader.ok_or_else(|| format!("there is no leader: {}", self.describe_members()))?;
        self.check_size()?;
        self.check_voters(leader)?;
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
        if let Some(chore) = chores::urgent(view).first() {
            let operations: Vec<_> = view.volume_operations().filter(|it| !it.is_finished()).collect();
            return Err(format!(
                "{chore:?} is still due in format {}: {operations:?}",
                view.version()
            ));
        }
        for service in view.services() {
            check_service(view, service)?;
        }
        for stack in view
            .stacks()
            .filter(|stack| stack.spec.name.starts_with(STACK_PREFIX))
        {
            placement::check(view, stack)?;
        }
        if let Some(task) = view.tasks().find(|task| view.service(&task.service).is_none()) {
            return Err(format!("task {} of a removed service is still there", task.id));
        }
        self.check_workers(view)?;
        let mut services = view.services().filter(|service| service.removal.is_none());
        services.try_for_each(|service| releases::check_at_rest(view, service, &self.workers))
    }

    pub(super) fn describe_members(&self) -> String {
        let describe = |index: usize| {
            let member = &self.members[index];
            let id = member.id;
            let votes = member.is_voter;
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

    /// Checks that the voters are exactly the members that the operator requested.
    fn check_voters(&self, leader: usize) -> Result<(), String> {
        let voters: Vec<u64> = self.voters_of(leader);
        let active = self.active_members().map(|member| self.members[member].id);
        if active.eq(voters.iter().copied()) {
            return Ok(());
        }
        Err(format!("the voters are {voters:?}"))
    }

    /// Checks that each worker runs exactly its assigned tasks.
    fn check_workers(&self, view: &StoreView) -> Result<(), String> {
        for (number, worker) in self.workers.iter().enumerate() {
            let ready = view.node(&worker.node).is_some_and(|node| {
                node.status.state == NodeState::Ready && node.conditions().next().is_none()
            });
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
    crate::outcomes::check_converged(view, service)?;
    let name = &service.spec.name;
    let live: Vec<&Task> = view
        .tasks_of_service(&service.id)
        .map(AsRef::as_ref)
        .filter(|task| task.desired < DesiredState::Shutdown && !task.status.state.is_terminal())
        .collect();
    // A task may stay pending if only the user can unblock it. Waiting for a dependency counts too, since
    // that service may itself need the user.
    let waits_for_user = |task: &Task| {
        task.wait
            .as_ref()
            .is_some_and(|wait| wait.code.owner() == WaitOwner::User || wait.code == WaitCode::Dependency)
    };
    let updating = service
        .update
        .as_ref()
        .is_some_and(|update| matches!(update.state, UpdateState::Updating | UpdateState::RollingBack));
    // An update may also be blocked by an unmet dependency. That is checked separately, because the old tasks
    // keep running and report no wait.
    let held = service.awaits_dependencies && dependencies::describe_unmet(view, service).is_some();
    let awaits_promotion = service
        .unpromoted_canary()
        .is_some_and(|(spec, status)| spec.promote_after.is_none() && status.healthy_since.is_some());
    // Nothing would end a wait for a service that is scaled to zero.
    let target = service
        .spec
        .task
        .container
        .shares_with()
        .and_then(|name| view.service_by_name(name));
    let target_sleeps = target.is_some_and(|target| target.spec.mode.replicas() == Some(0));
    if updating
        && !held
        && !awaits_promotion
        && (target_sleeps || !live.iter().any(|task| waits_for_user(task)))
    {
        return Err(format!(
            "service {name} is still updating: {:?}, {live:?}",
            service.update
        ));
    }
    let stuck = live
        .iter()
        .find(|task| task.status.state != TaskState::Running && !waits_for_user(task));
    if let Some(task) = stuck {
        return Err(format!(
            "a task of {name} is neither running nor waiting for the user: {task:?}"
        ));
    }
    if service.automation.job.active_run().is_some() && !live.iter().any(|task| waits_for_user(task)) {
        return Err(format!("the run of {name} has not ended: {live:?}"));
    }
    if let Mode::Replicated { replicas } = service.spec.mode {
        let ended = completed_slots(view, service);
        if live.len() + ended < usize::try_from(replicas).unwrap_or(0) {
            return Err(format!("service {name} has {} of {replicas} tasks", live.len()));
        }
    }
    Ok(())
}

/// Counts the slots whose task has ended and is not restarted under the restart policy.
fn completed_slots(view: &StoreView, service: &Service) -> usize {
    use shoal_core::model::RestartCondition;
    if service.spec.task.restart.condition == RestartCondition::Any {
        return 0;
    }
    let ended: std::collections::BTreeSet<_> = view
        .tasks_of_service(&service.id)
        .filter(|task| task.status.state.is_terminal() && restart::is_final(&service.spec.task.restart, task))
        .map(|task| &task.slot)
        .collect();
    ended.len()
}
