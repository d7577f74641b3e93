//! Crash tests of the image store. After SIGKILL at any step, an operation has either completed or had no
//! effect, leaves no debris, and can be repeated.

use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::tests::{load, open, stored, tree};
use super::{Digest, Images};
use crate::content::crash_point::{DIE_AT, STEPS};
use crate::fixtures::{TarBuilder, docker_save};

/// Environment variable with the child's directory. Without it, the child test does nothing.
const DIR: &str = "SHOAL_TEST_CRASH_DIR";

fn archive() -> Vec<u8> {
    let bottom = TarBuilder::new().dir("data/", 0o755).file("data/one", b"1").end();
    docker_save(
        &[bottom, TarBuilder::new().file("data/two", b"2").end()],
        &["app:1"],
    )
}

fn container() -> String {
    "c".repeat(64)
}

/// Runs the lifecycle from load to removal, skipping the parts that have already happened.
async fn run_lifecycle(dir: &Path) {
    let images = open(dir).await;
    let digest = match loaded(&images).await {
        Some(digest) => digest,
        None => load(&images, archive()).await.expect("load")[0].digest.clone(),
    };
    let rootfs = images
        .snapshots()
        .prepare(&digest, &container())
        .await
        .expect("prepare");
    let layers: Vec<_> = rootfs.lowers.iter().map(|layer| tree(layer)).collect();
    assert_eq!(layers, [["data", "data/two"], ["data", "data/one"]]);
    drop(rootfs);
    images.snapshots().release(&container()).await.expect("release");
    images.snapshots().wait_for_deletions().await;
    images.remove("app:1", false).await.expect("remove the image");
}

async fn loaded(images: &Images) -> Option<Digest> {
    images
        .resolve_local(&"app:1".parse().expect("reference"))
        .await
        .expect("resolve")
}

#[tokio::test]
async fn child_that_dies() {
    if let Some(dir) = std::env::var_os(DIR) {
        run_lifecycle(&PathBuf::from(dir)).await;
    }
}

#[tokio::test]
async fn operations_are_atomic_at_every_crash_point() {
    for step in STEPS {
        let scratch = tempfile::tempdir().expect("temporary directory");
        drop(open(scratch.path()).await);
        let empty = stored(scratch.path());
        let status = Command::new(std::env::current_exe().expect("this program"))
            .args(["--exact", "image::crash::child_that_dies", "--test-threads=1"])
            .env(DIE_AT, step)
            .env(DIR, scratch.path())
            .stdout(std::process::Stdio::null())
            .stderr(std::process::Stdio::null())
            .status()
            .expect("run the child");
        assert_eq!(status.signal(), Some(9), "{step} was not reached: {status:?}");

        let images = open(scratch.path()).await;
        let remaining = stored(scratch.path());
        assert!(
            !remaining.iter().any(|name| name.starts_with("tmp/")),
            "{step}: {remaining:?}"
        );
        let leases = images.snapshots().leases().await.expect("leases");
        let image = loaded(&images).await;
        if image.is_none() {
            assert_eq!(remaining, empty, "{step} left parts of an image");
            assert!(leases.is_empty(), "{step}");
        } else {
            assert_eq!(images.list().await.expect("list").len(), 1, "{step}");
            let layers = remaining
                .iter()
                .filter(|name| name.starts_with("layers/"))
                .count();
            assert_eq!(layers, 2 + 4, "{step}: {remaining:?}");
        }
        drop(images);
        run_lifecycle(scratch.path()).await;
        assert_eq!(stored(scratch.path()), empty, "{step}");
    }
}
