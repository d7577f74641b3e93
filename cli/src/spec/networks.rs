//! `--network`, `--network-add` and `--network-rm`: a service's networks and aliases.
//!
//! `host` and `none` are network modes and cannot be combined with networks. Neither can `bridge`, Docker's
//! name for the default network.

use shoal_core::model::{Addresses, NetworkMode, NetworkUse, ServiceSpec, TaskSpec};
use std::str::FromStr;

/// Docker's name for the default network. `default` is not an alias for it: in a stack it means the stack's
/// network.
const BRIDGE: &str = "bridge";

/// One value of `--network`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum NetworkArg {
    /// The default network.
    Default,
    Mode(NetworkMode),
    Join(NetworkUse),
    /// The network namespace of a container of this service.
    Share(String),
}

/// Returns the service in `container:SERVICE` (Docker) or `service:SERVICE` (Compose).
pub(super) fn parse_service_ref(text: &str) -> Option<String> {
    let name = text
        .strip_prefix("container:")
        .or(text.strip_prefix("service:"))?;
    (!name.is_empty()).then(|| name.to_owned())
}

/// Parses `NAME`, `bridge`, `host`, `none`, `container:SERVICE` or `name=NAME,alias=ALIAS,…`.
pub(crate) fn parse_network(text: &str) -> Result<NetworkArg, String> {
    if let Some(service) = parse_service_ref(text) {
        return Ok(NetworkArg::Share(service));
    }
    let mut requested = NetworkUse::default();
    if text.contains('=') {
        for part in text.split(',') {
            match part.split_once('=') {
                Some(("name", name)) => name.clone_into(&mut requested.network),
                Some(("alias", alias)) if !alias.is_empty() => requested.aliases.push(alias.to_owned()),
                Some(("ip", address)) => {
                    requested.addresses.v4 = Some(parse_address(address, "an IPv4 address")?);
                }
                Some(("ip6", address)) => {
                    requested.addresses.v6 = Some(parse_address(address, "an IPv6 address")?);
                }
                Some(("mac-address", address)) => {
                    requested.mac_address = Some(parse_address(address, "a MAC address")?);
                }
                Some(("driver-opt", _)) => {
                    return Err("there are no driver options for a service's network attachment".to_owned());
                }
                _ => {
                    return Err(format!(
                        "expected name=, alias=, ip=, ip6= or mac-address=, found {part:?}"
                    ));
                }
            }
        }
    } else {
        text.clone_into(&mut requested.network);
    }
    if requested.network.is_empty() {
        return Err(format!("expected a network's name, host or none, found {text:?}"));
    }
    let predefined = match parse_mode(&requested.network) {
        Some(mode) => NetworkArg::Mode(mode),
        None if requested.network == BRIDGE => NetworkArg::Default,
        None => return Ok(NetworkArg::Join(requested)),
    };
    if !requested.aliases.is_empty() {
        return Err(format!("the network {} supports no aliases", requested.network));
    }
    if requested.addresses != Addresses::default() || requested.mac_address.is_some() {
        return Err(format!(
            "the network {} has no addresses to choose",
            requested.network
        ));
    }
    Ok(predefined)
}

fn uses_default_network(task: &TaskSpec) -> bool {
    task.container.network == NetworkMode::Networks && task.networks.is_empty()
}

fn parse_address<T: FromStr>(text: &str, expected: &str) -> Result<T, String> {
    text.parse()
        .map_err(|_not_one| format!("expected {expected}, found {text:?}"))
}

fn parse_mode(name: &str) -> Option<NetworkMode> {
    match name {
        "host" => Some(NetworkMode::Host),
        "none" => Some(NetworkMode::None),
        _ => None,
    }
}

fn mode_name(mode: NetworkMode) -> Option<&'static str> {
    match mode {
        NetworkMode::Networks | NetworkMode::Service => None,
        NetworkMode::Host => Some("host"),
        NetworkMode::None => Some("none"),
    }
}

