//! Limits the numbers of tunnels and sockets.
//!
//! Logins have a quota per entrance, so that a flood at the public host cannot lock out `shoal dashboard`.

use std::{
    collections::BTreeMap,
    net::{IpAddr, Ipv6Addr},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Quota {
    Tunnels,
    TunnelLogins,
    ProxyLogins,
    LoginsFrom(IpAddr),
    Sessions,
    SessionsOf(String),
}

/// The current use of each quota. Clones share the counts.
#[derive(Clone, Debug, Default)]
pub(crate) struct Quotas(Arc<Mutex<BTreeMap<Quota, usize>>>);

/// One unit of several quotas, released on drop.
pub(crate) struct QuotaPermit {
    quotas: Quotas,
    held: Vec<Quota>,
}

impl Quota {
    /// Returns the quota of an IPv4 address or of an IPv6 /64, all of which one client may control.
    pub(crate) fn logins_from(address: IpAddr) -> Self {
        Self::LoginsFrom(match address.to_canonical() {
            IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
            IpAddr::V4(address) => address.into(),
        })
    }

    pub(crate) fn limit(&self) -> usize {
        match self {
            // One for each session, and six for each browser that is loading the page.
            Self::Tunnels => 1024,
            // The tabs of a large team. All of them log in at once after a failover.
            Self::TunnelLogins | Self::ProxyLogins | Self::Sessions => 256,
            // The tabs of one person.
            Self::LoginsFrom(_) | Self::SessionsOf(_) => 32,
        }
    }
}

impl Quotas {
    /// Takes one unit of each quota, or none if one of them is exhausted.
    pub(crate) fn acquire(&self, quotas: impl IntoIterator<Item = Quota>) -> Option<QuotaPermit> {
        let held = Vec::from_iter(quotas);
        let mut counts = self.lock();
        if held.iter().any(|quota| counts.get(quota) >= Some(&quota.limit())) {
            return None;
        }
        for quota in &held {
            *counts.entry(quota.clone()).or_default() += 1;
        }
        Some(QuotaPermit {
            quotas: self.clone(),
            held,
        })
    }

    /// Locks the counts. Ignoring a poisoned lock is safe: no update can panic.
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Quota, usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for QuotaPermit {
    fn drop(&mut self) {
        let mut counts = self.quotas.lock();
        for quota in self.held.drain(..) {
            if let Some(count @ 2..) = counts.remove(&quota) {
                counts.insert(quota, count - 1);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ipv6_network_shares_one_quota_which_permits_release() {
        let quotas = Quotas::default();
        let acquire = |last| {
            let address = Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, last);
            quotas.acquire([Quota::ProxyLogins, Quota::logins_from(address.into())])
        };
        let permits = Vec::from_iter((0..100).filter_map(acquire));
        assert_eq!(permits.len(), 32);
        drop(permits);
        assert!(quotas.lock().is_empty());
    }
}
