//! Tests of tasks adopted by a restarted daemon, and of tasks that the node restarts itself while no manager
//! is reachable.

use super::*;
use shoal_core::model::{RestartCondition, RestartPolicy};

#[test]
fn adopted_container_is_not_restarted() {
    let found = |was_running, container| Origin::Adopted {
        attempt: 0,
        was_running,
        failing: None,
        hooks: HooksRun::default(),
        container,
    };
    let up = || {
        ExistingContainer::Running(StartedProcess {
            pid: 9,
            started: Instant::now(),
        })
    };
    let mut harness = Harness::new(assigned(1), found(true, up()), Connectivity::Lost);
    harness.assert_outputs("watch inspect");
    harness.feed(Input::Inspected(ImageFacts::default()));
    harness.assert_outputs("running");

    let mut harness = Harness::new(checked(1), found(false, up()), Connectivity::Lost);
    harness.feed(Input::Inspected(ImageFacts::default()));
    harness.assert_outputs("watch inspect starting");

    let mut harness = Harness::new(
        assigned(1),
        found(true, ExistingContainer::Exited(exit(5))),
        Connectivity::Lost,
    );
    harness.assert_outputs("failed! remove");

    let mut harness = Harness::new(
        assigned(1),
        found(false, ExistingContainer::Created),
        Connectivity::Lost,
    );
    harness.assert_outputs("preparing checkimage");

    let mut stopped = assigned(1);
    stopped.desired = DesiredState::Shutdown;
    let mut harness = Harness::new(stopped, found(true, up()), Connectivity::Lost);
    harness.feed(Input::Inspected(ImageFacts::default()));
    harness.assert_outputs("watch inspect running running signal SIGTERM");

    let mut harness = Harness::new(assigned(1), Origin::Lost { attempt: 0 }, Connectivity::Lost);
    harness.assert_outputs("failed! remove");
}

#[test]
fn restarts_in_place_only_when_cut_off() {
    let mut task = assigned(1);
    task.spec.restart.delay = Some(Duration::from_secs(3));
    let mut harness = Harness::running(task);
    harness.feed(Input::Connectivity(Connectivity::Lost));
    harness.end(exit(1));
    harness.assert_outputs("failed! remove");
    harness.feed(Input::Removed(Ok(())));
    harness.advance(Duration::from_secs(9));
    harness.assert_outputs("");
    harness.feed(Input::Connectivity(Connectivity::CutOff));
    harness.advance(Duration::ZERO);
    harness.assert_outputs("accepted#1! preparing#1 checkimage");
    harness.run_up();
    harness.end(exit(1));
    harness.feed(Input::Removed(Ok(())));
    harness.assert_outputs("failed#1! remove");
    harness.feed(Input::Connectivity(Connectivity::Session));
    harness.advance(Duration::from_secs(3));
    harness.assert_outputs("");
}

#[test]
fn the_restart_policy_bounds_restarts_in_place() {
    let check = |policy: RestartPolicy, code, expect: u32| {
        let mut task = assigned(1);
        task.spec.restart = policy;
        let mut harness = Harness::new(task, Origin::Fresh, Connectivity::CutOff);
        harness.run_up();
        for _ in 0..5 {
            harness.end(exit(code));
            harness.feed(Input::Removed(Ok(())));
            harness.advance(LONG);
            harness.run_up();
        }
        assert_eq!(harness.machine.attempt(), expect, "{policy:?} {code}");
    };
    const LONG: Duration = Duration::from_secs(600);
    let policy = |condition, max_attempts, window| RestartPolicy {
        condition,
        delay: None,
        max_attempts,
        window,
    };
    check(policy(RestartCondition::None, None, None), 1, 0);
    check(policy(RestartCondition::OnFailure, None, None), 0, 0);
    check(policy(RestartCondition::OnFailure, None, None), 1, 5);
    check(policy(RestartCondition::Any, Some(2), None), 0, 2);
    check(policy(RestartCondition::Any, Some(2), Some(LONG)), 0, 5);
}
