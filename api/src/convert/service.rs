//! Conversions for services, revisions and task specs.
//!
//! Specs are validated by core.

use super::{
    Malformed, nanos, optional, parse_enum, parse_field, parse_optional, repeated, required, same_variants,
};
use crate::v1;
use shoal_core::model::{
    Dependency, EndpointMode, FailureAction, Mode, Placement, PortMode, Preference, Protocol, PublishedPort,
    Removal, RestartCondition, RestartPolicy, Revision, RevisionKey, Service, ServiceSpec, StartCondition,
    TaskSpec, Timestamp, UpdateConfig, UpdateOrder, UpdateState, UpdateStatus, VolumeNode, WallTime,
};
use std::time::Duration;

same_variants!(RestartCondition, v1::RestartCondition, None, OnFailure, Any);
same_variants!(FailureAction, v1::FailureAction, Pause, Continue, Rollback);
same_variants!(UpdateOrder, v1::UpdateOrder, StopFirst, StartFirst);
same_variants!(
    UpdateState,
    v1::UpdateState,
    Updating,
    Paused,
    Completed,
    RollingBack,
    RollbackPaused,
    RolledBack
);
same_variants!(StartCondition, v1::StartCondition, Started, Healthy, Completed);
same_variants!(Protocol, v1::Protocol, Tcp, Udp, Sctp);
same_variants!(PortMode, v1::PortMode, Host, Ingress);
same_variants!(EndpointMode, v1::EndpointMode, Vip, DnsRoundRobin);

impl From<Service> for v1::Service {
    fn from(service: Service) -> Self {
        Self {
            id: service.id.to_string(),
            meta: Some(service.meta.into()),
            spec: Some(service.spec.into()),
            revision: service.revision,
            stack: service.stack.map(|id| id.to_string()),
            endpoint: Some(service.endpoint.into()),
            update: service.update.map(Into::into),
            payloads: service.payloads.into_iter().map(Into::into).collect(),
            awaits_dependencies: service.awaits_dependencies,
            previous_revision: service.previous_revision,
            volume_nodes: service
                .volume_nodes
                .into_iter()
                .map(|(replica, at)| (replica, at.into()))
                .collect(),
            removal: service.removal.map(Into::into),
        }
    }
}

impl TryFrom<v1::Service> for Service {
    type Error = Malformed;

    fn try_from(service: v1::Service) -> Result<Self, Malformed> {
        Ok(Self {
            id: parse_field(&service.id, "id")?,
            meta: service.meta.unwrap_or_default().into(),
            spec: required(service.spec, "spec")?,
            revision: service.revision,
            stack: parse_optional(service.stack.as_deref(), "stack")?,
            endpoint: optional(service.endpoint, "endpoint")?.unwrap_or_default(),
            update: optional(service.update, "update")?,
            payloads: repeated(service.payloads, "payloads")?,
            awaits_dependencies: service.awaits_dependencies,
            previous_revision: service.previous_revision,
            volume_nodes: service
                .volume_nodes
                .into_iter()
                .map(|(replica, at)| Ok((replica, at.try_into()?)))
                .collect::<Result<_, Malformed>>()?,
            removal: optional(service.removal, "removal")?,
        })
    }
}

impl From<VolumeNode> for v1::VolumeNode {
    fn from(at: VolumeNode) -> Self {
        Self {
            node: at.node.to_string(),
            volumes: at.volumes.into_iter().collect(),
        }
    }
}

impl TryFrom<v1::VolumeNode> for VolumeNode {
    type Error = Malformed;

    fn try_from(at: v1::VolumeNode) -> Result<Self, Malformed> {
        Ok(Self {
            node: parse_field(&at.node, "volume_nodes.node")?,
            volumes: at.volumes.into_iter().collect(),
        })
    }
}

impl From<Removal> for v1::Removal {
    fn from(removal: Removal) -> Self {
        Self {
            after: removal.after.iter().map(ToString::to_string).collect(),
            until: removal.until.0,
        }
    }
}

