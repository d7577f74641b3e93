//! Conversions for store objects, their keys and kinds, events and log positions.
//!
//! Used by watches, and by log entries and snapshots on disk.

use super::{Malformed, Wire, decode};
use crate::v1;
use shoal_core::{
    model::WallTime,
    plan::dispatcher::Position,
    store::{Event, EventKind, Object, ObjectKey, ObjectKind},
};

same_variants!(
    ObjectKind,
    v1::Kind,
    Cluster,
    Node,
    Service,
    Revision,
    Task,
    Stack,
    Network,
    Payload,
    PayloadVersion,
    User,
    BackupStore,
    ClusterVolume,
    VolumeOperation,
    HostCertificate
);
same_variants!(EventKind, v1::EventKind, Created, Updated, Removed);

wire_struct!(infallible Position <=> v1::Position {
    epoch,
    index,
});

wire_message!(Object <=> v1::Object);

impl Wire<v1::Object> for Object {
    type Error = Malformed;

    fn into_wire(self) -> v1::Object {
        use v1::object::Object as WireObject;
        let object = match self {
            Self::Cluster(it) => WireObject::Cluster(it.into_wire()),
            Self::Node(it) => WireObject::Node(it.into_wire()),
            Self::Service(it) => WireObject::Service(it.into_wire()),
            Self::Revision(it) => WireObject::Revision(it.into_wire()),
            Self::Task(it) => WireObject::Task(it.into_wire()),
            Self::Stack(it) => WireObject::Stack(it.into_wire()),
            Self::Network(it) => WireObject::Network(it.into_wire()),
            Self::Payload(it) => WireObject::Payload(it.into_wire()),
            Self::PayloadVersion(it) => WireObject::PayloadVersion(it.into_wire()),
            Self::User(it) => WireObject::User(it.into_wire()),
            Self::BackupStore(it) => WireObject::BackupStore(it.into_wire()),
            Self::ClusterVolume(it) => WireObject::ClusterVolume(it.into_wire()),
            Self::HostCertificate(it) => WireObject::HostCertificate(it.into_wire()),
            Self::VolumeOperation(it) => WireObject::VolumeOperation(it.into_wire()),
        };
        v1::Object { object: Some(object) }
    }

    fn from_wire(wire: v1::Object) -> Result<Self, Malformed> {
        use v1::object::Object as WireObject;
        match wire.object {
            Some(WireObject::Cluster(it)) => decode(it, "cluster").map(Self::Cluster),
            Some(WireObject::Node(it)) => decode(it, "node").map(Self::Node),
            Some(WireObject::Service(it)) => decode(it, "service").map(Self::Service),
            Some(WireObject::Revision(it)) => decode(it, "revision").map(Self::Revision),
            Some(WireObject::Task(it)) => decode(it, "task").map(Self::Task),
            Some(WireObject::Stack(it)) => decode(it, "stack").map(Self::Stack),
            Some(WireObject::Network(it)) => decode(it, "network").map(Self::Network),
            Some(WireObject::Payload(it)) => decode(it, "payload").map(Self::Payload),
            Some(WireObject::PayloadVersion(it)) => decode(it, "payload_version").map(Self::PayloadVersion),
            Some(WireObject::User(it)) => decode(it, "user").map(Self::User),
            Some(WireObject::BackupStore(it)) => decode(it, "backup_store").map(Self::BackupStore),
            Some(WireObject::ClusterVolume(it)) => decode(it, "cluster_volume").map(Self::ClusterVolume),
            Some(WireObject::HostCertificate(it)) => {
                decode(it, "host_certificate").map(Self::HostCertificate)
            }
            Some(WireObject::VolumeOperation(it)) => {
                decode(it, "volume_operation").map(Self::VolumeOperation)
            }
            None => Err(Malformed::new("object", "is of an unknown kind")),
        }
    }
}

wire_message!(ObjectKey <=> v1::ObjectKey);

impl Wire<v1::ObjectKey> for ObjectKey {
    type Error = Malformed;

    fn into_wire(self) -> v1::ObjectKey {
        use v1::object_key::Key;
        let key = match self {
            Self::Cluster => Key::Cluster(v1::ClusterKey {}),
            Self::Node(id) => Key::Node(id.into_wire()),
            Self::Service(id) => Key::Service(id.into_wire()),
            Self::Revision(key) => Key::Revision(key.into_wire()),
            Self::Task(id) => Key::Task(id.into_wire()),
            Self::Stack(id) => Key::Stack(id.into_wire()),
            Self::Network(id) => Key::Network(id.into_wire()),
            Self::Payload(id) => Key::Payload(id.into_wire()),
            Self::PayloadVersion(key) => Key::PayloadVersion(key.into_wire()),
            Self::User(name) => Key::User(name.into_wire()),
            Self::BackupStore(name) => Key::BackupStore(name.into_wire()),
            Self::ClusterVolume(name) => Key::ClusterVolume(name.into_wire()),
            Self::HostCertificate(name) => Key::HostCertificate(name.into_wire()),
            Self::VolumeOperation(id) => Key::VolumeOperation(id.into_wire()),
        };
        v1::ObjectKey { key: Some(key) }
    }

    fn from_wire(wire: v1::ObjectKey) -> Result<Self, Malformed> {
        use v1::object_key::Key;
        match wire.key {
            Some(Key::Cluster(_)) => Ok(Self::Cluster),
            Some(Key::Node(id)) => decode(id, "node").map(Self::Node),
            Some(Key::Service(id)) => decode(id, "service").map(Self::Service),
            Some(Key::Revision(key)) => decode(key, "revision").map(Self::Revision),
            Some(Key::Task(id)) => decode(id, "task").map(Self::Task),
            Some(Key::Stack(id)) => decode(id, "stack").map(Self::Stack),
            Some(Key::Network(id)) => decode(id, "network").map(Self::Network),
            Some(Key::Payload(id)) => decode(id, "payload").map(Self::Payload),
            Some(Key::PayloadVersion(key)) => decode(key, "payload_version").map(Self::PayloadVersion),
            Some(Key::User(name)) => decode(name, "user").map(Self::User),
            Some(Key::BackupStore(name)) => decode(name, "backup_store").map(Self::BackupStore),
            Some(Key::ClusterVolume(name)) => decode(name, "cluster_volume").map(Self::ClusterVolume),
            Some(Key::HostCertificate(name)) => decode(name, "host_certificate").map(Self::HostCertificate),
            Some(Key::VolumeOperation(id)) => decode(id, "volume_operation").map(Self::VolumeOperation),
            None => Err(Malformed::new("key", "is of an unknown kind")),
        }
    }
}

impl From<Event> for v1::Event {
    fn from(event: Event) -> Self {
        Self {
            kind: event.kind.into_wire(),
            object: Some(event.object.into()),
            old: event.old.map(Into::into),
        }
    }
}

/// Converts the events of a batch, giving each the batch's index and time.
pub fn events_from_wire(batch: v1::EventBatch) -> Result<Vec<Event>, Malformed> {
    let index = batch.position.unwrap_or_default().index;
    let core = |event: v1::Event| -> Result<Event, Malformed> {
        Ok(Event {
            index,
            wall: WallTime(batch.wall),
            kind: decode(event.kind, "kind")?,
            object: decode(event.object, "object")?,
            old: decode(event.old, "old")?,
        })
    };
    batch.events.into_iter().map(core).collect()
}
