//! The handshake and timer state machine of a device (WireGuard paper, sections 5 and 6).
//!
//! The control thread in `device` feeds it messages and the time, and sends its outputs. It never blocks and
//! owns no socket, so tests can simulate whole networks.

mod configure;
mod save;

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::Ordering;
use std::sync::{Arc, PoisonError};

pub(crate) use self::save::SavedControl;
use crate::cookies::{COOKIE_AGE_MS, COOKIE_REPLY_LEN, Cookie, CookieIssuer, MACS_LEN, MacKeys};
use crate::device::shared::Shared;
use crate::key::Key;
use crate::noise::{self, INITIATION_LEN, Initiator, RESPONSE_LEN, Timestamp};
use crate::peer::Peer;
use crate::session::{HEADER, Session, TAG};

/// `Rekey-Timeout`: the minimum interval between handshake initiations to one peer.
const REKEY_TIMEOUT_MS: u64 = 5_000;
/// `Rekey-Attempt-Time`: after this long without a response, stop retrying until there is new data to send.
const REKEY_ATTEMPT_TIME_MS: u64 = 90_000;
/// `Keepalive-Timeout`: send a keepalive after receiving data and sending nothing for this long.
const KEEPALIVE_MS: u64 = 10_000;
/// Start a new handshake after sending data and receiving nothing for this long.
const SILENCE_MS: u64 = KEEPALIVE_MS + REKEY_TIMEOUT_MS;
/// Minimum interval between the handshakes that this device initiates after receiving an initiation with a
/// stale timestamp. A peer sends those if its clock was set back.
const STALE_RETRY_MS: u64 = 1_000;
/// Interval between timer checks.
const TICK_MS: u64 = 1_000;
/// Maximum number of sessions per peer: previous, current and next.
const MAX_SESSIONS: usize = 3;
/// Timestamp granularity in nanoseconds. It is coarse, so that timestamps do not leak precise timing.
const STAMP_STEP: u64 = 1 << 24;
/// Number of handshake messages per second that are processed without a cookie. Each costs about 0.3 ms.
const MAX_HANDSHAKE_RATE: u32 = 200;
/// Maximum number of handshake messages per second from one source address, once cookies are required.
const MAX_RATE_PER_ADDRESS: u32 = 20;

/// The current monotonic and wall clock time.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Now {
    pub(crate) ms: u64,
    pub(crate) wall: u64,
}

/// An action for the caller.
#[derive(Debug)]
pub(crate) enum Output {
    Send(SocketAddr, Vec<u8>),
    /// A session is ready. Send the queued packets, or a keepalive to confirm the session.
    Ready(Arc<Peer>),
}

/// The device state other than the peers.
#[derive(Debug)]
struct Context {
    shared: Arc<Shared>,
    identity: Option<Identity>,
    jar: CookieIssuer,
    load: Load,
    /// The latest timestamp sent, in nanoseconds since the Unix epoch. Timestamps always increase.
    stamped: u64,
    outputs: Vec<Output>,
}

#[derive(Debug)]
struct Identity {
    private: Key,
    public: Key,
    marker: MacKeys,
}

/// Handshake message counts for the current second.
#[derive(Debug, Default)]
struct Load {
    since: u64,
    count: u32,
    per_address: HashMap<IpAddr, u32>,
}

#[derive(Debug)]
struct PeerEntry {
    public: Key,
    peer: Arc<Peer>,
    marker: MacKeys,
    preshared: Key,
    keepalive_ms: u64,
    /// The latest timestamp received from the peer.
    latest: Timestamp,
    pending: Option<PendingHandshake>,
    /// When the last handshake was initiated, or zero.
    initiated_at: u64,
    /// The cookie received from the peer, and when.
    cookie: Option<(Cookie, u64)>,
    /// The `mac1` of the last message sent to the peer.
    last_mac1: Cookie,
    sessions: Vec<Arc<Session>>,
}

/// An initiated handshake that awaits its response.
#[derive(Debug)]
struct PendingHandshake {
    state: Initiator,
    index: u32,
    /// The time of the first attempt.
    since: u64,
}

/// The handshake state of one device.
#[derive(Debug)]
pub(crate) struct Control {
    context: Context,
    peers: BTreeMap<Key, PeerEntry>,
}

impl Control {
    pub(crate) fn new(shared: Arc<Shared>, now: u64) -> io::Result<Self> {
        Ok(Self {
            context: Context {
                shared,
                identity: None,
                jar: CookieIssuer::new(random()?, now),
                load: Load::default(),
                stamped: 0,
                outputs: Vec::new(),
            },
            peers: BTreeMap::new(),
        })
    }

    pub(crate) fn has_peers(&self) -> bool {
        !self.peers.is_empty()
    }

    /// Takes the pending outputs.
    pub(crate) fn take_outputs(&mut self) -> Vec<Output> {
        std::mem::take(&mut self.context.outputs)
    }

