//! Tests of the losses that a review finds, and of data and backups that must survive the edits of a project.

use super::{
    data::{nodes_of, service, volume, why},
    data_identity::{describe, report},
    deploys::{backed_up, cluster, db, deploy, mount, policy, rename_db, rollback, shop},
    world::{self, World},
};
use shoal_core::{
    data::volumes::{backups, policy::default_policy, usage},
    model::*,
    request::{AutomationChange, JobAction, Request, StoreChange},
    review::{FindingCode, Gate, Level, data::of_node_removal},
    store::resolve,
};
use std::time::Duration;

type Edit = fn(&mut StackSpec);

/// Carries out a deploy or rollback, and returns the codes of its warnings and losses.
fn codes(world: &mut World, request: &Request) -> Vec<FindingCode> {
    let findings = world.findings(request);
    world.run_workers();
    findings
        .iter()
        .map(|finding| finding.code)
        .filter(|code| code.level() > Level::Note)
        .collect()
}

fn without_backups(edit: impl FnOnce(&mut StackSpec)) -> Request {
    deploy(StackSpec {
        backups: StackBackups::default(),
        ..shop(edit)
    })
}

fn node(world: &World, name: &str) -> NodeId {
    resolve::node(world.view(), name).unwrap().id.clone()
}

fn effective_policy(world: &World) -> BackupPolicy {
    backups::policies(world.view())[&node(world, "n1")]["shop_db"].clone()
}

#[test]
fn an_edit_is_a_loss_if_it_leaves_data_behind_also_after_down() {
    let cases: [(Edit, bool); 6] = [
        (|_| {}, false),
        (|spec| mount(spec).source = volume("existing"), true),
        (|spec| rename_db(spec, "shop_db"), false),
        (|spec| mount(spec).source = volume("shop_new"), true),
        (|spec| rename_db(spec, "shop_new"), true),
        (
            |spec| {
                rename_db(spec, "shop_new");
                spec.services.get_mut("pg").unwrap().task.container.mounts[0].target = "/moved".into();
            },
            true,
        ),
    ];
    for (index, (edit, is_loss)) in cases.into_iter().enumerate() {
        for is_down in [false, true] {
            let mut world = cluster(1);
            let one = node(&world, "n1");
            report(&mut world, &one, "shop_db", 1, Some(("shop_db", 1)));
            report(&mut world, &one, "existing", 2, None);
            if !is_down {
                assert_eq!(codes(&mut world, &without_backups(|_| {})), []);
            }
            let expected = Vec::from_iter(is_loss.then_some(FindingCode::DataReplaced));
            assert_eq!(
                codes(&mut world, &without_backups(edit)),
                expected,
                "{index} {is_down}"
            );
        }
    }
}

#[test]
fn a_moved_mount_gets_a_warning_unless_the_program_changes_too() {
    for (changes_program, expected) in [(false, vec![FindingCode::MountMoved]), (true, vec![])] {
        let mut world = cluster(1);
        codes(&mut world, &without_backups(|_| {}));
        let moved = without_backups(|spec| {
            mount(spec).target = "/moved".into();
            db(spec).task.container.workdir = changes_program.then(|| "/moved".into());
        });
        assert_eq!(codes(&mut world, &moved), expected);
    }
}

#[test]
fn a_variable_that_names_another_folder_of_the_data_gets_a_warning() {
    for (name, folder, is_moved) in [
        ("PGDATA", "/sub", true),
        ("PGDATA", "/", false),
        ("LOG", "/sub", false),
        ("DATABASE", "2", false),
    ] {
        let mut world = cluster(1);
        codes(&mut world, &without_backups(|_| {}));
        let edited = without_backups(|spec| {
            let value = format!("{}{folder}", mount(spec).target);
            db(spec).task.container.env.insert(name.into(), value);
        });
        assert_eq!(
            codes(&mut world, &edited),
            Vec::from_iter(is_moved.then_some(FindingCode::MountMoved)),
            "{name}"
        );
    }
}

