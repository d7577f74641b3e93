//! Validates network specs, address pools, network aliases and containers' DNS settings.
//!
//! Whether a subnet is free depends on the store and is checked by `request`.

mod owned;
mod ranges;

use super::{FieldErrors, labels, names};
use crate::{
    model::{
        AddressPools, ContainerSpec, DnsSpec, ENCRYPTED, INGRESS, MTU_OPTION, NetworkDriver, NetworkMode,
        NetworkSpec, NetworkUse, TaskSpec, UnderlayConfig,
    },
    request::rejection::FieldError,
};
use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

/// Names with a special meaning in service specs or in Docker.
const RESERVED_NAMES: [&str; 5] = [INGRESS, "host", "none", "bridge", "default"];

/// Maximum networks per service. Each is an interface in every container.
const MAX_NETWORKS: usize = 256;
/// Maximum aliases of a service in one network.
const MAX_ALIASES: usize = 64;
/// Maximum DNS servers, search domains or options; well above resolv.conf's traditional three and six.
const MAX_DNS_ENTRIES: usize = 32;
/// Maximum extra /etc/hosts entries.
const MAX_HOSTS: usize = 1024;
/// Maximum driver options.
const MAX_OPTIONS: usize = 64;
/// Maximum nodes with their own options for one network.
const MAX_NODE_OPTIONS: usize = 1024;
const MAX_POOLS: usize = 16;
/// The smallest MTU of a link that carries IPv6 (RFC 8200).
const MIN_IPV6_MTU: u32 = 1280;
/// Maximum size of the stored create request, ample for the largest valid IPAM settings.
const MAX_CREATED_WITH: usize = 64 << 10;

/// Validates a network spec.
pub fn network(spec: &NetworkSpec) -> Vec<FieldError> {
    let mut errors = FieldErrors::default();
    if spec.node.is_some() {
        owned::check(&mut errors, spec);
        return errors.list;
    }
    names::check_resolvable(&mut errors, "name", &spec.name);
    if spec.ingress {
        ingress(&mut errors, spec);
    } else {
        body(&mut errors, spec);
    }
    errors.list
}

/// Validates a replacement for the `ingress` network.
fn ingress(errors: &mut FieldErrors, spec: &NetworkSpec) {
    if spec.name != INGRESS {
        errors.expected("ingress", "the name \"ingress\"", format!("{:.64?}", spec.name));
    }
    if spec.driver != NetworkDriver::Overlay || spec.internal || spec.config_only || spec.without_ipv4 {
        errors.invalid(
            "ingress",
            "it must be an overlay network with IPv4 that is neither internal nor config-only",
        );
    }
    settings(errors, spec);
}

/// Validates an ordinary network's spec, except for the syntax of its name, which a stack may supply.
pub(super) fn body(errors: &mut FieldErrors, spec: &NetworkSpec) {
    reserved_name(errors, spec);
    if spec.node.is_some() {
        errors.invalid("node", "a stack's network cannot belong to one node");
    }
    if spec.ingress {
        errors.invalid(
            "ingress",
            format!("the cluster has its network {INGRESS:?} already"),
        );
    }
    settings(errors, spec);
}

fn reserved_name(errors: &mut FieldErrors, spec: &NetworkSpec) {
    if RESERVED_NAMES.contains(&spec.name.as_str()) {
        errors.invalid("name", format!("{:?} is a reserved network name", spec.name));
    }
}

fn settings(errors: &mut FieldErrors, spec: &NetworkSpec) {
    if spec.created_with.len() > MAX_CREATED_WITH {
        errors.expected("created_with", "at most 64 KiB", spec.created_with.len());
    }
    labels(errors, "labels", &spec.labels);
    if spec.options.len() > MAX_OPTIONS {
        errors.expected("options", "at most 64", spec.options.len());
    }
    labels(errors, "options", &spec.options);
    let encrypted = spec.options.get(ENCRYPTED);
    if let Some(other) = encrypted.filter(|value| !is_boolean(value)) {
        errors.expected(
            "options.encrypted",
            "true (or nothing) or false",
            format!("{other:.64?}"),
        );
    }
    mtu(errors, spec);
    ranges::check(errors, spec);
    underlay(errors, spec);
}

