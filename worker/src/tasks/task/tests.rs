//! Tests that drive the state machine by hand and compare its outputs as short strings.

mod hooks;
mod links;
mod plugins;
mod restarts;

use super::teardown::MAX_REMOVE_ATTEMPTS;
use super::*;
use crate::tasks::health::ProbeResult;
use crate::testing::assigned;
use shoal_agent_runtime::{Exit, ExitReason, OomCause};
use shoal_core::model::{Bytes, HealthCheck, HealthTest};
use std::time::SystemTime;

struct Harness {
    machine: TaskMachine,
    now: Instant,
    outputs: Vec<String>,
}

fn summarize(output: &Output) -> String {
    match output {
        Output::Do(Step::Signal(signal)) => format!("signal {signal}"),
        Output::Do(Step::Probe(_)) => "probe".to_owned(),
        Output::Do(step) => format!("{step:?}").to_lowercase(),
        Output::Cancel => "cancel".to_owned(),
        Output::Report { report, durable } => {
            let mark = if *durable { "!" } else { "" };
            let attempt = if report.attempt > 0 {
                format!("#{}", report.attempt)
            } else {
                String::new()
            };
            format!("{}{attempt}{mark}", report.state.name())
        }
    }
}

impl Harness {
    fn new(task: AssignedTask, origin: Origin, link: Connectivity) -> Self {
        let now = Instant::now();
        let (machine, outputs) = TaskMachine::new(task, origin, link, now);
        let emitted = outputs.iter().map(summarize).collect();
        Self {
            machine,
            now,
            outputs: emitted,
        }
    }

    fn fresh(task: AssignedTask) -> Self {
        Self::new(task, Origin::Fresh, Connectivity::Session)
    }

    fn running(task: AssignedTask) -> Self {
        let mut harness = Self::fresh(task);
        harness.run_up();
        harness
    }

    fn run_up(&mut self) {
        self.feed(Input::Fetched(Ok(ImageFacts::default())));
        self.feed(Input::Created(Ok(())));
        self.feed(Input::PortsChecked(Ok(())));
        let started = self.now;
        self.feed(Input::Started(Ok(StartedProcess { pid: 7, started })));
        self.outputs.clear();
    }

    fn feed(&mut self, input: Input) {
        let outputs = self.machine.handle(input, self.now);
        self.outputs.extend(outputs.iter().map(summarize));
    }

    fn set_desired(&mut self, desired: DesiredState) {
        self.feed(Input::SetDesired {
            desired,
            hold: Duration::ZERO,
        });
    }

    fn advance(&mut self, pause: Duration) {
        self.now += pause;
        self.feed(Input::Tick);
    }

    fn end(&mut self, exit: Exit) {
        self.feed(Input::Ended { exit, hint: None });
    }

    #[track_caller]
    fn assert_outputs(&mut self, expect: &str) {
        assert_eq!(self.outputs.join(" "), expect);
        self.outputs.clear();
    }

    fn error(&self) -> &str {
        self.machine.report().error.as_deref().unwrap_or_default()
    }
}

fn exit(code: i32) -> Exit {
    Exit {
        code,
        signal: (code > 128).then_some(code - 128),
        oom_killed: false,
        oom_cause: OomCause::OwnLimit,
        reason: ExitReason::Exited,
        at: SystemTime::UNIX_EPOCH,
    }
}

fn checked(retries: u32) -> AssignedTask {
    let mut task = assigned(1);
    task.spec.container.health = Some(HealthCheck {
        test: Some(HealthTest::Cmd(vec!["true".to_owned()])),
        interval: Some(Duration::from_secs(1)),
        retries: Some(retries),
        ..HealthCheck::default()
    });
    task
}

fn probe(harness: &Harness, code: i32) -> Input {
    Input::Probed(ProbeResult {
        started_at: harness.now,
        exit_code: Some(code),
        output: "curl: refused".to_owned(),
    })
}

#[test]
fn starts_and_completes() {
    let mut harness = Harness::fresh(assigned(1));
    harness.assert_outputs("accepted preparing checkimage");
    harness.feed(Input::ImageChecked(true));
    harness.assert_outputs("fetch");
    harness.feed(Input::Fetched(Ok(ImageFacts::default())));
    harness.assert_outputs("preparing create");
    harness.feed(Input::Created(Ok(())));
    harness.assert_outputs("ready checkports");
    harness.feed(Input::PortsChecked(Ok(())));
    harness.assert_outputs("starting start");
    let started = harness.now;
    harness.feed(Input::Started(Ok(StartedProcess { pid: 7, started })));
    harness.assert_outputs("watch running");
    harness.end(exit(0));
    harness.assert_outputs("complete! remove");
    harness.feed(Input::Removed(Ok(())));
    assert!(harness.machine.is_gone());
    assert_eq!(harness.machine.next_deadline(), None);
}

