//! Checks whether the hosts of silent members still accept TCP connections.
//!
//! The driver polls the sockets itself on each tick, so that the result does not depend on any other thread running.

use crate::transport::Outbox;
use rustix::{
    io::Errno,
    net::{AddressFamily, SocketFlags, SocketType, connect, getpeername, socket_with},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    os::fd::OwnedFd,
    time::Duration,
};

/// A silence of this length would have caused an election, and is logged.
const LOGGED_SILENCE: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct HostProbes {
    /// The connection attempts in progress, by Raft id.
    attempts: BTreeMap<u64, OwnedFd>,
    /// The members whose current silence has been logged.
    logged: BTreeSet<u64>,
}

impl HostProbes {
    /// Probes the `silent` members, and returns those whose host has accepted a connection.
    pub(super) fn poll(&mut self, silent: &BTreeMap<u64, Duration>, outbox: &Outbox) -> Vec<u64> {
        self.attempts.retain(|member, _| silent.contains_key(member));
        let mut alive = Vec::new();
        for (&member, &silence) in silent {
            let start = || start_connecting(outbox.endpoint(member)?);
            let Some(socket) = self.attempts.remove(&member).or_else(start) else {
                continue;
            };
            if getpeername(&socket).is_err() {
                self.attempts.insert(member, socket);
                continue;
            }
            if silence < LOGGED_SILENCE {
                self.logged.remove(&member);
            } else if self.logged.insert(member) {
                tracing::warn!(
                    address = outbox.endpoint(member).map(tracing::field::display),
                    "manager is silent but its host is up; waiting for it"
                );
            }
            alive.push(member);
        }
        alive
    }
}

fn start_connecting(address: SocketAddr) -> Option<OwnedFd> {
    let family = match address {
        SocketAddr::V4(_) => AddressFamily::INET,
        SocketAddr::V6(_) => AddressFamily::INET6,
    };
    let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
    let socket = socket_with(family, SocketType::STREAM, flags, None).ok()?;
    matches!(connect(&socket, &address), Ok(()) | Err(Errno::INPROGRESS)).then_some(socket)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::TcpListener;

    #[test]
    fn only_a_host_that_listens_is_alive() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let listening = listener.local_addr().unwrap();
        // The listener reserves this port, but only on its own address.
        let refusing = SocketAddr::new([127, 0, 0, 2].into(), listening.port());
        let outbox = Outbox::default();
        outbox.set_endpoint(1, Some(listening));
        outbox.set_endpoint(2, Some(refusing));
        let silent = (1..=3).map(|member| (member, Duration::ZERO)).collect();
        let mut probes = HostProbes::default();
        let mut alive = probes.poll(&silent, &outbox);
        let _accepted = listener.accept().unwrap();
        alive.extend(probes.poll(&silent, &outbox));
        alive.dedup();
        assert_eq!(alive, [1]);
        assert!(probes.poll(&BTreeMap::new(), &outbox).is_empty());
        assert!(probes.attempts.is_empty());
    }
}
