//! Decides which options a node may use in its own containers and networks.
//!
//! An option is allowed if it affects only that node, whose operator has root there anyway. The patterns have
//! no `..`, so a new field does not compile until it is classified here.

use super::{PlanResult, Scope, needs_manager};
use crate::model::{
    ContainerSpec, EndpointMode, MountSource, NetworkDriver, NetworkSpec, NetworkUse, PROJECT_FOLDER_LABEL,
    PROJECT_SEED_LABEL, Placement, PortMode, STACK_LABEL, Service, ServiceSpec, StandaloneSpec, TaskSpec,
    is_project_image,
};

/// Checks the spec of a new container.
pub(super) fn check_container(scope: &Scope<'_>, spec: &ServiceSpec) -> PlanResult<()> {
    let ServiceSpec {
        name: _,
        labels,
        // Validation allows a standalone container at most one replica, and it is never rolled out.
        mode: _,
        update: _,
        rollback: _,
        task,
        ports,
        endpoint_mode,
        depends_on,
        own,
        docker_spec: _,
        // Validation allows a standalone container only `publish_from`, which grants nothing.
        routing: _,
        automation: _,
        lifecycle: _,
    } = spec;
    let Some(StandaloneSpec {
        node,
        listed,
        unless_stopped: _,
        earlier_tasks,
        awaits_client: _,
        created_with: _,
        node_scoped: _,
    }) = own
    else {
        return Err(needs_manager("create a service"));
    };
    let has_ingress_port = ports.iter().any(|port| port.mode == PortMode::Ingress);
    reject_any([
        (node != scope.node, "own.node", "use another node"),
        (*listed, "own.listed", "list a container as a service"),
        (
            *earlier_tasks != 0,
            "own.earlier_tasks",
            "set a container's history",
        ),
        (labels.contains_key(STACK_LABEL), "labels", "add to a stack"),
        (has_ingress_port, "ports", "publish a port on all nodes"),
        (
            *endpoint_mode == EndpointMode::Vip,
            "endpoint_mode",
            "allocate a VIP",
        ),
        (!depends_on.is_empty(), "depends_on", "depend on a service"),
    ])?;
    check_task(scope, task)
}

/// Checks a container that an administrator may have created, before the node starts or changes it.
pub(super) fn check_existing(scope: &Scope<'_>, service: &Service) -> PlanResult<()> {
    for used in &service.spec.task.networks {
        check_network_use(scope, used)?;
    }
    let container = &service.spec.task.container;
    let is_service =
        |name: &str| !is_own_container(scope, name) && scope.full.service_by_name(name).is_some();
    reject_any([
        (
            !container.payloads.is_empty(),
            "task.container.payloads",
            "start or change a container that has secrets or configs",
        ),
        (
            container.shares_with().is_some_and(is_service),
            "task.container",
            "start or change a container that shares the namespaces of a service",
        ),
    ])
}

pub(super) fn check_network_use(scope: &Scope<'_>, used: &NetworkUse) -> PlanResult<()> {
    let NetworkUse {
        network,
        // As in Docker, every member of a network chooses its names. It adds to a service's DNS records but
        // cannot replace them.
        aliases: _,
        links: _,
        // The allocator rejects an address that is in use, including a VIP.
        addresses: _,
        mac_address: _,
        options: _,
    } = used;
    scope.check_network(network)
}

pub(super) fn check_network(scope: &Scope<'_>, spec: &NetworkSpec) -> PlanResult<()> {
    let NetworkSpec {
        name: _,
        labels,
        driver,
        node,
        ingress,
        config_only,
        config_from,
        node_options,
        // `quota` limits the use of the cluster's address pools.
        subnets: _,
        internal: _,
        attachable: _,
        ipv6: _,
        ipv6_names: _,
        without_ipv4: _,
        ip_ranges: _,
        gateways: _,
        aux_addresses: _,
        options: _,
        host_gateways: _,
        created_with: _,
    } = spec;
    let is_own_bridge = *driver == NetworkDriver::Bridge && node.as_ref() == Some(scope.node);
    reject_any([
        (
            !is_own_bridge,
            "driver",
            "create networks other than its own bridge networks",
        ),
        (*ingress, "ingress", "replace the ingress network"),
        (labels.contains_key(STACK_LABEL), "labels", "add to a stack"),
        (*config_only, "config_only", "create a network configuration"),
        (
            config_from.is_some(),
            "config_from",
            "use a network configuration",
        ),
        (!node_options.is_empty(), "node_options", "set options per node"),
    ])
}

