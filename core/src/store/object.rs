//! The stored object types as one enum, their keys, and changes to them.
//!
//! A change puts or deletes a whole object. Planners create changes and `apply` executes them. The only other
//! place that builds an `Object` is the codec for entries and snapshots.

use crate::model::{
    BackupStore, Cluster, ClusterVolume, HostCertificate, Meta, Network, NetworkId, Node, NodeId,
    OperationId, Payload, PayloadId, PayloadKey, PayloadVersion, Revision, RevisionKey, Service, ServiceId,
    Stack, StackId, Task, TaskId, User, VolumeOperation,
};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A stored object of any kind. Cloning is cheap.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Object {
    Cluster(Arc<Cluster>),
    Node(Arc<Node>),
    Service(Arc<Service>),
    Revision(Arc<Revision>),
    Task(Arc<Task>),
    Stack(Arc<Stack>),
    Network(Arc<Network>),
    Payload(Arc<Payload>),
    PayloadVersion(Arc<PayloadVersion>),
    User(Arc<User>),
    BackupStore(Arc<BackupStore>),
    ClusterVolume(Arc<ClusterVolume>),
    VolumeOperation(Arc<VolumeOperation>),
    HostCertificate(Arc<HostCertificate>),
}

/// Identifies a stored object. The cluster is a singleton and needs no id.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ObjectKey {
    Cluster,
    Node(NodeId),
    Service(ServiceId),
    Revision(RevisionKey),
    Task(TaskId),
    Stack(StackId),
    Network(NetworkId),
    Payload(PayloadId),
    PayloadVersion(PayloadKey),
    User(String),
    BackupStore(String),
    ClusterVolume(String),
    VolumeOperation(OperationId),
    HostCertificate(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum ObjectKind {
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
    HostCertificate,
}

/// One operation of an entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Creates or replaces an object. Its `meta` is ignored: `apply` sets it.
    Put(Object),
    /// Deletes an object, if it exists.
    Delete(ObjectKey),
}

impl Object {
    pub fn key(&self) -> ObjectKey {
        match self {
            Self::Cluster(_) => ObjectKey::Cluster,
            Self::Node(node) => ObjectKey::Node(node.id.clone()),
            Self::Service(service) => ObjectKey::Service(service.id.clone()),
            Self::Revision(revision) => ObjectKey::Revision(revision.key.clone()),
            Self::Task(task) => ObjectKey::Task(task.id.clone()),
            Self::Stack(stack) => ObjectKey::Stack(stack.id.clone()),
            Self::Network(network) => ObjectKey::Network(network.id.clone()),
            Self::Payload(payload) => ObjectKey::Payload(payload.id.clone()),
            Self::PayloadVersion(version) => ObjectKey::PayloadVersion(version.key.clone()),
            Self::User(user) => ObjectKey::User(user.name.clone()),
            Self::BackupStore(it) => ObjectKey::BackupStore(it.name.clone()),
            Self::ClusterVolume(it) => ObjectKey::ClusterVolume(it.name.clone()),
            Self::VolumeOperation(it) => ObjectKey::VolumeOperation(it.id.clone()),
            Self::HostCertificate(it) => ObjectKey::HostCertificate(it.host.clone()),
        }
    }

    pub fn kind(&self) -> ObjectKind {
        match self {
            Self::Cluster(_) => ObjectKind::Cluster,
            Self::Node(_) => ObjectKind::Node,
            Self::Service(_) => ObjectKind::Service,
            Self::Revision(_) => ObjectKind::Revision,
            Self::Task(_) => ObjectKind::Task,
            Self::Stack(_) => ObjectKind::Stack,
            Self::Network(_) => ObjectKind::Network,
            Self::Payload(_) => ObjectKind::Payload,
            Self::PayloadVersion(_) => ObjectKind::PayloadVersion,
            Self::User(_) => ObjectKind::User,
            Self::BackupStore(_) => ObjectKind::BackupStore,
            Self::ClusterVolume(_) => ObjectKind::ClusterVolume,
            Self::VolumeOperation(_) => ObjectKind::VolumeOperation,
            Self::HostCertificate(_) => ObjectKind::HostCertificate,
        }
    }

