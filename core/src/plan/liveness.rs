//! Node failure detection: an in-memory table on the leader, refreshed by heartbeats and never replicated.
//!
//! A node that misses three heartbeats is down. A new leader, or one whose own loop stalled, resets all
//! expiries with a grace period. If too many nodes miss their heartbeats together, the leader or the network
//! is more likely at fault. Those nodes are then only marked "silent" and keep their tasks; they are declared
//! down after an eviction pause. The planner stores the resulting node states.

use crate::{
    model::{NodeId, Timestamp},
    store::StoreView,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// Number of missed heartbeats after which a node is down, as in Swarm.
pub const MAX_MISSED_HEARTBEATS: u32 = 3;

/// Heartbeat periods that a node has to reach a new leader, allowing for the election and for reconnecting.
pub const GRACE_PERIODS: u32 = 2 * MAX_MISSED_HEARTBEATS;

/// How long evictions pause when many nodes go silent together.
pub const EVICTION_PAUSE: Duration = Duration::from_secs(60);

/// Heartbeat periods to keep waiting for the remaining silent nodes once most are back. When a manager fails,
/// its workers are silent until they have connected to another one.
const STRAGGLER_PERIODS: u32 = 2;

/// The heartbeat period grows with the cluster in steps. A worker answers a new period with a heartbeat, so a period
/// that changed with every joining node would make all workers send heartbeats without pause.
const PERIOD_STEP_MILLIS: u64 = 250;

/// Returns how many of `total` nodes may go silent together without pausing evictions: about a third. From
/// five nodes on it is at least two, because the leader's host often does not fail alone.
fn max_down_together(total: usize) -> usize {
    match total {
        0 | 1 => 0,
        2..=4 => 1,
        _ => (total / 3).max(2),
    }
}

/// Returns the heartbeat period for a cluster of this size, so that the leader receives at most 1,000
/// heartbeats per second.
pub fn period(configured: Duration, nodes: usize) -> Duration {
    let millis = u64::from(u32::try_from(nodes).unwrap_or(u32::MAX));
    if Duration::from_millis(millis) <= configured {
        return configured;
    }
    Duration::from_millis(millis.next_multiple_of(PERIOD_STEP_MILLIS))
}

/// Returns the heartbeat period for the cluster's settings and current size.
pub(crate) fn heartbeat_period(view: &StoreView) -> Duration {
    let configured = view
        .cluster()
        .map_or(Duration::from_secs(1), |cluster| cluster.spec.heartbeat_period);
    period(configured, view.node_count())
}

/// The heartbeat expiry of each node that is considered alive.
#[derive(Debug, Default)]
pub struct Liveness {
    expiries: BTreeMap<NodeId, Timestamp>,
    by_expiry: BTreeSet<(Timestamp, NodeId)>,
    paused_since: Option<Timestamp>,
    /// During an eviction pause, when the number of silent nodes fell back to `max_down_together` or fewer.
    few_since: Option<Timestamp>,
    /// During a pause, when to check next whether nodes have come back.
    recheck_at: Option<Timestamp>,
    /// End of the grace period. No node expires earlier.
    grace_until: Timestamp,
    /// Overdue nodes that were already reported as silent.
    silent: BTreeSet<NodeId>,
    /// The original expiries of the nodes that were postponed since their last heartbeat.
    postponed: BTreeMap<NodeId, Timestamp>,
}

/// The state changes to store for overdue nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LivenessVerdicts {
    pub down: Vec<NodeId>,
    /// Overdue nodes that keep their tasks because evictions are paused.
    pub silent: Vec<NodeId>,
    /// The number of silent nodes and of all nodes, if evictions are paused.
    pub paused: Option<(usize, usize)>,
}

impl Liveness {
    /// Resets every expiry to the end of a new grace period.
    pub fn restart(&mut self, nodes: impl Iterator<Item = NodeId>, now: Timestamp, period: Duration) {
        *self = Self::default();
        self.grace_until = now.after(period * GRACE_PERIODS);
        for node in nodes {
            self.expire_at(node, self.grace_until);
        }
    }

