//! Tests of seeding a volume, and of replacing its files with those of a later seed.

use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};

use super::*;

struct Fixture {
    scratch: tempfile::TempDir,
    volumes: Volumes,
}

impl Fixture {
    async fn new() -> Self {
        let scratch = tempfile::tempdir().expect("temporary directory");
        let volumes = Volumes::open(&scratch.path().join("volumes"))
            .await
            .expect("open");
        Self { scratch, volumes }
    }

    /// Applies the seed with this name. The container mounts the subpath `pinned`.
    async fn seed(&self, name: &str, files: &[(&str, &str)]) {
        self.seed_at(name, files, None).await;
    }

    async fn seed_at(&self, name: &str, files: &[(&str, &str)], chosen_at: Option<u64>) {
        let layer = self.scratch.path().join(name);
        for (path, content) in files {
            write(&layer.join("content").join(path), content);
        }
        let spec = VolumeSpec {
            labels: [("seed".to_owned(), name.to_owned())].into(),
            ..VolumeSpec::default()
        };
        let source = SeedSource {
            lowers: vec![layer],
            path: "content".into(),
            chosen_at,
            subpaths: vec!["pinned".into()],
        };
        self.volumes.seed("conf", spec, source).await.expect("seed");
    }

    /// Changes the labels as an operation that installs other files does.
    fn mark(&self, mark: fn(&mut VolumeSpec)) {
        let mut record = self.volumes.shared.read_record("conf").expect("record");
        let mut spec = VolumeSpec {
            labels: record.labels,
            ..VolumeSpec::default()
        };
        mark(&mut spec);
        record.labels = spec.labels;
        record
            .write(&self.volumes.shared.dir.join("conf"))
            .expect("write");
    }

    fn path(&self, path: &str) -> PathBuf {
        self.scratch.path().join("volumes/conf/_data").join(path)
    }

    fn read(&self, path: &str) -> Option<String> {
        fs::read_to_string(self.path(path)).ok()
    }
}

fn write(path: &Path, content: &str) {
    fs::create_dir_all(path.parent().expect("parent")).expect("mkdir");
    fs::write(path, content).expect("write");
}

#[tokio::test]
async fn unchanged_volume_follows_its_seed_in_both_directions() {
    let fixture = Fixture::new().await;
    let old = [
        ("same", "0"),
        ("pinned", "long"),
        ("gone/a/b", "1"),
        ("kind", "1"),
        ("dir/x", "1"),
    ];
    let new = [
        ("same", "0"),
        ("pinned", "2"),
        ("added/c", "2"),
        ("kind/d", "2"),
        ("dir", "2"),
    ];
    fixture.seed("old", &old).await;
    let inodes = || ["", "same", "pinned"].map(|path| fixture.path(path).metadata().expect("stat").ino());
    let before = inodes();
    for (name, files, absent) in [("new", new, "gone"), ("old", old, "added")] {
        fixture.seed(name, &files).await;
        for (path, content) in files {
            assert_eq!(fixture.read(path).as_deref(), Some(content), "{name} {path}");
        }
        assert!(!fixture.path(absent).exists());
        assert_eq!(inodes(), before);
    }
}

#[tokio::test]
async fn changed_volume_is_never_merged_into() {
    let changes: [fn(&Fixture); 4] = [
        |fixture| write(&fixture.path("a"), "x"),
        |fixture| write(&fixture.path("sub/marker"), ""),
        |fixture| fs::remove_file(fixture.path("a")).expect("remove"),
        |fixture| symlink("/etc", fixture.path("link")).expect("symlink"),
    ];
    for change in changes {
        let fixture = Fixture::new().await;
        fixture.seed("old", &[("a", "1")]).await;
        change(&fixture);
        let before = fixture.volumes.listing("conf").await.expect("digest");
        for name in ["old", "new"] {
            fixture.seed(name, &[("a", "2"), ("b", "2")]).await;
            assert_eq!(fixture.volumes.listing("conf").await.expect("digest"), before);
            assert_eq!(
                fixture.volumes.inspect("conf").await.expect("inspect").labels["seed"],
                "old"
            );
        }
    }
}