#[test]
fn exits_are_described() {
    let mut limited = assigned(1);
    limited.spec.container.limits.memory = Some(Bytes(64 << 20));
    let oom = Exit {
        oom_killed: true,
        ..exit(137)
    };
    let lost = Exit {
        reason: ExitReason::ShimLost,
        ..exit(137)
    };
    let lost_and_oom = Exit {
        oom_killed: true,
        ..lost.clone()
    };
    let caused_by = |oom_cause| Exit {
        oom_cause,
        ..oom.clone()
    };
    for (exit, expect) in [
        (
            caused_by(OomCause::Node),
            "out of memory: the kernel killed a process because the node had no memory left for tasks (exit code 137); limit the node's largest tasks, or add a node",
        ),
        (
            caused_by(OomCause::Unknown),
            "out of memory: the kernel killed a process at the limit of 64MiB or at the limit that the node's tasks share (exit code 137); raise the memory limit if the node has room",
        ),
        (exit(3), "exited with code 3"),
        (exit(139), "killed by SIGSEGV (exit code 139)"),
        (
            oom,
            "out of memory: the kernel killed a process at the limit of 64MiB (exit code 137); raise the memory limit",
        ),
        (
            lost,
            "its shim was killed, and the container with it (who or what sent SIGKILL to shoal-shim?)",
        ),
        (
            lost_and_oom,
            "its shim was killed, and the container with it (who or what sent SIGKILL to shoal-shim?); before that it had run out of memory: the kernel killed a process of it",
        ),
    ] {
        let mut harness = Harness::running(limited.clone());
        harness.end(exit);
        harness.assert_outputs("failed! remove");
        assert_eq!(harness.error(), expect);
    }
}

#[test]
fn failed_step_rejects_task_and_removes_container() {
    let failure = || Failure {
        message: "exec /nope: not found".to_owned(),
        exit_code: Some(127),
    };
    let mut harness = Harness::fresh(assigned(1));
    harness.outputs.clear();
    harness.feed(Input::Fetched(Err(failure())));
    harness.assert_outputs("rejected! remove");
    assert_eq!(harness.machine.report().exit_code, Some(127));

    let mut harness = Harness::fresh(assigned(1));
    harness.feed(Input::Fetched(Ok(ImageFacts::default())));
    harness.outputs.clear();
    harness.feed(Input::Created(Err(failure())));
    harness.assert_outputs("rejected! remove");

    let mut harness = Harness::fresh(assigned(1));
    harness.feed(Input::Fetched(Ok(ImageFacts::default())));
    harness.feed(Input::Created(Ok(())));
    harness.outputs.clear();
    harness.feed(Input::PortsChecked(Err(Failure::new(
        "port 80/tcp is in use by nginx (pid 3)",
    ))));
    harness.assert_outputs("rejected! remove");
    assert_eq!(harness.error(), "port 80/tcp is in use by nginx (pid 3)");
}

#[test]
fn reports_wait_only_while_pulling() {
    for (here, expected, wait) in [
        (true, "fetch", None),
        (false, "preparing fetch", Some(WaitCode::ImagePull)),
    ] {
        let mut harness = Harness::fresh(assigned(1));
        assert_eq!(harness.machine.report().wait, None);
        harness.outputs.clear();
        harness.feed(Input::ImageChecked(here));
        harness.assert_outputs(expected);
        assert_eq!(harness.machine.report().wait, wait);
        harness.feed(Input::Fetched(Ok(ImageFacts::default())));
        assert_eq!(harness.machine.report().wait, None);
    }
    // Progress is reported during the pull but not after it.
    let mut harness = Harness::fresh(assigned(1));
    harness.feed(Input::ImageChecked(false));
    let progress = || Input::Pulling("pulling web:1: 1 of 9 MB".to_owned());
    harness.outputs.clear();
    harness.feed(progress());
    harness.assert_outputs("preparing");
    let report = harness.machine.report();
    assert_eq!(
        (report.message.as_str(), report.wait),
        ("pulling web:1: 1 of 9 MB", Some(WaitCode::ImagePull))
    );
    harness.feed(Input::Fetched(Ok(ImageFacts::default())));
    harness.outputs.clear();
    harness.feed(progress());
    harness.assert_outputs("");
    // The task is stopped while the image is being checked.
    let mut harness = Harness::fresh(assigned(1));
    harness.outputs.clear();
    harness.set_desired(DesiredState::Shutdown);
    harness.assert_outputs("cancel shutdown! remove");
    harness.feed(Input::ImageChecked(false));
    harness.assert_outputs("");
}