    /// Recovers after a plan with node state changes may have been dropped. Nodes in `nodes` that are no
    /// longer tracked are tracked again and expire when the grace period ends. Silent nodes are reported
    /// again.
    pub fn requeue(&mut self, nodes: impl Iterator<Item = NodeId>, now: Timestamp) {
        self.silent.clear();
        for node in nodes {
            if !self.expiries.contains_key(&node) {
                self.expire_at(node, now.max(self.grace_until));
            }
        }
    }

    /// Records a heartbeat.
    pub fn heartbeat(&mut self, node: &NodeId, now: Timestamp, period: Duration) {
        self.silent.remove(node);
        self.expire_at(node.clone(), now.after(period * MAX_MISSED_HEARTBEATS));
    }

    /// Replaces the grace period of a tracked node with the rest of its heartbeats, after this much silence.
    pub fn heard_before(&mut self, node: &NodeId, now: Timestamp, silence: Duration, period: Duration) {
        if self.expiries.contains_key(node) {
            let rest = (period * MAX_MISSED_HEARTBEATS).saturating_sub(silence);
            self.expire_at(node.clone(), now.after(rest));
        }
    }

    /// Ensures that a tracked node has at least the rest of its heartbeats, after this much silence.
    pub fn postpone(&mut self, node: &NodeId, now: Timestamp, silence: Duration, period: Duration) {
        let rest = (period * MAX_MISSED_HEARTBEATS).saturating_sub(silence);
        if let Some(&expiry) = self.expiries.get(node)
            && !rest.is_zero()
            && expiry < now.after(rest)
        {
            let original = self.postponed.get(node).copied().unwrap_or(expiry);
            self.expire_at(node.clone(), now.after(rest));
            self.postponed.insert(node.clone(), original);
        }
    }

    /// Stops tracking a node that is known to be down or removed.
    pub fn forget(&mut self, node: &NodeId) {
        self.silent.remove(node);
        self.postponed.remove(node);
        if let Some(at) = self.expiries.remove(node) {
            self.by_expiry.remove(&(at, node.clone()));
        }
    }

    fn expire_at(&mut self, node: NodeId, at: Timestamp) {
        self.postponed.remove(&node);
        if let Some(old) = self.expiries.insert(node.clone(), at) {
            self.by_expiry.remove(&(old, node.clone()));
        }
        self.by_expiry.insert((at, node));
    }

    /// Returns the verdicts on overdue nodes, and stops tracking those declared down.
    pub fn evaluate(&mut self, now: Timestamp, period: Duration) -> LivenessVerdicts {
        let overdue = self.expiring_by(now);
        if overdue.is_empty() {
            self.resume_evictions();
            return LivenessVerdicts::default();
        }
        // Also count nodes that expire within the next period: nodes that went silent together expire up to
        // one period apart.
        let late = self.count_late(now.after(period));
        let total = self.expiries.len();
        // True for the only node of a cluster too, since no other node could take over its tasks.
        let together = late > max_down_together(total);
        if together || self.paused_since.is_some() {
            let since = *self.paused_since.get_or_insert(now);
            let few = if together { None } else { self.few_since };
            self.few_since = (!together).then(|| few.unwrap_or(now));
            let most_are_back = few.is_some_and(|few| few.after(period * STRAGGLER_PERIODS) <= now);
            if now < since.after(EVICTION_PAUSE) && !most_are_back {
                self.recheck_at = Some(now.after(period));
                let silent: Vec<_> = overdue
                    .into_iter()
                    .filter(|node| self.silent.insert(node.clone()))
                    .collect();
                return LivenessVerdicts {
                    down: Vec::new(),
                    silent,
                    paused: Some((late, total)),
                };
            }
            self.resume_evictions();
        }
        for node in &overdue {
            self.forget(node);
        }
        LivenessVerdicts {
            down: overdue,
            ..LivenessVerdicts::default()
        }
    }

    /// Counts the nodes that expire by this time, or would have without a postponement. Otherwise one large outage could pass for
    /// two small ones.
    fn count_late(&self, at: Timestamp) -> usize {
        let postponed = self.postponed.iter().filter(|(_, original)| **original <= at);
        let mut late = BTreeSet::from_iter(self.expiring_by(at));
        late.extend(postponed.map(|(node, _)| node.clone()));
        late.len()
    }

    /// Ends the eviction pause.
    fn resume_evictions(&mut self) {
        self.paused_since = None;
        self.few_since = None;
        self.recheck_at = None;
    }

