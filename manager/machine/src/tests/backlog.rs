//! A request that makes much work for the planner does not hold up other requests.

use super::*;

#[test]
fn a_write_is_answered_between_two_turns_of_a_backlog() {
    let mut bench = Bench::new();
    let config = MachineConfig {
        turn_steps: 10,
        ..config()
    };
    bench.machine = machine_with(config, bench.disk.clone());
    bench.bootstrap();
    bench.propose(5, create("many", 100), None);
    bench.propose(6, create("other", 0), None);
    assert_eq!(
        bench.machine.next_deadline(),
        None,
        "the backlog waits for the disk"
    );
    bench.sync();
    bench.reply(6).unwrap().unwrap();
    assert!(bench.machine.view().task_count() <= 10);

    while bench.machine.next_deadline() == Some(0) {
        let before = bench.machine.view().task_count();
        bench.step(Input::Wake);
        bench.sync();
        assert!(bench.machine.view().task_count() <= before + 10);
    }
    assert_eq!(
        bench
            .machine
            .view()
            .tasks()
            .filter(|task| task.node.is_some())
            .count(),
        100
    );
}

#[test]
fn a_leader_that_is_never_idle_still_plans_its_backlog() {
    let mut bench = Bench::new();
    let config = MachineConfig {
        turn_steps: 10,
        ..config()
    };
    bench.machine = machine_with(config, bench.disk.clone());
    bench.bootstrap();
    bench.propose(5, create("many", 30), None);
    for _ in 0..500 {
        bench.settle();
    }
    assert_eq!(bench.machine.view().task_count(), 30);
}
