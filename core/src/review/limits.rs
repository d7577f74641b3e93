//! Finds the new limits that a node on which the service may run cannot enforce.

use super::{Finding, FindingCode, Transition};
use crate::{
    model::{Service, constraint},
    report::limits,
};

pub(super) fn findings(transition: &Transition<'_>) -> Vec<Finding> {
    let has_new_limits = |service: &&Service| {
        let old = transition.before.service(&service.id);
        old.is_none_or(|old| old.spec.task.container.limits != service.spec.task.container.limits)
    };
    let finding = |service: &Service| {
        let spec = &service.spec;
        let constraints = Vec::from_iter(constraint::parse_all(&spec.task.placement.constraints));
        let nodes = transition.after.nodes().map(AsRef::as_ref);
        let eligible = nodes.filter(|node| constraints.iter().all(|rule| rule.matches(node)));
        let (node, report) = limits::first_ignored(spec, eligible)?;
        let message = format!(
            "node {} would run {} without its limit, because {}; {}",
            node.name(),
            spec.name,
            report.what,
            report.remedy
        );
        Some(FindingCode::IneffectiveSetting.about(&spec.name, message))
    };
    transition
        .written()
        .filter(has_new_limits)
        .filter_map(finding)
        .collect()
}
