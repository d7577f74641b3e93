//! Tests of creating, populating and removing volumes on a real disk.

#[path = "../../images/src/fixtures/tar_builder.rs"]
#[expect(dead_code, reason = "these tests need only some kinds of entries")]
mod tar_builder;

use std::os::unix::fs::MetadataExt;

use super::*;
use shoal_images::unpack::{UnpackLimits, unpack};
use tar_builder::TarBuilder;

pub(super) async fn open(scratch: &tempfile::TempDir) -> Volumes {
    Volumes::open(&scratch.path().join("volumes"))
        .await
        .expect("open")
}

pub(super) fn layer(scratch: &tempfile::TempDir, name: &str, archive: Vec<u8>) -> PathBuf {
    let path = scratch.path().join(name);
    std::fs::create_dir(&path).expect("mkdir");
    unpack(&archive[..], &path, UnpackLimits::default()).expect("unpack");
    path
}

#[tokio::test]
async fn volume_is_created_once_and_persists_until_removed() {
    let scratch = tempfile::tempdir().expect("temporary directory");
    let volumes = open(&scratch).await;
    let labels = BTreeMap::from([("a".to_owned(), "b".to_owned())]);
    let spec = VolumeSpec {
        labels,
        ..VolumeSpec::default()
    };
    let created = volumes.ensure("data", spec).await.expect("ensure");
    std::fs::write(created.mountpoint.join("file"), b"x").expect("write");
    let again = volumes
        .ensure("data", VolumeSpec::default())
        .await
        .expect("ensure again");
    assert_eq!(again, created);
    let volumes = open(&scratch).await;
    assert_eq!(
        volumes.list().await.expect("list"),
        std::slice::from_ref(&created)
    );
    assert_eq!(volumes.inspect("data").await.expect("inspect"), created);
    let result = volumes.remove("data", &["c1".to_owned()]).await;
    assert!(matches!(result, Err(VolumeError::InUse { .. })));
    volumes.remove("data", &[]).await.expect("remove");
    assert!(matches!(
        volumes.remove("data", &[]).await,
        Err(VolumeError::NotFound { .. })
    ));
    assert_eq!(
        std::fs::read_dir(scratch.path().join("volumes"))
            .expect("list")
            .count(),
        0
    );
}

#[tokio::test]
async fn rejects_invalid_names() {
    let scratch = tempfile::tempdir().expect("temporary directory");
    let volumes = open(&scratch).await;
    let long = "a".repeat(201);
    for name in [
        "", ".", "..", "../x", "a/b", "/etc", "-a", ".hidden", "a b", "ä", "a\0", &long,
    ] {
        let result = volumes.ensure(name, VolumeSpec::default()).await;
        assert!(matches!(result, Err(VolumeError::Name { .. })), "{name:?}");
    }
}

#[tokio::test]
async fn populating_keeps_the_directory_that_containers_have_mounted() {
    let scratch = tempfile::tempdir().expect("temporary directory");
    let image = TarBuilder::new()
        .dir("empty/", 0o750)
        .dir("full/", 0o770)
        .file("full/file", b"x");
    let lowers = [layer(&scratch, "layer", image.end())];
    let volumes = open(&scratch).await;
    let created = volumes.ensure("v", VolumeSpec::default()).await.expect("ensure");
    let mounted = std::fs::File::open(&created.mountpoint).expect("open");
    for (path, mode) in [("/empty", 0o750), ("/full", 0o770)] {
        volumes
            .populate("v", &lowers, Path::new(path))
            .await
            .expect("populate");
        let seen = mounted.metadata().expect("metadata");
        assert_eq!(seen.ino(), created.mountpoint.metadata().expect("metadata").ino());
        assert_eq!(seen.mode() & 0o777, mode);
    }
    assert!(created.mountpoint.join("file").exists());
}

#[tokio::test]
async fn populating_follows_the_link_to_a_mirror() {
    let scratch = tempfile::tempdir().expect("temporary directory");
    let lowers = [layer(
        &scratch,
        "layer",
        TarBuilder::new()
            .dir("full/", 0o770)
            .file("full/file", b"x")
            .end(),
    )];
    let volumes = open(&scratch).await;
    let target = scratch.path().join("mirror");
    let data = volumes
        .ensure("v", VolumeSpec::default())
        .await
        .expect("ensure")
        .mountpoint;
    std::fs::rename(&data, &target).expect("rename");
    std::os::unix::fs::symlink(&target, data).expect("symlink");
    volumes
        .populate("v", &lowers, Path::new("/full"))
        .await
        .expect("populate");
    assert_eq!(target.metadata().expect("metadata").mode() & 0o777, 0o770);
    assert!(target.join("file").exists());
}

