//! Crash tests of volumes. After SIGKILL at any step, an operation has either completed or had no effect,
//! leaves no debris, and can be repeated.

use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::{Command, Stdio};

use super::crash_point::{DIE_AT, STEPS};
use super::{VolumeSpec, Volumes};

/// Environment variable with the child's directory. Without it, the child test does nothing.
const DIR: &str = "SHOAL_TEST_CRASH_DIR";

/// The directories of the image's layers. Each has one file in `data`, named after the layer.
const LAYERS: [&str; 2] = ["one", "two"];

async fn open(dir: &Path) -> Volumes {
    Volumes::open(&dir.join("volumes")).await.expect("open")
}

fn names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir)
        .expect("list")
        .map(|entry| entry.expect("entry"));
    let mut names: Vec<_> = entries
        .map(|entry| entry.file_name().into_string().expect("text"))
        .collect();
    names.sort();
    names
}

/// Creates, populates and removes a volume, skipping the parts that have already happened.
async fn run_lifecycle(dir: &Path) {
    let volumes = open(dir).await;
    let volume = volumes.ensure("v", VolumeSpec::default()).await.expect("ensure");
    let lowers = LAYERS.map(|layer| dir.join(layer));
    volumes
        .populate("v", &lowers, Path::new("/data"))
        .await
        .expect("populate");
    assert_eq!(names(&volume.mountpoint), LAYERS);
    volumes.remove("v", &[]).await.expect("remove");
}

#[tokio::test]
async fn child_that_dies() {
    if let Some(dir) = std::env::var_os(DIR) {
        run_lifecycle(Path::new(&dir)).await;
    }
}

#[tokio::test]
async fn operations_are_atomic_at_every_crash_point() {
    for step in STEPS {
        let scratch = tempfile::tempdir().expect("temporary directory");
        let dir = scratch.path();
        for layer in LAYERS {
            let data = dir.join(layer).join("data");
            fs::create_dir_all(&data).expect("mkdir");
            fs::write(data.join(layer), layer).expect("write");
        }
        let status = Command::new(std::env::current_exe().expect("this program"))
            .args(["--exact", "volumes::crash::child_that_dies", "--test-threads=1"])
            .env(DIE_AT, step)
            .env(DIR, dir)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status()
            .expect("run the child");
        assert_eq!(status.signal(), Some(9), "{step} was not reached: {status:?}");

        if open(dir).await.list().await.expect("list").is_empty() {
            assert!(
                names(&dir.join("volumes")).is_empty(),
                "{step} left parts of a volume"
            );
        }
        run_lifecycle(dir).await;
        assert!(names(&dir.join("volumes")).is_empty(), "{step}");
    }
}
