//! Removes the fields that the system maintains from an object if the cluster's format cannot store them.
//!
//! The patterns have no `..`, so a new field does not compile until it has been given a format. A field is `_` if it
//! belongs to a spec, which `specs` checks, or if it is as old as its type or as format 11, the first with several managers
//! in a release.

use super::{
    AUTOMATION, BACKUPS, DATA_IDENTITIES, DOCKER_SPECS, ENCRYPTED_NETWORKS, FAILED_REVISIONS, HEALTH,
    HOST_PATHS, MODEL_VERSION, NEXT_KEYS, ON_CALL, OUTCOMES, ROLES, ROUTES, TYPED_REASONS, VOLUME_NODES,
};
use crate::{
    model::{
        Backup, BackupStatus, Cluster, ClusterStatus, ClusterVolume, HostCertificate, Network, NetworkStatus,
        Node, NodeDescription, NodeEncryption, NodeProblem, NodeStatus, OperationVolume, Revision, Service,
        Stack, StackRevision, Task, TaskStatus, UpdateStatus, VolumeOperation, VolumeReplica, Wait,
    },
    store::{ENTRY_VERSION, Object},
};
use std::sync::Arc;

/// Returns the object without the system's fields that format `version` lacks.
#[must_use]
pub fn reduce(mut object: Object, version: u32) -> Object {
    if version >= ENTRY_VERSION {
        return object;
    }
    let format = Format(version);
    match &mut object {
        Object::Cluster(it) => format.cluster(Arc::make_mut(it)),
        Object::Node(it) => format.node(Arc::make_mut(it)),
        Object::Service(it) => format.service(Arc::make_mut(it)),
        Object::Revision(it) => format.revision(Arc::make_mut(it)),
        Object::Task(it) => format.task(Arc::make_mut(it)),
        Object::Stack(it) => format.stack(Arc::make_mut(it)),
        Object::ClusterVolume(it) => format.volume(Arc::make_mut(it)),
        Object::VolumeOperation(it) => format.operation(Arc::make_mut(it)),
        Object::Network(it) => network(it),
        Object::HostCertificate(it) => certificate(format, Arc::make_mut(it)),
        // Only users write these.
        Object::Payload(_) | Object::PayloadVersion(_) | Object::User(_) | Object::BackupStore(_) => {}
    }
    object
}

/// The format that an object is reduced to.
#[derive(Clone, Copy)]
struct Format(u32);

impl Format {
    /// Resets a field unless this format includes the one that `added` it.
    fn since<T: Default>(self, added: u32, field: &mut T) {
        if self.0 < added {
            *field = T::default();
        }
    }

    fn cluster(self, cluster: &mut Cluster) {
        let Cluster {
            id: _,
            meta: _,
            spec: _,
            status,
        } = cluster;
        let ClusterStatus {
            root_certificate: _,
            sealed_root_key: _,
            join_tokens: _,
            unlock_key: _,
            epoch: _,
            removed_nodes: _,
            backup,
            backup_warnings,
            hold,
            acme_account,
            incarnations,
            alerts,
            addresses,
            trust,
            // Users set them, so `specs` checks them.
            quotas: _,
        } = status;
        self.since(BACKUPS, backup);
        self.since(BACKUPS, backup_warnings);
        self.since(BACKUPS, hold);
        self.since(ROUTES, acme_account);
        self.since(DATA_IDENTITIES, incarnations);
        self.since(HEALTH, alerts);
        self.since(super::TRUST, trust);
        self.since(super::SITES, addresses);
        self.backup_status(backup);
    }

    fn node(self, node: &mut Node) {
        let Node {
            id: _,
            meta: _,
            spec: _,
            description,
            status,
            manager: _,
            key_digest: _,
            root_step,
        } = node;
        self.since(super::TRUST, root_step);
        let NodeStatus {
            state: _,
            message: _,
            since: _,
            at: _,
            avoided,
        } = status;
        self.since(HEALTH, avoided);
        description.iter_mut().for_each(|it| self.description(it));
    }

    fn description(self, description: &mut NodeDescription) {
        let NodeDescription {
            hostname: _,
            platform: _,
            resources: _,
            generic: _,
            devices: _,
            engine_version: _,
            engine_labels: _,
            address: _,
            routes: _,
            problems,
            volumes,
            encryption,
            paths,
            model_version,
            host_paths,
            volume_drivers,
            data,
            released_data,
            conditions,
            filling_service,
            user_namespaces,
        } = description;
        self.since(super::ISOLATION, user_namespaces);
        self.since(ON_CALL, filling_service);
        self.since(VOLUME_NODES, volumes);
        self.since(ENCRYPTED_NETWORKS, encryption);
        if let Some(NodeEncryption {
            key: _,
            next_key,
            userspace: _,
        }) = encryption
        {
            self.since(NEXT_KEYS, next_key);
        }
        self.since(NEXT_KEYS, paths);
        self.since(MODEL_VERSION, model_version);
        self.since(HOST_PATHS, host_paths);
        self.since(BACKUPS, volume_drivers);
        self.since(DATA_IDENTITIES, data);
        self.since(DATA_IDENTITIES, released_data);
        self.since(HEALTH, conditions);
        for NodeProblem {
            what: _,
            remedy: _,
            kind,
        } in problems
        {
            self.since(TYPED_REASONS, kind);
        }
    }

