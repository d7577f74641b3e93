//! Parses published ports: the short syntax `[[ADDRESS:]PUBLISHED:]TARGET[/PROTOCOL]` and its fields.
//!
//! Parsers of the long syntax fill in [`PortFields`] directly.

use crate::model::{PortMode, Protocol, PublishedPort};
use std::{net::IpAddr, ops::RangeInclusive};

/// The unparsed fields of a port or a range of ports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PortFields<'a> {
    /// Empty for all addresses.
    pub address: &'a str,
    /// Empty or `0` for dynamic ports.
    pub published: &'a str,
    pub target: &'a str,
    pub protocol: &'a str,
    pub mode: PortMode,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PortError {
    #[error("expected the protocol tcp, udp or sctp, found {0:?}")]
    Protocol(String),
    #[error("expected ports from 1 to 65535 such as 8080:80")]
    Number,
    #[error("expected an address of the host such as 127.0.0.1 or [::1], found {0:?}")]
    Address(String),
    #[error("the published and target ranges differ in length")]
    RangeLengths,
}

impl Default for PortFields<'_> {
    fn default() -> Self {
        Self {
            address: "",
            published: "",
            target: "",
            protocol: Protocol::Tcp.name(),
            mode: PortMode::Ingress,
        }
    }
}

impl<'a> PortFields<'a> {
    /// Splits the short syntax.
    pub fn split(text: &'a str) -> Self {
        let default = Self::default();
        let (ports, protocol) = text.split_once('/').unwrap_or((text, default.protocol));
        let (rest, target) = ports.rsplit_once(':').unwrap_or(("", ports));
        let (address, published) = rest.rsplit_once(':').unwrap_or(("", rest));
        Self {
            address,
            published,
            target,
            protocol,
            ..default
        }
    }

    /// Parses the fields and returns one port for each target, in ascending order.
    pub fn expand(&self) -> Result<impl Iterator<Item = PublishedPort> + use<>, PortError> {
        let range = |text: &str| {
            let range = parse_port_range(text).filter(|range| *range.start() > 0 && !range.is_empty());
            range.ok_or(PortError::Number)
        };
        let protocol = parse_protocol(self.protocol)?;
        let mode = self.mode;
        let targets = range(self.target)?;
        let published = match self.published {
            "" | "0" => None,
            text => Some(range(text)?),
        };
        let host_ip = parse_host_address(self.address)?;
        // A single target with a published range uses the first free port of the range.
        let published_last = match &published {
            Some(range) if targets.len() == 1 && range.len() > 1 => *range.end(),
            Some(range) if range.len() != targets.len() => return Err(PortError::RangeLengths),
            Some(_) | None => 0,
        };
        let published = published.into_iter().flatten().chain(std::iter::repeat(0));
        Ok(targets
            .zip(published)
            .map(move |(target, published)| PublishedPort {
                target,
                published,
                published_last,
                protocol,
                mode,
                host_ip,
            }))
    }
}

/// Parses a protocol case-insensitively, as Docker does.
pub fn parse_protocol(text: &str) -> Result<Protocol, PortError> {
    Protocol::from_name(&text.to_ascii_lowercase()).ok_or_else(|| PortError::Protocol(text.to_owned()))
}

/// Parses `80` or `8000-8010`. The range may be reversed or start at 0.
pub fn parse_port_range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    Some(first.trim().parse().ok()?..=last.trim().parse().ok()?)
}

/// Parses the address to publish on, optionally in brackets. An empty or unspecified address yields `None`,
/// which means all addresses.
pub fn parse_host_address(text: &str) -> Result<Option<IpAddr>, PortError> {
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let bare = bare.unwrap_or(text);
    if bare.is_empty() {
        return Ok(None);
    }
    match bare.parse::<IpAddr>() {
        Ok(address) => Ok((!address.is_unspecified()).then_some(address)),
        Err(_) => Err(PortError::Address(text.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::{prelude::*, sample::select};

    proptest! {
        #[test]
        fn accepted_input_yields_valid_ports(text in r"[0-9:\-\[\] ä]{0,8}(/udp|/)?") {
            if let Ok(ports) = PortFields::split(&text).expand() {
                let ports: Vec<_> = ports.collect();
                prop_assert!(!ports.is_empty() && ports.iter().all(|port| port.target > 0));
            }
        }

        #[test]
        fn printed_ranges_parse_back(
            address: IpAddr,
            (published, target, more) in (1..=65530_u16, 1..=65530_u16, 0..=5_u16),
            (name, protocol) in select(Protocol::NAMES.to_vec()),
        ) {
            let text = format!("[{address}]:{published}-{}:{target}-{}/{name}", published + more, target + more);
            let expected = (0..=more).map(|offset| PublishedPort {
                target: target + offset,
                published: published + offset,
                published_last: 0,
                protocol,
                mode: PortMode::Ingress,
                host_ip: (!address.is_unspecified()).then_some(address),
            });
            prop_assert!(PortFields::split(&text).expand().unwrap().eq(expected));
        }
    }
}