    /// Handles a handshake or cookie message. Invalid ones are dropped silently, because the sender is not
    /// authenticated.
    pub(crate) fn handle(&mut self, from: SocketAddr, message: &[u8], now: Now) {
        const INITIATION: usize = 8 + INITIATION_LEN + MACS_LEN;
        const RESPONSE: usize = 12 + RESPONSE_LEN + MACS_LEN;
        let Some((kind, rest)) = message.split_first_chunk::<4>() else {
            return;
        };
        let handled = match (kind, message.len()) {
            ([1, 0, 0, 0], INITIATION) => self.handle_initiation(from, message, now),
            ([2, 0, 0, 0], RESPONSE) => self.handle_response(from, message, now),
            ([3, 0, 0, 0], COOKIE_REPLY_LEN) => self.handle_cookie_reply(rest, message, now),
            _ => None,
        };
        if handled.is_none() {
            tracing::trace!(%from, length = message.len(), "dropped an invalid message");
        }
    }

    fn handle_initiation(&mut self, from: SocketAddr, message: &[u8], now: Now) -> Option<()> {
        let context = &mut self.context;
        context.admit(from, message, now.ms)?;
        let private = &context.identity.as_ref()?.private;
        let remote = u32::from_le_bytes(*message[4..].first_chunk()?);
        let initiation = noise::read_initiation(private, message[8..].first_chunk()?).ok()?;
        let entry = self.peers.get_mut(&initiation.peer)?;
        if initiation.timestamp <= entry.latest {
            // A stale timestamp means a replay, or that the peer's clock was set back while it was down. To
            // recover from the latter, initiate a handshake from this side, which needs no timestamp from the
            // peer. It goes to the peer's known endpoint, not to `from`, which may be an attacker.
            if entry.initiated_at == 0 || now.ms - entry.initiated_at >= STALE_RETRY_MS {
                entry.initiate(context, now);
            }
            return None;
        }
        entry.latest = initiation.timestamp;
        let local = context.new_index()?;
        let (payload, keys) = initiation.respond(&entry.preshared).ok()?;
        let session = Arc::new(Session::new(local, remote, false, keys, now.ms)?);
        let mut response = vec![2, 0, 0, 0];
        response.extend_from_slice(&local.to_le_bytes());
        response.extend_from_slice(&remote.to_le_bytes());
        response.extend_from_slice(&payload);
        entry.peer.set_endpoint(from);
        entry.peer.mark_alive(now.ms);
        entry.sign_and_send(context, response, from, now.ms);
        entry.install(context, session, now.ms);
        Some(())
    }

    fn handle_response(&mut self, from: SocketAddr, message: &[u8], now: Now) -> Option<()> {
        let context = &mut self.context;
        context.admit(from, message, now.ms)?;
        let remote = u32::from_le_bytes(*message[4..].first_chunk()?);
        let local = u32::from_le_bytes(*message[8..].first_chunk()?);
        let waits = |entry: &&mut PeerEntry| {
            entry
                .pending
                .as_ref()
                .is_some_and(|pending| pending.index == local)
        };
        let entry = self.peers.values_mut().find(waits)?;
        let keys = entry
            .pending
            .as_mut()?
            .state
            .finish(message[12..].first_chunk()?)
            .ok()?;
        entry.pending = None;
        let session = Arc::new(Session::new(local, remote, true, keys, now.ms)?);
        entry.peer.set_endpoint(from);
        entry.peer.mark_alive(now.ms);
        entry.peer.handshake_done(now.wall);
        entry.install(context, Arc::clone(&session), now.ms);
        entry.peer.set_session(Some(session));
        context.outputs.push(Output::Ready(Arc::clone(&entry.peer)));
        Some(())
    }

    fn handle_cookie_reply(&mut self, rest: &[u8], message: &[u8], now: Now) -> Option<()> {
        let local = u32::from_le_bytes(*rest.first_chunk()?);
        let is_addressee = |entry: &&mut PeerEntry| {
            let pending = entry
                .pending
                .as_ref()
                .is_some_and(|pending| pending.index == local);
            pending || entry.sessions.iter().any(|session| session.local == local)
        };
        let entry = self.peers.values_mut().find(is_addressee)?;
        let cookie = entry.marker.open(message.first_chunk()?, &entry.last_mac1)?;
        entry.cookie = Some((cookie, now.ms));
        Some(())
    }

    /// Requests a handshake with the peer at `from`, which sent packets of an unknown session.
    ///
    /// This happens after this device restarts. Without it, the peer would start a new handshake only after
    /// 15 seconds of silence. Forged packets cause no more handshakes than outgoing traffic would.
    pub(crate) fn handle_unknown_session(&mut self, from: SocketAddr, now: Now) {
        let is_sender = |entry: &&mut PeerEntry| entry.peer.endpoint() == Some(from);
        if let Some(entry) = self.peers.values_mut().find(is_sender)
            && entry.peer.session(now.ms).is_none()
        {
            // The next tick initiates the handshake, unless one was initiated recently.
            entry.peer.request_handshake();
        }
    }

