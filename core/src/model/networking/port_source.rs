//! The subnets whose clients may use a published port.

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::{fmt, net::IpAddr, str::FromStr};

/// Allows a subnet to use published ports. A port to which any entry applies drops all other clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PortSource {
    /// The container's port, or `None` for all ports. Unlike the published number, it is known before allocation.
    pub target: Option<u16>,
    pub subnet: IpNet,
}

impl PortSource {
    /// Returns whether this entry limits the ports that lead to `target`.
    pub fn applies_to(&self, target: u16) -> bool {
        self.target.is_none_or(|it| it == target)
    }
}

/// Parses a subnet or a single address. Bits beyond the prefix are cleared.
pub fn parse_subnet(text: &str) -> Result<IpNet, String> {
    let subnet = text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    subnet
        .map(|it| it.trunc())
        .map_err(|_invalid| format!("expected an address or a subnet such as 192.0.2.0/24, found {text:?}"))
}

impl FromStr for PortSource {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (port, subnet) = text
            .split_once('=')
            .map_or((None, text), |(port, rest)| (Some(port), rest));
        let target = port.map(|it| {
            it.parse()
                .map_err(|_invalid| format!("expected a target port before `=`, found {it:?}"))
        });
        Ok(Self {
            target: target.transpose()?,
            subnet: parse_subnet(subnet)?,
        })
    }
}

impl fmt::Display for PortSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.target {
            Some(target) => write!(f, "{target}={}", self.subnet),
            None => self.subnet.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::PortSource;

    #[test]
    fn parses_addresses_subnets_and_targets() {
        let normal = |text: &str| text.parse().ok().map(|it: PortSource| it.to_string());
        assert_eq!(normal("192.0.2.7/24").unwrap(), "192.0.2.0/24");
        assert_eq!(normal("80=fd00::1").unwrap(), "80=fd00::1/128");
        for text in [
            "",
            "80=",
            "=10.0.0.0/8",
            "70000=10.0.0.0/8",
            "10.0.0.0/33",
            "office",
        ] {
            assert_eq!(normal(text), None, "{text}");
        }
    }
}
