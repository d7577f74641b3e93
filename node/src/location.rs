//! This machine's current host name and addresses, followed while the daemon runs.
//!
//! An address is kept for as long as the machine has it, so that a changed route moves no node. A configured address that
//! disappears is replaced by the new one of its interface, any other by the one that leads to the managers.

use crate::address;
use crate::identity::Membership;
use crate::interfaces::{Interfaces, is_routable};
use shoal_core::model::{Role, host_of};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Short enough to reconnect from a new address before three heartbeats of a second are missed.
const POLL: Duration = Duration::from_millis(500);

/// Between lookups of an advertised name whose address is not on this machine.
const RESOLVE_AGAIN: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Location {
    pub(crate) hostname: String,
    pub(crate) configured: Configured,
    /// The IP address of `configured.advertise`.
    resolved: Option<IpAddr>,
    /// The address that leads to the managers.
    routed: Option<IpAddr>,
    /// The first value of `routed`. The node returns to it, since a link may be down only for a moment.
    first_routed: Option<IpAddr>,
}

/// The addresses that a user chose, with those that have disappeared replaced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Configured {
    pub(crate) listen: SocketAddr,
    advertise: Option<String>,
    data_path: Option<IpAddr>,
}

impl Location {
    /// Finds the location at a start. `listen` is the daemon's setting.
    pub(crate) async fn find(membership: &Membership, listen: SocketAddr) -> Self {
        let configured = Configured::now(membership, listen);
        let routed = toward_managers(membership);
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
        let mut resolve_at = Instant::now() + RESOLVE_AGAIN;
        loop {
            sleep(POLL).await;
            let Ok(interfaces) = Interfaces::of_host() else {
                continue;
            };
            let mut next = self.on(&interfaces, || toward_managers(membership));
            next.hostname = hostname();
            if let Some(configured) = Configured::of(membership, listen).on(&interfaces, membership) {
                next.configured = configured;
            }
            let is_local = next.resolved.is_some_and(|ip| interfaces.owner(ip).is_some());
            if next.configured != self.configured || (!is_local && Instant::now() >= resolve_at) {
                next.resolved = next.configured.resolve().await.or(self.resolved);
                resolve_at = Instant::now() + RESOLVE_AGAIN;
            }
            if next != *self {
                return next;
            }
        }
    }

    /// Returns the IP address for containers' traffic; empty if the node listens on this machine only.
    pub(crate) fn node_address(&self, role: Role) -> String {
        let listen = (role == Role::Manager).then_some(self.configured.listen);
        address::of_node(self.configured.data_path.or(self.resolved), listen, self.routed)
    }

    /// Returns the `host:port` of this node's manager, whose listener is at `bound`.
    pub(crate) fn manager_address(&self, bound: SocketAddr) -> String {
        address::of_manager(self.configured.advertise.as_deref(), bound, self.routed)
    }

    /// Returns this location with a routed address that the machine has, if there is one.
    fn on(&self, interfaces: &Interfaces, by_route: impl FnOnce() -> Option<IpAddr>) -> Self {
        let known = [self.first_routed, self.routed.filter(|ip| is_routable(*ip))];
        let kept = known
            .into_iter()
            .flatten()
            .find(|ip| interfaces.owner(*ip).is_some());
        let routed = kept.or_else(|| by_route().filter(|ip| is_routable(*ip)));
        Self {
            routed: routed.or(self.routed),
            ..self.clone()
        }
    }
}

impl Configured {
    /// Returns the addresses as the machine has them now.
    pub(crate) fn now(membership: &Membership, listen: SocketAddr) -> Self {
        let stored = Self::of(membership, listen);
        let current = Interfaces::of_host()
            .ok()
            .and_then(|host| stored.on(&host, membership));
        current.unwrap_or(stored)
    }

    fn of(membership: &Membership, listen: SocketAddr) -> Self {
        Self {
            listen: membership.listen.unwrap_or(listen),
            advertise: membership.advertise.clone(),
            data_path: membership.data_path,
        }
    }

    /// Replaces the addresses that are gone. Returns `None` while the interface of one has no other.
    fn on(&self, interfaces: &Interfaces, membership: &Membership) -> Option<Self> {
        // An address that was never on this machine may be that of a NAT router.
        let current = |ip: IpAddr| match membership.interfaces.get(&ip) {
            Some(name) if interfaces.owner(ip).is_none() => interfaces.successor(name, ip),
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

/// Records the interfaces of the configured addresses in the membership. Returns whether that changed it.
pub(crate) fn record_interfaces(membership: &mut Membership, listen: SocketAddr, host: &Interfaces) -> bool {
    let configured = Configured::of(membership, listen);
    let addresses = [
        Some(configured.listen.ip()),
        configured.advertised_ip(),
        configured.data_path,
    ];
    let interface = |ip| Some((ip, host.owner(ip).or(membership.interfaces.get(&ip))?.clone()));
    let interfaces = addresses.into_iter().flatten().filter_map(interface).collect();
    std::mem::replace(&mut membership.interfaces, interfaces) != membership.interfaces
}

/// Returns the address that leads to the managers. `cluster join 127.0.0.1` on a manager must not make that a loopback address.
fn toward_managers(membership: &Membership) -> Option<IpAddr> {
    let suggested = Some(&membership.suggested_managers).filter(|all| !all.is_empty());
    let suggested = suggested.and_then(|all| address::found(all));
    suggested
        .filter(|ip| is_routable(*ip))
        .or_else(|| address::found(&membership.managers))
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
        let host = Interfaces::of(&[("eth0", &["10.0.0.5", "fd00::5"])]);
        record_interfaces(&mut membership, ANY, &host);
        membership
    }

    #[test]
    fn a_configured_address_follows_its_interface() {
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
            let host = Interfaces::of(&[("eth0", eth0), ("eth1", &["10.1.0.1"])]);
            let now = Configured::of(&membership, ANY).on(&host, &membership);
            assert_eq!(
                now.and_then(|now| now.advertise).as_deref(),
                expect,
                "{advertise} {eth0:?}"
            );
        }
    }

    #[test]
    fn a_routed_address_changes_only_when_the_machine_loses_it() {
        let first = "10.0.0.5".parse().ok();
        let mut location = Location {
            hostname: String::new(),
            configured: Configured::of(&advertising(""), ANY),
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
            location = location.on(&Interfaces::of(&[("eth0", addresses)]), || by_route.parse().ok());
            assert_eq!(location.node_address(Role::Worker), expect, "{addresses:?}");
        }
    }
}
