//! Conversions for backup stores and policies, the cluster's volume records, and volume operations.

use super::{Malformed, Wire, codecs::OrDefault, decode};
use crate::v1;
use shoal_core::model::{
    Backup, BackupHooks, BackupPolicy, BackupStatus, BackupStore, Chunking, ClusterVolume, Consistency,
    Incarnation, Lineage, OperationKind, OperationStep, OperationVolume, Repository, RestorePoint, Retention,
    S3Bucket, SecretText, StackBackups, StaleCopy, StaleReason, StoreLocation, VolumeOperation,
    VolumeReplica,
};

same_variants!(Consistency, v1::Consistency, Pause, Stop, Live);
same_variants!(Chunking, v1::Chunking, Fixed, Content);
same_variants!(StaleReason, v1::StaleReason, Moved, Diverged, Replaced);
same_variants!(
    OperationKind,
    v1::OperationKind,
    Backup,
    Restore,
    Move,
    Check,
    FullCheck,
    RemoveBackup
);
same_variants!(
    OperationStep,
    v1::OperationStep,
    Copying,
    Stopping,
    Installing,
    Completed,
    Failed
);

wire_message!(infallible SecretText <=> v1::SecretText);

impl Wire<v1::SecretText> for SecretText {
    type Error = std::convert::Infallible;

    fn into_wire(self) -> v1::SecretText {
        v1::SecretText { text: self.0 }
    }

    fn from_wire(wire: v1::SecretText) -> Result<Self, Self::Error> {
        Ok(Self(wire.text))
    }
}

wire_struct!(BackupStore <=> v1::BackupStore {
    name,
    meta with OrDefault,
    location,
    password with OrDefault,
    read_only,
});

wire_message!(StoreLocation <=> v1::StoreLocation);

impl Wire<v1::StoreLocation> for StoreLocation {
    type Error = Malformed;

    fn into_wire(self) -> v1::StoreLocation {
        use v1::store_location::Location;
        let location = match self {
            Self::Folder(path) => Location::Folder(path),
            Self::S3(bucket) => Location::S3(bucket.into()),
        };
        v1::StoreLocation {
            location: Some(location),
        }
    }

    fn from_wire(wire: v1::StoreLocation) -> Result<Self, Malformed> {
        use v1::store_location::Location;
        match wire.location {
            Some(Location::Folder(path)) => Ok(Self::Folder(path)),
            Some(Location::S3(bucket)) => decode(bucket, "s3").map(Self::S3),
            None => Err(Malformed::new("", "is of an unknown kind")),
        }
    }
}

wire_struct!(S3Bucket <=> v1::S3Bucket {
    endpoint,
    region,
    bucket,
    prefix,
    access_key,
    secret_key with OrDefault,
    ca_certificates,
    virtual_host,
});

wire_struct!(Repository <=> v1::Repository {
    location,
    path,
    password,
    read_only,
});

wire_struct!(BackupPolicy <=> v1::BackupPolicy {
    store,
    every <=> every_ns,
    keep with OrDefault,
    consistency,
    max_pause <=> max_pause_ns,
    chunking,
    cron,
    exclude,
});

wire_struct!(infallible Retention <=> v1::Retention {
    last,
    hourly,
    daily,
    weekly,
    monthly,
    yearly,
});

wire_struct!(BackupHooks <=> v1::BackupHooks {
    pre,
    post,
});

wire_struct!(StackBackups <=> v1::StackBackups {
    default,
    volumes,
    hooks,
});

wire_struct!(infallible Backup <=> v1::Backup {
    id,
    time,
    size,
    added,
    host,
    generation,
    lineage with UnlessMalformed,
    pinned,
    damage,
});

/// Reads a malformed lineage as absent, so that its backup can still be listed and restored.
struct UnlessMalformed;

impl UnlessMalformed {
    fn encode(self, lineage: Option<Box<Lineage>>) -> Option<v1::Lineage> {
        lineage.map(|lineage| (*lineage).into())
    }

    fn decode(self, wire: Option<v1::Lineage>) -> Result<Option<Box<Lineage>>, std::convert::Infallible> {
        Ok(wire.and_then(|wire| Lineage::try_from(wire).ok()).map(Box::new))
    }
}

wire_struct!(Lineage <=> v1::Lineage {
    writer,
    ancestors,
    name,
    data,
    predecessor,
    inherited,
    adopted,
    requested_at,
});

wire_struct!(Incarnation <=> v1::Incarnation {
    cluster,
    epoch,
});

wire_struct!(infallible RestorePoint <=> v1::RestorePoint {
    store,
    backup,
    epoch,
    supersedes,
});

wire_struct!(BackupStatus <=> v1::BackupStatus {
    last,
    store,
    attempted_at,
    error,
    failures,
    late,
    checked_at,
    check_error,
    retention_error,
    stalled,
    restored,
    adopted,
});

wire_struct!(ClusterVolume <=> v1::ClusterVolume {
    name,
    meta with OrDefault,
    policy,
    hooks with OrDefault,
    replicas,
    stale,
    owner,
    ended_policy,
    mirror,
});

wire_struct!(VolumeReplica <=> v1::VolumeReplica {
    node,
    hostname,
    backup with OrDefault,
    data,
});

wire_struct!(StaleCopy <=> v1::StaleCopy {
    node,
    hostname,
    reason,
});

wire_struct!(VolumeOperation <=> v1::VolumeOperation {
    id,
    meta with OrDefault,
    kind,
    node,
    volumes,
    step,
    attempts,
    error,
    staged,
});

wire_struct!(OperationVolume <=> v1::OperationVolume {
    name,
    replica,
    source,
    policy,
    repository,
    backup,
    data,
    path,
    supersedes,
    deleted,
});
