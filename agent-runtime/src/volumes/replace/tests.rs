//! Tests of staging, installing and setting aside.

use super::*;
use std::fs;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Volume,
    Folder,
    MountPoint,
}

const KINDS: [Kind; 3] = [Kind::Volume, Kind::Folder, Kind::MountPoint];
const OLD: [&str; 3] = ["a/b=old", "a/c=old", "d=old"];
const NEW: [&str; 3] = ["a/b=new", "d=new", "e/f/g=new"];

/// Data with the files `OLD`, and a staged copy with the files `NEW`.
struct Fixture {
    root: tempfile::TempDir,
    volumes: Volumes,
    copy: StagedCopy,
    /// The directory that gets the replaced files.
    previous: PathBuf,
}

impl Fixture {
    async fn new(kind: Kind, part: Option<&str>, replaces: bool) -> Self {
        let root = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(&root.path().join("volumes")).await.unwrap();
        volumes.ensure("db", VolumeSpec::default()).await.unwrap();
        let folder = DataPlace::Folder(root.path().join("data"));
        let (place, previous) = match kind {
            Kind::Volume => (DataPlace::Volume("db".to_owned()), "volumes/db.before/_data"),
            Kind::Folder => (folder, "data.before"),
            Kind::MountPoint => (folder, "data/.shoal-restore/before"),
        };
        let destination = Destination {
            name: "db".to_owned(),
            place,
            spec: VolumeSpec::default(),
            part: part.map(PathBuf::from),
            replaces,
            is_project: false,
            kept: Vec::new(),
        };
        let home = volumes.shared.operation_dir("op").unwrap();
        let mut copy = volumes.shared.plan(&home, 0, destination).unwrap();
        if kind == Kind::MountPoint {
            (copy.is_mount_point, copy.base) = (true, copy.path.clone());
            copy.dir = Path::new(RESERVED_DIR).join(&copy.dir);
        }
        write(&copy.data(), &OLD);
        let staging = volumes.shared.stage(&home, std::slice::from_ref(&copy)).unwrap();
        write(&staging.paths[0], &NEW);
        volumes.seal("op").await.unwrap();
        Self {
            previous: root.path().join(previous),
            root,
            volumes,
            copy,
        }
    }

    async fn install(&self) -> Result<Vec<String>, VolumeError> {
        self.volumes.install("op", ".before".to_owned()).await
    }

    /// Leaves the directories as after a crash that followed `done` renames. Returns false if there are fewer.
    fn crash_after(&self, done: usize) -> bool {
        let home = self.volumes.shared.operation_dir("op").unwrap();
        write_json(&home.join(INSTALLING_FILE), &".before").unwrap();
        let mut swap = Swap::new(".before");
        swap.install(&self.copy).unwrap();
        for (from, to) in swap.renamed.iter().skip(done).rev() {
            fs::rename(to, from).unwrap();
        }
        done <= swap.renamed.len()
    }
}

fn write(dir: &Path, files: &[&str]) {
    for (name, text) in files.iter().filter_map(|file| file.split_once('=')) {
        fs::create_dir_all(dir.join(name).parent().unwrap()).unwrap();
        fs::write(dir.join(name), text).unwrap();
    }
}

fn read(dir: &Path) -> Vec<String> {
    let mut files = Vec::new();
    for name in folder::contents(dir).unwrap() {
        let path = dir.join(&name);
        let name = name.display();
        match fs::read_to_string(&path) {
            Ok(text) => files.push(format!("{name}={text}")),
            Err(_) => files.extend(read(&path).iter().map(|file| format!("{name}/{file}"))),
        }
    }
    files.sort();
    files
}

