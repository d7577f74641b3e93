//! Determines the oldest entry format that can store the parts of an object that users write.
//!
//! `ENTRY_VERSION` lists what each format added. The struct patterns below have no `..`, so a new field does not compile
//! until it has been given a format here or, for `ContainerSpec`, in `container_fields`.

use super::{
    AUTOMATION, BACKUPS, DATA_IDENTITIES, ENCRYPTED_NETWORKS, NODE_NETWORKS, NODE_SCOPE, ROLES, ROUTES, SITES,
};
use crate::{
    model::{
        Addresses, AlertFormat, AutomationSpec, AutomationStatus, BackupPolicy, BackupStore, ClusterSpec,
        CredentialKind, Dependency, HttpRoute, NetworkSpec, NetworkUse, OperationVolume, Protocol,
        PublishedPort, RoutingSpec, S3Bucket, Service, ServiceSpec, StackBackups, StackNetwork, StackSpec,
        StopOptions, StoreLocation, TaskSpec, UpdateConfig, UpdateState, User, UserRole, constraint,
        container_fields,
    },
    plan::upgrade,
    request::rejection::Rejection,
    store::{Change, ENTRY_VERSION, OLDEST_VERSION, Object},
};

/// Rejects changes that need a newer entry format than `version`.
pub(crate) fn check(changes: &[Change], version: u32) -> Result<(), Rejection> {
    if version >= ENTRY_VERSION {
        return Ok(());
    }
    let required = changes.iter().map(|change| match change {
        Change::Put(object) => required(object),
        Change::Delete(_) => OLDEST_VERSION,
    });
    if required.max().is_none_or(|required| required <= version) {
        return Ok(());
    }
    Err(upgrade::unsupported(version, "part of this request"))
}

/// Returns the oldest format that can store the parts of the object that users write.
pub fn required(object: &Object) -> u32 {
    match object {
        Object::Cluster(cluster) => {
            let mut receivers = cluster.status.alerts.values();
            let is_new = receivers
                .any(|receiver| matches!(receiver.spec.format, AlertFormat::Discord | AlertFormat::Teams));
            newest([
                cluster_format(&cluster.spec),
                since(super::ON_CALL, is_new),
                since(super::ISOLATION, !cluster.status.quotas.is_empty()),
            ])
        }
        Object::Node(_) => OLDEST_VERSION,
        Object::Service(service) => newest([
            service_format(&service.spec),
            since(4, is_rollback(service)),
            since(
                SITES,
                service.previous_spec.iter().any(|it| !it.publish_from.is_empty()),
            ),
            since(
                SITES,
                service
                    .update
                    .iter()
                    .flat_map(|it| &it.moved_routes)
                    .any(HttpRoute::needs_format_18),
            ),
            since(
                super::ON_CALL,
                service
                    .update
                    .iter()
                    .any(|update| has_error_page(&update.moved_routes)),
            ),
            since(16, service.automation != AutomationStatus::default()),
        ]),
        Object::Revision(revision) => {
            task_format(&revision.task).max(since(SITES, !revision.publish_from.is_empty()))
        }
        Object::Task(task) => since(8, task.stop != StopOptions::default()),
        Object::Stack(stack) => {
            newest(stack.history.iter().map(|it| stack_format(&it.spec))).max(stack_format(&stack.spec))
        }
        Object::Network(network) => network_format(&network.spec),
        Object::Payload(_) | Object::PayloadVersion(_) => 4,
        Object::User(user) => user_format(user),
        Object::ClusterVolume(volume) => volume.policy.as_ref().map_or(BACKUPS, policy_format),
        Object::BackupStore(store) => store_format(store),
        Object::VolumeOperation(operation) => {
            newest(operation.volumes.iter().map(operation_format)).max(BACKUPS)
        }
        Object::HostCertificate(_) => ROUTES,
    }
}

/// Returns `format` if `is_used`, and otherwise the oldest format. `format` is the one that added a feature.
fn since(format: u32, is_used: bool) -> u32 {
    if is_used { format } else { OLDEST_VERSION }
}

