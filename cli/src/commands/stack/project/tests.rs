//! Tests of bind plans, the resulting mounts, and the hash and size limit of shipped files.
//!
//! They need no daemon; `tests/tests/regular/cluster/project_files.rs` covers real deploys.

use super::{
    binds::{BindPlan, Cluster, PathKind, Policy, Project, Source, decide},
    mounts::{Image, Images, rewrite},
    tree::{Budget, MAX_BYTES, Tree},
};
use shoal_core::model::{
    Availability, HostPath, IdGen, Meta, Mode, Mount, MountSource, Node, NodeDescription, NodeId, NodeSpec,
    NodeState, NodeStatus, PROJECT_FOLDER_LABEL, Role, ServiceSpec, StackSpec, Timestamp, WallTime,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::fs::PermissionsExt,
    path::Path,
};

/// Builds the stack `shop` from services with binds such as `conf:ro`. Each is mounted at its own relative path.
fn stack(services: &[(&str, &[&str])]) -> StackSpec {
    let mut stack = StackSpec {
        name: "shop".to_owned(),
        ..StackSpec::default()
    };
    for (name, binds) in services {
        let mut service = ServiceSpec::default();
        for bind in *binds {
            let path = bind.trim_end_matches(":ro");
            service.task.container.mounts.push(Mount {
                source: MountSource::bind(format!("/p/{path}"), true),
                target: format!("/{path}"),
                read_only: bind.ends_with(":ro"),
            });
        }
        stack.services.insert((*name).to_owned(), service);
    }
    stack
}

/// Builds a project in which a name with a dot is a file, `new` is missing, and everything else is a
/// directory.
fn project(stack: &StackSpec) -> Project {
    let binds = stack
        .services
        .values()
        .flat_map(|it| shoal_core::data::host_paths::binds(&it.task.container));
    let source = |path: &str| Source {
        kind: match path {
            _ if path.contains('.') => PathKind::File,
            _ if path.ends_with("new") => PathKind::Missing,
            _ => PathKind::Dir,
        },
        on_network: path.contains("nfs"),
    };
    Project {
        dir: "/p".to_owned(),
        sources: binds.map(|(path, _)| (path.clone(), source(path))).collect(),
        data_files: BTreeSet::new(),
    }
}

fn cluster(is_remote: bool, nodes: u64) -> Cluster {
    let node = |number: u64| Node {
        id: NodeId::mint(&mut IdGen::from_number(number)),
        meta: Meta::default(),
        spec: NodeSpec {
            labels: BTreeMap::new(),
            role: Role::Manager,
            availability: Availability::Active,
        },
        description: Some(NodeDescription {
            hostname: format!("n{number}"),
            ..NodeDescription::default()
        }),
        status: NodeStatus {
            state: NodeState::Ready,
            message: String::new(),
            since: WallTime(0),
            at: Timestamp::ZERO,
            avoided: false,
            awaits_managers: false,
        },
        manager: None,
        key_digest: None,
        root_step: 0,
    };
    let nodes: Vec<Node> = (1..=nodes).map(node).collect();
    Cluster {
        is_remote,
        local_node: Some(nodes[0].id.clone()),
        nodes,
        running: BTreeMap::new(),
    }
}

/// Returns a short description of each plan, in path order.
fn plans(stack: &StackSpec, cluster: &Cluster, policy: Policy) -> Vec<String> {
    let plans = decide(stack, &project(stack), cluster, policy).into_values();
    let describe = |plan| match plan {
        BindPlan::Host(_) => "host".to_owned(),
        BindPlan::Existing { path, .. } => format!("kept {path}"),
        BindPlan::LocalData => "local".to_owned(),
        BindPlan::Volume { root } => format!("volume {root}"),
        BindPlan::Shipped => "shipped".to_owned(),
    };
    plans.map(describe).collect()
}

fn set_running(cluster: &mut Cluster, stack: &StackSpec) {
    let services = stack.services.iter();
    cluster.running = services
        .map(|(name, it)| (name.clone(), it.task.container.clone()))
        .collect();
}

#[test]
fn files_are_shipped_and_writable_dirs_are_data() {
    let stack = stack(&[("web", &["a.conf", "data", "new", "nfs", "site:ro"])]);
    let decided = |cluster, policy| plans(&stack, &cluster, policy);
    assert_eq!(
        decided(cluster(true, 1), Policy::Auto),
        ["shipped", "volume /p/data", "volume /p/new", "host", "shipped"]
    );
    assert_eq!(
        decided(cluster(false, 3), Policy::Auto),
        ["shipped", "local", "local", "host", "shipped"]
    );
    assert_eq!(decided(cluster(false, 1), Policy::Auto), ["host"; 5]);
    assert_eq!(decided(cluster(true, 3), Policy::Host), ["host"; 5]);
}