#[tokio::test]
async fn install_keeps_replaced_files_and_survives_a_crash_at_any_rename() {
    let cases: [(_, &[&str], &[&str]); 4] = [
        (None, &NEW, &OLD),
        (Some("a/b"), &["a/b=new", "a/c=old", "d=old"], &["a/b=old"]),
        (Some("a"), &["a/b=new", "d=old"], &["a/b=old", "a/c=old"]),
        (Some("e/f/g"), &["a/b=old", "a/c=old", "d=old", "e/f/g=new"], &[]),
    ];
    for (kind, (part, files, kept)) in KINDS.into_iter().flat_map(|kind| cases.map(|case| (kind, case))) {
        for done in 0.. {
            let mut it = Fixture::new(kind, part, true).await;
            if !it.crash_after(done) {
                break;
            }
            it.volumes = Volumes::open(&it.root.path().join("volumes")).await.unwrap();
            assert_eq!(read(&it.copy.data()), files, "{kind:?} {part:?} {done}");
            assert!(it.install().await.unwrap().is_empty());
            it.volumes.discard("op").await.unwrap();
            assert_eq!(read(&it.copy.data()), files, "{kind:?} {part:?} {done}");
            assert_eq!(read(&it.previous), kept, "{kind:?} {part:?} {done}");
            assert!(!it.copy.base.join(it.copy.dir.parent().unwrap()).exists());
            assert!(it.install().await.is_err());
        }
    }
}

#[tokio::test]
async fn failed_install_changes_nothing() {
    for kind in KINDS {
        let it = Fixture::new(kind, None, true).await;
        let lost = StagedCopy {
            base: it.root.path().join("absent"),
            ..it.copy.clone()
        };
        let home = it.volumes.shared.operation_dir("op").unwrap();
        write_json(&home.join(PLAN_FILE), &[&it.copy, &lost]).unwrap();
        assert!(it.install().await.is_err());
        it.volumes.discard("op").await.unwrap();
        assert_eq!(read(&it.copy.data()), OLD);
        assert!(!it.previous.exists());
    }
}

#[tokio::test]
async fn files_are_not_replaced_unasked() {
    for kind in KINDS {
        let it = Fixture::new(kind, None, false).await;
        assert!(it.install().await.is_err());
        assert_eq!(read(&it.copy.data()), OLD);
        for name in ["a", "d"] {
            remove_tree(&it.copy.data().join(name)).unwrap();
        }
        assert!(it.install().await.unwrap().is_empty());
        assert_eq!(read(&it.copy.data()), NEW);
        assert!(!it.previous.exists());
    }
}

#[tokio::test]
async fn one_path_is_not_restored_through_a_symlink() {
    for kind in KINDS {
        let it = Fixture::new(kind, Some("a/b"), true).await;
        let link = it.copy.data().join("a");
        let outside = it.root.path().join("outside");
        fs::rename(&link, &outside).unwrap();
        std::os::unix::fs::symlink(&outside, link).unwrap();
        assert!(it.volumes.seal("op").await.is_err() && it.install().await.is_err());
        assert_eq!(read(&outside), ["b=old", "c=old"]);
    }
}

#[test]
fn mounts_in_or_above_the_replaced_path_are_found() {
    let check = |part: Option<&str>| folder::check_one_file_system(Path::new("/"), part.map(Path::new));
    assert!(
        [None, Some("proc"), Some("proc/1")]
            .into_iter()
            .all(|part| check(part).is_err())
    );
    check(Some("process")).unwrap();
}

#[tokio::test]
async fn checkouts_are_not_set_aside() {
    for (file, stays) in [
        ("stack.yml=services: {}", true),
        (".git/HEAD=", true),
        ("app.yml=port: 1", false),
    ] {
        let root = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(&root.path().join("volumes")).await.unwrap();
        write(&root.path().join("app"), &[file]);
        let place = DataPlace::Folder(root.path().join("app"));
        volumes.set_aside(place, ".moved".to_owned(), true).await.unwrap();
        assert_eq!(
            read(&root.path().join(if stays { "app" } else { "app.moved" })),
            [file]
        );
    }
}

#[tokio::test]
async fn only_marked_copies_expire() {
    let root = tempfile::tempdir().unwrap();
    let volumes = Volumes::open(root.path()).await.unwrap();
    for expires in [false, true] {
        volumes.ensure("db", VolumeSpec::default()).await.unwrap();
        let place = DataPlace::Volume("db".to_owned());
        volumes
            .set_aside(place, ".old".to_owned(), expires)
            .await
            .unwrap();
    }
    assert_eq!(volumes.list().await.unwrap().len(), 2);
    assert!(volumes.expired(SystemTime::now()).await.unwrap().is_empty());
    assert_eq!(
        volumes.expired(SystemTime::now() + EXPIRY).await.unwrap(),
        ["db.old-2"]
    );
}
