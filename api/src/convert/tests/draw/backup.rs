//! Generates backup stores, policies, volume records and operations.

use super::ValueGen;
use shoal_core::model::{
    Backup, BackupHooks, BackupPolicy, BackupStatus, BackupStore, Chunking, ClusterId, ClusterVolume,
    Consistency, DataId, Incarnation, Lineage, OperationId, OperationKind, OperationStep, OperationVolume,
    RestorePoint, Retention, S3Bucket, SecretText, StackBackups, StaleCopy, StaleReason, StoreLocation,
    VolumeOperation, VolumeReplica,
};
use shoal_core::model::{DataRecord, DeletedVolume, VolumeOwner};

impl ValueGen {
    pub(super) fn backup_store(&mut self) -> BackupStore {
        let bucket = self.maybe(|d| S3Bucket {
            endpoint: d.text(),
            region: d.text(),
            bucket: d.text(),
            prefix: d.text(),
            access_key: d.text(),
            secret_key: SecretText(d.text()),
            ca_certificates: d.text(),
            virtual_host: d.flag(),
        });
        BackupStore {
            name: self.text(),
            meta: self.meta(),
            location: bucket.map_or_else(|| StoreLocation::Folder(self.text()), StoreLocation::S3),
            password: SecretText(self.text()),
            read_only: self.flag(),
        }
    }

    pub(super) fn backup_policy(&mut self) -> BackupPolicy {
        BackupPolicy {
            store: self.text(),
            every: self.maybe(Self::duration),
            cron: self.maybe(Self::cron),
            exclude: self.list(Self::text),
            keep: Retention {
                last: self.number_u32(),
                hourly: self.number_u32(),
                daily: self.number_u32(),
                weekly: self.number_u32(),
                monthly: self.number_u32(),
                yearly: self.number_u32(),
            },
            consistency: self.pick(&[Consistency::Pause, Consistency::Stop, Consistency::Live]),
            max_pause: self.duration(),
            chunking: self.pick(&[Chunking::Fixed, Chunking::Content]),
        }
    }

    fn backup_hooks(&mut self) -> BackupHooks {
        BackupHooks {
            pre: self.list(Self::hook),
            post: self.list(Self::hook),
        }
    }

    pub(super) fn stack_backups(&mut self) -> StackBackups {
        StackBackups {
            default: self.maybe(Self::backup_policy),
            volumes: self.map(Self::backup_policy),
            hooks: self.map(Self::backup_hooks),
        }
    }

    pub(super) fn incarnation(&mut self) -> Incarnation {
        Incarnation {
            cluster: ClusterId::mint(&mut self.ids),
            epoch: self.number(),
        }
    }

    fn backup(&mut self) -> Backup {
        Backup {
            id: self.text(),
            time: self.wall(),
            size: self.number(),
            added: self.number(),
            host: self.text(),
            generation: self.number(),
            lineage: self.maybe(|d| {
                Box::new(Lineage {
                    writer: d.incarnation(),
                    ancestors: d.list(Self::incarnation),
                    name: d.text(),
                    data: d.maybe(|d| DataId::mint(&mut d.ids)),
                    predecessor: d.text(),
                    inherited: d.number(),
                    adopted: d.flag(),
                    requested_at: d.maybe(Self::wall),
                })
            }),
            pinned: self.flag(),
            damage: self.text(),
        }
    }

    pub(super) fn backup_status(&mut self) -> BackupStatus {
        BackupStatus {
            last: self.maybe(Self::backup),
            store: self.text(),
            attempted_at: self.wall(),
            error: self.text(),
            failures: self.number_u32(),
            late: self.flag(),
            checked_at: self.wall(),
            check_error: self.text(),
            retention_error: self.text(),
            stalled: self.flag(),
            restored: self.maybe(|d| RestorePoint {
                store: d.text(),
                backup: d.text(),
                epoch: d.number(),
                supersedes: d.number(),
            }),
            adopted: self.flag(),
        }
    }