#[test]
fn data_becomes_a_volume_if_this_node_cannot_run_its_services() {
    let changes: [fn(&mut ServiceSpec, &mut Cluster); 3] = [
        |service, _| service.task.placement.constraints = vec!["node.hostname==n2".to_owned()],
        |service, _| service.mode = Mode::Global,
        |_, cluster| cluster.nodes[0].spec.availability = Availability::Drain,
    ];
    for change in changes {
        let mut stack = stack(&[("db", &["data"])]);
        let mut cluster = cluster(false, 2);
        change(stack.services.get_mut("db").unwrap(), &mut cluster);
        assert_eq!(plans(&stack, &cluster, Policy::Auto), ["volume /p/data"]);
    }
}

#[test]
fn a_running_stack_keeps_its_paths() {
    let stack = stack(&[("web", &["a.conf", "data"])]);
    let mut cluster = cluster(true, 3);
    set_running(&mut cluster, &stack);
    assert_eq!(
        plans(&stack, &cluster, Policy::Auto),
        ["kept /p/a.conf", "kept /p/data"]
    );
    assert_eq!(plans(&stack, &cluster, Policy::Ship), ["shipped", "kept /p/data"]);

    let mounts = &mut cluster.running.get_mut("web").unwrap().mounts;
    mounts[0].source = MountSource::bind("/other/checkout/a.conf", false);
    mounts[1].source = MountSource::bind("/other/checkout/data", true);
    assert_eq!(
        plans(&stack, &cluster, Policy::Auto),
        ["shipped", "kept /other/checkout/data"]
    );
}

#[test]
fn data_stays_where_an_earlier_deploy_left_it() {
    let stack = stack(&[("db", &["data/db", "logs"])]);
    for mut cluster in [cluster(true, 2), cluster(false, 2)] {
        let described = cluster.nodes[1].description.as_mut().unwrap();
        described.volumes.insert("shop_project_data".to_owned());
        described.host_paths.insert("/p/logs".to_owned(), HostPath::Held);
        assert_eq!(plans(&stack, &cluster, Policy::Auto), ["volume /p/data", "host"]);
    }
}

#[test]
fn data_that_loses_its_writer_is_shipped_only_on_request() {
    let stack = stack(&[("web", &["data:ro"])]);
    let mut cluster = cluster(true, 2);
    let described = cluster.nodes[1].description.as_mut().unwrap();
    described.volumes.insert("shop_project_data".to_owned());
    assert_eq!(plans(&stack, &cluster, Policy::Auto), ["volume /p/data"]);
    assert_eq!(plans(&stack, &cluster, Policy::Ship), ["shipped"]);

    set_running(&mut cluster, &stack);
    cluster.running.get_mut("web").unwrap().mounts[0].source = MountSource::Image {
        image: "shoal.invalid/project-files:a@sha256:b".to_owned(),
        digest: None,
        subpath: None,
    };
    assert_eq!(plans(&stack, &cluster, Policy::Auto), ["shipped"]);
}

#[test]
fn nested_data_is_mounted_not_shipped() {
    let mut stack = stack(&[
        ("db", &["all/db"]),
        ("backup", &["all:ro"]),
        ("web", &["all/db/certs:ro"]),
    ]);
    let project = project(&stack);
    let plans = decide(&stack, &project, &cluster(true, 3), Policy::Auto);
    let image = Image {
        reference: "shoal.invalid/project-files:a@sha256:b".to_owned(),
        bytes: None,
        replaces_on: BTreeSet::new(),
    };
    rewrite(
        &mut stack,
        &project,
        &plans,
        &Images::from([("/p/all".to_owned(), image)]),
    );
    let mounts = |service: &str| -> Vec<String> {
        let mounts = stack.services[service].task.container.mounts.iter();
        let shown = mounts.map(|mount| match &mount.source {
            MountSource::Volume {
                name,
                subpath,
                labels,
                ..
            } => {
                assert_eq!(*name, Some(project.volume_name("shop", "/p/all/db")));
                let dir = &labels[PROJECT_FOLDER_LABEL];
                format!("{} {dir} {subpath:?} {}", mount.target, mount.read_only)
            }
            MountSource::Image { digest, .. } => format!("{} {digest:?}", mount.target),
            other => format!("{other:?}"),
        });
        shown.collect()
    };
    assert_eq!(mounts("db"), ["/all/db ./all/db None false"]);
    assert_eq!(
        mounts("backup"),
        ["/all Some(\"sha256:b\")", "/all/db ./all/db None true"]
    );
    assert_eq!(mounts("web"), ["/all/db/certs ./all/db Some(\"certs\") true"]);
}

