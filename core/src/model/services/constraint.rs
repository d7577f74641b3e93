//! Parses placement constraints such as `node.labels.zone==a` and matches them against nodes.
//!
//! `==` and `!=` are Swarm's: all constraints must hold, values are case-insensitive, a missing label is the empty
//! string, and `node.ip` takes an address or a CIDR network. Shoal adds `[not] in (a, b)` and `[not] exists`.

use crate::model::Node;
use std::{fmt, net::IpAddr, str::FromStr};

/// A parsed placement constraint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Constraint {
    key: Key,
    /// False for `!=` and `not`.
    equal: bool,
    operand: Operand,
}

/// The values as the user wrote them.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Operand {
    Value(String),
    Set(Vec<String>),
    Exists,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Key {
    NodeId,
    Hostname,
    Role,
    Os,
    Arch,
    NodeLabel(String),
    EngineLabel(String),
    Ip(Vec<Network>),
    /// A key that Swarm accepts but does not know. No node satisfies it, with either operator.
    Unknown(String),
}

/// An address with a prefix length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Network {
    address: IpAddr,
    bits: u8,
}

/// An error from parsing a constraint.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseConstraintError {
    #[error(
        "expected <key>==<value>, <key>!=<value>, <key> [not] in (<value>, …) or <key> [not] exists, found {text:?}"
    )]
    Operator { text: String },
    #[error(
        "expected node.id, node.hostname, node.role, node.platform.os, node.platform.arch, node.ip, node.labels.<name> or engine.labels.<name>, found {key:?}"
    )]
    Key { key: String },
    #[error("expected an address or a network such as 10.0.0.0/8, found {value:?}")]
    Network { value: String },
    #[error("expected letters, digits and the characters '-_./:+' in a value, found {value:?}")]
    Value { value: String },
}

impl FromStr for Constraint {
    type Err = ParseConstraintError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (key, equal, operand) =
            split(text)
                .or_else(|| split_words(text))
                .ok_or_else(|| ParseConstraintError::Operator {
                    text: text.to_owned(),
                })?;
        let valid = |c: char| c.is_alphanumeric() || "-_./:+ *()?@%&".contains(c);
        if let Some(value) = operand
            .values()
            .iter()
            .find(|value| value.is_empty() || !value.chars().all(valid))
        {
            return Err(ParseConstraintError::Value {
                value: value.to_owned(),
            });
        }
        let key = match key.to_ascii_lowercase().as_str() {
            "node.id" => Key::NodeId,
            "node.hostname" => Key::Hostname,
            "node.role" => Key::Role,
            "node.platform.os" => Key::Os,
            "node.platform.arch" => Key::Arch,
            "node.ip" => Key::Ip(
                operand
                    .values()
                    .iter()
                    .map(|value| value.parse())
                    .collect::<Result<_, _>>()?,
            ),
            lower => {
                label_key(key, lower).ok_or_else(|| ParseConstraintError::Key { key: key.to_owned() })?
            }
        };
        Ok(Self { key, equal, operand })
    }
}

fn split(text: &str) -> Option<(&str, bool, Operand)> {
    let (at, equal) = match (text.find("=="), text.find("!=")) {
        (Some(equal), Some(unequal)) if unequal < equal => (unequal, false),
        (Some(equal), _) => (equal, true),
        (None, Some(unequal)) => (unequal, false),
        (None, None) => return None,
    };
    Some((
        text[..at].trim(),
        equal,
        Operand::Value(text[at + 2..].trim().to_owned()),
    ))
}

/// Splits `KEY [not] in (A, B)` or `KEY [not] exists`.
fn split_words(text: &str) -> Option<(&str, bool, Operand)> {
    let (key, rest) = text.trim().split_once(char::is_whitespace)?;
    let negated = rest.trim_start().strip_prefix("not");
    let operand = match negated.unwrap_or(rest).trim_start() {
        "exists" => Operand::Exists,
        rest => {
            let list = rest
                .strip_prefix("in")?
                .trim_start()
                .strip_prefix('(')?
                .strip_suffix(')')?;
            Operand::Set(list.split(',').map(|value| value.trim().to_owned()).collect())
        }
    };
    Some((key, negated.is_none(), operand))
}

impl Operand {
    fn values(&self) -> &[String] {
        match self {
            Self::Value(value) => std::slice::from_ref(value),
            Self::Set(values) => values,
            Self::Exists => &[],
        }
    }
}

/// Returns whether `text` names a node or engine label.
pub(crate) fn is_label(text: &str) -> bool {
    let prefixes = ["node.labels.", "engine.labels."];
    let mut names = prefixes.iter().filter_map(|prefix| text.strip_prefix(prefix));
    names.any(|name| !name.is_empty())
}

