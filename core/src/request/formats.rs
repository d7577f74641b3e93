//! Which entry format an object needs: a manager that does not know it would lose a part of the object.
//!
//! Called for what users write while the managers of a cluster are upgraded one by one.

use crate::{
    model::{
        Addresses, BlockIo, ClusterSpec, ContainerIdFormat, ContainerSpec, LogSpec, MountSource, NetworkMode,
        NetworkSpec, NodeId, Propagation, Protocol, PublishedPort, Service, ServiceSpec, Stack, StackNetwork,
        StopOptions, TaskSpec, UpdateConfig, UpdateState, VolumeDriver,
    },
    refusal::{Refusal, RefusalCode},
    store::{Change, ENTRY_VERSION, OLDEST_VERSION, Object, StoreView},
};

/// Since which format there are secrets, configs, dependencies and the rest of `ContainerSpec`.
const PAYLOADS: u32 = 4;

/// Since which format there are jobs, named resources and GPUs.
const JOBS: u32 = 5;

/// Since which format there are chosen addresses, limits of swap, domain names and lifecycle hooks.
const ADDRESSES: u32 = 6;

/// Since which format processes and IPC can be another service's, and there are mounted images, limits of disks and chosen
/// hardware addresses.
const SHARING: u32 = 7;

/// Since which format there are containers of nodes' own.
const OWN_CONTAINERS: u32 = 8;

/// Since which format there are encrypted networks: an older leader would have their packets sent in plain.
pub(super) const ENCRYPTED_NETWORKS: u32 = 9;

/// Since which format a published port is chosen from a range, and containers have names of their own for others.
const RANGES_AND_LINKS: u32 = 9;

/// Since which format ports can be SCTP's.
const SCTP: u32 = 10;

/// Since which format networks can have several subnets, no IPv4, and addresses that are kept free.
const ADDRESS_PLANS: u32 = 10;

/// Since which format containers can have the system's paths as they are.
const SYSTEM_PATHS: u32 = 10;

/// Since which format stacks keep their earlier deploys, and a service can be restarted with a dependency.
pub(super) const STACK_HISTORY: u32 = 10;

/// Since which format a cluster has a data path port, snapshot settings, autolock and external CAs.
const CLUSTER_SETTINGS: u32 = 11;

/// Since which format containers can have their own seccomp profile, and binds a choice about submounts.
const SECCOMP_AND_SUBMOUNTS: u32 = 11;

/// Since which format there are users, and legacy administrator certificates can be turned off.
const USERS: u32 = 12;

/// Since which format container ids look random.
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

/// Refuses changes that a manager would not understand which reads `version` at most.
pub(super) fn check(changes: &[Change], version: u32) -> Result<(), Refusal> {
    if version >= ENTRY_VERSION {
        return Ok(());
    }
    let needed = changes.iter().map(|change| match change {
        Change::Put(object) => needed(object),
        Change::Delete(_) => OLDEST_VERSION,
    });
    if needed.max().is_none_or(|needed| needed <= version) {
        return Ok(());
    }
    let message =
        "a manager of the cluster runs an older version of Shoal, which does not know a part of this";
    Err(Refusal::new(RefusalCode::Unsupported, message).with_hint("upgrade all managers first"))
}

fn needed(object: &Object) -> u32 {
    let has_links = |task: &TaskSpec| task.networks.iter().any(|used| !used.links.is_empty());
    if is_about_users(object) {
        USERS
    } else if matches!(object, Object::Cluster(cluster) if has_later_settings(&cluster.spec)) {
        CLUSTER_SETTINGS
    } else if is_of_task(object, |task| task.container.needs_format_11()) {
        SECCOMP_AND_SUBMOUNTS
    } else if has_port(object, |port| port.protocol == Protocol::Sctp) {
        SCTP
    } else if has_network(object, network_since_plans) {
        ADDRESS_PLANS
    } else if is_of_task(object, |task| task.container.system_paths_unconfined) {
        SYSTEM_PATHS
    } else if restarts_with_dependency(object) {
        STACK_HISTORY
    } else if has_network(object, NetworkSpec::is_encrypted) {
        ENCRYPTED_NETWORKS
    } else if has_port(object, |port| port.published_last != 0) || is_of_task(object, has_links) {
        RANGES_AND_LINKS
    } else if is_of_own_container(object) {
        OWN_CONTAINERS
    } else if is_of_task(object, task_since_sharing) {
        SHARING
    } else if is_of_task(object, task_since_addresses) {
        ADDRESSES
    } else if since_jobs(object) {
        JOBS
    } else if since_payloads(object) {
        PAYLOADS
    } else {
        OLDEST_VERSION
    }
}

