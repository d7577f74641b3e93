//! Tests of the ledger's rules on a real disk. They need no privileges; the host tests cover the marks.

use super::*;
use std::fs;

struct Fixture {
    root: tempfile::TempDir,
    ledger: Ledger,
    db: Location,
}

impl Fixture {
    /// Creates the volume `db` and records it.
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join("volumes/db/_data")).unwrap();
        let ledger = Ledger::new(root.path().join("ledger"), root.path().join("volumes"));
        let db = Location::new("db");
        assert!(ledger.record(&db, None).unwrap());
        Self { root, ledger, db }
    }

    fn rename(&self, from: &str, to: &str) {
        fs::rename(self.root.path().join(from), self.root.path().join(to)).unwrap();
    }

    fn record(&self) -> DataRecord {
        self.ledger.survey(&[]).unwrap().0.remove("db").unwrap()
    }
}

#[test]
fn missing_data_is_refused_until_it_is_back() {
    let it = Fixture::new();
    let before = it.record();
    it.rename("volumes", "away");
    assert!(matches!(
        it.ledger.admit(&it.db, None, false),
        Err(LedgerError::Missing { .. })
    ));
    assert!(it.record().missing);
    assert!(
        it.ledger.resolve(&it.db, None, true).is_err(),
        "there are no files to adopt"
    );
    it.rename("away", "volumes");
    it.ledger.admit(&it.db, Some(&before.id), false).unwrap();
    assert_eq!(it.record(), before);
    assert!(
        !it.ledger.resolve(&it.db, None, false).unwrap(),
        "present data is not forgotten"
    );
}

#[test]
fn an_assignment_protects_data_that_the_node_has_no_entry_for() {
    let it = Fixture::new();
    let id = it.record().id;
    it.rename("volumes", "away");
    it.rename("ledger", "lost");
    assert!(it.ledger.admit(&it.db, Some(&id), false).is_err());
    assert!(it.ledger.resolve(&it.db, Some(&id), false).unwrap());
    it.ledger.admit(&it.db, Some(&id), false).unwrap();
    assert_eq!(it.ledger.survey(&[]).unwrap(), ([].into(), [id].into()));
}

#[test]
fn a_mirror_that_is_opening_gets_no_new_identity() {
    let it = Fixture::new();
    it.ledger.release("db", None).unwrap();
    fs::create_dir_all(it.root.path().join("volumes/.mirrors/db/closed")).unwrap();
    assert!(it.ledger.survey(&[Location::new("db")]).unwrap().0.is_empty());
}

#[test]
fn a_released_identity_returns_only_with_an_installed_copy() {
    let it = Fixture::new();
    let first = it.record().id;
    it.ledger.release("db", None).unwrap();
    it.ledger.record(&it.db, None).unwrap();
    let second = it.record().id;
    assert_ne!(first, second);
    it.ledger.adopt(&it.db, Some(first.clone())).unwrap();
    assert_eq!(it.record().id, first);
    assert_eq!(it.ledger.survey(&[]).unwrap().1, [second].into());
}

#[test]
fn records_the_lowest_replica_of_a_bounded_number_of_writers() {
    let it = Fixture::new();
    let changes = [3, 2, 4].map(|number| it.ledger.record(&it.db, Some(("a".to_owned(), number))).unwrap());
    assert_eq!((changes, it.record().writers["a"]), ([true, true, false], 2));
    for number in 0..20 {
        it.ledger.record(&it.db, Some((format!("b{number}"), 1))).unwrap();
    }
    assert_eq!(it.record().writers.len(), shoal_core::model::MAX_DATA_WRITERS);
}

#[test]
fn folders_of_the_system_are_not_data() {
    let it = Fixture::new();
    for path in ["/", "/tmp", "/var/log", "/proc/sys", "/dev/shm", "/etc/passwd"] {
        assert!(!it.ledger.record(&Location::new(path), None).unwrap(), "{path}");
    }
}

#[test]
fn an_older_release_may_have_restored_or_removed_data() {
    let it = Fixture::new();
    let before = it.record();
    it.rename("volumes/db", "previous");
    fs::create_dir_all(it.root.path().join("volumes/db/_data")).unwrap();
    it.ledger.catch_up().unwrap();
    it.ledger.admit(&it.db, None, false).unwrap();
    assert_eq!(it.record(), before);

    it.rename("volumes/db", "moved");
    it.ledger.catch_up().unwrap();
    assert_eq!(it.ledger.survey(&[]).unwrap(), ([].into(), [before.id].into()));
}

#[test]
fn data_that_was_missing_before_an_older_release_ran_stays_missing() {
    let it = Fixture::new();
    it.rename("volumes/db", "away");
    assert!(it.ledger.admit(&it.db, None, false).is_err());
    it.ledger.catch_up().unwrap();
    assert!(it.record().missing);
}