    fn service(self, service: &mut Service) {
        let Service {
            id: _,
            meta: _,
            spec: _,
            revision: _,
            stack: _,
            endpoint: _,
            update,
            payloads: _,
            awaits_dependencies: _,
            previous_revision: _,
            volume_nodes: _,
            removal: _,
            previous_spec,
            // Users start and suspend runs, so `specs` checks it.
            automation: _,
        } = service;
        self.since(DOCKER_SPECS, previous_spec);
        if let Some(update) = update {
            let UpdateStatus {
                state: _,
                message: _,
                revision: _,
                since: _,
                started_at: _,
                finished_at: _,
                monitor_until: _,
                canary,
                moved_routes,
                rollback_origin,
            } = update;
            self.since(OUTCOMES, rollback_origin);
            self.since(ROUTES, canary);
            self.since(ROUTES, moved_routes);
        }
    }

    fn revision(self, revision: &mut Revision) {
        let Revision {
            key: _,
            meta: _,
            task: _,
            ports: _,
            networks: _,
            payloads: _,
            docker_spec,
            publish_from: _,
            outcome,
            completion,
        } = revision;
        self.since(OUTCOMES, outcome);
        self.since(OUTCOMES, completion);
        self.since(DOCKER_SPECS, docker_spec);
    }

    fn task(self, task: &mut Task) {
        let Task {
            id: _,
            meta: _,
            service: _,
            revision: _,
            slot: _,
            node: _,
            attachments: _,
            generic: _,
            network_container: _,
            desired: _,
            status,
            not_before: _,
            sequence: _,
            restarts: _,
            wait,
            stop: _,
            run,
            dismissed,
        } = task;
        self.since(super::STOPPED_SERVICES, dismissed);
        let TaskStatus {
            state: _,
            attempt: _,
            message: _,
            error: _,
            exit_code: _,
            container: _,
            pid: _,
            at: _,
            wall: _,
            started: _,
            reason,
            oom_kills,
        } = status;
        self.since(ON_CALL, oom_kills);
        self.since(TYPED_REASONS, reason);
        if let Some(Wait {
            code: _,
            since: _,
            detail: _,
            cause,
        }) = wait
        {
            self.since(TYPED_REASONS, cause);
        }
        self.since(AUTOMATION, run);
    }

    fn stack(self, stack: &mut Stack) {
        let Stack {
            id: _,
            meta: _,
            spec: _,
            revision: _,
            history,
            deployed,
            maintenance,
            deployed_at,
        } = stack;
        self.since(ON_CALL, maintenance);
        self.since(ON_CALL, deployed_at);
        self.since(OUTCOMES, deployed);
        for revision in history {
            let StackRevision {
                number: _,
                deployed_at: _,
                spec: _,
                payloads: _,
                failed,
            } = revision;
            self.since(FAILED_REVISIONS, failed);
        }
    }

    fn volume(self, volume: &mut ClusterVolume) {
        let ClusterVolume {
            name: _,
            meta: _,
            policy: _,
            hooks: _,
            replicas,
            stale: _,
            owner,
            ended_policy,
            mirror,
        } = volume;
        self.since(ROLES, owner);
        self.since(DATA_IDENTITIES, ended_policy);
        self.since(super::MIRRORS, mirror);
        for replica in replicas.values_mut() {
            let VolumeReplica {
                node: _,
                hostname: _,
                backup,
                data,
            } = replica;
            self.since(DATA_IDENTITIES, data);
            self.backup_status(backup);
        }
    }

    fn operation(self, operation: &mut VolumeOperation) {
        let VolumeOperation {
            id: _,
            meta: _,
            kind: _,
            node: _,
            volumes,
            step: _,
            attempts: _,
            error: _,
            staged: _,
        } = operation;
        for volume in volumes {
            let OperationVolume {
                name: _,
                replica: _,
                source: _,
                policy: _,
                repository: _,
                backup,
                data,
                path: _,
                supersedes,
            } = volume;
            self.since(DATA_IDENTITIES, data);
            self.since(DATA_IDENTITIES, supersedes);
            backup.iter_mut().for_each(|it| self.backup(it));
        }
    }

    fn backup_status(self, status: &mut BackupStatus) {
        let BackupStatus {
            last,
            store: _,
            attempted_at: _,
            error: _,
            failures: _,
            late: _,
            checked_at: _,
            check_error: _,
            retention_error,
            stalled,
            restored,
            adopted,
        } = status;
        self.since(DATA_IDENTITIES, retention_error);
        self.since(DATA_IDENTITIES, stalled);
        self.since(DATA_IDENTITIES, restored);
        self.since(DATA_IDENTITIES, adopted);
        last.iter_mut().for_each(|it| self.backup(it));
    }

    /// Reduces the store's record of a backup. The repository keeps all of it.
    fn backup(self, backup: &mut Backup) {
        let Backup {
            id: _,
            time: _,
            size: _,
            added: _,
            host: _,
            generation: _,
            lineage,
            pinned,
            damage,
        } = backup;
        self.since(DATA_IDENTITIES, lineage);
        self.since(DATA_IDENTITIES, pinned);
        self.since(DATA_IDENTITIES, damage);
    }
}

/// Lists the fields of a network, none of which needs reducing.
fn network(network: &Network) {
    let Network {
        id: _,
        meta: _,
        spec: _,
        stack: _,
        status,
    } = network;
    let NetworkStatus {
        v4: _,
        v6: _,
        more: _,
        last: _,
        resting: _,
        removed: _,
    } = status;
}

fn certificate(format: Format, certificate: &mut HostCertificate) {
    let HostCertificate {
        host: _,
        meta: _,
        directory: _,
        issued: _,
        order: _,
        next_attempt: _,
        failures: _,
        error: _,
        issued_by,
    } = certificate;
    format.since(super::SITES, issued_by);
}
