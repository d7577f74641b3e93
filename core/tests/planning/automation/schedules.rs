//! Scheduled jobs across leader changes, clock changes, outages and deploys.

use super::*;
use shoal_core::request::{AutomationChange, JobAction};

const SECOND: i64 = 1_000_000_000;
const ONE: Mode = Mode::ReplicatedJob {
    completions: 1,
    concurrent: 1,
};

fn add_job(world: &mut World, mode: Mode, expression: &str, options: JobSchedule) {
    let cron = CronSchedule {
        expression: expression.to_owned(),
        timezone: Some("Europe/Berlin".to_owned()),
    };
    create(world, "job", 1, |spec| {
        (spec.mode, spec.task.restart.condition) = (mode, RestartCondition::None);
        spec.automation.schedule = Some(JobSchedule { cron, ..options });
    });
}

/// Returns a cluster at second 10, with a job that is due at second 60.
fn every_minute(mode: Mode, options: JobSchedule) -> World {
    let mut world = cluster("aa");
    add_job(&mut world, mode, "* * * * *", options);
    assert_eq!(live(&world, "job"), []);
    world
}

/// Ends all tasks of the active run, and returns their number.
fn finish(world: &mut World, state: TaskState) -> usize {
    let mut count = 0;
    while let Some(task) = live(world, "job").pop() {
        assert_eq!(task.status.state, TaskState::Running);
        world.end(&task.id, state);
        world.run_workers();
        count += 1;
    }
    count
}

fn states(world: &World) -> Vec<&'static str> {
    service(world, "job")
        .automation
        .job
        .runs
        .iter()
        .map(|run| run.state.name())
        .collect()
}

fn action(action: JobAction) -> Request {
    Request::ChangeAutomation(AutomationChange::Job {
        reference: "job".to_owned(),
        action,
    })
}

#[test]
fn no_run_is_doubled_or_lost_in_a_year_with_a_leader_change_at_each() {
    let mut world = cluster("aa");
    // 2027-01-01 00:00 UTC.
    let new_year = 1_798_761_600 * SECOND;
    (world.wall_offset, world.budget) = (new_year, 2);
    add_job(&mut world, ONE, "30 2 * * *", JobSchedule::default());
    for day in 0..365 {
        let mut started = Vec::new();
        for minute in [29, 30, 60, 90, 120] {
            world.wall_offset += new_year + (day * 1440 + minute) * 60 * SECOND - world.wall().0;
            // The leader is lost after a varying number of turns, and every other time with its last plan.
            world.take_over();
            for _ in 0..day % 11 {
                world.turn();
            }
            world.lose_next = day % 2 == 0;
            world.turn();
            world.take_over();
            world.run_workers();
            started.extend(vec![minute; finish(&mut world, TaskState::Complete)]);
        }
        // Summer time lasts from 28 March to 31 October.
        let expected = match day {
            86 => 60,
            87..=303 => 30,
            _ => 90,
        };
        assert_eq!(started, [expected], "day {day}");
    }
    assert_eq!(states(&world), ["completed"; 5]);
    assert_eq!(
        (world.view().tasks().count(), world.view().revisions().count()),
        (5, 1)
    );
}

#[test]
fn each_run_has_all_its_tasks_and_a_failed_one_is_not_repeated() {
    for (mode, tasks) in [
        (Mode::GlobalJob, 2),
        (
            Mode::ReplicatedJob {
                completions: 9,
                concurrent: 2,
            },
            9,
        ),
    ] {
        let mut world = every_minute(mode, JobSchedule::default());
        world.budget = 6;
        for state in [TaskState::Complete, TaskState::Failed] {
            pass(&mut world, 60);
            assert_eq!(finish(&mut world, state), tasks);
        }
        join(&mut world, 'a');
        assert_eq!(
            (states(&world), live(&world, "job")),
            (vec!["completed", "failed"], vec![])
        );
        assert_explains(&world, "job", "it went wrong");
    }
}

#[test]
fn a_deploy_neither_starts_nor_ends_a_run() {
    let mut world = every_minute(ONE, JobSchedule::default());
    update(&mut world, "job", |spec| spec.task.force_update += 1);
    assert_eq!(live(&world, "job"), []);
    run(&mut world, &action(JobAction::Run));
    let before = live(&world, "job");
    update(&mut world, "job", |spec| spec.task.force_update += 1);
    assert_eq!((before.len(), live(&world, "job")), (1, before));
    assert_refused(&mut world, &action(JobAction::Run), "active run");
    run(&mut world, &action(JobAction::Stop));
    assert_eq!((states(&world), live(&world, "job")), (vec!["stopped"], vec![]));
}

