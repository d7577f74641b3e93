//! Receive offload (GRO): coalesces consecutive segments of a TCP stream into one packet, which saves
//! per-packet work in the kernel.
//!
//! Works in place: the virtio header overwrites the WireGuard header in front of the packet. Only segments
//! with valid checksums are coalesced, because the kernel does not verify them afterwards. Pure.

use std::io::IoSlice;

use crate::packet::{
    NEEDS_CHECKSUM, PUSH, TCP, TCP_CHECKSUM, TCP_FLAGS, TCP_V4, TCP_V6, VNET_HDR_LEN, fold, pseudo_header,
    set_header_checksum, set_length, sum,
};
use crate::session::HEADER;

/// Maximum number of segments per write.
const MAX_SEGMENTS: usize = 64;
const MAX_PACKET_LEN: usize = 65_535;
const ACK: u8 = 0x10;

/// Coalesces packets and passes them to a write function.
#[derive(Debug)]
pub(crate) struct Coalescer<'a, W> {
    write: W,
    first: Option<(&'a mut [u8], Segment)>,
    rest: Vec<&'a [u8]>,
    /// The length of the coalesced packet, with one set of headers.
    length: usize,
    /// Whether no more segments may be added, because the last one was shorter or had PSH set.
    ended: bool,
}

/// A plain TCP data segment that can be coalesced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Segment {
    /// The offset of the TCP header. `data` is the offset of the payload.
    tcp: usize,
    data: usize,
    size: usize,
    push: bool,
}

impl Segment {
    /// Returns `None` if the packet is not such a segment or has a wrong checksum.
    fn parse(packet: &[u8]) -> Option<Self> {
        let tcp = match packet[0] {
            0x45 if packet[9] == TCP && packet[6] & 0x3f == 0 && packet[7] == 0 => 20,
            first if first >> 4 == 6 && packet[6] == TCP => 40,
            _ => return None,
        };
        let header = packet.get(tcp..tcp + 20)?;
        let data = tcp + usize::from(header[12] >> 4) * 4;
        let flags = header[TCP_FLAGS];
        if data < tcp + 20 || data >= packet.len() || flags & !PUSH != ACK {
            return None;
        }
        if tcp == 20 && fold(sum(&packet[..tcp])) != 0xffff {
            return None;
        }
        let checked = pseudo_header(packet, packet.len() - tcp) + sum(&packet[tcp..]);
        (fold(checked) == 0xffff).then_some(Self {
            tcp,
            data,
            size: packet.len() - data,
            push: flags & PUSH != 0,
        })
    }
}