impl TryFrom<v1::Removal> for Removal {
    type Error = Malformed;

    fn try_from(removal: v1::Removal) -> Result<Self, Malformed> {
        let after = removal.after.iter().map(|id| parse_field(id, "after"));
        Ok(Self {
            after: after.collect::<Result<_, _>>()?,
            until: Timestamp(removal.until),
        })
    }
}

impl From<ServiceSpec> for v1::ServiceSpec {
    fn from(spec: ServiceSpec) -> Self {
        let mode = match spec.mode {
            Mode::Replicated { replicas } => {
                v1::service_spec::Mode::Replicated(v1::ReplicatedMode { replicas })
            }
            Mode::Global => v1::service_spec::Mode::Global(v1::GlobalMode {}),
            Mode::ReplicatedJob {
                completions,
                concurrent,
            } => v1::service_spec::Mode::ReplicatedJob(v1::ReplicatedJobMode {
                completions,
                concurrent,
            }),
            Mode::GlobalJob => v1::service_spec::Mode::GlobalJob(v1::GlobalJobMode {}),
        };
        Self {
            name: spec.name,
            labels: spec.labels,
            mode: Some(mode),
            task: Some(spec.task.into()),
            ports: spec.ports.into_iter().map(Into::into).collect(),
            endpoint_mode: v1::EndpointMode::from(spec.endpoint_mode).into(),
            update: Some(spec.update.into()),
            rollback: Some(spec.rollback.into()),
            depends_on: spec.depends_on.into_iter().map(Into::into).collect(),
            own: spec.own.map(Into::into),
        }
    }
}

impl TryFrom<v1::ServiceSpec> for ServiceSpec {
    type Error = Malformed;

    fn try_from(spec: v1::ServiceSpec) -> Result<Self, Malformed> {
        let mode = match spec.mode {
            Some(v1::service_spec::Mode::Replicated(mode)) => Mode::Replicated {
                replicas: mode.replicas,
            },
            Some(v1::service_spec::Mode::Global(_)) => Mode::Global,
            Some(v1::service_spec::Mode::ReplicatedJob(mode)) => Mode::ReplicatedJob {
                completions: mode.completions,
                concurrent: mode.concurrent,
            },
            Some(v1::service_spec::Mode::GlobalJob(_)) => Mode::GlobalJob,
            None => return Err(Malformed::new("mode", "is missing, or the sender is newer")),
        };
        Ok(Self {
            name: spec.name,
            labels: spec.labels,
            mode,
            task: required(spec.task, "task")?,
            ports: repeated(spec.ports, "ports")?,
            endpoint_mode: endpoint_mode(spec.endpoint_mode)?,
            update: required(spec.update, "update")?,
            rollback: optional(spec.rollback, "rollback")?.unwrap_or_default(),
            depends_on: repeated(spec.depends_on, "depends_on")?,
            own: optional(spec.own, "own")?,
        })
    }
}

impl From<Dependency> for v1::Dependency {
    fn from(dependency: Dependency) -> Self {
        Self {
            service: dependency.service,
            restart: dependency.restart,
            condition: v1::StartCondition::from(dependency.condition).into(),
        }
    }
}

impl TryFrom<v1::Dependency> for Dependency {
    type Error = Malformed;

    fn try_from(dependency: v1::Dependency) -> Result<Self, Malformed> {
        Ok(Self {
            service: dependency.service,
            restart: dependency.restart,
            condition: parse_enum::<v1::StartCondition, _>(dependency.condition, "condition")?,
        })
    }
}

/// Converts an endpoint mode. Services stored before the field existed get the default.
fn endpoint_mode(number: i32) -> Result<EndpointMode, Malformed> {
    if number == i32::from(v1::EndpointMode::Unspecified) {
        return Ok(EndpointMode::default());
    }
    parse_enum::<v1::EndpointMode, _>(number, "endpoint_mode")
}