fn mtu(errors: &mut FieldErrors, spec: &NetworkSpec) {
    let option = spec.options.get(MTU_OPTION);
    let Some(text) = option.filter(|text| *text != "0" && !spec.driver.is_underlay()) else {
        return;
    };
    let needs_ipv6 = spec.ipv6_names == Some(true) || spec.without_ipv4;
    let expected = match spec.mtu() {
        None => "an MTU that leaves containers 68 to 65535 bytes",
        Some(mtu) if needs_ipv6 && mtu < MIN_IPV6_MTU => {
            "an MTU that leaves containers the 1280 bytes that IPv6 needs"
        }
        Some(_) => return,
    };
    errors.expected(format!("options.{MTU_OPTION}"), expected, format!("{text:.64?}"));
}

/// Validates per-node options, and the options of macvlan and ipvlan networks.
fn underlay(errors: &mut FieldErrors, spec: &NetworkSpec) {
    if spec.node_options.len() > MAX_NODE_OPTIONS {
        return errors.expected(
            "node_options",
            "those of at most 1024 nodes",
            spec.node_options.len(),
        );
    }
    for options in spec
        .node_options
        .values()
        .filter(|options| options.len() > MAX_OPTIONS)
    {
        errors.expected("node_options", "at most 64 for a node", options.len());
    }
    if spec.config_only || spec.options.len() > MAX_OPTIONS {
        return;
    }
    let of_nodes = spec.node_options.values().map(|options| {
        let mut all = spec.options.clone();
        all.extend(options.clone());
        all
    });
    let common = spec.node_options.is_empty().then(|| spec.options.clone());
    for options in of_nodes.chain(common) {
        if let Err(error) = UnderlayConfig::from_options(spec.driver, &options) {
            errors.invalid(format!("options.{}", error.option), error.message);
            return;
        }
    }
    if spec.driver.is_underlay() && spec.is_encrypted() {
        errors.invalid(
            "options.encrypted",
            "macvlan and ipvlan networks cannot be encrypted",
        );
    }
}

/// Returns whether `value` is a recognized boolean. A typo must not silently decide whether traffic is
/// encrypted.
fn is_boolean(value: &str) -> bool {
    let words = ["", "true", "1", "yes", "on", "false", "0"];
    words.contains(&value.to_ascii_lowercase().as_str())
}

pub(super) fn subnet(errors: &mut FieldErrors, field: &str, subnet: IpNet) {
    // The smallest allowed subnet fits five tasks and a VIP. The largest is more than any cluster needs.
    let (lengths, expected) = match subnet {
        IpNet::V4(_) => (8..=29, "a length of /8 to /29"),
        IpNet::V6(_) => (48..=112, "a length of /48 to /112"),
    };
    if !lengths.contains(&subnet.prefix_len()) {
        errors.expected(field, expected, subnet);
    }
    if subnet.addr() != subnet.network() {
        errors.expected(field, &format!("{}", subnet.trunc()), subnet);
    }
    if let Some(purpose) = reserved(subnet) {
        errors.invalid(field, format!("{subnet} is {purpose}"));
    }
}

/// Describes the special-purpose range that the subnet overlaps, if any.
fn reserved(subnet: IpNet) -> Option<&'static str> {
    let v4 = |a, b, c, d, length| IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(a, b, c, d), length));
    let v6 = |first, length| {
        IpNet::V6(Ipv6Net::new_assert(
            Ipv6Addr::new(first, 0, 0, 0, 0, 0, 0, 0),
            length,
        ))
    };
    let all = [
        (v4(0, 0, 0, 0, 8), "of \"this network\" (0.0.0.0/8)"),
        (v4(127, 0, 0, 0, 8), "for loopback"),
        (v4(169, 254, 0, 0, 16), "link-local"),
        (v4(224, 0, 0, 0, 4), "for multicast"),
        (v4(240, 0, 0, 0, 4), "reserved"),
        (v6(0, 8), "reserved"),
        (v6(0xfe80, 10), "link-local"),
        (v6(0xff00, 8), "for multicast"),
    ];
    all.into_iter()
        .find(|(range, _)| range.contains(&subnet) || subnet.contains(range))
        .map(|(_, purpose)| purpose)
}

