//! The checks of a service's spec: name, mode, placement, restarts, updates and rollbacks, dependencies, ports.
//!
//! Whether a dependency exists is not checked: one that was removed no longer counts.

use super::{Faults, container, labels, names};
use crate::{
    allocator::addresses_meet,
    constraint::Constraint,
    limits,
    model::{
        Addresses, FailureAction, Mode, NetworkMode, OwnContainer, PortMode, Preference, Protocol,
        PublishedPort, RestartPolicy, ServiceSpec, UpdateConfig,
    },
    placeholders,
    refusal::FieldFault,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    time::Duration,
};

/// Longest delay, window or period that makes sense to wait for.
const MAX_WAIT: Duration = Duration::from_secs(7 * 24 * 3600);

/// Bytes of the request that a container was made by: it repeats what its spec says, whose largest parts are bounded.
const MAX_CREATED_WITH: usize = 256 * 1024;

/// The checks of one service's spec.
pub fn service(spec: &ServiceSpec) -> Vec<FieldFault> {
    service_of_stack(spec, None)
}

/// The same for a service that may belong to a stack, whose name placeholders can use.
pub(crate) fn service_of_stack(spec: &ServiceSpec, stack: Option<&str>) -> Vec<FieldFault> {
    let mut faults = Faults {
        found: limits::service(spec),
    };
    if faults.found.is_empty() {
        names::check_looked_up(&mut faults, "name", &spec.name);
        body(&mut faults, spec, stack);
    }
    faults.found
}

/// The checks of a stored spec with a new number of replicas. The rest of it may predate a limit.
pub(crate) fn scaled(spec: &ServiceSpec) -> Vec<FieldFault> {
    let mut faults = Faults {
        found: limits::mode(spec.mode).into_iter().collect(),
    };
    chosen_addresses(&mut faults, spec);
    faults.found
}

/// The checks of a spec that is within `limits::service`.
pub(super) fn body(faults: &mut Faults, spec: &ServiceSpec, stack: Option<&str>) {
    labels(faults, "labels", &spec.labels);
    match spec.mode {
        Mode::Global | Mode::GlobalJob if spec.task.placement.max_replicas_per_node != 0 => faults.invalid(
            "task.placement.max_replicas_per_node",
            "a global service has one task a node by itself",
        ),
        Mode::ReplicatedJob { concurrent: 0, .. } => {
            faults.expected("mode.replicated_job.concurrent", "at least 1", 0);
        }
        Mode::Replicated { .. } | Mode::ReplicatedJob { .. } | Mode::Global | Mode::GlobalJob => {}
    }
    if spec.mode.is_job() {
        job(faults, spec);
    }
    chosen_addresses(faults, spec);
    container::check(faults, &spec.task, placeholders::labels(spec, stack));
    placement(faults, spec);
    restart(faults, &spec.task.restart);
    update(faults, "update", &spec.update);
    update(faults, "rollback", &spec.rollback);
    if spec.rollback.failure_action == FailureAction::Rollback {
        faults.expected("rollback.failure_action", "pause or continue", "rollback");
    }
    dependencies(faults, spec);
    ports(faults, spec);
    if let Some(container) = &spec.own {
        own(faults, spec, container);
    }
}

/// What makes no sense for one container of one node.
fn own(faults: &mut Faults, spec: &ServiceSpec, container: &OwnContainer) {
    if !matches!(spec.mode, Mode::Replicated { replicas: 0 | 1 }) {
        faults.invalid("mode", "a container is one: it has no replicas");
    }
    if !spec.depends_on.is_empty() {
        faults.invalid("depends_on", "a container does not wait for services");
    }
    if !spec.task.placement.preferences.is_empty() {
        faults.invalid(
            "task.placement.preferences",
            "a container runs on the node that it is made on",
        );
    }
    let bytes = container.created_with.len();
    if bytes > MAX_CREATED_WITH {
        faults.expected("own.created_with", "at most 256 KiB", format!("{bytes} bytes"));
    }
}

/// An address can have one task at a time.
fn chosen_addresses(faults: &mut Faults, spec: &ServiceSpec) {
    let found = match spec.mode.replicas() {
        Some(0 | 1) => return,
        Some(replicas) => format!("{replicas} replicas"),
        None => "a global one".to_owned(),
    };
    for (n, used) in spec.task.networks.iter().enumerate() {
        if used.addresses != Addresses::default() {
            faults.expected(
                format!("task.networks[{n}].addresses"),
                "a service of one replica, since an address can have one task",
                &found,
            );
        }
    }
}