fn check_task(scope: &Scope<'_>, task: &TaskSpec) -> PlanResult<()> {
    let TaskSpec {
        container,
        networks,
        placement,
        reservations: _,
        generic_reservations: _,
        restart: _,
        force_update: _,
    } = task;
    let Placement {
        constraints,
        preferences,
        max_replicas_per_node: _,
        platforms: _,
        selected_platforms: _,
    } = placement;
    let chooses_node = !constraints.is_empty() || !preferences.is_empty();
    reject_any([(chooses_node, "task.placement", "choose a node")])?;
    for used in networks {
        check_network_use(scope, used)?;
    }
    let ContainerReferences {
        has_payloads,
        has_project_files,
        shared,
    } = references(container);
    let shares_foreign = shared
        .into_iter()
        .flatten()
        .any(|name| !is_own_container(scope, name));
    reject_any([
        (has_payloads, "task.container.payloads", "use secrets or configs"),
        (
            has_project_files,
            "task.container.mounts",
            "use the project files of a stack",
        ),
        (
            shares_foreign,
            "task.container",
            "share namespaces with anything but its own standalone containers",
        ),
    ])
}

/// The cluster objects that a container spec refers to.
struct ContainerReferences<'a> {
    has_payloads: bool,
    has_project_files: bool,
    /// The containers or services whose namespaces are shared.
    shared: [Option<&'a str>; 3],
}

fn references(container: &ContainerSpec) -> ContainerReferences<'_> {
    let ContainerSpec {
        cgroup: _,
        sandbox: _,
        unset_env: _,
        console_size: _,
        literal: _,
        probe: _,
        user_namespace: _,
        image,
        mounts,
        payloads,
        network_service,
        pid_service,
        ipc_service,
        // `privileges` checks host privileges for every caller. The rest affect only the container's node.
        image_digest: _,
        command: _,
        args: _,
        env: _,
        workdir: _,
        user: _,
        groups: _,
        hostname: _,
        labels: _,
        network: _,
        limits: _,
        ulimits: _,
        sysctls: _,
        cap_add: _,
        cap_drop: _,
        read_only: _,
        init: _,
        tty: _,
        stdin_open: _,
        no_new_privileges: _,
        stop_signal: _,
        stop_grace: _,
        health: _,
        dns: _,
        extra_hosts: _,
        oom_score_adj: _,
        shm_size: _,
        privileged: _,
        devices: _,
        cdi: _,
        device_rules: _,
        host_pid: _,
        ipc: _,
        seccomp_unconfined: _,
        system_paths_unconfined: _,
        apparmor: _,
        cpuset: _,
        cpu_shares: _,
        memory_swap: _,
        memory_swappiness: _,
        oom_kill_disable: _,
        domainname: _,
        annotations: _,
        log: _,
        post_start: _,
        pre_stop: _,
        block_io: _,
        mac_address: _,
        seccomp_profile: _,
        lifecycle: _,
    } = container;
    ContainerReferences {
        has_payloads: !payloads.is_empty(),
        has_project_files: is_project_image(image)
            || mounts.iter().any(|mount| is_project_mount(&mount.source)),
        shared: [network_service, pid_service, ipc_service].map(Option::as_deref),
    }
}

fn is_project_mount(source: &MountSource) -> bool {
    match source {
        MountSource::Image { image, .. } => is_project_image(image),
        MountSource::Volume { labels, .. } => {
            labels.contains_key(PROJECT_SEED_LABEL) || labels.contains_key(PROJECT_FOLDER_LABEL)
        }
        MountSource::Bind { .. } | MountSource::Tmpfs { .. } => false,
    }
}

fn is_own_container(scope: &Scope<'_>, name: &str) -> bool {
    let by_id = crate::model::service_of_container(name).and_then(|id| scope.visible.service(&id));
    let owner = by_id.and_then(|service| service.spec.own.as_ref());
    owner.is_some_and(|owner| owner.node == *scope.node)
        || scope.visible.container_by_name(scope.node, name).is_some()
}

/// Rejects the first option that is in use. Each is given as (is used, field, action).
fn reject_any<const N: usize>(options: [(bool, &str, &str); N]) -> PlanResult<()> {
    match options.into_iter().find(|(is_used, ..)| *is_used) {
        Some((_, field, action)) => Err(needs_manager(action).with_field(field)),
        None => Ok(()),
    }
}
