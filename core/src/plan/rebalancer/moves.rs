//! Finds the fewest moves that even out a service's replicas.
//!
//! Nodes are grouped by the service's spread preferences, and each node is a group at the last level. A replica
//! moves between sibling groups whose counts differ by at least two. That lowers the imbalance at their level and
//! leaves the levels above unchanged, so the moves end.

use crate::{
    model::{Node, NodeId, Preference, ReplicaMove, Service, Slot, TaskState, Timestamp},
    plan::{
        orchestrator::tasks::is_live,
        scheduler::{Requirements, affinity::has_followers, label_value, table::NodeTable},
    },
    store::StoreView,
};
use std::{cmp::Reverse, collections::BTreeMap, time::Duration};

/// Yields each move with the ID of its destination.
pub(super) struct Moves<'a> {
    view: &'a StoreView,
    now: Timestamp,
    requirements: Requirements,
    /// Contains only the nodes that were considered as destinations.
    table: NodeTable,
    hosts: Vec<Host<'a>>,
    /// The number of replicas in each group.
    counts: Vec<usize>,
    /// The number of replicas that stay on a node, because other services are near them.
    kept_per_node: usize,
}

struct Host<'a> {
    node: &'a Node,
    /// The node's group at each level, as an index into `counts`.
    groups: Vec<usize>,
    /// The numbers of the replicas that have not been moved.
    replicas: Vec<u32>,
    /// The number of preferred affinity rules that the node breaks.
    penalty: usize,
    may_receive: bool,
}

impl<'a> Moves<'a> {
    /// Prepares the search. A destination must have been ready for `min_uptime`.
    pub(super) fn new(
        view: &'a StoreView,
        service: &Service,
        now: Timestamp,
        min_uptime: Duration,
    ) -> Option<Self> {
        let requirements = Requirements::of(view, view.revision(&service.revision_key())?);
        let mut replicas: BTreeMap<&NodeId, Vec<u32>> = BTreeMap::new();
        for task in view.tasks_of_service(&service.id) {
            if let (Some(node), Slot::Replica(number)) = (&task.node, &task.slot)
                && is_live(task)
                && task.status.state == TaskState::Running
                && !task.slot.is_canary()
            {
                replicas.entry(node).or_default().push(*number);
            }
        }
        let mut hosts = Vec::new();
        let mut counts = Vec::new();
        let mut indexes = BTreeMap::new();
        for node in view.nodes() {
            let mut replicas = replicas.remove(&node.id).unwrap_or_default();
            let mut groups = Vec::new();
            let values = requirements
                .preferences
                .iter()
                .map(|Preference::Spread(label)| label_value(node, label));
            for value in values.chain([node.id.as_str()]) {
                let group = *indexes
                    .entry((groups.last().copied(), value))
                    .or_insert(counts.len());
                counts.resize(indexes.len(), 0);
                counts[group] += replicas.len();
                groups.push(group);
            }
            // The replicas of a paused node count for its groups, but stay.
            if !node.is_active() {
                replicas.clear();
            }
            let may_receive = node.is_active() && now.since(node.status.at) >= min_uptime;
            hosts.push(Host {
                node,
                groups,
                replicas,
                penalty: requirements.affinity.penalty(node),
                may_receive,
            });
        }
        let kept_per_node = has_followers(view, service).into();
        Some(Self {
            view,
            now,
            requirements,
            table: NodeTable::default(),
            hosts,
            counts,
            kept_per_node,
        })
    }

    /// Returns the fullest source and the emptiest destination between sibling groups of this level.
    fn find_pair(&mut self, level: usize) -> Option<(usize, usize)> {
        let parent = |host: &Host<'_>| host.groups[..level].last().copied();
        let mut order: Vec<usize> = (0..self.hosts.len()).collect();
        order.sort_by_cached_key(|index| {
            Reverse(Vec::from_iter(
                self.hosts[*index].groups[level..]
                    .iter()
                    .map(|group| self.counts[*group]),
            ))
        });
        let mut sources: BTreeMap<Option<usize>, Vec<usize>> = BTreeMap::new();
        for index in order
            .iter()
            .filter(|index| self.hosts[**index].replicas.len() > self.kept_per_node)
        {
            sources
                .entry(parent(&self.hosts[*index]))
                .or_default()
                .push(*index);
        }
        order.into_iter().rev().find_map(|to| {
            let siblings = sources.get(&parent(&self.hosts[to]))?.iter().copied();
            let mut fuller =
                siblings.take_while(|from| self.group_size(*from, level) >= self.group_size(to, level) + 2);
            let from = fuller.find(|from| self.hosts[*from].penalty >= self.hosts[to].penalty)?;
            self.accepts(to).then_some((from, to))
        })
    }

    fn group_size(&self, host: usize, level: usize) -> usize {
        self.counts[self.hosts[host].groups[level]]
    }

    fn accepts(&mut self, index: usize) -> bool {
        let host = &mut self.hosts[index];
        if host.may_receive && self.table.get(&host.node.id).is_none() {
            self.table.refresh(self.view, &host.node.id, self.now);
        }
        host.may_receive = host.may_receive && self.table.accepts(&host.node.id, &self.requirements);
        host.may_receive
    }

    fn describe(&self, host: usize, level: usize) -> String {
        let node = self.hosts[host].node;
        let count = self.group_size(host, level);
        match self.requirements.preferences.get(level) {
            Some(Preference::Spread(label)) => format!("{count} in {label}={:.64}", label_value(node, label)),
            None => format!("{count} on {}", node.name()),
        }
    }
}

impl Iterator for Moves<'_> {
    type Item = (NodeId, ReplicaMove);

    fn next(&mut self) -> Option<Self::Item> {
        let mut levels = 0..=self.requirements.preferences.len();
        let (level, (from, to)) = levels.find_map(|level| Some((level, self.find_pair(level)?)))?;
        let destination = self.hosts[to].node;
        let step = ReplicaMove {
            reason: format!(
                "replicas: {}, {}",
                self.describe(from, level),
                self.describe(to, level)
            ),
            replica: self.hosts[from].replicas.pop()?,
            from: self.hosts[from].node.name().to_owned(),
            to: destination.name().to_owned(),
        };
        for (old, new) in self.hosts[from].groups.iter().zip(&self.hosts[to].groups) {
            self.counts[*old] -= 1;
            self.counts[*new] += 1;
        }
        self.table.place(&destination.id, &self.requirements);
        self.requirements.affinity.add_replica(destination);
        Some((destination.id.clone(), step))
    }
}
