//! Per-peer state shared by all threads: endpoint, sending session, queued packets and timestamps. Workers
//! record the times; `control` acts on them.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use crate::session::{Direction, Session};

/// Maximum number of bytes queued while waiting for a handshake. One TUN read returns up to 64 KiB.
const MAX_QUEUED_BYTES: usize = 256 << 10;

#[derive(Debug, Default)]
pub(crate) struct Peer {
    endpoint: RwLock<Option<SocketAddr>>,
    current: RwLock<Option<Arc<Session>>>,
    queue: Mutex<PacketQueue>,
    /// Whether a handshake is due.
    handshake_due: AtomicBool,
    pub(crate) times: Times,
    pub(crate) received_bytes: AtomicU64,
    pub(crate) sent_bytes: AtomicU64,
    /// When the last handshake completed, in nanoseconds since the Unix epoch.
    pub(crate) handshake_at: AtomicU64,
}

/// Packets as read from the TUN device, with their virtio headers.
#[derive(Debug, Default)]
struct PacketQueue {
    packets: Vec<Vec<u8>>,
    bytes: usize,
}

/// Event times from `clock::now`, or zero if the event has not happened.
#[derive(Debug, Default)]
pub(crate) struct Times {
    /// The last time that anything was sent.
    pub(crate) sent: AtomicU64,
    /// The last time that anything authentic was received.
    pub(crate) received: AtomicU64,
    /// When the oldest data packet that the peer has not answered was sent.
    pub(crate) unanswered: AtomicU64,
    /// When the oldest data packet that this device has not answered was received.
    pub(crate) reply_pending: AtomicU64,
}

impl Peer {
    pub(crate) fn endpoint(&self) -> Option<SocketAddr> {
        *self.endpoint.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the endpoint, from the configuration or from an authentic message.
    pub(crate) fn set_endpoint(&self, endpoint: SocketAddr) {
        if self.endpoint() != Some(endpoint) {
            *self.endpoint.write().unwrap_or_else(PoisonError::into_inner) = Some(endpoint);
        }
    }

    /// Returns the session to send with, if it is still valid.
    pub(crate) fn session(&self, now: u64) -> Option<Arc<Session>> {
        let current = self.current.read().unwrap_or_else(PoisonError::into_inner);
        current.as_ref().filter(|session| session.is_alive(now)).cloned()
    }

    pub(crate) fn set_session(&self, session: Option<Arc<Session>>) {
        *self.current.write().unwrap_or_else(PoisonError::into_inner) = session;
    }

    /// Queues a packet until there is a session. Drops the oldest packets when the queue is full.
    pub(crate) fn enqueue(&self, packet: &[u8]) {
        let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        queue.bytes += packet.len();
        queue.packets.push(packet.to_vec());
        while queue.bytes > MAX_QUEUED_BYTES {
            let oldest = queue.packets.remove(0);
            queue.bytes -= oldest.len();
        }
    }

    /// Takes the queued packets.
    pub(crate) fn take_queued(&self) -> Vec<Vec<u8>> {
        let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        std::mem::take(&mut *queue).packets
    }

    pub(crate) fn has_queued(&self) -> bool {
        !self
            .queue
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .packets
            .is_empty()
    }

    /// Drops the queued packets and stops requesting a handshake.
    pub(crate) fn give_up(&self) {
        drop(self.take_queued());
        self.times.unanswered.store(0, Ordering::Relaxed);
        self.clear_handshake_request();
    }

    /// Records a completed handshake.
    pub(crate) fn handshake_done(&self, wall: u64) {
        self.handshake_at.store(wall, Ordering::Relaxed);
    }

    /// Requests a handshake. Returns false if one was already requested.
    pub(crate) fn request_handshake(&self) -> bool {
        !self.handshake_due.load(Ordering::Acquire) && !self.handshake_due.swap(true, Ordering::AcqRel)
    }

    pub(crate) fn wants_handshake(&self) -> bool {
        self.handshake_due.load(Ordering::Acquire)
    }

    pub(crate) fn clear_handshake_request(&self) {
        self.handshake_due.store(false, Ordering::Release);
    }

    /// Records a send. Returns true if this newly requested a rekey.
    pub(crate) fn record_sent(&self, session: &Session, bytes: usize, data: bool, now: u64) -> bool {
        self.sent_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.times.sent.store(now, Ordering::Relaxed);
        self.times.reply_pending.store(0, Ordering::Relaxed);
        if data {
            set_if_unset(&self.times.unanswered, now);
        }
        session.needs_rekey(now, Direction::Out) && self.request_handshake()
    }

    /// Records an authentic packet. Returns true if this newly requested a rekey.
    pub(crate) fn record_received(&self, session: &Session, bytes: usize, data: bool, now: u64) -> bool {
        self.received_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        self.mark_alive(now);
        if data {
            set_if_unset(&self.times.reply_pending, now);
        }
        session.needs_rekey(now, Direction::In) && self.request_handshake()
    }

    /// Records that an authentic message arrived.
    pub(crate) fn mark_alive(&self, now: u64) {
        self.times.received.store(now, Ordering::Relaxed);
        self.times.unanswered.store(0, Ordering::Relaxed);
    }
}

/// Sets the time unless it is already set.
fn set_if_unset(time: &AtomicU64, now: u64) {
    if time.load(Ordering::Relaxed) == 0 {
        time.store(now, Ordering::Relaxed);
    }
}
