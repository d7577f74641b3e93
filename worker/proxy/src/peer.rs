//! Decides whether a connection comes from this machine or from one of its containers.

use std::{
    net::{IpAddr, UdpSocket},
    sync::OnceLock,
};

/// The two ends of a connection.
pub(crate) struct Peer {
    address: IpAddr,
    reached: Option<IpAddr>,
    is_local: OnceLock<bool>,
}

impl Peer {
    pub(crate) fn new(address: IpAddr, reached: Option<IpAddr>) -> Self {
        Self {
            address: address.to_canonical(),
            reached: reached.map(|own| own.to_canonical()),
            is_local: OnceLock::new(),
        }
    }

    /// Returns whether a request from `origin` began on this machine. That differs from the peer if a trusted proxy forwards it.
    pub(crate) fn is_local(&self, origin: IpAddr) -> bool {
        let decide = || {
            self.address.is_loopback()
                || self.reached == Some(self.address)
                || source_towards(self.address).is_some_and(|own| own == self.address || is_gateway(own))
        };
        (origin == self.address || origin.is_loopback()) && *self.is_local.get_or_init(decide)
    }
}

/// Returns whether this is an address from which a node reaches its containers.
fn is_gateway(own: IpAddr) -> bool {
    matches!(own, IpAddr::V4(own) if own.is_link_local())
}

/// Returns the address from which the kernel would answer. Connecting a datagram socket sends nothing.
fn source_towards(peer: IpAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind(if peer.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).ok()?;
    socket.connect((peer, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_local_proxy_does_not_make_its_clients_local() {
        let [loopback, own, other] =
            ["127.0.0.1", "192.0.2.1", "192.0.2.2"].map(|text| text.parse().unwrap());
        let peer = Peer::new(loopback, Some(loopback));
        assert!(peer.is_local(loopback));
        assert!(!peer.is_local(other));
        assert!(Peer::new(own, Some(own)).is_local(own));
    }
}