    pub fn meta(&self) -> Meta {
        match self {
            Self::Cluster(cluster) => cluster.meta,
            Self::Node(node) => node.meta,
            Self::Service(service) => service.meta,
            Self::Revision(revision) => revision.meta,
            Self::Task(task) => task.meta,
            Self::Stack(stack) => stack.meta,
            Self::Network(network) => network.meta,
            Self::Payload(payload) => payload.meta,
            Self::PayloadVersion(version) => version.meta,
            Self::User(user) => user.meta,
            Self::BackupStore(it) => it.meta,
            Self::ClusterVolume(it) => it.meta,
            Self::VolumeOperation(it) => it.meta,
            Self::HostCertificate(it) => it.meta,
        }
    }

    /// Returns the object with `meta` replaced, copying it only if it is shared.
    #[must_use]
    pub fn with_meta(mut self, meta: Meta) -> Self {
        match &mut self {
            Self::Cluster(cluster) => Arc::make_mut(cluster).meta = meta,
            Self::Node(node) => Arc::make_mut(node).meta = meta,
            Self::Service(service) => Arc::make_mut(service).meta = meta,
            Self::Revision(revision) => Arc::make_mut(revision).meta = meta,
            Self::Task(task) => Arc::make_mut(task).meta = meta,
            Self::Stack(stack) => Arc::make_mut(stack).meta = meta,
            Self::Network(network) => Arc::make_mut(network).meta = meta,
            Self::Payload(payload) => Arc::make_mut(payload).meta = meta,
            Self::PayloadVersion(version) => Arc::make_mut(version).meta = meta,
            Self::User(user) => Arc::make_mut(user).meta = meta,
            Self::BackupStore(it) => Arc::make_mut(it).meta = meta,
            Self::ClusterVolume(it) => Arc::make_mut(it).meta = meta,
            Self::VolumeOperation(it) => Arc::make_mut(it).meta = meta,
            Self::HostCertificate(it) => Arc::make_mut(it).meta = meta,
        }
        self
    }
}

impl ObjectKey {
    pub fn kind(&self) -> ObjectKind {
        match self {
            Self::Cluster => ObjectKind::Cluster,
            Self::Node(_) => ObjectKind::Node,
            Self::Service(_) => ObjectKind::Service,
            Self::Revision(_) => ObjectKind::Revision,
            Self::Task(_) => ObjectKind::Task,
            Self::Stack(_) => ObjectKind::Stack,
            Self::Network(_) => ObjectKind::Network,
            Self::Payload(_) => ObjectKind::Payload,
            Self::PayloadVersion(_) => ObjectKind::PayloadVersion,
            Self::User(_) => ObjectKind::User,
            Self::BackupStore(_) => ObjectKind::BackupStore,
            Self::ClusterVolume(_) => ObjectKind::ClusterVolume,
            Self::VolumeOperation(_) => ObjectKind::VolumeOperation,
            Self::HostCertificate(_) => ObjectKind::HostCertificate,
        }
    }
}

impl Change {
    pub fn key(&self) -> ObjectKey {
        match self {
            Self::Put(object) => object.key(),
            Self::Delete(key) => key.clone(),
        }
    }
}

macro_rules! object_from {
    ($($noun:ident),*) => {$(
        impl From<$noun> for Object {
            fn from(noun: $noun) -> Self {
                Self::$noun(Arc::new(noun))
            }
        }

        impl From<Arc<$noun>> for Object {
            fn from(noun: Arc<$noun>) -> Self {
                Self::$noun(noun)
            }
        }

        impl From<$noun> for Change {
            fn from(noun: $noun) -> Self {
                Self::Put(noun.into())
            }
        }
    )*};
}

object_from!(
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
