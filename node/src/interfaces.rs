//! Resolves addresses given as a network interface name, as Docker allows: `eth1`, `eth1:2377`.
//!
//! Used by `cluster init` and `cluster join`, and by `location` to detect that an interface's address has
//! changed.

use nix::ifaddrs::getifaddrs;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// This host's network interfaces and their addresses, excluding IPv6 link-local addresses.
#[derive(Debug)]
pub(crate) struct Interfaces(BTreeMap<String, Vec<IpAddr>>);

/// An invalid address in a flag.
#[derive(Debug, thiserror::Error)]
pub enum AddressError {
    #[error("cannot list the network interfaces: {0}")]
    List(nix::Error),
    #[error("interface {0} has no IP address: give it one, or name another interface")]
    NoAddress(String),
    #[error("interface {name} has several addresses ({addresses}): name one of them instead")]
    Ambiguous { name: String, addresses: String },
    #[error("expected {expected} or one of this machine's interfaces ({interfaces}), found {found:?}")]
    Unknown {
        expected: &'static str,
        interfaces: String,
        found: String,
    },
}

impl Interfaces {
    pub(crate) fn list() -> Result<Self, AddressError> {
        let mut all: BTreeMap<String, Vec<IpAddr>> = BTreeMap::new();
        for entry in getifaddrs().map_err(AddressError::List)? {
            let addresses = all.entry(entry.interface_name).or_default();
            let Some(address) = entry.address else { continue };
            let v6 = address.as_sockaddr_in6().map(|v6| v6.ip());
            addresses.extend(address.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip())));
            addresses.extend(v6.filter(|ip| !ip.is_unicast_link_local()).map(IpAddr::V6));
        }
        Ok(Self(all))
    }

    /// Parses `--advertise-addr`, replacing an interface name with its address. Other addresses pass
    /// unchecked, since they may belong to a NAT router.
    pub(crate) fn advertise(&self, text: &str) -> Result<String, AddressError> {
        let (host, port) = self.split(text);
        Ok(match (self.address_of(host)?, port) {
            (Some(ip), Some(port)) => SocketAddr::new(ip, port).to_string(),
            (Some(ip), None) => ip.to_string(),
            (None, _) => text.to_owned(),
        })
    }

    /// Parses `--listen-addr`. The host or the port may be omitted.
    pub(crate) fn listen(&self, text: &str, default_port: u16) -> Result<SocketAddr, AddressError> {
        let (host, port) = self.split(text);
        let ip = match host {
            "" => Some(Ipv4Addr::UNSPECIFIED.into()),
            _ => self.address_of(host)?.or(host.parse().ok()),
        };
        let ip = ip.ok_or_else(|| self.unknown("an address such as 0.0.0.0:2377", text))?;
        Ok(SocketAddr::new(ip, port.unwrap_or(default_port)))
    }

    /// Parses `--data-path-addr`. Tunnels use it as their source address, so it must be local.
    pub(crate) fn data_path(&self, text: &str) -> Result<IpAddr, AddressError> {
        let is_local = |ip: &IpAddr| self.0.values().any(|addresses| addresses.contains(ip));
        let ip = self.address_of(text)?.or(text.parse().ok().filter(is_local));
        ip.ok_or_else(|| self.unknown("an address of this machine", text))
    }

    /// Returns the name of the interface that has this address.
    pub(crate) fn owner(&self, ip: IpAddr) -> Option<&String> {
        self.0
            .iter()
            .find(|(_, all)| all.contains(&ip))
            .map(|(name, _)| name)
    }

    /// Returns the interface's first routable address in the same family as `old`.
    pub(crate) fn replacement(&self, name: &str, old: IpAddr) -> Option<IpAddr> {
        let mut all = self.0.get(name)?.iter().copied();
        all.find(|ip| ip.is_ipv4() == old.is_ipv4() && is_routable(*ip))
    }

    #[cfg(test)]
    pub(crate) fn from_pairs(all: &[(&str, &[&str])]) -> Self {
        let parse = |texts: &[&str]| texts.iter().map(|text| text.parse().unwrap()).collect();
        Self(
            all.iter()
                .map(|(name, texts)| ((*name).to_owned(), parse(texts)))
                .collect(),
        )
    }

    pub(crate) fn unknown(&self, expected: &'static str, found: &str) -> AddressError {
        let names: Vec<&str> = self.0.keys().map(String::as_str).collect();
        AddressError::Unknown {
            expected,
            interfaces: names.join(", "),
            found: found.to_owned(),
        }
    }

    /// Splits `text` into host and port. A bare IPv6 address and an alias such as `eth0:1` contain colons but
    /// no port.
    fn split<'a>(&self, text: &'a str) -> (&'a str, Option<u16>) {
        let is_whole = self.0.contains_key(text) || text.parse::<IpAddr>().is_ok();
        let parts = if is_whole { None } else { text.rsplit_once(':') };
        let parts = parts.and_then(|(host, port)| Some((host, Some(port.parse().ok()?))));
        let (host, port) = parts.unwrap_or((text, None));
        (host.trim_matches(['[', ']']), port)
    }

    /// Returns the interface's only IPv4 address, or else its only IPv6 address. Returns `None` if there is
    /// no such interface.
    fn address_of(&self, name: &str) -> Result<Option<IpAddr>, AddressError> {
        let Some(all) = self.0.get(name) else {
            return Ok(None);
        };
        let (v4, v6): (Vec<IpAddr>, Vec<IpAddr>) = all
            .iter()
            .filter(|ip| !shoal_overlay_net::floating::is_floating(**ip))
            .partition(|ip| ip.is_ipv4());
        let candidates = if v4.is_empty() { v6 } else { v4 };
        match candidates.as_slice() {
            [] => Err(AddressError::NoAddress(name.to_owned())),
            [one] => Ok(Some(*one)),
            several => {
                let texts: Vec<String> = several.iter().map(ToString::to_string).collect();
                Err(AddressError::Ambiguous {
                    name: name.to_owned(),
                    addresses: texts.join(", "),
                })
            }
        }
    }
}

