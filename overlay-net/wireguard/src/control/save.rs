//! Saves and restores peers and sessions, so that a new process can take over the device without new
//! handshakes.
//!
//! Called while the worker threads are stopped.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};

use serde::{Deserialize, Serialize};

use super::{Control, PeerEntry};
use crate::allowed::Range;
use crate::device::shared::Shared;
use crate::key::Key;
use crate::noise::Timestamp;
use crate::session::{SavedSession, Session};

/// The saved state of a device.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SavedControl {
    private: Key,
    /// The timestamp in the latest handshake initiation that this device sent.
    stamped: u64,
    peers: Vec<SavedPeer>,
}

#[derive(Debug, Serialize, Deserialize)]
struct SavedPeer {
    public: Key,
    preshared: Key,
    endpoint: Option<SocketAddr>,
    keepalive_ms: u64,
    latest: Timestamp,
    allowed: Vec<Range>,
    sessions: Vec<SavedSession>,
    /// The index of the session used for sending.
    current: Option<u32>,
    received_bytes: u64,
    sent_bytes: u64,
    handshake_at: u64,
}

impl Control {
    /// Saves everything except pending handshakes, which are restarted. No other thread may be using the
    /// device.
    pub(crate) fn save(&self, now: u64) -> SavedControl {
        let mut ranges = self.ranges();
        let peers = self.peers.iter().map(|(public, entry)| SavedPeer {
            public: public.clone(),
            preshared: entry.preshared.clone(),
            endpoint: entry.peer.endpoint(),
            keepalive_ms: entry.keepalive_ms,
            latest: entry.latest,
            allowed: ranges.remove(&Arc::as_ptr(&entry.peer)).unwrap_or_default(),
            sessions: entry.sessions.iter().map(|session| session.save()).collect(),
            current: entry.peer.session(now).map(|session| session.local),
            received_bytes: entry.peer.received_bytes.load(Ordering::Relaxed),
            sent_bytes: entry.peer.sent_bytes.load(Ordering::Relaxed),
            handshake_at: entry.peer.handshake_at.load(Ordering::Relaxed),
        });
        SavedControl {
            private: self
                .context
                .identity
                .as_ref()
                .map_or(Key::ZERO, |identity| identity.private.clone()),
            stamped: self.context.stamped,
            peers: peers.collect(),
        }
    }

    /// Restores a saved state.
    pub(crate) fn restore(shared: Arc<Shared>, saved: SavedControl, now: u64) -> io::Result<Self> {
        let mut control = Self::new(shared, now)?;
        control.set_private_key(saved.private);
        control.context.stamped = saved.stamped;
        for saved in saved.peers {
            control.restore_peer(saved, now);
        }
        Ok(control)
    }

    fn restore_peer(&mut self, saved: SavedPeer, now: u64) {
        let shared = &self.context.shared;
        let mut entry = PeerEntry::new(&saved.public);
        entry.preshared = saved.preshared;
        entry.keepalive_ms = saved.keepalive_ms;
        entry.latest = saved.latest;
        let peer = &entry.peer;
        if let Some(endpoint) = saved.endpoint {
            peer.set_endpoint(endpoint);
        }
        // Keepalive timers restart now.
        peer.times.sent.store(now, Ordering::Relaxed);
        peer.received_bytes.store(saved.received_bytes, Ordering::Relaxed);
        peer.sent_bytes.store(saved.sent_bytes, Ordering::Relaxed);
        peer.handshake_at.store(saved.handshake_at, Ordering::Relaxed);
        let mut allowed = shared.allowed.write().unwrap_or_else(PoisonError::into_inner);
        for range in saved.allowed {
            allowed.insert(range, Arc::clone(peer));
        }
        drop(allowed);
        let mut sessions = shared.sessions.write().unwrap_or_else(PoisonError::into_inner);
        for session in saved.sessions.into_iter().filter_map(Session::restore) {
            let session = Arc::new(session);
            if saved.current == Some(session.local) {
                peer.set_session(Some(Arc::clone(&session)));
            }
            sessions.insert(session.local, (Arc::clone(&session), Arc::clone(peer)));
            entry.sessions.push(session);
        }
        drop(sessions);
        self.peers.insert(saved.public, entry);
    }
}