fn is_about_users(object: &Object) -> bool {
    matches!(object, Object::User(_))
        || matches!(object, Object::Cluster(cluster) if !cluster.spec.legacy_admins)
}

fn restarts_with_dependency(object: &Object) -> bool {
    matches!(object, Object::Service(service) if service.spec.depends_on.iter().any(|other| other.restart))
}

/// Is there such a port among those that the object describes?
fn has_port(object: &Object, is_such: fn(&PublishedPort) -> bool) -> bool {
    match object {
        Object::Service(service) => service.spec.ports.iter().any(is_such),
        Object::Stack(stack) => {
            let mut ports = stack.spec.services.values().flat_map(|service| &service.ports);
            ports.any(is_such)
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

/// Is there such a network among those that the object describes?
fn has_network(object: &Object, is_such: fn(&NetworkSpec) -> bool) -> bool {
    match object {
        Object::Network(network) => is_such(&network.spec),
        Object::Stack(stack) => {
            let mut networks = stack.spec.networks.values();
            networks.any(|network| match network {
                StackNetwork::Own(spec) => is_such(spec),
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

/// Links of the hosts, several subnets of a family, IPv6 alone, or addresses that are kept free.
fn network_since_plans(spec: &NetworkSpec) -> bool {
    let v4 = spec.subnets.iter().filter(|subnet| subnet.addr().is_ipv4());
    let v4 = v4.count();
    spec.driver.is_on_wire()
        || spec.config_only
        || spec.without_ipv4
        || v4 > 1
        || spec.subnets.len() - v4 > 1
        || !spec.ip_ranges.is_empty()
        || !spec.gateways.is_empty()
        || !spec.aux_addresses.is_empty()
}

fn is_of_own_container(object: &Object) -> bool {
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

/// Is there such a task among those that the object describes?
fn is_of_task(object: &Object, is_such: fn(&TaskSpec) -> bool) -> bool {
    match object {
        Object::Service(service) => is_such(&service.spec.task),
        Object::Revision(revision) => is_such(&revision.task),
        Object::Stack(stack) => {
            let mut services = stack.spec.services.values();
            services.any(|service| is_such(&service.task))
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

/// Another service's processes or IPC, a mounted image, limits of disks, or a chosen hardware address.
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

/// Has it a part that format 5 does not know?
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

/// Has it a part that format 4 does not know?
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

/// A shared network, CDI devices, generic resources, or an AppArmor profile.
fn task_since_jobs(task: &TaskSpec) -> bool {
    let container = &task.container;
    container.network == NetworkMode::Service
        || !container.cdi.is_empty()
        || !task.generic_reservations.is_empty()
        || container.apparmor.is_some()
}

/// Has it a part that format 3 does not know?
fn since_payloads(object: &Object) -> bool {
    match object {
        Object::Payload(_) | Object::PayloadVersion(_) => true,
        Object::Service(service) => of_service(&service.spec) || is_rollback(service),
        Object::Revision(revision) => of_container(&revision.task.container),
        Object::Stack(stack) => of_stack(stack),
        Object::Cluster(_) | Object::Node(_) | Object::Task(_) | Object::Network(_) | Object::User(_) => {
            false
        }
    }
}

fn of_stack(stack: &Stack) -> bool {
    let spec = &stack.spec;
    !spec.secrets.is_empty() || !spec.configs.is_empty() || spec.services.values().any(of_service)
}

fn is_rollback(service: &Service) -> bool {
    let state = service.update.as_ref().map(|update| update.state);
    matches!(
        state,
        Some(UpdateState::RollingBack | UpdateState::RollbackPaused | UpdateState::RolledBack)
    )
}

fn of_service(spec: &ServiceSpec) -> bool {
    // An older leader knows no other option of an update, and would carry out the default.
    let older = UpdateConfig {
        monitor: spec.update.monitor,
        ..UpdateConfig::default()
    };
    !spec.depends_on.is_empty()
        || spec.update != older
        || spec.rollback != UpdateConfig::default()
        || of_container(&spec.task.container)
}

fn of_container(spec: &ContainerSpec) -> bool {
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
    fn new_cluster_settings_are_refused_while_a_manager_of_format_10_is_a_member() {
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
            let refusal = check(&changes, 10).unwrap_err();
            assert_eq!(refusal.hint.as_deref(), Some("upgrade all managers first"));
            assert!(check(&changes, 11).is_ok());
        }
    }
}
