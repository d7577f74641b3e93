//! Tests of the choice of sources, on whole distributions and on single decisions.

use super::*;
use rand::{Rng, SeedableRng, rngs::StdRng};
use shoal_core::model::IdGen;

fn node(number: u64) -> NodeId {
    NodeId::mint(&mut IdGen::from_number(number))
}

fn task(number: u64) -> TaskId {
    TaskId::mint(&mut IdGen::from_number(number))
}

/// Returns a distribution in which node 0 has the image and sends it to nodes 1 and 2.
fn busy_origin(now: Instant) -> Distribution {
    let mut distribution = Distribution::new(now);
    for receiver in [1, 2] {
        distribution.start(&node(0), (&node(receiver), &task(receiver)), now);
    }
    distribution
}

/// Distributes an image from node 0 to all others. In each round, the transfers that `ends` selects complete.
/// Returns the number of rounds and the most copies that one node sent.
fn distribute(nodes: u64, mut ends: impl FnMut() -> bool) -> (usize, usize) {
    let now = Instant::now();
    let mut distribution = Distribution::new(now);
    let mut holders = vec![node(0)];
    distribution.add_source(&node(0));
    let mut waiting: Vec<u64> = (1..nodes).collect();
    let mut receiving: Vec<u64> = Vec::new();
    let mut sent: BTreeMap<NodeId, usize> = BTreeMap::new();
    let mut rounds = 0;
    while !waiting.is_empty() || !receiving.is_empty() {
        while let (Some(&receiver), Choice::Source(source)) =
            (waiting.last(), distribution.choose(|_| true, now))
        {
            assert!(holders.contains(&source));
            distribution.start(&source, (&node(receiver), &task(receiver)), now);
            *sent.entry(source).or_default() += 1;
            receiving.extend(waiting.pop());
        }
        assert!(!receiving.is_empty(), "nodes wait although nothing is being sent");
        for receiver in receiving.extract_if(.., |_| ends()) {
            distribution.complete(&node(receiver), now);
            holders.push(node(receiver));
        }
        rounds += 1;
    }
    (rounds, sent.into_values().max().unwrap())
}

#[test]
fn rounds_grow_with_the_logarithm_of_the_cluster_size() {
    for (nodes, rounds) in [(3, 1), (20, 4), (500, 8)] {
        assert_eq!(distribute(nodes, || true), (rounds, 2), "{nodes} nodes");
    }
}

#[test]
fn no_node_sends_more_than_two_copies_in_any_order_of_completion() {
    for seed in 0..50 {
        let mut random = StdRng::seed_from_u64(seed);
        let (_, most) = distribute(20, || random.random_bool(0.3));
        assert_eq!(most, 2, "seed {seed}");
    }
}

#[test]
fn receiver_waits_for_a_replacement_of_a_failed_source() {
    let now = Instant::now();
    let mut distribution = busy_origin(now);
    let except_origin = |other: &NodeId| *other != node(0);
    assert_eq!(distribution.choose(except_origin, now), Choice::Wait);
    distribution.complete(&node(1), now);
    assert_eq!(distribution.choose(except_origin, now), Choice::Source(node(1)));
    distribution.remove(&node(1));
    distribution.remove(&node(2));
    assert_eq!(distribution.choose(except_origin, now), Choice::NoSource);
}

#[test]
fn source_is_used_again_if_its_receivers_are_gone_or_unusable() {
    let now = Instant::now();
    let mut distribution = busy_origin(now);
    let only_origin = |other: &NodeId| *other == node(0);
    assert_eq!(distribution.choose(only_origin, now), Choice::Source(node(0)));
    distribution.expire(|waiting| *waiting == task(1), now);
    assert_eq!(distribution.choose(|_| true, now), Choice::Wait);
    distribution.expire(|_| false, now);
    assert_eq!(distribution.choose(|_| true, now), Choice::Source(node(0)));
}

#[test]
fn slow_receivers_delay_others_for_a_bounded_time() {
    let start = Instant::now();
    let mut distribution = busy_origin(start);
    assert_eq!(
        distribution.choose(|_| true, start + STALL_TIMEOUT / 2),
        Choice::Wait
    );
    let stalled = start + STALL_TIMEOUT;
    assert_eq!(distribution.choose(|_| true, stalled), Choice::Source(node(0)));
    distribution.start(&node(0), (&node(3), &task(3)), stalled);
    let at_limit = distribution.choose(|_| true, stalled + STALL_TIMEOUT);
    assert_eq!(at_limit, Choice::Wait, "the source sends three copies");
    let late = start + TRANSFER_TIMEOUT;
    distribution.expire(|_| true, late);
    assert_eq!(distribution.choose(|_| true, late), Choice::Source(node(0)));
}
