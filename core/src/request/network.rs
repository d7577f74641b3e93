//! Creates and removes networks.
//!
//! A removed network is deleted at once if it has no addresses in use. Otherwise its name is freed at once,
//! and the planner deletes it after the last quarantine ends.

mod options;
mod owner;
mod ranges;
mod settings;

pub(super) use options::warnings;
pub(super) use owner::remove_all_on_node;

use super::{
    Response, container, stack,
    transaction::{PlanResult, Transaction},
};
use crate::{
    model::{
        DesiredState, ENCRYPTED, Labels, MTU_OPTION, Meta, Network, NetworkDriver, NetworkId, NetworkSpec,
        NetworkStatus, StackId,
    },
    plan::{allocator, orchestrator::standalone::is_up},
    request::{
        rejection::{Rejection, RejectionCode},
        validate,
    },
    store::{AddressHolder, ObjectKey, StoreView, resolve},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Maximum number of services that a "network is used by" message lists by name.
const MAX_LISTED_USERS: usize = 3;

pub(super) fn create(tx: &mut Transaction<'_>, spec: &NetworkSpec) -> PlanResult<Response> {
    owner::check_exists(tx, spec)?;
    let spec = &settings::resolve_spec(&tx.view, spec)?;
    if let Some(rejection) = Rejection::from_field_errors(validate::network(spec)) {
        return Err(rejection);
    }
    options::reject_unsupported(spec)?;
    if spec.ingress {
        return replace_ingress(tx, spec);
    }
    if let Some(network) = settings::merge_node_options(&tx.view, spec)? {
        let id = network.id.clone();
        tx.put(network);
        let warnings = Vec::new();
        return Ok(Response::Network { id, warnings });
    }
    let stack = match spec.node {
        Some(_) => None,
        None => stack::from_label(tx, &spec.name, &spec.labels),
    };
    let id = insert(tx, spec.clone(), stack.as_ref().map(|stack| &stack.id))?;
    let warnings = warnings(spec);
    Ok(Response::Network { id, warnings })
}

/// Replaces `ingress` in one step, so that the cluster is never without it.
fn replace_ingress(tx: &mut Transaction<'_>, spec: &NetworkSpec) -> PlanResult<Response> {
    if let Some(old) = tx.view.network_by_name(&spec.name).cloned() {
        let mut users: BTreeSet<String> = users(&tx.view, &old).into_iter().collect();
        // Services on other networks also have an address in `ingress` if they publish ports.
        let holders = tx.view.holders(&old.id).filter_map(|(_, holder)| match holder {
            AddressHolder::Service(service) => tx.view.service(service),
            AddressHolder::Task(task) => tx.view.service(&tx.view.task(task)?.service),
        });
        users.extend(holders.map(|service| format!("service {:?}", service.spec.name)));
        if !users.is_empty() {
            let message = format!(
                "network {:?} is used by {}",
                spec.name,
                format_users(&Vec::from_iter(users))
            );
            return Err(Rejection::new(RejectionCode::InUse, message).with_hint(
                "first remove the services and containers that publish ports or name no network",
            ));
        }
        delete(tx, &old);
    }
    // Set the encryption option explicitly. Otherwise `insert` could revive the old `ingress`, if it has the
    // same subnet, and keep its encryption setting.
    let id = insert(tx, encrypted_by_default(spec.clone()), None)?;
    let warnings = warnings(spec);
    Ok(Response::Network { id, warnings })
}

pub(super) fn remove(tx: &mut Transaction<'_>, reference: &str) -> PlanResult<Response> {
    let network = resolve::network(tx.base(), reference)?;
    let name = &network.spec.name;
    if network.spec.ingress {
        return Err(Rejection::new(
            RejectionCode::InUse,
            format!("network {name:?} cannot be removed: it is the default for services without a network"),
        )
        .with_hint("`shoal network create --ingress ingress` replaces it"));
    }
    let mut users = users(&tx.view, network);
    if users.is_empty() {
        users.extend(former_users(&tx.view, network));
    }
    if !users.is_empty() {
        return Err(Rejection::new(
            RejectionCode::InUse,
            format!("network {name:?} is used by {}", format_users(&users)),
        )
        .with_hint("remove these first, or update them to use another network"));
    }
    delete(tx, network);
    Ok(Response::Network {
        id: network.id.clone(),
        warnings: Vec::new(),
    })
}

/// Creates a network and allocates its subnets. The spec must be valid.
pub(super) fn insert(
    tx: &mut Transaction<'_>,
    spec: NetworkSpec,
    stack: Option<&StackId>,
) -> PlanResult<NetworkId> {
    let node = spec.node.as_ref();
    let on_node = node.and_then(|node| tx.view.network_of_node(node, &spec.name));
    if on_node.is_some() || tx.view.network_by_name(&spec.name).is_some() {
        return Err(Rejection::new(
            RejectionCode::Conflict,
            format!("there is already a network {:?}", spec.name),
        )
        .with_field("name")
        .with_hint("choose another name"));
    }
    let network = match find_revivable(&tx.view, &spec) {
        Some(existing) => Network {
            spec: with_encryption_of(&existing.spec, spec),
            stack: stack.cloned(),
            status: NetworkStatus {
                removed: false,
                ..existing.status.clone()
            },
            ..Network::clone(existing)
        },
        None => {
            let spec = encrypted_by_default(spec);
            let status = if spec.config_only {
                NetworkStatus::default()
            } else {
                ranges::allocate(tx, &spec)?
            };
            Network {
                id: NetworkId::mint(tx.ids),
                meta: Meta::default(),
                spec,
                stack: stack.cloned(),
                status,
            }
        }
    };
    check_has_addresses(&network)?;
    let id = network.id.clone();
    tx.put(network);
    Ok(id)
}

/// Enables encryption on networks whose traffic crosses nodes, unless the user set the option.
fn encrypted_by_default(mut spec: NetworkSpec) -> NetworkSpec {
    let spans_nodes = match spec.driver {
        // Connections to published ports cross nodes in a bridge network too.
        NetworkDriver::Overlay | NetworkDriver::Bridge => !spec.config_only && spec.node.is_none(),
        NetworkDriver::Macvlan | NetworkDriver::Ipvlan => false,
    };
    if spans_nodes {
        let choice = spec.options.entry(ENCRYPTED.to_owned());
        choice.or_insert_with(|| "true".to_owned());
    }
    spec
}

/// Keeps the current encryption setting unless the user set one. Networks without the option predate the
/// encrypted default and are unencrypted.
fn with_encryption_of(current: &NetworkSpec, mut requested: NetworkSpec) -> NetworkSpec {
    if let Some(choice) = current.options.get(ENCRYPTED) {
        let requested = requested.options.entry(ENCRYPTED.to_owned());
        requested.or_insert_with(|| choice.clone());
    }
    requested
}

/// Rejects a network with no dynamically allocatable address.
pub(super) fn check_has_addresses(network: &Network) -> PlanResult<()> {
    if network.spec.config_only || !allocator::dynamic_ranges(network).is_empty() {
        return Ok(());
    }
    let message = format!(
        "network {:?} would have no address to give: a container needs an address at the same offset \
         in the IPv4 and IPv6 subnets",
        network.spec.name
    );
    Err(Rejection::new(RejectionCode::Invalid, message)
        .with_field("ip_ranges")
        .with_hint("use larger ranges, or ranges of one family only"))
}

/// Returns a network pending deletion that has the same name and settings as `spec`. A redeploy just after a
/// removal reuses that network, even though tasks of the removed services may still be attached to it.
fn find_revivable<'a>(view: &'a StoreView, spec: &NetworkSpec) -> Option<&'a Arc<Network>> {
    if spec.subnets.is_empty() {
        return None;
    }
    let mut pending = view.networks().filter(|network| network.status.removed);
    let same = |current: &NetworkSpec| {
        immutable_part(current) == immutable_part(&with_encryption_of(current, spec.clone()))
    };
    // A node's own network is revived only while tasks still hold its subnet. Otherwise it gets a new id.
    let is_needed = |network: &Network| spec.node.is_none() || view.holders(&network.id).next().is_some();
    pending.find(|network| network.spec.name == spec.name && same(&network.spec) && is_needed(network))
}

