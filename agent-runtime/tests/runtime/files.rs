//! Tests of copying files in and out of a container, and of diff, export and commit.

use std::fs;
use std::io::Read;
use std::time::Duration;

use futures::StreamExt;
use shoal_agent_runtime::{
    ChangeKind, CommitError, CommitSpec, ContainerId, ContainerSpec, FileStream, FilesError, Mount,
    MountKind, PinnedImage, PutFiles, Signal,
};

use crate::exec;
use crate::world::{DEADLINE, World};

/// Starts a container that runs `script` and then sleeps. Returns once the script has finished.
async fn start_with_script(world: &World, mut spec: ContainerSpec, script: &str) -> ContainerId {
    let script = format!("b() {{ busybox \"$@\"; }}; set -e; {script}; echo ready; exec sleep 1000");
    spec.command = Some(["sh", "-c", &script].map(str::to_owned).to_vec());
    let id = spec.id.clone();
    world.runtime.create(spec).await.unwrap();
    world.runtime.start(&id).await.unwrap();
    let ready = async {
        while !world.log(&id).contains("ready") {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(DEADLINE, ready)
        .await
        .unwrap_or_else(|_| panic!("{}", world.log(&id)));
    id
}

async fn read_all(mut stream: FileStream) -> Result<Vec<u8>, FilesError> {
    let mut bytes = Vec::new();
    while let Some(chunk) = stream.next().await {
        bytes.extend_from_slice(&chunk?);
    }
    Ok(bytes)
}

/// Lists an archive's entries, with the contents of small files.
fn list_entries(archive: &[u8]) -> Vec<String> {
    let mut archive = tar::Archive::new(archive);
    let entries = archive.entries().unwrap().map(|entry| {
        let mut entry = entry.unwrap();
        let mut text = String::new();
        if entry.size() < 100 {
            entry.read_to_string(&mut text).unwrap();
        }
        format!("{} {}", String::from_utf8_lossy(&entry.path_bytes()), text.trim())
            .trim()
            .to_owned()
    });
    entries.collect()
}

async fn read(world: &World, id: &ContainerId, path: &str) -> Result<Vec<String>, FilesError> {
    let (_, stream) = world.runtime.read_path(id, path, None).await?;
    Ok(list_entries(&read_all(stream).await?))
}

fn archive(files: &[(&str, &str)]) -> Vec<u8> {
    let mut builder = tar::Builder::new(Vec::new());
    for (name, text) in files {
        let mut header = tar::Header::new_gnu();
        header.set_mode(0o644);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(1);
        header.set_size(text.len() as u64);
        builder.append_data(&mut header, name, text.as_bytes()).unwrap();
    }
    builder.into_inner().unwrap()
}

async fn write(
    world: &World,
    id: &ContainerId,
    path: &str,
    files: &[(&str, &str)],
) -> Result<(), FilesError> {
    let put = PutFiles {
        path: path.to_owned(),
        keep_kinds: true,
        chown_to_user: false,
    };
    let archive = std::io::Cursor::new(archive(files));
    world.runtime.write_path(id, put, archive).await
}

fn mount(kind: MountKind, source: &str, target: &str) -> Mount {
    Mount {
        kind,
        source: source.to_owned(),
        target: target.into(),
        read_only: false,
        options: Vec::new(),
    }
}

/// Starts a container with a volume, a tmpfs, and symlinks that point to host files and above its root.
async fn start_with_symlinks(world: &World) -> ContainerId {
    let host = world.directory.path();
    fs::write(host.join("secret"), "of the host").unwrap();
    let mut spec = world.spec(&[]);
    spec.mounts = vec![
        mount(MountKind::Volume, "data", "/data"),
        mount(MountKind::Tmpfs, "", "/scratch"),
    ];
    let host = host.display();
    let script = format!(
        "echo one > /data/one; echo two > /scratch/two; b ln -s {host}/secret /leak; b ln -s {host} /out; \
         b ln -s ../../../../../.. /up; b ln -s /data /there"
    );
    start_with_script(world, spec, &script).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn files_are_read_as_the_container_sees_them() {
    let world = World::new().await;
    let id = start_with_symlinks(&world).await;
    for (path, expect) in [
        ("/data", &["data/", "data/one one"][..]),
        ("scratch/two", &["two two"]),
        ("/there/", &["there/", "there/one one"]),
        ("/there", &["there"]),
        ("/up/data/.", &["./", "./one one"]),
    ] {
        assert_eq!(read(&world, &id, path).await.unwrap(), expect, "{path}");
    }
    for path in [
        "/leak/",
        "/out/secret",
        "/up/up/none",
        "/data/one/x",
        "/proc/self/status",
    ] {
        let error = read(&world, &id, path).await.unwrap_err();
        let is_expected = matches!(
            error,
            FilesError::Missing { .. } | FilesError::NotDirectory { .. } | FilesError::VirtualFs { .. }
        );
        assert!(is_expected, "{path}: {error:?}");
    }
    let root = read(&world, &id, "/").await.unwrap();
    assert!(root.iter().any(|name| name.ends_with("data/one one")), "{root:?}");
    assert!(!root.iter().any(|name| name.contains("/status")), "{root:?}");
    world.runtime.remove(&id).await.unwrap();
    let gone = world.runtime.stat_path(&id, "/").await;
    assert!(matches!(gone, Err(FilesError::NotFound(_))), "{gone:?}");
    assert_eq!(world.leftovers(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_reach_mounts_but_never_escape_root() {
    let world = World::new().await;
    let id = start_with_symlinks(&world).await;
    write(&world, &id, "/there", &[("new", "in a volume")])
        .await
        .unwrap();
    let volume = world.runtime.volumes().inspect("data").await.unwrap();
    let text = fs::read_to_string(volume.mountpoint.join("new")).unwrap();
    assert_eq!(text, "in a volume");
    // `/etc/hosts` is a bind-mounted file, so it is written in place instead of being replaced.
    let files = [("leak", "replaced"), ("up/etc/hosts", "127.0.0.1 me\n")];
    write(&world, &id, "/", &files).await.unwrap();
    let secret = world.directory.path().join("secret");
    assert_eq!(fs::read_to_string(secret).unwrap(), "of the host");
    let cat = exec::spec(&["cat", "/leak", "/etc/hosts"]);
    let session = world.runtime.exec(&id, cat).await.unwrap();
    assert_eq!(exec::finish(session).await.1, "replaced127.0.0.1 me\n");
    for (path, name) in [("/out", "x"), ("/data/one", "x"), ("/", "data")] {
        assert!(write(&world, &id, path, &[(name, "")]).await.is_err(), "{path}");
    }
    assert!(!world.directory.path().join("x").exists());
    let cut = std::io::Cursor::new(archive(&[("cut", "short")])[..1024].to_vec());
    let cut = world.runtime.write_path(&id, PutFiles::default(), cut).await;
    assert!(matches!(cut, Err(FilesError::Truncated)), "{cut:?}");
    world.runtime.remove(&id).await.unwrap();
    assert_eq!(world.leftovers(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exited_container_files_are_accessible() {
    let world = World::new().await;
    let id = start_with_script(&world, world.spec(&[]), "echo mine > /root/file").await;
    world.runtime.kill(&id, Signal::KILL).await.unwrap();
    world.runtime.wait(&id).await.unwrap();
    assert_eq!(read(&world, &id, "/root/file").await.unwrap(), ["file mine"]);
    write(&world, &id, "/root", &[("other", "yours")]).await.unwrap();
    assert_eq!(
        read(&world, &id, "/root/.").await.unwrap(),
        ["./", "./file mine", "./other yours"]
    );
    let changed = world.runtime.changes(&id).await.unwrap();
    assert!(
        changed.iter().any(|change| change.path.ends_with("root/other")),
        "{changed:?}"
    );
    world.runtime.remove(&id).await.unwrap();
    assert_eq!(world.leftovers(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stalled_reader_does_not_block_removal() {
    let world = World::new().await;
    let id = start_with_script(
        &world,
        world.spec(&[]),
        "dd if=/dev/zero of=/big bs=1024k count=8",
    )
    .await;
    let (stat, mut stream) = world.runtime.read_path(&id, "/big", None).await.unwrap();
    assert_eq!(stat.size, 8 << 20);
    assert!(stream.next().await.unwrap().is_ok());
    tokio::time::timeout(DEADLINE, world.runtime.remove(&id))
        .await
        .unwrap()
        .unwrap();
    drop(stream);
    assert_eq!(world.leftovers(), Vec::<String>::new());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn diff_export_and_commit_reflect_changes() {
    let world = World::new().await;
    let mut spec = world.spec(&[]);
    spec.mounts = vec![mount(MountKind::Volume, "data", "/var/data")];
    spec.env = vec![("WHO".to_owned(), "me".to_owned())];
    let script = "echo new > /etc/new; echo x >> /etc/passwd; b rm /bin/plain; b chmod 700 /tmp; \
                  b mkdir -p /srv/deep; echo y > /srv/deep/file; echo z > /var/data/hidden; b cat /bin/broken > /dev/null";
    let id = start_with_script(&world, spec, script).await;
    let changes = world.runtime.changes(&id).await.unwrap();
    let letter = |kind| match kind {
        ChangeKind::Modified => 'C',
        ChangeKind::Added => 'A',
        ChangeKind::Deleted => 'D',
    };
    let found: Vec<String> = changes
        .iter()
        .map(|change| format!("{} {}", letter(change.kind), change.path.display()))
        .collect();
    assert_eq!(
        found,
        [
            "C /bin",
            "D /bin/plain",
            "C /etc",
            "A /etc/new",
            "C /etc/passwd",
            "A /srv",
            "A /srv/deep",
            "A /srv/deep/file",
            "C /tmp",
            "A /var"
        ]
    );
    let exported = list_entries(&read_all(world.runtime.export(&id).await.unwrap()).await.unwrap());
    for (name, is_present) in [
        ("etc/new new", true),
        ("srv/deep/file y", true),
        ("var/data/", true),
        ("var/data/hidden z", false),
        ("bin/plain not a program", false),
    ] {
        assert_eq!(
            exported.iter().any(|found| found == name),
            is_present,
            "{name}: {exported:?}"
        );
    }
    check_commit(&world, &id).await;
    world.runtime.remove(&id).await.unwrap();
    assert_eq!(world.leftovers(), Vec::<String>::new());
}

async fn check_commit(world: &World, id: &ContainerId) {
    let options = CommitSpec {
        name: Some("kept:1".parse().unwrap()),
        author: "Ada".to_owned(),
        message: "as it was".to_owned(),
        changes: vec!["CMD [\"cat\", \"/etc/new\"]".to_owned()],
        configs: Vec::new(),
        container_spec: None,
        without_pause: false,
    };
    let committed = world.runtime.commit(id, options).await.unwrap();
    assert!(committed.layer && !world.runtime.is_paused(id));
    let mut spec = world.spec(&[]);
    spec.command = None;
    spec.image = PinnedImage {
        reference: "kept:1".to_owned(),
        digest: committed.digest.to_string(),
    };
    assert_eq!(world.run(spec).await.1, "new\n");
    let config = world.runtime.images().config(&committed.digest).await.unwrap();
    assert!(config.env.contains(&"WHO=me".to_owned()), "{config:?}");
    for (change, digest) in [
        ("RUN true", ""),
        (
            "",
            "x@sha256:aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa",
        ),
    ] {
        let options = CommitSpec {
            name: digest.parse().ok(),
            changes: vec![change.to_owned()],
            ..CommitSpec::default()
        };
        let error = world.runtime.commit(id, options).await.unwrap_err();
        assert!(
            matches!(error, CommitError::Change(_) | CommitError::Digest(_)),
            "{error:?}"
        );
    }
}
