//! The Ethernet frames that announce a floating address or look for its owner: ARP (RFC 5227), neighbour discovery
//! (RFC 4861), and a claim with the generation, which only other nodes read.

use std::io;
use std::net::{IpAddr, Ipv6Addr};
use std::num::NonZero;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::time::{Duration, Instant};

use nix::sys::socket::{MsgFlags, sendto};
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{AddressFamily, Protocol, RecvFlags, SocketFlags, SocketType, recv, socket_with};

use super::{Lease, kernel::Link};

const ARP: u16 = 0x0806;
const IPV6: u16 = 0x86dd;
/// IEEE's type for local protocols, and the start of a claim.
const LOCAL: u16 = 0x88b5;
const CLAIM: &[u8] = b"shoal address";

const BROADCAST: [u8; 6] = [0xff; 6];
const ETHERNET_BYTES: usize = 14;
const ICMPV6: u8 = 58;
const SOLICITATION: u8 = 135;
const ADVERTISEMENT: u8 = 136;
/// The flag that makes neighbours replace their entry.
const OVERRIDE: u8 = 0x20;

const PROBES: u32 = 3;
const PROBE_WAIT: Duration = Duration::from_millis(300);

/// Bounds the work of one round under a flood.
const MAX_CLAIMS: usize = 1024;

pub(super) fn announce(link: &Link, lease: &Lease) -> io::Result<()> {
    let (announcement, address) = match lease.address {
        IpAddr::V4(it) => (
            arp_request(link.mac, it.octets(), it.octets()),
            it.to_ipv6_mapped(),
        ),
        IpAddr::V6(it) => {
            let message = [
                &[ADVERTISEMENT, 0, 0, 0, OVERRIDE, 0, 0, 0][..],
                &it.octets(),
                &[2, 1],
                &link.mac,
            ]
            .concat();
            (
                icmpv6(link.mac, it, Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1), message),
                it,
            )
        }
    };
    let claim = [
        &BROADCAST[..],
        &link.mac,
        &LOCAL.to_be_bytes(),
        CLAIM,
        &address.octets(),
        &lease.generation.to_be_bytes(),
    ]
    .concat();
    let socket = open(0)?;
    [announcement, claim]
        .iter()
        .try_for_each(|frame| send(&socket, link, frame))
}

/// Describes the machine that answers for the address, if one does.
pub(super) fn find_owner(link: &Link, address: IpAddr) -> io::Result<Option<String>> {
    let (socket, probe) = match address {
        IpAddr::V4(it) => (open(ARP)?, arp_request(link.mac, [0; 4], it.octets())),
        IpAddr::V6(it) => {
            let group = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00 | it.segments()[6], it.segments()[7]);
            let message = [&[SOLICITATION, 0, 0, 0, 0, 0, 0, 0][..], &it.octets()].concat();
            (
                open(IPV6)?,
                icmpv6(link.mac, Ipv6Addr::UNSPECIFIED, group, message),
            )
        }
    };
    set_socket_timeout(&socket, Timeout::Recv, Some(PROBE_WAIT))?;
    for _ in 0..PROBES {
        send(&socket, link, &probe)?;
        let start = Instant::now();
        while let Some(frame) = receive(&socket, RecvFlags::empty())
            && start.elapsed() < PROBE_WAIT * 2
        {
            if announced(&frame) == Some(address) {
                let mac = Vec::from_iter(frame[6..12].iter().map(|byte| format!("{byte:02x}"))).join(":");
                return Ok(Some(format!("the machine with the MAC address {mac}")));
            }
        }
    }
    Ok(None)
}

pub(super) fn listen_for_claims() -> io::Result<OwnedFd> {
    open(LOCAL)
}

/// Returns the addresses and generations that other nodes have claimed since the last call.
pub(super) fn claims(socket: &OwnedFd) -> impl Iterator<Item = (IpAddr, u64)> {
    std::iter::from_fn(|| receive(socket, RecvFlags::DONTWAIT))
        .take(MAX_CLAIMS)
        .filter_map(|frame| parse_claim(&frame))
}