    /// Returns the nodes that expire by this time.
    pub(crate) fn expiring_by(&self, at: Timestamp) -> Vec<NodeId> {
        self.by_expiry
            .iter()
            .take_while(|(expiry, _)| *expiry <= at)
            .map(|(_, node)| node.clone())
            .collect()
    }

    /// Returns when the current eviction pause began.
    pub fn paused_since(&self) -> Option<Timestamp> {
        self.paused_since
    }

    /// Returns when `evaluate` must be called next, even if no heartbeat arrives.
    pub fn next_deadline(&self) -> Option<Timestamp> {
        let next = self
            .by_expiry
            .iter()
            .find(|(_, node)| !self.silent.contains(node));
        let next = next.map(|(at, _)| *at);
        let end = self.paused_since.map(|since| since.after(EVICTION_PAUSE));
        [next, end, self.recheck_at].into_iter().flatten().min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::IdGen;

    const PERIOD: Duration = Duration::from_secs(1);

    fn at(seconds: u64) -> Timestamp {
        Timestamp(seconds * 1_000_000_000)
    }

    fn cluster(count: usize) -> (Liveness, Vec<NodeId>) {
        let mut ids = IdGen::from_number(1);
        let nodes: BTreeSet<_> = (0..count).map(|_| NodeId::mint(&mut ids)).collect();
        let nodes: Vec<_> = nodes.into_iter().collect();
        let mut liveness = Liveness::default();
        liveness.restart(nodes.iter().cloned(), at(0), PERIOD);
        (liveness, nodes)
    }

    fn send_heartbeats(liveness: &mut Liveness, nodes: &[NodeId], from: u64, to: u64) {
        for second in from..=to {
            for node in nodes {
                liveness.heartbeat(node, at(second), PERIOD);
            }
        }
    }

    #[test]
    fn a_postponed_node_counts_among_the_silent_ones_until_its_next_heartbeat() {
        for has_returned in [false, true] {
            let (mut liveness, nodes) = cluster(6);
            send_heartbeats(&mut liveness, &nodes, 1, 1);
            send_heartbeats(&mut liveness, &nodes[3..], 2, 4);
            for second in 2..=4 {
                liveness.postpone(&nodes[2], at(second), Duration::ZERO, PERIOD);
            }
            if has_returned {
                liveness.heartbeat(&nodes[2], at(4), PERIOD);
            }
            let verdicts = liveness.evaluate(at(4), PERIOD);
            let expected = if has_returned { (2, 0) } else { (0, 2) };
            assert_eq!((verdicts.down.len(), verdicts.silent.len()), expected);
        }
    }

    #[test]
    fn down_after_three_missed_heartbeats() {
        let (mut liveness, nodes) = cluster(6);
        send_heartbeats(&mut liveness, &nodes, 1, 1);
        send_heartbeats(&mut liveness, &nodes[1..], 2, 4);
        assert_eq!(liveness.next_deadline(), Some(at(4)));
        assert_eq!(liveness.evaluate(at(3), PERIOD), LivenessVerdicts::default());
        assert_eq!(liveness.evaluate(at(4), PERIOD).down, vec![nodes[0].clone()]);
        assert_eq!(liveness.evaluate(at(5), PERIOD), LivenessVerdicts::default());
    }

    #[test]
    fn new_leader_grants_grace_period() {
        let (mut liveness, nodes) = cluster(2);
        send_heartbeats(&mut liveness, &nodes[1..], 1, 6);
        assert_eq!(liveness.evaluate(at(5), PERIOD), LivenessVerdicts::default());
        assert_eq!(liveness.evaluate(at(6), PERIOD).down, nodes[..1].to_vec());
    }

    #[test]
    fn only_node_is_down_only_after_pause() {
        let (mut liveness, nodes) = cluster(1);
        assert_eq!(liveness.evaluate(at(6), PERIOD).silent, nodes);
        assert_eq!(
            liveness.evaluate(at(65), PERIOD),
            LivenessVerdicts {
                paused: Some((1, 1)),
                ..LivenessVerdicts::default()
            }
        );
        assert_eq!(liveness.evaluate(at(66), PERIOD).down, nodes);
    }

    #[test]
    fn discarded_verdict_respects_grace_period() {
        let (mut liveness, nodes) = cluster(6);
        send_heartbeats(&mut liveness, &nodes[1..], 1, 6);
        assert_eq!(liveness.evaluate(at(6), PERIOD).down, nodes[..1].to_vec());
        // The leader detects that its loop stalled, and the plan that marks node 0 down is dropped.
        liveness.restart(nodes[1..].iter().cloned(), at(20), PERIOD);
        liveness.requeue(nodes.iter().cloned(), at(20));
        send_heartbeats(&mut liveness, &nodes[1..], 20, 26);
        assert_eq!(liveness.evaluate(at(25), PERIOD), LivenessVerdicts::default());
        assert_eq!(liveness.evaluate(at(26), PERIOD).down, nodes[..1].to_vec());
        liveness.requeue(nodes.iter().cloned(), at(27));
        assert_eq!(liveness.evaluate(at(27), PERIOD).down, nodes[..1].to_vec());
    }

    #[test]
    fn mass_silence_pauses_evictions() {
        let (mut liveness, nodes) = cluster(6);
        send_heartbeats(&mut liveness, &nodes, 1, 1);
        send_heartbeats(&mut liveness, &nodes[3..], 2, 4);
        let verdicts = liveness.evaluate(at(4), PERIOD);
        assert_eq!(verdicts.silent, nodes[..3].to_vec());
        assert_eq!((verdicts.down.len(), verdicts.paused), (0, Some((3, 6))));
        send_heartbeats(&mut liveness, &nodes[3..], 5, 63);
        assert!(
            liveness.evaluate(at(63), PERIOD).silent.is_empty(),
            "reported only once"
        );
        send_heartbeats(&mut liveness, &nodes[3..], 64, 64);
        assert_eq!(liveness.evaluate(at(64), PERIOD).down, nodes[..3].to_vec());
        assert_eq!(liveness.paused_since(), None);
    }

    #[test]
    fn straggler_is_down_once_others_return() {
        let (mut liveness, nodes) = cluster(6);
        send_heartbeats(&mut liveness, &nodes, 1, 1);
        send_heartbeats(&mut liveness, &nodes[3..], 2, 4);
        assert_eq!(liveness.evaluate(at(4), PERIOD).silent, nodes[..3].to_vec());
        assert_eq!(liveness.next_deadline(), Some(at(5)));
        // Nodes 1 and 2 return, as workers do after the manager on node 0 has failed. Node 0 stays silent.
        send_heartbeats(&mut liveness, &nodes[1..], 5, 7);
        for second in 5..7 {
            assert_eq!(liveness.evaluate(at(second), PERIOD).down, []);
            assert_eq!(liveness.next_deadline(), Some(at(second + 1)));
        }
        assert_eq!(liveness.evaluate(at(7), PERIOD).down, nodes[..1].to_vec());
        assert_eq!(liveness.paused_since(), None);
    }

    #[test]
    fn one_of_two_nodes_is_down_without_pause() {
        let (mut liveness, nodes) = cluster(2);
        send_heartbeats(&mut liveness, &nodes, 1, 1);
        send_heartbeats(&mut liveness, &nodes[1..], 2, 4);
        assert_eq!(liveness.evaluate(at(4), PERIOD).down, nodes[..1].to_vec());
    }

    #[test]
    fn pause_threshold_depends_on_cluster_size() {
        for (count, dead, paused) in [
            (3, 1, false),
            (3, 2, true),
            (4, 2, true),
            (5, 2, false),
            (5, 3, true),
        ] {
            let (mut liveness, nodes) = cluster(count);
            send_heartbeats(&mut liveness, &nodes[dead..], 1, 6);
            let verdicts = liveness.evaluate(at(6), PERIOD);
            assert_eq!(verdicts.paused.is_some(), paused, "{dead} of {count}");
            assert_eq!(
                verdicts.down.len(),
                if paused { 0 } else { dead },
                "{dead} of {count}"
            );
        }
    }

    #[test]
    fn the_period_grows_with_the_cluster() {
        assert_eq!(period(PERIOD, 10), PERIOD);
        assert_eq!(period(PERIOD, 5000), Duration::from_secs(5));
        let periods: BTreeSet<_> = (1..=3000).map(|nodes| period(PERIOD, nodes)).collect();
        assert_eq!(periods.len(), 9, "the period must not change with every node");
    }
}