/// Validates a cluster's address pools.
pub(super) fn pools(errors: &mut FieldErrors, pools: &AddressPools) {
    if pools.v4.len() > MAX_POOLS {
        return errors.expected("pools.v4", "at most 16 ranges", pools.v4.len());
    }
    if pools.v4.is_empty() {
        errors.expected("pools.v4", "1 to 16 ranges", 0);
    }
    let length = pools.v4_subnet_length;
    if !(8..=29).contains(&length) {
        errors.expected("pools.v4_subnet_length", "8 to 29", length);
    }
    for (n, pool) in pools.v4.iter().enumerate() {
        let field = format!("pools.v4[{n}]");
        if pool.prefix_len() < 8 || pool.prefix_len() > length {
            errors.expected(field.as_str(), &format!("a length of /8 to /{length}"), pool);
        }
        if pool.addr() != pool.network() {
            errors.expected(field.as_str(), &pool.trunc().to_string(), pool);
        }
        if let Some(purpose) = reserved(IpNet::V4(*pool)) {
            errors.invalid(field.as_str(), format!("{pool} is {purpose}"));
        }
        if let Some(other) = pools.v4[..n]
            .iter()
            .find(|other| other.contains(pool) || pool.contains(*other))
        {
            errors.invalid(field, format!("{pool} overlaps {other}"));
        }
    }
    if let Some(pool) = pools.v6 {
        let local = Ipv6Net::new_assert(Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 0), 8);
        if pool.prefix_len() != 48 || !local.contains(&pool) || pool.addr() != pool.network() {
            errors.expected("pools.v6", "a unique local /48, of fd00::/8", pool);
        }
    }
}

/// Validates the MAC address of a container's first interface.
pub(super) fn mac_address(errors: &mut FieldErrors, spec: &ContainerSpec) {
    if spec.mac_address.is_some() && spec.network != NetworkMode::Networks {
        errors.invalid(
            "task.container.mac_address",
            "the container has no interface of its own to give a MAC address: attach it to a network",
        );
    }
}

/// Validates a task's network mode and network attachments.
pub(super) fn uses(errors: &mut FieldErrors, task: &TaskSpec, is_standalone: bool) {
    let networks = &task.networks;
    let other = task.container.network_service.as_deref();
    if other.is_some() != (task.container.network == NetworkMode::Service) {
        errors.invalid(
            "task.container.network",
            "a service name is required for network mode service, and not allowed otherwise",
        );
    }
    if let Some(other) = other.filter(|other| other.is_empty() || other.len() > super::MAX_NAME_BYTES) {
        errors.expected(
            "task.container.network",
            "a service's name",
            format!("{other:.64?}"),
        );
    }
    let dns = &task.container.dns;
    let settings_given = [
        ("servers", !dns.servers.is_empty()),
        ("search", !dns.search.is_empty()),
        ("options", !dns.options.is_empty()),
    ];
    for (part, _) in settings_given
        .iter()
        .filter(|(_, given)| *given && other.is_some())
    {
        errors.invalid(
            format!("task.container.dns.{part}"),
            "DNS settings come from the container whose network is shared: set them there",
        );
    }
    match task.container.network {
        NetworkMode::Networks => {}
        NetworkMode::Host | NetworkMode::None | NetworkMode::Service if networks.is_empty() => {}
        NetworkMode::Host => errors.invalid(
            "task.networks",
            "a container on the host's network cannot join other networks",
        ),
        NetworkMode::None => errors.invalid(
            "task.networks",
            "a container with network mode none cannot join networks",
        ),
        NetworkMode::Service => errors.invalid(
            "task.networks",
            "a container that shares another one's network cannot join other networks",
        ),
    }
    if networks.len() > MAX_NETWORKS {
        return errors.expected("task.networks", "at most 256", networks.len());
    }
    let mut named = BTreeSet::new();
    for (n, used) in networks.iter().enumerate() {
        let field = format!("task.networks[{n}]");
        if used.network.is_empty() || used.network.len() > super::MAX_NAME_BYTES {
            errors.expected(
                format!("{field}.network"),
                "a network's name or id",
                format!("{:.64?}", used.network),
            );
        }
        if !named.insert(&used.network) {
            errors.invalid(
                format!("{field}.network"),
                format!("network {:?} is named twice", used.network),
            );
        }
        attachment(errors, &field, used, is_standalone);
    }
}