fn parse_claim(frame: &[u8]) -> Option<(IpAddr, u64)> {
    let (address, rest) = frame
        .get(ETHERNET_BYTES..)?
        .strip_prefix(CLAIM)?
        .split_first_chunk::<16>()?;
    Some((
        IpAddr::from(*address).to_canonical(),
        u64::from_be_bytes(*rest.first_chunk()?),
    ))
}

/// Returns the sender of an ARP packet, or the target of a neighbour advertisement.
fn announced(frame: &[u8]) -> Option<IpAddr> {
    let (header, packet) = frame.split_first_chunk::<ETHERNET_BYTES>()?;
    match (
        u16::from_be_bytes(*header.last_chunk()?),
        packet.get(6),
        packet.get(40),
    ) {
        (ARP, ..) => Some((*packet.get(14..)?.first_chunk::<4>()?).into()),
        (IPV6, Some(&ICMPV6), Some(&ADVERTISEMENT)) => Some((*packet.get(48..)?.first_chunk::<16>()?).into()),
        _ => None,
    }
}

fn arp_request(mac: [u8; 6], sender: [u8; 4], target: [u8; 4]) -> Vec<u8> {
    // Ethernet, IPv4, the lengths of their addresses, and the operation.
    let header = [0, 1, 8, 0, 6, 4, 0, 1];
    [
        &BROADCAST[..],
        &mac,
        &ARP.to_be_bytes(),
        &header,
        &mac,
        &sender,
        &[0; 6],
        &target,
    ]
    .concat()
}

/// Completes a message's checksum, and puts it into a frame for a multicast group.
fn icmpv6(mac: [u8; 6], source: Ipv6Addr, group: Ipv6Addr, mut message: Vec<u8>) -> Vec<u8> {
    let length = u8::try_from(message.len()).unwrap_or_default();
    let addresses = [source.octets(), group.octets()].concat();
    let summed = [&addresses[..], &[0, length, 0, ICMPV6], &message].concat();
    let sum = summed.as_chunks().0.iter().fold(0_u16, |sum, word| {
        let (sum, carry) = sum.overflowing_add(u16::from_be_bytes(*word));
        sum + u16::from(carry)
    });
    message[2..4].copy_from_slice(&(!sum).to_be_bytes());
    // Version 6, and the hop limit that proves that no router has forwarded the packet.
    let header = [0x60, 0, 0, 0, 0, length, ICMPV6, 255];
    [
        &[0x33, 0x33][..],
        &group.octets()[12..],
        &mac,
        &IPV6.to_be_bytes(),
        &header,
        &addresses,
        &message,
    ]
    .concat()
}

/// Opens a socket that receives the frames of this type, or none for 0.
fn open(kind: u16) -> io::Result<OwnedFd> {
    let protocol = NonZero::new(kind.to_be().into()).map(Protocol::from_raw);
    Ok(socket_with(
        AddressFamily::PACKET,
        SocketType::RAW,
        SocketFlags::CLOEXEC,
        protocol,
    )?)
}

fn send(socket: &OwnedFd, link: &Link, frame: &[u8]) -> io::Result<()> {
    Ok(sendto(
        socket.as_raw_fd(),
        frame,
        &link.socket_address,
        MsgFlags::MSG_DONTWAIT,
    )
    .map(drop)?)
}

/// Returns the start of the next frame.
fn receive(socket: &OwnedFd, flags: RecvFlags) -> Option<Vec<u8>> {
    let mut buffer = [0; 128];
    let (length, _) = recv(socket, &mut buffer, flags).ok()?;
    Some(buffer[..length].to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;

    proptest::proptest! {
        #[test]
        fn truncated_frames_are_ignored(sender: [u8; 4], noise: Vec<u8>, length in 0_usize..42) {
            let frame = arp_request([2; 6], sender, [0; 4]);
            assert_eq!(announced(&frame[..length]), (length >= 32).then_some(sender.into()));
            assert_eq!(parse_claim(&[&frame[..ETHERNET_BYTES], CLAIM, &noise].concat()).is_some(), noise.len() >= 24);
        }
    }
}
