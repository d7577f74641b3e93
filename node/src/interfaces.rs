//! Addresses that users give by the name of a network interface, as Docker allows: `eth1`, `eth1:2377`.
//!
//! Used by `cluster init` and `cluster join`, and by `location` to notice that an interface has another address.

use nix::ifaddrs::getifaddrs;
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// This host's network interfaces and their addresses, without link-local ones of IPv6.
#[derive(Debug)]
pub(crate) struct Interfaces(BTreeMap<String, Vec<IpAddr>>);

/// An address of a flag cannot be used.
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
    pub(crate) fn of_host() -> Result<Self, AddressError> {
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

    /// `--advertise-addr` with an interface replaced by its address. Any other address may be that of a NAT router.
    pub(crate) fn advertise(&self, text: &str) -> Result<String, AddressError> {
        let (host, port) = self.split(text);
        Ok(match (self.address_of(host)?, port) {
            (Some(ip), Some(port)) => SocketAddr::new(ip, port).to_string(),
            (Some(ip), None) => ip.to_string(),
            (None, _) => text.to_owned(),
        })
    }

    /// `--listen-addr`; either of host and port may be left out.
    pub(crate) fn listen(&self, text: &str, default_port: u16) -> Result<SocketAddr, AddressError> {
        let (host, port) = self.split(text);
        let ip = match host {
            "" => Some(Ipv4Addr::UNSPECIFIED.into()),
            _ => self.address_of(host)?.or(host.parse().ok()),
        };
        let ip = ip.ok_or_else(|| self.unknown("an address such as 0.0.0.0:2377", text))?;
        Ok(SocketAddr::new(ip, port.unwrap_or(default_port)))
    }

    /// `--data-path-addr`. Tunnels send from it, so it must be this machine's own.
    pub(crate) fn data_path(&self, text: &str) -> Result<IpAddr, AddressError> {
        let is_own = |ip: &IpAddr| self.0.values().any(|addresses| addresses.contains(ip));
        let ip = self.address_of(text)?.or(text.parse().ok().filter(is_own));
        ip.ok_or_else(|| self.unknown("an address of this machine", text))
    }

    /// Returns the name of the interface that has this address.
    pub(crate) fn owner(&self, ip: IpAddr) -> Option<&String> {
        self.0
            .iter()
            .find(|(_, all)| all.contains(&ip))
            .map(|(name, _)| name)
    }

    /// Returns the interface's first address of the same family as `old` that other machines can use.
    pub(crate) fn successor(&self, name: &str, old: IpAddr) -> Option<IpAddr> {
        let mut all = self.0.get(name)?.iter().copied();
        all.find(|ip| ip.is_ipv4() == old.is_ipv4() && is_routable(*ip))
    }

    #[cfg(test)]
    pub(crate) fn of(all: &[(&str, &[&str])]) -> Self {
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

    /// Host and port. A bare IPv6 address and an alias such as `eth0:1` have colons but no port.
    fn split<'a>(&self, text: &'a str) -> (&'a str, Option<u16>) {
        let is_whole = self.0.contains_key(text) || text.parse::<IpAddr>().is_ok();
        let parts = text.rsplit_once(':').filter(|_| !is_whole);
        let parts = parts.and_then(|(host, port)| Some((host, Some(port.parse().ok()?))));
        let (host, port) = parts.unwrap_or((text, None));
        (host.trim_matches(['[', ']']), port)
    }

    /// The interface's one IPv4 address, else its one IPv6 address. `None` if there is no such interface.
    fn address_of(&self, name: &str) -> Result<Option<IpAddr>, AddressError> {
        let Some(all) = self.0.get(name) else {
            return Ok(None);
        };
        let (v4, v6): (Vec<IpAddr>, Vec<IpAddr>) = all.iter().partition(|ip| ip.is_ipv4());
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

/// Returns whether an address may replace one that is gone. A host that waits for DHCP has link-local ones, and so has Shoal's router.
pub(crate) fn is_routable(ip: IpAddr) -> bool {
    !ip.is_loopback() && !matches!(ip, IpAddr::V4(v4) if v4.is_link_local())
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
        Interfaces::of(&all)
    }

    fn check(found: Result<impl ToString, AddressError>, expect: Result<&str, &str>) {
        match (found.map(|found| found.to_string()), expect) {
            (Ok(found), Ok(expect)) => assert_eq!(found, expect),
            (Err(error), Err(part)) => assert!(error.to_string().contains(part), "{error}"),
            (found, _) => panic!("expected {expect:?}, found {found:?}"),
        }
    }

    #[test]
    fn an_advertised_interface_becomes_its_address() {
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
    fn a_listen_address_may_lack_host_or_port() {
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
    fn a_data_path_is_one_of_the_machines_own() {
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
