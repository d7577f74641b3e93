//! The network status reported to the worker.
//!
//! The engine recomputes it after each read or change.

mod paths;

use self::paths::Topology;
use crate::message::BindFailure;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::SystemTime;

use super::Engine;
use crate::address::Prefix;
use crate::desired::{EndpointId, NetworkId, PortKey, Revision};
use crate::nft::{Family, ForeignChain};
use crate::nodes::{Defect, Unreachable};
use crate::observed::Side;
use crate::plan;
use crate::plan::mesh::is_mesh_address;
use crate::rtnl::Route;
use crate::wireguard::{Kind, PublicKey};

/// Number of consecutive failed reconciliations, one second apart, before a problem is reported. Shorter
/// failures are treated as transient.
const MIN_FAILED_ROUNDS: u32 = 3;

/// The text of `EADDRINUSE`.
const IN_USE: &str = "Address already in use";

/// The status of the node's network.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NetStatus {
    /// The revision of the applied tables.
    pub revision: Revision,
    /// Broken endpoints, with the reason.
    pub lost: BTreeMap<EndpointId, String>,
    /// Current problems and their remedies.
    pub problems: Vec<Problem>,
    /// The host's routes that Shoal did not create.
    pub routes: Vec<HostRoute>,
    /// Number of repairs after external changes.
    pub healed: u64,
    /// Number of times that the whole desired state was compared with the kernel's.
    pub full_checks: u64,
    /// The state of `shoal-net`.
    pub names: NamesState,
    /// Published ports that could not be bound, each with the process that uses it or the error. They forward
    /// no traffic until a retry succeeds.
    pub ports_taken: BTreeMap<PortKey, BindFailure>,
    /// Endpoints without DNS, with the reason. They are retried.
    pub dns_failures: BTreeMap<EndpointId, String>,
    /// The status of the encrypted mesh, or `None` if the node has no key.
    pub mesh: Option<MeshStatus>,
    /// Nodes that are unreachable through the tunnel or the mesh, by node address and UDP port.
    pub unreachable: BTreeMap<SocketAddr, Unreachable>,
    /// Nodes with a lossy or slow path, by node address and UDP port.
    pub degraded: BTreeMap<SocketAddr, Defect>,
    /// The path MTU, as `[measured, expected]`, of each node for which it is lower than expected. Paths
    /// through the WireGuard mesh are keyed by the node's mesh address.
    pub path_mtus: BTreeMap<IpAddr, [u32; 2]>,
    /// The ports of routes that the host's firewall closes.
    pub closed_ports: BTreeSet<u16>,
    /// The facts that decide what these findings mean.
    pub topology: Topology,
}

/// The status of a node's WireGuard device.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MeshStatus {
    /// The node's public key.
    pub key: PublicKey,
    /// The key that the node is about to rotate to.
    pub next_key: Option<PublicKey>,
    /// The WireGuard implementation in use.
    pub kind: Kind,
    /// The latest handshake with each node, by node address.
    pub handshakes: BTreeMap<IpAddr, SystemTime>,
}

/// The state of `shoal-net`, the process that serves DNS and holds published ports.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum NamesState {
    /// The process is starting or receiving its initial state.
    #[default]
    Starting,
    /// The process is serving the applied tables.
    Serving {
        /// The process id.
        pid: u32,
    },
    /// The process could not be started or is failing requests. It is retried.
    Down {
        /// The cause.
        reason: String,
    },
}

/// A network problem to report to the user.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Problem {
    /// The description.
    pub description: String,
    /// The command or setting that would fix the problem.
    pub remedy: String,
    /// How much the problem matters.
    pub effect: Effect,
    /// The address of the node whose path has the problem.
    pub peer: Option<IpAddr>,
    /// Whether the failure of that node would explain the problem too.
    pub peer_may_be_dead: bool,
}

/// What a problem means for traffic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// Some of the cluster's own traffic does not arrive.
    Blocking,
    /// The cluster's own traffic arrives, but it is slowed down or visitors are kept out.
    Degrading,
    /// A peer is far away.
    Distance,
    /// The host has turned IPv6 off.
    NoIpv6,
}

/// Maximum length in bytes of a problem's description or remedy. Slightly below what the managers accept.
const MAX_TEXT_LEN: usize = 1000;
/// Maximum length in bytes of a reason that is embedded in a description.
pub(crate) const MAX_REASON_LEN: usize = 700;

