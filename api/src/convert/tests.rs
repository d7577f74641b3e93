//! Round-trip tests for every model type, and tests that conversion errors name the field.
//!
//! Values are generated from seeds. Truncated or arbitrary bytes must never cause a panic.

mod draw;
mod fields;
mod formats;
mod golden;

use super::{AssignmentsJoiner, Malformed, error_details, refusal_details, split_assignments, status};
use crate::{limits, storage, v1};
use draw::ValueGen;
use proptest::prelude::*;
use prost::Message;
use shoal_core::{
    model::{AddressPools, EndpointMode, NetworkMode, ServiceEndpoint},
    plan::dispatcher::{Assignments, Position, TablesDiff, TaskAssignment, TaskReport},
    request::rejection::{Rejection, RejectionCode},
    store::{Change, ENTRY_VERSION, Object, ObjectKey},
};

/// Asserts that a value survives encoding and decoding.
fn round_trip<Core, Wire>(core: Core)
where
    Core: Clone + PartialEq + std::fmt::Debug + TryFrom<Wire, Error = Malformed>,
    Wire: From<Core> + Message + Default,
{
    let bytes = Wire::from(core.clone()).encode_to_vec();
    let back = Core::try_from(Wire::decode(bytes.as_slice()).unwrap()).unwrap();
    assert_eq!(back, core);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn objects_and_keys(seed: u64) {
        let mut draw = ValueGen::new(seed);
        for object in draw.objects() {
            round_trip::<ObjectKey, v1::ObjectKey>(object.key());
            round_trip::<Object, v1::Object>(object);
        }
    }

    #[test]
    fn assignments_and_reports(seed: u64) {
        let mut draw = ValueGen::new(seed);
        round_trip::<TaskAssignment, v1::TaskAssignment>(draw.assignment());
        round_trip::<TaskReport, v1::TaskReport>(draw.report());
        round_trip::<TablesDiff, v1::TablesDiff>(draw.tables());
    }

    #[test]
    fn entries(seed: u64) {
        let entry = ValueGen::new(seed).entry();
        let bytes = storage::encode_entry(&entry);
        prop_assert_eq!(&bytes, &storage::encode_entry(&entry), "encoding is deterministic");
        prop_assert_eq!(storage::decode_entry(&bytes).unwrap(), entry);
    }

    #[test]
    fn snapshots(seed: u64) {
        let export = ValueGen::new(seed).export();
        let bytes = storage::encode_snapshot(&export);
        prop_assert_eq!(storage::decode_snapshot(&bytes).unwrap(), export);
    }

    #[test]
    fn torn_or_foreign_bytes_never_panic(bytes: Vec<u8>, seed: u64, cut: prop::sample::Index) {
        let entry = storage::encode_entry(&ValueGen::new(seed).entry());
        drop(storage::decode_entry(&entry[..cut.index(entry.len().max(1))]));
        drop(storage::decode_entry(&bytes));
        drop(storage::decode_snapshot(&bytes));
    }

    #[test]
    fn refusals(seed: u64) {
        let mut draw = ValueGen::new(seed);
        let mut refusal = Rejection::new(RejectionCode::Stale, draw.text()).with_hint(draw.text());
        if draw.flag() {
            refusal = refusal.with_field(draw.text());
        }
        let details = refusal_details(refusal);
        prop_assert_eq!(error_details(&status(details.clone())), details);
    }
}

#[test]
fn large_assignment_is_split_into_bounded_parts() {
    let mut draw = ValueGen::new(3);
    let one = draw.assignment();
    let whole = Assignments {
        prev: None,
        position: Position { epoch: 1, index: 9 },
        tasks: vec![one; 4000],
        removed: (0..50_000).map(|_| draw.task_id()).collect(),
        tables: draw.large_tables(),
    };
    let parts = split_assignments(whole.clone());
    assert!(parts.len() > 3, "{} parts", parts.len());
    let mut joiner = AssignmentsJoiner::default();
    let mut joined = None;
    for part in parts {
        assert!(part.encoded_len() < limits::MAX_MESSAGE_BYTES / 2);
        assert!(joined.is_none(), "no part follows the last one");
        joined = joiner.take(part).unwrap();
    }
    assert_eq!(joined, Some(whole));
}