    /// Runs expired timers. Returns when to call again, or `None` if no timer is active.
    pub(crate) fn tick(&mut self, now: Now) -> Option<u64> {
        let mut active = false;
        for entry in self.peers.values_mut() {
            active |= entry.tick(&mut self.context, now);
        }
        active.then_some(now.ms + TICK_MS)
    }
}

impl Context {
    /// Returns `Some` if a handshake message may be processed: it needs a valid `mac1` and, under load, a
    /// valid `mac2`. If only `mac2` is missing, this queues a cookie reply.
    fn admit(&mut self, from: SocketAddr, message: &[u8], now: u64) -> Option<()> {
        let identity = self.identity.as_ref()?;
        let mac1 = identity.marker.check(message)?;
        if now.saturating_sub(self.load.since) >= 1000 {
            self.load = Load {
                since: now,
                ..Load::default()
            };
        }
        self.load.count += 1;
        if self.load.count <= MAX_HANDSHAKE_RATE {
            return Some(());
        }
        if self.jar.is_stale(now) {
            self.jar = CookieIssuer::new(random().ok()?, now);
        }
        if self.jar.check(message, from) {
            // Count only addresses that a cookie has verified, so that spoofed ones cannot grow the map.
            let each = self.load.per_address.entry(from.ip()).or_default();
            *each += 1;
            return (*each <= MAX_RATE_PER_ADDRESS).then_some(());
        }
        let receiver = *message[4..].first_chunk()?;
        let reply = identity
            .marker
            .reply(receiver, random().ok()?, self.jar.cookie(from), &mac1)?;
        self.outputs.push(Output::Send(from, reply.to_vec()));
        None
    }

    /// Returns an unused session index.
    fn new_index(&self) -> Option<u32> {
        let sessions = self
            .shared
            .sessions
            .read()
            .unwrap_or_else(PoisonError::into_inner);
        loop {
            let index = u32::from_le_bytes(random().ok()?);
            if !sessions.contains_key(&index) {
                return Some(index);
            }
        }
    }

    /// Returns a timestamp later than all previous ones, even if the clock went back.
    fn stamp(&mut self, wall: u64) -> Timestamp {
        /// The TAI64N label of the Unix epoch.
        const EPOCH: u64 = (1 << 62) + 10;
        self.stamped = (wall & !(STAMP_STEP - 1)).max(self.stamped + STAMP_STEP);
        let mut stamp = Timestamp::default();
        stamp[..8].copy_from_slice(&(EPOCH + self.stamped / 1_000_000_000).to_be_bytes());
        let rest = u32::try_from(self.stamped % 1_000_000_000).unwrap_or_default();
        stamp[8..].copy_from_slice(&rest.to_be_bytes());
        stamp
    }
}

impl PeerEntry {
    fn new(public: &Key) -> Self {
        Self {
            public: public.clone(),
            peer: Arc::default(),
            marker: MacKeys::new(public),
            preshared: Key::ZERO,
            keepalive_ms: 0,
            latest: Timestamp::default(),
            pending: None,
            initiated_at: 0,
            cookie: None,
            last_mac1: Cookie::default(),
            sessions: Vec::new(),
        }
    }

    /// Initiates a handshake, or retries the pending one.
    fn initiate(&mut self, context: &mut Context, now: Now) -> Option<()> {
        let endpoint = self.peer.endpoint()?;
        context.identity.as_ref()?;
        let stamp = context.stamp(now.wall);
        let index = context.new_index()?;
        let private = &context.identity.as_ref()?.private;
        let (state, first) = noise::initiate(private, &self.public, &self.preshared, &stamp).ok()?;
        let mut message = vec![1, 0, 0, 0];
        message.extend_from_slice(&index.to_le_bytes());
        message.extend_from_slice(&first);
        let since = self.pending.take().map_or(now.ms, |pending| pending.since);
        self.pending = Some(PendingHandshake { state, index, since });
        self.initiated_at = now.ms;
        self.peer.clear_handshake_request();
        self.sign_and_send(context, message, endpoint, now.ms);
        Some(())
    }

    fn sign_and_send(&mut self, context: &mut Context, mut message: Vec<u8>, to: SocketAddr, now: u64) {
        message.resize(message.len() + MACS_LEN, 0);
        let fresh = |(_, since): &&(Cookie, u64)| now.saturating_sub(*since) < COOKIE_AGE_MS;
        let cookie = self.cookie.as_ref().filter(fresh).map(|(cookie, _)| cookie);
        self.last_mac1 = self.marker.sign(&mut message, cookie);
        context.outputs.push(Output::Send(to, message));
    }