/// Returns the immutable part of a network spec, for comparisons.
pub(super) fn immutable_part(spec: &NetworkSpec) -> NetworkSpec {
    // The `encrypted` option has several spellings, so normalize it.
    let mut options = spec.options.clone();
    options.insert(ENCRYPTED.to_owned(), spec.is_encrypted().to_string());
    // Nodes apply a new MTU to running containers.
    options.remove(MTU_OPTION);
    NetworkSpec {
        options,
        labels: Labels::default(),
        attachable: false,
        ipv6_names: None,
        ip_ranges: Vec::new(),
        gateways: Vec::new(),
        aux_addresses: BTreeMap::new(),
        host_gateways: false,
        created_with: String::new(),
        ..spec.clone()
    }
}

/// Returns the spec that a stack's existing network gets in a redeploy. A network that predates `ipv6_names`
/// keeps resolving names to IPv6 addresses, and a client that omits `ipv6_names` does not change it. The
/// encryption setting is kept unless the compose file sets it.
pub(super) fn redeployed(current: &NetworkSpec, requested: &NetworkSpec) -> NetworkSpec {
    let ipv6_names = match (current.ipv6_names, requested.ipv6_names) {
        (None, Some(false)) | (_, None) => current.ipv6_names,
        (_, requested) => requested,
    };
    NetworkSpec {
        ipv6_names,
        host_gateways: current.host_gateways,
        ..with_encryption_of(current, requested.clone())
    }
}