/// Parses a label key. The prefix is case-insensitive; the label name is not.
fn label_key(key: &str, lower: &str) -> Option<Key> {
    let name = |prefix: &str| {
        lower
            .strip_prefix(prefix)
            .filter(|name| !name.is_empty())
            .map(|name| key[key.len() - name.len()..].to_owned())
    };
    name("node.labels.")
        .map(Key::NodeLabel)
        .or_else(|| name("engine.labels.").map(Key::EngineLabel))
}

impl Constraint {
    /// Returns whether the node satisfies the constraint. A node without a description has empty values.
    pub fn matches(&self, node: &Node) -> bool {
        let described = node.description.as_ref();
        let found = match &self.key {
            Key::NodeId => Some(node.id.as_str()),
            Key::Hostname => described.map(|d| d.hostname.as_str()),
            Key::Role => Some(node.spec.role.name()),
            Key::Os => described.map(|d| d.platform.os.as_str()),
            Key::Arch => described.map(|d| normalize_arch(&d.platform.arch)),
            Key::NodeLabel(name) => node.spec.labels.get(name).map(String::as_str),
            Key::EngineLabel(name) => described
                .and_then(|d| d.engine_labels.get(name))
                .map(String::as_str),
            Key::Ip(_) => described.map(|d| d.address.as_str()),
            Key::Unknown(_) => return false,
        };
        let mut values = self.operand.values().iter();
        let equal = found.is_some_and(|found| match &self.key {
            _ if self.operand == Operand::Exists => true,
            Key::Ip(networks) => networks.iter().any(|network| network.contains(found)),
            Key::Arch => values.any(|value| found.eq_ignore_ascii_case(normalize_arch(value))),
            _ => values.any(|value| found.eq_ignore_ascii_case(value)),
        });
        equal == self.equal
    }
}

impl fmt::Display for Constraint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let key = match &self.key {
            Key::NodeId => "node.id",
            Key::Hostname => "node.hostname",
            Key::Role => "node.role",
            Key::Os => "node.platform.os",
            Key::Arch => "node.platform.arch",
            Key::Ip(_) => "node.ip",
            Key::Unknown(key) => key,
            Key::NodeLabel(name) => &format!("node.labels.{name}"),
            Key::EngineLabel(name) => &format!("engine.labels.{name}"),
        };
        let (operator, not) = if self.equal { ("==", "") } else { ("!=", "not ") };
        match &self.operand {
            Operand::Value(value) => write!(f, "{key}{operator}{value}"),
            Operand::Set(values) => write!(f, "{key} {not}in ({})", values.join(", ")),
            Operand::Exists => write!(f, "{key} {not}exists"),
        }
    }
}

/// Parses stored constraints. One that fails to parse, such as a Docker client's with an unknown key, matches
/// no node.
pub fn parse_all(texts: &[String]) -> Vec<Constraint> {
    let never = |text: &str| {
        let (key, equal, operand) = split(text).unwrap_or((text, true, Operand::Value(String::new())));
        Constraint {
            key: Key::Unknown(key.to_owned()),
            equal,
            operand,
        }
    };
    texts
        .iter()
        .map(|text| text.parse().unwrap_or_else(|_| never(text)))
        .collect()
}

/// Maps a `uname` architecture name to the name used in image indexes.
pub(crate) fn normalize_arch(arch: &str) -> &str {
    match arch {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

impl FromStr for Network {
    type Err = ParseConstraintError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let fail = || ParseConstraintError::Network {
            value: text.to_owned(),
        };
        let (address, bits) = match text.split_once('/') {
            Some((address, bits)) => (address, Some(bits)),
            None => (text, None),
        };
        let address: IpAddr = address.parse().or(Err(fail()))?;
        let max_bits = if address.is_ipv4() { 32 } else { 128 };
        let bits = match bits {
            Some(bits) => bits
                .parse()
                .ok()
                .filter(|bits| *bits <= max_bits)
                .ok_or_else(fail)?,
            None => max_bits,
        };
        Ok(Self { address, bits })
    }
}

impl Network {
    fn contains(&self, address: &str) -> bool {
        let Ok(address) = address.parse::<IpAddr>() else {
            return false;
        };
        match (self.address, address) {
            (IpAddr::V4(network), IpAddr::V4(address)) => {
                let differing = u32::from(network) ^ u32::from(address);
                differing.leading_zeros() >= u32::from(self.bits)
            }
            (IpAddr::V6(network), IpAddr::V6(address)) => {
                let differing = u128::from(network) ^ u128::from(address);
                differing.leading_zeros() >= u32::from(self.bits)
            }
            (IpAddr::V4(_), IpAddr::V6(_)) | (IpAddr::V6(_), IpAddr::V4(_)) => false,
        }
    }
}

#[cfg(test)]
mod tests;