#[test]
fn stays_ready_until_desired_and_hold_expired() {
    let mut task = assigned(1);
    task.desired = DesiredState::Ready;
    let mut harness = Harness::fresh(task.clone());
    harness.feed(Input::Fetched(Ok(ImageFacts::default())));
    harness.outputs.clear();
    harness.feed(Input::Created(Ok(())));
    harness.assert_outputs("ready");
    harness.set_desired(DesiredState::Running);
    harness.assert_outputs("checkports");

    task.desired = DesiredState::Running;
    task.hold = Duration::from_secs(5);
    let mut harness = Harness::fresh(task);
    harness.feed(Input::Fetched(Ok(ImageFacts::default())));
    harness.feed(Input::Created(Ok(())));
    harness.outputs.clear();
    harness.advance(Duration::from_secs(4));
    harness.assert_outputs("");
    harness.advance(Duration::from_secs(1));
    harness.assert_outputs("checkports");
}

#[test]
fn expired_hold_is_no_deadline() {
    let mut task = assigned(1);
    task.desired = DesiredState::Ready;
    task.hold = Duration::from_secs(5);
    let mut harness = Harness::fresh(task);
    harness.feed(Input::Fetched(Ok(ImageFacts::default())));
    harness.feed(Input::Created(Ok(())));
    harness.advance(Duration::from_secs(5));
    assert_eq!(harness.machine.next_deadline(), None);
    harness.outputs.clear();
    harness.set_desired(DesiredState::Running);
    harness.assert_outputs("checkports");

    // A restart delay that is set while the task waits for a client takes precedence over the client timeout.
    let mut task = assigned(1);
    task.spec.container.lifecycle.awaits_client = true;
    let mut harness = Harness::fresh(task);
    harness.feed(Input::Fetched(Ok(ImageFacts::default())));
    harness.feed(Input::Created(Ok(())));
    let hold = Duration::from_secs(60);
    harness.feed(Input::SetDesired {
        desired: DesiredState::Running,
        hold,
    });
    assert_eq!(harness.machine.next_deadline(), Some(harness.now + hold));
}

#[test]
fn preparation_failure_is_reported_after_hold() {
    let mut task = assigned(1);
    task.hold = Duration::from_secs(5);
    let refused = |task: &AssignedTask| {
        let mut harness = Harness::fresh(task.clone());
        harness.outputs.clear();
        harness.feed(Input::Fetched(Err(Failure::new("no such image"))));
        harness.assert_outputs("preparing");
        harness
    };
    let mut harness = refused(&task);
    harness.advance(Duration::from_secs(5));
    harness.assert_outputs("rejected! remove");
    // The managers clear the restart delay when it expires by their clock, which may be slightly before it
    // does here. The failure is then reported at once.
    let mut harness = refused(&task);
    harness.set_desired(DesiredState::Running);
    harness.assert_outputs("rejected! remove");
    let mut harness = refused(&task);
    harness.set_desired(DesiredState::Shutdown);
    harness.assert_outputs("shutdown! remove");
}

#[test]
fn stop_signals_then_kills_after_grace() {
    let mut task = assigned(1);
    task.spec.container.stop_signal = Some("SIGQUIT".to_owned());
    task.spec.container.stop_grace = Some(Duration::from_secs(2));
    let mut harness = Harness::running(task);
    harness.set_desired(DesiredState::Shutdown);
    harness.assert_outputs("running signal SIGQUIT");
    harness.advance(Duration::from_secs(1));
    harness.assert_outputs("");
    harness.advance(Duration::from_secs(1));
    harness.assert_outputs("signal SIGKILL");
    harness.advance(KILL_RETRY_INTERVAL);
    harness.assert_outputs("running signal SIGKILL");
    assert!(harness.machine.report().message.contains("after SIGKILL"));
    harness.end(exit(137));
    harness.assert_outputs("shutdown! remove");
    harness.set_desired(DesiredState::Running);
    harness.assert_outputs("");
}

