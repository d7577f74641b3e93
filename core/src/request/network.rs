//! Creating and removing networks.
//!
//! A network gets its ranges when it is made and keeps them. One that is removed goes at once if nobody holds an
//! address of it; otherwise its name is free at once, and the planner deletes it when the last address has rested.

mod ranges;
mod settings;

use super::{
    Response,
    formats::ENCRYPTED_NETWORKS,
    stack,
    transaction::{Planned, Transaction},
};
use crate::{
    allocator,
    model::{
        DesiredState, ENCRYPTED, Labels, Meta, Network, NetworkDriver, NetworkId, NetworkSpec, NetworkStatus,
        StackId, WIRE_OPTIONS,
    },
    refusal::{Refusal, RefusalCode},
    resolve,
    store::{Holder, ObjectKey, StoreView},
    validate,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// How many users of a network are named.
const NAMED: usize = 3;

pub(super) fn create(tx: &mut Transaction<'_>, spec: &NetworkSpec) -> Planned<Response> {
    let spec = &settings::completed(&tx.view, spec)?;
    if let Some(refusal) = Refusal::of_faults(validate::network(spec)) {
        return Err(refusal);
    }
    if spec.ingress {
        return replace_ingress(tx, spec);
    }
    if let Some(network) = settings::joined(&tx.view, spec)? {
        let id = network.id.clone();
        tx.put(network);
        let warnings = Vec::new();
        return Ok(Response::Network { id, warnings });
    }
    let stack = stack::of_part(tx, &spec.name, &spec.labels);
    let id = created(tx, spec.clone(), stack.as_ref().map(|stack| &stack.id))?;
    let warnings = warnings(spec);
    Ok(Response::Network { id, warnings })
}

/// Replaces `ingress` in one step, so that the cluster is never without it.
fn replace_ingress(tx: &mut Transaction<'_>, spec: &NetworkSpec) -> Planned<Response> {
    if let Some(old) = tx.view.network_by_name(&spec.name).cloned() {
        let mut users: BTreeSet<String> = users(&tx.view, &old).into_iter().collect();
        // Services of other networks have an address in it for their published ports.
        let holders = tx.view.holders(&old.id).filter_map(|(_, holder)| match holder {
            Holder::Service(service) => tx.view.service(service),
            Holder::Task(task) => tx.view.service(&tx.view.task(task)?.service),
        });
        users.extend(holders.map(|service| format!("service {:?}", service.spec.name)));
        if !users.is_empty() {
            let message = format!(
                "network {:?} is used by {}",
                spec.name,
                listed(&Vec::from_iter(users))
            );
            return Err(Refusal::new(RefusalCode::InUse, message).with_hint(
                "first remove the services and containers that publish ports or name no network",
            ));
        }
        removed(tx, &old);
    }
    // Decided here: otherwise it would inherit the choice of a predecessor with the same subnet.
    let id = created(tx, encrypted_by_default(spec.clone(), tx.version), None)?;
    let warnings = warnings(spec);
    Ok(Response::Network { id, warnings })
}

pub(super) fn remove(tx: &mut Transaction<'_>, reference: &str) -> Planned<Response> {
    let network = resolve::network(tx.base(), reference)?;
    let name = &network.spec.name;
    if network.spec.ingress {
        return Err(Refusal::new(
            RefusalCode::InUse,
            format!("network {name:?} cannot be removed: it is what services without a network have"),
        )
        .with_hint("`shoal network create --ingress ingress` replaces it"));
    }
    let mut users = users(&tx.view, network);
    if users.is_empty() {
        users.extend(former_users(&tx.view, network));
    }
    if !users.is_empty() {
        return Err(Refusal::new(
            RefusalCode::InUse,
            format!("network {name:?} is used by {}", listed(&users)),
        )
        .with_hint("remove these first, or update them to use another network"));
    }
    removed(tx, network);
    Ok(Response::Network {
        id: network.id.clone(),
        warnings: Vec::new(),
    })
}

/// A new network with its ranges. The spec has been checked.
pub(super) fn created(
    tx: &mut Transaction<'_>,
    spec: NetworkSpec,
    stack: Option<&StackId>,
) -> Planned<NetworkId> {
    if tx.view.network_by_name(&spec.name).is_some() {
        return Err(Refusal::new(
            RefusalCode::Conflict,
            format!("there is already a network {:?}", spec.name),
        )
        .with_field("name")
        .with_hint("choose another name"));
    }
    let network = match came_back(&tx.view, &spec) {
        Some(going) => Network {
            spec: with_encryption_of(&going.spec, spec),
            stack: stack.cloned(),
            status: NetworkStatus {
                removed: false,
                ..going.status.clone()
            },
            ..Network::clone(going)
        },
        None => {
            let spec = encrypted_by_default(spec, tx.version);
            let status = match spec.config_only {
                true => NetworkStatus::default(),
                false => ranges::ranges(tx, &spec)?,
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
    check_room(&network)?;
    let id = network.id.clone();
    tx.put(network);
    Ok(id)
}

/// The spec of a new network as it is stored: encrypted, unless the user says otherwise. While a manager is older, the network
/// is a plain one: such a manager would have its packets sent in plain all the same.
fn encrypted_by_default(mut spec: NetworkSpec, version: u32) -> NetworkSpec {
    let spans_nodes = match spec.driver {
        // Connections to published ports cross nodes in a bridge network too.
        NetworkDriver::Overlay | NetworkDriver::Bridge => !spec.config_only,
        NetworkDriver::Macvlan | NetworkDriver::Ipvlan => false,
    };
    if spans_nodes && version >= ENCRYPTED_NETWORKS {
        let choice = spec.options.entry(ENCRYPTED.to_owned());
        choice.or_insert_with(|| "true".to_owned());
    }
    spec
}

/// Keeps what a network is, encrypted or not, where the user does not choose. Networks without the option were made before
/// encryption was the default; they are plain.
fn with_encryption_of(current: &NetworkSpec, mut asked: NetworkSpec) -> NetworkSpec {
    if let Some(choice) = current.options.get(ENCRYPTED) {
        let asked = asked.options.entry(ENCRYPTED.to_owned());
        asked.or_insert_with(|| choice.clone());
    }
    asked
}

/// Refuses a network that would have no address for anybody.
pub(super) fn check_room(network: &Network) -> Planned<()> {
    if network.spec.config_only || !allocator::for_anybody(network).is_empty() {
        return Ok(());
    }
    let message = format!(
        "network {:?} would have no address to give: a container has one of each family at the same place of both subnets",
        network.spec.name
    );
    Err(Refusal::new(RefusalCode::Invalid, message)
        .with_field("ip_ranges")
        .with_hint("ask for larger ranges, or for ranges of one family only"))
}

/// The network of that name that is on its way out and had the subnets that are asked for again: what was removed a
/// moment ago and is deployed anew is the same network, with the last tasks of its old services still in it.
fn came_back<'a>(view: &'a StoreView, spec: &NetworkSpec) -> Option<&'a Arc<Network>> {
    if spec.subnets.is_empty() {
        return None;
    }
    let mut going = view.networks().filter(|network| network.status.removed);
    let same = |current: &NetworkSpec| fixed(current) == fixed(&with_encryption_of(current, spec.clone()));
    going.find(|network| network.spec.name == spec.name && same(&network.spec))
}

/// What of a network's spec cannot change while it is there.
pub(super) fn fixed(spec: &NetworkSpec) -> NetworkSpec {
    // Users have several words for it.
    let mut options = spec.options.clone();
    options.insert(ENCRYPTED.to_owned(), spec.is_encrypted().to_string());
    NetworkSpec {
        options,
        labels: Labels::default(),
        attachable: false,
        ipv6_names: None,
        ip_ranges: Vec::new(),
        gateways: Vec::new(),
        aux_addresses: BTreeMap::new(),
        ..spec.clone()
    }
}

/// The spec of a stack's network after another deploy. One that was made before there was a choice of `ipv6_names` goes on
/// answering with IPv6 addresses, and a client that does not know of the choice changes nothing about it. One that is plain
/// or encrypted stays so unless the file says otherwise.
pub(super) fn redeployed(current: &NetworkSpec, asked: &NetworkSpec) -> NetworkSpec {
    let ipv6_names = match (current.ipv6_names, asked.ipv6_names) {
        (None, Some(false)) | (_, None) => current.ipv6_names,
        (_, asked) => asked,
    };
    NetworkSpec {
        ipv6_names,
        ..with_encryption_of(current, asked.clone())
    }
}

/// Removes a network that no service uses in the transaction's view.
pub(super) fn removed(tx: &mut Transaction<'_>, network: &Network) {
    let held = tx.view.holders(&network.id).next().is_some();
    if held || tx.numbers.resting_until(network, tx.now).is_some() {
        let mut going = network.clone();
        going.status.removed = true;
        going.stack = None;
        tx.put(going);
    } else {
        tx.delete(ObjectKey::Network(network.id.clone()));
    }
}

/// The services that use a network and stay.
pub(super) fn users(view: &StoreView, network: &Network) -> Vec<String> {
    let services = view.services_of_network(&network.id);
    services
        .filter(|service| service.removal.is_none())
        .map(|service| format!("service {:?}", service.spec.name))
        .collect()
}

/// Services that have left the network and whose older tasks still run in it, until they are replaced.
fn former_users(view: &StoreView, network: &Network) -> BTreeSet<String> {
    let tasks = view.holders(&network.id).filter_map(|(_, holder)| match holder {
        Holder::Service(_) => None,
        Holder::Task(task) => view.task(task),
    });
    tasks
        .filter(|task| task.desired <= DesiredState::Running)
        .filter_map(|task| view.service(&task.service))
        .map(|service| format!("older tasks of service {:?}", service.spec.name))
        .collect()
}

/// The first few, and that there are more.
pub(super) fn listed(users: &[String]) -> String {
    let named = users.iter().take(NAMED).cloned().collect::<Vec<_>>().join(", ");
    let more = users.len().saturating_sub(NAMED);
    if more == 0 {
        named
    } else {
        format!("{named} and {more} more")
    }
}

pub(super) fn warnings(spec: &NetworkSpec) -> Vec<String> {
    let mut warnings = Vec::new();
    let kept = spec.options.keys().map(String::as_str);
    let on_wire = spec.config_only || spec.driver.is_on_wire();
    let is_done = |name: &str| match on_wire {
        true => WIRE_OPTIONS.contains(&name),
        false => name == ENCRYPTED,
    };
    let names: Vec<&str> = kept.filter(|name| !is_done(name)).collect();
    if !names.is_empty() {
        warnings.push(format!(
            "options that are kept and have no effect: {}",
            names.join(", ")
        ));
    }
    match spec.driver {
        NetworkDriver::Overlay | NetworkDriver::Macvlan | NetworkDriver::Ipvlan => {}
        NetworkDriver::Bridge => {
            warnings.push("a bridge network joins the tasks of one node only".to_owned());
        }
    }
    warnings
}
