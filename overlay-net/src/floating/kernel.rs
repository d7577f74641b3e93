//! Finds the interface for a floating address, and adds and removes the address there.

use std::io;
use std::net::IpAddr;

use nix::ifaddrs::getifaddrs;
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::LinkAddr;

use super::Lease;
use crate::address::Prefix;
use crate::netlink::{Batch, Protocol, Socket, attributes};
use crate::nft::{Family, Word};
use crate::rtnl::{RTPROT_SHOAL, parse_address};

const RTM_NEWADDR: u16 = 20;
const RTM_DELADDR: u16 = 21;
const RTM_GETADDR: u16 = 22;
/// `NLM_F_CREATE | NLM_F_REPLACE`.
const CREATE_OR_REPLACE: u16 = 0x500;
const IFA_ADDRESS: u16 = 1;
const IFA_LOCAL: u16 = 2;
const IFA_CACHEINFO: u16 = 6;
const IFA_FLAGS: u16 = 8;
/// The metric of the address's route. It has none, so the value only marks the address as Shoal's.
const IFA_RT_PRIORITY: u16 = 9;
/// `IFA_F_NODAD | IFA_F_NOPREFIXROUTE`. Duplicate detection would disable an address that the last holder still has.
const FLAGS: u32 = 0x202;

/// The kernel removes an address that is not renewed for this many seconds.
const LIFETIME: u32 = 10;

/// An interface that can carry an address.
pub(super) struct Link {
    pub(super) socket_address: LinkAddr,
    pub(super) mac: [u8; 6],
    pub(super) is_loopback: bool,
}

struct HostAddress {
    link: u32,
    address: IpAddr,
    subnet: Prefix,
    is_floating: bool,
}

/// Returns whether this host has the address as a floating one.
pub fn is_floating(address: IpAddr) -> bool {
    list().is_ok_and(|all| all.iter().any(|it| it.is_floating && it.address == address))
}

impl Link {
    pub(super) fn find(
        Lease {
            address, interface, ..
        }: &Lease,
    ) -> io::Result<Self> {
        let mut own = list()?;
        own.retain(|it| !it.is_floating && it.subnet.contains(*address));
        let is_reserved = |it: &HostAddress| {
            let is_last =
                address.is_ipv4() && Prefix::host(*address).next_address() == it.subnet.next_address();
            it.address == *address || it.subnet.address() == *address || is_last
        };
        if own.iter().any(is_reserved) {
            return Err(io::Error::other(format!(
                "{address} is already the address of the host or of its subnet"
            )));
        }
        let mut links = getifaddrs()?.filter_map(|it| Some((*it.address?.as_link_addr()?, it)));
        let found = links.find(|(link, it)| {
            let is_loopback = it.flags.contains(InterfaceFlags::IFF_LOOPBACK);
            let is_selected = if interface.is_empty() {
                own.iter().any(|it| it.link as usize == link.ifindex())
            } else {
                it.interface_name == *interface
            };
            is_selected
                && it.flags.contains(InterfaceFlags::IFF_RUNNING)
                && (is_loopback || it.flags.contains(InterfaceFlags::IFF_BROADCAST))
        });
        let (link, it) = found.ok_or_else(|| {
            io::Error::other(if interface.is_empty() {
                format!("no live interface has a subnet that contains {address}; in a cloud, use --hook")
            } else {
                format!("{interface:?} is no live Ethernet interface")
            })
        })?;
        Ok(Self {
            socket_address: link,
            mac: link.addr().unwrap_or_default(),
            is_loopback: it.flags.contains(InterfaceFlags::IFF_LOOPBACK),
        })
    }
}

/// Adds or renews the address.
pub(super) fn add(link: &Link, address: IpAddr) -> io::Result<()> {
    let index = link
        .socket_address
        .ifindex()
        .try_into()
        .map_err(io::Error::other)?;
    change((RTM_NEWADDR, CREATE_OR_REPLACE), index, address)
}

pub(super) fn remove(address: IpAddr) -> io::Result<()> {
    let mut found = list()?
        .into_iter()
        .filter(|it| it.is_floating && it.address == address);
    found.try_for_each(|it| change((RTM_DELADDR, 0), it.link, address))
}

fn change((kind, flags): (u16, u16), link: u32, address: IpAddr) -> io::Result<()> {
    let header = [
        [Family::of(address).number(), Prefix::host(address).length(), 0, 0],
        link.to_ne_bytes(),
    ]
    .concat();
    // With a preferred lifetime of 0, the host does not choose the address as the source of its own connections.
    let lifetimes = [0, LIFETIME, 0, 0].map(u32::to_ne_bytes).concat();
    let mut batch = Batch::new();
    batch.message(kind, flags, &header, |message| {
        message
            .bytes(IFA_LOCAL, Word::from(address).as_bytes())
            .bytes(IFA_CACHEINFO, &lifetimes);
        message
            .u32_ne(IFA_FLAGS, FLAGS)
            .u32_ne(IFA_RT_PRIORITY, RTPROT_SHOAL.into());
    });
    Socket::open(Protocol::Route)
        .and_then(|mut it| it.send_all(&batch))
        .map_err(io::Error::other)
}

fn list() -> io::Result<Vec<HostAddress>> {
    let read = |body: &[u8]| {
        let (header, list) = body.split_first_chunk::<8>()?;
        let address = parse_address(
            attributes(list)
                .get(IFA_LOCAL)
                .or(attributes(list).get(IFA_ADDRESS))?,
        )?;
        let subnet = Prefix::containing(address, header[1]);
        let has_mark = attributes(list).get(IFA_RT_PRIORITY) == Some(&u32::from(RTPROT_SHOAL).to_ne_bytes());
        Some(HostAddress {
            link: u32::from_ne_bytes(*header.last_chunk()?),
            address,
            subnet,
            is_floating: has_mark && subnet == Prefix::host(address),
        })
    };
    let each = |all: &mut Vec<_>, _, body: &[u8]| all.extend(read(body));
    Socket::open(Protocol::Route)
        .and_then(|mut it| it.dump(RTM_GETADDR, &[0; 8], |_| {}, Vec::new, each))
        .map_err(io::Error::other)
}
