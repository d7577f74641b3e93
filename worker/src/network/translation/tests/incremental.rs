//! Tests that changes of single tasks give the same tables as a rebuild, and touch only those tasks' entries.

use super::*;
use proptest::prelude::*;

/// Returns tables with a published stack service and a service without a VIP.
fn services() -> NetworkTables {
    let mut sketch = TablesBuilder::new();
    sketch.service(0, "web", &[NET, INGRESS], &["www"]);
    sketch.port(0, 80, 8080, PortMode::Ingress, None);
    sketch.port(0, 90, 9090, PortMode::Host, None);
    sketch.service(1, "db", &[NET], &[]);
    sketch.without_vip(1, NET);
    let mut tables = sketch.tables();
    tables.services.get_mut(&service(0)).unwrap().stack = Some(model::StackId::LOWEST);
    tables
}

/// Returns a diff that puts a task into a stage: 0 absent, 1 starting, 2 serving, 3 draining. Tasks share
/// slots and host names.
fn stage(number: u32, stage: u8) -> TablesDiff {
    let mut sketch = TablesBuilder::new();
    let of = number % 2;
    let slot = number % 3;
    let on = node(u64::from(number / 4 % 2 + 1));
    sketch.service(of, "any", &[NET], &[]);
    if stage > 0 {
        sketch.named(number, of, slot, on.clone(), "shared").stopping = stage == 3;
    }
    if stage > 1 {
        sketch.endpoint(number, of, Slot::Replica(slot), on, stage == 3);
    }
    let mut tables = sketch.tables();
    let id = task(number);
    TablesDiff {
        endpoints: [(id.clone(), tables.endpoints.remove(&id))].into(),
        places: [(id.clone(), tables.places.remove(&id))].into(),
        ..TablesDiff::default()
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, ..ProptestConfig::default() })]

    #[test]
    fn merged_changes_equal_a_rebuild(
        batches in proptest::collection::vec(proptest::collection::vec((1_u32..13, 0_u8..4), 1..5), 1..12),
    ) {
        let mut tables = services();
        let mut translation = Translation::new(node(1), side(), &tables, at(1));
        for (index, batch) in (2..).zip(batches) {
            let mut merged = TablesDiff::default();
            for (number, to) in batch {
                tables.apply(&stage(number, to));
                merged.merge(stage(number, to));
            }
            translation.update(at(index), &merged);
            let rebuilt = Translation::new(node(1), side(), &tables, at(index));
            prop_assert_eq!(lines(&translation.tables()), lines(&rebuilt.tables()));
            prop_assert_eq!(&translation.members, &rebuilt.members);
        }
    }
}

#[test]
fn a_changed_task_leaves_unrelated_collections_shared() {
    let mut translation = Translation::new(node(1), side(), &services(), at(1));
    for number in [2, 4] {
        translation.update(at(2), &stage(number, 2));
    }
    let before = translation.tables();
    translation.update(at(3), &stage(6, 1));
    let after = translation.tables();
    assert_ne!(lines(&before), lines(&after));
    // A rebuild would have created equal sets in new allocations.
    let mut ports = before.ports.values().zip(after.ports.values());
    assert!(ports.all(|(old, new)| !old.backends.is_empty() && old.backends.ptr_eq(&new.backends)));
}

#[test]
fn a_task_first_seen_draining_is_announced_as_leaving() {
    let mut translation = Translation::new(node(1), side(), &services(), at(1));
    let draining = stage(2, 3);
    assert!(translation.leaving(&draining).contains_key(&task(2)));
    translation.update(at(2), &draining);
    assert!(translation.leaving(&stage(2, 0)).is_empty());
}
