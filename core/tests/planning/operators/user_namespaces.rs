//! Tests of the cluster's defaults for isolation, and of the validation and placement of private user namespaces.

use super::*;
use shoal_core::{
    report::{explain, verdict},
    request::{RunSource, pending_user_namespaces},
};

fn configure(world: &mut World, edit: impl FnOnce(&mut ClusterSpec)) -> Result<Response, Rejection> {
    let Cluster { mut spec, meta, .. } = Cluster::clone(world.view().cluster().unwrap());
    edit(&mut spec);
    world.request(&Request::UpdateCluster {
        version: meta.version,
        spec,
    })
}

fn with_mode(mode: Option<UserNamespace>) -> Request {
    deploy(shop(|spec| spec.task.container.user_namespace = mode))
}

fn create(name: &str, edit: impl FnOnce(&mut ContainerSpec)) -> Request {
    let mut spec = world::service(name, Mode::Replicated { replicas: 1 });
    edit(&mut spec.task.container);
    Request::CreateService { spec }
}

fn private(container: &mut ContainerSpec) {
    container.user_namespace = Some(UserNamespace::Private);
}

#[test]
fn the_default_is_stored_and_only_an_administrator_overrides_it() {
    let mut world = fixture();
    let host = Some(UserNamespace::Host);
    let state = |world: &World| (web(world).revision, web(world).spec.task.container.user_namespace);
    for mode in [None, host] {
        as_operator(&mut world, with_mode(mode)).unwrap();
        world.run_workers();
        assert_eq!(state(&world), (1, None));
    }
    configure(&mut world, |spec| spec.operator_userns = true).unwrap();
    as_operator(&mut world, with_mode(None)).unwrap();
    let index = world.view().index();
    as_operator(&mut world, with_mode(None)).unwrap();
    world.request(&with_mode(None)).unwrap();
    assert_eq!(
        (state(&world), world.view().index()),
        ((2, Some(UserNamespace::Private)), index)
    );

    let rollback = Request::RollbackService {
        reference: "shop_web".into(),
        version: web(&world).meta.version,
        to: Some(1),
    };
    let opt_out = update(&world, |spec| spec.task.container.user_namespace = host);
    for request in [with_mode(host), opt_out, rollback] {
        assert_forbidden(as_operator(&mut world, request), "the host's user namespace");
    }
    world.request(&with_mode(host)).unwrap();
    assert_eq!(state(&world).1, host);

    world.request(&deploy(stack("other", |_| {}))).unwrap();
    let other = world.view().service_by_name("other_web").unwrap();
    assert_eq!(other.spec.task.container.user_namespace, None);
}

#[test]
fn a_service_from_before_the_default_is_named_and_its_runs_get_the_namespace() {
    let mut world = fixture();
    as_operator(&mut world, with_mode(None)).unwrap();
    assert_eq!(pending_user_namespaces(world.view()), None);
    configure(&mut world, |spec| spec.operator_userns = true).unwrap();
    let run = Request::RunService {
        source: RunSource::Deployed("shop_web".into()),
        options: Default::default(),
    };
    as_operator(&mut world, run).unwrap();
    let view = world.view();
    let job = view.service_by_name("shop_web-run-1").unwrap();
    assert!(job.spec.task.container.has_private_users());
    let warning = pending_user_namespaces(view).unwrap();
    assert!(warning.ends_with(": shop_web"), "{warning}");
}

#[test]
fn host_namespaces_and_privileges_are_refused_with_it() {
    let options: [(&str, Edit<ContainerSpec>); 6] = [
        ("privileged", |container| container.privileged = true),
        ("network_mode: host", |container| {
            container.network = NetworkMode::Host;
        }),
        ("pid: host", |container| container.host_pid = true),
        ("ipc: host", |container| container.ipc = IpcMode::Host),
        ("uts: host", |container| container.sandbox.host_uts = true),
        ("cgroup: host", |container| {
            container.sandbox.private_cgroup_namespace = Some(false);
        }),
    ];
    for (option, edit) in options {
        let request = create("web", |container| {
            private(container);
            edit(container);
        });
        let message = fixture().request(&request).unwrap_err().message;
        assert!(
            message.contains("userns_mode: private") && message.contains(option),
            "{message}"
        );
    }
}

#[test]
fn a_sidecar_agrees_with_its_owner() {
    let mut world = fixture();
    world.request(&with_mode(Some(UserNamespace::Private))).unwrap();
    let share = |container: &mut ContainerSpec| container.pid_service = Some("shop_web".into());
    let sidecar = create("side", |container| {
        share(container);
        private(container);
    });
    let assert_refused = |world: &mut World, request| {
        let message = world.request(&request).unwrap_err().message;
        assert!(
            message.contains("side shares the namespaces of shop_web"),
            "{message}"
        );
    };
    assert_refused(&mut world, create("side", share));
    world.request(&sidecar).unwrap();
    assert_refused(&mut world, with_mode(None));
    world.request(&remove("shop")).unwrap();
    assert_refused(&mut world, with_mode(None));
}

#[test]
fn only_a_node_with_the_ability_is_chosen() {
    let mut world = World::new(1);
    let obstacle = Some("user.max_user_namespaces is 0".to_owned());
    let mut last = None;
    for (name, user_namespaces) in [("old", None), ("off", Some(UserNamespaceSupport { obstacle }))] {
        let (node, description) = world::node(&mut world.ids, name);
        last = Some((node.id.clone(), description.clone()));
        world.add_node(
            node,
            NodeDescription {
                user_namespaces,
                ..description
            },
        );
    }
    world
        .request(&deploy(stack("shop", |spec| private(&mut spec.task.container))))
        .unwrap();
    world.run_workers();
    assert_eq!(
        explain::service(world.view(), &web(&world), world.now).reasons[0].detail,
        "no private user namespaces on 2 nodes (off: user.max_user_namespaces is 0, old: its version of Shoal is too old)"
    );
    let tones = |world: &World| Vec::from_iter(world.view().tasks().map(|task| verdict::of_task(task).tone));
    assert_eq!(tones(&world), [verdict::Tone::Warn]);
    let (node, description) = last.unwrap();
    world.open_session(&node, description);
    world.run_workers();
    assert_eq!(world.workers[&node].tasks.len(), 1);
    assert_eq!(tones(&world), [verdict::Tone::Good]);
}

#[test]
fn the_default_limit_on_processes_reaches_running_tasks_without_their_own() {
    let mut world = fixture();
    world
        .request(&create("own", |container| container.limits.pids = Some(7)))
        .unwrap();
    world
        .request(&create("unlimited", |container| container.limits.pids = Some(0)))
        .unwrap();
    world.run_workers();
    let tasks = |world: &World| Vec::from_iter(world.view().tasks().cloned());
    let before = tasks(&world);
    for default in [Some(100), Some(200), None] {
        configure(&mut world, |spec| spec.default_pids_limit = default).unwrap();
        world.run_workers();
        let assigned = world.workers.values().flat_map(|worker| worker.tasks.values());
        let mut limits = Vec::from_iter(
            assigned.map(|task| (task.service_name.as_str(), task.spec.container.limits.pids)),
        );
        limits.sort_unstable();
        assert_eq!(
            limits,
            [("bank_web", default), ("own", Some(7)), ("unlimited", Some(0))]
        );
        assert_eq!(tasks(&world), before);
    }
}