/// Deletes a network, or only marks it as removed while any of its addresses is in use or quarantined. The
/// caller must have checked that it has no `users`.
pub(super) fn delete(tx: &mut Transaction<'_>, network: &Network) {
    container::networks::detach_stopped(tx, network);
    let held = tx.view.holders(&network.id).next().is_some();
    if held || tx.allocator.quarantined_until(network, tx.now).is_some() {
        let mut next = network.clone();
        next.status.removed = true;
        next.stack = None;
        tx.put(next);
    } else {
        tx.delete(ObjectKey::Network(network.id.clone()));
    }
}

/// Describes the services that use a network and are not being removed. As in Docker, a stopped container
/// does not count.
pub(super) fn users(view: &StoreView, network: &Network) -> Vec<String> {
    let services = view.services_of_network(&network.id);
    services
        .filter(|service| service.removal.is_none())
        .filter_map(|service| match service.spec.own {
            None => Some(format!("service {:?}", service.spec.name)),
            Some(_) => is_up(view, service).then(|| format!("container {:?}", service.spec.name)),
        })
        .collect()
}

/// Describes the services that have left the network but still have old tasks in it.
fn former_users(view: &StoreView, network: &Network) -> BTreeSet<String> {
    let tasks = view.holders(&network.id).filter_map(|(_, holder)| match holder {
        AddressHolder::Service(_) => None,
        AddressHolder::Task(task) => view.task(task),
    });
    tasks
        .filter(|task| task.desired <= DesiredState::Running)
        .filter_map(|task| view.service(&task.service))
        .map(|service| format!("older tasks of service {:?}", service.spec.name))
        .collect()
}

/// Lists the first few users and the count of the rest.
pub(super) fn format_users(users: &[String]) -> String {
    let named = users
        .iter()
        .take(MAX_LISTED_USERS)
        .cloned()
        .collect::<Vec<_>>()
        .join(", ");
    let more = users.len().saturating_sub(MAX_LISTED_USERS);
    if more == 0 {
        named
    } else {
        format!("{named} and {more} more")
    }
}
