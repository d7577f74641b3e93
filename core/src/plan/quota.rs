//! Counts what a stack uses of its quota. `review::quotas` enforces the quota, and the autoscaler stays within it.
//!
//! The count is the most that the planner may run without another request: the replicas of each spec, multiplied by its
//! limits. It does not depend on which tasks run at the moment, so a failure frees nothing that a restart would need.

use crate::{
    model::{
        Bytes, CpuNanos, FailureAction, Limits, Mode, Quota, RevisionKey, Service, UpdateState, constraint,
    },
    plan::{orchestrator::tasks::is_live, scheduler::filter::cores},
    store::{StoreView, user_scope::stack_name},
};

/// A quantity that a quota bounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    Memory,
    Cpu,
    Replicas,
}

impl Resource {
    pub const ALL: [Self; 3] = [Self::Memory, Self::Cpu, Self::Replicas];

    pub fn name(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Cpu => "CPUs",
            Self::Replicas => "replicas",
        }
    }

    /// Returns the quota's bound in bytes, billionths of a core or replicas.
    pub fn allowed(self, quota: &Quota) -> Option<u64> {
        match self {
            Self::Memory => quota.memory.map(|memory| memory.0),
            Self::Cpu => quota.cpu.map(|cpu| cpu.0),
            Self::Replicas => quota.replicas.map(u64::from),
        }
    }

    pub fn format(self, amount: u64) -> String {
        match self {
            Self::Memory => Bytes(amount).to_string(),
            Self::Cpu => cores(CpuNanos(amount)),
            Self::Replicas => amount.to_string(),
        }
    }

    /// Returns the sum over a stack's services. A service without a limit adds nothing.
    pub fn used(self, view: &StoreView, stack: &str) -> u64 {
        self.used_after(view, view, stack)
    }

    /// Returns the sum after a request, without the tasks whose replacement that request starts.
    pub(crate) fn used_after(self, before: &StoreView, after: &StoreView, stack: &str) -> u64 {
        let of_service = |service: &Service| {
            let cost = self.per_replica(after, service);
            let replaced = before.service(&service.id).map(|old| old.revision);
            // An update that stalls leaves tasks with their earlier limits.
            let outdated = after.tasks_of_service(&service.id).filter(|task| {
                is_live(task) && task.revision != service.revision && Some(task.revision) != replaced
            });
            outdated
                .filter_map(|task| self.of_task(&after.revision(&task.revision_key())?.task.container.limits))
                .map(|earlier| earlier.saturating_sub(cost))
                .fold(replicas(after, service).saturating_mul(cost), u64::saturating_add)
        };
        services(after, stack)
            .map(of_service)
            .fold(0, u64::saturating_add)
    }

    /// Returns whether the service may run tasks that have no limit on this resource.
    pub(crate) fn is_unbounded(self, view: &StoreView, service: &Service) -> bool {
        self.of_task(&service.spec.task.container.limits).is_none() && replicas(view, service) > 0
    }

    /// Describes a service for which [`Self::is_unbounded`] holds.
    pub(crate) fn describe_unbounded(self, service: &Service, stack: &str) -> String {
        let name = self.name();
        let service = &service.spec.name;
        format!("service {service} has no limit on {name}, but stack {stack} has a quota for {name}")
    }

    /// Returns the remedy for a service without a limit.
    pub(crate) fn limit_hint(self) -> &'static str {
        match self {
            Self::Memory => "set deploy.resources.limits.memory in the compose file, or use --limit-memory",
            Self::Cpu | Self::Replicas => {
                "set deploy.resources.limits.cpus in the compose file, or use --limit-cpu"
            }
        }
    }

    fn of_task(self, limits: &Limits) -> Option<u64> {
        let amount = match self {
            Self::Memory => limits.memory?.0,
            Self::Cpu => limits.cpu?.0,
            Self::Replicas => 1,
        };
        (amount > 0).then_some(amount)
    }

    /// Returns the amount of one replica. While the planner may fill every slot with the previous revision, the larger
    /// limit counts.
    fn per_replica(self, view: &StoreView, service: &Service) -> u64 {
        let may_roll_back = service.spec.update.failure_action == FailureAction::Rollback
            && service
                .update
                .as_ref()
                .is_some_and(|update| update.state == UpdateState::Updating);
        let previous = if may_roll_back || service.unpromoted_canary().is_some() {
            service.previous_revision
        } else {
            None
        };
        let previous = previous
            .and_then(|number| {
                view.revision(&RevisionKey {
                    service: service.id.clone(),
                    number,
                })
            })
            .and_then(|revision| self.of_task(&revision.task.container.limits));
        self.of_task(&service.spec.task.container.limits)
            .max(previous)
            .unwrap_or(0)
    }
}

pub fn of_stack<'a>(view: &'a StoreView, stack: &str) -> Option<&'a Quota> {
    view.cluster()?.status.quotas.get(stack)
}

/// Returns the services that count for the stack's quota.
pub(crate) fn services<'a>(view: &'a StoreView, stack: &str) -> impl Iterator<Item = &'a Service> + use<'a> {
    let services = view
        .stack_by_name(stack)
        .into_iter()
        .flat_map(|stack| view.services_of_stack(&stack.id));
    services
        .map(AsRef::as_ref)
        .filter(|service| service.removal.is_none())
}

/// Returns the number of replicas that count for a service, including its canaries.
pub(crate) fn replicas(view: &StoreView, service: &Service) -> u64 {
    let count = match service.spec.mode {
        _ if service.is_stopped() && service.automation.job.active_run().is_none() => 0,
        // A request must always be able to wake a service that is scaled to zero.
        Mode::Replicated { replicas } => replicas
            .max(service.spec.automation.autoscale.is_some().into())
            .into(),
        Mode::ReplicatedJob {
            completions,
            concurrent,
        } => completions.min(concurrent).into(),
        Mode::Global | Mode::GlobalJob => {
            let constraints = constraint::parse_all(&service.spec.task.placement.constraints);
            let eligible = view
                .nodes()
                .filter(|node| constraints.iter().all(|rule| rule.matches(node)));
            eligible.count() as u64
        }
    };
    count + u64::from(super::canary::count(service))
}

/// The highest replica count that a quota leaves to an autoscaled service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ceiling {
    /// At least the current count, since a quota removes no replica.
    pub(crate) replicas: u32,
    pub(crate) resource: Resource,
}

/// Returns the ceiling of an autoscaled service, if its stack has a quota.
pub(crate) fn ceiling(view: &StoreView, service: &Service) -> Option<Ceiling> {
    let stack = stack_name(view, service.stack.as_ref());
    let quota = of_stack(view, stack)?;
    let current = service.spec.mode.replicas()?.max(1);
    let ceilings = Resource::ALL.into_iter().filter_map(|resource| {
        let free = resource
            .allowed(quota)?
            .saturating_sub(resource.used(view, stack));
        let more = if resource.is_unbounded(view, service) {
            0
        } else {
            free.checked_div(resource.per_replica(view, service))?
        };
        let replicas = current.saturating_add(more.try_into().unwrap_or(u32::MAX));
        Some(Ceiling { replicas, resource })
    });
    ceilings.min_by_key(|ceiling| ceiling.replicas)
}