#[tokio::test]
async fn seed_that_was_chosen_last_decides() {
    let fixture = Fixture::new().await;
    for (seed, chosen_at, expected) in [
        ("1", 10, "1"),
        ("2", 20, "2"),
        // One service is rolled back, and a task of another one restarts.
        ("1", 30, "1"),
        ("2", 20, "1"),
        ("1", 50, "1"),
        ("2", 40, "1"),
        ("2", u64::MAX, "2"),
        ("3", 60, "3"),
    ] {
        fixture.seed_at(seed, &[("a", seed)], Some(chosen_at)).await;
        assert_eq!(fixture.read("a").as_deref(), Some(expected), "{chosen_at}");
    }
}

#[tokio::test]
async fn restore_is_not_undone_by_the_running_seed() {
    for (running, expected) in [("old", "later"), ("new", "old")] {
        let fixture = Fixture::new().await;
        fixture.seed("old", &[("a", "old")]).await;
        fixture.mark(VolumeSpec::mark_restored);
        fixture.seed(running, &[("a", running)]).await;
        assert_eq!(fixture.read("a").as_deref(), Some("old"));
        fixture.seed("later", &[("a", "later")]).await;
        assert_eq!(fixture.read("a").as_deref(), Some(expected));
    }
}

#[tokio::test]
async fn written_files_become_a_seed_only_by_an_import() {
    for (is_imported, expected) in [(false, "order"), (true, "junk")] {
        let fixture = Fixture::new().await;
        fixture.seed("old", &[("a", "")]).await;
        write(&fixture.path("a"), "order");
        if is_imported {
            fixture.mark(VolumeSpec::mark_imported);
        }
        fixture.seed("copy", &[("a", "order")]).await;
        fixture.seed("edited", &[("a", "junk")]).await;
        assert_eq!(fixture.read("a").as_deref(), Some(expected));
    }
}

#[tokio::test]
async fn mount_points_and_new_subpaths_are_no_changes() {
    let fixture = Fixture::new().await;
    fixture.seed("old", &[("a", "1")]).await;
    let prepared = fixture
        .volumes
        .prepare_project_mount("conf", "new/dir".into(), vec!["key".into()]);
    prepared.await.expect("prepare");
    fs::write(fixture.path("new/dir/key"), "").expect("mount point");
    fixture.seed("new", &[("a", "2")]).await;
    assert_eq!(fixture.read("a").as_deref(), Some("2"));
    assert_eq!(fixture.read("new/dir/key").as_deref(), Some(""));
}

#[tokio::test]
async fn subpath_is_not_created_through_a_symlink() {
    let fixture = Fixture::new().await;
    fixture.seed("old", &[("a", "1")]).await;
    symlink(fixture.scratch.path(), fixture.path("out")).expect("symlink");
    let prepared = fixture
        .volumes
        .prepare_project_mount("conf", "out/new".into(), Vec::new());
    prepared.await.expect("prepare");
    assert!(!fixture.scratch.path().join("new").exists());
}

#[test]
fn digest_matches_that_of_the_client() {
    let root = tempfile::tempdir().expect("temporary directory");
    write(&root.path().join("a/b"), "one");
    symlink("a/b", root.path().join("link")).expect("symlink");
    let files = Files::scan(root.path(), &BTreeSet::new()).expect("scan");
    assert_eq!(
        files.expect("small").digest(),
        "1a4333debe746e90ab6a0de8f34b01acf12fcd729b51d8d0c5b7d9a782cd64a1"
    );
}

#[tokio::test]
async fn a_cache_does_not_make_a_volume_data() {
    let fixture = Fixture::new().await;
    fixture
        .seed("old", &[("job.py", "1"), ("__pycache__/job.pyc", "laptop")])
        .await;
    write(&fixture.path("__pycache__/job.pyc"), "task");
    fixture.seed("new", &[("job.py", "2")]).await;
    assert_eq!(fixture.read("job.py").as_deref(), Some("2"));
    assert_eq!(fixture.read("__pycache__/job.pyc"), None);
}
