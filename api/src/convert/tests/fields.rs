//! Tests of single fields: absent against default values, numbers out of range, and the paths in errors.

use crate::v1;
use shoal_core::model::{
    AddressPools, ClusterSpec, ContainerSpec, NetworkUse, NodeEncryption, ServiceSpec, StackSpec, User,
};

#[test]
fn only_marked_fields_omit_their_default() {
    let wire = v1::ContainerSpec::from(ContainerSpec::default());
    assert!(wire.cdi.is_none() && wire.log.is_none() && wire.block_io.is_none());
    assert!(wire.limits.is_some() && wire.dns.is_some() && wire.ipc.is_some());
    assert_eq!(v1::NetworkUse::from(NetworkUse::default()).addresses, None);
}

#[test]
fn absent_cluster_settings_take_their_defaults() {
    let full = v1::ClusterSpec::from(ClusterSpec::default());
    let oldest = v1::ClusterSpec {
        name: full.name,
        task_history_limit: full.task_history_limit,
        heartbeat_period_ns: full.heartbeat_period_ns,
        certificate_life_ns: full.certificate_life_ns,
        ..v1::ClusterSpec::default()
    };
    assert_eq!(ClusterSpec::try_from(oldest), Ok(ClusterSpec::default()));
}

#[test]
fn oversized_numbers_saturate_or_fail() {
    let wire = v1::ContainerSpec {
        memory_swappiness: Some(256),
        ..ContainerSpec::default().into()
    };
    assert_eq!(
        ContainerSpec::try_from(wire).unwrap().memory_swappiness,
        Some(u8::MAX)
    );
    let wire = v1::AddressPools {
        v4_subnet_length: 33,
        ..v1::AddressPools::default()
    };
    assert_eq!(
        AddressPools::try_from(wire).unwrap_err().to_string(),
        "v4_subnet_length: expected a prefix length of at most 32, found 33"
    );
}

#[test]
fn empty_bytes_are_none_only_for_an_optional_key() {
    let wire = |key| v1::NodeEncryption {
        key,
        ..v1::NodeEncryption::default()
    };
    assert_eq!(
        NodeEncryption::try_from(wire(vec![7; 32])).unwrap().next_key,
        None
    );
    let error = NodeEncryption::try_from(wire(Vec::new())).unwrap_err();
    assert_eq!(error.to_string(), "key: expected 32 bytes, found 0");
}

#[test]
fn paths_include_map_keys_and_list_indexes() {
    let mut service = v1::ServiceSpec::from(ServiceSpec::default());
    service.task.as_mut().unwrap().container = None;
    let wire = v1::StackSpec {
        services: [("web".to_owned(), service)].into(),
        ..v1::StackSpec::default()
    };
    let error = StackSpec::try_from(wire).unwrap_err();
    assert_eq!(error.to_string(), "services.web.task.container: is missing");

    let credential = |length| v1::Credential {
        key_digest: vec![0; length],
        ..v1::Credential::default()
    };
    let wire = v1::User {
        credentials: vec![credential(32), credential(3)],
        ..v1::User::default()
    };
    assert_eq!(
        User::try_from(wire).unwrap_err().field,
        "credentials[1].key_digest"
    );
}
