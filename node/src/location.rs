//! Tracks this host's current host name and addresses while the daemon runs.
//!
//! The node keeps an address as long as the host has it, even if the routes change. If an address that the
//! user configured disappears, the node uses the new address of the same interface. If an auto-detected
//! address disappears, it uses the source address of the route to the managers. It returns to the address from which it
//! joined as soon as that route does.

use crate::address;
use crate::identity::Membership;
use crate::interfaces::{Interfaces, is_routable};
use shoal_core::model::{Role, host_of};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Interval between checks of the host's addresses. Short enough to reconnect from a new address before three
/// one-second heartbeats are missed.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Interval between lookups of an advertised name that does not resolve to a local address.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Location {
    pub(crate) hostname: String,
    pub(crate) configured: ConfiguredAddresses,
    /// The IP address of `configured.advertise`.
    resolved: Option<IpAddr>,
    /// The source address of the route to the managers.
    routed: Option<IpAddr>,
    /// The initial value of `routed`. It is preferred when it comes back, since a link may be down only
    /// briefly.
    first_routed: Option<IpAddr>,
}

/// The addresses that the user configured. If the host has lost one, this holds its interface's new address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ConfiguredAddresses {
    pub(crate) listen: SocketAddr,
    advertise: Option<String>,
    data_path: Option<IpAddr>,
}

impl Location {
    /// Detects the location at startup. `listen` is the daemon's setting.
    pub(crate) async fn detect(membership: &Membership, listen: SocketAddr) -> Self {
        let configured = ConfiguredAddresses::current(membership, listen);
        let routed = source_for_managers(membership);
        Self {
            hostname: hostname(),
            resolved: configured.resolve().await,
            configured,
            routed,
            first_routed: routed.filter(|ip| is_routable(*ip)),
        }
    }

    /// Waits until the location differs from this one, and returns the new one.
    pub(crate) async fn changed(&self, membership: &Membership, listen: SocketAddr) -> Self {
        let mut resolve_at = Instant::now() + RESOLVE_INTERVAL;
        loop {
            sleep(POLL_INTERVAL).await;
            let Ok(interfaces) = Interfaces::list() else {
                continue;
            };
            let mut next = self.refreshed(&interfaces, || source_for_managers(membership));
            let is_back = |ip: &IpAddr| {
                next.routed != Some(*ip)
                    && interfaces.owner(*ip).is_some()
                    && source_for_managers(membership) == Some(*ip)
            };
            if let Some(own) = membership.joined_from.filter(is_back) {
                (next.routed, next.first_routed) = (Some(own), Some(own));
            }
            next.hostname = hostname();
            if let Some(configured) =
                ConfiguredAddresses::stored(membership, listen).refreshed(&interfaces, membership)
            {
                next.configured = configured;
            }
            let is_local = next.resolved.is_some_and(|ip| interfaces.owner(ip).is_some());
            if next.configured != self.configured || (!is_local && Instant::now() >= resolve_at) {
                next.resolved = next.configured.resolve().await.or(self.resolved);
                resolve_at = Instant::now() + RESOLVE_INTERVAL;
            }
            if next != *self {
                return next;
            }
        }
    }

    /// Returns the IP address for container traffic, or an empty string if the node only listens on loopback.
    pub(crate) fn node_address(&self, role: Role) -> String {
        let listen = (role == Role::Manager).then_some(self.configured.listen);
        address::node_address(self.configured.data_path.or(self.resolved), listen, self.routed)
    }

    /// Returns the `host:port` of this node's manager, whose listener is at `bound`.
    pub(crate) fn manager_address(&self, bound: SocketAddr) -> String {
        address::manager_address(self.configured.advertise.as_deref(), bound, self.routed)
    }

    /// Returns this location with `routed` updated to an address that the host has, if there is one.
    fn refreshed(&self, interfaces: &Interfaces, by_route: impl FnOnce() -> Option<IpAddr>) -> Self {
        let candidates = [self.first_routed, self.routed.filter(|ip| is_routable(*ip))];
        let still_local = candidates
            .into_iter()
            .flatten()
            .find(|ip| interfaces.owner(*ip).is_some());
        let routed = still_local.or_else(|| by_route().filter(|ip| is_routable(*ip)));
        Self {
            routed: routed.or(self.routed),
            ..self.clone()
        }
    }
}

impl ConfiguredAddresses {
    /// Returns the configured addresses, adjusted to the host's current interfaces.
    pub(crate) fn current(membership: &Membership, listen: SocketAddr) -> Self {
        let stored = Self::stored(membership, listen);
        let current = Interfaces::list()
            .ok()
            .and_then(|host| stored.refreshed(&host, membership));
        current.unwrap_or(stored)
    }

    fn stored(membership: &Membership, listen: SocketAddr) -> Self {
        Self {
            listen: membership.listen.unwrap_or(listen),
            advertise: membership.advertise.clone(),
            data_path: membership.data_path,
        }
    }

