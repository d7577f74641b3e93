//! Parses and formats published ports, in the short form `[[address:]published:]target[/protocol]` and the
//! long form.
//!
//! As in Swarm, a port is published on every node unless its mode is `host`, and a missing published port is
//! allocated.

use shoal_core::{
    limits::MAX_PORTS,
    model::{PortMode, Protocol, PublishedPort},
};
use std::{net::IpAddr, ops::RangeInclusive};

/// One value of `--publish`. A range yields several ports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Ports(pub(crate) Vec<PublishedPort>);

/// One value of `--publish-rm`. As in Docker it matches by target port, and by any other field that is given.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PortPattern {
    ports: Vec<PublishedPort>,
    any_protocol: bool,
}

impl PortPattern {
    pub(crate) fn matches(&self, port: &PublishedPort) -> bool {
        // The targets form a range, so they are sorted.
        let found = self
            .ports
            .binary_search_by_key(&port.target, |named| named.target);
        found.is_ok_and(|index| {
            let named = &self.ports[index];
            (self.any_protocol || named.protocol == port.protocol)
                && (named.published == 0 || named.published == port.published)
        })
    }
}

pub(crate) fn parse_port_pattern(text: &str) -> Result<PortPattern, String> {
    Ok(PortPattern {
        ports: expand(text)?,
        any_protocol: !text.contains('/') && !text.contains("protocol="),
    })
}

/// The unparsed parts of a value, with ranges not yet expanded.
struct RawPort<'a> {
    address: &'a str,
    published: &'a str,
    target: &'a str,
    protocol: &'a str,
    mode: PortMode,
}

pub(crate) fn parse_ports(text: &str) -> Result<Ports, String> {
    let ports = expand(text)?;
    check_count(ports.len())?;
    Ok(Ports(ports))
}

/// Returns the ports of all values of a flag.
pub(crate) fn flatten(flag: &str, values: Vec<Ports>) -> Result<Vec<PublishedPort>, String> {
    check_count(values.iter().map(|ports| ports.0.len()).sum())
        .map_err(|error| format!("{flag}: {error}"))?;
    Ok(values.into_iter().flat_map(|ports| ports.0).collect())
}

fn check_count(count: usize) -> Result<(), String> {
    match count {
        0..=MAX_PORTS => Ok(()),
        _ => Err(format!("expected at most {MAX_PORTS} ports, found {count}")),
    }
}

fn expand(text: &str) -> Result<Vec<PublishedPort>, String> {
    let raw = if text.contains('=') {
        split_long_form(text)?
    } else {
        split_short_form(text)
    };
    let fail = || format!("expected a port such as 8080:80, 80 or 53:53/udp, found {text:?}");
    let target = parse_range(raw.target).ok_or_else(fail)?;
    let published: Vec<u16> = match raw.published {
        "" | "0" => vec![0; target.len()],
        numbers => parse_range(numbers).ok_or_else(fail)?.collect(),
    };
    // A single target with a published range uses the first free port of the range.
    let (published, last) = match (target.len(), published.as_slice()) {
        (1, [first, .., last]) => (vec![*first], *last),
        _ => (published, 0),
    };
    if published.len() != target.len() {
        return Err(format!(
            "the ranges {} and {} differ in length",
            raw.published, raw.target
        ));
    }
    let protocol = match raw.protocol {
        "tcp" => Protocol::Tcp,
        "udp" => Protocol::Udp,
        "sctp" => Protocol::Sctp,
        other => return Err(format!("expected the protocol tcp, udp or sctp, found {other:?}")),
    };
    let host_ip = parse_host_address(raw.address)?;
    let pairs = published.into_iter().zip(target);
    let ports = pairs.map(|(published, target)| PublishedPort {
        published_last: last,
        target,
        published,
        protocol,
        mode: raw.mode,
        host_ip,
    });
    Ok(ports.collect())
}

fn split_short_form(text: &str) -> RawPort<'_> {
    let (ports, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let (rest, target) = ports.rsplit_once(':').unwrap_or(("", ports));
    let (address, published) = rest.rsplit_once(':').unwrap_or(("", rest));
    RawPort {
        address,
        published,
        target,
        protocol,
        mode: PortMode::Ingress,
    }
}

fn split_long_form(text: &str) -> Result<RawPort<'_>, String> {
    let mut raw = RawPort {
        address: "",
        published: "",
        target: "",
        protocol: "tcp",
        mode: PortMode::Ingress,
    };
    for part in text.split(',') {
        match part.split_once('=') {
            Some(("target", value)) => raw.target = value,
            Some(("published", value)) => raw.published = value,
            Some(("protocol", value)) => raw.protocol = value,
            Some(("host_ip" | "host-ip", value)) => raw.address = value,
            Some(("mode", "host")) => raw.mode = PortMode::Host,
            Some(("mode", "ingress")) => raw.mode = PortMode::Ingress,
            Some(("mode", other)) => {
                return Err(format!("expected mode=ingress or mode=host, found {other:?}"));
            }
            _ => {
                return Err(format!(
                    "expected published=, target=, protocol=, mode= or host_ip=, found {part:?}"
                ));
            }
        }
    }
    Ok(raw)
}

