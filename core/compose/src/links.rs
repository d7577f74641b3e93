//! Turns `links`, `container_name` and `hostname` into network aliases.
//!
//! A renamed link (`db:database`) becomes an alias of the linked service in the networks that both join,
//! visible to all their members. Container names and hostnames also become aliases, because Docker's DNS
//! resolves them.

use crate::{
    reader::{Field, Reader},
    service::did_you_mean,
    tree::Value,
};
use shoal_core::{
    model::{NetworkMode, ServiceSpec, StackSpec, task_labels::CONTAINER_NAME_LABEL},
    request::validate::is_container_name,
};
use std::collections::{BTreeMap, BTreeSet};

/// Maps each (network, DNS name) pair to the services that have that name in that network.
struct NameIndex(BTreeMap<(String, String), BTreeSet<String>>);

impl NameIndex {
    fn from_stack(stack: &StackSpec) -> Self {
        let mut names = Self(BTreeMap::new());
        for (service, spec) in &stack.services {
            for attachment in &spec.task.networks {
                for name in attachment.aliases.iter().chain([service]) {
                    names.insert(&attachment.network, name, service);
                }
            }
        }
        names
    }

    /// Adds a name and returns whether it is new for the service.
    fn insert(&mut self, network: &str, name: &str, service: &str) -> bool {
        let owners = self.0.entry((network.to_owned(), name.to_owned())).or_default();
        owners.insert(service.to_owned())
    }

    /// Returns whether another service has this name in one of the networks.
    fn is_taken(&self, networks: &BTreeSet<String>, (service, alias): (&str, &str)) -> bool {
        let owners = networks
            .iter()
            .filter_map(|network| self.0.get(&(network.clone(), alias.to_owned())));
        owners.flatten().any(|owner| owner != service)
    }

    fn add_alias(
        &mut self,
        (service, spec): (&str, &mut ServiceSpec),
        networks: &BTreeSet<String>,
        alias: &str,
    ) {
        for attachment in &mut spec.task.networks {
            if networks.contains(&attachment.network) && self.insert(&attachment.network, alias, service) {
                attachment.aliases.push(alias.to_owned());
            }
        }
    }
}

/// Resolves `links` after all services have been read.
pub(crate) fn resolve(reader: &mut Reader<'_>, services: &[(&str, Field<'_>)], stack: &mut StackSpec) {
    let mut names = NameIndex::from_stack(stack);
    for (name, service) in services {
        let links = service.node.get("links").filter(|links| !links.is_null());
        let (Some(links), true) = (links, stack.services.contains_key(*name)) else {
            continue;
        };
        for item in reader.list(&Field::new(links, format!("{}.links", service.path))) {
            let Some(text) = reader.text(&item) else { continue };
            let (target, alias) = text.split_once(':').unwrap_or((&text, &text));
            add_link(reader, (stack, &mut names), &item, (name, target, alias));
        }
    }
}

/// Maps each `container_name` to its service.
pub(crate) fn container_names(services: &[(&str, Field<'_>)]) -> BTreeMap<String, String> {
    let named = services.iter().filter_map(|(name, service)| {
        let Value::Scalar(container) = &service.node.get("container_name")?.value else {
            return None;
        };
        Some((container.text.clone(), (*name).to_owned()))
    });
    named.collect()
}

/// Adds each service's `container_name` and `hostname` as aliases. The former also becomes a label of the service,
/// from which Docker's API names its tasks.
pub(crate) fn add_container_aliases(
    reader: &mut Reader<'_>,
    services: &[(&str, Field<'_>)],
    stack: &mut StackSpec,
) {
    let mut names = NameIndex::from_stack(stack);
    for (name, service) in services {
        if let Some(Value::Scalar(container)) = service
            .node
            .get("container_name")
            .filter(|node| !node.is_null())
            .map(|node| &node.value)
            && let Some(spec) = stack.services.get_mut(*name)
            && is_container_name(&container.text)
        {
            spec.labels
                .insert(CONTAINER_NAME_LABEL.to_owned(), container.text.clone());
        }
        for key in ["container_name", "hostname"] {
            let Some(node) = service.node.get(key).filter(|node| !node.is_null()) else {
                continue;
            };
            let field = Field::new(node, format!("{}.{key}", service.path));
            let Some(alias) = reader.text(&field).filter(|alias| is_dns_name(alias)) else {
                continue;
            };
            let networks = stack.services.get(*name).map(joined_networks).unwrap_or_default();
            if alias == *name || networks.is_empty() {
                continue;
            }
            if names.is_taken(&networks, (name, &alias)) {
                let message = format!(
                    "another service on the network is named {alias:?}; the name resolves to that \
                         service"
                );
                reader.warn(&field, message);
            } else if let Some(spec) = stack.services.get_mut(*name) {
                names.add_alias((name, spec), &networks, &alias);
            }
        }
    }
}

/// Returns whether `text` is a valid DNS name, which excludes templates.
fn is_dns_name(text: &str) -> bool {
    let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    let label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.chars().all(allowed)
            && !label.starts_with('-')
            && !label.ends_with('-')
    };
    text.len() <= 253 && text.split('.').all(label)
}

fn add_link(
    reader: &mut Reader<'_>,
    (stack, names): (&mut StackSpec, &mut NameIndex),
    field: &Field<'_>,
    (name, target, alias): (&str, &str, &str),
) {
    let Some(linked) = stack.services.get(target) else {
        let hint = did_you_mean(reader, target, stack.services.keys());
        reader.error(field, format!("there is no service {target:?} to link to{hint}"));
        return;
    };
    let own_networks = stack.services.get(name).map(joined_networks).unwrap_or_default();
    let shared: BTreeSet<String> = joined_networks(linked)
        .intersection(&own_networks)
        .cloned()
        .collect();
    if shared.is_empty() {
        let message = format!("ignored: {name} and {target} have no network in common");
        reader.warn(field, message);
        return;
    }
    if alias == target {
        return;
    }
    if names.is_taken(&shared, (target, alias)) {
        let message = format!("{alias:?} is already the name of another service on a shared network");
        reader.error(field, message);
        return;
    }
    if let Some(linked) = stack.services.get_mut(target) {
        names.add_alias((target, linked), &shared, alias);
    }
}

/// Returns the networks that a service joins, by their keys in the file.
fn joined_networks(spec: &ServiceSpec) -> BTreeSet<String> {
    match spec.task.container.network {
        NetworkMode::Networks => {
            let networks = spec.task.networks.iter();
            networks.map(|attachment| attachment.network.clone()).collect()
        }
        NetworkMode::Host | NetworkMode::None | NetworkMode::Service => BTreeSet::new(),
    }
}
