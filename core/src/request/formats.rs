//! Determines the minimum entry format that an object needs. A manager with an older format would drop part
//! of the object.
//!
//! This guards user writes during a rolling upgrade of the managers.

use crate::{
    model::{
        Addresses, BlockIo, ClusterSpec, ContainerIdFormat, ContainerSpec, LogSpec, MountSource, NetworkMode,
        NetworkSpec, NodeId, Propagation, Protocol, PublishedPort, Service, ServiceSpec, Stack, StackNetwork,
        StopOptions, TaskSpec, UpdateConfig, UpdateState, VolumeDriver,
    },
    rejection::{Rejection, RejectionCode},
    store::{Change, ENTRY_VERSION, OLDEST_VERSION, Object, StoreView},
};

/// The format that added secrets, configs, dependencies and the rest of `ContainerSpec`.
const PAYLOADS: u32 = 4;

/// The format that added jobs, generic resources and GPUs.
const JOBS: u32 = 5;

/// The format that added static addresses, swap limits, domain names and lifecycle hooks.
const ADDRESSES: u32 = 6;

/// The format that added shared PID and IPC namespaces, image mounts, block I/O limits and static MAC
/// addresses.
const SHARING: u32 = 7;

/// The format that added standalone containers.
const STANDALONE_CONTAINERS: u32 = 8;

/// The format that added encrypted networks. Under an older leader their traffic would be plaintext.
pub(super) const ENCRYPTED_NETWORKS: u32 = 9;

/// The format that added published port ranges and links (per-container aliases).
const RANGES_AND_LINKS: u32 = 9;

/// The format that added SCTP ports.
const SCTP: u32 = 10;

/// The format that added multiple subnets, IPv6-only networks and excluded addresses.
const ADDRESS_PLANS: u32 = 10;

/// The format that added `systempaths=unconfined`.
const SYSTEM_PATHS: u32 = 10;

/// The format that added stack history and restarting a service with its dependency.
pub(super) const STACK_HISTORY: u32 = 10;

/// The format that added the data path port, snapshot settings, autolock and external CAs.
const CLUSTER_SETTINGS: u32 = 11;

/// The format that added custom seccomp profiles and `bind-recursive`.
const SECCOMP_AND_SUBMOUNTS: u32 = 11;

/// The format that added users and the option to disable legacy administrator certificates.
const USERS: u32 = 12;

/// The format that added random-looking container ids.
const RANDOM_CONTAINER_IDS: u32 = 12;

/// Returns the id format of a new standalone container. All managers and the container's node must derive the same id.
pub(super) fn container_id_format(view: &StoreView, node: &NodeId, version: u32) -> ContainerIdFormat {
    let description = view.node(node).and_then(|node| node.description.as_ref());
    if description.is_some_and(|node| node.model_version.min(version) >= RANDOM_CONTAINER_IDS) {
        ContainerIdFormat::Current
    } else {
        ContainerIdFormat::Legacy
    }
}

/// Rejects changes that need a newer entry format than `version`.
pub(super) fn check(changes: &[Change], version: u32) -> Result<(), Rejection> {
    if version >= ENTRY_VERSION {
        return Ok(());
    }
    let required = changes.iter().map(|change| match change {
        Change::Put(object) => required_format(object),
        Change::Delete(_) => OLDEST_VERSION,
    });
    if required.max().is_none_or(|required| required <= version) {
        return Ok(());
    }
    let message = "a manager of the cluster runs an older version of Shoal, which does not support part of this \
         request";
    Err(Rejection::new(RejectionCode::Unsupported, message).with_hint("upgrade all managers first"))
}

fn required_format(object: &Object) -> u32 {
    let has_links = |task: &TaskSpec| task.networks.iter().any(|used| !used.links.is_empty());
    if uses_users(object) {
        USERS
    } else if matches!(object, Object::Cluster(cluster) if has_later_settings(&cluster.spec)) {
        CLUSTER_SETTINGS
    } else if has_task(object, |task| task.container.needs_format_11()) {
        SECCOMP_AND_SUBMOUNTS
    } else if has_port(object, |port| port.protocol == Protocol::Sctp) {
        SCTP
    } else if has_network(object, network_since_plans) {
        ADDRESS_PLANS
    } else if has_task(object, |task| task.container.system_paths_unconfined) {
        SYSTEM_PATHS
    } else if restarts_with_dependency(object) {
        STACK_HISTORY
    } else if has_network(object, NetworkSpec::is_encrypted) {
        ENCRYPTED_NETWORKS
    } else if has_port(object, |port| port.published_last != 0) || has_task(object, has_links) {
        RANGES_AND_LINKS
    } else if uses_standalone(object) {
        STANDALONE_CONTAINERS
    } else if has_task(object, task_since_sharing) {
        SHARING
    } else if has_task(object, task_since_addresses) {
        ADDRESSES
    } else if since_jobs(object) {
        JOBS
    } else if since_payloads(object) {
        PAYLOADS
    } else {
        OLDEST_VERSION
    }
}

