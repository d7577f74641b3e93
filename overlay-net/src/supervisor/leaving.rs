//! Drains backends that another node is about to stop, before the managers have told this node.
//!
//! Network updates pass through a manager and this node's disk. Either can stall for longer than the other
//! node waits before stopping a container, for example while images are pulled. That node therefore sends a
//! notice directly, which overrides the managers' state until it catches up.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::desired::{OrdSet, Tables, backends_at};

/// How long a stop notice is valid. It must expire, because the backend may have stopped and come back
/// without any update from the managers showing that.
const NOTICE_TTL: Duration = Duration::from_secs(60);

/// The addresses of backends that are about to stop, each with its notice's expiry, oldest first. Only active
/// backends are listed, which bounds the size.
#[derive(Debug, Default)]
pub(super) struct LeavingBackends(Vec<(IpAddr, Instant)>);

impl LeavingBackends {
    /// Records leaving backends. Returns whether any of them is new.
    pub(super) fn add(&mut self, addresses: &[IpAddr], received: &Tables, now: Instant) -> bool {
        let before = self.0.len();
        for address in addresses {
            if received.is_active_backend(*address) && self.0.iter().all(|(known, _)| known != address) {
                self.0.push((*address, now + NOTICE_TTL));
            }
        }
        self.0.len() > before
    }

    /// Returns when the oldest notice expires.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.0.first().map(|(_, until)| *until)
    }

    /// Returns the tables with leaving backends marked as draining. Drops notices that have expired or that
    /// the tables already reflect.
    pub(super) fn apply_to(&mut self, received: &Arc<Tables>, now: Instant) -> Arc<Tables> {
        self.0
            .retain(|(address, until)| *until > now && received.is_active_backend(*address));
        let mut tables = Arc::clone(received);
        for (address, _) in &self.0 {
            drain(Arc::make_mut(&mut tables), *address);
        }
        tables
    }
}

/// Marks a backend as draining, unless it is the last one of its group or port. The last one is kept because
/// its replacement may be in the delayed update, and it still serves while its node waits to stop it.
fn drain(tables: &mut Tables, address: IpAddr) {
    for (id, group) in &tables.groups.clone() {
        if group.backends.contains(&address)
            && let Some(other) = another(&group.backends, address, |backend| *backend)
        {
            drain_from(Arc::make_mut(&mut tables.groups[id]), address, other);
        }
    }
    for port in tables.ports.values_mut() {
        let own: Vec<_> = backends_at(&port.backends, address).collect();
        if !own.is_empty() && another(&port.backends, address, |backend| backend.ip()).is_some() {
            let port = Arc::make_mut(port);
            for backend in own {
                port.backends.remove(&backend);
                port.draining.insert(backend);
            }
        }
    }
}

/// Marks one of a group's backends as draining. `other` is one that stays.
pub(super) fn drain_from(group: &mut crate::desired::Group, address: IpAddr, other: IpAddr) {
    group.backends.remove(&address);
    group.draining.insert(address);
    // Remove the address from the service's names, which all backends share. The task keeps its own.
    let records = group.records.clone();
    for name in records.names_of(address) {
        if records.contains(&(Some(other), name.clone())) {
            group.records.set((Some(address), name.clone()), false);
        }
    }
}

/// Returns another backend address of the same family as `address`.
fn another<T: Ord>(backends: &OrdSet<T>, address: IpAddr, ip: impl Fn(&T) -> IpAddr) -> Option<IpAddr> {
    let mut all = backends.iter().map(ip);
    // IPv4 addresses sort first.
    let other = match address {
        IpAddr::V4(_) => all.find(|other| *other != address),
        IpAddr::V6(_) => all.rfind(|other| *other != address),
    };
    other.filter(|other| other.is_ipv4() == address.is_ipv4())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::address::Addresses;
    use crate::desired::{Group, OrdMap, PortKey, Protocol, Published};
    use std::net::SocketAddr;

    fn address(last: u8) -> IpAddr {
        [10, 0, 0, last].into()
    }

    /// Returns tables with one service that has a DNS name and a published port.
    fn tables(backends: &[u8], draining: &[u8]) -> Arc<Tables> {
        let all = |lasts: &[u8]| lasts.iter().copied().map(address).collect::<Vec<_>>();
        let ports = |lasts| all(lasts).into_iter().map(|ip| SocketAddr::new(ip, 80)).collect();
        let group = Group {
            network: "n".parse().unwrap(),
            vip: Addresses::default(),
            backends: all(backends).into_iter().collect(),
            draining: all(draining).into_iter().collect(),
            records: [("web".parse().unwrap(), all(backends))].into_iter().collect(),
        };
        let port = Published {
            sources: Vec::new(),
            vip: Addresses::default(),
            backends: ports(backends),
            draining: ports(draining),
        };
        let key = PortKey {
            protocol: Protocol::Tcp,
            address: None,
            port: 80,
        };
        Arc::new(Tables {
            groups: OrdMap::unit("g".parse().unwrap(), Arc::new(group)),
            ports: [(key, Arc::new(port))].into(),
            ..Tables::default()
        })
    }

    #[track_caller]
    fn assert_same(found: &Tables, expected: &Tables) {
        assert_eq!((&found.groups, &found.ports), (&expected.groups, &expected.ports));
    }

    #[test]
    fn drains_all_but_the_last_backend() {
        let mut leaving = LeavingBackends::default();
        let now = Instant::now();
        let received = tables(&[1, 2, 3], &[]);
        assert!(leaving.add(&[address(3)], &received, now));
        assert!(!leaving.add(&[address(3), address(9)], &received, now));
        assert_same(&leaving.apply_to(&received, now), &tables(&[1, 2], &[3]));
        leaving.add(&[address(2), address(1)], &received, now);
        assert_same(&leaving.apply_to(&received, now), &tables(&[1], &[2, 3]));
        let successor = tables(&[1, 2, 3, 4], &[]);
        assert_same(&leaving.apply_to(&successor, now), &tables(&[4], &[1, 2, 3]));
    }

    #[test]
    fn backend_can_return() {
        let mut leaving = LeavingBackends::default();
        let now = Instant::now();
        let received = tables(&[1, 2], &[]);
        leaving.add(&[address(2)], &received, now);
        leaving.apply_to(&tables(&[1], &[2]), now);
        assert_same(&leaving.apply_to(&received, now), &received);
        // If no update ever shows that the backend left, the notice expires.
        leaving.add(&[address(2)], &received, now);
        let end = leaving.next_deadline().unwrap();
        assert_same(&leaving.apply_to(&received, end), &received);
        assert_eq!(leaving.next_deadline(), None);
    }
}