#[test]
fn a_stack_rollback_skips_a_revision_only_if_its_run_has_failed() {
    fn end(world: &mut World, state: TaskState) {
        world.run_workers();
        world.end(&live(world, "shop_job")[0].id, state);
        world.run_workers();
    }
    fn act(world: &mut World, action: JobAction) {
        let reference = "shop_job".to_owned();
        let request = Request::ChangeAutomation(AutomationChange::Job { reference, action });
        world.request(&request).unwrap();
        world.settle();
    }
    type Progress = fn(&mut World);
    let cases: [(&str, Progress, &str); 5] = [
        ("starting", |_| {}, "job:2"),
        ("stopped early", |world| act(world, JobAction::Stop), "job:2"),
        ("running", World::run_workers, "job:2"),
        ("completed", |world| end(world, TaskState::Complete), "job:2"),
        ("failed", |world| end(world, TaskState::Failed), "job:1"),
    ];
    for (name, progress, expected) in cases {
        let mut world = every_minute(ONE, JobSchedule::default());
        let job = service(&world, "job").spec.clone();
        let deploy = |image: &str| {
            let mut job = job.clone();
            job.task.container.image = image.to_owned();
            let spec = StackSpec {
                name: "shop".to_owned(),
                services: [("job".to_owned(), job)].into(),
                ..StackSpec::default()
            };
            Request::DeployStack { spec, prune: true }
        };
        run(&mut world, &deploy("job:1"));
        run(&mut world, &deploy("job:2"));
        act(&mut world, JobAction::Run);
        assert_eq!(live(&world, "shop_job")[0].status.started, None);
        progress(&mut world);
        run(&mut world, &deploy("job:3"));
        let rollback = Request::RollbackStack {
            reference: "shop".to_owned(),
            to: None,
            prune: true,
        };
        run(&mut world, &rollback);
        let restored = service(&world, "shop_job");
        assert_eq!(restored.spec.task.container.image, expected, "{name}");
    }
}

#[test]
fn a_long_run_is_replaced_or_causes_skips_until_its_timeout() {
    let mut world = every_minute(
        ONE,
        JobSchedule {
            overlap: Overlap::Replace,
            ..JobSchedule::default()
        },
    );
    pass(&mut world, 120);
    assert_eq!(
        (states(&world), live(&world, "job")[0].run),
        (vec!["stopped", "running"], 2)
    );
    assert_eq!(world.problems(), ["service job: job-hung"]);

    let mut world = every_minute(
        ONE,
        JobSchedule {
            timeout: Some(Duration::from_secs(90)),
            ..JobSchedule::default()
        },
    );
    pass(&mut world, 145);
    assert_explains(&world, "job", "run 1 was still active");
    assert_explains(&world, "job", "timed out after 90s");
    assert_eq!(live(&world, "job"), []);
    pass(&mut world, 30);
    assert_eq!(states(&world), ["failed", "running"]);
}

#[test]
fn a_new_leader_waits_for_reports_before_it_skips_a_run() {
    let mut world = every_minute(ONE, JobSchedule::default());
    pass(&mut world, 109);
    world.take_over();
    pass(&mut world, 2);
    assert_eq!(finish(&mut world, TaskState::Complete), 2);
}

#[test]
fn only_a_task_that_cannot_have_started_is_replaced_when_its_node_is_lost() {
    for (has_started, state) in [(false, "running"), (true, "failed")] {
        let mut world = every_minute(ONE, JobSchedule::default());
        world.pass(Duration::from_secs(51));
        if has_started {
            world.run_workers();
        }
        let node = live(&world, "job")[0].node.clone().unwrap();
        world.workers.get_mut(&node).unwrap().silent = true;
        pass(&mut world, 10);
        assert_eq!(states(&world), ["running"]);
        pass(&mut world, 30);
        assert_eq!(states(&world), [state]);
        assert_eq!(finish(&mut world, TaskState::Complete), usize::from(!has_started));
    }
}

#[test]
fn a_run_survives_a_short_outage() {
    let mut world = every_minute(ONE, JobSchedule::default());
    pass(&mut world, 55);
    let task = live(&world, "job")[0].clone();
    for is_silent in [true, false] {
        world.workers.get_mut(task.node.as_ref().unwrap()).unwrap().silent = is_silent;
        pass(&mut world, 10);
        assert_eq!(world.view().task(&task.id).unwrap().is_disconnected(), is_silent);
    }
    assert_eq!(finish(&mut world, TaskState::Complete), 1);
    assert_eq!(states(&world), ["completed"]);
}

#[test]
fn clock_jumps_catch_up_once_and_repeat_nothing() {
    let mut world = cluster("a");
    add_job(&mut world, ONE, "0 1 * * *", JobSchedule::default());
    let jump = |world: &mut World, hours: i64| {
        world.wall_offset += hours * 3600 * SECOND;
        pass(world, 11);
        finish(world, TaskState::Complete)
    };
    assert_eq!(jump(&mut world, 24 * 200), 1);
    assert_explains(&world, "job", "only the latest run");
    assert_eq!(jump(&mut world, 26), 0);
    assert_explains(&world, "job", "catch-up period");
    assert_eq!([jump(&mut world, -27), jump(&mut world, 1)], [0, 0]);
    assert_explains(&world, "job", "clock went back");
    run(&mut world, &action(JobAction::Resume));
    assert_eq!(jump(&mut world, 24), 1);
    run(&mut world, &action(JobAction::Suspend));
    assert_eq!(jump(&mut world, 24), 0);
    run(&mut world, &action(JobAction::Resume));
    assert_eq!([jump(&mut world, 0), jump(&mut world, 24)], [0, 1]);
    assert_eq!(jump(&mut world, -24), 0);
    run(&mut world, &action(JobAction::Resume));
    assert_eq!(jump(&mut world, 24), 0);
    assert_explains(&world, "job", "already ran");
    assert_eq!(jump(&mut world, 24), 1);
}

#[test]
fn a_run_on_a_cut_node_is_not_overlapped_for_an_hour() {
    let mut world = every_minute(ONE, JobSchedule::default());
    pass(&mut world, 55);
    let node = live(&world, "job")[0].node.clone().unwrap();
    world.workers.get_mut(&node).unwrap().silent = true;
    pass(&mut world, 180);
    assert_eq!(states(&world), ["failed"]);
    assert_explains(&world, "job", "run 1 may still be active on node");
    pass(&mut world, 3600);
    assert_eq!(states(&world), ["failed", "running"]);
}