fn uses_users(object: &Object) -> bool {
    matches!(object, Object::User(_))
        || matches!(object, Object::Cluster(cluster) if !cluster.spec.legacy_admins)
}

fn restarts_with_dependency(object: &Object) -> bool {
    matches!(object, Object::Service(service) if service.spec.depends_on.iter().any(|other| other.restart))
}

/// Returns whether any port in the object matches the predicate.
fn has_port(object: &Object, predicate: fn(&PublishedPort) -> bool) -> bool {
    match object {
        Object::Service(service) => service.spec.ports.iter().any(predicate),
        Object::Stack(stack) => {
            let mut ports = stack.spec.services.values().flat_map(|service| &service.ports);
            ports.any(predicate)
        }
        Object::Cluster(_)
        | Object::Node(_)
        | Object::Task(_)
        | Object::Revision(_)
        | Object::Network(_)
        | Object::Payload(_)
        | Object::PayloadVersion(_)
        | Object::User(_) => false,
    }
}

/// Returns whether any network in the object matches the predicate.
fn has_network(object: &Object, predicate: fn(&NetworkSpec) -> bool) -> bool {
    match object {
        Object::Network(network) => predicate(&network.spec),
        Object::Stack(stack) => {
            let mut networks = stack.spec.networks.values();
            networks.any(|network| match network {
                StackNetwork::Own(spec) => predicate(spec),
                StackNetwork::External(_) => false,
            })
        }
        Object::Cluster(_)
        | Object::Node(_)
        | Object::Service(_)
        | Object::Task(_)
        | Object::Revision(_)
        | Object::Payload(_)
        | Object::PayloadVersion(_)
        | Object::User(_) => false,
    }
}

/// Returns whether the network is macvlan, ipvlan, config-only or IPv6-only, or has several subnets of a
/// family or excluded addresses.
fn network_since_plans(spec: &NetworkSpec) -> bool {
    let v4 = spec.subnets.iter().filter(|subnet| subnet.addr().is_ipv4());
    let v4 = v4.count();
    spec.driver.is_underlay()
        || spec.config_only
        || spec.without_ipv4
        || v4 > 1
        || spec.subnets.len() - v4 > 1
        || !spec.ip_ranges.is_empty()
        || !spec.gateways.is_empty()
        || !spec.aux_addresses.is_empty()
}

fn uses_standalone(object: &Object) -> bool {
    match object {
        Object::Service(service) => service.spec.own.is_some(),
        Object::Task(task) => task.stop != StopOptions::default(),
        Object::Cluster(_)
        | Object::Node(_)
        | Object::Revision(_)
        | Object::Stack(_)
        | Object::Network(_)
        | Object::Payload(_)
        | Object::PayloadVersion(_)
        | Object::User(_) => false,
    }
}

/// Returns whether any task spec in the object matches the predicate.
fn has_task(object: &Object, predicate: fn(&TaskSpec) -> bool) -> bool {
    match object {
        Object::Service(service) => predicate(&service.spec.task),
        Object::Revision(revision) => predicate(&revision.task),
        Object::Stack(stack) => {
            let mut services = stack.spec.services.values();
            services.any(|service| predicate(&service.task))
        }
        Object::Cluster(_)
        | Object::Node(_)
        | Object::Task(_)
        | Object::Network(_)
        | Object::Payload(_)
        | Object::PayloadVersion(_)
        | Object::User(_) => false,
    }
}

/// Returns whether the task shares a PID or IPC namespace, or has an image mount, block I/O limits or a
/// static MAC address.
fn task_since_sharing(task: &TaskSpec) -> bool {
    let container = &task.container;
    let mut mounts = container.mounts.iter();
    container.pid_service.is_some()
        || container.ipc_service.is_some()
        || container.block_io != BlockIo::default()
        || container.mac_address.is_some()
        || task.networks.iter().any(|used| used.mac_address.is_some())
        || mounts.any(|mount| matches!(mount.source, MountSource::Image { .. }))
}

/// Returns whether the task uses a feature that format 5 lacks.
fn task_since_addresses(task: &TaskSpec) -> bool {
    let container = &task.container;
    let mut networks = task.networks.iter();
    networks.any(|used| used.addresses != Addresses::default())
        || container.memory_swap.is_some()
        || container.memory_swappiness.is_some()
        || container.oom_kill_disable
        || container.domainname.is_some()
        || !container.annotations.is_empty()
        || container.log != LogSpec::default()
        || !(container.post_start.is_empty() && container.pre_stop.is_empty())
}