impl From<TaskSpec> for v1::TaskSpec {
    fn from(spec: TaskSpec) -> Self {
        Self {
            container: Some(spec.container.into()),
            networks: spec.networks.into_iter().map(Into::into).collect(),
            reservations: Some(spec.reservations.into()),
            placement: Some(spec.placement.into()),
            restart: Some(spec.restart.into()),
            force_update: spec.force_update,
            generic_reservations: spec.generic_reservations,
        }
    }
}

impl TryFrom<v1::TaskSpec> for TaskSpec {
    type Error = Malformed;

    fn try_from(spec: v1::TaskSpec) -> Result<Self, Malformed> {
        Ok(Self {
            container: required(spec.container, "container")?,
            networks: repeated(spec.networks, "networks")?,
            reservations: spec.reservations.unwrap_or_default().into(),
            placement: required(spec.placement, "placement")?,
            restart: required(spec.restart, "restart")?,
            force_update: spec.force_update,
            generic_reservations: spec.generic_reservations,
        })
    }
}

impl From<Placement> for v1::Placement {
    fn from(placement: Placement) -> Self {
        let wire = |preference| match preference {
            Preference::Spread(label) => v1::Preference {
                preference: Some(v1::preference::Preference::Spread(label)),
            },
        };
        Self {
            constraints: placement.constraints,
            preferences: placement.preferences.into_iter().map(wire).collect(),
            max_replicas_per_node: placement.max_replicas_per_node,
            platforms: placement.platforms.into_iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<v1::Placement> for Placement {
    type Error = Malformed;

    fn try_from(placement: v1::Placement) -> Result<Self, Malformed> {
        let core = |preference: v1::Preference| match preference.preference {
            Some(v1::preference::Preference::Spread(label)) => Ok(Preference::Spread(label)),
            None => Err(Malformed::new("preferences", "has an entry of an unknown kind")),
        };
        Ok(Self {
            constraints: placement.constraints,
            preferences: placement
                .preferences
                .into_iter()
                .map(core)
                .collect::<Result<_, _>>()?,
            max_replicas_per_node: placement.max_replicas_per_node,
            platforms: placement.platforms.into_iter().map(Into::into).collect(),
        })
    }
}

impl From<RestartPolicy> for v1::RestartPolicy {
    fn from(policy: RestartPolicy) -> Self {
        Self {
            condition: v1::RestartCondition::from(policy.condition).into(),
            delay_ns: policy.delay.map(nanos),
            max_attempts: policy.max_attempts,
            window_ns: policy.window.map(nanos),
        }
    }
}

impl TryFrom<v1::RestartPolicy> for RestartPolicy {
    type Error = Malformed;

    fn try_from(policy: v1::RestartPolicy) -> Result<Self, Malformed> {
        Ok(Self {
            condition: parse_enum::<v1::RestartCondition, _>(policy.condition, "condition")?,
            delay: policy.delay_ns.map(Duration::from_nanos),
            max_attempts: policy.max_attempts,
            window: policy.window_ns.map(Duration::from_nanos),
        })
    }
}

impl From<UpdateConfig> for v1::UpdateConfig {
    fn from(config: UpdateConfig) -> Self {
        Self {
            parallelism: config.parallelism,
            delay_ns: nanos(config.delay),
            monitor_ns: nanos(config.monitor),
            failure_action: v1::FailureAction::from(config.failure_action).into(),
            max_failure_ratio_permille: config.max_failure_ratio_permille,
            order: v1::UpdateOrder::from(config.order).into(),
        }
    }
}

impl TryFrom<v1::UpdateConfig> for UpdateConfig {
    type Error = Malformed;

    fn try_from(config: v1::UpdateConfig) -> Result<Self, Malformed> {
        Ok(Self {
            parallelism: config.parallelism,
            delay: Duration::from_nanos(config.delay_ns),
            monitor: Duration::from_nanos(config.monitor_ns),
            failure_action: parse_enum::<v1::FailureAction, _>(config.failure_action, "failure_action")?,
            max_failure_ratio_permille: config.max_failure_ratio_permille,
            order: parse_enum::<v1::UpdateOrder, _>(config.order, "order")?,
        })
    }
}

impl From<UpdateStatus> for v1::UpdateStatus {
    fn from(status: UpdateStatus) -> Self {
        Self {
            state: v1::UpdateState::from(status.state).into(),
            message: status.message,
            revision: status.revision,
            since: status.since.0,
            started_at: status.started_at.0,
            finished_at: status.finished_at.map(|at| at.0),
            monitor_until: status.monitor_until.map(|at| at.0),
        }
    }
}

impl TryFrom<v1::UpdateStatus> for UpdateStatus {
    type Error = Malformed;

    fn try_from(status: v1::UpdateStatus) -> Result<Self, Malformed> {
        Ok(Self {
            state: parse_enum::<v1::UpdateState, _>(status.state, "state")?,
            message: status.message,
            revision: status.revision,
            since: Timestamp(status.since),
            started_at: WallTime(status.started_at),
            finished_at: status.finished_at.map(WallTime),
            monitor_until: status.monitor_until.map(Timestamp),
        })
    }
}

impl From<PublishedPort> for v1::PublishedPort {
    fn from(port: PublishedPort) -> Self {
        Self {
            target: port.target.into(),
            published: port.published.into(),
            published_last: port.published_last.into(),
            protocol: v1::Protocol::from(port.protocol).into(),
            mode: v1::PortMode::from(port.mode).into(),
            host_ip: port.host_ip.map(|address| address.to_string()),
        }
    }
}

impl TryFrom<v1::PublishedPort> for PublishedPort {
    type Error = Malformed;

    fn try_from(port: v1::PublishedPort) -> Result<Self, Malformed> {
        let number = |number: u32, field| {
            if let Ok(port) = u16::try_from(number) {
                return Ok(port);
            }
            Err(Malformed::new(
                field,
                format!("expected a port of at most 65535, found {number}"),
            ))
        };
        Ok(Self {
            target: number(port.target, "target")?,
            published: number(port.published, "published")?,
            published_last: number(port.published_last, "published_last")?,
            protocol: parse_enum::<v1::Protocol, _>(port.protocol, "protocol")?,
            mode: parse_enum::<v1::PortMode, _>(port.mode, "mode")?,
            host_ip: parse_optional(port.host_ip.as_deref(), "host_ip")?,
        })
    }
}

impl From<RevisionKey> for v1::RevisionKey {
    fn from(key: RevisionKey) -> Self {
        Self {
            service: key.service.to_string(),
            number: key.number,
        }
    }
}

impl TryFrom<v1::RevisionKey> for RevisionKey {
    type Error = Malformed;

    fn try_from(key: v1::RevisionKey) -> Result<Self, Malformed> {
        Ok(Self {
            service: parse_field(&key.service, "service")?,
            number: key.number,
        })
    }
}

impl From<Revision> for v1::Revision {
    fn from(revision: Revision) -> Self {
        Self {
            key: Some(revision.key.into()),
            meta: Some(revision.meta.into()),
            task: Some(revision.task.into()),
            ports: revision.ports.into_iter().map(Into::into).collect(),
            networks: revision.networks.into_iter().map(Into::into).collect(),
            payloads: revision.payloads.into_iter().map(Into::into).collect(),
        }
    }
}

impl TryFrom<v1::Revision> for Revision {
    type Error = Malformed;

    fn try_from(revision: v1::Revision) -> Result<Self, Malformed> {
        Ok(Self {
            key: required(revision.key, "key")?,
            meta: revision.meta.unwrap_or_default().into(),
            task: required(revision.task, "task")?,
            ports: repeated(revision.ports, "ports")?,
            networks: repeated(revision.networks, "networks")?,
            payloads: repeated(revision.payloads, "payloads")?,
        })
    }
}
