//! Reads `ports`, in the short syntax `[[address:]published:]target[/protocol]` and the long syntax.
//!
//! A port without a published number is assigned one on deploy. As in Swarm, a port is published on every
//! node (`mode: ingress`) unless its mode is `host`. On the host network nothing is mapped, but listing the
//! ports keeps two conflicting tasks off the same node.

use crate::{
    keys,
    reader::{Field, Reader},
    tree::Value,
};
use shoal_core::{
    limits::MAX_PORTS,
    model::{NetworkMode, PortMode, Protocol, PublishedPort},
};
use std::{collections::BTreeSet, net::IpAddr, ops::RangeInclusive};

/// Limit on duplicate ports. Merged files can repeat ports, and expanding each repeated range takes time.
const MAX_REPEATED: usize = 4 * MAX_PORTS;

pub(super) fn read(reader: &mut Reader<'_>, field: &Field<'_>, network: NetworkMode) -> Vec<PublishedPort> {
    let mut ports: Vec<PublishedPort> = Vec::new();
    let (mut seen, mut repeated) = (BTreeSet::new(), 0);
    for item in reader.list(field) {
        let Some(entry) = (match item.is_mapping() {
            true => read_long(reader, &item),
            false => read_short(reader, &item),
        }) else {
            continue;
        };
        for port in expand(reader, &item, &entry) {
            let port = match network {
                NetworkMode::Host => on_host_network(reader, &item, port),
                NetworkMode::Networks | NetworkMode::None | NetworkMode::Service => port,
            };
            if seen.insert(port) {
                ports.push(port);
            } else {
                repeated += 1;
            }
            if ports.len() > MAX_PORTS || repeated > MAX_REPEATED {
                reader.error(&item, format!("expected at most {MAX_PORTS} ports, found more"));
                return Vec::new();
            }
        }
    }
    if network == NetworkMode::None && !ports.is_empty() {
        reader.error(field, "a container without a network cannot publish ports");
        ports.clear();
    }
    ports
}

/// A port entry before ranges are expanded.
struct PortEntry {
    address: Option<String>,
    published: Option<String>,
    target: String,
    protocol: Protocol,
    mode: PortMode,
}

fn read_short(reader: &mut Reader<'_>, field: &Field<'_>) -> Option<PortEntry> {
    let text = reader.text(field)?;
    let (ports, protocol) = text.split_once('/').unwrap_or((&text, "tcp"));
    let protocol = self::protocol(reader, field, protocol)?;
    let (rest, target) = match ports.rsplit_once(':') {
        Some((rest, target)) => (Some(rest), target),
        None => (None, ports),
    };
    let (address, published) = match rest {
        Some(rest) => match rest.rsplit_once(':') {
            Some((address, published)) => (Some(address.to_owned()), Some(published.to_owned())),
            None => (None, Some(rest.to_owned())),
        },
        None => (None, None),
    };
    Some(PortEntry {
        address,
        published: published.filter(|text| !text.is_empty()),
        target: target.to_owned(),
        protocol,
        mode: PortMode::Ingress,
    })
}

fn read_long(reader: &mut Reader<'_>, field: &Field<'_>) -> Option<PortEntry> {
    let mut entry = PortEntry {
        address: None,
        published: None,
        target: String::new(),
        protocol: Protocol::Tcp,
        mode: PortMode::Ingress,
    };
    for (key, inner) in reader.entries(field, keys::PORT) {
        match key {
            "target" => entry.target = reader.text(&inner)?,
            "published" => entry.published = reader.text(&inner).filter(|text| !text.is_empty()),
            "protocol" => {
                let text = reader.text(&inner)?;
                entry.protocol = protocol(reader, &inner, &text)?;
            }
            "mode" => {
                let words = [("host", PortMode::Host), ("ingress", PortMode::Ingress)];
                entry.mode = reader.keyword(&inner, &words)?;
            }
            "host_ip" => entry.address = reader.text(&inner),
            // `name` and `app_protocol` have no effect in Docker either.
            _ => {}
        }
    }
    if entry.target.is_empty() {
        reader.error(field, "the port has no target");
        return None;
    }
    Some(entry)
}

