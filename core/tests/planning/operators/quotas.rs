//! Tests that a quota binds every request by which an operator can grow a stack.

use super::*;
use shoal_core::{
    model::syntax::route::parse_route,
    plan::quota::Resource,
    request::{RunSource, ServiceChange},
    review::FindingCode,
};

const GIB: u64 = 1 << 30;

fn set_quota(world: &mut World, change: Option<Quota>) -> Result<Response, Rejection> {
    let stack = "shop".to_owned();
    world.request(&Request::ChangeQuota { stack, change })
}

fn memory(gibibytes: u64) -> Quota {
    Quota {
        memory: Some(Bytes(gibibytes * GIB)),
        ..Quota::default()
    }
}

fn resize(spec: &mut ServiceSpec, replicas: u32, gibibytes: u64) {
    spec.mode = Mode::Replicated { replicas };
    spec.task.container.limits.memory = Some(Bytes(gibibytes * GIB));
}

fn sized(replicas: u32, gibibytes: u64) -> Request {
    deploy(shop(|spec| resize(spec, replicas, gibibytes)))
}

fn scale(replicas: u32) -> Request {
    Request::ScaleServices {
        scales: vec![("shop_web".into(), replicas)],
    }
}

fn change(change: ServiceChange) -> Request {
    Request::ChangeServices {
        references: vec!["shop_web".into()],
        change,
    }
}

/// Returns a cluster in which the stack uses all 2 GiB of its quota, and once used 4 GiB.
fn full() -> World {
    let mut world = fixture();
    for request in [sized(2, 2), sized(2, 1)] {
        as_operator(&mut world, request).unwrap();
        world.run_workers();
        world.pass(std::time::Duration::from_secs(10));
        world.run_workers();
    }
    set_quota(&mut world, Some(memory(2))).unwrap();
    world
}

fn other(mode: Mode) -> Request {
    let mut spec = world::service("shop_other", mode);
    spec.labels = labels(STACK_LABEL, "shop");
    spec.task.container.limits.memory = Some(Bytes(GIB));
    Request::CreateService { spec }
}

const GROWING_REQUESTS: [fn(&World) -> Request; 11] = [
    |_| sized(3, 1),
    |_| scale(3),
    |world| update(world, |spec| resize(spec, 2, 2)),
    |_| other(Mode::Global),
    |_| {
        other(Mode::ReplicatedJob {
            completions: 9,
            concurrent: 1,
        })
    },
    |_| Request::RunService {
        source: RunSource::Deployed("shop_web".into()),
        options: Default::default(),
    },
    |_| Request::RollbackStack {
        reference: "shop".into(),
        to: None,
        prune: false,
    },
    |world| Request::RollbackService {
        reference: "shop_web".into(),
        version: web(world).meta.version,
        to: None,
    },
    |world| Request::RestorePreviousSpec {
        reference: "shop_web".into(),
        version: web(world).meta.version,
    },
    |world| {
        update(world, |spec| {
            spec.automation.autoscale = Some(AutoscaleSpec {
                min: 3,
                max: 4,
                cpu: Some(CpuNanos(GIB)),
                ..Default::default()
            });
        })
    },
    |world| {
        update(world, |spec| {
            spec.task.container.image = "web:2".into();
            spec.routing.routes.push(parse_route("a.shop.test:80").unwrap());
            spec.routing.canary = Some(CanarySpec {
                replicas: 1,
                weight: None,
                promote_after: None,
                max_errors: None,
            });
        })
    },
];

#[test]
fn every_way_to_grow_is_refused_to_an_operator_and_warns_an_administrator() {
    for request in GROWING_REQUESTS {
        let mut world = full();
        let request = request(&world);
        assert_forbidden(
            as_operator(&mut world, request.clone()),
            "quota of stack shop for memory: 2GiB in use",
        );
        let findings = world.findings(&request);
        assert!(
            findings
                .iter()
                .any(|finding| finding.code == FindingCode::QuotaExceeded),
            "{request:?}"
        );
    }
}

