//! Volumes that have something mounted, folders of volumes, and what an image fills them with.

use std::fs;
use std::path::Path;

use shoal_agent_runtime::volumes::VolumeSpec;
use shoal_agent_runtime::{ContainerSpec, Mount, MountKind, Network, PinnedImage, Runtime, RuntimeConfig};

use crate::world::{World, daemon, fresh_id, remains};

fn volume(name: &str, target: &str, options: &[&str]) -> Mount {
    Mount {
        kind: MountKind::Volume,
        source: name.to_owned(),
        target: target.into(),
        read_only: false,
        options: options.iter().map(|word| (*word).to_owned()).collect(),
    }
}

fn made_with(options: &[(&str, &str)]) -> VolumeSpec {
    let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
    VolumeSpec {
        options: options.iter().map(owned).collect(),
        ..VolumeSpec::default()
    }
}

fn with_volume(world: &World, made_with: VolumeSpec, command: &[&str]) -> ContainerSpec {
    let mut spec = world.spec(command);
    spec.mounts = vec![volume("data", "/data", &[])];
    spec.volumes = [("data".to_owned(), made_with)].into();
    spec
}

fn bind(folder: &Path) -> VolumeSpec {
    made_with(&[
        ("type", "none"),
        ("o", "bind"),
        ("device", folder.to_str().unwrap()),
    ])
}

fn is_mounted(config: &RuntimeConfig) -> bool {
    let place = config.volumes_dir.join("data/_data").display().to_string();
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
    mounts.lines().any(|line| line.split(' ').nth(4) == Some(&place))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_a_volume_was_made_with_is_mounted_while_containers_use_it() {
    let world = World::new().await;
    let folder = world.directory.path().join("the folder");
    fs::create_dir(&folder).unwrap();
    let first = with_volume(&world, bind(&folder), &["sleep", "1000"]);
    world.runtime.create(first.clone()).await.unwrap();
    assert!(is_mounted(&world.config));
    let users = world.runtime.volume_users().await.unwrap();
    assert_eq!(users, [("data".to_owned(), vec![first.id.clone()])].into());
    // A mount without options uses the volume as it is.
    let tmpfs = made_with(&[("type", "tmpfs"), ("device", "tmpfs"), ("o", "size=1m,uid=1000")]);
    let second = with_volume(
        &world,
        VolumeSpec::default(),
        &["sh", "-c", "echo x > /data/file"],
    );
    assert_eq!(world.run(second).await.0.code, 0);
    assert_eq!(fs::read_to_string(folder.join("file")).unwrap(), "x\n");
    assert!(is_mounted(&world.config));
    // Other options take effect for the container that has them.
    for (options, expected) in [(tmpfs.clone(), ""), (bind(&folder), "file")] {
        let (_, log) = world.run(with_volume(&world, options, &["ls", "/data"])).await;
        assert_eq!(log.trim(), expected);
    }
    world.runtime.remove(&first.id).await.unwrap();
    assert!(!is_mounted(&world.config));
    // Removing the volume leaves what was mounted.
    let volumes = world.runtime.volumes();
    volumes.mount("data").await.unwrap();
    volumes.remove("data", &[]).await.unwrap();
    assert!(folder.join("file").exists() && !is_mounted(&world.config));
    let script = "ls -dn /data; grep ' /data ' /proc/mounts";
    let (_, log) = world.run(with_volume(&world, tmpfs, &["sh", "-c", script])).await;
    assert!(log.contains(" 1000 ") && log.contains("size=1024k"), "{log}");
    assert_eq!(world.remains(), Vec::<String>::new());
}

#[test]
fn a_restart_of_the_daemon_keeps_the_mounts_that_are_used_and_no_others() {
    let (config, directory, digest) = daemon(async { World::new().await.into_parts() });
    let image = PinnedImage {
        reference: "busybox:test".to_owned(),
        digest,
    };
    let mut spec = ContainerSpec::new(fresh_id(), image, Network::Host);
    spec.mounts = vec![volume("data", "/data", &[])];
    spec.volumes = [("data".to_owned(), bind(directory.path()))].into();
    daemon(async {
        let runtime = Runtime::open(config.clone()).await.unwrap();
        runtime.create(spec.clone()).await.unwrap();
    });
    daemon(async {
        let runtime = Runtime::open(config.clone()).await.unwrap();
        assert!(is_mounted(&config));
        runtime.remove(&spec.id).await.unwrap();
        assert!(!is_mounted(&config));
        runtime.volumes().mount("data").await.unwrap();
    });
    assert!(is_mounted(&config));
    daemon(async { Runtime::open(config.clone()).await.unwrap() });
    assert!(!is_mounted(&config));
    assert_eq!(remains(&config), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_cannot_be_mounted_says_why() {
    let world = World::new().await;
    for (options, words) in [
        (
            &[("type", "none"), ("o", "bind"), ("device", "/none/such")][..],
            "must be there on every node",
        ),
        (&[("type", "nosuchfs"), ("device", "x")], "does not know nosuchfs"),
        (&[("size", "1g")], "no option \"size\""),
    ] {
        let spec = with_volume(&world, made_with(options), &["true"]);
        let refused = world.runtime.create(spec).await.unwrap_err().to_string();
        assert!(refused.contains(words), "{refused}");
        let _not_made = world.runtime.volumes().remove("data", &[]).await;
    }
    assert_eq!(world.remains(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_folder_of_a_volume_is_mounted_and_never_what_is_outside() {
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
        let refused = world.runtime.create(with(subpath)).await.unwrap_err().to_string();
        assert!(
            refused.contains(&format!("mounting {subpath} of the volume")),
            "{refused}"
        );
    }
    assert_eq!(world.remains(), Vec::<String>::new());
}