fn newest(formats: impl IntoIterator<Item = u32>) -> u32 {
    formats.into_iter().fold(OLDEST_VERSION, u32::max)
}

fn cluster_format(spec: &ClusterSpec) -> u32 {
    let ClusterSpec {
        name: _,
        labels: _,
        task_history_limit: _,
        heartbeat_period: _,
        certificate_life: _,
        pools: _,
        allow_privileged,
        data_path_port,
        snapshot_interval,
        max_snapshots,
        autolock,
        external_cas,
        legacy_admins,
        backup,
        routing,
        dashboard_host,
        default_pids_limit,
        operator_userns,
    } = spec;
    let default = ClusterSpec::default();
    newest([
        since(5, !allow_privileged),
        since(11, *data_path_port != default.data_path_port),
        since(11, *snapshot_interval != default.snapshot_interval),
        since(11, *max_snapshots != default.max_snapshots),
        since(11, *autolock),
        since(11, !external_cas.is_empty()),
        since(12, !legacy_admins),
        newest(backup.iter().map(policy_format)),
        constraints_format(&routing.nodes),
        since(15, *routing != default.routing),
        since(SITES, routing.options != default.routing.options),
        since(17, !dashboard_host.is_empty()),
        since(super::ISOLATION, default_pids_limit.is_some() || *operator_userns),
    ])
}

fn stack_format(spec: &StackSpec) -> u32 {
    let StackSpec {
        name: _,
        services,
        networks,
        secrets,
        configs,
        backups,
    } = spec;
    let networks = networks.values().map(|network| match network {
        StackNetwork::Own(spec) => network_format(spec),
        StackNetwork::External(_) => OLDEST_VERSION,
    });
    newest([
        newest(services.values().map(service_format)),
        newest(networks),
        since(4, !secrets.is_empty() || !configs.is_empty()),
        since(14, *backups != StackBackups::default()),
        newest(
            backups
                .default
                .iter()
                .chain(backups.volumes.values())
                .map(policy_format),
        ),
    ])
}

/// Returns the oldest format that can store the spec.
pub fn service_format(spec: &ServiceSpec) -> u32 {
    let ServiceSpec {
        name: _,
        labels: _,
        mode,
        task,
        ports,
        endpoint_mode: _,
        update,
        rollback,
        depends_on,
        own,
        // Dropped, not rejected, in an older format.
        docker_spec: _,
        routing,
        automation,
    } = spec;
    // Before format 4, `monitor` was the only update option.
    let only_monitor = UpdateConfig {
        monitor: update.monitor,
        ..UpdateConfig::default()
    };
    newest([
        task_format(task),
        newest(ports.iter().map(port_format)),
        newest(depends_on.iter().map(dependency_format)),
        since(4, *update != only_monitor),
        since(4, *rollback != UpdateConfig::default()),
        since(5, mode.is_job()),
        since(8, own.is_some()),
        since(15, *routing != RoutingSpec::default()),
        since(SITES, routing.newest_restriction().is_some()),
        since(super::ON_CALL, has_error_page(&routing.routes)),
        since(16, *automation != AutomationSpec::default()),
        since(NODE_SCOPE, own.as_ref().is_some_and(|own| own.node_scoped)),
    ])
}

fn user_format(user: &User) -> u32 {
    let User {
        name: _,
        meta: _,
        credentials,
        rights,
    } = user;
    let has_token = credentials
        .iter()
        .any(|it| it.kind != CredentialKind::Certificate);
    since(ROLES, has_token || rights.role != UserRole::Admin).max(12)
}

fn store_format(store: &BackupStore) -> u32 {
    let BackupStore {
        name: _,
        meta: _,
        location,
        password: _,
        read_only: _,
    } = store;
    match location {
        StoreLocation::Folder(_) => BACKUPS,
        StoreLocation::S3(bucket) => {
            let S3Bucket {
                endpoint: _,
                region: _,
                bucket: _,
                prefix: _,
                access_key: _,
                secret_key: _,
                ca_certificates: _,
                virtual_host,
            } = bucket;
            since(DATA_IDENTITIES, *virtual_host).max(BACKUPS)
        }
    }
}