fn has_later_settings(spec: &ClusterSpec) -> bool {
    let default = ClusterSpec::default();
    spec.data_path_port != default.data_path_port
        || spec.snapshot_interval != default.snapshot_interval
        || spec.max_snapshots != default.max_snapshots
        || spec.autolock
        || !spec.external_cas.is_empty()
}

/// Returns whether the object uses a feature that format 4 lacks.
fn since_jobs(object: &Object) -> bool {
    match object {
        Object::Cluster(cluster) => !cluster.spec.allow_privileged,
        Object::Service(service) => service_since_jobs(&service.spec),
        Object::Revision(revision) => task_since_jobs(&revision.task),
        Object::Stack(stack) => stack.spec.services.values().any(service_since_jobs),
        Object::Node(_)
        | Object::Task(_)
        | Object::Network(_)
        | Object::Payload(_)
        | Object::PayloadVersion(_)
        | Object::User(_) => false,
    }
}

fn service_since_jobs(spec: &ServiceSpec) -> bool {
    spec.mode.is_job() || task_since_jobs(&spec.task)
}

/// Returns whether the task has a shared network, CDI devices, generic resources or an AppArmor profile.
fn task_since_jobs(task: &TaskSpec) -> bool {
    let container = &task.container;
    container.network == NetworkMode::Service
        || !container.cdi.is_empty()
        || !task.generic_reservations.is_empty()
        || container.apparmor.is_some()
}

/// Returns whether the object uses a feature that format 3 lacks.
fn since_payloads(object: &Object) -> bool {
    match object {
        Object::Payload(_) | Object::PayloadVersion(_) => true,
        Object::Service(service) => service_since_payloads(&service.spec) || is_rollback(service),
        Object::Revision(revision) => container_since_payloads(&revision.task.container),
        Object::Stack(stack) => stack_since_payloads(stack),
        Object::Cluster(_) | Object::Node(_) | Object::Task(_) | Object::Network(_) | Object::User(_) => {
            false
        }
    }
}

fn stack_since_payloads(stack: &Stack) -> bool {
    let spec = &stack.spec;
    !spec.secrets.is_empty() || !spec.configs.is_empty() || spec.services.values().any(service_since_payloads)
}

fn is_rollback(service: &Service) -> bool {
    let state = service.update.as_ref().map(|update| update.state);
    matches!(
        state,
        Some(UpdateState::RollingBack | UpdateState::RollbackPaused | UpdateState::RolledBack)
    )
}

fn service_since_payloads(spec: &ServiceSpec) -> bool {
    // An older leader supports no other update option and would apply the defaults.
    let older = UpdateConfig {
        monitor: spec.update.monitor,
        ..UpdateConfig::default()
    };
    !spec.depends_on.is_empty()
        || spec.update != older
        || spec.rollback != UpdateConfig::default()
        || container_since_payloads(&spec.task.container)
}

fn container_since_payloads(spec: &ContainerSpec) -> bool {
    let older = ContainerSpec {
        payloads: Vec::new(),
        privileged: false,
        devices: Vec::new(),
        device_rules: Vec::new(),
        host_pid: false,
        ipc: Default::default(),
        seccomp_unconfined: false,
        cpuset: None,
        cpu_shares: None,
        ..spec.clone()
    };
    let mounts = spec.mounts.iter().any(|mount| match &mount.source {
        MountSource::Bind { propagation, .. } => *propagation != Propagation::default(),
        MountSource::Volume {
            subpath,
            driver,
            labels,
            ..
        } => subpath.is_some() || *driver != VolumeDriver::default() || !labels.is_empty(),
        MountSource::Tmpfs { .. } | MountSource::Image { .. } => false,
    });
    older != *spec || mounts
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::{Cluster, ClusterId, ClusterStatus, ExternalCa, IdGen, Meta};

    #[test]
    fn format_10_rejects_new_cluster_settings() {
        let put = |change: fn(&mut ClusterSpec)| {
            let mut cluster = Cluster {
                id: ClusterId::mint(&mut IdGen::from_number(1)),
                meta: Meta::default(),
                spec: ClusterSpec::default(),
                status: ClusterStatus::default(),
            };
            change(&mut cluster.spec);
            [Change::from(cluster)]
        };
        assert!(check(&put(|spec| spec.task_history_limit = 1), 10).is_ok());
        for changes in [
            put(|spec| spec.data_path_port = 4789),
            put(|spec| spec.snapshot_interval = 100),
            put(|spec| spec.max_snapshots = 3),
            put(|spec| spec.autolock = true),
            put(|spec| spec.external_cas = vec![ExternalCa::default()]),
        ] {
            let rejection = check(&changes, 10).unwrap_err();
            assert_eq!(rejection.hint.as_deref(), Some("upgrade all managers first"));
            assert!(check(&changes, 11).is_ok());
        }
    }
}
