//! Tests of the changes and warnings that a deploy reports, and of the backup policies that an operator may deploy.

use super::data::{add_node, report_path, service, volume};
use super::world::World;
use shoal_core::{
    model::*,
    request::{
        Request, Response, StoreChange, UserChange, VolumeChange,
        rejection::{Rejection, RejectionCode},
    },
    review::{
        Finding, Review,
        data::{DataReview, NodeSurvey, Survey, SurveyedPath, of_node_removal},
    },
    store::Change,
};
use std::time::Duration;

type Edit<T> = fn(&mut T);

const HOUR: Duration = Duration::from_secs(3600);

fn with_secret(password: &str) -> StackSpec {
    shop(|it| {
        let spec = PayloadSpec {
            kind: PayloadKind::Secret,
            name: String::new(),
            labels: Labels::new(),
            template: false,
        };
        let content = Some(password.as_bytes().to_vec().into());
        it.secrets
            .insert("key".into(), StackPayload::Own { spec, content });
        db(it).task.container.payloads.push(PayloadUse {
            kind: PayloadKind::Secret,
            source: "key".into(),
            target: "/key".into(),
            uid: 0,
            gid: 0,
            mode: 0o444,
        });
        let hook = Hook {
            command: vec![password.into()],
            user: None,
            privileged: false,
            workdir: None,
            env: Labels::new(),
        };
        it.backups.hooks.entry("db".into()).or_default().pre.push(hook);
    })
}

#[test]
fn deploys_and_rollbacks_list_settings_without_secrets() {
    let mut world = cluster(1);
    let mut report = |request: Request| {
        let (Response::Stack { settings, .. }, Review { findings, .. }) = world.reviewed(&request) else {
            panic!("expected a stack");
        };
        world.run_workers();
        let lines = settings
            .iter()
            .map(|it| format!("{:?} {} [{}]", it.action, it.subject, it.details.join(", ")));
        Vec::from_iter(
            lines.chain(
                Finding::messages(findings)
                    .into_iter()
                    .filter(|it| it.contains("backup")),
            ),
        )
    };
    let created = "Create backup policy of stack shop [every: 1h, keep: last=5, to: far]";
    assert_eq!(
        report(deploy(with_secret("one"))),
        [
            "Create backup hooks of service shop_db []",
            created,
            "Create secret shop_key []"
        ]
    );
    assert_eq!(report(deploy(with_secret("one"))), [""; 0]);
    let mut spec = with_secret("two");
    spec.backups.default = None;
    let hooks = "Update backup hooks of service shop_db [pre]";
    let secret = "Update secret shop_key [content]";
    let ended = "this ends the scheduled backups of shop_db; the existing ones stay in store far";
    assert_eq!(
        report(deploy(spec)),
        [hooks, "Remove backup policy of stack shop []", secret, ended]
    );
    assert_eq!(report(rollback()), [hooks, created, secret]);
    let lines = report(deploy(shop(|it| policy(it).keep.last = 6)));
    assert_eq!(
        lines[1],
        "Update backup policy of stack shop [keep: last=5 -> last=6]"
    );
}

pub(super) fn rename_db(spec: &mut StackSpec, source: &str) {
    spec.services = [("pg".into(), service("pg", 1, volume(source)))].into();
}

#[test]
fn a_likely_rename_that_cannot_be_refused_gets_a_warning() {
    let create = |source| Request::CreateService {
        spec: service("pg", 1, volume(source)),
    };
    let renamed = |prune| Request::DeployStack {
        spec: shop(|spec| rename_db(spec, "alias")),
        prune,
    };
    let sharer = shop(|spec| {
        spec.services
            .extend([("pg".into(), service("pg", 1, volume("shop_db")))]);
    });
    for (request, warns) in [
        (create("shop_db"), true),
        (create("other"), false),
        (renamed(false), true),
        (renamed(true), false),
        (deploy(sharer), false),
    ] {
        let mut world = cluster(1);
        world.request(&deploy(shop(|_| {}))).unwrap();
        world.run_workers();
        let response = format!("{:?}", world.findings(&request));
        assert_eq!(
            response.contains("`shoal service rm shop_db`"),
            warns,
            "{response}"
        );
    }
}

