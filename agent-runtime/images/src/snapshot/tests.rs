//! Tests of the file system probe, and of all operations on a full disk.

use std::path::Path;

use rustix::mount::{MountFlags, UnmountFlags};

use super::probe::ProbeError;
use super::*;
use crate::content::BlobStore;
use crate::error_chain;
use crate::fixtures::{TarBuilder, docker_save};
use crate::image::tests::{load, open, stored};
use crate::image::{Images, ImagesConfig, ImportSpec, Progress};

/// A temporary tmpfs mount, unmounted on drop.
pub(crate) struct TestDisk {
    scratch: tempfile::TempDir,
}

impl TestDisk {
    pub(crate) fn tmpfs(options: &str) -> Self {
        let scratch = tempfile::tempdir().expect("temporary directory");
        let options = std::ffi::CString::new(options).expect("options");
        rustix::mount::mount(
            "tmpfs",
            scratch.path(),
            "tmpfs",
            MountFlags::empty(),
            options.as_c_str(),
        )
        .expect("mounting a tmpfs needs root");
        Self { scratch }
    }

    pub(crate) fn path(&self) -> &Path {
        self.scratch.path()
    }

    /// Fills all remaining space.
    pub(crate) fn fill(&self) -> Filler {
        let mut file = File::create(self.path().join("filler")).expect("create");
        while std::io::Write::write(&mut file, &[0; 4096]).is_ok_and(|written| written > 0) {}
        Filler(file)
    }
}

/// The file that fills a disk.
pub(crate) struct Filler(File);

impl Filler {
    /// Frees the space by truncating. Unlinking is not enough: a child forked by another test may hold the
    /// file open until its `exec`.
    pub(crate) fn release(self) {
        self.0.set_len(0).expect("truncate");
    }
}

impl Drop for TestDisk {
    fn drop(&mut self) {
        rustix::mount::unmount(self.scratch.path(), UnmountFlags::DETACH).expect("unmount");
    }
}

/// Re-runs the calling test in a separate process and returns true; returns false in that process. Children
/// forked by other tests would otherwise keep removed files open, so that their space is not freed.
fn ran_in_subprocess() -> bool {
    const ALONE: &str = "SHOAL_TEST_ALONE";
    let thread = std::thread::current();
    // Tests on the main thread already run sequentially.
    let name = thread.name().filter(|name| *name != "main");
    let (Some(name), None) = (name, std::env::var_os(ALONE)) else {
        return false;
    };
    let mut command = std::process::Command::new(std::env::current_exe().expect("this program"));
    let output = command
        .args(["--exact", name])
        .env(ALONE, "1")
        .output()
        .expect("run");
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success() && stdout.contains("1 passed"), "{stdout}");
    true
}

#[test]
fn probe_accepts_temp_dir_and_tmpfs() {
    for disk in [None, Some(TestDisk::tmpfs("size=4m"))] {
        let scratch = tempfile::tempdir().expect("temporary directory");
        let dir = disk.as_ref().map_or(scratch.path(), |disk| disk.path());
        let content = BlobStore::open(dir).expect("open");
        probe::probe(&content.stage().expect("stage")).expect("suitable");
        assert_eq!(std::fs::read_dir(dir.join("tmp")).expect("list").count(), 0);
    }
}

#[test]
fn probe_names_unsuitable_file_system() {
    // The state directory is itself on overlayfs, which cannot hold an upper layer.
    let disk = TestDisk::tmpfs("size=4m,nr_inodes=200");
    for name in [
        "lower", "upper", "work", "lower2", "upper2", "work2", "merged", "merged2",
    ] {
        std::fs::create_dir(disk.path().join(name)).expect("mkdir");
    }
    let mount = |lower: &str, upper: &str, work: &str, at: &str| {
        let path = |name: &str| disk.path().join(name).display().to_string();
        let options = format!(
            "lowerdir={},upperdir={},workdir={}",
            path(lower),
            path(upper),
            path(work)
        );
        let options = std::ffi::CString::new(options).expect("options");
        let at = disk.path().join(at);
        rustix::mount::mount(
            "overlay",
            at.as_path(),
            "overlay",
            MountFlags::empty(),
            options.as_c_str(),
        )
        .expect("mount an overlay");
    };
    mount("lower", "upper", "work", "merged");
    let dir = disk.path().join("merged");
    let content = BlobStore::open(&dir).expect("open");
    let result = probe::probe(&content.stage().expect("stage"));
    rustix::mount::unmount(&dir, UnmountFlags::DETACH).expect("unmount");
    let error = result.expect_err("an overlay cannot carry the upper layer of another");
    assert!(matches!(error, ProbeError::Unsuitable { .. }), "{error:?}");
    let text = error_chain(&error);
    assert!(
        text.contains("overlay, mounted at") && text.contains("ext4"),
        "{text}"
    );
}

