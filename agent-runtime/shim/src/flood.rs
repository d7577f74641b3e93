//! A container that writes a lot is read in large pieces, into buffers that are kept meanwhile.
//!
//! Programs write their buffered output a few kilobytes at a time. Waking the shim, the daemon and the client for each of
//! those costs more than the bytes do, and so does fresh memory for each. A quiet container waits for nothing and costs no
//! buffer.

use std::time::{Duration, Instant};

/// Read at once: as much as a pipe holds by default.
const PIECE: usize = 64 * 1024;

/// The smallest buffer that C libraries give a program's output. Less is a line or an answer, and somebody may wait for it.
const BUFFERED: usize = 1024;

/// How long the pipes are left to fill.
const REST: Duration = Duration::from_micros(500);

/// So long after its last large piece a flood is over.
const EBB: Duration = Duration::from_millis(50);

/// How the container writes at present.
#[derive(Debug, Default)]
pub(crate) struct Flood {
    piece: Vec<u8>,
    records: Vec<u8>,
    /// When the last large piece was read.
    last: Option<Instant>,
    resting_until: Option<Instant>,
}

impl Flood {
    /// Room for one read, and for the records that are made of it.
    pub(crate) fn buffers(&mut self) -> (&mut [u8], &mut Vec<u8>) {
        if self.piece.is_empty() {
            self.piece = vec![0; PIECE];
        }
        self.records.clear();
        (&mut self.piece, &mut self.records)
    }

    /// A read brought so many bytes. A program that fills its pipe by itself is never left waiting.
    pub(crate) fn read(&mut self, bytes: usize, now: Instant) {
        if bytes >= BUFFERED {
            let follows = self.last.is_some_and(|last| now < last + 2 * REST);
            self.resting_until = (follows && bytes < PIECE / 2).then_some(now + REST);
            self.last = Some(now);
        }
    }

    /// Whether the container's streams are left alone for the moment.
    pub(crate) fn is_resting(&self) -> bool {
        self.resting_until.is_some()
    }

    /// When [`Flood::advance`] has something to do.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.resting_until.or(self.last.map(|last| last + EBB))
    }

    /// Ends a rest, or the flood, when it is time.
    pub(crate) fn advance(&mut self, now: Instant) {
        self.resting_until.take_if(|until| *until <= now);
        if self.last.is_none_or(|last| last + EBB <= now) {
            *self = Self::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_run_of_small_buffers_is_left_to_gather() {
        for (bytes, apart, rests) in [
            (4096, REST / 10, true),
            (80, REST / 10, false),
            (PIECE, REST / 10, false),
            (4096, REST * 10, false),
        ] {
            let (mut flood, start) = (Flood::default(), Instant::now());
            flood.read(bytes, start);
            assert!(!flood.is_resting());
            flood.read(bytes, start + apart);
            assert_eq!(flood.is_resting(), rests, "{bytes} bytes, {apart:?} apart");
            flood.advance(start + apart + REST);
            assert!(!flood.is_resting());
        }
    }

    #[test]
    fn a_quiet_container_has_no_buffer_and_no_deadline() {
        let (mut flood, start) = (Flood::default(), Instant::now());
        flood.buffers();
        flood.read(80, start);
        flood.advance(start);
        assert_eq!((flood.piece.capacity(), flood.deadline()), (0, None));
        flood.buffers();
        flood.read(PIECE, start);
        flood.advance(start);
        assert_eq!(flood.piece.len(), PIECE);
        flood.advance(flood.deadline().unwrap());
        assert_eq!((flood.piece.capacity(), flood.deadline()), (0, None));
    }
}