#[test]
fn rejects_parts_with_different_positions() {
    let part = |index| v1::Assignments {
        full: true,
        position: Some(v1::Position { epoch: 0, index }),
        ..v1::Assignments::default()
    };
    let mut joiner = AssignmentsJoiner::default();
    assert_eq!(joiner.take(part(1)).unwrap(), None);
    assert_eq!(joiner.take(part(2)).unwrap_err().field, "position");
}

#[test]
fn errors_name_the_field_path() {
    let mut wire = v1::Object::from(ValueGen::new(1).service_object());
    if let Some(v1::object::Object::Service(service)) = &mut wire.object {
        let spec = service.spec.as_mut().unwrap();
        spec.ports = vec![v1::PublishedPort {
            target: 70_000,
            published: 1,
            protocol: 1,
            mode: 1,
            host_ip: None,
            published_last: 0,
        }];
    }
    let error = Object::try_from(wire).unwrap_err();
    assert_eq!(
        error.to_string(),
        "service.spec.ports[0].target: expected a port of at most 65535, found 70000"
    );
    let wire = v1::TaskStatus {
        state: 99,
        ..v1::TaskStatus::default()
    };
    let error = shoal_core::model::TaskStatus::try_from(wire).unwrap_err();
    assert_eq!(error.to_string(), "state: unknown value 99: the sender is newer");
}

#[test]
fn newer_entry_decodes_without_changes() {
    let mut entry = ValueGen::new(2).entry();
    entry.min_version = ENTRY_VERSION + 1;
    let decoded = storage::decode_entry(&storage::encode_entry(&entry)).unwrap();
    assert_eq!(
        (decoded.min_version, decoded.changes.len()),
        (ENTRY_VERSION + 1, 0)
    );
}

/// Entries from before networks existed lack the network fields and use only the `host` and `none` modes.
#[test]
fn decodes_entries_without_network_fields() {
    let mut draw = ValueGen::new(5);
    let mut changes = Vec::new();
    for object in draw.objects() {
        let mut wire = v1::Object::from(object);
        match &mut wire.object {
            Some(v1::object::Object::Cluster(cluster)) => cluster.spec.as_mut().unwrap().pools = None,
            Some(v1::object::Object::Service(service)) => {
                service.endpoint = None;
                let spec = service.spec.as_mut().unwrap();
                spec.endpoint_mode = 0;
                strip_network_fields(spec.task.as_mut().unwrap());
                spec.ports.iter_mut().for_each(|port| port.host_ip = None);
            }
            Some(v1::object::Object::Revision(revision)) => {
                revision.networks.clear();
                strip_network_fields(revision.task.as_mut().unwrap());
            }
            Some(v1::object::Object::Task(task)) => task.attachments.clear(),
            Some(v1::object::Object::Node(_)) => {}
            Some(
                v1::object::Object::Stack(_)
                | v1::object::Object::Network(_)
                | v1::object::Object::Payload(_)
                | v1::object::Object::User(_)
                | v1::object::Object::HostCertificate(_)
                | v1::object::Object::BackupStore(_)
                | v1::object::Object::ClusterVolume(_)
                | v1::object::Object::VolumeOperation(_)
                | v1::object::Object::PayloadVersion(_),
            )
            | None => continue,
        }
        changes.push(v1::StoredChange {
            change: Some(v1::stored_change::Change::Put(wire)),
        });
    }
    let stored = v1::StoredEntry {
        min_version: 1,
        changes,
        ..v1::StoredEntry::default()
    };
    let entry = storage::decode_entry(&stored.encode_to_vec()).unwrap();
    assert_eq!(entry.changes.len(), 5);
    for change in entry.changes {
        match change {
            Change::Put(Object::Cluster(cluster)) => {
                assert_eq!(cluster.spec.pools, AddressPools::default());
            }
            Change::Put(Object::Service(service)) => {
                assert_eq!(service.endpoint, ServiceEndpoint::default());
                assert_eq!(service.spec.endpoint_mode, EndpointMode::Vip);
                assert_eq!(service.spec.task.container.network, NetworkMode::Host);
            }
            Change::Put(Object::Revision(revision)) => assert!(revision.networks.is_empty()),
            Change::Put(Object::Task(task)) => assert!(task.attachments.is_empty()),
            Change::Put(_) | Change::Delete(_) => {}
        }
    }
}

fn strip_network_fields(task: &mut v1::TaskSpec) {
    task.networks.clear();
    let container = task.container.as_mut().unwrap();
    container.dns = None;
    container.network = 1;
}
