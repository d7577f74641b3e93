//! Tests of mounting files, sockets and images, including onto symlinks.

use std::fs;
use std::os::unix::net::UnixListener;
use std::path::Path;

use shoal_agent_runtime::{Mount, MountKind};

use crate::world::World;

fn mount(kind: MountKind, source: &Path, target: &str, read_only: bool) -> Mount {
    Mount {
        kind,
        source: source.to_str().unwrap().to_owned(),
        target: target.into(),
        read_only,
        options: Vec::new(),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mounts_files_and_sockets_at_missing_targets() {
    let world = World::new().await;
    let conf = world.directory.path().join("app.conf");
    let socket = world.directory.path().join("app.sock");
    fs::write(&conf, "conf\n").unwrap();
    let _listener = UnixListener::bind(&socket).unwrap();
    let script = "cat /srv/new/app.conf; echo more >> /srv/new/app.conf; cat /etc/passwd; \
                  echo x > /etc/passwd || echo kept; [ -S /dev/log ] && echo socket";
    let mut spec = world.spec(&["sh", "-c", script]);
    spec.read_only_root = true;
    spec.mounts = vec![
        mount(MountKind::Bind, &conf, "/srv/new/app.conf", false),
        mount(MountKind::Bind, &conf, "/etc/passwd", true),
        mount(MountKind::Bind, &socket, "/dev/log", false),
    ];
    let (exit, log) = world.run(spec).await;
    let lines: Vec<&str> = log.lines().filter(|line| !line.starts_with("sh: ")).collect();
    assert_eq!(
        (exit.code, lines),
        (0, vec!["conf", "conf", "more", "kept", "socket"]),
        "{log}"
    );
    assert_eq!(fs::read_to_string(&conf).unwrap(), "conf\nmore\n");
    assert_eq!(world.leftovers(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follows_dangling_symlinks_in_image() {
    let world = World::new().await;
    let links = [
        ("etc/resolv.conf", "../run/systemd/resolve/stub-resolv.conf"),
        ("etc/hosts", "/nowhere/hosts"),
        ("etc/hostname", "name"),
        ("data", "/mnt/data"),
        ("work", "srv/work"),
    ];
    let image = world.image_with_links(&links).await;
    let script = "cat /etc/hostname; grep -c localhost /nowhere/hosts; \
                  cat /run/systemd/resolve/stub-resolv.conf > /data/copy && pwd";
    for run_is_empty in [false, true] {
        let mut spec = world.spec(&["sh", "-c", script]);
        spec.image = image.clone();
        spec.hostname = Some("inside".to_owned());
        spec.workdir = Some("/work/here".to_owned());
        spec.mounts = vec![mount(MountKind::Volume, Path::new("kept"), "/data", false)];
        if run_is_empty {
            spec.mounts
                .push(mount(MountKind::Tmpfs, Path::new(""), "/run", false));
        }
        let (exit, log) = world.run(spec).await;
        assert_eq!(
            (exit.code, log.as_str()),
            (0, "inside\n2\n/srv/work/here\n"),
            "{run_is_empty}"
        );
    }
    assert_eq!(world.leftovers(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn image_mounts_support_subpaths_and_are_read_only() {
    let world = World::new().await;
    let other = world
        .image_with_links(&[("srv", "/"), ("only", "etc/group")])
        .await;
    let image = |target: &str, subpath: Option<&str>| {
        let mut mount = mount(MountKind::Image, Path::new(&other.digest), target, true);
        let subpath = subpath.map(|path| format!("image-subpath={path}"));
        mount.options.extend(subpath);
        mount
    };
    let script = "ls /whole/only /bin/broken; cat /part/group | head -n 1; cat /file; \
                  echo x > /whole/new || echo kept; echo x >> /part/group || echo kept";
    let mut spec = world.spec(&["sh", "-c", script]);
    spec.mounts = vec![
        image("/whole", None),
        image("/part", Some("etc")),
        image("/file", Some("bin/plain")),
    ];
    let id = spec.id.clone();
    world.runtime.create(spec.clone()).await.unwrap();
    world.runtime.create(spec.clone()).await.unwrap();
    let removed = world.runtime.images().remove(&other.digest, true).await;
    let error = removed.unwrap_err().to_string();
    assert!(error.contains(id.short()), "{error}");
    world.runtime.remove(&id).await.unwrap();

    let (exit, log) = world.run(spec.clone()).await;
    let lines: Vec<&str> = log.lines().filter(|line| !line.starts_with("sh: ")).collect();
    let expect = [
        "/bin/broken",
        "/whole/only",
        "root:x:0:",
        "not a programkept",
        "kept",
    ];
    assert_eq!((exit.code, lines), (0, expect.to_vec()), "{log}");

    // Both an escaping symlink and a missing path are rejected.
    for path in ["srv/etc", "nothing"] {
        spec.mounts = vec![image("/part", Some(path))];
        let error = world.runtime.create(spec.clone()).await.unwrap_err().to_string();
        assert!(error.contains("the image has no such file"), "{error}");
    }
    assert_eq!(world.leftovers(), Vec::<String>::new());
}
