//! Finds the services that stop because a change of a node makes their tasks leave it, and no other node can take them.

use super::{Finding, FindingCode, Transition};
use crate::{
    data::volumes::{
        self,
        placement::{self, DataPlacement},
    },
    model::{Availability, Node, Task},
    plan::{
        orchestrator::tasks::is_live,
        scheduler::{Requirements, filter, table::NodeTable},
    },
    request::advice::Advice,
    store::{Change, Object, StoreView},
};
use std::{collections::BTreeMap, sync::Arc};

pub(super) fn findings(change: &Transition<'_>) -> Vec<Finding> {
    let view = change.after;
    let mut findings = BTreeMap::new();
    for entry in change.changes {
        let Change::Put(Object::Node(node)) = entry else {
            continue;
        };
        let Some(old) = change.before.node(&node.id) else {
            continue;
        };
        let mut table = None;
        for task in displaced(view, old, node) {
            let table = table.get_or_insert_with(|| NodeTable::of(view, view.now()));
            if let Some(service) = view.service(&task.service)
                && !findings.contains_key(&service.spec.name)
                && let Some(cause) = obstacle(view, table, node, task)
            {
                let name = &service.spec.name;
                let stays = |other: &Arc<Task>| {
                    is_live(other) && other.node.as_ref().is_some_and(|id| *id != node.id)
                };
                let result = if view.tasks_of_service(&service.id).any(stays) {
                    "loses replicas"
                } else {
                    "stops"
                };
                let message = format!(
                    "{name} {result} when it leaves node {}, because {cause}",
                    node.name()
                );
                findings.insert(name, FindingCode::ServiceStops.about(name, message));
            }
        }
    }
    findings.into_values().collect()
}

/// Returns the tasks of services that the node runs, and may not keep after its change.
pub(super) fn displaced<'a>(
    view: &'a StoreView,
    old: &'a Node,
    new: &'a Node,
) -> impl Iterator<Item = &'a Arc<Task>> {
    view.tasks_on_node(&new.id).filter(move |task| {
        let Some(service) = view
            .service(&task.service)
            .filter(|service| service.spec.own.is_none())
        else {
            return false;
        };
        let may_stay = |node: &Node| {
            node.spec.availability != Availability::Drain && volumes::is_allowed(node, &service.spec.task)
        };
        is_live(task) && !task.status.state.is_terminal() && may_stay(old) && !may_stay(new)
    })
}

/// Describes why no other node can run the task. If one can, the task takes its room in `table`.
fn obstacle(view: &StoreView, table: &mut NodeTable, node: &Node, task: &Task) -> Option<String> {
    let service = view.service(&task.service)?;
    if service.spec.mode.is_global() {
        let mut others = view
            .tasks_of_service(&service.id)
            .filter(|other| other.node != task.node);
        return (!others.any(|other| is_live(other))).then(|| "it runs on no other node".to_owned());
    }
    if let DataPlacement::On(locations) = placement::of_task(view, task)
        && let Some(location) = locations.first()
        && locations.iter().all(|location| location.node == node.id)
    {
        let name = &location.volume;
        let advice = Advice::MoveVolume {
            name,
            from: node,
            to: None,
        }
        .offer(view, "; ", " takes it to another node");
        return Some(format!("its {} {name} is there{advice}", volumes::noun(name)));
    }
    let requirements = Requirements::of(view, view.revision(&task.revision_key())?);
    let verdict = |other: &Arc<Node>| {
        Some((
            filter::check(table.get(&other.id)?, &requirements),
            Arc::clone(other),
        ))
    };
    let verdicts = Vec::from_iter(
        view.nodes()
            .filter(|other| other.id != node.id && other.is_active())
            .filter_map(verdict),
    );
    if let Some((_, target)) = verdicts.iter().find(|(verdict, _)| verdict.is_ok()) {
        table.place(&target.id, &requirements);
        return None;
    }
    let rejected = verdicts
        .iter()
        .filter_map(|(verdict, other)| Some((verdict.err()?, other)));
    Some(match rejected.max_by_key(|(filter, _)| *filter) {
        // A rule that ties it to other tasks may be met once those have moved.
        Some((filter::Filter::Affinity(_), _)) => return None,
        Some((filter, other)) => format!(
            "no other node can run it (on {}, {})",
            other.name(),
            filter::describe_rejection(filter, &requirements, other)
        ),
        None => "no other node is active".to_owned(),
    })
}
