//! Tests of tasks with their own network interfaces, which are attached before the start and detached before
//! the removal.

use super::*;
use crate::testing::linked;
use shoal_core::model::NetworkMode;

fn linked_running() -> Harness {
    let mut harness = Harness::fresh(linked(1));
    harness.feed(Input::Fetched(Ok(ImageFacts::default())));
    harness.feed(Input::Created(Ok(())));
    harness.feed(Input::Attached(Ok(())));
    harness.feed(Input::PortsChecked(Ok(())));
    let started = harness.now;
    harness.feed(Input::Started(Ok(StartedProcess { pid: 7, started })));
    harness.outputs.clear();
    harness
}

#[test]
fn attaches_before_start_and_detaches_before_removal() {
    let mut harness = Harness::fresh(linked(1));
    harness.feed(Input::Fetched(Ok(ImageFacts::default())));
    harness.assert_outputs("accepted preparing checkimage preparing create");
    harness.feed(Input::Created(Ok(())));
    harness.assert_outputs("preparing attach");
    harness.feed(Input::Attached(Ok(())));
    harness.assert_outputs("ready checkports");
    let mut harness = linked_running();
    harness.end(exit(0));
    harness.assert_outputs("detach complete!");
    harness.feed(Input::Detached);
    harness.assert_outputs("remove");
    harness.feed(Input::Removed(Ok(())));
    assert!(harness.machine.is_gone());
}

#[test]
fn waits_for_network_and_rejects_on_attach_failure() {
    let attaching = || {
        let mut harness = Harness::fresh(linked(1));
        harness.feed(Input::Fetched(Ok(ImageFacts::default())));
        harness.feed(Input::Created(Ok(())));
        harness.outputs.clear();
        harness
    };
    let not_ready = || Input::Attached(Err(AttachFailure::NotReady("shoal-net is down".to_owned())));
    let mut harness = attaching();
    harness.feed(not_ready());
    harness.assert_outputs("preparing");
    let report = harness.machine.report();
    assert_eq!(report.wait, Some(WaitCode::NetworkNotReady));
    assert_eq!(
        report.message,
        "waiting for the node's network: shoal-net is down"
    );
    harness.now = harness.machine.next_deadline().unwrap();
    harness.feed(Input::Tick);
    harness.assert_outputs("attach");
    harness.feed(Input::Attached(Ok(())));
    harness.assert_outputs("ready checkports");
    assert_eq!(harness.machine.report().wait, None);

    let mut harness = attaching();
    harness.feed(not_ready());
    harness.outputs.clear();
    harness.set_desired(DesiredState::Shutdown);
    harness.assert_outputs("detach shutdown!");

    let mut harness = attaching();
    harness.set_desired(DesiredState::Shutdown);
    harness.assert_outputs("");
    harness.feed(Input::Attached(Ok(())));
    harness.assert_outputs("detach shutdown!");

    let mut harness = attaching();
    let failure = Failure::new("attach endpoint a: no such device");
    harness.feed(Input::Attached(Err(AttachFailure::Refused(failure))));
    harness.assert_outputs("detach rejected!");
    assert_eq!(harness.error(), "attach endpoint a: no such device");
    harness.feed(Input::Panicked("the hub fell over".to_owned()));
    harness.assert_outputs("remove");
}

#[test]
fn unhealthy_task_is_withdrawn_before_stop() {
    let mut task = checked(1);
    task.spec.container.network = NetworkMode::Networks;
    let found = Origin::Adopted {
        attempt: 0,
        was_running: true,
        failing: None,
        hooks: HooksRun::default(),
        container: ExistingContainer::Running(StartedProcess {
            pid: 9,
            started: Instant::now(),
        }),
    };
    let unhealthy = |task: &AssignedTask| {
        let mut harness = Harness::new(task.clone(), found.clone(), Connectivity::Session);
        harness.feed(Input::Inspected(ImageFacts::default()));
        harness.advance(Duration::from_secs(1));
        harness.outputs.clear();
        harness.feed(probe(&harness, 1));
        harness.assert_outputs("withdraw");
        harness
    };
    let mut harness = unhealthy(&task);
    harness.set_desired(DesiredState::Shutdown);
    harness.assert_outputs("");
    harness.feed(Input::Withdrawn);
    harness.assert_outputs("running! signal SIGTERM");
    harness.end(exit(0));
    harness.assert_outputs("detach failed!");
    // The process exits on its own while the task is being taken out of load balancing.
    let mut harness = unhealthy(&task);
    harness.end(exit(1));
    harness.assert_outputs("detach failed!");
    harness.feed(Input::Withdrawn);
    harness.assert_outputs("");
}

