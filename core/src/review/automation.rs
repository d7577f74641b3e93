//! Warns of schedules, autoscaling targets and affinity rules that are valid, but probably not intended.

use super::{Finding, FindingCode, Transition, by_name};
use crate::{
    model::{Node, RestartCondition, Service, constraint},
    plan::{
        dependencies,
        orchestrator::{sharing, tasks::is_live},
        scheduler::{affinity::AffinityRules, filter::cores, label_value},
    },
    request::advice::Advice,
    store::StoreView,
};
use std::sync::Arc;

pub(super) fn findings(change: &Transition<'_>) -> Vec<Finding> {
    use FindingCode::{IneffectiveSetting, Placement, Remark};
    let view = change.after;
    let mut findings = Vec::new();
    for service in change.written() {
        let name = &service.spec.name;
        for (code, text) in [
            (IneffectiveSetting, endless_retries(service)),
            (Remark, scheduled_dependency(view, service)),
            (IneffectiveSetting, unreachable_target(view, service)),
            (IneffectiveSetting, left_asleep(change.before, service)),
            (IneffectiveSetting, unused_label(view, service)),
            (Placement, broken_rule(view, service)),
            (Placement, no_room_for_canaries(view, service)),
            (Remark, unmatched_by_canaries(view, service)),
            (Placement, global_sidecar(view, service)),
        ] {
            findings.extend(text.map(|text| code.about(name, format!("{name}: {text}"))));
        }
    }
    findings
}

fn endless_retries(service: &Service) -> Option<String> {
    let schedule = service.spec.automation.schedule.as_ref()?;
    let policy = &service.spec.task.restart;
    (policy.condition != RestartCondition::None
        && policy.max_attempts.is_none()
        && schedule.timeout.is_none())
    .then(|| {
        "its restart policy retries a failing run without end; set a maximum of attempts or a timeout"
            .to_owned()
    })
}

fn scheduled_dependency(view: &StoreView, service: &Service) -> Option<String> {
    let mut others = service
        .spec
        .depends_on
        .iter()
        .filter_map(|dependency| view.service_by_name(&dependency.service));
    let job = &others
        .find(|other| {
            other.is_scheduled() && !dependencies::has_completed_run(other) && service.awaits_dependencies
        })?
        .spec
        .name;
    Some(format!(
        "it depends on a scheduled job, which a deploy does not run; if it waits, use `shoal job run {job}`"
    ))
}

fn unreachable_target(view: &StoreView, service: &Service) -> Option<String> {
    let target = service.spec.automation.autoscale?.cpu?;
    let largest = view
        .nodes()
        .filter_map(|node| Some(node.description.as_ref()?.resources.cpu))
        .max();
    let limit = largest
        .into_iter()
        .chain(service.spec.task.container.limits.cpu)
        .min()
        .filter(|limit| *limit <= target)?;
    Some(format!(
        "its autoscaling target of {} CPUs is never exceeded, because a task can use at most {}",
        cores(target),
        cores(limit)
    ))
}

fn left_asleep(before: &StoreView, service: &Service) -> Option<String> {
    before.service(&service.id)?.spec.automation.autoscale?;
    (service.spec.automation.autoscale.is_none() && service.spec.mode.replicas() == Some(0))
        .then(|| "it has 0 replicas, and requests no longer start it; use `shoal service scale`".to_owned())
}

fn unused_label(view: &StoreView, service: &Service) -> Option<String> {
    let label = service.spec.automation.affinity.by.as_ref()?;
    view.nodes()
        .all(|node| label_value(node, label).is_empty())
        .then(|| format!("no node has {label}, so its placement rules apply to single nodes"))
}

fn broken_rule(view: &StoreView, service: &Service) -> Option<String> {
    service.spec.automation.affinity.services().next()?;
    let rules = AffinityRules::of(view, service, None);
    // The update replaces the tasks of other revisions anyway.
    let mut tasks = view
        .tasks_of_service(&service.id)
        .filter(|task| is_live(task) && task.revision == service.revision);
    tasks.find_map(|task| {
        let node = view.node(task.node.as_ref()?)?;
        Some(format!(
            "its task on {} is not {}, which may leave no node for a replacement{}",
            node.name(),
            rules.describe_broken(node)?,
            Advice::ForceUpdate(service).offer(view, "; ", " places it again")
        ))
    })
}

fn no_room_for_canaries(view: &StoreView, service: &Service) -> Option<String> {
    let spec = &service.spec;
    let canaries = service.spec.routing.canary?.replicas;
    let per_node = if spec.automation.affinity.apart.contains(&spec.name) {
        1
    } else {
        Some(spec.task.placement.max_replicas_per_node).filter(|limit| *limit > 0)?
    };
    let constraints = constraint::parse_all(&spec.task.placement.constraints);
    let is_eligible = |node: &&Arc<Node>| node.is_active() && constraints.iter().all(|it| it.matches(node));
    let places = view
        .nodes()
        .filter(is_eligible)
        .map(|_| u64::from(per_node))
        .sum::<u64>();
    (u64::from(spec.mode.replicas()?) + u64::from(canaries) > places).then(|| {
        format!(
            "its placement allows {places} tasks, which leaves no node for its canaries, so updates will wait; lower the \
             replicas, or turn canaries off"
        )
    })
}

/// Describes the services of the same stack that do not take part in this one's canaries.
fn unmatched_by_canaries(view: &StoreView, service: &Service) -> Option<String> {
    service.spec.routing.canary?;
    let name = &service.spec.name;
    let effects = by_name(view.services_of_stack(service.stack.as_ref()?)).filter_map(|other| {
        let spec = &other.spec;
        if spec.task.container.shares_with() == Some(name) {
            return Some(format!("its canaries get requests but no sidecar {}", spec.name));
        }
        let restarts = spec.depends_on.iter().any(|it| it.restart && it.service == *name);
        restarts.then(|| {
            format!(
                "{} restarts when its canaries start, not when they are promoted",
                spec.name
            )
        })
    });
    let effects = Vec::from_iter(effects).join(", and ");
    (!effects.is_empty()).then(|| format!("{effects}; if that matters, remove its `canary` setting"))
}

fn global_sidecar(view: &StoreView, service: &Service) -> Option<String> {
    let other = &sharing::chain(view, service).first()?.spec;
    (service.spec.mode.is_global() && !other.mode.is_global()).then(|| {
        format!("it is global, so it waits on each node that has no task of {}; give both the same number of replicas", other.name)
    })
}