#[test]
fn a_rename_of_a_service_and_its_volume_is_a_loss_without_pruning_too() {
    let mut world = cluster(1);
    codes(&mut world, &deploy(shop(|_| {})));
    let spec = shop(|spec| rename_db(spec, "shop_new"));
    assert!(
        codes(&mut world, &Request::DeployStack { spec, prune: false }).contains(&FindingCode::DataReplaced)
    );
}

#[test]
fn a_gate_refuses_a_loss_until_it_is_accepted() {
    let mut world = cluster(1);
    codes(&mut world, &without_backups(|_| {}));
    let gated = |subject: &str| Request::Gated {
        gate: Gate {
            client_format: None,
            refuses: Some(Level::Loss),
            accepted: [("data-unmounted".to_owned(), subject.to_owned())].into(),
        },
        request: Box::new(without_backups(|spec| db(spec).task.container.mounts.clear())),
    };
    let rejection = world.request(&gated("other")).unwrap_err();
    assert!(
        rejection.message.contains("no longer mounts volume shop_db"),
        "{rejection}"
    );
    let (_, review) = world.request(&gated("shop_db")).unwrap().into_parts();
    let reported = review
        .findings
        .iter()
        .filter(|finding| finding.level > Level::Note);
    assert_eq!(
        Vec::from_iter(reported.map(|finding| finding.code)),
        [FindingCode::DataUnmounted]
    );
    world.run_workers();
    let one = node(&world, "n1");
    describe(&mut world, &one, |node| node.volumes.clear());
    assert_eq!(codes(&mut world, &rollback()), [FindingCode::DataReplaced]);
}

#[test]
fn a_task_waits_for_a_filled_volume_on_another_node() {
    for stack in ["shop", "archive"] {
        for constraints in [vec![], vec!["node.hostname==n1".to_owned()]] {
            let mut world = cluster(2);
            let [one, two] = ["n1", "n2"].map(|name| node(&world, name));
            report(&mut world, &one, "shop_db", 1, Some(("shop_db", 1)));
            report(&mut world, &two, "shop_reports", 2, Some(("shop_worker", 1)));
            let merged = without_backups(|spec| {
                spec.name = stack.to_owned();
                let task = &mut db(spec).task;
                task.placement.constraints = constraints;
                task.container.mounts.push(Mount {
                    source: volume("shop_reports"),
                    target: "/reports".into(),
                    read_only: false,
                });
            });
            codes(&mut world, &merged);
            let name = format!("{stack}_db");
            assert_eq!(nodes_of(&world, &name), [None]);
            assert!(why(&world, &name).contains("the task's other data is on node"));
        }
    }
}

#[test]
fn a_drain_and_a_removal_cover_the_data_of_a_stack_that_is_down() {
    let mut world = cluster(2);
    let one = node(&world, "n1");
    report(&mut world, &one, "shop_db", 1, Some(("shop_db", 1)));
    report(&mut world, &one, "shop_files", 2, Some(("shop_web", 1)));
    report(&mut world, &one, "logs", 3, Some(("agent", 0)));
    let view = world.view();
    assert_eq!(
        usage::moving_groups(view, &one),
        [["shop_db".to_owned(), "shop_files".to_owned()].into()]
    );
    assert_eq!(of_node_removal(view, view.node(&one).unwrap()).len(), 2);
}

#[test]
fn a_reader_adds_its_schedule_and_never_shortens_the_retention() {
    let mut world = backed_up();
    let reader = shop(|spec| {
        spec.name = "archive".into();
        mount(spec).read_only = true;
        (policy(spec).every, policy(spec).keep.last) = (Some(Duration::from_secs(1800)), 1);
    });
    assert_eq!(codes(&mut world, &deploy(reader)), []);
    let combined = effective_policy(&world);
    assert_eq!(
        (combined.every, combined.keep.last),
        (Some(Duration::from_secs(1800)), 10)
    );
    codes(
        &mut world,
        &Request::RemoveStack {
            reference: "shop".into(),
        },
    );
    assert_eq!(effective_policy(&world), combined);
}