    fn mirror(&mut self) -> shoal_core::model::Mirror {
        use shoal_core::model::{
            CopyReport, CopyState, Generation, Handover, Mirror, MirrorCopy, MirrorPhase,
        };
        let generation = |d: &mut Self| Generation {
            epoch: d.number(),
            number: d.number(),
        };
        let copy = |d: &mut Self| MirrorCopy {
            node: d.node_id(),
            side: d.flag(),
            added: generation(d),
            report: CopyReport {
                key: d.text(),
                state: d.pick(&[
                    CopyState::Partial,
                    CopyState::Broken,
                    CopyState::Intact,
                    CopyState::Current,
                ]),
                is_connected: d.flag(),
                is_serving: d.flag(),
                size: d.number(),
                used_percent: d.number_u32(),
                progress: d.maybe(Self::number_u32),
                fault: d.text(),
            },
        };
        Mirror {
            id: DataId::mint(&mut self.ids),
            data: DataId::mint(&mut self.ids),
            number: self.number_u32(),
            size: self.number(),
            generation: generation(self),
            term: self.number(),
            primary: copy(self),
            standby: self.maybe(copy),
            in_sync: self.flag(),
            synced_until: self.maybe(Self::wall),
            is_deposed: self.flag(),
            phase: self.pick(&[
                MirrorPhase::Preparing,
                MirrorPhase::Filling,
                MirrorPhase::Active,
                MirrorPhase::Emptying,
                MirrorPhase::Leaving,
                MirrorPhase::Released,
                MirrorPhase::Ended,
            ]),
            handover: self.pick(&[Handover::None, Handover::Stopping, Handover::Promoting]),
            successor: self.maybe(Self::node_id),
            target: self.maybe(Self::node_id),
            unfit_since: self.maybe(Self::wall),
            retired: self.list(Self::node_id).into_iter().collect(),
            attested: self.list(Self::node_id).into_iter().collect(),
            error: self.text(),
        }
    }

    pub(super) fn cluster_volume(&mut self) -> ClusterVolume {
        let replica = |d: &mut Self| VolumeReplica {
            node: d.node_id(),
            hostname: d.text(),
            backup: d.backup_status(),
            data: d.maybe(|d| DataId::mint(&mut d.ids)),
        };
        ClusterVolume {
            name: self.text(),
            meta: self.meta(),
            policy: self.maybe(Self::backup_policy),
            hooks: self.backup_hooks(),
            replicas: self.list(|d| (d.number_u32(), replica(d))).into_iter().collect(),
            owner: self.maybe(Self::text),
            ended_policy: self.maybe(Self::backup_policy),
            mirror: self.maybe(Self::mirror),
            stale: self.list(|d| StaleCopy {
                node: d.node_id(),
                hostname: d.text(),
                reason: d.pick(&[StaleReason::Moved, StaleReason::Diverged, StaleReason::Replaced]),
            }),
        }
    }

    pub(super) fn volume_operation(&mut self) -> VolumeOperation {
        use {OperationKind as K, OperationStep as S};
        VolumeOperation {
            id: OperationId::mint(&mut self.ids),
            meta: self.meta(),
            kind: self.pick(&[
                K::Backup,
                K::Restore,
                K::Move,
                K::Check,
                K::FullCheck,
                K::RemoveBackup,
            ]),
            node: self.node_id(),
            volumes: self.list(|d| OperationVolume {
                name: d.text(),
                replica: d.number_u32(),
                source: d.maybe(Self::node_id),
                policy: d.maybe(Self::backup_policy),
                repository: d.text(),
                backup: d.maybe(Self::backup),
                data: d.maybe(|d| DataId::mint(&mut d.ids)),
                path: d.text(),
                supersedes: d.number(),
                deleted: d.maybe(Self::deleted_volume),
            }),
            step: self.pick(&[S::Copying, S::Stopping, S::Installing, S::Completed, S::Failed]),
            attempts: self.number_u32(),
            error: self.text(),
            staged: self.flag(),
        }
    }

    pub(super) fn data_record(&mut self) -> DataRecord {
        DataRecord {
            id: DataId::mint(&mut self.ids),
            missing: self.flag(),
            filled: self.flag(),
            writers: self.map(Self::number_u32),
            owner: self.maybe(|d| VolumeOwner {
                service: d.service_id(),
                is_outlasted: d.flag(),
            }),
            database: self.maybe(Self::text),
        }
    }

    fn deleted_volume(&mut self) -> DeletedVolume {
        DeletedVolume {
            id: self.text(),
            name: self.text(),
            deleted_at: self.wall(),
            size: self.number(),
            is_anonymous: self.flag(),
            stack: self.text(),
            replica_volume: self.maybe(Self::text),
            data: self.maybe(|d| DataId::mint(&mut d.ids)),
            writers: self.map(Self::number_u32),
            payloads: self.list(Self::payload_key),
        }
    }
}
