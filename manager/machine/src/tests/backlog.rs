//! Tests that a large planning backlog does not delay other requests.

use super::*;

fn harness_with_short_turns() -> Harness {
    let mut harness = Harness::new();
    let config = MachineConfig {
        turn_steps: 10,
        ..config()
    };
    harness.machine = machine_with(config, harness.disk.clone());
    harness.bootstrap();
    harness
}

#[test]
fn replies_to_writes_between_backlog_turns() {
    let mut harness = harness_with_short_turns();
    harness.propose(5, create("many", 100), None);
    harness.propose(6, create("other", 0), None);
    assert_eq!(
        harness.machine.next_deadline(),
        None,
        "the backlog waits for the disk"
    );
    harness.sync();
    harness.reply(6).unwrap().unwrap();
    assert!(harness.machine.view().task_count() <= 10);

    while harness.machine.next_deadline() == Some(0) {
        let before = harness.machine.view().task_count();
        harness.step(Input::Wake);
        harness.sync();
        assert!(harness.machine.view().task_count() <= before + 10);
    }
    assert_eq!(
        harness
            .machine
            .view()
            .tasks()
            .filter(|task| task.node.is_some())
            .count(),
        100
    );
}

#[test]
fn busy_leader_still_plans_its_backlog() {
    let mut harness = harness_with_short_turns();
    harness.propose(5, create("many", 30), None);
    for _ in 0..500 {
        harness.settle();
    }
    assert_eq!(harness.machine.view().task_count(), 30);
}

#[test]
fn congestion_pauses_the_backlog_but_not_writes() {
    let mut harness = harness_with_short_turns();
    harness.propose(5, create("many", 30), None);
    harness.step(Input::Congestion { congested: true });
    harness.propose(6, create("other", 0), None);
    let settle = |harness: &mut Harness| (0..500).for_each(|_| harness.settle());
    settle(&mut harness);
    harness.reply(6).unwrap().unwrap();
    assert!(harness.machine.view().task_count() <= 10);
    assert_eq!(harness.machine.next_deadline(), None);

    harness.step(Input::Congestion { congested: false });
    settle(&mut harness);
    assert_eq!(harness.machine.view().task_count(), 30);
}

#[test]
fn stream_of_session_messages_does_not_starve_a_write() {
    let mut harness = Harness::new();
    let node = harness.bootstrap();
    let describe = |harness: &mut Harness, number: u32| {
        let mut description = node_description();
        description.hostname = format!("name{number}");
        let node = node.clone();
        harness.step(Input::DescriptionChanged { node, description });
    };
    describe(&mut harness, 0);
    harness.propose(5, create("web", 0), None);
    // New planner work arrives during every disk write.
    for number in 1..=4 {
        describe(&mut harness, number);
        let number = harness.unsynced.remove(0).number;
        harness.step(Input::Persisted { number });
    }
    harness.reply(5).unwrap().unwrap();
}
