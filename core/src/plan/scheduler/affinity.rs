//! Resolves the `near` and `apart` rules of a service to sets of nodes.
//!
//! A rule compares domains. A domain is one node or, with `by`, all nodes that have the same value of a label.

use super::rank::label_value;
use crate::{
    model::{Availability, Node, NodeId, Service, Slot, Task},
    plan::orchestrator::{
        sharing,
        tasks::{TaskNode, is_live, is_stopped, task_node},
    },
    store::StoreView,
};
use std::collections::BTreeSet;

/// The rules for a service's next task, as of the view from which they were built.
#[derive(Clone, Debug, Default)]
pub(crate) struct AffinityRules {
    required: Vec<Rule>,
    preferred: Vec<Rule>,
}

#[derive(Clone, Debug)]
struct Rule {
    other: String,
    is_near: bool,
    /// Whether the rule separates the service's own replicas.
    is_own: bool,
    by: Option<String>,
    /// The domains in which the other service has tasks.
    domains: BTreeSet<String>,
}

impl AffinityRules {
    /// Builds the rules. The service's own tasks in the slot `replaced` do not count.
    pub(crate) fn of(view: &StoreView, service: &Service, replaced: Option<&Slot>) -> Self {
        let name = &service.spec.name;
        let own = &service.spec.automation.affinity;
        let rule = |other: &String, is_near: bool, by: &Option<String>| {
            let mut rule = Rule {
                other: other.clone(),
                is_near,
                is_own: other == name,
                by: by.clone(),
                domains: BTreeSet::new(),
            };
            let tasks = view
                .service_by_name(other)
                .into_iter()
                .flat_map(|it| view.tasks_of_service(&it.id));
            let tasks = tasks.filter(|task| !rule.is_own || Some(&task.slot) != replaced);
            let nodes = tasks.filter_map(|task| rule.occupied_node(view, task));
            let domains: BTreeSet<_> = nodes.map(|node| rule.domain(node)).collect();
            rule.domains = domains.into_iter().map(str::to_owned).collect();
            rule
        };
        let rules = |near: &[String], apart: &[String]| {
            let near = near.iter().map(|other| rule(other, true, &own.by));
            near.chain(apart.iter().map(|other| rule(other, false, &own.by)))
                .collect()
        };
        let mut all = Self {
            required: rules(&own.near, &own.apart),
            preferred: rules(&own.prefer_near, &own.prefer_apart),
        };
        let others = view
            .services_with_affinity_to(name)
            .filter(|other| other.id != service.id && service.spec.own.is_none());
        for other in others {
            let theirs = &other.spec.automation.affinity;
            for (names, list) in [
                (&theirs.apart, &mut all.required),
                (&theirs.prefer_apart, &mut all.preferred),
            ] {
                list.extend(
                    names
                        .contains(name)
                        .then(|| rule(&other.spec.name, false, &theirs.by)),
                );
            }
        }
        all
    }

    pub(crate) fn has_required(&self) -> bool {
        !self.required.is_empty()
    }

    pub(super) fn repels(&self) -> bool {
        self.required.iter().any(|rule| !rule.is_near)
    }

    pub(crate) fn has_preferred(&self) -> bool {
        !self.preferred.is_empty()
    }

    /// Returns whether each placement of the service changes the rules for the next.
    pub(super) fn separates_replicas(&self) -> bool {
        self.required.iter().any(|rule| rule.is_own)
    }

    /// Records a new task of the service itself.
    pub(crate) fn add_replica(&mut self, node: &Node) {
        for rule in self.required.iter_mut().filter(|rule| rule.is_own) {
            rule.domains.insert(rule.domain(node).to_owned());
        }
    }

    /// Returns the index of the first required rule that the node breaks.
    pub(super) fn first_unmet(&self, node: &Node) -> Option<usize> {
        self.required.iter().position(|rule| !rule.is_met(node))
    }

    /// Returns the number of preferred rules that the node breaks.
    pub(crate) fn penalty(&self, node: &Node) -> usize {
        self.preferred.iter().filter(|rule| !rule.is_met(node)).count()
    }

    /// Describes the required rule with this index.
    pub(super) fn describe(&self, index: usize) -> String {
        self.required.get(index).map(Rule::describe).unwrap_or_default()
    }

    /// Describes the first required rule that the node breaks, even if the `companions` go there too.
    pub(super) fn describe_first_unmet(&self, node: &Node, companions: &[&Service]) -> Option<String> {
        let follows = |rule: &Rule| rule.is_near && companions.iter().any(|it| it.spec.name == rule.other);
        let unmet = self
            .required
            .iter()
            .find(|rule| !rule.is_met(node) && !follows(rule));
        unmet.map(Rule::describe)
    }

    /// Describes the first required rule about another service that a task on this node breaks.
    pub(crate) fn describe_broken(&self, node: &Node) -> Option<String> {
        self.required
            .iter()
            .find(|rule| !rule.is_own && !rule.is_met(node))
            .map(Rule::describe)
    }

    /// Describes the rules about other services that a task on this node breaks.
    pub(crate) fn describe_unmet(&self, node: &Node) -> Vec<String> {
        let rules = self.required.iter().chain(&self.preferred);
        rules
            .filter(|rule| !rule.is_own && !rule.is_met(node))
            .map(Rule::describe)
            .collect()
    }
}

impl Rule {
    fn domain<'a>(&self, node: &'a Node) -> &'a str {
        domain(self.by.as_ref(), node)
    }

    /// Returns the task's node if the task counts. One that is leaving still repels, but no longer attracts.
    fn occupied_node<'a>(&self, view: &'a StoreView, task: &Task) -> Option<&'a Node> {
        let TaskNode::Up(node) = task_node(view, task) else {
            return None;
        };
        let stays = is_live(task) && node.spec.availability != Availability::Drain;
        (!is_stopped(view, task) && (stays || !self.is_near)).then_some(node)
    }

    fn is_met(&self, node: &Node) -> bool {
        self.domains.contains(self.domain(node)) == self.is_near
    }

    fn describe(&self) -> String {
        let relation = if self.is_near { "near" } else { "apart from" };
        let by = self
            .by
            .as_ref()
            .map(|label| format!(" by {label}"))
            .unwrap_or_default();
        let remark = if self.domains.is_empty() {
            ", which has no task"
        } else {
            ""
        };
        format!("{relation} {}{by}{remark}", self.other)
    }
}

pub(super) fn domain<'a>(by: Option<&String>, node: &'a Node) -> &'a str {
    let value = by.map(|label| label_value(node, label));
    value
        .filter(|value| !value.is_empty())
        .unwrap_or(node.id.as_str())
}

/// Returns whether another service must or should be near this one.
pub(crate) fn has_followers(view: &StoreView, service: &Service) -> bool {
    let name = &service.spec.name;
    let mut rules = view
        .services_with_affinity_to(name)
        .map(|other| &other.spec.automation.affinity);
    rules.any(|rules| rules.near.contains(name) || rules.prefer_near.contains(name))
        || !sharing::data_followers(view, service).is_empty()
}

/// Returns the node of the slot's previous task.
pub(super) fn previous_node(view: &StoreView, task: &Task) -> Option<NodeId> {
    let earlier = view
        .tasks_of_slot(&task.service, &task.slot)
        .filter(|old| !old.is_unassigned() && old.id != task.id);
    earlier.max_by_key(|old| old.sequence)?.node.clone()
}
