//! The send path: segments packets, encrypts them into one buffer and sends them in batches.
//!
//! Used by the workers, and by the control thread for packets that were queued for a session.

use std::io;
use std::net::SocketAddr;

use crate::packet::{MAX_READ_LEN, Outbound};
use crate::session::{HEADER, Session, TAG};
use crate::socket::{MAX_BURST_LEN, MAX_SEGMENTS, Udp};

/// Buffer size: two 64 KiB reads, plus the headers of their segments.
const BUFFER_LEN: usize = 160 << 10;
/// Fill level at which the buffer is sent before reading more, so that the receiver can work in parallel.
const FLUSH_THRESHOLD: usize = 60 << 10;

/// Size limit for a final `Run` that `flush_full` keeps in the buffer, so that later packets can extend it.
const MAX_CARRY_OVER: usize = 16 << 10;

/// Encrypted datagrams waiting to be sent.
#[derive(Debug, Default)]
pub(crate) struct Outgoing {
    buffer: Vec<u8>,
    used: usize,
    runs: Vec<Run>,
    /// The longest packet read so far. It fits the link's MTU, so padding up to it is safe.
    longest: usize,
}

/// Datagrams of one size to one peer, sent with a single call. The last may be shorter.
#[derive(Debug)]
struct Run {
    to: SocketAddr,
    start: usize,
    end: usize,
    segment: usize,
    count: usize,
    /// Whether a shorter datagram has ended the run.
    ended: bool,
}

impl Outgoing {
    /// Encrypts a packet. Returns the number of encrypted bytes, or `None` if the session has ended.
    pub(crate) fn push(
        &mut self,
        packet: &Outbound<'_>,
        session: &Session,
        to: SocketAddr,
        udp: &Udp,
    ) -> Option<usize> {
        if self.buffer.is_empty() {
            self.buffer.resize(BUFFER_LEN, 0);
        }
        self.longest = self.longest.max(packet.longest());
        let slot_len = HEADER + padded(packet.longest(), self.longest) + TAG;
        let mut bytes = 0;
        for number in 0..packet.count() {
            if self.used + slot_len > self.buffer.len() {
                self.flush(udp);
            }
            let datagram = &mut self.buffer[self.used..self.used + slot_len];
            let length = packet.write(number, &mut datagram[HEADER..]);
            let padded = padded(length, self.longest);
            datagram[HEADER + length..HEADER + padded].fill(0);
            let datagram = &mut datagram[..HEADER + padded + TAG];
            if !session.seal(datagram) {
                return None;
            }
            let length = datagram.len();
            self.add_to_run(to, length);
            bytes += length;
        }
        Some(bytes)
    }

    /// Adds the newest datagram to the last run, or starts a new run.
    fn add_to_run(&mut self, to: SocketAddr, length: usize) {
        let start = self.used;
        self.used += length;
        if let Some(run) = self.runs.last_mut()
            && run.to == to
            && !run.ended
            && length <= run.segment
            && run.count < MAX_SEGMENTS
            && self.used - run.start <= MAX_BURST_LEN
        {
            run.end = self.used;
            run.count += 1;
            run.ended = length < run.segment;
            return;
        }
        self.runs.push(Run {
            to,
            start,
            end: self.used,
            segment: length,
            count: 1,
            ended: false,
        });
    }

    /// Returns whether the buffer should be flushed.
    pub(crate) fn is_full(&self) -> bool {
        self.used >= FLUSH_THRESHOLD
    }

    /// Sends everything. Datagrams that cannot be sent are dropped.
    pub(crate) fn flush(&mut self, udp: &Udp) {
        for run in self.runs.drain(..) {
            let sent = udp.send(run.to, &self.buffer[run.start..run.end], run.segment);
            if let Err(error) = sent {
                log_send_error(run.to, &error);
            }
        }
        self.used = 0;
    }

    /// Sends everything except a short trailing run that the next packet may extend. Fewer, longer bursts are
    /// cheaper for both ends.
    pub(crate) fn flush_full(&mut self, udp: &Udp) {
        let can_extend = |run: &mut Run| !run.ended && run.end - run.start <= MAX_CARRY_OVER;
        let last = self.runs.pop_if(can_extend);
        self.flush(udp);
        if let Some(run) = last {
            self.buffer.copy_within(run.start..run.end, 0);
            self.used = run.end - run.start;
            self.runs.push(Run {
                start: 0,
                end: self.used,
                ..run
            });
        }
    }

    /// Frees the buffer if it is empty.
    pub(crate) fn shrink(&mut self) {
        if self.used == 0 {
            self.buffer = Vec::new();
        }
    }
}

pub(crate) fn log_send_error(to: SocketAddr, error: &io::Error) {
    tracing::debug!(%to, %error, "cannot send datagrams");
}

/// Returns the padded length: a multiple of 16, but no more than the link allows.
fn padded(length: usize, longest: usize) -> usize {
    length.next_multiple_of(16).min(longest.max(length))
}

// The longest packet must fit in the buffer.
const _: () = assert!(MAX_READ_LEN + HEADER + TAG + 16 < BUFFER_LEN);

#[cfg(test)]
mod tests {
    use super::{Outgoing, padded};
    use crate::packet::{Outbound, VNET_HDR_LEN, length};
    use crate::session::{HEADER, tests::pair};
    use crate::socket::Udp;

    #[test]
    fn padding_never_exceeds_mtu() {
        for (packet, longest, expect) in [
            (0, 0, 0),
            (52, 1420, 64),
            (1420, 1420, 1420),
            (1410, 1420, 1420),
            (64, 64, 64),
        ] {
            assert_eq!(padded(packet, longest), expect);
        }
    }

    #[test]
    fn batches_packets_of_equal_size() {
        let from = Udp::open(1, 0, 0).unwrap().remove(0);
        let to = Udp::open(1, 0, 0).unwrap().remove(0);
        let address = ([127, 0, 0, 1], to.port().unwrap()).into();
        let (one, other) = pair();
        let mut outgoing = Outgoing::default();
        let mut expect = Vec::new();
        for size in [1000_u16, 1000, 1000, 300, 1000, 40, 40, 1500] {
            let mut read = vec![0; VNET_HDR_LEN + usize::from(size)];
            read[VNET_HDR_LEN] = 0x45;
            read[VNET_HDR_LEN + 2..VNET_HDR_LEN + 4].copy_from_slice(&size.to_be_bytes());
            let packet = Outbound::parse(&read).unwrap();
            outgoing.push(&packet, &one, address, &from).unwrap();
            expect.push(usize::from(size));
        }
        assert_eq!(outgoing.runs.len(), 4);
        outgoing.flush(&from);
        let mut found = Vec::new();
        let mut room = vec![0; 65_536];
        while found.len() < expect.len() {
            let Some(burst) = to.receive(&mut room).unwrap() else {
                continue;
            };
            for datagram in room[..burst.length].chunks_mut(burst.segment) {
                let opened = other.open(datagram).unwrap();
                found.push(length(&datagram[HEADER..HEADER + opened]).unwrap());
            }
        }
        assert_eq!(found, expect);
    }
}