#[tokio::test]
async fn removing_an_image_frees_a_full_disk() {
    if ran_in_subprocess() {
        return;
    }
    let disk = TestDisk::tmpfs("size=24m");
    let images = open(disk.path()).await;
    let empty = stored(disk.path());
    load(&images, docker_save(&[big(3)], &["big:1"]))
        .await
        .expect("load");
    let filler = disk.fill();
    images
        .remove("big:1", false)
        .await
        .expect("remove on a full disk");
    assert!(images.list().await.expect("list").is_empty());
    assert_eq!(stored(disk.path()), empty);
    filler.release();
    load(&images, docker_save(&[big(3)], &["big:1"]))
        .await
        .expect("load again");
}

fn big(megabytes: usize) -> Vec<u8> {
    TarBuilder::new()
        .file("small", b"x")
        .file("big", &vec![7; megabytes << 20])
        .end()
}

#[tokio::test]
async fn full_disk_is_reported_and_changes_nothing() {
    if ran_in_subprocess() {
        return;
    }
    let disk = TestDisk::tmpfs("size=24m");
    let images = open(disk.path()).await;
    load(&images, docker_save(&[big(1)], &["known:1"]))
        .await
        .expect("load");
    let before = stored(disk.path());
    let mounted = format!("mounted at {}", disk.path().display());
    let check = |case: &str, text: String| {
        assert!(
            text.contains("is full") && text.contains(&mounted),
            "{case}: {text}"
        );
        assert_eq!(stored(disk.path()), before, "{case} left something behind");
    };
    // A 30 MiB archive fills the disk while it is being stored. A 13 MiB one fits, but not together with its
    // unpacked files.
    let error = load(&images, docker_save(&[big(30)], &["new:1"]))
        .await
        .expect_err("full");
    check("spooling", error_chain(&error));
    let error = load(&images, docker_save(&[big(13)], &["new:1"]))
        .await
        .expect_err("full");
    check("unpacking", error_chain(&error));
    let spec = ImportSpec::default();
    let error = images
        .import(std::io::Cursor::new(big(14)), spec, &Progress::none())
        .await
        .expect_err("full");
    check("importing", error_chain(&error));
    // Existing images still work, and the store recovers without a restart.
    assert_eq!(images.list().await.expect("list").len(), 1);
    let again = load(&images, docker_save(&[big(2)], &["new:1"]))
        .await
        .expect("load something smaller");
    images
        .snapshots()
        .prepare(&again[0].digest, &"d".repeat(64))
        .await
        .expect("prepare");
}

#[tokio::test]
async fn inode_exhaustion_counts_as_full() {
    if ran_in_subprocess() {
        return;
    }
    let disk = TestDisk::tmpfs("size=24m,nr_inodes=120");
    let images = open(disk.path()).await;
    let before = stored(disk.path());
    let mut many = TarBuilder::new();
    for number in 0..200 {
        many = many.file(&format!("f{number}"), b"");
    }
    let error = load(&images, docker_save(&[many.end()], &["many:1"]))
        .await
        .expect_err("full");
    assert!(error_chain(&error).contains("is full"), "{}", error_chain(&error));
    assert_eq!(stored(disk.path()), before);
    let small = load(
        &images,
        docker_save(&[TarBuilder::new().file("a", b"x").end()], &["a:1"]),
    )
    .await;
    let image = small.expect("load")[0].digest.clone();
    let filler = disk.path().join("filler");
    std::fs::create_dir(&filler).expect("mkdir");
    let mut number = 0;
    while std::fs::write(filler.join(number.to_string()), b"").is_ok() {
        number += 1;
    }
    let before = stored(disk.path());
    let error = images
        .snapshots()
        .prepare(&image, &"a".repeat(64))
        .await
        .expect_err("full");
    assert!(error_chain(&error).contains("is full"), "{}", error_chain(&error));
    assert_eq!(stored(disk.path()), before);
    assert!(images.snapshots().leases().await.expect("leases").is_empty());
}

#[tokio::test]
async fn open_fails_on_unusable_directory() {
    let config = ImagesConfig {
        dir: "/proc/shoal".into(),
        registries: Default::default(),
    };
    let error = Images::open(config)
        .await
        .expect_err("no directory can be made there");
    assert!(
        error_chain(&error).contains("/proc/shoal"),
        "{}",
        error_chain(&error)
    );
}