/// Returns whether the node may switch to this address after losing its own. Floating, loopback and link-local
/// addresses are excluded: a host that waits for DHCP has a link-local address, and so does Shoal's router.
pub(crate) fn is_routable(ip: IpAddr) -> bool {
    !ip.is_loopback()
        && !matches!(ip, IpAddr::V4(v4) if v4.is_link_local())
        && !shoal_overlay_net::floating::is_floating(ip)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn interfaces() -> Interfaces {
        let all = [
            ("eth0", &["10.0.0.5", "fd00::5"][..]),
            ("eth0:1", &["10.0.0.6"]),
            ("six", &["fd01::5"]),
            ("two", &["10.1.0.1", "10.1.0.2"]),
            ("none", &[]),
        ];
        Interfaces::from_pairs(&all)
    }

    fn check(found: Result<impl ToString, AddressError>, expect: Result<&str, &str>) {
        match (found.map(|found| found.to_string()), expect) {
            (Ok(found), Ok(expect)) => assert_eq!(found, expect),
            (Err(error), Err(part)) => assert!(error.to_string().contains(part), "{error}"),
            (found, _) => panic!("expected {expect:?}, found {found:?}"),
        }
    }

    #[test]
    fn advertise_resolves_interface_name() {
        for (text, expect) in [
            ("eth0", Ok("10.0.0.5")),
            ("eth0:99", Ok("10.0.0.5:99")),
            ("eth0:1", Ok("10.0.0.6")),
            ("six", Ok("fd01::5")),
            ("six:99", Ok("[fd01::5]:99")),
            ("192.0.2.1:99", Ok("192.0.2.1:99")),
            ("fd02::1:99", Ok("fd02::1:99")),
            ("one.example", Ok("one.example")),
            ("two", Err("10.1.0.1, 10.1.0.2")),
            ("none:99", Err("has no IP address")),
        ] {
            check(interfaces().advertise(text), expect);
        }
    }

    #[test]
    fn listen_host_and_port_are_optional() {
        for (text, expect) in [
            ("0.0.0.0:99", Ok("0.0.0.0:99")),
            (":99", Ok("0.0.0.0:99")),
            ("10.0.0.5", Ok("10.0.0.5:2377")),
            ("::", Ok("[::]:2377")),
            ("[::]", Ok("[::]:2377")),
            ("[::1]:99", Ok("[::1]:99")),
            ("eth0:99", Ok("10.0.0.5:99")),
            ("eth0:99999", Err("eth0, eth0:1, none")),
            ("eth9", Err("found \"eth9\"")),
        ] {
            check(interfaces().listen(text, 2377), expect);
        }
    }

    #[test]
    fn data_path_must_be_local() {
        for (text, expect) in [
            ("eth0", Ok("10.0.0.5")),
            ("10.1.0.2", Ok("10.1.0.2")),
            ("192.0.2.1", Err("an address of this machine")),
            ("eth0:99", Err("an address of this machine")),
        ] {
            check(interfaces().data_path(text), expect);
        }
    }
}
