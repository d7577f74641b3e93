//! The receive path: decrypts packets, checks their source against the allowed IPs, coalesces them and writes
//! them to the TUN device. Handshake messages go to `control`.

use std::io::IoSlice;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::BorrowedFd;
use std::sync::{Arc, PoisonError};

use crate::clock;
use crate::coalesce::Coalescer;
use crate::device::shared::{Event, Shared};
use crate::packet::{AddressField, address, length};
use crate::peer::Peer;
use crate::session::{HEADER, Session, receiver};
use crate::socket::Burst;

/// Length of the longest handshake message.
const MAX_HANDSHAKE_LEN: usize = 148;

/// The session that the current run of datagrams in a burst belongs to, with totals for that run.
struct ActiveSession {
    index: u32,
    session: Arc<Session>,
    peer: Arc<Peer>,
    bytes: usize,
    data: bool,
    /// The last source address that passed the allowed IPs check.
    source: Option<IpAddr>,
}

/// Processes the datagrams in `buffer`.
pub(crate) fn process_burst(shared: &Shared, tun: BorrowedFd<'_>, buffer: &mut [u8], burst: Burst, now: u64) {
    let mut joiner = Coalescer::new(|parts: &[IoSlice<'_>]| {
        // The write fails if the device is down or its queue is full.
        if let Err(error) = rustix::io::writev(tun, parts) {
            tracing::trace!(%error, "cannot write a packet to the TUN device");
        }
    });
    let allowed = shared.allowed.read().unwrap_or_else(PoisonError::into_inner);
    let mut active: Option<ActiveSession> = None;
    for datagram in buffer[..burst.length].chunks_mut(burst.segment) {
        let Some(index) = receiver(datagram) else {
            if (1..=MAX_HANDSHAKE_LEN).contains(&datagram.len()) {
                shared.notify(Event::Handshake(burst.from, datagram.to_vec()));
            }
            continue;
        };
        if active.as_ref().is_none_or(|active| active.index != index) {
            finish(shared, active.take(), burst.from, now);
            active = find(shared, index, now);
        }
        let Some(active) = &mut active else {
            shared.notify_unknown(burst.from, now);
            continue;
        };
        let bytes = datagram.len();
        let Some(opened) = active.session.open(datagram) else {
            continue;
        };
        active.bytes += bytes;
        if opened == 0 {
            continue;
        }
        active.data = true;
        let packet = &datagram[HEADER..HEADER + opened];
        let (Some(length), Some(source)) = (length(packet), address(packet, AddressField::Source)) else {
            continue;
        };
        if active.source != Some(source) {
            let owner = allowed.get(source);
            if !owner.is_some_and(|owner| Arc::ptr_eq(owner, &active.peer)) {
                tracing::debug!(%source, "dropped a packet whose source is not an allowed IP of its peer");
                continue;
            }
            active.source = Some(source);
        }
        joiner.add(datagram, length);
    }
    joiner.flush();
    drop(allowed);
    finish(shared, active, burst.from, now);
}

fn find(shared: &Shared, index: u32, now: u64) -> Option<ActiveSession> {
    let sessions = shared.sessions.read().unwrap_or_else(PoisonError::into_inner);
    let (session, peer) = sessions
        .get(&index)
        .filter(|(session, _)| session.is_alive(now))?;
    Some(ActiveSession {
        index,
        session: Arc::clone(session),
        peer: Arc::clone(peer),
        bytes: 0,
        data: false,
        source: None,
    })
}

/// Updates the peer's endpoint, timers and counters, if any datagram was authentic.
fn finish(shared: &Shared, active: Option<ActiveSession>, from: SocketAddr, now: u64) {
    let Some(active) = active.filter(|active| active.bytes > 0) else {
        return;
    };
    let ActiveSession {
        session,
        peer,
        bytes,
        data,
        ..
    } = active;
    peer.set_endpoint(from);
    if session.confirm() {
        peer.handshake_done(clock::wall());
        peer.set_session(Some(Arc::clone(&session)));
        shared.notify(Event::Ready(Arc::clone(&peer)));
    }
    if peer.record_received(&session, bytes, data, now) {
        shared.notify(Event::Due);
    }
}
