//! State shared by a device's threads: allowed IPs, sessions by index, and the event queue from the workers
//! to the control thread.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, RwLock};

use rustix::event::{EventfdFlags, eventfd};
use rustix::io::Errno;

use crate::allowed::AllowedIps;
use crate::peer::Peer;
use crate::session::Session;

/// Capacity of the event queue. A handshake flood overflows it without delaying established sessions.
const MAX_EVENTS: usize = 512;

/// Minimum interval between `Event::Unknown` events.
const UNKNOWN_INTERVAL_MS: u64 = 100;

/// An event from a worker for the control thread.
#[derive(Debug)]
pub(crate) enum Event {
    /// A handshake or cookie message.
    Handshake(SocketAddr, Vec<u8>),
    /// A peer has confirmed a session.
    Ready(Arc<Peer>),
    /// Packets of an unknown session arrived from this address.
    Unknown(SocketAddr),
    /// A handshake is due.
    Due,
}

/// Sessions and their peers, by local index.
pub(crate) type Sessions = HashMap<u32, (Arc<Session>, Arc<Peer>)>;

#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) allowed: RwLock<AllowedIps<Arc<Peer>>>,
    pub(crate) sessions: RwLock<Sessions>,
    events: SyncSender<Event>,
    /// When an unknown session was last reported.
    unknown_at: AtomicU64,
    pub(crate) wake: Signal,
}

impl Shared {
    pub(crate) fn new() -> Result<(Arc<Self>, Receiver<Event>), Errno> {
        let (events, receiver) = sync_channel(MAX_EVENTS);
        let shared = Self {
            allowed: RwLock::default(),
            sessions: RwLock::default(),
            events,
            unknown_at: AtomicU64::new(0),
            wake: Signal::new()?,
        };
        Ok((Arc::new(shared), receiver))
    }

    /// Sends an event to the control thread. Drops it if the queue is full: peers retry, and the next tick
    /// finds due handshakes.
    pub(crate) fn notify(&self, event: Event) {
        if self.events.try_send(event).is_ok() {
            self.wake.raise();
        }
    }

    /// Reports packets of an unknown session. Rate-limited, because anyone can send them.
    pub(crate) fn notify_unknown(&self, from: SocketAddr, now: u64) {
        let last = self.unknown_at.load(Ordering::Relaxed);
        if now.saturating_sub(last) >= UNKNOWN_INTERVAL_MS {
            self.unknown_at.store(now, Ordering::Relaxed);
            self.notify(Event::Unknown(from));
        }
    }
}

/// An eventfd that wakes a polling thread.
#[derive(Debug)]
pub(crate) struct Signal(OwnedFd);

impl Signal {
    pub(crate) fn new() -> Result<Self, Errno> {
        eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK).map(Self)
    }

    pub(crate) fn raise(&self) {
        // This fails only if the counter is full, in which case it is already raised.
        let _raised = rustix::io::write(&self.0, &1_u64.to_ne_bytes());
    }

    pub(crate) fn lower(&self) {
        let _lowered = rustix::io::read(&self.0, &mut [0_u8; 8]);
    }
}

impl AsFd for Signal {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
