//! Tests of volumes with driver options, and of volume subpaths.

use std::fs;
use std::path::Path;

use shoal_agent_runtime::volumes::VolumeSpec;
use shoal_agent_runtime::{
    ContainerSpec, ContainerState, Mount, MountKind, Network, PinnedImage, Runtime, RuntimeConfig,
};

use crate::world::{World, fresh_id, leftovers, run_daemon};

fn volume(name: &str, target: &str, options: &[&str]) -> Mount {
    Mount {
        kind: MountKind::Volume,
        source: name.to_owned(),
        target: target.into(),
        read_only: false,
        options: options.iter().map(|word| (*word).to_owned()).collect(),
    }
}

fn spec_with_options(options: &[(&str, &str)]) -> VolumeSpec {
    let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
    VolumeSpec {
        options: options.iter().map(owned).collect(),
        ..VolumeSpec::default()
    }
}

fn with_volume(world: &World, volume_spec: VolumeSpec, command: &[&str]) -> ContainerSpec {
    let mut spec = world.spec(command);
    spec.mounts = vec![volume("data", "/data", &[])];
    spec.volumes = [("data".to_owned(), volume_spec)].into();
    spec
}

fn bind(dir: &Path) -> VolumeSpec {
    spec_with_options(&[("type", "none"), ("o", "bind"), ("device", dir.to_str().unwrap())])
}

