//! Ranks eligible nodes: fewest tasks of the service first, then fewest tasks overall.
//!
//! With spread preferences, nodes are grouped into a tree by label value, and at each level the branch with
//! the fewest tasks of the service is taken. Without preferences, the sorted indexes of `NodeTable` are
//! walked, so placing one task need not visit the whole cluster. Nodes on which the revision keeps failing
//! come last. Preferred affinity rules take precedence over spreading.

use super::{
    Rejections, Requirements, filter,
    table::{HostRank, NodeInfo, NodeTable},
};
use crate::model::{Node, NodeId, Preference};
use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
};

/// Sort key, lowest first: repeated failures, tasks of the service, total tasks, node id.
type Rank = (u32, u32, u32, NodeId);

/// Selects nodes for the tasks of one group, one at a time.
#[derive(Debug)]
pub(super) struct NodeSelector {
    walk: Walk,
    /// One spread tree for each number of unmet preferred rules.
    ranked: BTreeMap<usize, Branch>,
    failing: BTreeSet<Rank>,
    rejections: Rejections,
}

/// A cursor into the sorted indexes of `NodeTable`. Each node before the cursor was either rejected, or
/// received a task and therefore now sorts later.
#[derive(Debug)]
enum Walk {
    /// Nodes without a task of the service, by load.
    Fresh(Option<(u32, NodeId)>),
    /// Nodes that already have tasks of the service.
    Hosts(Option<HostRank>),
    Done,
}

/// A level of the spread tree: one child per label value, with the nodes at the leaves.
#[derive(Debug, Default)]
struct Branch {
    /// Number of the service's tasks on all nodes ever added to this branch.
    tasks: u32,
    /// Number of nodes currently in this branch.
    size: usize,
    children: BTreeMap<String, Branch>,
    nodes: BTreeSet<Rank>,
}

impl NodeSelector {
    pub(super) fn new(table: &NodeTable, requirements: &Requirements) -> Self {
        let mut selector = Self {
            walk: Walk::Fresh(None),
            ranked: BTreeMap::new(),
            failing: BTreeSet::new(),
            rejections: Rejections::default(),
        };
        if !requirements.preferences.is_empty() || requirements.affinity.has_preferred() {
            selector.walk = Walk::Done;
            for (_, id) in table.by_load() {
                selector.add(table, id, requirements, None);
            }
        }
        selector
    }

    /// Returns the best eligible node. The caller places the task and then calls `placed`.
    pub(super) fn next(&mut self, table: &NodeTable, requirements: &Requirements) -> Option<NodeId> {
        if let Some(node) = self.next_fresh(table, requirements) {
            return Some(node);
        }
        if let Some(node) = self.next_host(table, requirements) {
            return Some(node);
        }
        while let Some((_, _, _, id)) = self.ranked.values_mut().find_map(Branch::pop) {
            if self.passes(table, &id, requirements) {
                return Some(id);
            }
        }
        while let Some((_, _, _, id)) = self.failing.pop_first() {
            if self.passes(table, &id, requirements) {
                return Some(id);
            }
        }
        None
    }

    /// Reinserts a node that received a task, with its new rank. While the indexes are still being walked,
    /// this is unnecessary: the cursor reaches the node again.
    pub(super) fn placed(&mut self, table: &NodeTable, id: &NodeId, requirements: &Requirements) {
        if matches!(self.walk, Walk::Done) {
            self.add(table, id, requirements, Some(1));
        }
    }

    /// Returns the reasons why no node is left.
    pub(super) fn rejections(&self, table: &NodeTable) -> Rejections {
        let mut rejections = self.rejections.clone();
        rejections.add_unschedulable(table.len() - table.by_load().len());
        rejections
    }

    fn passes(&mut self, table: &NodeTable, id: &NodeId, requirements: &Requirements) -> bool {
        let Some(entry) = table.get(id) else {
            return false;
        };
        match filter::check(entry, requirements) {
            Ok(()) => true,
            Err(filter) => {
                // Free resources only shrink while a group is scheduled, so a rejected node stays rejected.
                self.rejections.add(filter, &entry.node);
                false
            }
        }
    }

