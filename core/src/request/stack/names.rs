//! Prefixes the names in a stack's spec with the name of the stack.

use crate::model::{RouteTls, StackNetwork, StackPayload, StackSpec, syntax::route::HttpUrl};
use std::collections::BTreeSet;

/// Converts names from the compose file to stored names.
pub(super) fn qualify(stack: &mut StackSpec) {
    let names: BTreeSet<String> = stack.services.keys().cloned().collect();
    for (name, service) in &mut stack.services {
        service.name = format!("{}_{name}", stack.name);
        for dependency in &mut service.depends_on {
            if names.contains(&dependency.service) {
                dependency.service = format!("{}_{}", stack.name, dependency.service);
            }
        }
        let container = &mut service.task.container;
        let shared = [
            &mut container.network_service,
            &mut container.pid_service,
            &mut container.ipc_service,
        ];
        for shared in shared
            .into_iter()
            .flatten()
            .chain(service.automation.affinity.lists_mut().into_iter().flatten())
            .filter(|shared| names.contains(*shared))
        {
            *shared = format!("{}_{shared}", stack.name);
        }
    }
    for (name, network) in &mut stack.networks {
        match network {
            StackNetwork::Own(spec) if spec.name.is_empty() => spec.name = format!("{}_{name}", stack.name),
            StackNetwork::Own(_) | StackNetwork::External(_) => {}
        }
    }
    let payloads = stack.secrets.iter_mut().chain(&mut stack.configs);
    for (name, declared) in payloads {
        match declared {
            StackPayload::Own { spec, .. } if spec.name.is_empty() => {
                spec.name = format!("{}_{name}", stack.name);
            }
            StackPayload::Own { .. } | StackPayload::External(_) => {}
        }
    }
    qualify_routes(stack, &names);
}

/// Replaces the names of the secrets, configs and services in routes by the stored names.
fn qualify_routes(stack: &mut StackSpec, services: &BTreeSet<String>) {
    for route in stack
        .services
        .values_mut()
        .flat_map(|service| &mut service.routing.routes)
    {
        let certificate = match &mut route.tls {
            RouteTls::Secret(name) => Some(name),
            RouteTls::Auto | RouteTls::Off => None,
        };
        let secrets = certificate
            .into_iter()
            .chain(&mut route.basic_auth)
            .map(|name| (&stack.secrets, name));
        let pages = route
            .options
            .error_page
            .iter_mut()
            .map(|name| (&stack.configs, name));
        for (declared, name) in secrets.chain(pages) {
            match declared.get(name) {
                Some(StackPayload::Own { spec, .. }) => name.clone_from(&spec.name),
                Some(StackPayload::External(stored)) => name.clone_from(stored),
                None => {}
            }
        }
        if let Some(url) = &mut route.forward_auth
            && HttpUrl::parse(url).is_some_and(|url| services.contains(url.host))
        {
            *url = url.replacen("://", &format!("://{}_", stack.name), 1);
        }
    }
}
