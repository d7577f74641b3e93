//! Segmentation offload (TSO) for packets from the TUN device: splits up to 64 KiB of a TCP stream into
//! segments, with checksums and sequence numbers as the kernel would write them.
//!
//! A `struct virtio_net_hdr` before each packet says which checksums and segmentation the kernel left to this
//! code. Does no I/O.

use std::net::IpAddr;

/// Length of `struct virtio_net_hdr`.
pub(crate) const VNET_HDR_LEN: usize = 10;
/// Length of the longest packet, including that header.
pub(crate) const MAX_READ_LEN: usize = VNET_HDR_LEN + 65_535;

pub(crate) const NEEDS_CHECKSUM: u8 = 1;
pub(crate) const TCP_V4: u8 = 1;
pub(crate) const TCP_V6: u8 = 4;
/// The ECN flag in the GSO type.
const ECN: u8 = 0x80;

pub(crate) const TCP: u8 = 6;
/// Offset of the checksum in a TCP header.
pub(crate) const TCP_CHECKSUM: usize = 16;
pub(crate) const TCP_FLAGS: usize = 13;
const FIN: u8 = 0x01;
pub(crate) const PUSH: u8 = 0x08;
const WINDOW_REDUCED: u8 = 0x80;

/// A packet read from the TUN device, with its pending offload work.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Outbound<'a> {
    bytes: &'a [u8],
    offload: Offload,
}

#[derive(Debug, Clone, Copy)]
enum Offload {
    None,
    /// Store the checksum of the bytes from `start` at offset `at`, which holds a partial sum.
    Checksum {
        start: usize,
        at: usize,
    },
    /// Split into payloads of `size` bytes. `tcp` and `data` are the offsets of the TCP header and the
    /// payload.
    Segments {
        size: usize,
        tcp: usize,
        data: usize,
    },
}

impl<'a> Outbound<'a> {
    /// Returns `None` if the input is not an IP packet or its virtio header is invalid.
    pub(crate) fn parse(read: &'a [u8]) -> Option<Self> {
        let (header, bytes) = read.split_first_chunk::<VNET_HDR_LEN>()?;
        let field = |at: usize| usize::from(u16::from_ne_bytes([header[at], header[at + 1]]));
        let size = field(4);
        let start = field(6);
        let offset = field(8);
        let length = match bytes.first()? >> 4 {
            4 if bytes.len() >= 20 => 20,
            6 if bytes.len() >= 40 => 40,
            _ => return None,
        };
        let offload = match header[1] & !ECN {
            0 if header[0] & NEEDS_CHECKSUM == 0 => Offload::None,
            0 => {
                let at = start + offset;
                if start < length || at + 2 > bytes.len() {
                    return None;
                }
                Offload::Checksum { start, at }
            }
            TCP_V4 | TCP_V6 => {
                let tcp = start;
                if size == 0 || tcp < length || bytes.len() < tcp + 20 {
                    return None;
                }
                let data = tcp + usize::from(bytes[tcp + 12] >> 4) * 4;
                if data < tcp + 20 || data >= bytes.len() {
                    return None;
                }
                Offload::Segments { size, tcp, data }
            }
            _ => return None,
        };
        Some(Self { bytes, offload })
    }

    pub(crate) fn destination(&self) -> Option<IpAddr> {
        address(self.bytes, AddressField::Destination)
    }

    /// Returns the number of resulting packets.
    pub(crate) fn count(&self) -> usize {
        match self.offload {
            Offload::None | Offload::Checksum { .. } => 1,
            Offload::Segments { size, data, .. } => (self.bytes.len() - data).div_ceil(size),
        }
    }

    /// Returns the length of the longest resulting packet.
    pub(crate) fn longest(&self) -> usize {
        match self.offload {
            Offload::None | Offload::Checksum { .. } => self.bytes.len(),
            Offload::Segments { size, data, .. } => self.bytes.len().min(data + size),
        }
    }

    /// Writes packet `number` and returns its length. `to` must fit the longest packet.
    pub(crate) fn write(&self, number: usize, to: &mut [u8]) -> usize {
        match self.offload {
            Offload::None => {
                to[..self.bytes.len()].copy_from_slice(self.bytes);
                self.bytes.len()
            }
            Offload::Checksum { start, at } => {
                let packet = &mut to[..self.bytes.len()];
                packet.copy_from_slice(self.bytes);
                // Send a checksum of zero as 0xffff, because in UDP zero means "no checksum".
                let sum = match !fold(sum(&packet[start..])) {
                    0 => 0xffff,
                    sum => sum,
                };
                packet[at..at + 2].copy_from_slice(&sum.to_be_bytes());
                packet.len()
            }
            Offload::Segments { size, tcp, data } => {
                let from = data + number * size;
                let until = self.bytes.len().min(from + size);
                let packet = &mut to[..data + until - from];
                packet[..data].copy_from_slice(&self.bytes[..data]);
                packet[data..].copy_from_slice(&self.bytes[from..until]);
                let last = until == self.bytes.len();
                finish_segment(packet, tcp, number, number * size, last);
                packet.len()
            }
        }
    }
}

