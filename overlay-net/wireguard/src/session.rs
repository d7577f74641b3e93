//! A session: its transport keys, send counter and replay window.
//!
//! Shared between threads. Packets are encrypted and decrypted in place.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};

use crate::key::Key;
use crate::noise::SessionKeys;

/// Length of the transport header: type, receiver index and counter.
pub(crate) const HEADER: usize = 16;
/// Length of the authentication tag.
pub(crate) const TAG: usize = 16;
/// The type of a transport message.
const DATA: [u8; 4] = [4, 0, 0, 0];

/// Time and message limits from the WireGuard paper, section 6.
const REKEY_AFTER_MS: u64 = 120_000;
pub(crate) const REJECT_AFTER_MS: u64 = 180_000;
/// The session age at which receiving a packet triggers a rekey. It leaves just enough time to rekey a
/// receive-only session before it expires.
const REKEY_WHEN_RECEIVING_MS: u64 = REJECT_AFTER_MS - 10_000 - 5_000;
const REKEY_AFTER_MESSAGES: u64 = 1 << 60;
const REJECT_AFTER_MESSAGES: u64 = u64::MAX - (1 << 13);

const WORD: u64 = 64;
const WORDS: usize = 128;
/// Size of the replay window in packets, as in the kernel.
const WINDOW: u64 = WORD * (WORDS as u64 - 1);

/// The replay window: the counters that were already received.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplayWindow {
    /// The highest counter plus one.
    next: u64,
    /// A ring buffer with one bit per counter, set once that counter was received.
    seen: Vec<u64>,
}

impl Default for ReplayWindow {
    fn default() -> Self {
        Self {
            next: 0,
            seen: vec![0; WORDS],
        }
    }
}

impl ReplayWindow {
    /// Records a counter. Returns false if it is a replay or too old to check.
    fn accept(&mut self, number: u64) -> bool {
        if number >= REJECT_AFTER_MESSAGES || number + WINDOW < self.next {
            return false;
        }
        let slot = |word: u64| usize::try_from(word % WORDS as u64).unwrap_or_default();
        if number >= self.next {
            // Clear the words that the window slides over; they hold bits from the previous lap.
            let this = number / WORD;
            let from = self.next.checked_sub(1).map_or(0, |highest| highest / WORD + 1);
            for word in from.max((this + 1).saturating_sub(WORDS as u64))..=this {
                self.seen[slot(word)] = 0;
            }
            self.next = number + 1;
        }
        let bit = 1 << (number % WORD);
        let word = &mut self.seen[slot(number / WORD)];
        let new = *word & bit == 0;
        *word |= bit;
        new
    }
}

/// The keys and counters of one session.
pub(crate) struct Session {
    /// The index that the peer uses to address this session.
    pub(crate) local: u32,
    remote: u32,
    /// Whether this end initiated the handshake, and therefore does the rekeying.
    initiator: bool,
    born_ms: u64,
    keys: SessionKeys,
    sender: LessSafeKey,
    receiver: LessSafeKey,
    sent: AtomicU64,
    window: Mutex<ReplayWindow>,
    /// Whether the peer is known to have the keys: it sent the handshake response or a packet.
    confirmed: AtomicBool,
    dead: AtomicBool,
}

/// A session saved for a handover.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct SavedSession {
    pub(crate) local: u32,
    remote: u32,
    initiator: bool,
    born_ms: u64,
    send: Key,
    receive: Key,
    sent: u64,
    window: ReplayWindow,
    confirmed: bool,
}

/// The direction of the packet that triggers a rekey check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Out,
    In,
}

impl fmt::Debug for Session {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter
            .debug_struct("Session")
            .field("local", &self.local)
            .finish_non_exhaustive()
    }
}

impl Session {
    pub(crate) fn new(local: u32, remote: u32, initiator: bool, keys: SessionKeys, now: u64) -> Option<Self> {
        let key = |key: &Key| {
            UnboundKey::new(&CHACHA20_POLY1305, &key.0)
                .ok()
                .map(LessSafeKey::new)
        };
        Some(Self {
            local,
            remote,
            initiator,
            born_ms: now,
            sender: key(&keys.send)?,
            receiver: key(&keys.receive)?,
            keys,
            sent: AtomicU64::new(0),
            window: Mutex::new(ReplayWindow::default()),
            confirmed: AtomicBool::new(initiator),
            dead: AtomicBool::new(false),
        })
    }