#[test]
fn volume_names_are_distinct_and_valid() {
    let project = project(&stack(&[]));
    let paths = ["/p/data", "/p/a/b", "/p/a_b", "/p/a b", "/p", "/data", "/p/größe"];
    let names: BTreeMap<String, &str> = paths.map(|path| (project.volume_name("shop", path), path)).into();
    assert_eq!(
        (names.len(), names["shop_project_data"]),
        (paths.len(), "/p/data")
    );
    assert!(
        names
            .keys()
            .flat_map(|name| name.chars())
            .all(|c| c.is_ascii_alphanumeric() || "_.".contains(c))
    );
    assert_eq!(
        ["/p/a/b", "/p", "/data"].map(|path| project.relative(path)),
        ["./a/b", ".", "../data"]
    );
}

fn scan(root: &Path, excluded: &[&str]) -> anyhow::Result<Tree> {
    Tree::scan(root.to_str().unwrap(), (excluded, &[]), &mut Budget::default())
}

#[test]
fn hash_covers_contents_modes_and_symlinks_only() {
    let root = tempfile::tempdir().unwrap();
    let file = root.path().join("run.sh");
    let link = root.path().join("link");
    let hash = || scan(root.path(), &["data"]).unwrap().fingerprint().unwrap().tag;
    fs::write(&file, "one").unwrap();
    let mut seen = vec![hash()];
    fs::File::open(&file)
        .unwrap()
        .set_modified(std::time::UNIX_EPOCH)
        .unwrap();
    fs::create_dir_all(root.path().join("data/table")).unwrap();
    assert_eq!(hash(), seen[0]);
    let changes: [&dyn Fn() -> std::io::Result<()>; 4] = [
        &|| fs::write(&file, "two"),
        &|| fs::set_permissions(&file, fs::Permissions::from_mode(0o750)),
        &|| std::os::unix::fs::symlink("run.sh", &link),
        &|| fs::remove_file(&link).and_then(|()| std::os::unix::fs::symlink("/etc", &link)),
    ];
    for change in changes {
        change().unwrap();
        assert!(!seen.contains(&hash()));
        seen.push(hash());
    }
}

#[test]
fn digest_matches_that_of_nodes() {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir_all(root.path().join("a/empty")).unwrap();
    fs::write(root.path().join("a/b"), "one").unwrap();
    std::os::unix::fs::symlink("a/b", root.path().join("link")).unwrap();
    let digest = scan(root.path(), &[]).unwrap().fingerprint().unwrap().digest;
    assert_eq!(
        digest,
        "1a4333debe746e90ab6a0de8f34b01acf12fcd729b51d8d0c5b7d9a782cd64a1"
    );
}

#[test]
fn files_stay_shipped_on_one_machine() {
    let stack = stack(&[("web", &["a.conf", "data"])]);
    let mut cluster = cluster(false, 1);
    set_running(&mut cluster, &stack);
    assert_eq!(plans(&stack, &cluster, Policy::Ship), ["shipped", "host"]);
    cluster.running.get_mut("web").unwrap().mounts[0].source = MountSource::Image {
        image: "shoal.invalid/project-files:a@sha256:b".to_owned(),
        digest: None,
        subpath: None,
    };
    assert_eq!(plans(&stack, &cluster, Policy::Auto), ["shipped", "host"]);
}

#[test]
fn data_file_is_mounted_from_its_own_volume() {
    for cluster in [cluster(true, 1), cluster(false, 3)] {
        let mut stack = stack(&[("proxy", &["acme.json"])]);
        let mut project = project(&stack);
        project.data_files.insert("/p/acme.json".to_owned());
        let plans = decide(&stack, &project, &cluster, Policy::Auto);
        rewrite(&mut stack, &project, &plans, &Images::new());
        let mount = &stack.services["proxy"].task.container.mounts[0];
        let MountSource::Volume { name, subpath, .. } = &mount.source else {
            panic!("{mount:?}");
        };
        assert_eq!(*name, Some(project.file_volume_name("shop", "/p/acme.json")));
        assert_eq!((subpath.as_deref(), mount.read_only), (Some("acme.json"), false));
    }
}

#[test]
fn size_limit_is_checked_before_reading() {
    let root = tempfile::tempdir().unwrap();
    let large = fs::File::create(root.path().join("large")).unwrap();
    large.set_len(MAX_BYTES).unwrap();
    assert_eq!(scan(root.path(), &[]).unwrap().bytes, MAX_BYTES);
    large.set_len(MAX_BYTES + 1).unwrap();
    let error = scan(root.path(), &[]).unwrap_err().to_string();
    assert!(error.contains("limit of 512 MiB"), "{error}");
}

#[test]
fn concurrent_change_leaves_archive_unfinished() {
    let root = tempfile::tempdir().unwrap();
    fs::write(root.path().join("a"), "one").unwrap();
    let tree = scan(root.path(), &[]).unwrap();
    fs::write(root.path().join("a"), "other").unwrap();
    let mut archive = Vec::new();
    let error = tree.write(&mut archive).unwrap_err().to_string();
    assert!(error.contains("changed while it was sent"), "{error}");
    assert!(!archive.ends_with(&[0; 1024]));
}
