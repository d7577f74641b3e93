//! Generates a container's `/etc/hostname`, `/etc/hosts` and `/etc/resolv.conf`.

use std::net::IpAddr;

use super::{SpecError, command};
use crate::container::spec::{ContainerSpec, Network};
use crate::host::HostFacts;

/// Docker's default `/etc/hosts` for a container that is not on the host network.
const DEFAULT_HOSTS: &str = "127.0.0.1\tlocalhost\n\
    ::1\tlocalhost ip6-localhost ip6-loopback\n\
    fe00::0\tip6-localnet\n\
    ff00::0\tip6-mcastprefix\n\
    ff02::1\tip6-allnodes\n\
    ff02::2\tip6-allrouters\n";

/// The embedded DNS server of a private network, at the same address as Docker's.
const RESOLVER: &str = "nameserver 127.0.0.11\n";

/// The host's files at container creation. A missing file is empty.
#[derive(Debug, Clone, Default)]
pub struct HostFiles {
    pub hosts: String,
    pub resolv_conf: String,
}

/// The contents of the container's files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NetworkFiles {
    pub hostname: String,
    pub hosts: String,
    pub resolv_conf: String,
}

/// Generates the files from the spec and the host's files.
pub fn network_files(
    spec: &ContainerSpec,
    host: &HostFacts,
    files: &HostFiles,
) -> Result<NetworkFiles, SpecError> {
    let hostname = command::hostname(spec, host)?;
    Ok(NetworkFiles {
        hosts: hosts(spec, files, &hostname)?,
        resolv_conf: resolv_conf(spec, files)?,
        hostname: format!("{hostname}\n"),
    })
}

fn hosts(spec: &ContainerSpec, files: &HostFiles, hostname: &str) -> Result<String, SpecError> {
    let mut text = match spec.network {
        Network::Host => with_newline(&files.hosts),
        Network::None | Network::Private => DEFAULT_HOSTS.to_owned(),
    };
    for (index, (name, address)) in spec.dns.extra_hosts.iter().enumerate() {
        let field = format!("dns.extra_hosts[{index}]");
        check_word(&field, name)?;
        check_ip(&field, address)?;
        text.push_str(&format!("{address}\t{name}\n"));
    }
    if spec.network != Network::Private && !spec.addresses.is_empty() {
        return Err(SpecError::new(
            "addresses",
            "only a container on a private network can have addresses; remove them",
        ));
    }
    let names = host_names(hostname, spec.domainname.as_deref());
    for address in &spec.addresses {
        text.push_str(&format!("{address}\t{names}\n"));
    }
    Ok(text)
}

/// Returns the names for `/etc/hosts` in Docker's order: the FQDN, which `hostname -f` prints, then its first
/// label.
fn host_names(hostname: &str, domain: Option<&str>) -> String {
    let fqdn = match domain {
        Some(domain) => format!("{hostname}.{domain}"),
        None => hostname.to_owned(),
    };
    match fqdn.split_once('.') {
        Some((short, _)) => format!("{fqdn} {short}"),
        None => fqdn,
    }
}

/// Returns the host's resolv.conf, with each directive that the spec sets replaced.
fn resolv_conf(spec: &ContainerSpec, files: &HostFiles) -> Result<String, SpecError> {
    let dns = &spec.dns;
    let mut servers = String::new();
    for (index, server) in dns.servers.iter().enumerate() {
        check_ip(&format!("dns.servers[{index}]"), server)?;
        servers.push_str(&format!("nameserver {server}\n"));
    }
    let mut options = dns.options.clone();
    if spec.network == Network::Private {
        RESOLVER.clone_into(&mut servers);
        // Default to `ndots:0`, so that a dotless name such as a service name is looked up as it is, before
        // search domains are appended.
        let has_ndots = |text: &str| text.split_whitespace().any(|word| word.starts_with("ndots:"));
        if options.is_empty() {
            options = directive_values(files, "options").map(str::to_owned).collect();
        }
        if !options.iter().any(|option| has_ndots(option)) {
            options.push("ndots:0".to_owned());
        }
    }
    let replaced = |keyword: &str| match keyword {
        "nameserver" => !servers.is_empty(),
        "search" | "domain" => !dns.search.is_empty(),
        "options" => !options.is_empty(),
        // Drop the host's comment lines: they describe its resolv.conf, not ours.
        other => spec.network == Network::Private && other.starts_with(['#', ';']),
    };
    let mut text: String = with_newline(&files.resolv_conf)
        .split_inclusive('\n')
        .filter(|line| !replaced(line.split_whitespace().next().unwrap_or("")))
        .collect();
    text.push_str(&servers);
    for (keyword, words, checked) in [
        ("search", &dns.search, &dns.search),
        ("options", &options, &dns.options),
    ] {
        for (index, one) in checked.iter().enumerate() {
            check_word(&format!("dns.{keyword}[{index}]"), one)?;
        }
        if !words.is_empty() && *words != ["."] {
            text.push_str(&format!("{keyword} {}\n", words.join(" ")));
        }
    }
    Ok(text)
}

/// Returns the value of each `keyword` line in the host's resolv.conf.
fn directive_values<'a>(files: &'a HostFiles, keyword: &'a str) -> impl Iterator<Item = &'a str> {
    let rest = move |line: &'a str| line.trim().strip_prefix(keyword);
    let words = files.resolv_conf.lines().filter_map(rest);
    words
        .filter(|rest| rest.starts_with(char::is_whitespace))
        .map(str::trim)
}

fn check_ip(field: &str, text: &str) -> Result<(), SpecError> {
    match text.parse::<IpAddr>() {
        Ok(_address) => Ok(()),
        Err(_invalid) => Err(SpecError::new(field, format!("{text:?} is not an IP address"))),
    }
}

fn check_word(field: &str, text: &str) -> Result<(), SpecError> {
    let bad = |c: char| c.is_whitespace() || c.is_control() || c == '#';
    if text.is_empty() || text.contains(bad) {
        return Err(SpecError::new(
            field,
            format!("expected one word, found {text:?}"),
        ));
    }
    Ok(())
}

fn with_newline(text: &str) -> String {
    let mut text = text.to_owned();
    if !text.is_empty() && !text.ends_with('\n') {
        text.push('\n');
    }
    text
}
