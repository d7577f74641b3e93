//! Validates a service spec: name, mode, placement, restart policy, update and rollback options, dependencies
//! and ports.
//!
//! Dependencies need not exist: a missing one is ignored.

use super::{FieldErrors, automation, container, labels, names, names::MAX_NAME, routing};
use crate::{
    model::{
        Addresses, FailureAction, Mode, NetworkMode, PortMode, Preference, Protocol, PublishedPort,
        RestartPolicy, ServiceSpec, StandaloneSpec, UpdateConfig,
        constraint::{Constraint, ParseConstraintError},
        templates,
    },
    plan::allocator::host_ips_overlap,
    request::{limits, rejection::FieldError},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

/// Maximum for any delay, window or monitor period.
const MAX_WAIT: Duration = Duration::from_secs(7 * 24 * 3600);

/// Maximum size of `created_with`, the stored Docker create request. That request repeats the spec, whose
/// largest parts are bounded.
const MAX_CREATED_WITH: usize = 256 * 1024;

/// Validates a service spec.
pub fn service(spec: &ServiceSpec) -> Vec<FieldError> {
    service_of_stack(spec, None)
}

/// Validates the spec of a service that may belong to a stack, whose name is visible to templates.
pub(crate) fn service_of_stack(spec: &ServiceSpec, stack: Option<&str>) -> Vec<FieldError> {
    let mut errors = FieldErrors {
        list: limits::service(spec),
    };
    if errors.list.is_empty() {
        match spec.own {
            Some(_) => names::check_container(&mut errors, "name", &spec.name),
            None if stack.is_some() && spec.name.len() > MAX_NAME => {
                let name = &spec.name;
                let excess = spec.name.len() - MAX_NAME;
                let message = format!(
                    "the full name {name:?} exceeds the limit of {MAX_NAME} characters by {excess}; shorten the name of the \
                     stack or of the service"
                );
                errors.invalid("name", message);
            }
            None => names::check_resolvable(&mut errors, "name", &spec.name),
        }
        body(&mut errors, spec, stack);
    }
    errors.list
}

/// Validates a scaled service. Checks only what depends on the replica count, because the rest of the stored
/// spec may have been accepted before a limit was introduced.
pub(crate) fn scaled(spec: &ServiceSpec) -> Vec<FieldError> {
    let mut errors = FieldErrors {
        list: limits::mode(spec.mode).into_iter().collect(),
    };
    static_addresses(&mut errors, spec);
    errors.list
}

/// Validates everything but the name. The caller must already have checked the size limits in
/// `limits::service`.
pub(super) fn body(errors: &mut FieldErrors, spec: &ServiceSpec, stack: Option<&str>) {
    labels(errors, "labels", &spec.shown_labels());
    match spec.mode {
        Mode::Global | Mode::GlobalJob if spec.task.placement.max_replicas_per_node != 0 => errors.invalid(
            "task.placement.max_replicas_per_node",
            "a global service always has one task per node",
        ),
        Mode::ReplicatedJob { concurrent: 0, .. } => {
            errors.expected("mode.replicated_job.concurrent", "at least 1", 0);
        }
        Mode::Replicated { .. } | Mode::ReplicatedJob { .. } | Mode::Global | Mode::GlobalJob => {}
    }
    if spec.mode.is_job() {
        job(errors, spec);
    }
    static_addresses(errors, spec);
    container::check(errors, spec, templates::labels(spec, stack));
    placement(errors, spec);
    restart(errors, &spec.task.restart);
    update(errors, "update", &spec.update);
    update(errors, "rollback", &spec.rollback);
    if spec.rollback.failure_action == FailureAction::Rollback {
        errors.expected("rollback.failure_action", "pause or continue", "rollback");
    }
    dependencies(errors, spec);
    ports(errors, spec);
    routing::service(errors, spec);
    automation::service(errors, spec);
    if let Some(container) = &spec.own {
        standalone(errors, spec, container);
    }
}

/// Rejects options that do not apply to a standalone container.
fn standalone(errors: &mut FieldErrors, spec: &ServiceSpec, container: &StandaloneSpec) {
    if !matches!(spec.mode, Mode::Replicated { replicas: 0 | 1 }) {
        errors.invalid("mode", "a standalone container cannot have replicas");
    }
    if !spec.depends_on.is_empty() {
        errors.invalid("depends_on", "a standalone container cannot depend on services");
    }
    if !spec.task.placement.preferences.is_empty() {
        errors.invalid(
            "task.placement.preferences",
            "a standalone container runs on the node where it is created",
        );
    }
    let bytes = container.created_with.len();
    if bytes > MAX_CREATED_WITH {
        errors.expected("own.created_with", "at most 256 KiB", format!("{bytes} bytes"));
    }
}

/// Rejects static addresses in a service with more than one task.
fn static_addresses(errors: &mut FieldErrors, spec: &ServiceSpec) {
    let found = match spec
        .automation
        .autoscale
        .map(|it| it.max)
        .or(spec.mode.replicas())
    {
        Some(0 | 1) => return,
        Some(replicas) => format!("{replicas} replicas"),
        None => "a global one".to_owned(),
    };
    for (n, used) in spec.task.networks.iter().enumerate() {
        if used.addresses != Addresses::default() {
            errors.expected(
                format!("task.networks[{n}].addresses"),
                "a service with one replica, since only one task can hold a static address",
                &found,
            );
        }
    }
}

/// Rejects options that do not apply to jobs.
fn job(errors: &mut FieldErrors, spec: &ServiceSpec) {
    for (field, config) in [("update", &spec.update), ("rollback", &spec.rollback)] {
        if *config != UpdateConfig::default() {
            errors.invalid(
                field,
                "a job is not updated task by task: each run starts all of its tasks",
            );
        }
    }
}

fn placement(errors: &mut FieldErrors, spec: &ServiceSpec) {
    let placement = &spec.task.placement;
    for (n, text) in placement.constraints.iter().enumerate() {
        match text.parse::<Constraint>() {
            // Swarm accepts an unknown key, so Docker clients get only a warning.
            Err(ParseConstraintError::Key { .. }) if !spec.docker_spec.is_empty() => {}
            Err(error) => errors.invalid(format!("task.placement.constraints[{n}]"), error.to_string()),
            Ok(_) => {}
        }
    }
    for (n, Preference::Spread(label)) in placement.preferences.iter().enumerate() {
        // Check only the length. As in Swarm, a value that names no label is accepted and has no effect; the
        // user gets a warning.
        if label.is_empty() || label.len() > super::MAX_NAME_BYTES {
            errors.expected(
                format!("task.placement.preferences[{n}].spread"),
                "node.labels.<name> or engine.labels.<name>",
                format!("{label:.64?}"),
            );
        }
    }
}

fn restart(errors: &mut FieldErrors, policy: &RestartPolicy) {
    for (field, value) in [("delay", policy.delay), ("window", policy.window)] {
        if let Some(value) = value.filter(|value| *value > MAX_WAIT) {
            errors.expected(
                format!("task.restart.{field}"),
                "at most 7 days",
                format!("{value:?}"),
            );
        }
    }
}

/// Validates update or rollback options.
fn update(errors: &mut FieldErrors, field: &str, config: &UpdateConfig) {
    for (part, value) in [("delay", config.delay), ("monitor", config.monitor)] {
        if value > MAX_WAIT {
            errors.expected(format!("{field}.{part}"), "at most 7 days", format!("{value:?}"));
        }
    }
    if config.max_failure_ratio_permille > 1000 {
        let found = f64::from(config.max_failure_ratio_permille) / 1000.0;
        errors.expected(format!("{field}.max_failure_ratio"), "0 to 1", found);
    }
}

fn dependencies(errors: &mut FieldErrors, spec: &ServiceSpec) {
    let mut seen = BTreeSet::new();
    for (n, dependency) in spec.depends_on.iter().enumerate() {
        let field = format!("depends_on[{n}].service");
        if dependency.service == spec.name {
            errors.invalid(field, "a service cannot wait for itself");
        } else if !seen.insert(&dependency.service) {
            errors.invalid(field, format!("service {:?} is named twice", dependency.service));
        }
    }
}

fn ports(errors: &mut FieldErrors, spec: &ServiceSpec) {
    let network = spec.task.container.network;
    let mut addresses: BTreeMap<(Protocol, u16), Vec<Option<IpAddr>>> = BTreeMap::new();
    for (n, port) in spec.ports.iter().enumerate() {
        let PublishedPort {
            published_last: last,
            target,
            published,
            protocol,
            mode: _,
            host_ip,
        } = *port;
        if target == 0 {
            errors.expected(format!("ports[{n}].target"), "1 to 65535", target);
        }
        if last != 0 && (published == 0 || last <= published) {
            let expected = "the end of a range that begins with the published port";
            errors.expected(format!("ports[{n}].published_last"), expected, last);
        }
        if host_ip.is_some_and(|address| address.is_multicast()) {
            errors.expected(
                format!("ports[{n}].host_ip"),
                "an address of the host",
                format!("{host_ip:?}"),
            );
        }
        match network {
            NetworkMode::Networks | NetworkMode::None | NetworkMode::Service => {}
            NetworkMode::Host => host_network(errors, n, port),
        }
        if published == 0 || last != 0 {
            continue;
        }
        let earlier = addresses.entry((protocol, published)).or_default();
        let twice = earlier.iter().any(|other| host_ips_overlap(*other, host_ip));
        earlier.push(host_ip);
        if twice {
            errors.invalid(
                format!("ports[{n}].published"),
                format!("port {published} is published twice"),
            );
        }
    }
    if let Some(other) = &spec.task.container.network_service
        && !spec.ports.is_empty()
    {
        errors.invalid(
            "ports",
            format!("a container on the network of {other} has no ports of its own: publish them there"),
        );
    }
    // A standalone container keeps its ports while it is disconnected from all networks.
    if !spec.ports.is_empty() && network == NetworkMode::None && spec.own.is_none() {
        errors.invalid(
            "ports",
            "a container without a network cannot publish a port: use network host",
        );
    }
}

/// Validates a port of a container on the host's network, where the listening port is the published one.
fn host_network(errors: &mut FieldErrors, n: usize, port: &PublishedPort) {
    match port.mode {
        PortMode::Host => {}
        PortMode::Ingress => errors.invalid(
            format!("ports[{n}].mode"),
            "a container on the host's network is reached on its own node: use mode host",
        ),
    }
    if port.published != port.target {
        errors.invalid(
            format!("ports[{n}].published"),
            format!(
                "the container uses the host's network, so the published port must equal the target \
                 {}, found {}",
                port.target, port.published
            ),
        );
    }
    if port.host_ip.is_some() {
        errors.invalid(
            format!("ports[{n}].host_ip"),
            "the container uses the host's network, where the program itself chooses its address",
        );
    }
}
