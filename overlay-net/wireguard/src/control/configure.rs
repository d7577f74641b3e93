//! Applies UAPI `set` requests and formats the response to `get`.
//!
//! Requests are validated beforehand, so nothing here fails.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};

use super::{Control, Identity, Now, PeerEntry};
use crate::allowed::Range;
use crate::cookies::MacKeys;
use crate::key::Key;
use crate::uapi::{AllowedIp, PeerSettings, Settings};

impl Control {
    /// Applies settings, except for the port and mark, which belong to the sockets.
    pub(crate) fn configure(&mut self, settings: Settings, now: Now) {
        if let Some(private) = settings.private_key {
            self.set_private_key(private);
        }
        if settings.replace_peers {
            let named: Vec<_> = settings.peers.iter().map(|peer| &peer.public_key).collect();
            let gone: Vec<_> = self
                .peers
                .keys()
                .filter(|key| !named.contains(key))
                .cloned()
                .collect();
            for key in gone {
                self.remove(&key);
            }
        }
        for peer in settings.peers {
            self.configure_peer(peer, now);
        }
    }

    pub(crate) fn set_private_key(&mut self, private: Key) {
        let identity = (private != Key::ZERO).then(|| {
            let private = private.clamped();
            let public = private.public();
            let marker = MacKeys::new(&public);
            Identity {
                private,
                public,
                marker,
            }
        });
        let own = |identity: &Option<Identity>| identity.as_ref().map(|identity| identity.public.clone());
        if own(&identity) == own(&self.context.identity) {
            return;
        }
        self.context.identity = identity;
        for entry in self.peers.values_mut() {
            if self.context.identity.is_some() {
                entry.rekey();
            } else {
                entry.end_sessions(&self.context);
            }
        }
        // A device cannot be its own peer.
        if let Some(public) = own(&self.context.identity) {
            self.remove(&public);
        }
    }

    fn remove(&mut self, key: &Key) {
        let Some(mut entry) = self.peers.remove(key) else {
            return;
        };
        entry.end_sessions(&self.context);
        let mut allowed = self
            .context
            .shared
            .allowed
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        allowed.retain(|owner| !Arc::ptr_eq(owner, &entry.peer));
    }

    fn configure_peer(&mut self, settings: PeerSettings, now: Now) {
        let key = &settings.public_key;
        if settings.remove {
            return self.remove(key);
        }
        let own = self
            .context
            .identity
            .as_ref()
            .is_some_and(|identity| identity.public == *key);
        if own || (settings.update_only && !self.peers.contains_key(key)) {
            return;
        }
        let entry = self
            .peers
            .entry(key.clone())
            .or_insert_with(|| PeerEntry::new(key));
        if let Some(preshared) = settings.preshared_key {
            // Existing sessions continue. The key is used from the next handshake.
            entry.preshared = preshared;
        }
        if let Some(endpoint) = settings.endpoint {
            entry.peer.set_endpoint(endpoint);
        }
        {
            let mut allowed = self
                .context
                .shared
                .allowed
                .write()
                .unwrap_or_else(PoisonError::into_inner);
            if settings.replace_allowed_ips {
                let kept: Vec<_> = settings.allowed_ips.iter().map(AllowedIp::range).collect();
                let given: Vec<_> = allowed
                    .iter()
                    .filter(|(range, owner)| Arc::ptr_eq(owner, &entry.peer) && !kept.contains(range))
                    .map(|(range, _)| range)
                    .collect();
                for range in given {
                    allowed.remove(range, |_| true);
                }
            }
            for change in settings.allowed_ips {
                match change {
                    AllowedIp::Add(range) => allowed.insert(range, Arc::clone(&entry.peer)),
                    AllowedIp::Remove(range) => {
                        allowed.remove(range, |owner| Arc::ptr_eq(owner, &entry.peer));
                    }
                }
            }
        }
        if let Some(seconds) = settings.persistent_keepalive_interval {
            let before = std::mem::replace(&mut entry.keepalive_ms, u64::from(seconds) * 1000);
            if before == 0 && seconds > 0 && entry.peer.session(now.ms).is_none() && entry.pending.is_none() {
                entry.initiate(&mut self.context, now);
            }
        }
    }

    /// Returns the response to `get=1`, without the trailing `errno` line.
    pub(crate) fn describe(&self, port: u16, mark: u32) -> String {
        let mut text = String::new();
        let mut line = |key: &str, value: &dyn std::fmt::Display| {
            // Writing to a `String` cannot fail.
            let _always = writeln!(text, "{key}={value}");
        };
        if let Some(identity) = &self.context.identity {
            line("private_key", &identity.private.to_hex());
        }
        line("listen_port", &port);
        if mark != 0 {
            line("fwmark", &mark);
        }
        let mut ranges = self.ranges();
        for (key, entry) in &self.peers {
            let peer = &entry.peer;
            let count = |number: &std::sync::atomic::AtomicU64| number.load(Ordering::Relaxed);
            let handshake = count(&peer.handshake_at);
            line("public_key", &key.to_hex());
            line("preshared_key", &entry.preshared.to_hex());
            line("protocol_version", &1);
            if let Some(endpoint) = peer.endpoint() {
                line("endpoint", &endpoint);
            }
            line("last_handshake_time_sec", &(handshake / 1_000_000_000));
            line("last_handshake_time_nsec", &(handshake % 1_000_000_000));
            line("tx_bytes", &count(&peer.sent_bytes));
            line("rx_bytes", &count(&peer.received_bytes));
            line("persistent_keepalive_interval", &(entry.keepalive_ms / 1000));
            for range in ranges.remove(&Arc::as_ptr(peer)).unwrap_or_default() {
                line("allowed_ip", &range);
            }
        }
        text
    }

    /// Returns each peer's allowed IPs, sorted.
    pub(super) fn ranges(&self) -> BTreeMap<*const crate::peer::Peer, Vec<Range>> {
        let mut ranges: BTreeMap<_, Vec<Range>> = BTreeMap::new();
        let allowed = self
            .context
            .shared
            .allowed
            .read()
            .unwrap_or_else(PoisonError::into_inner);
        for (range, owner) in allowed.iter() {
            ranges.entry(Arc::as_ptr(owner)).or_default().push(range);
        }
        for list in ranges.values_mut() {
            list.sort();
        }
        ranges
    }
}