#[test]
fn a_rename_needs_pruning_until_its_bind_mount_is_known_to_hold_no_data() {
    const PATH: &str = "/srv/shop";
    let stack = |name: &str| Request::DeployStack {
        spec: shop(|spec| {
            spec.services = [(name.into(), service(name, 1, MountSource::bind(PATH, true)))].into();
        }),
        prune: false,
    };
    for (is_reported, has_run) in [(false, false), (true, false), (false, true), (true, true)] {
        let mut world = cluster(0);
        let node = add_node(&mut world, "n1");
        if is_reported {
            // A path that exists and gets no identity is a file or a socket.
            report_path(&mut world, &node, PATH, HostPath::Present);
        }
        world.request(&stack("db")).unwrap();
        if has_run {
            world.run_workers();
        }
        let refusal = world.request(&stack("pg")).err().map(|refusal| refusal.code);
        let expected = (!(is_reported && has_run)).then_some(RejectionCode::InUse);
        assert_eq!(refusal, expected, "reported: {is_reported}, run: {has_run}");
    }
}

#[test]
fn a_service_that_an_earlier_release_left_beside_its_successor_is_a_problem() {
    let mut world = cluster(1);
    world.request(&deploy(shop(|_| {}))).unwrap();
    let leftover = Service::clone(world.view().service_by_name("shop_db").unwrap());
    world
        .request(&deploy(shop(|spec| rename_db(spec, "shop_db"))))
        .unwrap();
    assert_eq!(world.problems(), [""; 0]);
    world.apply(vec![leftover.into()]);
    assert_eq!(world.problems(), ["service shop_db: second-writer"]);
}

#[test]
fn no_detour_lets_an_operator_expire_backups_sooner() {
    let harmful: [Edit<StackSpec>; 7] = [
        |it| policy(it).keep.last = 1,
        |it| {
            policy(it).keep = Retention {
                daily: 9,
                ..Retention::default()
            }
        },
        |it| policy(it).every = Some(HOUR / 2),
        |it| policy(it).set_schedule(None, Some("* * * * *".into()), None),
        |it| policy(it).exclude.push("*.db".into()),
        |it| policy(it).store = "old".into(),
        |it| {
            let mut own = policy(it).clone();
            own.keep.last = 1;
            it.backups.volumes.insert("shop_db".into(), own);
        },
    ];
    let detours = [
        deploy(shop(|_| {})),
        deploy(shop(|it| it.backups.default = None)),
        deploy(shop(|it| db(it).task.container.mounts.clear())),
        Request::RemoveStack {
            reference: "shop".into(),
        },
    ];
    for detour in detours {
        for edit in harmful {
            let mut world = backed_up();
            as_operator(&mut world, detour.clone()).unwrap();
            assert_refused(&mut world, deploy(shop(edit)));
            as_operator(&mut world, deploy(shop(|_| {}))).unwrap();
            world.request(&deploy(shop(edit))).unwrap();
            as_operator(&mut world, deploy(shop(edit))).unwrap();
        }
    }
}

#[test]
fn an_operator_may_keep_more_but_not_roll_that_back() {
    let edits: [Edit<StackSpec>; 2] = [
        |it| policy(it).keep.daily = 7,
        |it| policy(it).keep = Retention::default(),
    ];
    for edit in edits {
        let mut world = backed_up();
        as_operator(&mut world, deploy(with_new_image(shop(edit)))).unwrap();
        as_operator(&mut world, rollback()).unwrap();
        assert_eq!(
            world.view().stack_by_name("shop").unwrap().spec.backups,
            shop(edit).backups
        );
    }
    let mut world = backed_up();
    as_operator(
        &mut world,
        deploy(shop(|spec| policy(spec).every = Some(HOUR * 2))),
    )
    .unwrap();
    assert_refused(&mut world, rollback());
}

#[test]
fn an_operator_cannot_mount_a_volume_under_a_shorter_default() {
    let mut world = backed_up();
    let unmounted = shop(|it| {
        db(it).task.container.mounts.clear();
        policy(it).keep.last = 1;
    });
    as_operator(&mut world, deploy(unmounted)).unwrap();
    let Service { mut spec, meta, .. } = Service::clone(world.view().service_by_name("shop_db").unwrap());
    spec.task = service("db", 1, volume("shop_db")).task;
    assert_refused(
        &mut world,
        Request::UpdateService {
            reference: "shop_db".into(),
            version: meta.version,
            spec,
            force: false,
        },
    );
}

#[test]
fn policies_without_effect_are_reported() {
    let cases: [(&str, Edit<StackSpec>); 9] = [
        ("", |_| {}),
        ("store old is read-only", |it| policy(it).store = "old".into()),
        ("a file system (nfs)", |it| mount(it).source = with_driver("")),
        ("plugin rclone", |it| mount(it).source = with_driver("rclone")),
        ("network file system", |it| {
            mount(it).source = MountSource::bind("/nfs", true);
        }),
        ("anonymous", |it| {
            mount(it).source = MountSource::volume(None, false);
        }),
        ("/data of service shop_db", |it| {
            mount(it).target = "/other".into();
            db(it).mode = Mode::Replicated { replicas: 2 };
        }),
        ("has no effect", |it| {
            mount(it).source = MountSource::Tmpfs {
                size: None,
                mode: None,
            }
        }),
        ("none of its services", |it| {
            it.backups.volumes = [("shop_x".into(), policy(it).clone())].into();
        }),
    ];
    for (expected, edit) in cases {
        let found = review(&mut cluster(1), shop(edit));
        assert!(
            found.contains(expected) && found.is_empty() == expected.is_empty(),
            "{expected}: {found}"
        );
    }
}

