//! `--network` and its like: which networks a service joins, and under which further names.
//!
//! `host` and `none` are no networks but the container's network mode: they stand alone. So does `bridge`, Docker's name for
//! the network of containers that name none.

use shoal_core::model::{Addresses, NetworkMode, NetworkUse, ServiceSpec, TaskSpec};
use std::str::FromStr;

/// Docker's name for the default network. `default` is not another one: for a stack's service it is the stack's network.
const BRIDGE: &str = "bridge";

/// One value of `--network`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NetworkArg {
    /// The network of a service that names none.
    Default,
    Mode(NetworkMode),
    Join(NetworkUse),
    /// That of a container of this service.
    Share(String),
}

/// The service in `container:SERVICE`, Docker's words, or `service:SERVICE`, those of compose files.
pub(super) fn other_service(text: &str) -> Option<String> {
    let name = text
        .strip_prefix("container:")
        .or(text.strip_prefix("service:"))?;
    (!name.is_empty()).then(|| name.to_owned())
}

/// `NAME`, `bridge`, `host`, `none`, `container:SERVICE`, or `name=NAME,alias=ALIAS,…`.
pub(crate) fn network(text: &str) -> Result<NetworkArg, String> {
    if let Some(service) = other_service(text) {
        return Ok(NetworkArg::Share(service));
    }
    let mut wanted = NetworkUse::default();
    if text.contains('=') {
        for part in text.split(',') {
            match part.split_once('=') {
                Some(("name", name)) => name.clone_into(&mut wanted.network),
                Some(("alias", alias)) if !alias.is_empty() => wanted.aliases.push(alias.to_owned()),
                Some(("ip", address)) => wanted.addresses.v4 = Some(parsed(address, "an IPv4 address")?),
                Some(("ip6", address)) => wanted.addresses.v6 = Some(parsed(address, "an IPv6 address")?),
                Some(("mac-address", address)) => {
                    wanted.mac_address = Some(parsed(address, "a hardware address")?);
                }
                Some(("driver-opt", _)) => {
                    return Err("there are no driver options for a service's place in a network".to_owned());
                }
                _ => {
                    return Err(format!(
                        "expected name=, alias=, ip=, ip6= or mac-address=, found {part:?}"
                    ));
                }
            }
        }
    } else {
        text.clone_into(&mut wanted.network);
    }
    if wanted.network.is_empty() {
        return Err(format!("expected a network's name, host or none, found {text:?}"));
    }
    let predefined = match mode_named(&wanted.network) {
        Some(mode) => NetworkArg::Mode(mode),
        None if wanted.network == BRIDGE => NetworkArg::Default,
        None => return Ok(NetworkArg::Join(wanted)),
    };
    if !wanted.aliases.is_empty() {
        return Err(format!("{} has no names, so no aliases", wanted.network));
    }
    if wanted.addresses != Addresses::default() || wanted.mac_address.is_some() {
        return Err(format!("{} gives no addresses to choose", wanted.network));
    }
    Ok(predefined)
}

fn is_in_default(task: &TaskSpec) -> bool {
    task.container.network == NetworkMode::Networks && task.networks.is_empty()
}

fn parsed<T: FromStr>(text: &str, expected: &str) -> Result<T, String> {
    text.parse()
        .map_err(|_not_one| format!("expected {expected}, found {text:?}"))
}

fn mode_named(name: &str) -> Option<NetworkMode> {
    match name {
        "host" => Some(NetworkMode::Host),
        "none" => Some(NetworkMode::None),
        _ => None,
    }
}

pub(crate) fn mode_name(mode: NetworkMode) -> Option<&'static str> {
    match mode {
        NetworkMode::Networks | NetworkMode::Service => None,
        NetworkMode::Host => Some("host"),
        NetworkMode::None => Some("none"),
    }
}