    pub(crate) fn save(&self) -> SavedSession {
        SavedSession {
            local: self.local,
            remote: self.remote,
            initiator: self.initiator,
            born_ms: self.born_ms,
            send: self.keys.send.clone(),
            receive: self.keys.receive.clone(),
            sent: self.sent.load(Ordering::Acquire),
            window: self.window.lock().unwrap_or_else(PoisonError::into_inner).clone(),
            confirmed: self.confirmed.load(Ordering::Acquire),
        }
    }

    /// Returns `None` if the saved state is invalid.
    pub(crate) fn restore(saved: SavedSession) -> Option<Self> {
        if saved.window.seen.len() != WORDS {
            return None;
        }
        let keys = SessionKeys {
            send: saved.send,
            receive: saved.receive,
        };
        let session = Self::new(saved.local, saved.remote, saved.initiator, keys, saved.born_ms)?;
        Some(Self {
            sent: AtomicU64::new(saved.sent),
            window: Mutex::new(saved.window),
            confirmed: AtomicBool::new(saved.confirmed),
            ..session
        })
    }

    /// Encrypts `datagram` in place. It must have `HEADER` free bytes before the packet and `TAG` after it,
    /// which this fills in. Returns false if the session can send no more.
    pub(crate) fn seal(&self, datagram: &mut [u8]) -> bool {
        let number = self.sent.fetch_add(1, Ordering::AcqRel);
        if number >= REJECT_AFTER_MESSAGES {
            self.kill();
            return false;
        }
        let Some((header, rest)) = datagram.split_first_chunk_mut::<HEADER>() else {
            return false;
        };
        let Some((packet, tag)) = rest.split_last_chunk_mut::<TAG>() else {
            return false;
        };
        header[..4].copy_from_slice(&DATA);
        header[4..8].copy_from_slice(&self.remote.to_le_bytes());
        header[8..].copy_from_slice(&number.to_le_bytes());
        let sealed = self
            .sender
            .seal_in_place_separate_tag(nonce(number), Aad::empty(), packet);
        if let Ok(sealed) = &sealed {
            tag.copy_from_slice(sealed.as_ref());
        }
        sealed.is_ok()
    }

    /// Decrypts a datagram in place and returns the plaintext length, or `None` if it is forged or replayed.
    pub(crate) fn open(&self, datagram: &mut [u8]) -> Option<usize> {
        let (header, packet) = datagram.split_first_chunk_mut::<HEADER>()?;
        let (_, number) = header.split_last_chunk::<8>()?;
        let number = u64::from_le_bytes(*number);
        let length = self
            .receiver
            .open_in_place(nonce(number), Aad::empty(), packet)
            .ok()?
            .len();
        let mut window = self.window.lock().unwrap_or_else(PoisonError::into_inner);
        window.accept(number).then_some(length)
    }

    /// Returns whether the session is still usable.
    pub(crate) fn is_alive(&self, now: u64) -> bool {
        !self.dead.load(Ordering::Acquire) && now.saturating_sub(self.born_ms) < REJECT_AFTER_MS
    }

    /// Returns whether this end should rekey.
    pub(crate) fn needs_rekey(&self, now: u64, direction: Direction) -> bool {
        let limit = match direction {
            Direction::Out => REKEY_AFTER_MS,
            Direction::In => REKEY_WHEN_RECEIVING_MS,
        };
        let old = self.initiator && now.saturating_sub(self.born_ms) >= limit;
        old || self.sent.load(Ordering::Relaxed) >= REKEY_AFTER_MESSAGES
    }

    /// Marks the session as confirmed. Returns true the first time.
    pub(crate) fn confirm(&self) -> bool {
        !self.confirmed.load(Ordering::Acquire) && !self.confirmed.swap(true, Ordering::AcqRel)
    }

    pub(crate) fn is_confirmed(&self) -> bool {
        self.confirmed.load(Ordering::Acquire)
    }

