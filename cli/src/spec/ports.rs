//! Parses and formats published ports, in the short form `[[address:]published:]target[/protocol]` and the
//! long form.
//!
//! As in Swarm, a port is published on every node unless its mode is `host`, and a missing published port is
//! allocated.

use shoal_core::{
    model::{
        PortMode, PublishedPort,
        syntax::{PortError, PortFields},
    },
    request::limits::MAX_PORTS,
};
use std::net::IpAddr;

/// One value of `--publish`. A range yields several ports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Ports(pub(crate) Vec<PublishedPort>);

/// One value of `--publish-rm`. As in Docker it matches by target port, and by any other field that is given.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PortPattern {
    ports: Vec<PublishedPort>,
    any_protocol: bool,
    text: String,
}

impl PortPattern {
    /// Returns a warning if the pattern matches none of the ports.
    pub(super) fn unmatched(&self, ports: &[PublishedPort]) -> Option<String> {
        let matches = ports.iter().any(|port| self.matches(port));
        (!matches).then(|| {
            format!(
                "--publish-rm {} matches nothing; it takes the port inside the container",
                self.text
            )
        })
    }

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
        text: text.to_owned(),
        any_protocol: !text.contains('/') && !text.contains("protocol="),
    })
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
    let fields = if text.contains('=') {
        split_long_form(text)?
    } else {
        PortFields::split(text)
    };
    match fields.expand() {
        Ok(ports) => Ok(ports.collect()),
        Err(PortError::Number) => Err(format!(
            "expected a port such as 8080:80, 80 or 53:53/udp, found {text:?}"
        )),
        Err(PortError::RangeLengths) => Err(format!(
            "the ranges {} and {} differ in length",
            fields.published, fields.target
        )),
        Err(error) => Err(error.to_string()),
    }
}

fn split_long_form(text: &str) -> Result<PortFields<'_>, String> {
    let mut fields = PortFields::default();
    for part in text.split(',') {
        match part.split_once('=') {
            Some(("target", value)) => fields.target = value,
            Some(("published", value)) => fields.published = value,
            Some(("protocol", value)) => fields.protocol = value,
            Some(("host_ip" | "host-ip", value)) => fields.address = value,
            Some(("mode", value)) => {
                let fail = || format!("expected mode=ingress or mode=host, found {value:?}");
                fields.mode = PortMode::from_name(value).ok_or_else(fail)?;
            }
            _ => {
                return Err(format!(
                    "expected published=, target=, protocol=, mode= or host_ip=, found {part:?}"
                ));
            }
        }
    }
    Ok(fields)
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

/// Returns whether `port` continues the range that consists of `first` and the `more` ports after it.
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