#[test]
fn a_stack_above_its_quota_may_stay_or_shrink() {
    let mut world = full();
    world.request(&sized(4, 1)).unwrap();
    world.run_workers();
    assert_eq!(world.problems(), ["stack shop: quota-exceeded"]);
    assert_forbidden(
        as_operator(&mut world, scale(5)),
        "4GiB in use, 5GiB asked for, 2GiB allowed",
    );
    for request in [
        sized(4, 1),
        scale(3),
        change(ServiceChange::Stop(Default::default())),
    ] {
        as_operator(&mut world, request).unwrap();
    }
    assert_forbidden(
        as_operator(&mut world, change(ServiceChange::Start)),
        "3GiB asked for",
    );
    as_operator(&mut world, scale(2)).unwrap();
    world.run_workers();
    assert_eq!(world.problems(), [""; 0]);
}

#[test]
fn a_quota_precedes_and_outlives_its_stack() {
    let mut world = fixture();
    let replicas = Quota {
        replicas: Some(2),
        ..Quota::default()
    };
    assert_forbidden(
        as_operator(
            &mut world,
            Request::ChangeQuota {
                stack: "shop".into(),
                change: Some(replicas),
            },
        ),
        "only administrators",
    );
    set_quota(&mut world, Some(replicas)).unwrap();
    set_quota(&mut world, Some(memory(8))).unwrap();
    for _ in 0..2 {
        assert_forbidden(
            as_operator(&mut world, sized(3, 1)),
            "replicas: 0 in use, 3 asked for, 2 allowed",
        );
        as_operator(&mut world, sized(2, 1)).unwrap();
        as_operator(&mut world, remove("shop")).unwrap();
    }
    set_quota(&mut world, Some(memory(0))).unwrap();
    as_operator(&mut world, sized(2, 9)).unwrap();
    set_quota(&mut world, None).unwrap();
    as_operator(&mut world, sized(3, 1)).unwrap();
    assert_eq!(
        set_quota(&mut world, None).unwrap_err().code,
        RejectionCode::NotFound
    );
    assert_eq!(
        set_quota(&mut world, Some(memory(0))).unwrap_err().code,
        RejectionCode::Invalid
    );
}

#[test]
fn a_service_needs_the_limits_that_the_quota_counts() {
    let mut world = fixture();
    let unlimited = deploy(shop(|_| {}));
    as_operator(&mut world, unlimited.clone()).unwrap();
    world.run_workers();
    set_quota(&mut world, Some(memory(2))).unwrap();
    assert_eq!(world.problems(), ["stack shop: quota-exceeded"]);
    as_operator(&mut world, unlimited.clone()).unwrap();
    assert_forbidden(
        as_operator(&mut world, scale(2)),
        "shop_web has no limit on memory",
    );
    as_operator(&mut world, sized(1, 2)).unwrap();
    assert_forbidden(as_operator(&mut world, unlimited), "has no limit on memory");
    let cpu = Some(CpuNanos(GIB));
    set_quota(
        &mut world,
        Some(Quota {
            cpu,
            ..Quota::default()
        }),
    )
    .unwrap();
    assert_forbidden(as_operator(&mut world, sized(1, 1)), "has no limit on CPUs");
}

#[test]
fn an_unfinished_update_keeps_its_earlier_limits_in_the_count() {
    let mut world = full();
    as_operator(&mut world, sized(1, 2)).unwrap();
    world.run_workers();
    world.pass(std::time::Duration::from_secs(10));
    // The updater could return both replicas to 2 GiB.
    let halved = update(&world, |spec| {
        resize(spec, 2, 1);
        spec.update.failure_action = FailureAction::Rollback;
    });
    assert_forbidden(as_operator(&mut world, halved), "4GiB asked for");

    let waiting = update(&world, |spec| {
        resize(spec, 1, 1);
        spec.update.order = UpdateOrder::StartFirst;
    });
    as_operator(&mut world, waiting).unwrap();
    assert_eq!(Resource::Memory.used(world.view(), "shop"), 2 * GIB);
    assert_forbidden(as_operator(&mut world, scale(2)), "3GiB asked for");
    world.run_workers();
    as_operator(&mut world, scale(2)).unwrap();
}