/// What makes no sense for tasks that run until they complete.
fn job(faults: &mut Faults, spec: &ServiceSpec) {
    for (field, config) in [("update", &spec.update), ("rollback", &spec.rollback)] {
        if *config != UpdateConfig::default() {
            faults.invalid(
                field,
                "a job is not updated task by task: a change ends all of its tasks and runs it again",
            );
        }
    }
}

fn placement(faults: &mut Faults, spec: &ServiceSpec) {
    let placement = &spec.task.placement;
    for (n, text) in placement.constraints.iter().enumerate() {
        if let Err(error) = text.parse::<Constraint>() {
            faults.invalid(format!("task.placement.constraints[{n}]"), error.to_string());
        }
    }
    for (n, Preference::Spread(label)) in placement.preferences.iter().enumerate() {
        // As in Swarm one that is no label's has no effect, which its user is told.
        if label.is_empty() || label.len() > super::MAX_WORD_BYTES {
            faults.expected(
                format!("task.placement.preferences[{n}].spread"),
                "node.labels.<name> or engine.labels.<name>",
                format!("{label:.64?}"),
            );
        }
    }
}

fn restart(faults: &mut Faults, policy: &RestartPolicy) {
    for (field, value) in [("delay", policy.delay), ("window", policy.window)] {
        if value.is_some_and(|value| value > MAX_WAIT) {
            faults.expected(
                format!("task.restart.{field}"),
                "at most 7 days",
                format!("{value:?}"),
            );
        }
    }
}

/// The options of an update, or of a rollback.
fn update(faults: &mut Faults, field: &str, config: &UpdateConfig) {
    for (part, value) in [("delay", config.delay), ("monitor", config.monitor)] {
        if value > MAX_WAIT {
            faults.expected(format!("{field}.{part}"), "at most 7 days", format!("{value:?}"));
        }
    }
    if config.max_failure_ratio_permille > 1000 {
        let found = f64::from(config.max_failure_ratio_permille) / 1000.0;
        faults.expected(format!("{field}.max_failure_ratio"), "0 to 1", found);
    }
}

fn dependencies(faults: &mut Faults, spec: &ServiceSpec) {
    let mut seen = BTreeSet::new();
    for (n, dependency) in spec.depends_on.iter().enumerate() {
        let field = format!("depends_on[{n}].service");
        if dependency.service == spec.name {
            faults.invalid(field, "a service cannot wait for itself");
        } else if !seen.insert(&dependency.service) {
            faults.invalid(field, format!("service {:?} is named twice", dependency.service));
        }
    }
}

fn ports(faults: &mut Faults, spec: &ServiceSpec) {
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
            faults.expected(format!("ports[{n}].target"), "1 to 65535", target);
        }
        if last != 0 && (published == 0 || last <= published) {
            let expected = "the end of a range that begins with the published port";
            faults.expected(format!("ports[{n}].published_last"), expected, last);
        }
        if host_ip.is_some_and(|address| address.is_multicast()) {
            faults.expected(
                format!("ports[{n}].host_ip"),
                "an address of the host",
                format!("{host_ip:?}"),
            );
        }
        match network {
            NetworkMode::Networks | NetworkMode::None | NetworkMode::Service => {}
            NetworkMode::Host => host_network(faults, n, port),
        }
        if published == 0 || last != 0 {
            continue;
        }
        let earlier = addresses.entry((protocol, published)).or_default();
        let twice = earlier.iter().any(|other| addresses_meet(*other, host_ip));
        earlier.push(host_ip);
        if twice {
            faults.invalid(
                format!("ports[{n}].published"),
                format!("port {published} is published twice"),
            );
        }
    }
    if let Some(other) = &spec.task.container.network_service
        && !spec.ports.is_empty()
    {
        faults.invalid(
            "ports",
            format!("a container on the network of {other} has no ports of its own: publish them there"),
        );
    }
    if !spec.ports.is_empty() && network == NetworkMode::None {
        faults.invalid(
            "ports",
            "a container without a network cannot publish a port: use network host",
        );
    }
}

/// The container has the host's network: what it listens on is what is published, on its own node.
fn host_network(faults: &mut Faults, n: usize, port: &PublishedPort) {
    match port.mode {
        PortMode::Host => {}
        PortMode::Ingress => faults.invalid(
            format!("ports[{n}].mode"),
            "a container on the host's network is reached on its own node: use mode host",
        ),
    }
    if port.published != port.target {
        faults.invalid(
            format!("ports[{n}].published"),
            format!(
                "the container uses the host's network, so that it must be the target {}, found {}",
                port.target, port.published
            ),
        );
    }
    if port.host_ip.is_some() {
        faults.invalid(
            format!("ports[{n}].host_ip"),
            "the container uses the host's network, where the program itself chooses its address",
        );
    }
}