#[test]
fn stop_cancels_fetch_but_waits_for_other_steps() {
    let mut harness = Harness::fresh(assigned(1));
    harness.outputs.clear();
    harness.set_desired(DesiredState::Shutdown);
    harness.assert_outputs("cancel shutdown! remove");
    harness.feed(Input::Fetched(Ok(ImageFacts::default())));
    harness.assert_outputs("");

    let mut harness = Harness::fresh(assigned(1));
    harness.feed(Input::Fetched(Ok(ImageFacts::default())));
    harness.outputs.clear();
    harness.set_desired(DesiredState::Remove);
    harness.assert_outputs("");
    harness.feed(Input::Created(Ok(())));
    harness.assert_outputs("ready shutdown! remove");

    let mut harness = Harness::fresh(assigned(1));
    harness.feed(Input::Fetched(Ok(ImageFacts::default())));
    harness.feed(Input::Created(Ok(())));
    harness.feed(Input::PortsChecked(Ok(())));
    harness.outputs.clear();
    harness.set_desired(DesiredState::Shutdown);
    harness.assert_outputs("");
    let started = harness.now;
    harness.feed(Input::Started(Ok(StartedProcess { pid: 7, started })));
    harness.assert_outputs("watch running running signal SIGTERM");
}

#[test]
fn paused_task_is_not_probed_and_can_be_stopped() {
    let second = Duration::from_secs(1);
    let mut harness = Harness::running(checked(1));
    harness.advance(second);
    harness.assert_outputs("probe");
    harness.feed(Input::Paused(true));
    harness.feed(probe(&harness, 1));
    assert_eq!(harness.machine.next_deadline(), None);
    harness.advance(100 * second);
    harness.assert_outputs("");
    harness.feed(Input::Paused(false));
    harness.advance(second);
    harness.feed(probe(&harness, 0));
    harness.assert_outputs("probe running");
    harness.feed(Input::Paused(true));
    assert_eq!(harness.machine.report().message, "paused");
    harness.feed(Input::Paused(false));
    assert_eq!(harness.machine.report().message, "started");
    harness.feed(Input::Paused(true));
    harness.assert_outputs("running running running");
    harness.set_desired(DesiredState::Shutdown);
    harness.assert_outputs("running signal SIGTERM");
}

#[test]
fn runs_when_healthy_and_fails_when_unhealthy() {
    let mut harness = Harness::fresh(checked(2));
    harness.feed(Input::Fetched(Ok(ImageFacts::default())));
    harness.feed(Input::Created(Ok(())));
    harness.feed(Input::PortsChecked(Ok(())));
    harness.outputs.clear();
    let started = harness.now;
    harness.feed(Input::Started(Ok(StartedProcess { pid: 7, started })));
    harness.assert_outputs("watch starting");
    harness.advance(Duration::from_secs(1));
    harness.assert_outputs("probe");
    harness.feed(probe(&harness, 0));
    harness.assert_outputs("running");
    for expect in ["", "running! signal SIGTERM"] {
        harness.advance(Duration::from_secs(1));
        harness.assert_outputs("probe");
        harness.feed(probe(&harness, 1));
        harness.assert_outputs(expect);
    }
    harness.end(exit(0));
    harness.assert_outputs("failed! remove");
    assert_eq!(harness.error(), "unhealthy: curl: refused");
}

#[test]
fn standalone_container_keeps_running_when_unhealthy() {
    let task = AssignedTask {
        own: true,
        ..checked(1)
    };
    let mut harness = Harness::fresh(task);
    harness.feed(Input::Fetched(Ok(ImageFacts::default())));
    harness.feed(Input::Created(Ok(())));
    harness.feed(Input::PortsChecked(Ok(())));
    harness.outputs.clear();
    let started = harness.now;
    harness.feed(Input::Started(Ok(StartedProcess { pid: 7, started })));
    harness.assert_outputs("watch running");
    for (code, expect) in [
        (1, HealthStatus::Unhealthy),
        (0, HealthStatus::Healthy),
        (1, HealthStatus::Unhealthy),
    ] {
        harness.advance(Duration::from_secs(1));
        harness.assert_outputs("probe");
        harness.feed(probe(&harness, code));
        assert_eq!(harness.machine.health(), Some(expect));
        assert_eq!(harness.machine.report().state, TaskState::Running);
        harness.outputs.clear();
    }
}

