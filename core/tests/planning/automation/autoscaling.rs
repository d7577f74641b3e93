//! The autoscaler under traces of load.

use super::*;
use shoal_core::{
    model::syntax::route::parse_route,
    plan::autoscaler::{self, Autoscaler, LoadSample, SAMPLE_INTERVAL, load_queries},
};
use std::collections::BTreeMap;

struct Rig {
    world: World,
    autoscaler: Autoscaler,
    counters: LoadSample,
    has_samples: bool,
    /// The autoscaled service.
    name: &'static str,
}

impl Rig {
    /// Creates one node with the routed service `web`, whose targets are one CPU and one request.
    fn new(min: u32, replicas: u32) -> Self {
        let mut world = cluster("a");
        create(&mut world, "web", replicas, |spec| {
            spec.task.container.network = NetworkMode::Networks;
            spec.routing.routes.push(parse_route("a.test:80").unwrap());
            spec.automation.autoscale = Some(AutoscaleSpec {
                min,
                max: 30,
                cpu: Some(CpuNanos(1_000_000_000)),
                requests: Some(1),
                ..AutoscaleSpec::default()
            });
        });
        Self {
            world,
            autoscaler: Autoscaler::default(),
            counters: LoadSample::default(),
            has_samples: true,
            name: "web",
        }
    }

    /// Applies a load in hundredths of CPUs and of requests, and returns the counts that the autoscaler sets.
    fn load(&mut self, seconds: u64, cpu: u64, requests: u64) -> Vec<u32> {
        let step = SAMPLE_INTERVAL.as_secs();
        let mut counts = Vec::new();
        for _ in 0..seconds / step {
            self.world.pass(SAMPLE_INTERVAL);
            let (node, query) = load_queries(self.world.view()).pop_first().unwrap();
            self.counters.at += step * 1_000_000;
            for task in &query.tasks {
                *self.counters.cpu.entry(task.clone()).or_default() +=
                    step * 10_000 * cpu / u64::try_from(query.tasks.len()).unwrap();
            }
            *self
                .counters
                .requests
                .entry(query.services[0].clone())
                .or_default() += step * 10_000 * requests;
            let samples = BTreeMap::from_iter(self.has_samples.then(|| (node, self.counters.clone())));
            for change in self
                .autoscaler
                .evaluate(self.world.view(), samples, self.world.now)
            {
                run(&mut self.world, &Request::ChangeAutomation(change));
                counts.extend(service(&self.world, self.name).spec.mode.replicas());
            }
        }
        counts
    }

    fn explanation(&self) -> &str {
        self.autoscaler
            .explain(&service(&self.world, self.name).id)
            .unwrap()
    }
}

#[test]
fn a_step_scales_up_at_a_limited_rate_and_down_after_five_minutes() {
    let mut rig = Rig::new(1, 1);
    assert_eq!(rig.load(4, 0, 9000), [5]);
    assert_eq!(rig.load(14, 0, 9000), [0; 0]);
    assert_eq!(rig.load(90, 0, 9000), [10, 20, 30]);
    assert!(rig.explanation().contains("90 replicas are needed"));
    assert_eq!(rig.load(298, 270, 0), [0; 0]);
    assert!(rig.explanation().starts_with("2.7 CPUs in use, target 1 each"));
    assert_eq!(rig.load(10, 270, 0), [3]);
}

#[test]
fn an_hour_of_load_that_varies_by_five_percent_changes_nothing() {
    for replicas in [1, 4, 25] {
        let mut rig = Rig::new(1, replicas);
        for percent in [95, 105, 100, 95, 103, 105, 97, 95, 105] {
            let load = u64::from(replicas) * percent;
            assert_eq!(rig.load(400, load, load), [0; 0]);
        }
    }
}

#[test]
fn a_sawtooth_keeps_the_count_of_its_peaks() {
    let mut rig = Rig::new(1, 6);
    assert!((0..60).all(|step| rig.load(20, (step % 6 + 1) * 100, 0).is_empty()));
}

#[test]
fn a_starting_task_missing_samples_and_a_new_leader_hold_the_count() {
    let mut rig = Rig::new(1, 3);
    assert_eq!(rig.load(20, 1000, 0), [0; 0]);
    rig.has_samples = false;
    assert_eq!(rig.load(600, 0, 0), [0; 0]);
    assert!(rig.explanation().contains("samples from node n0 are missing"));
    rig.has_samples = true;
    assert_eq!(rig.load(200, 0, 0), [0; 0]);
    rig.autoscaler = Autoscaler::default();
    assert_eq!([rig.load(290, 0, 0), rig.load(20, 0, 0)], [vec![], vec![1]]);
}

#[test]
fn only_requests_keep_and_wake_the_last_replica() {
    let mut rig = Rig::new(0, 1);
    assert_eq!([rig.load(600, 1, 1), rig.load(320, 1, 0)], [vec![], vec![0]]);
    let wake = autoscaler::wake(&service(&rig.world, "web")).unwrap();
    run(&mut rig.world, &Request::ChangeAutomation(wake));
    assert_eq!(
        (rig.load(200, 0, 0), spread(&rig.world, "web")),
        (vec![], vec![1])
    );
    assert_explains(&rig.world, "web", "a request is waiting");
}

