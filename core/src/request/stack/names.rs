//! Prefixes the names in a stack's spec with the name of the stack.

use crate::model::{StackNetwork, StackPayload, StackSpec};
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
}
