//! Backends that their own nodes are about to stop, while this node's tables still lead there.
//!
//! Tables come by way of a manager and of this node's disk, and either may stall for longer than a stop waits: an update
//! pulls images. So the word of a backend's node counts until the tables say the same.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::desired::Tables;

/// Tables that are this late may have missed that a backend left and came back.
const BELIEVED: Duration = Duration::from_secs(60);

/// Their addresses and until when that is believed, the oldest first. Each is a backend in the tables, which bounds them.
#[derive(Debug, Default)]
pub(super) struct Leaving(Vec<(IpAddr, Instant)>);

impl Leaving {
    /// Takes note of these; whether one of them is new.
    pub(super) fn add(&mut self, addresses: &[IpAddr], given: &Tables, now: Instant) -> bool {
        let before = self.0.len();
        for address in addresses {
            if given.leads_to(*address) && self.0.iter().all(|(known, _)| known != address) {
                self.0.push((*address, now + BELIEVED));
            }
        }
        self.0.len() > before
    }

    /// When the oldest is no longer believed.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.0.first().map(|(_, until)| *until)
    }

    /// The tables with those that are leaving as draining. Forgets what the tables say themselves, and what is too old.
    pub(super) fn lay_over(&mut self, given: &Arc<Tables>, now: Instant) -> Arc<Tables> {
        self.0
            .retain(|(address, until)| *until > now && given.leads_to(*address));
        let mut tables = Arc::clone(given);
        for (address, _) in &self.0 {
            drain(Arc::make_mut(&mut tables), *address);
        }
        tables
    }
}

/// A last backend stays: its successor may be in the tables that are late, and it serves for as long as its node waits.
fn drain(tables: &mut Tables, address: IpAddr) {
    let is_another = |other: IpAddr| other != address && other.is_ipv4() == address.is_ipv4();
    for group in tables.groups.values_mut() {
        if group.backends.contains(&address) && group.backends.iter().copied().any(is_another) {
            let group = Arc::make_mut(group);
            group.backends.remove(&address);
            group.draining.insert(address);
            for answers in group.records.values_mut() {
                if answers.iter().copied().any(is_another) {
                    answers.retain(|answer| *answer != address);
                }
            }
        }
    }
    for port in tables.ports.values_mut() {
        let backends = port.backends.iter().copied();
        let own: BTreeSet<_> = backends.filter(|backend| backend.ip() == address).collect();
        if !own.is_empty() && port.backends.iter().any(|backend| is_another(backend.ip())) {
            let port = Arc::make_mut(port);
            port.backends.retain(|backend| !own.contains(backend));
            port.draining.extend(own);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::address::Addresses;
    use crate::desired::{Group, PortKey, Protocol, Published};
    use std::net::SocketAddr;

    fn address(last: u8) -> IpAddr {
        [10, 0, 0, last].into()
    }

    /// A service with a name and a published port.
    fn tables(backends: &[u8], draining: &[u8]) -> Arc<Tables> {
        let all = |lasts: &[u8]| lasts.iter().copied().map(address).collect::<Vec<_>>();
        let ports = |lasts| all(lasts).into_iter().map(|ip| SocketAddr::new(ip, 80)).collect();
        let group = Group {
            network: "n".parse().unwrap(),
            vip: Addresses::default(),
            backends: all(backends).into_iter().collect(),
            draining: all(draining).into_iter().collect(),
            records: [("web".parse().unwrap(), all(backends))].into(),
        };
        let port = Published {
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
            groups: [("g".parse().unwrap(), Arc::new(group))].into(),
            ports: [(key, Arc::new(port))].into(),
            ..Tables::default()
        })
    }

    #[track_caller]
    fn assert_same(found: &Tables, expected: &Tables) {
        assert_eq!((&found.groups, &found.ports), (&expected.groups, &expected.ports));
    }

    #[test]
    fn all_but_the_last_to_leave_are_drained() {
        let (mut leaving, now, given) = (Leaving::default(), Instant::now(), tables(&[1, 2, 3], &[]));
        assert!(leaving.add(&[address(3)], &given, now));
        assert!(!leaving.add(&[address(3), address(9)], &given, now));
        assert_same(&leaving.lay_over(&given, now), &tables(&[1, 2], &[3]));
        leaving.add(&[address(2), address(1)], &given, now);
        assert_same(&leaving.lay_over(&given, now), &tables(&[1], &[2, 3]));
        let successor = tables(&[1, 2, 3, 4], &[]);
        assert_same(&leaving.lay_over(&successor, now), &tables(&[4], &[1, 2, 3]));
    }

    #[test]
    fn a_backend_may_come_back() {
        let (mut leaving, now, given) = (Leaving::default(), Instant::now(), tables(&[1, 2], &[]));
        leaving.add(&[address(2)], &given, now);
        leaving.lay_over(&tables(&[1], &[2]), now);
        assert_same(&leaving.lay_over(&given, now), &given);
        // The tables never say that it has left.
        leaving.add(&[address(2)], &given, now);
        let end = leaving.next_deadline().unwrap();
        assert_same(&leaving.lay_over(&given, end), &given);
        assert_eq!(leaving.next_deadline(), None);
    }
}