#[test]
fn only_data_that_can_split_is_reported() {
    let folder = |path| MountSource::bind(path, true);
    let app = |edit: Edit<ServiceSpec>| {
        let mut spec = service("a", 3, volume("files"));
        edit(&mut spec);
        vec![spec]
    };
    let pair = |one, other| vec![service("a", 1, one), service("b", 1, other)];
    let autoscaled = app(|it| {
        it.mode = Mode::Replicated { replicas: 1 };
        let cpu = Some(CpuNanos(500_000_000));
        it.automation.autoscale = Some(AutoscaleSpec {
            min: 1,
            max: 2,
            cpu,
            requests: None,
            down_after: HOUR,
        });
    });
    let mut cases = vec![
        (false, app(|_| {})),
        (false, autoscaled),
        (true, app(|it| it.task.placement.max_replicas_per_node = 1)),
        (true, app(|it| it.mode = Mode::Global)),
        (
            false,
            app(|it| {
                it.mode = Mode::ReplicatedJob {
                    completions: 2,
                    concurrent: 1,
                }
            }),
        ),
        (true, pair(folder("/media"), folder("/media/films"))),
        (false, pair(folder("/media"), folder("/media2"))),
        (false, pair(folder("/media"), folder("/media"))),
        (false, pair(volume("files"), volume("files"))),
        (false, app(|it| it.task.container.mounts[0].read_only = true)),
        (
            false,
            app(|it| it.task.placement.constraints.push("node.hostname==n1".into())),
        ),
    ];
    let folders = ["/nfs", "/project/data", "/var/log", "/var/run/docker.sock"].map(folder);
    let harmless = folders
        .into_iter()
        .chain([volume("files-{{.Task.Slot}}"), with_driver("")]);
    cases.extend(harmless.map(|source| (false, vec![service("a", 3, source)])));
    for (index, (splits, services)) in cases.into_iter().enumerate() {
        let services = services.into_iter().map(|it| (it.name.clone(), it)).collect();
        let spec = StackSpec {
            name: "shop".into(),
            services,
            ..StackSpec::default()
        };
        assert_eq!(review(&mut cluster(1), spec.clone()), "", "case {index}");
        let found = review(&mut cluster(2), spec);
        assert_eq!(found.contains("is not shared"), splits, "case {index}: {found}");
    }
}

#[test]
fn dockers_volume_is_reported_until_a_node_has_one() {
    let mut world = cluster(1);
    let spec = shop(|it| mount(it).source = volume("former"));
    let found = review(&mut world, spec.clone());
    assert!(
        found.contains("tar -C '/my docker' -c . | shoal volume import former"),
        "{found}"
    );
    world.run_workers();
    assert_eq!(review(&mut world, spec), "");
}

#[test]
fn removing_a_node_reports_data_without_a_backup() {
    let of_removal = |world: &World| {
        let nodes = world.view().nodes();
        String::from_iter(
            nodes
                .flat_map(|node| of_node_removal(world.view(), node))
                .map(|finding| finding.message),
        )
    };
    let mut world = cluster(1);
    world.request(&deploy(shop(|_| {}))).unwrap();
    world.run_workers();
    assert!(of_removal(&world).starts_with("volume shop_db stays on the disk of n1"));
    assert_eq!(of_removal(&backed_up()), "");
}

pub(super) fn cluster(nodes: usize) -> World {
    with_stores(World::new(1), nodes)
}

fn with_stores(mut world: World, nodes: usize) -> World {
    for number in 1..=nodes {
        add_node(&mut world, &format!("n{number}"));
    }
    for (name, read_only) in [("far", false), ("old", true)] {
        let store = BackupStore {
            name: name.into(),
            meta: Meta::default(),
            location: StoreLocation::Folder(format!("/{name}")),
            password: SecretText("long enough".into()),
            read_only,
        };
        world
            .request(&Request::ChangeBackupStore(StoreChange::Create(store)))
            .unwrap();
    }
    world
}