    /// Replaces each address that the host no longer has with the new address of the same interface. Returns
    /// `None` if such an interface has no usable address yet.
    fn refreshed(&self, interfaces: &Interfaces, membership: &Membership) -> Option<Self> {
        // Keep an address that was never seen on a local interface: it may belong to a NAT router.
        let current = |ip: IpAddr| match membership.interfaces.get(&ip) {
            Some(name) if interfaces.owner(ip).is_none() => interfaces.replacement(name, ip),
            Some(_) | None => Some(ip),
        };
        let mut next = self.clone();
        next.listen.set_ip(current(self.listen.ip())?);
        if let Some(ip) = &mut next.data_path {
            *ip = current(*ip)?;
        }
        if let Some((text, ip)) = next.advertise.as_mut().zip(self.advertised_ip()) {
            let ip = current(ip)?;
            let port = text.parse().ok().map(|old: SocketAddr| old.port());
            *text = port.map_or_else(|| ip.to_string(), |port| SocketAddr::new(ip, port).to_string());
        }
        Some(next)
    }

    fn advertised_ip(&self) -> Option<IpAddr> {
        host_of(self.advertise.as_deref()?).parse().ok()
    }

    async fn resolve(&self) -> Option<IpAddr> {
        address::resolve(self.advertise.as_deref()?).await
    }
}

/// Records the interfaces of the configured addresses in `membership`. Returns whether it changed.
pub(crate) fn record_interfaces(membership: &mut Membership, listen: SocketAddr, host: &Interfaces) -> bool {
    let configured = ConfiguredAddresses::stored(membership, listen);
    let addresses = [
        Some(configured.listen.ip()),
        configured.advertised_ip(),
        configured.data_path,
    ];
    let interface = |ip| Some((ip, host.owner(ip).or(membership.interfaces.get(&ip))?.clone()));
    let interfaces = addresses.into_iter().flatten().filter_map(interface).collect();
    std::mem::replace(&mut membership.interfaces, interfaces) != membership.interfaces
}

/// Records the address from which the node reaches the managers, unless one is known. Returns whether it did.
pub(crate) fn record_source(membership: &mut Membership) -> bool {
    if membership.joined_from.is_some()
        || (membership.managers.is_empty() && membership.suggested_managers.is_empty())
    {
        return false;
    }
    membership.joined_from = source_for_managers(membership).filter(|ip| is_routable(*ip));
    membership.joined_from.is_some()
}

/// Returns the source address for reaching the managers. Managers given to `cluster join` are tried first,
/// but a loopback result is ignored, which `cluster join 127.0.0.1` on a manager would produce.
fn source_for_managers(membership: &Membership) -> Option<IpAddr> {
    let suggested = Some(&membership.suggested_managers).filter(|all| !all.is_empty());
    let suggested = suggested.and_then(|all| address::detect(all));
    suggested.filter(|ip| is_routable(*ip)).or_else(|| {
        address::detect(&membership.managers).filter(|ip| !shoal_overlay_net::floating::is_floating(*ip))
    })
}

pub(crate) fn hostname() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_core::model::{ClusterId, IdGen, NodeId};

    const ANY: SocketAddr = SocketAddr::new(IpAddr::V4(std::net::Ipv4Addr::UNSPECIFIED), 2377);

    fn advertising(advertise: &str) -> Membership {
        let mut ids = IdGen::from_number(1);
        let mut membership = Membership::new(ClusterId::mint(&mut ids), NodeId::mint(&mut ids), Role::Worker);
        membership.advertise = Some(advertise.to_owned());
        let host = Interfaces::from_pairs(&[("eth0", &["10.0.0.5", "fd00::5"])]);
        record_interfaces(&mut membership, ANY, &host);
        membership
    }

    #[test]
    fn configured_address_follows_interface() {
        for (advertise, eth0, expect) in [
            ("10.0.0.5", &["10.0.0.4", "10.0.0.5"][..], Some("10.0.0.5")),
            ("10.0.0.5", &["fd00::5", "10.0.0.6"], Some("10.0.0.6")),
            ("10.0.0.5:99", &["10.0.0.6"], Some("10.0.0.6:99")),
            ("[fd00::5]:99", &["10.0.0.5", "fd00::6"], Some("[fd00::6]:99")),
            ("10.0.0.5", &["169.254.3.4"], None),
            ("192.0.2.1", &["10.0.0.6"], Some("192.0.2.1")),
            ("one.example", &["10.0.0.6"], Some("one.example")),
        ] {
            let membership = advertising(advertise);
            let host = Interfaces::from_pairs(&[("eth0", eth0), ("eth1", &["10.1.0.1"])]);
            let now = ConfiguredAddresses::stored(&membership, ANY).refreshed(&host, &membership);
            assert_eq!(
                now.and_then(|now| now.advertise).as_deref(),
                expect,
                "{advertise} {eth0:?}"
            );
        }
    }

    #[test]
    fn routed_address_changes_only_when_lost() {
        let first = "10.0.0.5".parse().ok();
        let mut location = Location {
            hostname: String::new(),
            configured: ConfiguredAddresses::stored(&advertising(""), ANY),
            resolved: None,
            routed: first,
            first_routed: first,
        };
        for (addresses, by_route, expect) in [
            (&["10.0.0.5", "10.8.0.2"][..], "10.8.0.2", "10.0.0.5"),
            (&["169.254.3.4"], "169.254.3.4", "10.0.0.5"),
            (&["10.8.0.2"], "10.8.0.2", "10.8.0.2"),
            (&["10.8.0.2", "10.0.0.5"], "10.8.0.2", "10.0.0.5"),
        ] {
            location = location.refreshed(&Interfaces::from_pairs(&[("eth0", addresses)]), || {
                by_route.parse().ok()
            });
            assert_eq!(location.node_address(Role::Worker), expect, "{addresses:?}");
        }
    }
}
