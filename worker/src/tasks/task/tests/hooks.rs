//! Tests of `post_start` and `pre_stop` hooks, including across a daemon restart.

use super::*;
use shoal_core::model::Hook;

fn hook() -> Vec<Hook> {
    vec![Hook {
        command: vec!["/bin/notify".to_owned()],
        ..Hook::default()
    }]
}

/// Returns a task with both kinds of hooks.
fn hooked() -> AssignedTask {
    let mut task = assigned(1);
    task.spec.container.post_start = hook();
    task.spec.container.pre_stop = hook();
    task
}

fn started(task: AssignedTask) -> Harness {
    let mut harness = Harness::fresh(task);
    harness.run_up();
    harness
}

fn failed() -> Input {
    Input::HooksFinished(Err(Failure::new(
        "post_start[0] (/bin/notify) exited with code 3",
    )))
}

#[test]
fn runs_post_start_and_pre_stop_hooks() {
    let mut harness = Harness::fresh(hooked());
    harness.feed(Input::Fetched(Ok(ImageFacts::default())));
    harness.feed(Input::Created(Ok(())));
    harness.feed(Input::PortsChecked(Ok(())));
    harness.outputs.clear();
    let started = harness.now;
    harness.feed(Input::Started(Ok(StartedProcess { pid: 7, started })));
    harness.assert_outputs("watch starting hooks(poststart)");
    assert_eq!(harness.machine.report().wait, Some(WaitCode::Hook));
    assert_eq!(harness.machine.next_deadline(), None);
    harness.feed(Input::HooksFinished(Ok(())));
    harness.assert_outputs("starting! running");
    assert_eq!(harness.machine.report().wait, None);

    harness.set_desired(DesiredState::Shutdown);
    harness.assert_outputs("running hooks(prestop)");
    // The hooks and the stop signal share one grace period.
    harness.now += Duration::from_secs(6);
    harness.feed(Input::HooksFinished(Ok(())));
    harness.assert_outputs("running! signal SIGTERM");
    harness.advance(Duration::from_secs(3));
    harness.assert_outputs("");
    harness.advance(Duration::from_secs(1));
    harness.assert_outputs("signal SIGKILL");
    harness.end(exit(137));
    harness.assert_outputs("shutdown! remove");
}

#[test]
fn failed_post_start_hook_fails_task() {
    let mut harness = started(hooked());
    harness.feed(failed());
    harness.assert_outputs("starting! hooks(prestop)");
    assert_eq!(harness.machine.report().message, "failed, stopping");
    harness.feed(Input::HooksFinished(Ok(())));
    harness.assert_outputs("starting! signal SIGTERM");
    harness.end(exit(143));
    harness.assert_outputs("failed! remove");
    assert_eq!(harness.error(), "post_start[0] (/bin/notify) exited with code 3");
    assert_eq!(harness.machine.report().message, "failed");
}

#[test]
fn failed_pre_stop_hook_is_only_reported() {
    let mut harness = started(hooked());
    harness.feed(Input::HooksFinished(Ok(())));
    harness.set_desired(DesiredState::Shutdown);
    harness.outputs.clear();
    harness.feed(failed());
    harness.assert_outputs("running! signal SIGTERM");
    assert!(
        harness
            .machine
            .report()
            .message
            .starts_with("stopping; post_start[0]")
    );
    harness.end(exit(0));
    harness.assert_outputs("shutdown! remove");
}

#[test]
fn pre_stop_hook_is_cancelled_after_grace() {
    let mut harness = started(hooked());
    harness.feed(Input::HooksFinished(Ok(())));
    harness.set_desired(DesiredState::Shutdown);
    harness.outputs.clear();
    harness.advance(Duration::from_secs(10));
    harness.assert_outputs("cancel signal SIGKILL");
    harness.feed(Input::HooksFinished(Ok(())));
    harness.assert_outputs("");
}

#[test]
fn stop_cancels_post_start_hooks() {
    let mut harness = started(hooked());
    harness.set_desired(DesiredState::Shutdown);
    harness.assert_outputs("cancel starting hooks(prestop)");
}

#[test]
fn exit_skips_pre_stop_hooks() {
    let mut harness = started(hooked());
    harness.feed(Input::HooksFinished(Ok(())));
    harness.outputs.clear();
    harness.end(exit(0));
    harness.assert_outputs("complete! remove");
    // The process's own exit is reported, whatever the hook's result.
    let mut harness = started(hooked());
    harness.end(exit(3));
    harness.assert_outputs("failed! remove");
    harness.feed(failed());
    harness.assert_outputs("");
    assert_eq!(harness.error(), "exited with code 3");
}

#[test]
fn next_daemon_reruns_only_interrupted_hooks() {
    let found = |was_running, hooks| Origin::Adopted {
        attempt: 0,
        was_running,
        failing: None,
        hooks,
        container: ExistingContainer::Running(StartedProcess {
            pid: 9,
            started: Instant::now(),
        }),
    };
    let resumed = |task: AssignedTask, origin| {
        let mut harness = Harness::new(task, origin, Connectivity::Lost);
        harness.assert_outputs("watch inspect");
        harness.feed(Input::Inspected(ImageFacts::default()));
        harness
    };
    let mut stopped = hooked();
    stopped.desired = DesiredState::Shutdown;
    for (task, origin, expect) in [
        (
            hooked(),
            found(false, HooksRun::None),
            "starting hooks(poststart)",
        ),
        (hooked(), found(false, HooksRun::PostStart), "running"),
        // A task that was already `running` does not run `post_start` hooks, even without a record of them.
        // Its service may have had none then, or the record was lost.
        (hooked(), found(true, HooksRun::None), "running"),
        (
            stopped.clone(),
            found(true, HooksRun::PostStart),
            "running running hooks(prestop)",
        ),
        (
            stopped.clone(),
            found(false, HooksRun::None),
            "starting starting hooks(prestop)",
        ),
        (
            stopped,
            found(true, HooksRun::PreStop),
            "running running signal SIGTERM",
        ),
    ] {
        resumed(task, origin).assert_outputs(expect);
    }
    let last = Report {
        state: TaskState::Starting,
        hooks: HooksRun::PostStart,
        ..Report::new(&Origin::Fresh)
    };
    let container = ExistingContainer::Running(StartedProcess {
        pid: 9,
        started: Instant::now(),
    });
    let Origin::Adopted { hooks, .. } = origin(&hooked(), Some(&last), Some(container), false) else {
        panic!("expected an adopted container");
    };
    assert_eq!(hooks, HooksRun::PostStart);
}