/// Returns a cluster in which an operator has deployed `shop`, and its volume has a backup.
pub(super) fn backed_up() -> World {
    let mut world = cluster(1);
    let rights = UserRights {
        role: UserRole::Operator,
        stacks: vec!["shop".into()],
        hosts: Vec::new(),
        ports: Vec::new(),
        shared: Vec::new(),
    };
    world
        .request(&Request::ChangeUser(UserChange::Set {
            name: "ci".into(),
            rights,
            version: None,
        }))
        .unwrap();
    as_operator(&mut world, deploy(shop(|_| {}))).unwrap();
    let node = shoal_core::store::resolve::node(world.view(), "n1")
        .unwrap()
        .id
        .clone();
    world
        .request(&Request::ChangeVolumes(VolumeChange::Track {
            name: "shop_db".into(),
            node,
        }))
        .unwrap();
    let mut record = ClusterVolume::clone(world.view().cluster_volume("shop_db").unwrap());
    record.replicas.get_mut(&1).unwrap().backup.last = Some(Backup::default());
    world.apply(vec![Change::Put(record.into())]);
    world
}

/// Deploys a stack and returns the warnings about its data. Every image has a `VOLUME`, `/nfs` is a network file
/// system, the folder `/existing` exists, and Docker has the volume `former`.
pub(super) fn review(world: &mut World, spec: StackSpec) -> String {
    let before = world.view().clone();
    world.request(&deploy(spec)).unwrap();
    let after = world.view();
    let review = DataReview::of_stack(&before, after, &after.stack_by_name("shop").unwrap().id).unwrap();
    let queries = review.queries();
    let probe = |path: &str| SurveyedPath {
        state: if path == "/existing" {
            HostPath::Present
        } else {
            HostPath::Missing
        },
        on_network: path == "/nfs",
        in_memory: false,
        is_file: false,
    };
    let node = NodeSurvey {
        paths: queries
            .paths
            .iter()
            .map(|path| (path.clone(), probe(path)))
            .collect(),
        docker_volumes: queries
            .volumes
            .get("former")
            .map(|name| (name.clone(), "/my docker".into()))
            .into_iter()
            .collect(),
        ..NodeSurvey::default()
    };
    let survey = Survey {
        nodes: after.nodes().map(|it| (it.id.clone(), node.clone())).collect(),
        images: queries
            .images
            .into_keys()
            .map(|image| (image, ["/data/".into()].into()))
            .collect(),
        project_paths: ["/project".into()].into(),
    };
    Finding::messages(review.findings(&survey)).join("\n")
}

fn as_operator(world: &mut World, request: Request) -> Result<(), Rejection> {
    world.request(&Request::AsUser {
        name: "ci".into(),
        request: Box::new(request),
    })?;
    world.run_workers();
    Ok(())
}

#[track_caller]
fn assert_refused(world: &mut World, request: Request) {
    let rejection = as_operator(world, request).unwrap_err();
    assert_eq!(rejection.code, RejectionCode::Forbidden, "{rejection}");
    assert!(
        rejection.message.contains("existing backups of volume shop_db"),
        "{rejection}"
    );
}

pub(super) fn shop(edit: impl FnOnce(&mut StackSpec)) -> StackSpec {
    let services = [("db".into(), service("db", 1, volume("shop_db")))].into();
    let mut spec = StackSpec {
        name: "shop".into(),
        services,
        ..StackSpec::default()
    };
    let policy = spec.backups.default.insert(BackupPolicy::new("far".into()));
    (policy.every, policy.keep.last) = (Some(HOUR), 5);
    edit(&mut spec);
    spec
}

/// Gives a rollback something to undo.
pub(super) fn with_new_image(mut spec: StackSpec) -> StackSpec {
    db(&mut spec).task.container.image = "web:2".into();
    spec
}

pub(super) fn policy(spec: &mut StackSpec) -> &mut BackupPolicy {
    spec.backups.default.as_mut().unwrap()
}

pub(super) fn db(spec: &mut StackSpec) -> &mut ServiceSpec {
    spec.services.get_mut("db").unwrap()
}

pub(super) fn mount(spec: &mut StackSpec) -> &mut Mount {
    &mut db(spec).task.container.mounts[0]
}

fn with_driver(name: &str) -> MountSource {
    let mut source = volume("shop_db");
    if let MountSource::Volume { driver, .. } = &mut source {
        driver.name = name.into();
        driver.options = [
            ("type".into(), "nfs".into()),
            ("device".into(), ":/export".into()),
        ]
        .into();
    }
    source
}

pub(super) fn deploy(spec: StackSpec) -> Request {
    Request::DeployStack { spec, prune: true }
}

pub(super) fn rollback() -> Request {
    Request::RollbackStack {
        reference: "shop".into(),
        to: Some(1),
        prune: true,
    }
}