#[tokio::test]
async fn populates_new_volume_from_image_once() {
    let scratch = tempfile::tempdir().expect("temporary directory");
    let mut special = TarBuilder::header(b"srv/data/tool", tar::EntryType::Regular, 4);
    special.set_uid(5);
    special.set_mode(0o4755);
    let bottom = TarBuilder::new()
        .dir("srv/", 0o755)
        .dir("srv/data/", 0o1770)
        .raw(special, b"tool")
        .hardlink("srv/data/second", "srv/data/tool")
        .symlink("srv/data/link", "/etc/passwd")
        .file("srv/data/hidden", b"old")
        .symlink("srv/alias", "/srv/data")
        .file("srv/file", b"x")
        .end();
    let top = TarBuilder::new()
        .file("srv/data/.wh.hidden", b"")
        .file("srv/data/top", b"new")
        .end();
    let lowers = [layer(&scratch, "top", top), layer(&scratch, "bottom", bottom)];
    let volumes = open(&scratch).await;
    let created = volumes.ensure("v", VolumeSpec::default()).await.expect("ensure");
    volumes
        .populate("v", &lowers, Path::new("/srv/alias"))
        .await
        .expect("populate");
    let mut names: Vec<_> = std::fs::read_dir(&created.mountpoint)
        .expect("list")
        .map(|entry| entry.expect("entry").file_name().into_string().expect("text"))
        .collect();
    names.sort();
    assert_eq!(names, ["link", "second", "tool", "top"]);
    let tool = created.mountpoint.join("tool").metadata().expect("tool");
    assert_eq!(
        (tool.mode() & 0o7777, tool.uid(), tool.nlink(), tool.mtime()),
        (0o4755, 5, 2, 1_000_000_000)
    );
    assert_eq!(
        std::fs::read_link(created.mountpoint.join("link")).expect("link"),
        Path::new("/etc/passwd")
    );

    std::fs::remove_file(created.mountpoint.join("top")).expect("remove");
    volumes
        .populate("v", &lowers, Path::new("/srv/data"))
        .await
        .expect("populate again");
    assert!(
        !created.mountpoint.join("top").exists(),
        "a volume is filled once"
    );

    volumes.ensure("w", VolumeSpec::default()).await.expect("ensure");
    let result = volumes.populate("w", &lowers, Path::new("/srv/file")).await;
    assert!(
        matches!(result, Err(PopulateError::NotADirectory { .. })),
        "{result:?}"
    );
    volumes
        .populate("w", &lowers[1..], Path::new("/nowhere"))
        .await
        .expect("nothing to copy");
}

#[tokio::test]
async fn open_removes_crash_leftovers() {
    let scratch = tempfile::tempdir().expect("temporary directory");
    drop(open(&scratch).await);
    std::fs::create_dir_all(scratch.path().join("volumes/.unfinished-x/_data")).expect("mkdir");
    let volumes = open(&scratch).await;
    assert!(volumes.list().await.expect("list").is_empty());
    assert_eq!(
        std::fs::read_dir(scratch.path().join("volumes"))
            .expect("list")
            .count(),
        0
    );
}

#[tokio::test]
async fn options_change_unless_they_would_hide_files() {
    let scratch = tempfile::tempdir().expect("temporary directory");
    let volumes = open(&scratch).await;
    let nfs_spec = |device: &str| VolumeSpec {
        options: [("type", "nfs"), ("device", device)]
            .map(|(key, value)| (key.into(), value.into()))
            .into(),
        ..VolumeSpec::default()
    };
    volumes.ensure("share", nfs_spec(":/old")).await.expect("ensure");
    volumes
        .set_options("share", nfs_spec(":/new"))
        .await
        .expect("change");
    assert_eq!(
        volumes.inspect("share").await.expect("inspect").options["device"],
        ":/new"
    );

    let plain = volumes
        .ensure("plain", VolumeSpec::default())
        .await
        .expect("ensure");
    std::fs::write(plain.mountpoint.join("rows"), b"x").expect("write");
    let result = volumes.set_options("plain", nfs_spec(":/new")).await;
    assert!(matches!(result, Err(VolumeError::HasFiles { .. })), "{result:?}");
}
