//! Reads `ports`, in the short syntax `[[address:]published:]target[/protocol]` and the long syntax.
//!
//! A port without a published number is assigned one on deploy. As in Swarm, a port is published on every
//! node (`mode: ingress`) unless its mode is `host`. On the host network nothing is mapped, but listing the
//! ports keeps two conflicting tasks off the same node.

use crate::{
    keys,
    reader::{Field, Reader},
};
use shoal_core::{
    model::{
        NetworkMode, PortMode, PublishedPort,
        syntax::{PortError, PortFields, parse_protocol},
    },
    request::limits::MAX_PORTS,
};
use std::collections::BTreeSet;

/// Maximum number of duplicate ports in one service. Duplicates are dropped, but merged files can repeat a
/// range many times, and expanding each repetition takes time.
const MAX_REPEATED: usize = 4 * MAX_PORTS;

pub(super) fn read(reader: &mut Reader<'_>, field: &Field<'_>, network: NetworkMode) -> Vec<PublishedPort> {
    let mut ports: Vec<PublishedPort> = Vec::new();
    let mut seen = BTreeSet::new();
    let mut repeated = 0;
    for item in reader.list(field) {
        for port in read_item(reader, &item).into_iter().flatten() {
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

/// Reads a list item and expands its ranges to individual ports.
fn read_item(
    reader: &mut Reader<'_>,
    field: &Field<'_>,
) -> Option<impl Iterator<Item = PublishedPort> + use<>> {
    let (expanded, found) = if field.is_mapping() {
        let long = read_long(reader, field)?;
        (
            long.fields().expand(),
            format!("{:?} and {:?}", long.published, long.target),
        )
    } else {
        let text = reader.text(field)?;
        (PortFields::split(&text).expand(), format!("{text:?}"))
    };
    let report = |error: PortError| match error {
        PortError::Number => reader.error(field, format!("{error}, found {found}")),
        _ => reader.error(field, error.to_string()),
    };
    expanded.map_err(report).ok()
}

/// The long syntax. It owns the strings that [`PortFields`] borrows.
struct LongSyntax {
    address: String,
    published: String,
    target: String,
    protocol: &'static str,
    mode: PortMode,
}

impl LongSyntax {
    fn fields(&self) -> PortFields<'_> {
        PortFields {
            address: &self.address,
            published: &self.published,
            target: &self.target,
            protocol: self.protocol,
            mode: self.mode,
        }
    }
}

fn read_long(reader: &mut Reader<'_>, field: &Field<'_>) -> Option<LongSyntax> {
    let PortFields { protocol, mode, .. } = PortFields::default();
    let mut long = LongSyntax {
        address: String::new(),
        published: String::new(),
        target: String::new(),
        protocol,
        mode,
    };
    for (key, inner) in reader.entries(field, keys::PORT) {
        match key {
            "target" => long.target = reader.text(&inner)?,
            "published" => long.published = reader.text(&inner).unwrap_or_default(),
            "protocol" => {
                let parsed = parse_protocol(&reader.text(&inner)?);
                long.protocol = parsed
                    .map_err(|error| reader.error(&inner, error.to_string()))
                    .ok()?
                    .name();
            }
            "mode" => long.mode = reader.keyword(&inner, &PortMode::NAMES)?,
            "host_ip" => long.address = reader.text(&inner).unwrap_or_default(),
            // `name` and `app_protocol` have no effect in Docker either.
            _ => {}
        }
    }
    if long.target.is_empty() {
        reader.error(field, "the port has no target");
        return None;
    }
    Some(long)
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