    /// Invalidates the session for all threads.
    pub(crate) fn kill(&self) {
        self.dead.store(true, Ordering::Release);
    }
}

fn nonce(number: u64) -> Nonce {
    let mut nonce = [0; 12];
    nonce[4..].copy_from_slice(&number.to_le_bytes());
    Nonce::assume_unique_for_key(nonce)
}

/// Returns the receiver index of a transport message.
pub(crate) fn receiver(datagram: &[u8]) -> Option<u32> {
    if datagram.len() < HEADER + TAG || datagram[..4] != DATA {
        return None;
    }
    datagram[4..]
        .first_chunk()
        .map(|index| u32::from_le_bytes(*index))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::{Direction, HEADER, ReplayWindow, SavedSession, Session, TAG, WINDOW, receiver};
    use crate::key::Key;
    use crate::noise::SessionKeys;
    use proptest::prelude::*;
    use std::collections::BTreeSet;

    /// Returns both ends of a session.
    pub(crate) fn pair() -> (Session, Session) {
        let keys = |send, receive| SessionKeys {
            send: Key([send; 32]),
            receive: Key([receive; 32]),
        };
        (
            Session::new(1, 2, true, keys(1, 2), 1000).unwrap(),
            Session::new(2, 1, false, keys(2, 1), 1000).unwrap(),
        )
    }

    fn sealed(session: &Session, packet: &[u8]) -> Vec<u8> {
        let mut datagram = [&[0; HEADER], packet, &[0; TAG]].concat();
        assert!(session.seal(&mut datagram));
        datagram
    }

    #[test]
    fn rejects_replayed_and_modified_packets() {
        let (one, other) = pair();
        let datagram = sealed(&one, b"hello");
        assert_eq!(receiver(&datagram), Some(2));
        let mut first = datagram.clone();
        assert_eq!(other.open(&mut first), Some(5));
        assert_eq!(&first[HEADER..HEADER + 5], b"hello");
        assert_eq!(other.open(&mut datagram.clone()), None, "replayed");
        for index in 4..datagram.len() {
            let mut changed = sealed(&one, b"hello");
            changed[index] ^= 1;
            let opened = other.open(&mut changed);
            // The receiver index is not authenticated; it only selects the session.
            assert_eq!(opened.is_some(), index < 8, "byte {index}");
        }
    }

    #[test]
    fn restored_session_continues() {
        let (one, other) = pair();
        let mut before = sealed(&one, b"1");
        other.open(&mut before.clone()).unwrap();
        let saved: SavedSession = postcard::from_bytes(&postcard::to_stdvec(&other.save()).unwrap()).unwrap();
        let successor = Session::restore(saved).unwrap();
        assert_eq!(successor.open(&mut before), None);
        assert_eq!(successor.open(&mut sealed(&one, b"2")), Some(1));
        let one = Session::restore(one.save()).unwrap();
        assert_eq!(successor.open(&mut sealed(&one, b"3")), Some(1));
    }

    #[test]
    fn initiator_rekeys() {
        let (one, other) = pair();
        assert!(!one.needs_rekey(120_999, Direction::Out) && one.needs_rekey(121_000, Direction::Out));
        assert!(!one.needs_rekey(121_000, Direction::In) && one.needs_rekey(166_000, Direction::In));
        assert!(!other.needs_rekey(170_000, Direction::Out));
        assert!(other.is_alive(180_999) && !other.is_alive(181_000));
    }

    proptest! {
        #[test]
        fn each_number_is_taken_once(steps in proptest::collection::vec((-9_000_i64..9_000, 0_i64..4), 1..200)) {
            let mut window = ReplayWindow::default();
            let mut seen = BTreeSet::new();
            let mut at = 0_i64;
            for (step, small) in steps {
                at = (at + if small == 0 { step } else { step % 70 }).max(0);
                let number = u64::try_from(at).unwrap();
                let highest = seen.last().copied().unwrap_or_default();
                let expect = number + WINDOW > highest && !seen.contains(&number);
                prop_assert_eq!(window.accept(number), expect, "{} after {}", number, highest);
                if expect {
                    seen.insert(number);
                }
            }
        }
    }
}
