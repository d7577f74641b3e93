//! Checks segments against the rules of IP and TCP, using a simple reference implementation.

use super::{MAX_READ_LEN, Outbound, VNET_HDR_LEN, fold, length, pseudo_header, sum};
use proptest::prelude::*;

/// Returns a TCP packet with the partial checksum that the kernel leaves for an offloading device.
pub(crate) fn tcp(v6: bool, payload: &[u8], sequence: u32, flags: u8) -> Vec<u8> {
    let ip = if v6 { 40 } else { 20 };
    let mut packet = vec![0; ip + 32];
    packet.extend_from_slice(payload);
    let whole = packet.len();
    if v6 {
        packet[0] = 0x60;
        packet[4..6].copy_from_slice(&u16::try_from(whole - 40).unwrap().to_be_bytes());
        packet[6..8].copy_from_slice(&[6, 64]);
        packet[8..40].copy_from_slice(&[0xfd; 32]);
        packet[23] = 1;
        packet[39] = 2;
    } else {
        packet[0] = 0x45;
        packet[2..4].copy_from_slice(&u16::try_from(whole).unwrap().to_be_bytes());
        packet[4..10].copy_from_slice(&[0xff, 0xff, 0x40, 0, 64, 6]);
        packet[12..20].copy_from_slice(&[10, 0, 0, 1, 10, 0, 0, 2]);
        super::set_header_checksum(&mut packet, 20);
    }
    packet[ip..ip + 4].copy_from_slice(&[0x12, 0x34, 0, 80]);
    packet[ip + 4..ip + 8].copy_from_slice(&sequence.to_be_bytes());
    packet[ip + 8..ip + 16].copy_from_slice(&[1, 2, 3, 4, 0x80, flags, 1, 0]);
    packet[ip + 20..ip + 32].copy_from_slice(&[1, 1, 8, 10, 0, 0, 0, 1, 0, 0, 0, 2]);
    let partial = fold(pseudo_header(&packet, whole - ip));
    packet[ip + 16..ip + 18].copy_from_slice(&partial.to_be_bytes());
    packet
}

/// Prepends a virtio header that requests segments of `size` bytes, or none if it is 0.
fn read(packet: &[u8], size: u16) -> Vec<u8> {
    let v6 = packet[0] >> 4 == 6;
    let ip: u16 = if v6 { 40 } else { 20 };
    let kind = match (size, v6) {
        (0, _) => 0,
        (_, false) => 1,
        (_, true) => 4,
    };
    let mut read = vec![1, kind];
    for field in [ip + 32, size, ip, 16] {
        read.extend_from_slice(&field.to_ne_bytes());
    }
    read.extend_from_slice(packet);
    read
}

/// Asserts that the IP and TCP checksums are valid: each sum is all ones.
pub(crate) fn assert_checksums(packet: &[u8]) {
    let ip = if packet[0] >> 4 == 4 { 20 } else { 40 };
    if ip == 20 {
        assert_eq!(slow_sum(&packet[..20]), 0xffff, "IP header");
    }
    let mut counted = if ip == 20 {
        packet[12..20].to_vec()
    } else {
        packet[8..40].to_vec()
    };
    counted.extend_from_slice(&[0, 6]);
    counted.extend_from_slice(&u16::try_from(packet.len() - ip).unwrap().to_be_bytes());
    counted.extend_from_slice(&packet[ip..]);
    assert_eq!(slow_sum(&counted), 0xffff, "TCP");
}

fn slow_sum(bytes: &[u8]) -> u32 {
    let mut total = 0;
    for pair in bytes.chunks(2) {
        total += u32::from(pair[0]) << 8 | pair.get(1).map_or(0, |low| u32::from(*low));
        total = (total & 0xffff) + (total >> 16);
    }
    total
}

/// Returns all packets that result from one read.
pub(crate) fn written(read: &[u8]) -> Vec<Vec<u8>> {
    let packet = Outbound::parse(read).unwrap();
    let mut room = vec![0; packet.longest()];
    (0..packet.count())
        .map(|number| {
            let length = packet.write(number, &mut room);
            room[..length].to_vec()
        })
        .collect()
}

#[test]
fn segments_tcp_stream() {
    let payload: Vec<u8> = (0..5000_u32).map(|n| u8::try_from(n % 251).unwrap()).collect();
    for v6 in [false, true] {
        let ip = if v6 { 40 } else { 20 };
        // The sequence number and the IP id both wrap, and CWR and FIN are set.
        let whole = tcp(v6, &payload, u32::MAX - 1000, 0x80 | 0x10 | 0x08 | 0x01);
        let segments = written(&read(&whole, 1368));
        assert_eq!(segments.iter().map(Vec::len).max(), Some(ip + 32 + 1368));
        let mut joined = Vec::new();
        for (number, segment) in segments.iter().enumerate() {
            assert_checksums(segment);
            assert_eq!(length(segment), Some(segment.len()));
            let sequence = u32::from_be_bytes(*segment[ip + 4..].first_chunk().unwrap());
            let offset = u32::try_from(joined.len()).unwrap();
            assert_eq!(sequence, (u32::MAX - 1000).wrapping_add(offset));
            assert_eq!(segment[ip + 13], [0x90, 0x10, 0x10, 0x19][number]);
            joined.extend_from_slice(&segment[ip + 32..]);
        }
        assert_eq!(joined, payload);
    }
}

#[test]
fn completes_offloaded_checksum() {
    for v6 in [false, true] {
        for payload in [&b"odd"[..], b"even", b""] {
            let packet = tcp(v6, payload, 1, 0x10);
            let written = written(&read(&packet, 0));
            assert_eq!(written.len(), 1);
            assert_checksums(&written[0]);
        }
    }
}

proptest! {
    #[test]
    fn the_fast_sum_is_the_slow_one(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
        let slow = slow_sum(&bytes);
        prop_assert_eq!(u32::from(fold(sum(&bytes))), slow);
    }

    #[test]
    fn any_read_is_written_or_refused(
        header in any::<[u8; VNET_HDR_LEN]>(),
        first in prop_oneof![Just(0x45_u8), Just(0x60), any::<u8>()],
        small in any::<bool>(),
        mut bytes in proptest::collection::vec(any::<u8>(), 0..300),
    ) {
        let mut read = header.to_vec();
        if small {
            read[1] &= 5;
            for high in [3, 5, 7, 9] {
                read[if cfg!(target_endian = "little") { high } else { high - 1 }] = 0;
            }
        }
        read.push(first);
        read.append(&mut bytes);
        if let Some(packet) = Outbound::parse(&read) {
            prop_assert!(packet.longest() <= MAX_READ_LEN);
            let mut room = vec![0; packet.longest()];
            for number in 0..packet.count() {
                prop_assert!(packet.write(number, &mut room) <= room.len());
            }
        }
    }

    #[test]
    fn any_decrypted_bytes_have_a_length_or_none(bytes in proptest::collection::vec(any::<u8>(), 0..80)) {
        prop_assert!(length(&bytes).is_none_or(|length| length <= bytes.len()));
    }
}