#[test]
fn resumes_stop_of_unhealthy_task() {
    let found = |container| Origin::Adopted {
        attempt: 0,
        was_running: true,
        failing: Some(StopCause {
            error: "unhealthy: refused".to_owned(),
            is_unhealthy: true,
        }),
        hooks: HooksRun::default(),
        container,
    };
    let up = ExistingContainer::Running(StartedProcess {
        pid: 9,
        started: Instant::now(),
    });
    let mut task = checked(1);
    task.spec.container.network = NetworkMode::Networks;
    let mut harness = Harness::new(task.clone(), found(up.clone()), Connectivity::Lost);
    let facts = ImageFacts {
        stop_signal: Some(Signal::KILL),
        ..ImageFacts::default()
    };
    harness.feed(Input::Inspected(facts));
    harness.assert_outputs("watch inspect running withdraw");
    let report = harness.machine.report();
    assert_eq!(
        (report.message.as_str(), report.wait),
        ("unhealthy, stopping", Some(WaitCode::Stopping))
    );
    assert_eq!(harness.machine.health(), None, "health checks are not restarted");
    harness.feed(Input::Withdrawn);
    harness.assert_outputs("running! signal SIGKILL");
    assert_eq!(harness.error(), "unhealthy: refused");
    harness.end(exit(137));
    harness.assert_outputs("detach failed!");
    assert_eq!(harness.error(), "unhealthy: refused");
    // The process exited while no daemon was running.
    let mut harness = Harness::new(
        task,
        found(ExistingContainer::Exited(exit(0))),
        Connectivity::Lost,
    );
    harness.assert_outputs("detach failed!");
    assert_eq!(harness.error(), "unhealthy: refused");
    let mut unlinked = Harness::new(checked(1), found(up), Connectivity::Lost);
    unlinked.feed(Input::Inspected(ImageFacts::default()));
    unlinked.assert_outputs("watch inspect running running! signal SIGTERM");
}

#[test]
fn reports_port_conflict_while_running() {
    let mut harness = linked_running();
    let message = "a port is not published on this node: 80/tcp is taken by nginx";
    harness.feed(Input::PortTaken(Some(message.to_owned())));
    harness.assert_outputs("running");
    assert_eq!(harness.machine.report().message, message);
    assert_eq!(harness.machine.report().wait, Some(WaitCode::PortTaken));
    harness.feed(Input::PortTaken(Some(message.to_owned())));
    harness.assert_outputs("");
    harness.feed(Input::PortTaken(None));
    harness.assert_outputs("running");
    assert_eq!(
        (
            harness.machine.report().message.as_str(),
            harness.machine.report().wait
        ),
        ("started", None)
    );
    // A conflict that is known before the start is reported once the task runs.
    let mut harness = Harness::fresh(linked(1));
    harness.feed(Input::PortTaken(Some(message.to_owned())));
    harness.feed(Input::Fetched(Ok(ImageFacts::default())));
    harness.feed(Input::Created(Ok(())));
    harness.feed(Input::Attached(Ok(())));
    harness.run_up();
    assert_eq!(harness.machine.report().wait, Some(WaitCode::PortTaken));
}

#[test]
fn adopted_task_is_not_reattached_but_is_detached() {
    let found = |container| Origin::Adopted {
        attempt: 0,
        was_running: true,
        failing: None,
        hooks: HooksRun::default(),
        container,
    };
    let up = ExistingContainer::Running(StartedProcess {
        pid: 9,
        started: Instant::now(),
    });
    let mut harness = Harness::new(linked(1), found(up), Connectivity::Lost);
    harness.feed(Input::Inspected(ImageFacts::default()));
    harness.assert_outputs("watch inspect running");
    let mut harness = Harness::new(
        linked(1),
        found(ExistingContainer::Exited(exit(5))),
        Connectivity::Lost,
    );
    harness.assert_outputs("detach failed!");
    let mut harness = Harness::new(linked(1), Origin::Lost { attempt: 0 }, Connectivity::Lost);
    harness.assert_outputs("detach failed!");
    let ended = Report {
        state: TaskState::Failed,
        ..Report::new(&Origin::Fresh)
    };
    let mut harness = Harness::new(linked(1), Origin::Ended(ended), Connectivity::Lost);
    harness.assert_outputs("failed detach");
    harness.feed(Input::Detached);
    harness.assert_outputs("remove");
}

#[test]
fn restarted_task_is_readmitted() {
    let mut task = linked(1);
    task.spec.restart.delay = Some(Duration::ZERO);
    let mut harness = Harness::new(task, Origin::Fresh, Connectivity::CutOff);
    harness.feed(Input::Fetched(Ok(ImageFacts::default())));
    harness.feed(Input::Created(Ok(())));
    harness.feed(Input::Attached(Ok(())));
    harness.run_up();
    harness.end(exit(1));
    harness.feed(Input::Detached);
    harness.feed(Input::Removed(Ok(())));
    harness.outputs.clear();
    harness.advance(Duration::ZERO);
    harness.feed(Input::Fetched(Ok(ImageFacts::default())));
    harness.feed(Input::Created(Ok(())));
    harness.feed(Input::Attached(Ok(())));
    harness.feed(Input::PortsChecked(Ok(())));
    harness.outputs.clear();
    let started = harness.now;
    harness.feed(Input::Started(Ok(StartedProcess { pid: 8, started })));
    harness.assert_outputs("watch admit running#1");
}