#[test]
fn panic_fails_task_and_removal_is_retried() {
    let mut harness = Harness::running(assigned(1));
    harness.feed(Input::Panicked("index out of bounds".to_owned()));
    harness.assert_outputs("failed! remove");
    assert_eq!(
        harness.error(),
        "internal error while handling the task: index out of bounds"
    );
    for _ in 1..MAX_REMOVE_ATTEMPTS {
        harness.feed(Input::Removed(Err(Failure::new("busy"))));
        harness.now = harness.machine.next_deadline().unwrap();
        harness.feed(Input::Tick);
        harness.assert_outputs("remove");
    }
    harness.feed(Input::Removed(Err(Failure::new("busy"))));
    assert!(harness.machine.is_gone(), "left to the sweep of orphans");
}

#[test]
fn determines_origin() {
    let report = |state| Report {
        state,
        ..Report::new(&Origin::Fresh)
    };
    let mut known_running = assigned(1);
    known_running.known.state = TaskState::Running;
    let mut known_ended = assigned(1);
    known_ended.known.state = TaskState::Failed;
    let ended = report(TaskState::Failed);
    assert_eq!(origin(&assigned(1), None, None, false), Origin::Fresh);
    assert_eq!(
        origin(&assigned(1), None, None, true),
        Origin::Lost { attempt: 0 }
    );
    assert_eq!(
        origin(&known_running, None, None, false),
        Origin::Lost { attempt: 0 }
    );
    assert_eq!(
        origin(&assigned(1), Some(&ended), Some(ExistingContainer::Created), true),
        Origin::Ended(ended)
    );
    assert!(matches!(origin(&known_ended, None, None, true), Origin::Ended(_)));
    assert_eq!(
        origin(
            &assigned(1),
            Some(&report(TaskState::Running)),
            Some(ExistingContainer::Created),
            false
        ),
        Origin::Adopted {
            attempt: 0,
            was_running: true,
            failing: None,
            hooks: HooksRun::default(),
            container: ExistingContainer::Created
        }
    );
}

#[test]
fn unrequested_stop_is_remembered() {
    let mut last = Report {
        state: TaskState::Running,
        wait: Some(WaitCode::Stopping),
        error: Some("unhealthy: refused".to_owned()),
        ..Report::new(&Origin::Fresh)
    };
    let why = |task: &AssignedTask, last: &Report| pending_failure(task, Some(last)).map(|cause| cause.error);
    assert_eq!(why(&assigned(1), &last).as_deref(), Some("unhealthy: refused"));
    let mut stopped = assigned(1);
    stopped.desired = DesiredState::Shutdown;
    assert_eq!(why(&stopped, &last), None, "this stop is requested");
    last.error = None;
    let expect = "it was being stopped when the daemon was restarted";
    assert_eq!(why(&assigned(1), &last).as_deref(), Some(expect));
    last.state = TaskState::Failed;
    assert_eq!(why(&assigned(1), &last), None, "it has ended");
    last.state = TaskState::Running;
    last.wait = None;
    assert_eq!(why(&assigned(1), &last), None);
    assert_eq!(pending_failure(&assigned(1), None), None);
}

#[test]
fn waits_for_client_or_times_out() {
    let mut task = assigned(1);
    task.spec.container.lifecycle.awaits_client = true;
    let ready = || {
        let mut harness = Harness::fresh(task.clone());
        harness.feed(Input::Fetched(Ok(ImageFacts::default())));
        harness.outputs.clear();
        harness.feed(Input::Created(Ok(())));
        harness.assert_outputs("ready ready");
        harness
    };
    let mut harness = ready();
    harness.set_desired(DesiredState::Running);
    harness.assert_outputs("");
    harness.feed(Input::ClientAttached);
    harness.assert_outputs("checkports");
    assert_eq!(harness.machine.next_deadline(), None);

    let mut harness = ready();
    harness.now = harness.machine.next_deadline().unwrap();
    harness.feed(Input::Tick);
    harness.assert_outputs("rejected! remove");
    assert_eq!(harness.error(), "no client attached to it within 10s");

    let mut harness = ready();
    harness.set_desired(DesiredState::Shutdown);
    harness.assert_outputs("shutdown! remove");

    // The client attached before the container was ready.
    let mut harness = Harness::fresh(task.clone());
    harness.feed(Input::ClientAttached);
    harness.feed(Input::Fetched(Ok(ImageFacts::default())));
    harness.outputs.clear();
    harness.feed(Input::Created(Ok(())));
    harness.assert_outputs("ready checkports");
}
