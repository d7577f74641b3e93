//! Validates a stack spec: its services, networks, secrets and configs, and the references between them.
//!
//! A service may refer only to objects that the compose file declares, so it cannot use an outside object by
//! accident.

use super::{FieldErrors, backup, cycles::Components, names, network, payload, service::body};
use crate::{
    model::{PayloadKind, ServiceSpec, StackNetwork, StackPayload, StackSpec},
    request::{limits, rejection::FieldError},
};

/// Validates a stack spec. Field paths look like `services.<name>.…`.
pub fn stack(spec: &StackSpec) -> Vec<FieldError> {
    let exceeded = limits::stack(spec);
    if !exceeded.is_empty() {
        return exceeded;
    }
    let mut errors = FieldErrors::default();
    names::check(&mut errors, "name", &spec.name);
    let waits = Components::of(wait_edges(spec));
    for (name, service) in &spec.services {
        let mut nested = FieldErrors::default();
        let stored = format!("{}_{name}", spec.name);
        names::check_resolvable(&mut nested, "name", &stored);
        if nested.list.is_empty() {
            // Within the stack, DNS also resolves the service's name without the stack prefix, so check that
            // too.
            names::check_dns(&mut nested, "name", name);
        }
        if service.name != stored && service.name != *name {
            nested.expected("name", &format!("{stored:?}"), format!("{:?}", service.name));
        }
        body(&mut nested, service, Some(&spec.name));
        stack_uses(&mut nested, spec, service);
        dependencies(&mut nested, (spec, &waits), (name, service));
        shared_namespaces(&mut nested, (spec, &waits), (name, service));
        errors
            .list
            .extend(nested.list.into_iter().map(|error| FieldError {
                field: format!("services.{name}.{}", error.field),
                ..error
            }));
    }
    for (name, stack_network) in &spec.networks {
        let mut nested = FieldErrors::default();
        match stack_network {
            StackNetwork::Own(network) => {
                let stored = format!("{}_{name}", spec.name);
                let named = if network.name.is_empty() {
                    &stored
                } else {
                    &network.name
                };
                names::check_resolvable(&mut nested, "name", named);
                network::body(&mut nested, network);
            }
            StackNetwork::External(stored) => names::check(&mut nested, "external", stored),
        }
        errors
            .list
            .extend(nested.list.into_iter().map(|error| FieldError {
                field: format!("networks.{name}.{}", error.field),
                ..error
            }));
    }
    for kind in [PayloadKind::Secret, PayloadKind::Config] {
        for (name, declared) in spec.payloads(kind) {
            let mut nested = FieldErrors::default();
            stack_payload(&mut nested, (kind, &spec.name, name), declared);
            errors
                .list
                .extend(nested.list.into_iter().map(|error| FieldError {
                    field: format!("{}s.{name}.{}", kind.name(), error.field),
                    ..error
                }));
        }
    }
    backup::check_stack(&mut errors, spec);
    errors.list
}

fn stack_payload(
    errors: &mut FieldErrors,
    (kind, stack, name): (PayloadKind, &str, &str),
    declared: &StackPayload,
) {
    match declared {
        StackPayload::Own { spec, content } => {
            let mut stored = spec.clone();
            if stored.name.is_empty() {
                stored.name = format!("{stack}_{name}");
            }
            payload::check(errors, &stored, content.as_ref());
            if spec.kind != kind {
                errors.expected("kind", kind.name(), spec.kind.name());
            }
        }
        StackPayload::External(stored) => names::check(errors, "external", stored),
    }
}

fn stack_uses(errors: &mut FieldErrors, stack: &StackSpec, service: &ServiceSpec) {
    for (n, used) in service.task.networks.iter().enumerate() {
        if !stack.networks.contains_key(&used.network) {
            errors.invalid(
                format!("task.networks[{n}].network"),
                format!("network {:?} is not among the stack's networks", used.network),
            );
        }
    }
    for (n, used) in service.task.container.payloads.iter().enumerate() {
        if !stack.payloads(used.kind).contains_key(&used.source) {
            let kind = used.kind.name();
            errors.invalid(
                format!("task.container.payloads[{n}].source"),
                format!("{kind} {:?} is not among the stack's {kind}s", used.source),
            );
        }
    }
}

/// Checks that each dependency is in the stack and creates no cycle.
fn dependencies(
    errors: &mut FieldErrors,
    (stack, waits): (&StackSpec, &Components<'_>),
    (name, service): (&str, &ServiceSpec),
) {
    for (n, dependency) in service.depends_on.iter().enumerate() {
        let field = format!("depends_on[{n}].service");
        let other = short_name(stack, &dependency.service);
        if !stack.services.contains_key(other) {
            errors.invalid(field, format!("service {other:?} is not in the stack"));
        } else if waits.is_on_cycle(name, other) {
            errors.invalid(
                field,
                format!("service {name:?} waits for {other:?}, which waits for it in turn"),
            );
        }
    }
}

/// Checks that each service whose namespaces are shared is in the stack and creates no cycle.
fn shared_namespaces(
    errors: &mut FieldErrors,
    (stack, waits): (&StackSpec, &Components<'_>),
    (name, service): (&str, &ServiceSpec),
) {
    let container = &service.task.container;
    for (field, namespace, other) in [
        ("network", "network", &container.network_service),
        ("pid_service", "processes", &container.pid_service),
        ("ipc_service", "IPC", &container.ipc_service),
    ] {
        let Some(other) = other else { continue };
        let other = short_name(stack, other);
        let field = format!("task.container.{field}");
        if !stack.services.contains_key(other) {
            errors.invalid(field, format!("service {other:?} is not in the stack"));
        } else if waits.is_on_cycle(name, other) {
            errors.invalid(
                field,
                format!("service {name:?} shares the {namespace} of {other:?}, which waits for it in turn"),
            );
        }
    }
}

/// Returns a service's name in the compose file, given either that name or `<stack>_<name>`.
fn short_name<'a>(stack: &StackSpec, name: &'a str) -> &'a str {
    let stored = name.strip_prefix(stack.name.as_str());
    let inner = stored.and_then(|rest| rest.strip_prefix('_'));
    match inner {
        Some(inner) if !stack.services.contains_key(name) => inner,
        _ => name,
    }
}

/// Returns a pair (service, other) for each service that another must wait for: its dependencies, and the
/// services whose namespaces it shares.
fn wait_edges(stack: &StackSpec) -> impl Iterator<Item = (&str, &str)> {
    stack.services.iter().flat_map(move |(name, service)| {
        let container = &service.task.container;
        let shared = [
            &container.network_service,
            &container.pid_service,
            &container.ipc_service,
        ];
        let depends_on = service.depends_on.iter().map(|dependency| &dependency.service);
        let others = depends_on.chain(shared.into_iter().flatten());
        others.map(move |other| (name.as_str(), short_name(stack, other)))
    })
}
