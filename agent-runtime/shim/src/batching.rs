//! Batches reads from a container that produces a lot of output.
//!
//! Programs flush buffered output a few kilobytes at a time. Waking the shim, the daemon and the client for
//! each flush costs more than copying the bytes, as does allocating a buffer. During a burst the shim
//! therefore pauses briefly between reads and reuses its buffers. A quiet container has no delay and holds no
//! buffer.

use std::time::{Duration, Instant};

/// Size of one read: the default pipe capacity.
const READ_SIZE: usize = 64 * 1024;

/// The smallest stdio buffer that C libraries use. Smaller reads are probably interactive output and are
/// never delayed.
const MIN_BULK_READ: usize = 1024;

/// How long reading pauses to let the pipes fill.
const PAUSE: Duration = Duration::from_micros(500);

/// Time after the last bulk read at which a burst is over and the buffers are freed.
const BURST_TIMEOUT: Duration = Duration::from_millis(50);

/// The buffers and timing of the current output burst.
#[derive(Debug, Default)]
pub(crate) struct ReadBatcher {
    buffer: Vec<u8>,
    records: Vec<u8>,
    /// Time of the last bulk read.
    last: Option<Instant>,
    paused_until: Option<Instant>,
}

impl ReadBatcher {
    /// Returns the read buffer and the buffer for the encoded log records.
    pub(crate) fn buffers(&mut self) -> (&mut [u8], &mut Vec<u8>) {
        if self.buffer.is_empty() {
            self.buffer = vec![0; READ_SIZE];
        }
        self.records.clear();
        (&mut self.buffer, &mut self.records)
    }

    /// Records a read of `bytes` bytes, and pauses reading if bulk reads follow each other quickly. There is
    /// no pause if this read found the pipe at least half full.
    pub(crate) fn record_read(&mut self, bytes: usize, now: Instant) {
        if bytes >= MIN_BULK_READ {
            let in_burst = self.last.is_some_and(|last| now < last + 2 * PAUSE);
            self.paused_until = (in_burst && bytes < READ_SIZE / 2).then_some(now + PAUSE);
            self.last = Some(now);
        }
    }

    /// Returns whether reading is paused.
    pub(crate) fn is_paused(&self) -> bool {
        self.paused_until.is_some()
    }

    /// Returns when [`ReadBatcher::advance`] must next be called.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.paused_until.or(self.last.map(|last| last + BURST_TIMEOUT))
    }

    /// Ends the pause or the burst if its deadline has passed.
    pub(crate) fn advance(&mut self, now: Instant) {
        self.paused_until.take_if(|until| *until <= now);
        if self.last.is_none_or(|last| last + BURST_TIMEOUT <= now) {
            *self = Self::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_only_for_rapid_buffered_writes() {
        for (bytes, apart, pauses) in [
            (4096, PAUSE / 10, true),
            (80, PAUSE / 10, false),
            (READ_SIZE, PAUSE / 10, false),
            (4096, PAUSE * 10, false),
        ] {
            let mut flood = ReadBatcher::default();
            let start = Instant::now();
            flood.record_read(bytes, start);
            assert!(!flood.is_paused());
            flood.record_read(bytes, start + apart);
            assert_eq!(flood.is_paused(), pauses, "{bytes} bytes, {apart:?} apart");
            flood.advance(start + apart + PAUSE);
            assert!(!flood.is_paused());
        }
    }

    #[test]
    fn quiet_container_has_no_buffer_or_deadline() {
        let mut flood = ReadBatcher::default();
        let start = Instant::now();
        flood.buffers();
        flood.record_read(80, start);
        flood.advance(start);
        assert_eq!((flood.buffer.capacity(), flood.deadline()), (0, None));
        flood.buffers();
        flood.record_read(READ_SIZE, start);
        flood.advance(start);
        assert_eq!(flood.buffer.len(), READ_SIZE);
        flood.advance(flood.deadline().unwrap());
        assert_eq!((flood.buffer.capacity(), flood.deadline()), (0, None));
    }
}