/// Removes and adds networks. Adding a network that is already attached replaces its aliases.
pub(crate) fn update_networks(
    spec: &mut ServiceSpec,
    removed: &[String],
    added: Vec<NetworkArg>,
) -> Result<(), String> {
    let current = describe_networks(spec);
    let task = &mut spec.task;
    let was_in_default = uses_default_network(task);
    for name in removed {
        let before = task.networks.len();
        task.networks.retain(|attachment| attachment.network != *name);
        let shared = if task.container.network == NetworkMode::Service {
            parse_service_ref(name)
        } else {
            None
        };
        if parse_mode(name) == Some(task.container.network)
            || shared.is_some() && shared == task.container.network_service
        {
            task.container.network = NetworkMode::Networks;
            task.container.network_service = None;
        } else if task.networks.len() == before && !(was_in_default && name == BRIDGE) {
            return Err(format!(
                "--network-rm: the service does not join {name}; it joins {current}"
            ));
        }
    }
    let wants_default = added.contains(&NetworkArg::Default);
    let names = task.networks.iter().map(|attachment| attachment.network.clone());
    let mut indexes: std::collections::BTreeMap<String, usize> = names.zip(0..).collect();
    for requested in added {
        let joins = task.container.network == NetworkMode::Networks;
        match (requested, (joins, task.networks.first())) {
            (NetworkArg::Default, _) => {}
            (NetworkArg::Mode(mode), (true, None)) => task.container.network = mode,
            (NetworkArg::Mode(mode), _) if mode == task.container.network => {}
            (NetworkArg::Share(service), (true, None)) => {
                task.container.network = NetworkMode::Service;
                task.container.network_service = Some(service);
            }
            (NetworkArg::Share(service), _) if task.container.network_service == Some(service.clone()) => {}
            (NetworkArg::Join(attachment), (true, _)) => {
                let index = *indexes
                    .entry(attachment.network.clone())
                    .or_insert(task.networks.len());
                match task.networks.get_mut(index) {
                    Some(old) => *old = attachment,
                    None => task.networks.push(attachment),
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
    if wants_default && !uses_default_network(task) {
        return Err(format!(
            "bridge is the default network, for services that join no other, and this one joins {}; leave out one of them",
            describe_networks(spec)
        ));
    }
    Ok(())
}

/// Returns the service's networks, for display.
pub(crate) fn describe_networks(spec: &ServiceSpec) -> String {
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
        .map(|attachment| attachment.network.as_str())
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
    fn shared_network_can_be_added_and_removed() {
        let mut spec = ServiceSpec::default();
        let share = || vec![parse_network("container:web").unwrap()];
        update_networks(&mut spec, &[], share()).unwrap();
        update_networks(&mut spec, &[], share()).unwrap();
        assert_eq!(describe_networks(&spec), "service:web");
        let error = update_networks(&mut spec, &["container:db".to_owned()], Vec::new()).unwrap_err();
        assert!(error.contains("it joins service:web"), "{error}");
        let front = vec![parse_network("front").unwrap()];
        update_networks(&mut spec, &["service:web".to_owned()], front).unwrap();
        assert_eq!(
            (describe_networks(&spec), spec.task.container.network_service),
            ("front".to_owned(), None)
        );
    }

    #[test]
    fn parses_network_flag() {
        let attachment = |name: &str, aliases: &[&str]| {
            NetworkArg::Join(NetworkUse {
                network: name.to_owned(),
                aliases: aliases.iter().map(|alias| (*alias).to_owned()).collect(),
                ..NetworkUse::default()
            })
        };
        for (text, expect) in [
            ("front", Ok(attachment("front", &[]))),
            ("host", Ok(NetworkArg::Mode(NetworkMode::Host))),
            ("name=none", Ok(NetworkArg::Mode(NetworkMode::None))),
            ("name=front,alias=a,alias=b", Ok(attachment("front", &["a", "b"]))),
            ("alias=a,name=front", Ok(attachment("front", &["a"]))),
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
            ("name=x,mac-address=1", Err("expected a MAC address")),
            ("container:web", Ok(NetworkArg::Share("web".to_owned()))),
            ("service:web", Ok(NetworkArg::Share("web".to_owned()))),
            ("name=x,driver-opt=a=b", Err("no driver options")),
        ] {
            match (parse_network(text), expect) {
                (Ok(found), Ok(expected)) => assert_eq!(found, expected, "{text}"),
                (Err(error), Err(expected)) => assert!(error.contains(expected), "{text}: {error}"),
                (found, _) => panic!("{text}: {found:?}"),
            }
        }
    }
}