/// Maximum number of overlapping routes listed for one network.
const MAX_LISTED_ROUTES: usize = 3;
impl Problem {
    /// Creates a problem. Both texts are sanitized, because they may include names chosen by other tools, of
    /// any content and length.
    pub(super) fn new(description: &str, remedy: &str) -> Self {
        Self {
            description: sanitize_line(description, MAX_TEXT_LEN),
            remedy: sanitize_line(remedy, MAX_TEXT_LEN),
            effect: Effect::Blocking,
            peer: None,
            peer_may_be_dead: false,
        }
    }

    pub(super) fn with_peer(self, peer: IpAddr) -> Self {
        Self {
            peer: Some(peer),
            ..self
        }
    }

    fn with_effect(self, effect: Effect) -> Self {
        Self { effect, ..self }
    }
}

/// Replaces control characters and truncates the text to `max` bytes.
pub(crate) fn sanitize_line(text: &str, max: usize) -> String {
    let printed = |c: char| {
        if c.is_control() {
            char::REPLACEMENT_CHARACTER
        } else {
            c
        }
    };
    let printed: String = text.chars().map(printed).collect();
    if printed.len() <= max {
        return printed;
    }
    let cut = printed.floor_char_boundary(max.saturating_sub('…'.len_utf8()));
    format!("{}…", &printed[..cut])
}

fn family_name(chain: &ForeignChain) -> &'static str {
    match chain.family {
        2 => "ip",
        10 => "ip6",
        _ => "inet",
    }
}

/// Describes a firewall chain that keeps visitors away from the proxy.
fn closed_ports_problem(chain: &ForeignChain, ports: &BTreeSet<u16>) -> Problem {
    let family = family_name(chain);
    let table = &chain.table;
    let name = &chain.chain;
    let ports = Vec::from_iter(ports.iter().map(ToString::to_string));
    let commands = ports.iter().map(|port| match table.as_str() {
        plan::FIREWALLD => format!("firewall-cmd --permanent --add-port={port}/tcp && firewall-cmd --reload"),
        _ if chain
            .rules
            .iter()
            .flat_map(|rule| &rule.jump)
            .any(|name| name.starts_with("ufw")) =>
        {
            format!("ufw allow {port}/tcp")
        }
        _ => format!("add a rule to that chain that accepts TCP port {port}"),
    });
    let description = format!(
        "visitors cannot reach the routes: the firewall chain {name} of the table {family} {table} closes TCP port {}",
        ports.join(" and ")
    );
    Problem::new(&description, &Vec::from_iter(commands).join("; ")).with_effect(Effect::Degrading)
}

/// Describes a firewall chain that blocks forwarding and that Shoal must not modify.
fn firewall_problem(chain: &ForeignChain, link: &str) -> Problem {
    let family = family_name(chain);
    let table = &chain.table;
    let name = &chain.chain;
    let description = format!(
        "the firewall chain {name} of the table {family} {table} drops forwarded packets, including \
         container traffic"
    );
    // Users paste the command into a shell, so names must not be able to inject another command.
    let plain = |text: &str| {
        text.bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"_-.".contains(&b))
    };
    let remedy = if table == plan::FIREWALLD {
        format!("firewall-cmd --permanent --zone=trusted --add-interface={link} && firewall-cmd --reload")
    } else if plain(table) && plain(name) {
        format!(
            "nft insert rule {family} {table} {name} iifname {link} accept; \
             nft insert rule {family} {table} {name} oifname {link} accept"
        )
    } else {
        format!("make that chain accept traffic in and out of the link {link}")
    };
    Problem::new(&description, &remedy)
}

/// A route of the host that Shoal did not create.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct HostRoute {
    /// The destination.
    pub prefix: Prefix,
    /// The outgoing link.
    pub link: String,
}

impl NetStatus {
    /// Merges the engine's status. Returns whether anything changed.
    pub(crate) fn update_kernel(&mut self, kernel: &Self) -> bool {
        let mut new = Self {
            names: self.names.clone(),
            ports_taken: self.ports_taken.clone(),
            dns_failures: self.dns_failures.clone(),
            unreachable: self.unreachable.clone(),
            degraded: self.degraded.clone(),
            path_mtus: self.path_mtus.clone(),
            ..kernel.clone()
        };
        new.problems.extend(new.external_problems());
        self.replace_with(new)
    }