/// Parses the host address to publish on. An empty or unspecified address means all addresses.
fn parse_host_address(text: &str) -> Result<Option<IpAddr>, String> {
    let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let bare = bare.unwrap_or(text);
    if bare.is_empty() {
        return Ok(None);
    }
    let fail = |_error| format!("expected an address of the host such as 127.0.0.1 or [::1], found {text:?}");
    let address: IpAddr = bare.parse().map_err(fail)?;
    Ok((!address.is_unspecified()).then_some(address))
}

fn parse_range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let (first, last): (u16, u16) = (first.parse().ok()?, last.parse().ok()?);
    (first > 0 && first <= last).then_some(first..=last)
}

/// Formats ports as `service ls` does: `*:8080->80/tcp`, with consecutive ports merged as
/// `*:8080-8081->80-81/tcp`.
pub(crate) fn format_ports(ports: &[PublishedPort]) -> String {
    let mut sorted: Vec<&PublishedPort> = ports.iter().collect();
    sorted.sort_by_key(|port| {
        (
            port.host_ip,
            port.protocol,
            port.mode,
            port.published,
            port.target,
        )
    });
    let mut runs: Vec<(&PublishedPort, u16)> = Vec::new();
    for port in sorted {
        match runs.last_mut() {
            Some((first, more)) if extends_run(first, *more, port) => *more += 1,
            _ => runs.push((port, 0)),
        }
    }
    let texts: Vec<String> = runs
        .into_iter()
        .map(|(first, more)| format_run(first, more))
        .collect();
    texts.join(", ")
}

/// Returns whether `port` directly follows the run of `first` and `more` further ports.
fn extends_run(first: &PublishedPort, more: u16, port: &PublishedPort) -> bool {
    let expected = PublishedPort {
        target: first.target.saturating_add(more + 1),
        published: first.published.saturating_add(more + 1),
        ..*first
    };
    first.published > 0 && first.published_last == 0 && expected == *port
}

fn format_run(first: &PublishedPort, more: u16) -> String {
    let address = match first.host_ip {
        None => "*".to_owned(),
        Some(IpAddr::V4(address)) => address.to_string(),
        Some(IpAddr::V6(address)) => format!("[{address}]"),
    };
    let numbers = |from: u16| match more {
        0 => from.to_string(),
        more => format!("{from}-{}", from.saturating_add(more)),
    };
    let published = match first.published {
        0 => "?".to_owned(),
        from if first.published_last > 0 => format!("{from}-{}", first.published_last),
        from => numbers(from),
    };
    let protocol = first.protocol.name();
    format!("{address}:{published}->{}/{protocol}", numbers(first.target))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_formats_all_forms() {
        for (text, expect) in [
            ("8080:80", "*:8080->80/tcp"),
            ("80", "*:?->80/tcp"),
            ("53:53/udp", "*:53->53/udp"),
            ("3868:3868/sctp", "*:3868->3868/sctp"),
            ("127.0.0.1:8080:80/udp", "127.0.0.1:8080->80/udp"),
            ("127.0.0.1::80", "127.0.0.1:?->80/tcp"),
            ("[::1]:8080:80", "[::1]:8080->80/tcp"),
            ("0.0.0.0:8080:80", "*:8080->80/tcp"),
            ("[::]:8080:80", "*:8080->80/tcp"),
            ("9000-9002:7000-7002", "*:9000-9002->7000-7002/tcp"),
            ("8000-8010:80", "*:8000-8010->80/tcp"),
            ("7000-7001", "*:?->7000/tcp, *:?->7001/tcp"),
            (
                "mode=host,target=80,published=8080,protocol=udp",
                "*:8080->80/udp",
            ),
            ("target=80,host_ip=127.0.0.1,published=81", "127.0.0.1:81->80/tcp"),
            ("target=80", "*:?->80/tcp"),
        ] {
            assert_eq!(format_ports(&parse_ports(text).unwrap().0), expect, "{text}");
        }
        assert_eq!(parse_ports("80:80").unwrap().0[0].mode, PortMode::Ingress);
        assert_eq!(
            parse_ports("mode=host,target=80").unwrap().0[0].mode,
            PortMode::Host
        );
        let mixed: Vec<_> = ["81:1", "80:80", "82:2"]
            .iter()
            .flat_map(|text| parse_ports(text).unwrap().0)
            .collect();
        assert_eq!(format_ports(&mixed), "*:80->80/tcp, *:81-82->1-2/tcp");
    }

    #[test]
    fn errors_describe_expected_syntax() {
        for (text, expect) in [
            ("", "expected a port such as"),
            ("x:y", "expected a port such as"),
            ("0", "expected a port such as"),
            ("70000:80", "expected a port such as"),
            ("8000-8010:80-81", "differ in length"),
            ("53:53/dccp", "the protocol tcp, udp or sctp"),
            ("localhost:80:80", "expected an address of the host"),
            ("published=80", "expected a port such as"),
            ("target=80,mode=all", "mode=ingress or mode=host"),
            ("target=80,port=9", "host_ip="),
        ] {
            let error = parse_ports(text).unwrap_err();
            assert!(error.contains(expect), "{text}: {error}");
        }
    }

    #[test]
    fn patterns_match_by_target() {
        let udp = parse_ports("5353:53/udp").unwrap().0[0];
        for (text, expect) in [
            ("53", true),
            ("53/udp", true),
            ("53/tcp", false),
            ("5353:53", true),
            ("5354:53", false),
            ("5353", false),
            ("target=53,protocol=tcp", false),
        ] {
            assert_eq!(parse_port_pattern(text).unwrap().matches(&udp), expect, "{text}");
        }
    }
}