/// Parses a protocol case-insensitively, as Docker does.
fn protocol(reader: &mut Reader<'_>, field: &Field<'_>, text: &str) -> Option<Protocol> {
    match text.to_ascii_lowercase().as_str() {
        "tcp" => Some(Protocol::Tcp),
        "udp" => Some(Protocol::Udp),
        "sctp" => Some(Protocol::Sctp),
        _ => {
            reader.error(
                field,
                format!("expected the protocol tcp, udp or sctp, found {text:?}"),
            );
            None
        }
    }
}

/// Expands the entry's ranges to individual ports.
fn expand(reader: &mut Reader<'_>, field: &Field<'_>, entry: &PortEntry) -> Vec<PublishedPort> {
    let published = match entry.published.as_deref() {
        None | Some("0") => Some(None),
        Some(text) => parse_range(text).map(Some),
    };
    let (Some(published), Some(target)) = (published, parse_range(&entry.target)) else {
        let found = match &field.node.value {
            Value::Scalar(scalar) => format!("{:?}", scalar.text),
            Value::Sequence(_) | Value::Mapping(_) => {
                let published = entry.published.as_deref().unwrap_or_default();
                format!("{published:?} and {:?}", entry.target)
            }
        };
        let message = format!("expected ports from 1 to 65535 such as 8080:80, found {found}");
        reader.error(field, message);
        return Vec::new();
    };
    let Some(host_ip) = host_address(reader, field, entry.address.as_deref()) else {
        return Vec::new();
    };
    // A range published for a single target port uses the first free port in the range.
    let last = match &published {
        Some(range) if target.len() == 1 && range.len() > 1 => *range.end(),
        Some(range) if range.len() != target.len() => {
            reader.error(field, "the published and target ranges differ in length");
            return Vec::new();
        }
        Some(_) | None => 0,
    };
    let ports = published
        .into_iter()
        .flatten()
        .chain(std::iter::repeat(0))
        .zip(target);
    let ports = ports.map(|(published, target)| PublishedPort {
        published_last: last,
        target,
        published,
        protocol: entry.protocol,
        mode: entry.mode,
        host_ip,
    });
    ports.take(MAX_PORTS + 1).collect()
}

/// Parses the host address. Returns `Some(None)` for all addresses, and `None` after reporting an invalid
/// one.
fn host_address(reader: &mut Reader<'_>, field: &Field<'_>, text: Option<&str>) -> Option<Option<IpAddr>> {
    let text = text.unwrap_or_default();
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let bare = bare.unwrap_or(text);
    if bare.is_empty() {
        return Some(None);
    }
    let Ok(address) = bare.parse::<IpAddr>() else {
        let message = format!("expected an address of the host such as 127.0.0.1 or [::1], found {text:?}");
        reader.error(field, message);
        return None;
    };
    Some((!address.is_unspecified()).then_some(address))
}

fn parse_range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last): (u16, u16) = (first.trim().parse().ok()?, last.trim().parse().ok()?);
    (first > 0 && first <= last).then_some(first..=last)
}

/// Adjusts a port for a service on the host network, where ports cannot be mapped.
fn on_host_network(reader: &mut Reader<'_>, field: &Field<'_>, port: PublishedPort) -> PublishedPort {
    let target = port.target;
    if port.published != target {
        let message = format!(
            "with network_mode: host no port is mapped, as with Docker: the program is reached on port {target}"
        );
        reader.note(field, message);
    }
    if port.host_ip.is_some() {
        reader.error(
            field,
            "with network_mode: host the program itself chooses the address it listens on",
        );
    }
    PublishedPort {
        published: target,
        published_last: 0,
        mode: PortMode::Host,
        host_ip: None,
        ..port
    }
}