/// Adjusts the copied headers for one segment.
fn finish_segment(packet: &mut [u8], tcp: usize, number: usize, offset: usize, last: bool) {
    set_length(packet, packet.len());
    if packet[0] >> 4 == 4 {
        let id = u16::from_be_bytes([packet[4], packet[5]]);
        // The kernel gives the segments of one packet consecutive ids.
        #[expect(
            clippy::cast_possible_truncation,
            reason = "a packet has at most 65,535 segments"
        )]
        let id = id.wrapping_add(number as u16);
        packet[4..6].copy_from_slice(&id.to_be_bytes());
        set_header_checksum(packet, tcp);
    }
    let header = &mut packet[tcp..];
    let sequence = u32::from_be_bytes([header[4], header[5], header[6], header[7]]);
    #[expect(
        clippy::cast_possible_truncation,
        reason = "a packet has at most 65,535 bytes"
    )]
    let sequence = sequence.wrapping_add(offset as u32);
    header[4..8].copy_from_slice(&sequence.to_be_bytes());
    if !last {
        header[TCP_FLAGS] &= !(FIN | PUSH);
    }
    if number > 0 {
        header[TCP_FLAGS] &= !WINDOW_REDUCED;
    }
    header[TCP_CHECKSUM..TCP_CHECKSUM + 2].fill(0);
    let sum = !fold(pseudo_header(packet, packet.len() - tcp) + sum(&packet[tcp..]));
    packet[tcp + TCP_CHECKSUM..tcp + TCP_CHECKSUM + 2].copy_from_slice(&sum.to_be_bytes());
}

/// Writes a packet's total length into its IP header.
pub(crate) fn set_length(packet: &mut [u8], length: usize) {
    let (at, length) = if packet[0] >> 4 == 4 {
        (2, length)
    } else {
        (4, length - 40)
    };
    let length = u16::try_from(length).unwrap_or(u16::MAX);
    packet[at..at + 2].copy_from_slice(&length.to_be_bytes());
}

/// Writes the checksum of an IPv4 header of this length.
pub(crate) fn set_header_checksum(packet: &mut [u8], length: usize) {
    packet[10..12].fill(0);
    let sum = !fold(sum(&packet[..length]));
    packet[10..12].copy_from_slice(&sum.to_be_bytes());
}

/// Returns the sum of the TCP pseudo-header: addresses, protocol and TCP length.
pub(crate) fn pseudo_header(packet: &[u8], length: usize) -> u64 {
    let addresses = if packet[0] >> 4 == 4 {
        &packet[12..20]
    } else {
        &packet[8..40]
    };
    sum(addresses) + u64::from(TCP) + length as u64
}

/// Returns the ones' complement sum of big-endian 16-bit words: the Internet checksum before its final
/// inversion.
pub(crate) fn sum(bytes: &[u8]) -> u64 {
    // Sum four bytes at a time in independent lanes, which the compiler vectorizes. Summing in native byte
    // order only swaps the two bytes of the result, which the last line corrects.
    const LANES: usize = 8;
    let mut lanes = [0_u64; LANES];
    let mut chunks = bytes.chunks_exact(4 * LANES);
    for chunk in &mut chunks {
        for (lane, word) in lanes.iter_mut().zip(chunk.chunks_exact(4)) {
            *lane += u64::from(u32::from_ne_bytes([word[0], word[1], word[2], word[3]]));
        }
    }
    let mut total: u64 = lanes.iter().sum();
    let mut words = chunks.remainder().chunks_exact(2);
    for word in &mut words {
        total += u64::from(u16::from_ne_bytes([word[0], word[1]]));
    }
    if let [last] = words.remainder() {
        total += u64::from(u16::from_ne_bytes([*last, 0]));
    }
    u64::from(u16::from_be_bytes(fold(total).to_ne_bytes()))
}

/// Folds a sum into 16 bits by adding the carries.
pub(crate) fn fold(mut sum: u64) -> u16 {
    while sum > 0xffff {
        sum = (sum >> 16) + (sum & 0xffff);
    }
    u16::try_from(sum).unwrap_or_default()
}

/// Selects a packet's source or destination address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AddressField {
    Source,
    Destination,
}

/// Returns an address of an IP packet, or `None` if it is not an IP packet.
pub(crate) fn address(packet: &[u8], end: AddressField) -> Option<IpAddr> {
    let second = usize::from(end == AddressField::Destination);
    match packet.first()? >> 4 {
        4 => packet
            .get(12 + second * 4..)?
            .first_chunk::<4>()
            .map(|ip| IpAddr::from(*ip)),
        6 => packet
            .get(8 + second * 16..)?
            .first_chunk::<16>()
            .map(|ip| IpAddr::from(*ip)),
        _ => None,
    }
}

/// Returns a decrypted packet's length from its IP header, which excludes the padding.
pub(crate) fn length(padded: &[u8]) -> Option<usize> {
    let field = |at: usize| usize::from(u16::from_be_bytes([padded[at], padded[at + 1]]));
    let (length, least) = match padded.first()? >> 4 {
        4 if padded.len() >= 20 => (field(2), 20),
        6 if padded.len() >= 40 => (40 + field(4), 40),
        _ => return None,
    };
    (length >= least && length <= padded.len()).then_some(length)
}

#[cfg(test)]
pub(crate) mod tests;
