//! Tests that a slow member causes no election, and that a lost one is still replaced quickly.

use super::lab::Lab;
use shoal_machine::Input;

/// Three seconds: three of the longest election timeouts.
const STALL_TICKS: u32 = 60;

/// Two of the longest election timeouts, which allows for a split vote.
const ELECTION_TICKS: u32 = 40;

/// Ticks once, and answers every probe by a running member with success.
fn tick_with_live_hosts(lab: &mut Lab) {
    lab.tick(1);
    for prober in (1..=3)
        .filter(|member| !lab.paused.contains(member))
        .collect::<Vec<_>>()
    {
        for member in lab.machine(prober).silent_members(lab.now()).into_keys() {
            lab.input(prober, Input::HostAlive { member });
        }
    }
}

fn ticks_until_new_term(lab: &mut Lab) -> u32 {
    let term = lab.machine(2).term();
    let is_replaced = |_: &u32| {
        tick_with_live_hosts(lab);
        lab.leader()
            .is_some_and(|leader| lab.machine(leader).term() > term)
    };
    (1..400).find(is_replaced).expect("no member was elected")
}

#[test]
fn stalled_members_cause_no_election() {
    for stalled in [&[1][..], &[2, 3], &[1, 2]] {
        let mut lab = Lab::with_voters(3);
        lab.tick(5);
        let term = lab.machine(1).term();
        lab.paused.extend(stalled);
        (0..STALL_TICKS).for_each(|_| tick_with_live_hosts(&mut lab));
        lab.paused.clear();
        (0..ELECTION_TICKS).for_each(|_| tick_with_live_hosts(&mut lab));
        let leadership = (lab.leader(), lab.machine(1).term());
        assert_eq!(leadership, (Some(1), term), "stalled: {stalled:?}");
    }
}

#[test]
fn frozen_leader_is_replaced_although_its_host_is_up() {
    let mut lab = Lab::with_voters(3);
    lab.tick(5);
    lab.paused.insert(1);
    let ticks = ticks_until_new_term(&mut lab);
    assert!((80..=80 + ELECTION_TICKS).contains(&ticks), "{ticks} ticks");
}

#[test]
fn followers_do_not_wait_for_a_leader_that_has_restarted() {
    let mut lab = Lab::with_voters(3);
    lab.tick(5);
    lab.kill(1);
    lab.start(1);
    let ticks = ticks_until_new_term(&mut lab);
    assert!(ticks <= STALL_TICKS, "{ticks} ticks");
}

#[test]
fn follower_probes_only_its_silent_leader() {
    let mut lab = Lab::with_voters(3);
    lab.tick(5);
    assert!((1..=3).all(|member| lab.machine(member).silent_members(lab.now()).is_empty()));
    lab.paused.extend([1, 3]);
    lab.tick(5);
    let silent = lab.machine(2).silent_members(lab.now());
    assert_eq!(silent.into_keys().collect::<Vec<_>>(), [1]);
}

#[test]
fn a_long_heartbeat_period_lengthens_the_election_timeout() {
    let mut lab = Lab::with_voters(3);
    let cluster = lab.machine(1).view().cluster().unwrap().clone();
    let version = cluster.meta.version;
    let mut spec = cluster.spec.clone();
    spec.heartbeat_period *= 5;
    lab.write(1, shoal_core::request::Request::UpdateCluster { version, spec })
        .unwrap();
    lab.tick(20);
    lab.kill(1);
    let ticks = lab.until("a new leader", |lab| lab.leader().is_some());
    assert!(
        (ELECTION_TICKS..=5 * ELECTION_TICKS).contains(&ticks),
        "{ticks} ticks"
    );
}

#[test]
fn a_leader_that_keeps_lagging_hands_over() {
    let mut lab = Lab::with_voters(3);
    for reports in 1..=12 {
        lab.input(1, Input::Lagging);
        lab.tick(15);
        assert_eq!(lab.leader() == Some(1), reports < 8, "after {reports} reports");
    }
    assert!(lab.leader().is_some());
}

#[test]
fn a_lagging_leader_hands_over_only_to_a_member_that_does_not_lag() {
    for (lagging, leader, elections) in [(&[1, 2, 3][..], 1, 0), (&[1, 2], 3, 1), (&[1, 3], 2, 1)] {
        let mut lab = Lab::with_voters(3);
        let term = lab.machine(1).term();
        for round in 0..30 {
            // The followers lag less than the leader.
            for member in lagging.iter().filter(|member| **member == 1 || round % 2 == 0) {
                lab.input(*member, Input::Lagging);
            }
            lab.tick(15);
        }
        assert_eq!(lab.leader(), Some(leader), "{lagging:?}");
        assert_eq!(lab.machine(leader).term() - term, elections, "{lagging:?}");
    }
}
