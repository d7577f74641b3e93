//! Tests of the backup's format. `services/tests/restore.rs` restores real backups.

use super::{ArchiveError, SavedImage, archive};
use shoal_core::model::{SecretText, WallTime};
use std::path::Path;

/// A frozen file of format version 1, written by an independent implementation of the manual's description.
const VERSION_1: &[u8] = include_bytes!("version-1.backup");

fn password(text: &str) -> SecretText {
    SecretText(text.to_owned())
}

#[test]
fn reads_version_1() {
    let dir = tempfile::tempdir().unwrap();
    let (manifest, state) = archive::read(VERSION_1, &password("correct horse"), Some(dir.path())).unwrap();
    assert_eq!(manifest.time, WallTime(1_700_000_000_000_000_000));
    assert_eq!(manifest.warnings, ["a warning"]);
    assert_eq!(manifest.images[0].tags, ["app:1"]);
    assert_eq!(*state, b"state");
    assert_eq!(
        std::fs::read(dir.path().join("sha256-ab.tar")).unwrap(),
        b"archive"
    );
}

#[test]
fn names_the_cause_of_a_failure() {
    let error = |file: &[u8], text| archive::read(file, &password(text), None).unwrap_err();
    assert!(matches!(error(VERSION_1, "wrong"), ArchiveError::WrongPassword));
    assert!(matches!(
        error(&VERSION_1[..99], "correct horse"),
        ArchiveError::Damaged
    ));
    assert!(matches!(error(b"", "any"), ArchiveError::NotABackup));
    let mut newer = VERSION_1.to_vec();
    newer[15] = 2;
    assert!(matches!(error(&newer, "any"), ArchiveError::TooNew { found: 2 }));
}

#[test]
fn an_image_is_unpacked_inside_the_directory() {
    let image = SavedImage {
        digest: "/../../etc/passwd".to_owned(),
        tags: Vec::new(),
        bytes: 0,
    };
    assert_eq!(
        image.path(Path::new("/dir")),
        Path::new("/dir/-------etc-passwd.tar")
    );
}
