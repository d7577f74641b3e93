//! Checks that no request of an operator or of the autoscaler takes a stack above its quota, or further above it.
//!
//! The model counts as the manual does, and shares no code with the check in `core`.

use shoal_core::{
    model::{Mode, Service, constraint},
    request::{AutomationChange, Request},
    store::StoreView,
};

/// `before` and `after` are the states around the request's entry.
pub(crate) fn check((before, after): (&StoreView, &StoreView), request: &Request) -> Result<(), String> {
    if !matches!(
        request,
        Request::AsUser { .. } | Request::ChangeAutomation(AutomationChange::Scale { .. })
    ) {
        return Ok(());
    }
    for (stack, quota) in after
        .cluster()
        .into_iter()
        .flat_map(|cluster| &cluster.status.quotas)
    {
        let bounds = [
            (
                "replicas",
                quota.replicas.map(u64::from),
                sum(before, stack, replicas),
                sum(after, stack, replicas),
            ),
            (
                "bytes",
                quota.memory.map(|memory| memory.0),
                sum(before, stack, most_memory),
                sum(after, stack, memory),
            ),
        ];
        for (unit, allowed, old, new) in bounds {
            if allowed.is_some_and(|allowed| new > allowed.max(old)) {
                return Err(format!(
                    "{request:?} took {stack} from {old} to {new} {unit}, above {quota:?}"
                ));
            }
        }
        let unlimited = |view: &StoreView, service: &Service| {
            replicas(view, service) * u64::from(service.spec.task.container.limits.memory.is_none())
        };
        if quota.memory.is_some() && sum(after, stack, unlimited) > sum(before, stack, unlimited) {
            return Err(format!(
                "{request:?} added replicas without a memory limit to {stack}"
            ));
        }
    }
    Ok(())
}

fn sum(view: &StoreView, stack: &str, amount: impl Fn(&StoreView, &Service) -> u64) -> u64 {
    let services = view
        .stack_by_name(stack)
        .into_iter()
        .flat_map(|stack| view.services_of_stack(&stack.id));
    services.map(|service| amount(view, service)).sum()
}

fn replicas(view: &StoreView, service: &Service) -> u64 {
    let spec = &service.spec;
    let constraints = constraint::parse_all(&spec.task.placement.constraints);
    let count = match spec.mode {
        _ if service.is_stopped() && service.automation.job.active_run().is_none() => 0,
        Mode::Replicated { replicas: 0 } if spec.automation.autoscale.is_some() => 1,
        Mode::Replicated { replicas } => replicas.into(),
        Mode::ReplicatedJob {
            completions,
            concurrent,
        } => completions.min(concurrent).into(),
        Mode::Global | Mode::GlobalJob => view
            .nodes()
            .filter(|node| constraints.iter().all(|rule| rule.matches(node)))
            .count() as u64,
    };
    let has_canaries = service
        .update
        .as_ref()
        .is_some_and(|update| update.canary.is_some());
    match spec.routing.canary {
        Some(canary) if has_canaries => count + u64::from(canary.replicas),
        _ => count,
    }
}

fn memory(view: &StoreView, service: &Service) -> u64 {
    replicas(view, service) * service.spec.task.container.limits.memory.unwrap_or_default().0
}

/// Returns the memory of a service whose update is unfinished as if each task had the highest limit in its history.
fn most_memory(view: &StoreView, service: &Service) -> u64 {
    let outdated = view
        .tasks_of_service(&service.id)
        .filter(|task| task.is_wanted() && task.revision != service.revision)
        .count() as u64;
    if outdated == 0
        && service
            .update
            .as_ref()
            .is_none_or(|update| update.finished_at.is_some())
    {
        return memory(view, service);
    }
    let limits = view
        .revisions_of_service(&service.id)
        .filter_map(|revision| revision.task.container.limits.memory);
    (replicas(view, service) + outdated) * limits.max().unwrap_or_default().0
}