    /// Merges the status of `shoal-net`. Returns whether anything changed.
    pub(crate) fn update_process(
        &mut self,
        names: NamesState,
        ports_taken: BTreeMap<PortKey, BindFailure>,
        dns_failures: &BTreeMap<EndpointId, String>,
    ) -> bool {
        if self.names == names && self.ports_taken == ports_taken && self.dns_failures == *dns_failures {
            return false;
        }
        self.update_external(|new| {
            (new.names, new.ports_taken) = (names, ports_taken);
            new.dns_failures.clone_from(dns_failures);
        })
    }

    /// Sets the nodes that are unreachable on `port`. Returns whether anything changed.
    pub(crate) fn update_unreachable(
        &mut self,
        port: u16,
        unreachable: BTreeMap<IpAddr, Unreachable>,
    ) -> bool {
        self.update_external(|new| replace_port(&mut new.unreachable, port, unreachable))
    }

    /// Sets the nodes with a degraded path on `port`. Returns whether anything changed.
    pub(crate) fn update_degraded(&mut self, port: u16, degraded: BTreeMap<IpAddr, Defect>) -> bool {
        self.update_external(|new| replace_port(&mut new.degraded, port, degraded))
    }

    /// Replaces the reduced path MTUs of the WireGuard mesh (if `in_mesh`) or of the plain tunnel. Returns
    /// whether anything changed.
    pub(crate) fn update_path_mtus(
        &mut self,
        in_mesh: bool,
        path_mtus: BTreeMap<IpAddr, u32>,
        mtu: u32,
    ) -> bool {
        let path_mtus = path_mtus.into_iter().map(|(node, max)| (node, [max, mtu]));
        self.update_external(|new| {
            new.path_mtus.retain(|node, _| is_mesh_address(*node) != in_mesh);
            new.path_mtus.extend(path_mtus);
        })
    }

    /// Applies a change from outside the engine and updates the problems. Returns whether anything changed.
    fn update_external(&mut self, change: impl FnOnce(&mut Self)) -> bool {
        let before = self.external_problems();
        let mut new = self.clone();
        change(&mut new);
        new.problems.retain(|problem| !before.contains(problem));
        new.problems.extend(new.external_problems());
        self.replace_with(new)
    }

    /// Returns the problems detected outside the engine: those of `shoal-net` and of the paths to other
    /// nodes.
    fn external_problems(&self) -> Vec<Problem> {
        let dns_failures = dns_problem(&self.dns_failures);
        let process_problems = self.names.problem().into_iter().chain(dns_failures);
        process_problems.chain(self.path_problems()).collect()
    }

    fn replace_with(&mut self, mut new: Self) -> bool {
        new.problems.sort();
        let changed = *self != new;
        *self = new;
        changed
    }
}

impl NamesState {
    fn problem(&self) -> Option<Problem> {
        match self {
            Self::Starting | Self::Serving { .. } => None,
            Self::Down { reason } => Some(Problem::new(
                &format!(
                    "DNS for containers and published ports on the loopback device are unavailable: \
                     {reason}"
                ),
                "check the log of shoal-net, and that the program is installed",
            )),
        }
    }
}

/// Replaces the findings for one UDP port.
fn replace_port<T>(findings: &mut BTreeMap<SocketAddr, T>, port: u16, new: BTreeMap<IpAddr, T>) {
    findings.retain(|node, _| node.port() != port);
    findings.extend(
        new.into_iter()
            .map(|(node, finding)| (SocketAddr::new(node, port), finding)),
    );
}

/// Returns one problem that covers all endpoints without DNS, because the cause is usually the same.
fn dns_problem(dns_failures: &BTreeMap<EndpointId, String>) -> Option<Problem> {
    let (id, reason) = dns_failures.first_key_value()?;
    let others = match dns_failures.len() - 1 {
        0 => String::new(),
        count => format!(", and {count} more"),
    };
    Some(Problem::new(
        &format!("the container {id} has no DNS{others}: {reason}"),
        "retrying every second; check the log of shoal-net",
    ))
}

