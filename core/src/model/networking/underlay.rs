//! Options of underlay networks (macvlan and ipvlan), whose members attach directly to a host interface.
//!
//! Parsed from Docker's driver options, both by network validation and by the worker that creates the
//! interfaces.

use crate::model::NetworkDriver;
use std::collections::BTreeMap;

/// The kernel's maximum length of an interface name.
const MAX_INTERFACE_NAME_LEN: usize = 15;

/// The parent interface on the host, and the kind of container interfaces created on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnderlayConfig {
    /// The parent interface. `eth0.10` is VLAN 10 of `eth0`.
    pub parent: String,
    pub kind: UnderlayKind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnderlayKind {
    /// Each container has its own MAC address.
    Macvlan(MacvlanMode),
    /// Containers share the parent's MAC address.
    Ipvlan(IpvlanMode, IpvlanFlag),
}

/// Whether and how containers on the same host reach each other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum MacvlanMode {
    #[default]
    Bridge,
    Private,
    Vepa,
    Passthru,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum IpvlanMode {
    #[default]
    L2,
    L3,
    L3s,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum IpvlanFlag {
    #[default]
    Bridge,
    Private,
    Vepa,
}

/// An invalid driver option.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{option}: {message}")]
pub struct UnderlayError {
    pub option: &'static str,
    pub message: String,
}

/// The options that the macvlan and ipvlan drivers accept.
pub const UNDERLAY_OPTIONS: [&str; 4] = ["parent", "macvlan_mode", "ipvlan_mode", "ipvlan_flag"];

impl UnderlayConfig {
    /// Parses a network's driver options. Returns `None` for the overlay and bridge drivers.
    pub fn from_options(
        driver: NetworkDriver,
        options: &BTreeMap<String, String>,
    ) -> Result<Option<Self>, UnderlayError> {
        let kind = match driver {
            NetworkDriver::Overlay | NetworkDriver::Bridge => return Ok(None),
            NetworkDriver::Macvlan => UnderlayKind::Macvlan(parse_choice(
                options,
                "macvlan_mode",
                &[
                    ("bridge", MacvlanMode::Bridge),
                    ("private", MacvlanMode::Private),
                    ("vepa", MacvlanMode::Vepa),
                    ("passthru", MacvlanMode::Passthru),
                ],
            )?),
            NetworkDriver::Ipvlan => UnderlayKind::Ipvlan(
                parse_choice(
                    options,
                    "ipvlan_mode",
                    &[
                        ("l2", IpvlanMode::L2),
                        ("l3", IpvlanMode::L3),
                        ("l3s", IpvlanMode::L3s),
                    ],
                )?,
                parse_choice(
                    options,
                    "ipvlan_flag",
                    &[
                        ("bridge", IpvlanFlag::Bridge),
                        ("private", IpvlanFlag::Private),
                        ("vepa", IpvlanFlag::Vepa),
                    ],
                )?,
            ),
        };
        let parent = options.get("parent").map_or("", String::as_str);
        let is_plain = |c: char| !c.is_whitespace() && !c.is_control() && c != '/';
        if parent.is_empty() || parent.len() > MAX_INTERFACE_NAME_LEN || !parent.chars().all(is_plain) {
            return Err(UnderlayError {
                option: "parent",
                message: format!("expected a link of the nodes such as eth0 or eth0.10, found {parent:.64?}"),
            });
        }
        Ok(Some(Self {
            parent: parent.to_owned(),
            kind,
        }))
    }
}

fn parse_choice<T: Copy + Default>(
    options: &BTreeMap<String, String>,
    option: &'static str,
    choices: &[(&str, T)],
) -> Result<T, UnderlayError> {
    let Some(text) = options.get(option).filter(|text| !text.is_empty()) else {
        return Ok(T::default());
    };
    let found = choices.iter().find(|(name, _)| name == text);
    found.map(|(_, value)| *value).ok_or_else(|| {
        let known: Vec<&str> = choices.iter().map(|(name, _)| *name).collect();
        UnderlayError {
            option,
            message: format!("expected {}, found {text:.64?}", known.join(", ")),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_docker_options() {
        let read = |driver, options: &[(&str, &str)]| {
            let pairs = options
                .iter()
                .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
            UnderlayConfig::from_options(driver, &pairs.collect())
        };
        let kind = |driver, options: &[(&str, &str)]| {
            let options = [&[("parent", "eth0.10")], options].concat();
            read(driver, &options).unwrap().unwrap().kind
        };
        assert_eq!(
            kind(NetworkDriver::Macvlan, &[]),
            UnderlayKind::Macvlan(MacvlanMode::Bridge)
        );
        assert_eq!(
            kind(NetworkDriver::Macvlan, &[("macvlan_mode", "vepa")]),
            UnderlayKind::Macvlan(MacvlanMode::Vepa)
        );
        assert_eq!(
            kind(
                NetworkDriver::Ipvlan,
                &[("ipvlan_mode", "l3"), ("ipvlan_flag", "private")]
            ),
            UnderlayKind::Ipvlan(IpvlanMode::L3, IpvlanFlag::Private)
        );
        assert_eq!(read(NetworkDriver::Overlay, &[]), Ok(None));
        for (options, expect) in [
            (&[][..], "parent: expected a link of the nodes"),
            (&[("parent", "a/b")], "parent: expected a link"),
            (
                &[("parent", "a-link-with-a-long-name")],
                "parent: expected a link",
            ),
            (
                &[("parent", "eth0"), ("macvlan_mode", "l2")],
                "macvlan_mode: expected bridge, private",
            ),
        ] {
            let error = read(NetworkDriver::Macvlan, options).unwrap_err();
            assert!(error.to_string().starts_with(expect), "{error}");
        }
    }
}