#[test]
fn updates_and_rollbacks_keep_the_count_within_the_bounds() {
    let mut rig = Rig::new(1, 1);
    update(&mut rig.world, "web", |spec| spec.task.force_update += 1);
    rig.load(4, 0, 400);
    let world = &mut rig.world;
    let version = service(world, "web").meta.version;
    run(
        world,
        &Request::RestorePreviousSpec {
            reference: "web".to_owned(),
            version,
        },
    );
    update(world, "web", |spec| spec.mode = Mode::default());
    assert_eq!(spread(world, "web"), [4]);
    update(world, "web", |spec| {
        spec.automation.autoscale.as_mut().unwrap().max = 2;
    });
    assert_eq!(spread(world, "web"), [2]);
    assert_refused(
        world,
        &Request::ScaleServices {
            scales: vec![("web".to_owned(), 1)],
        },
        "autoscaler",
    );
}

#[test]
fn a_broken_update_of_a_sleeping_service_is_rolled_back() {
    let world = &mut Rig::new(0, 0).world;
    update(world, "web", |spec| {
        (spec.task.force_update, spec.update.failure_action) = (1, FailureAction::Rollback);
    });
    world.end(&live(world, "web")[0].id, TaskState::Failed);
    pass(world, 10);
    assert_eq!(live(world, "web")[0].revision, 1);
}

#[test]
fn canaries_keep_a_replica_awake_and_their_rejection_restarts_none() {
    let mut rig = Rig::new(0, 1);
    let stable = live(&rig.world, "web");
    update(&mut rig.world, "web", |spec| {
        spec.routing.canary = Some(CanarySpec::default());
        spec.task.container.env.insert("V".to_owned(), "2".to_owned());
    });
    assert_eq!((rig.load(400, 0, 0), live(&rig.world, "web").len()), (vec![], 2));
    update(&mut rig.world, "web", |spec| spec.task.container.env.clear());
    assert_eq!(live(&rig.world, "web"), stable);
    assert_eq!(rig.load(400, 0, 0), [0]);
    // Its log can still be read.
    assert!(rig.world.view().task(&stable[0].id).is_some());
}

#[test]
fn the_update_of_a_sleeping_service_s_sidecar_ends() {
    let mut rig = Rig::new(0, 1);
    create(&mut rig.world, "side", 1, |spec| {
        spec.task.container.network = NetworkMode::Service;
        spec.task.container.network_service = Some("web".to_owned());
    });
    assert_eq!(rig.load(400, 0, 0), [0]);
    update(&mut rig.world, "side", |spec| spec.task.force_update += 1);
    pass(&mut rig.world, 10);
    let state = service(&rig.world, "side").update.as_ref().map(|it| it.state);
    assert_eq!(state, Some(UpdateState::Completed));
    assert_eq!(
        spread(&rig.world, "side"),
        [1],
        "the update wakes the service to try the sidecar"
    );
    assert_eq!(rig.load(400, 0, 0).last(), Some(&0));
    assert!(live(&rig.world, "side")[0].is_dormant());
    let wake = autoscaler::wake(&service(&rig.world, "web")).unwrap();
    run(&mut rig.world, &Request::ChangeAutomation(wake));
    assert_eq!(spread(&rig.world, "side"), [1]);
}

#[test]
fn growth_stops_at_the_quota_of_the_stack() {
    let mut rig = Rig::new(1, 1);
    let spec = service(&rig.world, "web").spec.clone();
    let reference = "web".to_owned();
    run(&mut rig.world, &Request::RemoveService { reference });
    rig.name = "shop_web";
    let spec = ServiceSpec {
        name: rig.name.to_owned(),
        labels: [(STACK_LABEL.to_owned(), "shop".to_owned())].into(),
        ..spec
    };
    run(&mut rig.world, &Request::CreateService { spec });
    let quota = |replicas| Request::ChangeQuota {
        stack: "shop".to_owned(),
        change: Some(Quota {
            replicas: Some(replicas),
            ..Quota::default()
        }),
    };
    run(&mut rig.world, &quota(3));
    assert_eq!(rig.load(60, 0, 900), [3]);
    assert!(
        rig.explanation()
            .contains("quota for replicas stops it at 3 replicas"),
        "{}",
        rig.explanation()
    );
    assert_eq!(rig.autoscaler.held_by_quotas().len(), 1);
    let beyond = shoal_core::request::AutomationChange::Scale {
        service: service(&rig.world, rig.name).id.clone(),
        from: 3,
        to: 4,
        reason: String::new(),
    };
    rig.world.request(&Request::ChangeAutomation(beyond)).unwrap_err();
    run(&mut rig.world, &quota(20));
    assert_eq!(rig.load(60, 0, 900), [7, 9]);
    assert!(rig.autoscaler.held_by_quotas().is_empty());
}