fn legacy_problem(family: Family, link: &str) -> Problem {
    let program = match family {
        Family::V4 => "iptables-legacy",
        Family::V6 => "ip6tables-legacy",
    };
    let description = format!(
        "the chain FORWARD of {program} drops forwarded packets, including container traffic (if that \
         program is missing, use the one without `-legacy`)"
    );
    let remedy =
        format!("{program} -I FORWARD -i {link} -j ACCEPT; {program} -I FORWARD -o {link} -j ACCEPT");
    Problem::new(&description, &remedy)
}

/// Describes the host routes through one link that overlap one network.
fn overlap_problem(by: &str, network: &NetworkId, routes: &[Prefix]) -> Problem {
    let first: Vec<String> = routes
        .iter()
        .take(MAX_LISTED_ROUTES)
        .map(ToString::to_string)
        .collect();
    let more = match routes.len().saturating_sub(MAX_LISTED_ROUTES) {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    let first = first.join(", ");
    let plural = if routes.len() == 1 { "" } else { "s" };
    Problem::new(
        &format!(
            "the host's route{plural} to {first}{more} by {by} and the network {network} overlap: on \
             this host, addresses of containers and services take precedence, and the others follow \
             that route"
        ),
        "recreate the network with another subnet (`shoal network create --subnet`), or remove that \
         route",
    )
    .with_effect(Effect::Degrading)
}

impl Engine {
    pub(crate) fn status(&self) -> &NetStatus {
        &self.status
    }

    /// Polls `iptables-legacy`. Shoal never modifies it, so only the reported problems can change.
    pub(super) fn poll_legacy(&mut self) {
        match self.kernel.legacy_blocked_families() {
            Ok(legacy) if legacy == self.observed.legacy => {}
            Ok(legacy) => {
                self.observed.legacy = legacy;
                self.status.problems = self.problems();
            }
            Err(error) => tracing::debug!(%error, "cannot poll iptables-legacy"),
        }
    }

    pub(super) fn update_status(&mut self) {
        let lost = self.desired.endpoints.keys().filter_map(|id| {
            let gone = || {
                let reason = self.missing.get(id).cloned();
                reason.unwrap_or_else(|| "its network namespace is gone".to_owned())
            };
            let exists = self.observed.endpoints.contains_key(id);
            let reason = self.rejected.get(id).cloned().or_else(|| (!exists).then(gone))?;
            Some((id.clone(), reason))
        });
        self.status.lost = lost.collect();
        self.status.problems = self.problems();
        self.status.closed_ports = self
            .closed_ports()
            .into_iter()
            .flat_map(|(_, ports)| ports)
            .collect();
        self.status.routes = self.routes();
        self.status.topology = Topology::of(&self.desired.tables.others, &self.observed);
        if self.status.mesh.is_none() {
            self.status.mesh = self.kernel.device.as_ref().map(super::mesh::initial_status);
        }
    }

    fn problems(&self) -> Vec<Problem> {
        let link = plan::host_link(&self.kernel.tag);
        let mut problems: Vec<_> = plan::blockers(&self.kernel.tag, &self.observed)
            .map(|chain| firewall_problem(chain, &link))
            .collect();
        problems.extend(
            self.observed
                .legacy
                .iter()
                .map(|family| legacy_problem(*family, &link)),
        );
        let closed = self.closed_ports();
        problems.extend(
            closed
                .iter()
                .map(|(chain, ports)| closed_ports_problem(chain, ports)),
        );
        problems.extend(self.overlap_problems());
        problems.extend(self.persistent_failure());
        problems.extend(self.mesh_problems());
        let pools = &self.desired.tables.node.pools;
        let v6 = pools.iter().any(|pool| !pool.address().is_ipv4());
        if v6 && !self.observed.has_v6(Side::Host) {
            let problem = Problem::new(
                "the host has no IPv6: containers can use it only with each other",
                "sysctl -w net.ipv6.conf.all.disable_ipv6=0",
            );
            problems.push(problem.with_effect(Effect::NoIpv6));
        }
        problems.sort();
        problems
    }

    fn closed_ports(&self) -> Vec<(&ForeignChain, BTreeSet<u16>)> {
        match &self.desired.tables.node.visited_ports {
            ports if ports.is_empty() => Vec::new(),
            ports => plan::closed_ports::find(ports, &self.observed),
        }
    }

    /// Returns the host routes of other programs that overlap the subnets in use.
    pub(super) fn overlapping_routes(&self) -> BTreeSet<Route> {
        let routes = plan::overlap::routes(&self.kernel.tag, &self.desired, &self.observed);
        routes.copied().collect()
    }

    /// Returns a problem if reconciliation has failed for several rounds.
    fn persistent_failure(&self) -> Option<Problem> {
        let (reason, _) = self
            .failure
            .as_ref()
            .filter(|(_, rounds)| *rounds >= MIN_FAILED_ROUNDS)?;
        let tunnel = self.desired.tables.others.tunnel();
        let remedy = match tunnel {
            Some(tunnel) if reason.contains(IN_USE) => format!(
                "check whether another program uses UDP port {}; retrying every second",
                tunnel.port
            ),
            _ => "check the log of shoald; retrying every second".to_owned(),
        };
        Some(Problem::new(
            &format!("cannot configure the container network on this node: {reason}"),
            &remedy,
        ))
    }

    /// Returns one problem for each pair of host link and network with overlapping routes.
    fn overlap_problems(&self) -> Vec<Problem> {
        let mut overlaps: BTreeMap<(String, &NetworkId), Vec<Prefix>> = BTreeMap::new();
        for route in plan::overlap::routes(&self.kernel.tag, &self.desired, &self.observed) {
            let link = route.via.link();
            let link = link.and_then(|link| self.observed.host.links.get(&link));
            let by = link.map_or_else(|| "no link".to_owned(), |link| format!("the link {}", link.name));
            for network in plan::overlap::networks(&self.desired, route) {
                overlaps.entry((by.clone(), network)).or_default().push(route.to);
            }
        }
        let overlaps = overlaps.iter();
        overlaps
            .map(|((by, network), routes)| overlap_problem(by, network, routes))
            .collect()
    }

    fn routes(&self) -> Vec<HostRoute> {
        let host = &self.observed.host;
        let own = host
            .link_by_name(&plan::host_link(&self.kernel.tag))
            .map(|link| link.index);
        let routes = host.foreign_routes.iter().filter(|route| route.to.length() > 0);
        let mut routes: Vec<_> = routes
            .filter_map(|route| {
                let link = route.via.link().filter(|link| Some(*link) != own)?;
                Some(HostRoute {
                    prefix: route.to,
                    link: host.links.get(&link)?.name.clone(),
                })
            })
            .collect();
        routes.sort();
        routes.dedup();
        routes
    }
}

#[cfg(test)]
mod tests {
    use super::{MAX_REASON_LEN, MAX_TEXT_LEN, NamesState, firewall_problem, sanitize_line};
    use crate::nft::ForeignChain;
    use proptest::prelude::*;

    fn chain(table: &str, chain: &str) -> ForeignChain {
        ForeignChain {
            family: 1,
            table: table.to_owned(),
            chain: chain.to_owned(),
            hook: None,
            drops: true,
            owned: false,
            rules: Vec::new(),
        }
    }

    #[test]
    fn suggests_command_only_for_safe_names() {
        let of = |table, name| firewall_problem(&chain(table, name), "shoal-1").remedy;
        assert!(
            of("my-wall", "forward_1")
                .starts_with("nft insert rule inet my-wall forward_1 iifname shoal-1 accept;")
        );
        for (table, name) in [("a;reboot", "b"), ("a", "$(reboot)"), ("a b", "c"), ("a", "\n")] {
            let remedy = of(table, name);
            assert!(remedy.starts_with("make that chain accept"), "{remedy}");
        }
    }

    #[test]
    fn long_reason_fits_in_description() {
        let reason = sanitize_line(&"ä\n".repeat(2000), MAX_REASON_LEN);
        let problem = NamesState::Down { reason }.problem().unwrap();
        assert!(
            problem.description.len() < MAX_TEXT_LEN && problem.description.ends_with('…'),
            "{problem:?}"
        );
    }

    proptest! {
        #[test]
        fn any_name_becomes_a_line(table in ".{0,900}", name in any::<String>()) {
            let problem = firewall_problem(&chain(&table, &name), "shoal-1");
            for text in [&problem.description, &problem.remedy] {
                prop_assert!(text.len() <= MAX_TEXT_LEN && !text.chars().any(char::is_control));
            }
        }
    }
}