/// Validates a service's driver options, aliases and links in one network.
fn attachment(errors: &mut FieldErrors, field: &str, used: &NetworkUse, is_standalone: bool) {
    if used.options.len() > MAX_OPTIONS {
        errors.expected(format!("{field}.options"), "at most 64", used.options.len());
    }
    labels(errors, &format!("{field}.options"), &used.options);
    // Clients pass container names as aliases and link targets.
    let needs_check = |name: &&String| !(is_standalone && names::is_container_name(name));
    if used.aliases.len() > MAX_ALIASES {
        errors.expected(format!("{field}.aliases"), "at most 64", used.aliases.len());
    }
    for (m, alias) in used
        .aliases
        .iter()
        .enumerate()
        .filter(|(_, alias)| needs_check(alias))
    {
        names::check_dns(errors, &format!("{field}.aliases[{m}]"), alias);
    }
    if used.links.len() > MAX_ALIASES {
        errors.expected(format!("{field}.links"), "at most 64", used.links.len());
    }
    for (m, (name, target)) in used.links.iter().enumerate() {
        for name in [name, target].into_iter().filter(needs_check) {
            names::check_dns(errors, &format!("{field}.links[{m}]"), name);
        }
    }
}

/// Validates a container's DNS settings.
pub(super) fn dns(errors: &mut FieldErrors, dns: &DnsSpec) {
    let field = |name: &str| format!("task.container.dns.{name}");
    for (name, count) in [
        ("servers", dns.servers.len()),
        ("search", dns.search.len()),
        ("options", dns.options.len()),
    ] {
        if count > MAX_DNS_ENTRIES {
            errors.expected(field(name), "at most 32", count);
        }
    }
    for (n, server) in dns.servers.iter().enumerate() {
        if server.is_unspecified() || server.is_multicast() {
            errors.expected(field(&format!("servers[{n}]")), "the address of one host", server);
        }
    }
    for (n, domain) in dns.search.iter().enumerate() {
        // A single dot disables the search list, as in resolv.conf.
        if domain != "." {
            names::check_dns(
                errors,
                &field(&format!("search[{n}]")),
                domain.trim_end_matches('.'),
            );
        }
    }
    for (n, option) in dns.options.iter().enumerate() {
        let (name, value) = option.split_once(':').unwrap_or((option, "0"));
        let word = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
        let number = !value.is_empty() && value.len() <= 5 && value.bytes().all(|b| b.is_ascii_digit());
        if name.is_empty() || name.len() > 32 || !name.chars().all(word) || !number {
            errors.expected(
                field(&format!("options[{n}]")),
                "an option of resolv.conf such as ndots:2",
                format!("{option:.64?}"),
            );
        }
    }
}

/// Validates extra /etc/hosts entries.
pub(super) fn hosts(errors: &mut FieldErrors, hosts: &[(String, String)]) {
    if hosts.len() > MAX_HOSTS {
        errors.expected("task.container.extra_hosts", "at most 1024", hosts.len());
    }
    for (n, (name, address)) in hosts.iter().enumerate() {
        let field = format!("task.container.extra_hosts[{n}]");
        names::check_dns(errors, &field, name);
        if address != "host-gateway" && address.parse::<IpAddr>().is_err() {
            errors.expected(field, "an IP address or host-gateway", format!("{address:.64?}"));
        }
    }
}