#[test]
fn only_a_deploy_shortens_the_retention_and_that_is_a_loss() {
    for is_per_volume in [false, true] {
        let mut world = backed_up();
        let longer = shop(|spec| {
            policy(spec).keep.last = 100;
            let own = spec.backups.default.take_if(|_| is_per_volume);
            spec.backups
                .volumes
                .extend(own.map(|policy| ("shop_db".to_owned(), policy)));
        });
        assert_eq!(
            codes(&mut world, &deploy(super::deploys::with_new_image(longer))),
            []
        );
        assert_eq!(codes(&mut world, &rollback()), []);
        assert_eq!(effective_policy(&world).keep.last, 100);
        assert_eq!(
            codes(&mut world, &deploy(shop(|_| {}))),
            [FindingCode::RetentionShortened]
        );
    }
}

#[test]
fn deploys_and_rollbacks_keep_the_default_policy() {
    let mut world = cluster(1);
    let store = BackupStore {
        name: "default".into(),
        location: StoreLocation::Folder("/default".into()),
        ..BackupStore::clone(world.view().backup_store("far").unwrap())
    };
    world
        .request(&Request::ChangeBackupStore(StoreChange::Create(store)))
        .unwrap();
    codes(&mut world, &without_backups(|_| {}));
    for request in [
        deploy(shop(|spec| *policy(spec) = default_policy())),
        without_backups(|spec| db(spec).task.container.image = "web:2".into()),
        rollback(),
    ] {
        assert_eq!(codes(&mut world, &request), []);
        assert_eq!(effective_policy(&world), default_policy());
    }
}

#[test]
fn a_task_starts_on_the_node_that_has_the_folder_of_its_sidecar() {
    for names in [["n1", "n2"], ["n2", "n1"]] {
        let mut world = cluster(2);
        for (name, state) in names.into_iter().zip([HostPath::Present, HostPath::Missing]) {
            let id = node(&world, name);
            describe(&mut world, &id, |node| {
                node.host_paths = [("/media".to_owned(), state)].into();
            });
        }
        let mut sidecar = service("client", 1, MountSource::bind("/media", true));
        sidecar.task.container.pid_service = Some("db".into());
        codes(
            &mut world,
            &without_backups(|spec| spec.services.extend([("client".into(), sidecar)])),
        );
        assert_eq!(nodes_of(&world, "shop_db"), [Some(node(&world, names[0]))]);
    }
}

#[test]
fn a_second_stack_that_writes_to_the_same_data_gets_a_warning() {
    let mut world = cluster(1);
    codes(&mut world, &without_backups(|_| {}));
    let staging = without_backups(|spec| {
        spec.name = "staging".into();
        db(spec).task.container.image = "staging-db".into();
    });
    assert_eq!(codes(&mut world, &staging), [FindingCode::SecondWriter]);
}

#[test]
fn a_deploy_does_not_wait_for_the_next_run_of_a_scheduled_job() {
    let release = |image: &str| {
        without_backups(|spec| {
            let mut job = world::service("fetch", Mode::GlobalJob);
            job.automation.schedule.get_or_insert_default().cron.expression = "@yearly".into();
            (job.task.container.image, db(spec).task.container.image) = (image.into(), image.into());
            db(spec).depends_on.push(Dependency {
                service: "fetch".into(),
                condition: StartCondition::Completed,
                restart: false,
            });
            spec.services.insert("fetch".into(), job);
        })
    };
    let waits = |world: &World| {
        world
            .view()
            .service_by_name("shop_db")
            .unwrap()
            .awaits_dependencies
    };
    let mut world = cluster(1);
    codes(&mut world, &release("one"));
    assert!(waits(&world));
    let run = AutomationChange::Job {
        reference: "shop_fetch".into(),
        action: JobAction::Run,
    };
    world.request(&Request::ChangeAutomation(run)).unwrap();
    world.run_workers();
    let job = &world.view().service_by_name("shop_fetch").unwrap().id;
    let task = world
        .view()
        .tasks_of_service(job)
        .find(|task| task.status.state == TaskState::Running)
        .unwrap()
        .id
        .clone();
    world.end(&task, TaskState::Complete);
    world.run_workers();
    codes(&mut world, &release("two"));
    assert!(!waits(&world));
}