impl<'a, W: FnMut(&[IoSlice<'_>])> Coalescer<'a, W> {
    /// Creates a coalescer that writes with `write`.
    pub(crate) fn new(write: W) -> Self {
        Self {
            write,
            first: None,
            rest: Vec::new(),
            length: 0,
            ended: false,
        }
    }

    /// Adds the packet of `length` bytes that follows the WireGuard header in `datagram`.
    pub(crate) fn add(&mut self, datagram: &'a mut [u8], length: usize) {
        let packet = &datagram[HEADER..HEADER + length];
        let segment = Segment::parse(packet);
        if let Some(segment) = segment
            && self.continues(packet, segment)
        {
            self.length += segment.size;
            self.ended = segment.push
                || self
                    .first
                    .as_ref()
                    .is_none_or(|(_, first)| segment.size < first.size);
            self.rest.push(&datagram[HEADER + segment.data..HEADER + length]);
            return;
        }
        self.flush();
        let whole = &mut datagram[HEADER - VNET_HDR_LEN..HEADER + length];
        whole[..VNET_HDR_LEN].fill(0);
        match segment {
            Some(segment) => {
                self.length = length;
                self.ended = segment.push;
                self.first = Some((whole, segment));
            }
            None => (self.write)(&[IoSlice::new(whole)]),
        }
    }

    /// Returns whether a segment is the next of the same stream, with otherwise identical headers.
    fn continues(&self, packet: &[u8], segment: Segment) -> bool {
        let Some((first, before)) = &self.first else {
            return false;
        };
        let first = &first[VNET_HDR_LEN..];
        let tcp = before.tcp;
        let data = before.data;
        let same = |from: usize, until: usize| first[from..until] == packet[from..until];
        if self.ended
            || (segment.tcp, segment.data) != (tcp, data)
            || segment.size > before.size
            || self.length + segment.size > MAX_PACKET_LEN
            || self.rest.len() + 1 >= MAX_SEGMENTS
        {
            return false;
        }
        let ip = if tcp == 20 {
            same(0, 2) && same(6, 10) && same(12, 20) && self.has_next_id(first, packet)
        } else {
            same(0, 4) && same(6, 40)
        };
        let sequence = |packet: &[u8]| {
            u32::from_be_bytes([packet[tcp + 4], packet[tcp + 5], packet[tcp + 6], packet[tcp + 7]])
        };
        let offset = u32::try_from(self.length - data).unwrap_or_default();
        ip && same(tcp, tcp + 4)
            && sequence(packet) == sequence(first).wrapping_add(offset)
            && same(tcp + 8, tcp + 13)
            && same(tcp + 14, tcp + 16)
            && same(tcp + 18, data)
    }

    /// Returns whether an IPv4 packet has the id that resegmentation would give it. With DF set, the id is
    /// irrelevant.
    fn has_next_id(&self, first: &[u8], packet: &[u8]) -> bool {
        let id = |packet: &[u8]| usize::from(u16::from_be_bytes([packet[4], packet[5]]));
        first[6] & 0x40 != 0 || id(packet) == (id(first) + self.rest.len() + 1) & 0xffff
    }

    /// Writes the coalesced packet.
    pub(crate) fn flush(&mut self) {
        let Some((whole, segment)) = self.first.take() else {
            return;
        };
        let (header, packet) = whole.split_at_mut(VNET_HDR_LEN);
        let Segment { tcp, data, size, .. } = segment;
        let kind = match (self.rest.is_empty(), tcp) {
            (true, _) => 0,
            (false, 20) => TCP_V4,
            (false, _) => TCP_V6,
        };
        header[..2].copy_from_slice(&[NEEDS_CHECKSUM, kind]);
        let size = if kind == 0 { 0 } else { size };
        for (at, value) in [(2, data), (4, size), (6, tcp), (8, TCP_CHECKSUM)] {
            let value = u16::try_from(value).unwrap_or_default();
            header[at..at + 2].copy_from_slice(&value.to_ne_bytes());
        }
        set_length(packet, self.length);
        if tcp == 20 {
            set_header_checksum(packet, tcp);
        }
        if self.ended && !self.rest.is_empty() {
            // Restore the last segment's PSH flag. If that segment was only shorter than the others, PSH is
            // harmless, because a short segment also ends one of the sender's writes.
            packet[tcp + TCP_FLAGS] |= PUSH;
        }
        let partial = fold(pseudo_header(packet, self.length - tcp));
        packet[tcp + TCP_CHECKSUM..tcp + TCP_CHECKSUM + 2].copy_from_slice(&partial.to_be_bytes());
        let mut parts = [IoSlice::new(&[]); MAX_SEGMENTS];
        parts[0] = IoSlice::new(whole);
        for (part, data) in parts[1..].iter_mut().zip(&self.rest) {
            *part = IoSlice::new(data);
        }
        (self.write)(&parts[..=self.rest.len()]);
        self.rest.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::Coalescer;
    use crate::packet::VNET_HDR_LEN;
    use crate::packet::tests::{assert_checksums, tcp, written};
    use crate::session::{HEADER, TAG};
    use std::io::IoSlice;

    /// Returns the writes to the TUN device for these packets, with virtio headers.
    fn coalesce(packets: &[Vec<u8>]) -> Vec<Vec<u8>> {
        let mut datagrams: Vec<Vec<u8>> = packets
            .iter()
            .map(|packet| [&[9; HEADER], packet.as_slice(), &[9; TAG + 3]].concat())
            .collect();
        let mut all = Vec::new();
        let mut coalescer = Coalescer::new(|parts: &[IoSlice<'_>]| {
            all.push(parts.iter().flat_map(|part| part.to_vec()).collect());
        });
        for (datagram, packet) in datagrams.iter_mut().zip(packets) {
            coalescer.add(datagram, packet.len());
        }
        coalescer.flush();
        all
    }

    /// Returns the segments of a stream, as another host would send them.
    fn segments(v6: bool, bytes: usize, sequence: u32) -> Vec<Vec<u8>> {
        let payload: Vec<u8> = (0..bytes).map(|n| u8::try_from(n % 253).unwrap()).collect();
        let mut read = vec![1, if v6 { 4 } else { 1 }];
        let ip: u16 = if v6 { 40 } else { 20 };
        for field in [ip + 32, 1000, ip, 16] {
            read.extend_from_slice(&field.to_ne_bytes());
        }
        read.extend(tcp(v6, &payload, sequence, 0x18));
        written(&read)
    }

    #[test]
    fn coalescing_and_segmenting_round_trip() {
        for v6 in [false, true] {
            let packets = segments(v6, 5300, u32::MAX - 2000);
            assert_eq!(packets.len(), 6);
            let all = coalesce(&packets);
            assert_eq!(all.len(), 1);
            assert_eq!(written(&all[0]), packets);
        }
    }

    #[test]
    fn keeps_other_packets_separate_and_in_order() {
        let one = segments(false, 3000, 1);
        let other = segments(false, 2000, 900_000);
        let mut wrong = one[1].clone();
        *wrong.last_mut().unwrap() ^= 1;
        let ping = {
            let mut ping = one[0][..28].to_vec();
            ping[9] = 1;
            ping
        };
        for (packets, expect) in [
            // A packet was lost.
            (vec![one[0].clone(), one[2].clone()], vec![1, 1]),
            (
                vec![one[0].clone(), one[1].clone(), other[0].clone(), other[1].clone()],
                vec![2, 2],
            ),
            // A wrong checksum must reach the kernel unchanged.
            (vec![one[0].clone(), wrong.clone(), one[2].clone()], vec![1, 1, 1]),
            (vec![one[0].clone(), ping.clone(), one[1].clone()], vec![1, 1, 1]),
            (vec![ping], vec![1]),
        ] {
            let all = coalesce(&packets);
            let cut: Vec<_> = all.iter().map(|read| written(read)).collect();
            assert_eq!(cut.iter().map(Vec::len).collect::<Vec<_>>(), expect);
            assert_eq!(cut.concat(), packets);
        }
        let single = coalesce(&one[..1]);
        assert_checksums(&written(&single[0])[0]);
        assert_eq!(single[0].len(), VNET_HDR_LEN + one[0].len());
    }
}