fn is_mounted(config: &RuntimeConfig) -> bool {
    let mount_point = config.volumes_dir.join("data/_data").display().to_string();
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
    mounts
        .lines()
        .any(|line| line.split(' ').nth(4) == Some(&mount_point))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_exited_container_does_not_use_its_volume_during_its_removal() {
    let world = World::new().await;
    let spec = with_volume(&world, VolumeSpec::default(), &["true"]);
    let id = spec.id.clone();
    let runtime = world.runtime.clone();
    runtime.create(spec).await.unwrap();
    // These lengthen the time between the deletions of the container's own files.
    let directory = world.config.run_dir.join("containers").join(id.as_str());
    (0..3000).for_each(|number| fs::write(directory.join(number.to_string()), "").unwrap());
    runtime.start(&id).await.unwrap();
    runtime.wait(&id).await.unwrap();
    let removal = tokio::spawn(async move { runtime.remove(&id).await });
    while !removal.is_finished() {
        let users = world
            .runtime
            .data_users(&["data".to_owned()].into(), &[])
            .await
            .unwrap();
        assert!(
            users
                .iter()
                .all(|it| matches!(it.state, ContainerState::Exited(_))),
            "{users:?}"
        );
    }
    removal.await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn volume_is_mounted_while_in_use() {
    let world = World::new().await;
    let dir = world.directory.path().join("the folder");
    fs::create_dir(&dir).unwrap();
    let first = with_volume(&world, bind(&dir), &["sleep", "1000"]);
    world.runtime.create(first.clone()).await.unwrap();
    assert!(is_mounted(&world.config));
    let users = world.runtime.volume_users().await.unwrap();
    assert_eq!(users, [("data".to_owned(), vec![first.id.clone()])].into());
    // A spec without options uses the existing volume unchanged.
    let tmpfs = spec_with_options(&[("type", "tmpfs"), ("device", "tmpfs"), ("o", "size=1m,uid=1000")]);
    let second = with_volume(
        &world,
        VolumeSpec::default(),
        &["sh", "-c", "echo x > /data/file"],
    );
    assert_eq!(world.run(second).await.0.code, 0);
    assert_eq!(fs::read_to_string(dir.join("file")).unwrap(), "x\n");
    assert!(is_mounted(&world.config));
    // Different options take effect for the container that specifies them.
    for (options, expected) in [(tmpfs.clone(), ""), (bind(&dir), "file")] {
        let (_, log) = world.run(with_volume(&world, options, &["ls", "/data"])).await;
        assert_eq!(log.trim(), expected);
    }
    world.runtime.remove(&first.id).await.unwrap();
    assert!(!is_mounted(&world.config));
    // Removing the volume does not delete the bound directory's files.
    let volumes = world.runtime.volumes();
    volumes.mount("data").await.unwrap();
    volumes.remove("data", &[]).await.unwrap();
    assert!(dir.join("file").exists() && !is_mounted(&world.config));
    let script = "ls -dn /data; grep ' /data ' /proc/mounts";
    let (_, log) = world.run(with_volume(&world, tmpfs, &["sh", "-c", script])).await;
    assert!(log.contains(" 1000 ") && log.contains("size=1024k"), "{log}");
    assert_eq!(world.leftovers(), Vec::<String>::new());
}

#[test]
fn daemon_restart_unmounts_only_unused_volumes() {
    let (config, directory, digest) = run_daemon(async { World::new().await.into_parts() });
    let image = PinnedImage {
        reference: "busybox:test".to_owned(),
        digest,
    };
    let mut spec = ContainerSpec::new(fresh_id(), image, Network::Host);
    spec.mounts = vec![volume("data", "/data", &[])];
    spec.volumes = [("data".to_owned(), bind(directory.path()))].into();
    run_daemon(async {
        let runtime = Runtime::open(config.clone()).await.unwrap();
        runtime.create(spec.clone()).await.unwrap();
    });
    run_daemon(async {
        let runtime = Runtime::open(config.clone()).await.unwrap();
        assert!(is_mounted(&config));
        runtime.remove(&spec.id).await.unwrap();
        assert!(!is_mounted(&config));
        runtime.volumes().mount("data").await.unwrap();
    });
    assert!(is_mounted(&config));
    run_daemon(async { Runtime::open(config.clone()).await.unwrap() });
    assert!(!is_mounted(&config));
    assert_eq!(leftovers(&config), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mount_errors_explain_the_cause() {
    let world = World::new().await;
    for (options, words) in [
        (
            &[("type", "none"), ("o", "bind"), ("device", "/none/such")][..],
            "must be there on every node",
        ),
        (&[("type", "nosuchfs"), ("device", "x")], "does not know nosuchfs"),
        (&[("size", "1g")], "no option \"size\""),
    ] {
        let spec = with_volume(&world, spec_with_options(options), &["true"]);
        let error = world.runtime.create(spec).await.unwrap_err().to_string();
        assert!(error.contains(words), "{error}");
        let _may_not_exist = world.runtime.volumes().remove("data", &[]).await;
    }
    assert_eq!(world.leftovers(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subpath_cannot_escape_volume() {
    let world = World::new().await;
    let volumes = world.runtime.volumes();
    let data = volumes
        .ensure("data", VolumeSpec::default())
        .await
        .unwrap()
        .mountpoint;
    fs::create_dir_all(data.join("a/b")).unwrap();
    fs::write(data.join("a/b/file"), "inside\n").unwrap();
    for (link, target) in [("in", "a/b"), ("out", "../../.."), ("root", "/")] {
        std::os::unix::fs::symlink(target, data.join(link)).unwrap();
    }
    let with = |subpath: &str| {
        let mut spec = world.spec(&["cat", "/srv/x/file"]);
        spec.mounts = vec![volume("data", "/srv/x", &[&format!("volume-subpath={subpath}")])];
        spec
    };
    for subpath in ["a/b", "in"] {
        assert_eq!(world.run(with(subpath)).await.1, "inside\n");
    }
    let mut file = with("a/b/file");
    file.mounts[0].target = Path::new("/srv/x/file").into();
    assert_eq!(world.run(file).await.1, "inside\n");
    for subpath in ["out", "root", "missing"] {
        let error = world.runtime.create(with(subpath)).await.unwrap_err().to_string();
        assert!(
            error.contains(&format!("mounting {subpath} of the volume")),
            "{error}"
        );
    }
    assert_eq!(world.leftovers(), Vec::<String>::new());
}