/// Takes networks away and adds others; one that is there already gets the new aliases.
pub(crate) fn change(
    spec: &mut ServiceSpec,
    removed: &[String],
    added: Vec<NetworkArg>,
) -> Result<(), String> {
    let has = joined_text(spec);
    let task = &mut spec.task;
    let was_in_default = is_in_default(task);
    for name in removed {
        let before = task.networks.len();
        task.networks.retain(|place| place.network != *name);
        let shared = other_service(name).filter(|_| task.container.network == NetworkMode::Service);
        if mode_named(name) == Some(task.container.network)
            || shared.is_some() && shared == task.container.network_service
        {
            task.container.network = NetworkMode::Networks;
            task.container.network_service = None;
        } else if task.networks.len() == before && !(was_in_default && name == BRIDGE) {
            return Err(format!(
                "--network-rm: the service does not join {name}; it joins {has}"
            ));
        }
    }
    let wants_default = added.contains(&NetworkArg::Default);
    let names = task.networks.iter().map(|place| place.network.clone());
    let mut places: std::collections::BTreeMap<String, usize> = names.zip(0..).collect();
    for wanted in added {
        let joins = task.container.network == NetworkMode::Networks;
        match (wanted, (joins, task.networks.first())) {
            (NetworkArg::Default, _) => {}
            (NetworkArg::Mode(mode), (true, None)) => task.container.network = mode,
            (NetworkArg::Mode(mode), _) if mode == task.container.network => {}
            (NetworkArg::Share(service), (true, None)) => {
                task.container.network = NetworkMode::Service;
                task.container.network_service = Some(service);
            }
            (NetworkArg::Share(service), _) if task.container.network_service == Some(service.clone()) => {}
            (NetworkArg::Join(place), (true, _)) => {
                let at = *places.entry(place.network.clone()).or_insert(task.networks.len());
                match task.networks.get_mut(at) {
                    Some(old) => *old = place,
                    None => task.networks.push(place),
                }
            }
            (NetworkArg::Mode(_) | NetworkArg::Share(_), _) | (NetworkArg::Join(_), (false, _)) => {
                return Err(
                    "host, none and another service's network stand alone: a service joins networks, or has one of them"
                        .to_owned(),
                );
            }
        }
    }
    if wants_default && !is_in_default(task) {
        return Err(format!(
            "bridge is the default network, for services that join no other, and this one joins {}; leave out one of them",
            joined_text(spec)
        ));
    }
    Ok(())
}

/// What a service joins, in words.
pub(crate) fn joined_text(spec: &ServiceSpec) -> String {
    if let Some(other) = &spec.task.container.network_service {
        return format!("service:{other}");
    }
    if let Some(mode) = mode_name(spec.task.container.network) {
        return mode.to_owned();
    }
    let names: Vec<&str> = spec
        .task
        .networks
        .iter()
        .map(|place| place.network.as_str())
        .collect();
    match names.as_slice() {
        [] => shoal_core::model::INGRESS.to_owned(),
        names => names.join(", "),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_services_network_is_taken_and_given_back() {
        let mut spec = ServiceSpec::default();
        let share = || vec![network("container:web").unwrap()];
        change(&mut spec, &[], share()).unwrap();
        change(&mut spec, &[], share()).unwrap();
        assert_eq!(joined_text(&spec), "service:web");
        let error = change(&mut spec, &["container:db".to_owned()], Vec::new()).unwrap_err();
        assert!(error.contains("it joins service:web"), "{error}");
        let front = vec![network("front").unwrap()];
        change(&mut spec, &["service:web".to_owned()], front).unwrap();
        assert_eq!(
            (joined_text(&spec), spec.task.container.network_service),
            ("front".to_owned(), None)
        );
    }

    #[test]
    fn values_of_the_flag() {
        let place = |name: &str, aliases: &[&str]| {
            NetworkArg::Join(NetworkUse {
                network: name.to_owned(),
                aliases: aliases.iter().map(|alias| (*alias).to_owned()).collect(),
                ..NetworkUse::default()
            })
        };
        for (text, expect) in [
            ("front", Ok(place("front", &[]))),
            ("host", Ok(NetworkArg::Mode(NetworkMode::Host))),
            ("name=none", Ok(NetworkArg::Mode(NetworkMode::None))),
            ("name=front,alias=a,alias=b", Ok(place("front", &["a", "b"]))),
            ("alias=a,name=front", Ok(place("front", &["a"]))),
            ("", Err("expected a network's name")),
            ("alias=a", Err("expected a network's name")),
            ("name=host,alias=a", Err("no aliases")),
            (
                "name=x,ip=10.0.0.1,ip6=fd00::1",
                Ok(NetworkArg::Join(NetworkUse {
                    network: "x".to_owned(),
                    addresses: Addresses {
                        v4: Some([10, 0, 0, 1].into()),
                        v6: Some([0xfd00, 0, 0, 0, 0, 0, 0, 1].into()),
                    },
                    ..NetworkUse::default()
                })),
            ),
            ("name=x,ip=fd00::1", Err("expected an IPv4 address")),
            ("name=host,ip=10.0.0.1", Err("no addresses")),
            ("name=x,mac=1", Err("expected name=, alias=")),
            (
                "name=x,mac-address=02:42:ac:11:00:02",
                Ok(NetworkArg::Join(NetworkUse {
                    network: "x".to_owned(),
                    mac_address: "02:42:ac:11:00:02".parse().ok(),
                    ..NetworkUse::default()
                })),
            ),
            ("name=x,mac-address=1", Err("expected a hardware address")),
            ("container:web", Ok(NetworkArg::Share("web".to_owned()))),
            ("service:web", Ok(NetworkArg::Share("web".to_owned()))),
            ("name=x,driver-opt=a=b", Err("no driver options")),
        ] {
            match (network(text), expect) {
                (Ok(found), Ok(expected)) => assert_eq!(found, expected, "{text}"),
                (Err(error), Err(expected)) => assert!(error.contains(expected), "{text}: {error}"),
                (found, _) => panic!("{text}: {found:?}"),
            }
        }
    }
}
