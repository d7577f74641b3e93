//! Explains a service's schedule, replica count and placement, for `service why`.

use crate::{
    model::{
        Affinity, AutomationSpec, AutoscaleSpec, JobSchedule, Service, Timestamp, WallTime,
        calendar::format_utc,
    },
    plan::{orchestrator::tasks::is_live, rebalancer, scheduler::affinity::AffinityRules},
    store::StoreView,
};
use std::collections::BTreeMap;

/// Maximum number of nodes that are listed.
const MAX_NODES: usize = 20;

/// Returns one line for each fact, or none for a service without automation. `load` is the autoscaler's explanation.
pub fn automation(
    view: &StoreView,
    service: &Service,
    load: Option<&str>,
    now: Timestamp,
    wall: WallTime,
) -> Vec<String> {
    let spec = &service.spec.automation;
    let mut lines = Vec::new();
    if let Some(it) = &spec.schedule {
        lines.extend(schedule(it, service, wall));
    }
    if let Some(AutoscaleSpec { min, max, .. }) = spec.autoscale {
        let count = service.spec.mode.replicas().unwrap_or_default();
        let load = load.unwrap_or("no samples yet");
        lines.push(format!("Replicas: {count}, between {min} and {max}: {load}"));
    }
    if let Some(step) = &service.automation.scaled {
        lines.push(format!(
            "Last scaled: from {} to {} at {}: {}",
            step.from,
            step.to,
            format_utc(step.at),
            step.reason
        ));
    }
    if spec.affinity != Affinity::default() {
        lines.push(format!("Rules: {}", spec.affinity));
    }
    let rules = AffinityRules::of(view, service, None);
    let rebalances = spec.rebalance || service.automation.rebalance.is_some();
    if *spec != AutomationSpec::default() || rebalances || rules.has_required() || rules.has_preferred() {
        lines.extend(placement(view, service, &rules));
    }
    if rebalances {
        lines.extend(rebalance(view, service, now));
    }
    lines
}

fn schedule(schedule: &JobSchedule, service: &Service, wall: WallTime) -> Vec<String> {
    let status = &service.automation.job;
    let calendar = match schedule.cron.calendar() {
        Ok(calendar) => calendar,
        Err(error) => return vec![format!("Schedule: on hold: {error}")],
    };
    let next = match calendar.next_after(status.handled_until) {
        _ if service.is_stopped() => "stopped until the next start or deploy".to_owned(),
        _ if status.suspended => "suspended until `shoal job resume`".to_owned(),
        Some(next) => format!("next run at {}", calendar.format(next)),
        None => "no further run".to_owned(),
    };
    let mut lines = vec![format!("Schedule: {}; {next}", schedule.cron)];
    if status.handled_until > wall {
        lines.push(format!(
            "Clock: the leader's clock went back, and times up to {} are not repeated; `shoal job resume` continues from now",
            calendar.format(status.handled_until)
        ));
    }
    if let Some(run) = status.runs.last() {
        let line = format!(
            "Run {}: {}, started at {}",
            run.number,
            run.state.name(),
            calendar.format(run.started_at)
        );
        lines.push(with_detail(line, &run.message));
    }
    lines.extend(
        status
            .last_skipped
            .as_ref()
            .map(|it| format!("Last skipped: {}: {}", calendar.format(it.due), it.reason)),
    );
    lines
}

fn placement(view: &StoreView, service: &Service, rules: &AffinityRules) -> Option<String> {
    let mut nodes = BTreeMap::new();
    let tasks = view
        .tasks_of_service(&service.id)
        .filter(|task| is_live(task) && !task.is_unassigned());
    for node in tasks.filter_map(|task| view.node(task.node.as_ref()?)) {
        nodes.entry(node.name()).or_insert((node, 0_u32)).1 += 1;
    }
    let listed = nodes
        .iter()
        .take(MAX_NODES)
        .map(|(name, (node, count))| match rules.describe_unmet(node) {
            unmet if unmet.is_empty() => format!("{count} on {name}"),
            unmet => format!("{count} on {name} (not {})", unmet.join("; not ")),
        });
    let more = (nodes.len() > MAX_NODES).then(|| format!("and {} more nodes", nodes.len() - MAX_NODES));
    (!nodes.is_empty()).then(|| format!("Placement: {}", Vec::from_iter(listed.chain(more)).join(", ")))
}

fn rebalance(view: &StoreView, service: &Service, now: Timestamp) -> impl Iterator<Item = String> {
    let last = service.automation.rebalance.as_ref().map(|status| {
        with_detail(
            format!("Rebalance: {}, {} moved", status.state.name(), status.moved),
            &status.message,
        )
    });
    let balance = service.active_rebalance().is_none().then(|| match rebalancer::plan(view, service, now) {
        Err(rejection) => rejection.message,
        Ok(moves) if moves.is_empty() => "no move would improve it".to_owned(),
        Ok(moves) if service.spec.automation.rebalance => format!(
            "{} could move; automatic moves need all replicas running, and a node that has been ready for 5 minutes",
            moves.len()
        ),
        Ok(moves) => format!("{} could move with `shoal service rebalance`", moves.len()),
    });
    last.into_iter()
        .chain(balance.map(|text| format!("Balance: {text}")))
}

fn with_detail(line: String, detail: &str) -> String {
    if detail.is_empty() {
        line
    } else {
        format!("{line}: {detail}")
    }
}
