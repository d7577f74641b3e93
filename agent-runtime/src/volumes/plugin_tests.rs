//! Tests of plugin volumes against a mock plugin.

use std::time::Duration;

use shoal_images::error_chain;
use tempfile::TempDir;

use super::{VolumeError, VolumeSpec, Volumes};
use crate::plugins::lock;
use crate::plugins::mock::{MockPlugin, plugins_in};

fn spec(driver: &str) -> VolumeSpec {
    VolumeSpec {
        driver: driver.to_owned(),
        options: [("size".to_owned(), "1".to_owned())].into(),
        ..VolumeSpec::default()
    }
}

async fn open(dir: &TempDir) -> Volumes {
    let volumes = dir.path().join("volumes");
    Volumes::open_with(&volumes, plugins_in(dir.path()))
        .await
        .unwrap()
}

/// Returns a store with the volume `data` of the plugin `mock`.
async fn with_volume() -> (TempDir, MockPlugin, Volumes) {
    let dir = tempfile::tempdir().unwrap();
    let mock = MockPlugin::start(dir.path(), "mock");
    let volumes = open(&dir).await;
    let volume = volumes.ensure("data", spec("mock:latest")).await.unwrap();
    assert_eq!(
        (volume.driver.as_str(), volume.scope.as_str()),
        ("mock", "global")
    );
    assert_eq!(mock.take_calls(), "Get Create");
    (dir, mock, volumes)
}

#[tokio::test]
async fn mounts_once_and_never_deletes_the_plugins_files() {
    let (_dir, mock, volumes) = with_volume().await;
    let mount = volumes.mount_plugin("data").await.unwrap();
    assert_eq!(volumes.mount_plugin("data").await.unwrap(), mount);
    assert_eq!(volumes.inspect("data").await.unwrap().mountpoint, mount.path);
    std::fs::write(mount.path.join("file"), "x").unwrap();
    volumes.release_plugin("data", || true).await.unwrap();
    let hold = volumes.hold("data");
    volumes.release_plugin("data", || false).await.unwrap();
    assert_eq!(mock.take_calls(), "Get Mount");
    drop(hold);
    volumes.release_plugin("data", || false).await.unwrap();
    volumes.destroy("data", &[], false).await.unwrap();
    assert_eq!(mock.take_calls(), "Unmount Remove");
    assert_eq!(volumes.list().await.unwrap(), []);
    assert!(mount.path.join("file").exists());
}

#[tokio::test]
async fn adopts_an_existing_volume_and_never_changes_the_driver() {
    let (_dir, mock, volumes) = with_volume().await;
    volumes.remove("data", &[]).await.unwrap();
    volumes.ensure("data", spec("mock")).await.unwrap();
    assert_eq!(mock.take_calls(), "Get");
    assert!(
        volumes
            .ensure("data", VolumeSpec::default())
            .await
            .unwrap()
            .is_plugin()
    );
    volumes.ensure("plain", VolumeSpec::default()).await.unwrap();
    for (name, driver) in [
        ("data", "local"),
        ("data", ""),
        ("data", "other"),
        ("plain", "mock"),
    ] {
        let result = volumes.ensure(name, spec(driver)).await;
        assert!(
            matches!(result, Err(VolumeError::OtherDriver { .. })),
            "{result:?}"
        );
    }
    assert!(volumes.ensure("new", spec("absent")).await.is_err());
    assert_eq!(volumes.list().await.unwrap().len(), 2);
}

#[tokio::test]
async fn hanging_mount_blocks_only_its_volume_and_is_undone_after_a_restart() {
    let (dir, mock, volumes) = with_volume().await;
    lock(&mock.state).faults.insert("Mount", None);
    let others = async {
        while lock(&mock.state).mounts.is_empty() {
            tokio::task::yield_now().await;
        }
        volumes.ensure("plain", VolumeSpec::default()).await.unwrap();
        volumes.ensure("second", spec("mock")).await.unwrap();
        assert_eq!(volumes.list().await.unwrap().len(), 3);
    };
    tokio::select! {
        result = volumes.mount_plugin("data") => panic!("{result:?}"),
        done = tokio::time::timeout(Duration::from_secs(30), others) => done.unwrap(),
    }
    let restarted = open(&dir).await;
    restarted.adopt_plugin_mount("data").await;
    assert!(restarted.plugin_mounts().contains_key("data"));
    restarted.release_plugin("data", || false).await.unwrap();
    assert!(lock(&mock.state).mounts.is_empty() && restarted.plugin_mounts().is_empty());
}

#[tokio::test]
async fn recreates_a_volume_that_the_plugin_lost() {
    let (_dir, mock, volumes) = with_volume().await;
    let first = volumes.mount_plugin("data").await.unwrap();
    volumes.check_plugin_mount("data").await.unwrap();
    assert!(!volumes.is_lost(&first).await);
    std::fs::remove_dir(&first.path).unwrap();
    lock(&mock.state).volumes.clear();
    lock(&mock.state).mounts.clear();
    mock.take_calls();
    let second = volumes.mount_plugin("data").await.unwrap();
    assert_eq!(mock.take_calls(), "Unmount Get Create Mount");
    assert_eq!(lock(&mock.state).volumes["data"]["size"], "1");
    assert!(volumes.is_lost(&first).await && !volumes.is_lost(&second).await);
}

#[tokio::test]
async fn rejects_unusable_mount_points() {
    let (_dir, mock, volumes) = with_volume().await;
    for (path, expected) in [
        ("", "expected an absolute Mountpoint"),
        ("data", "expected an absolute Mountpoint"),
        ("/tmp/../etc", "expected an absolute Mountpoint"),
        ("/dev/null", "is not a directory"),
    ] {
        let reply = serde_json::json!({"Mountpoint": path}).to_string();
        lock(&mock.state).faults.insert("Mount", Some(reply));
        let error = error_chain(&volumes.mount_plugin("data").await.unwrap_err());
        assert!(error.contains(expected), "{error}");
        assert_eq!(
            lock(&mock.state).mounts.len(),
            1,
            "the earlier mount must be undone"
        );
    }
}

#[tokio::test]
async fn keeps_the_record_until_the_plugin_has_removed_the_volume() {
    let (_dir, mock, volumes) = with_volume().await;
    lock(&mock.state).mounts.insert("another node".to_owned());
    let error = error_chain(&volumes.destroy("data", &[], false).await.unwrap_err());
    assert!(error.contains("cannot Remove"), "{error}");
    volumes.destroy("data", &[], true).await.unwrap();
    volumes.ensure("data", spec("mock")).await.unwrap();
    lock(&mock.state).volumes.clear();
    volumes.destroy("data", &[], false).await.unwrap();
    assert_eq!(volumes.list().await.unwrap(), []);
}
