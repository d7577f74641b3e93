//! Further names by which services find each other: `links`, `container_name` and `hostname`.
//!
//! A link under another name (`db:database`) becomes an alias of the linked service in the networks that both join, for
//! everybody there. The names of a service's container and host are aliases too, since Docker answers them.

use crate::{
    reader::{Field, Reader},
    service::meant,
    tree::Value,
};
use shoal_core::model::{NetworkMode, ServiceSpec, StackSpec};
use std::collections::{BTreeMap, BTreeSet};

/// The services that have a name in a network, by network and name.
struct Names(BTreeMap<(String, String), BTreeSet<String>>);

impl Names {
    fn of(stack: &StackSpec) -> Self {
        let mut names = Self(BTreeMap::new());
        for (service, spec) in &stack.services {
            for place in &spec.task.networks {
                for name in place.aliases.iter().chain([service]) {
                    names.insert(&place.network, name, service);
                }
            }
        }
        names
    }

    /// Returns whether the service did not have the name yet.
    fn insert(&mut self, network: &str, name: &str, service: &str) -> bool {
        let owners = self.0.entry((network.to_owned(), name.to_owned())).or_default();
        owners.insert(service.to_owned())
    }

    /// Returns whether another service has this name in one of the networks.
    fn is_taken(&self, networks: &BTreeSet<String>, (own, alias): (&str, &str)) -> bool {
        let owners = networks
            .iter()
            .filter_map(|network| self.0.get(&(network.clone(), alias.to_owned())));
        owners.flatten().any(|owner| owner != own)
    }

    fn add_alias(
        &mut self,
        (service, spec): (&str, &mut ServiceSpec),
        networks: &BTreeSet<String>,
        alias: &str,
    ) {
        for place in &mut spec.task.networks {
            if networks.contains(&place.network) && self.insert(&place.network, alias, service) {
                place.aliases.push(alias.to_owned());
            }
        }
    }
}

/// Settles the links of the stack's services, once all of them are read.
pub(crate) fn settle(reader: &mut Reader<'_>, services: &[(&str, Field<'_>)], stack: &mut StackSpec) {
    let mut names = Names::of(stack);
    for (name, service) in services {
        let links = service.node.get("links").filter(|links| !links.is_null());
        let (Some(links), true) = (links, stack.services.contains_key(*name)) else {
            continue;
        };
        for item in reader.list(&Field::new(links, format!("{}.links", service.path))) {
            let Some(text) = reader.text(&item) else { continue };
            let (target, alias) = text.split_once(':').unwrap_or((&text, &text));
            link(reader, (stack, &mut names), &item, (name, target, alias));
        }
    }
}

/// The services by their `container_name`.
pub(crate) fn containers(services: &[(&str, Field<'_>)]) -> BTreeMap<String, String> {
    let named = services.iter().filter_map(|(name, service)| {
        let Value::Scalar(container) = &service.node.get("container_name")?.value else {
            return None;
        };
        Some((container.text.clone(), (*name).to_owned()))
    });
    named.collect()
}

/// Gives services the further names that the file gives to their containers.
pub(crate) fn own_names(reader: &mut Reader<'_>, services: &[(&str, Field<'_>)], stack: &mut StackSpec) {
    let mut names = Names::of(stack);
    for (name, service) in services {
        for key in ["container_name", "hostname"] {
            let Some(node) = service.node.get(key).filter(|node| !node.is_null()) else {
                continue;
            };
            let field = Field::new(node, format!("{}.{key}", service.path));
            let Some(alias) = reader.text(&field).filter(|alias| is_dns_name(alias)) else {
                continue;
            };
            let own = stack.services.get(*name).map(joined).unwrap_or_default();
            if alias == *name || own.is_empty() {
                continue;
            }
            if names.is_taken(&own, (name, &alias)) {
                let message =
                    format!("another service of the network is called {alias:?}; names lead to that one");
                reader.warn(&field, message);
            } else if let Some(spec) = stack.services.get_mut(*name) {
                names.add_alias((name, spec), &own, &alias);
            }
        }
    }
}

/// One without placeholders, that a resolver takes.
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

fn link(
    reader: &mut Reader<'_>,
    (stack, names): (&mut StackSpec, &mut Names),
    field: &Field<'_>,
    (name, target, alias): (&str, &str, &str),
) {
    let Some(linked) = stack.services.get(target) else {
        let hint = meant(reader, target, stack.services.keys());
        reader.error(field, format!("there is no service {target:?} to link to{hint}"));
        return;
    };
    let own = stack.services.get(name).map(joined).unwrap_or_default();
    let shared: BTreeSet<String> = joined(linked).intersection(&own).cloned().collect();
    if shared.is_empty() {
        let message = format!("not carried out: {name} and {target} have no network in common");
        reader.warn(field, message);
        return;
    }
    if alias == target {
        return;
    }
    if names.is_taken(&shared, (target, alias)) {
        let message = format!("{alias:?} is the name of another service in the network that both join");
        reader.error(field, message);
        return;
    }
    if let Some(linked) = stack.services.get_mut(target) {
        names.add_alias((target, linked), &shared, alias);
    }
}

/// The networks that a service joins, by their names in the file.
fn joined(spec: &ServiceSpec) -> BTreeSet<String> {
    match spec.task.container.network {
        NetworkMode::Networks => {
            let networks = spec.task.networks.iter();
            networks.map(|place| place.network.clone()).collect()
        }
        NetworkMode::Host | NetworkMode::None | NetworkMode::Service => BTreeSet::new(),
    }
}