fn operation_format(volume: &OperationVolume) -> u32 {
    let policy = volume.policy.as_ref().map_or(BACKUPS, policy_format);
    since(DATA_IDENTITIES, !volume.path.is_empty()).max(policy)
}

fn policy_format(policy: &BackupPolicy) -> u32 {
    let BackupPolicy {
        store: _,
        every: _,
        keep: _,
        consistency: _,
        max_pause: _,
        chunking: _,
        cron,
        exclude,
    } = policy;
    newest([
        BACKUPS,
        since(AUTOMATION, cron.is_some()),
        since(DATA_IDENTITIES, !exclude.is_empty()),
    ])
}

fn constraints_format(texts: &[String]) -> u32 {
    since(
        16,
        constraint::parse_all(texts).iter().any(|it| !it.is_comparison()),
    )
}

fn has_error_page(routes: &[HttpRoute]) -> bool {
    routes.iter().any(|route| route.options.error_page.is_some())
}

fn is_rollback(service: &Service) -> bool {
    let state = service.update.as_ref().map(|update| update.state);
    matches!(
        state,
        Some(UpdateState::RollingBack | UpdateState::RollbackPaused | UpdateState::RolledBack)
    )
}

fn dependency_format(dependency: &Dependency) -> u32 {
    let Dependency {
        service: _,
        condition: _,
        restart,
    } = dependency;
    newest([4, since(10, *restart)])
}

fn port_format(port: &PublishedPort) -> u32 {
    let PublishedPort {
        target: _,
        published: _,
        published_last,
        protocol,
        mode: _,
        host_ip,
    } = port;
    newest([
        since(
            super::SINGLE_FAMILY_PORTS,
            host_ip.is_some_and(|address| address.is_unspecified()),
        ),
        since(9, *published_last != 0),
        since(10, *protocol == Protocol::Sctp),
    ])
}

fn task_format(task: &TaskSpec) -> u32 {
    let TaskSpec {
        container,
        networks,
        reservations: _,
        generic_reservations,
        placement,
        restart: _,
        force_update: _,
    } = task;
    newest([
        container_fields::required_format(container),
        newest(networks.iter().map(network_use_format)),
        since(5, !generic_reservations.is_empty()),
        since(13, !placement.selected_platforms.is_empty()),
        constraints_format(&placement.constraints),
    ])
}

fn network_use_format(used: &NetworkUse) -> u32 {
    let NetworkUse {
        network: _,
        aliases: _,
        addresses,
        mac_address,
        links,
        options,
    } = used;
    newest([
        since(6, *addresses != Addresses::default()),
        since(7, mac_address.is_some()),
        since(9, !links.is_empty()),
        since(NODE_NETWORKS, !options.is_empty()),
    ])
}

fn network_format(spec: &NetworkSpec) -> u32 {
    let NetworkSpec {
        name: _,
        labels: _,
        driver,
        internal: _,
        attachable: _,
        ipv6: _,
        ipv6_names: _,
        without_ipv4,
        subnets,
        ip_ranges,
        gateways,
        aux_addresses,
        options: _,
        node_options,
        config_only,
        config_from,
        ingress: _,
        node,
        host_gateways,
        created_with,
    } = spec;
    let v4_subnets = subnets.iter().filter(|subnet| subnet.addr().is_ipv4()).count();
    newest([
        since(ENCRYPTED_NETWORKS, spec.is_encrypted()),
        since(10, driver.is_underlay()),
        since(10, *without_ipv4),
        since(10, v4_subnets > 1 || subnets.len() - v4_subnets > 1),
        since(10, !ip_ranges.is_empty()),
        since(10, !gateways.is_empty()),
        since(10, !aux_addresses.is_empty()),
        since(10, !node_options.is_empty()),
        since(10, *config_only),
        since(10, config_from.is_some()),
        since(
            NODE_NETWORKS,
            node.is_some() || *host_gateways || !created_with.is_empty(),
        ),
    ])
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