    /// Registers a session for receiving, and evicts the oldest one if there are too many. If the peer
    /// initiated the new session, it also replaces any earlier session that the peer never confirmed.
    ///
    /// If both ends initiate at the same time, both sessions are kept, because each end may regard a
    /// different one as current.
    fn install(&mut self, context: &Context, session: Arc<Session>, now: u64) {
        let mut sessions = context
            .shared
            .sessions
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        let confirmed = self
            .sessions
            .iter()
            .filter(|session| session.is_confirmed())
            .count();
        let mut surplus = (confirmed + 1).saturating_sub(MAX_SESSIONS);
        let initiated_here = session.is_confirmed();
        self.sessions.retain(|old| {
            let too_many = old.is_confirmed() && surplus > 0;
            surplus -= usize::from(too_many);
            let used = old.is_confirmed() || initiated_here;
            let keep = used && !too_many && old.is_alive(now);
            if !keep {
                old.kill();
                sessions.remove(&old.local);
            }
            keep
        });
        sessions.insert(session.local, (Arc::clone(&session), Arc::clone(&self.peer)));
        self.sessions.push(session);
    }

    /// Requests a new session after the device's key changed. Until then, packets of the old sessions are
    /// still accepted.
    fn rekey(&mut self) {
        if !self.sessions.is_empty() {
            self.peer.request_handshake();
        }
        self.peer.set_session(None);
        self.pending = None;
        self.initiated_at = 0;
    }

    /// Ends all sessions of the peer.
    fn end_sessions(&mut self, context: &Context) {
        let mut sessions = context
            .shared
            .sessions
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        for session in self.sessions.drain(..) {
            session.kill();
            sessions.remove(&session.local);
        }
        self.peer.set_session(None);
        self.pending = None;
    }

    /// Runs the peer's expired timers. Returns whether any timer is still active.
    fn tick(&mut self, context: &mut Context, now: Now) -> bool {
        self.remove_expired_sessions(context, now.ms);
        let peer = Arc::clone(&self.peer);
        let session = peer.session(now.ms);
        let past = |since: u64, limit: u64| since != 0 && now.ms.saturating_sub(since) >= limit;
        let since = |time: &std::sync::atomic::AtomicU64| time.load(Ordering::Relaxed);
        if let Some(pending) = &self.pending {
            if past(pending.since, REKEY_ATTEMPT_TIME_MS) {
                self.pending = None;
                peer.give_up();
            } else if past(self.initiated_at, REKEY_TIMEOUT_MS) {
                self.initiate(context, now);
            }
        } else {
            let silent = past(since(&peer.times.unanswered), SILENCE_MS);
            let waiting = session.is_none() && (peer.has_queued() || self.keepalive_ms > 0);
            let due = peer.wants_handshake() || silent || waiting;
            if due && (self.initiated_at == 0 || past(self.initiated_at, REKEY_TIMEOUT_MS)) {
                self.initiate(context, now);
            }
        }
        if let Some(session) = &session {
            let quiet = since(&peer.times.sent).max(since(&peer.times.received));
            let persistent = self.keepalive_ms > 0 && past(quiet, self.keepalive_ms);
            if peer.has_queued() {
                context.outputs.push(Output::Ready(Arc::clone(&peer)));
            } else if persistent || past(since(&peer.times.reply_pending), KEEPALIVE_MS) {
                context.outputs.extend(keepalive(&peer, session, now.ms));
            }
        }
        self.pending.is_some() || !self.sessions.is_empty() || self.keepalive_ms > 0 || peer.wants_handshake()
    }

    fn remove_expired_sessions(&mut self, context: &Context, now: u64) {
        if self.sessions.iter().all(|session| session.is_alive(now)) {
            return;
        }
        let mut sessions = context
            .shared
            .sessions
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        self.sessions.retain(|session| {
            let alive = session.is_alive(now);
            if !alive {
                sessions.remove(&session.local);
            }
            alive
        });
        drop(sessions);
        if self.peer.session(now).is_none() {
            self.peer.set_session(None);
        }
    }
}

/// Builds a keepalive: an empty transport packet, which also confirms the session.
pub(crate) fn keepalive(peer: &Peer, session: &Session, now: u64) -> Option<Output> {
    let endpoint = peer.endpoint()?;
    let mut datagram = vec![0; HEADER + TAG];
    if !session.seal(&mut datagram) {
        return None;
    }
    peer.record_sent(session, datagram.len(), false, now);
    Some(Output::Send(endpoint, datagram))
}

pub(crate) fn random<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    let filled = getrandom::fill(&mut bytes);
    filled.map_err(|error| io::Error::other(error.to_string()))?;
    Ok(bytes)
}

#[cfg(test)]
mod tests;
