//! The checks of a stack's spec: its services, networks, secrets and configs, and what they say of each other.
//!
//! Fields are named `services.<name>.…`. A service names what the file declares, so that nothing outside of it is meant by
//! accident.

use super::{Faults, cycles::Components, names, network, payload, service::body};
use crate::{
    limits,
    model::{PayloadKind, ServiceSpec, StackNetwork, StackPayload, StackSpec},
    refusal::FieldFault,
};

/// The checks of a stack's spec; fields are named `services.<name>.…`.
pub fn stack(spec: &StackSpec) -> Vec<FieldFault> {
    let exceeded = limits::stack(spec);
    if !exceeded.is_empty() {
        return exceeded;
    }
    let mut faults = Faults::default();
    names::check(&mut faults, "name", &spec.name);
    let waits = Components::of(waits(spec));
    for (name, service) in &spec.services {
        let mut own = Faults::default();
        let stored = format!("{}_{name}", spec.name);
        names::check_looked_up(&mut own, "name", &stored);
        if own.found.is_empty() {
            // Within the stack it is looked up by this one.
            names::check_dns(&mut own, "name", name);
        }
        if service.name != stored && service.name != *name {
            own.expected("name", &format!("{stored:?}"), format!("{:?}", service.name));
        }
        body(&mut own, service, Some(&spec.name));
        stack_uses(&mut own, spec, service);
        dependencies(&mut own, (spec, &waits), (name, service));
        shared_namespaces(&mut own, (spec, &waits), (name, service));
        faults.found.extend(own.found.into_iter().map(|fault| FieldFault {
            field: format!("services.{name}.{}", fault.field),
            ..fault
        }));
    }
    for (name, stack_network) in &spec.networks {
        let mut own = Faults::default();
        match stack_network {
            StackNetwork::Own(network) => {
                let stored = format!("{}_{name}", spec.name);
                let named = if network.name.is_empty() {
                    &stored
                } else {
                    &network.name
                };
                names::check_looked_up(&mut own, "name", named);
                network::body(&mut own, network);
            }
            StackNetwork::External(stored) => names::check(&mut own, "external", stored),
        }
        faults.found.extend(own.found.into_iter().map(|fault| FieldFault {
            field: format!("networks.{name}.{}", fault.field),
            ..fault
        }));
    }
    for kind in [PayloadKind::Secret, PayloadKind::Config] {
        for (name, declared) in spec.payloads(kind) {
            let mut own = Faults::default();
            stack_payload(&mut own, (kind, &spec.name, name), declared);
            faults.found.extend(own.found.into_iter().map(|fault| FieldFault {
                field: format!("{}s.{name}.{}", kind.name(), fault.field),
                ..fault
            }));
        }
    }
    faults.found
}

fn stack_payload(
    faults: &mut Faults,
    (kind, stack, name): (PayloadKind, &str, &str),
    declared: &StackPayload,
) {
    match declared {
        StackPayload::Own { spec, content } => {
            let mut stored = spec.clone();
            if stored.name.is_empty() {
                stored.name = format!("{stack}_{name}");
            }
            payload::check(faults, &stored, content.as_ref());
            if spec.kind != kind {
                faults.expected("kind", kind.name(), spec.kind.name());
            }
        }
        StackPayload::External(stored) => names::check(faults, "external", stored),
    }
}

fn stack_uses(faults: &mut Faults, stack: &StackSpec, service: &ServiceSpec) {
    for (n, used) in service.task.networks.iter().enumerate() {
        if !stack.networks.contains_key(&used.network) {
            faults.invalid(
                format!("task.networks[{n}].network"),
                format!("network {:?} is not among the stack's networks", used.network),
            );
        }
    }
    for (n, used) in service.task.container.payloads.iter().enumerate() {
        if !stack.payloads(used.kind).contains_key(&used.source) {
            let kind = used.kind.name();
            faults.invalid(
                format!("task.container.payloads[{n}].source"),
                format!("{kind} {:?} is not among the stack's {kind}s", used.source),
            );
        }
    }
}

/// Each dependency is another service of the stack that does not wait for this one in its turn.
fn dependencies(
    faults: &mut Faults,
    (stack, waits): (&StackSpec, &Components<'_>),
    (name, service): (&str, &ServiceSpec),
) {
    for (n, dependency) in service.depends_on.iter().enumerate() {
        let field = format!("depends_on[{n}].service");
        let other = within(stack, &dependency.service);
        if !stack.services.contains_key(other) {
            faults.invalid(field, format!("service {other:?} is not in the stack"));
        } else if waits.is_on_cycle(name, other) {
            faults.invalid(
                field,
                format!("service {name:?} waits for {other:?}, which waits for it in its turn"),
            );
        }
    }
}

/// The service that it shares namespaces with is another one of the stack that does not wait for this one.
fn shared_namespaces(
    faults: &mut Faults,
    (stack, waits): (&StackSpec, &Components<'_>),
    (name, service): (&str, &ServiceSpec),
) {
    let container = &service.task.container;
    for (field, what, other) in [
        ("network", "network", &container.network_service),
        ("pid_service", "processes", &container.pid_service),
        ("ipc_service", "IPC", &container.ipc_service),
    ] {
        let Some(other) = other else { continue };
        let other = within(stack, other);
        let field = format!("task.container.{field}");
        if !stack.services.contains_key(other) {
            faults.invalid(field, format!("service {other:?} is not in the stack"));
        } else if waits.is_on_cycle(name, other) {
            faults.invalid(
                field,
                format!("service {name:?} shares the {what} of {other:?}, which waits for it in its turn"),
            );
        }
    }
}

/// A service's name within the file, whichever of its two names this is.
fn within<'a>(stack: &StackSpec, name: &'a str) -> &'a str {
    let stored = name.strip_prefix(stack.name.as_str());
    let inner = stored.and_then(|rest| rest.strip_prefix('_'));
    inner
        .filter(|_| !stack.services.contains_key(name))
        .unwrap_or(name)
}

/// Returns each service with each one that it waits for: its dependencies, and those whose namespaces it shares.
fn waits(stack: &StackSpec) -> impl Iterator<Item = (&str, &str)> {
    stack.services.iter().flat_map(move |(name, service)| {
        let container = &service.task.container;
        let shared = [
            &container.network_service,
            &container.pid_service,
            &container.ipc_service,
        ];
        let depends_on = service.depends_on.iter().map(|dependency| &dependency.service);
        let others = depends_on.chain(shared.into_iter().flatten());
        others.map(move |other| (name.as_str(), within(stack, other)))
    })
}