    /// Adds a node to the ranking. The task count of its branch grows by `more` or, if that is `None`, by the
    /// number of the service's tasks on the node.
    fn add(&mut self, table: &NodeTable, id: &NodeId, requirements: &Requirements, more: Option<u32>) {
        let Some(entry) = table.get(id).filter(|entry| entry.is_schedulable()) else {
            return;
        };
        let failures = entry.repeated_failures(&requirements.key);
        let rank = (
            failures,
            entry.tasks_of(&requirements.key.service),
            entry.load(),
            id.clone(),
        );
        if failures > 0 {
            self.failing.insert(rank);
        } else {
            let path: Vec<_> = requirements
                .preferences
                .iter()
                .map(|Preference::Spread(label)| label_value(&entry.node, label))
                .collect();
            let more = more.unwrap_or(rank.1);
            self.ranked
                .entry(requirements.affinity.penalty(&entry.node))
                .or_default()
                .insert(&path, rank, more);
        }
    }

    fn next_fresh(&mut self, table: &NodeTable, requirements: &Requirements) -> Option<NodeId> {
        let Walk::Fresh(last) = &self.walk else {
            return None;
        };
        let hosts = table.hosts(&requirements.key.service).map_or(0, BTreeSet::len);
        let all_host = hosts >= table.by_load().len();
        for (load, id) in after(table.by_load(), last.as_ref()).take(if all_host { 0 } else { usize::MAX }) {
            let fresh = |entry: &NodeInfo| entry.tasks_of(&requirements.key.service) == 0;
            if table.get(id).is_some_and(fresh) && self.may_take(table, id, requirements) {
                self.walk = Walk::Fresh(Some((*load, id.clone())));
                return Some(id.clone());
            }
        }
        self.walk = Walk::Hosts(None);
        None
    }

    fn next_host(&mut self, table: &NodeTable, requirements: &Requirements) -> Option<NodeId> {
        let Walk::Hosts(last) = &self.walk else {
            return None;
        };
        if let Some(hosts) = table.hosts(&requirements.key.service) {
            for host in after(hosts, last.as_ref()) {
                if self.may_take(table, &host.2, requirements) {
                    self.walk = Walk::Hosts(Some(host.clone()));
                    return Some(host.2.clone());
                }
            }
        }
        self.walk = Walk::Done;
        None
    }

    /// Returns whether the node is eligible now. A node on which the revision keeps failing is deferred.
    fn may_take(&mut self, table: &NodeTable, id: &NodeId, requirements: &Requirements) -> bool {
        if table
            .get(id)
            .is_some_and(|entry| entry.repeated_failures(&requirements.key) > 0)
        {
            self.add(table, id, requirements, None);
            return false;
        }
        self.passes(table, id, requirements)
    }
}

fn after<'a, T: Ord + Clone>(
    order: &'a BTreeSet<T>,
    last: Option<&T>,
) -> impl Iterator<Item = &'a T> + use<'a, T> {
    let start = last.map_or(Bound::Unbounded, |last| Bound::Excluded(last.clone()));
    order.range((start, Bound::Unbounded))
}

impl Branch {
    /// Adds a node under the label values in `path`, and adds `more` to the task count of every branch on the
    /// way.
    fn insert(&mut self, path: &[&str], rank: Rank, more: u32) {
        self.tasks += more;
        self.size += 1;
        match path.split_first() {
            Some((value, rest)) => {
                let child = self.children.entry((*value).to_owned()).or_default();
                child.insert(rest, rank, more);
            }
            None => {
                self.nodes.insert(rank);
            }
        }
    }

    /// Removes the best node from the branch with the fewest tasks. The node's tasks stay counted, whether or
    /// not it can take another.
    fn pop(&mut self) -> Option<Rank> {
        let rank = match self.nodes.pop_first() {
            Some(rank) => rank,
            None => self
                .children
                .iter_mut()
                .filter(|(_, child)| child.size > 0)
                .min_by_key(|(value, child)| (child.tasks, *value))
                .and_then(|(_, child)| child.pop())?,
        };
        self.size -= 1;
        Some(rank)
    }
}

/// Returns the value of a label such as `node.labels.zone`, which is empty if the node lacks it.
pub(crate) fn label_value<'a>(node: &'a Node, label: &str) -> &'a str {
    let labels = if let Some(name) = label.strip_prefix("node.labels.") {
        node.spec.labels.get(name)
    } else {
        label
            .strip_prefix("engine.labels.")
            .and_then(|name| node.description.as_ref()?.engine_labels.get(name))
    };
    labels.map_or("", String::as_str)
}
