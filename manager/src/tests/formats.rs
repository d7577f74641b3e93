//! Tests that the leader keeps the previous release's entry format until the upgrade is finalised.

use super::lab::Lab;
use shoal_core::{
    model::{ManagerStatus, NodeDescription, NodeId, NodeState},
    plan::upgrade::FINALIZE_AFTER,
    request::Request,
    store::{ENTRY_VERSION, format::PREVIOUS_RELEASE},
};
use shoal_machine::{Input, MemberChange, ProposeError};
use std::time::Duration;

const HOUR: Duration = Duration::from_secs(3600);

/// Returns a cluster in an old format whose followers support these versions, and its leader.
fn upgraded(followers: [u32; 2]) -> (Lab, u64) {
    let mut lab = Lab::bootstrapped_with_three();
    let leader = lab.leader().unwrap();
    let mut versions = followers.to_vec();
    versions.insert(usize::try_from(leader - 1).unwrap(), ENTRY_VERSION);
    // The bootstrap has created the node of member 1.
    let first = lab.machine(leader).view().nodes().next().unwrap().clone();
    let manager = ManagerStatus {
        entry_version: versions[0],
        ..first.manager.clone().unwrap()
    };
    let node = first.id.clone();
    let key_digest = [0; 32];
    lab.write(
        leader,
        Request::Announce {
            node,
            manager,
            key_digest,
        },
    )
    .unwrap();
    lab.announce(leader, 2, versions[1]);
    lab.announce(leader, 3, versions[2]);
    lab.fill(leader, 1);
    (lab, leader)
}

fn report(lab: &mut Lab, leader: u64, node: &NodeId, model_version: u32) {
    let description = Box::new(NodeDescription {
        hostname: node.to_string(),
        model_version,
        ..NodeDescription::default()
    });
    lab.input(
        leader,
        Input::SessionOpened {
            node: node.clone(),
            description,
        },
    );
    lab.tick(2);
}

fn versions(lab: &mut Lab) -> [u32; 3] {
    lab.until("all members agree", |lab| {
        lab.applied(1) == lab.applied(2) && lab.applied(2) == lab.applied(3)
    });
    [1, 2, 3].map(|member| lab.machine(member).view().version())
}

#[test]
fn sole_member_writes_newest_format() {
    let lab = Lab::bootstrapped();
    assert_eq!(lab.machine(1).view().version(), ENTRY_VERSION);
}

#[test]
fn never_downgrades_format() {
    let mut lab = Lab::bootstrapped();
    lab.start(2);
    lab.change(1, MemberChange::AddLearner(2)).unwrap();
    lab.until("the learner has the state", |lab| {
        lab.applied(2) == lab.applied(1)
    });
    lab.fill(1, 1);
    assert_eq!(lab.machine(1).view().version(), ENTRY_VERSION);
    lab.until("the learner has it", |lab| lab.applied(2) == lab.applied(1));
    assert_eq!(lab.machine(2).view().version(), ENTRY_VERSION);
}

#[test]
fn finalizing_needs_every_manager_to_be_upgraded() {
    let (mut lab, leader) = upgraded([ENTRY_VERSION, PREVIOUS_RELEASE]);
    let refusal = lab.write(leader, Request::FinalizeUpgrade).unwrap_err();
    assert!(
        matches!(&refusal, ProposeError::Refused(it) if it.message.contains("older version")),
        "{refusal}"
    );
    assert_eq!(versions(&mut lab), [PREVIOUS_RELEASE; 3]);

    let (mut lab, leader) = upgraded([ENTRY_VERSION; 2]);
    for _ in 0..2 {
        lab.write(leader, Request::FinalizeUpgrade).unwrap();
        assert_eq!(versions(&mut lab), [ENTRY_VERSION; 3]);
    }
}

#[test]
fn an_upgrade_is_finalized_a_week_after_the_last_node_was_upgraded() {
    let (mut lab, leader) = upgraded([ENTRY_VERSION; 2]);
    let nodes: Vec<_> = lab
        .machine(leader)
        .view()
        .nodes()
        .map(|it| it.id.clone())
        .collect();
    for node in &nodes {
        report(&mut lab, leader, node, ENTRY_VERSION);
    }
    lab.skip(FINALIZE_AFTER - HOUR);
    // One node goes back for a long time. Its week starts over when it returns.
    report(&mut lab, leader, &nodes[1], PREVIOUS_RELEASE);
    lab.skip(2 * FINALIZE_AFTER);
    report(&mut lab, leader, &nodes[1], ENTRY_VERSION);
    lab.skip(FINALIZE_AFTER - HOUR);
    assert_eq!(versions(&mut lab), [PREVIOUS_RELEASE; 3]);

    // Neither a node's restart nor a new leader starts the week over.
    report(&mut lab, leader, &nodes[1], ENTRY_VERSION);
    lab.kill(leader);
    lab.until("another member leads", |lab| lab.leader().is_some());
    lab.start(leader);
    lab.until("the old leader follows", |lab| {
        lab.applied(leader) == lab.applied(lab.leader().unwrap())
    });
    assert_eq!(versions(&mut lab), [PREVIOUS_RELEASE; 3]);
    lab.skip(2 * HOUR);
    let next = lab.leader().unwrap();
    for node in &nodes {
        report(&mut lab, next, node, ENTRY_VERSION);
    }
    lab.until("the upgrade is finalised", |lab| {
        lab.machine(leader).view().version() == ENTRY_VERSION
    });
}

#[test]
fn an_upgrade_is_not_finalized_while_a_manager_is_down() {
    let (mut lab, leader) = upgraded([ENTRY_VERSION; 2]);
    let node = lab
        .machine(leader)
        .view()
        .managers()
        .find(|it| it.manager.is_some())
        .unwrap()
        .id
        .clone();
    report(&mut lab, leader, &node, ENTRY_VERSION);
    lab.until("the silent manager is down", |lab| {
        lab.machine(leader).view().node(&node).unwrap().status.state != NodeState::Ready
    });
    lab.skip(2 * FINALIZE_AFTER);
    let refusal = lab.write(leader, Request::FinalizeUpgrade).unwrap_err();
    assert!(
        matches!(&refusal, ProposeError::Refused(it) if it.message.contains("are down")),
        "{refusal}"
    );
    assert_eq!(versions(&mut lab), [PREVIOUS_RELEASE; 3]);
    report(&mut lab, leader, &node, ENTRY_VERSION);
    assert_eq!(versions(&mut lab), [ENTRY_VERSION; 3]);
}
