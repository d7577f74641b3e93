//! The WireGuard link that carries the blocks of mirrors. All functions block.
//!
//! DRBD works only in the host's network namespace, so it cannot use the mesh. The link needs no process, and exists only while
//! the node has a mirror.

use crate::address::Prefix;
use crate::netlink::{Batch, Protocol, Socket};
use crate::nft::{Family, NftSocket, Operation, TableName};
use crate::rtnl::{LinkAddress, Request, RouteSocket};
use crate::wireguard::PrivateKey;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Mutex;
use wireguard_control::{Backend, DeviceUpdate, Key, PeerConfigBuilder};

/// The name of the link and of its table.
const LINK: &str = "shoal-mirror";
/// Fits the 1460 bytes of some clouds, with IPv6.
const MTU: u32 = 1380;

/// Mirrors share the link and the table.
static CHANGES: Mutex<()> = Mutex::new(());

/// Returns whether the kernel has WireGuard.
pub fn is_supported() -> bool {
    crate::wireguard::kernel_has_wireguard()
}

/// Returns the address of one side of a mirror.
pub fn address(number: u32, side: bool) -> IpAddr {
    [169, 254, 78, number.to_le_bytes()[0] << 1 | u8::from(side)].into()
}

/// Returns the public key in the form that `add` takes.
pub fn public_key(key: &PrivateKey) -> String {
    Key(key.public().0).to_base64()
}

/// Adds a side's address, and directs the other side's to the peer. Repeating it repairs the link and its rules.
pub fn add(
    (key, port): (&PrivateKey, u16),
    (number, side): (u32, bool),
    peer: Option<(String, IpAddr)>,
) -> io::Result<()> {
    let _guard = CHANGES.lock();
    let mut update = DeviceUpdate::new()
        .set_private_key(Key(*key.bytes()))
        .set_listen_port(port);
    if let Some((key, host)) = peer.and_then(|(key, host)| Some((Key::from_base64(&key).ok()?, host))) {
        update = update.add_peer(
            PeerConfigBuilder::new(&key)
                .set_endpoint(SocketAddr::new(host, port))
                .add_allowed_ip(address(number, !side), 32),
        );
    }
    update.apply(&LINK.parse()?, Backend::Kernel)?;
    let (link, present) = observe()?.ok_or(io::ErrorKind::NotFound)?;
    let own = LinkAddress {
        link,
        address: address(number, side),
        length: 31,
    };
    let pairs = Vec::from_iter(
        present
            .iter()
            .filter(|it| **it != own)
            .chain([&own])
            .map(|it| Prefix::containing(it.address, it.length)),
    );
    commit(&crate::plan::mirrors::table(
        LINK,
        Prefix::containing(own.address, 24),
        &pairs,
    ))?;
    send(
        [Request::Mtu { link, mtu: MTU }, Request::Up(link)]
            .into_iter()
            .chain((!present.contains(&own)).then_some(Request::AddAddress(own))),
    )
}

/// Removes a mirror's address, and with the last one the link.
pub fn remove(number: u32) -> io::Result<()> {
    let _guard = CHANGES.lock();
    let Some((link, present)) = observe()? else {
        return Ok(());
    };
    let is_own = |it: &LinkAddress| Prefix::containing(it.address, 31).contains(address(number, false));
    if present.iter().all(is_own) {
        send([Request::RemoveLink(link)])?;
        return commit(&[Operation::AddTable, Operation::RemoveTable]);
    }
    present
        .into_iter()
        .filter(is_own)
        .try_for_each(|it| send([Request::RemoveAddress(it)]))
}

fn observe() -> io::Result<Option<(u32, Vec<LinkAddress>)>> {
    let mut socket = RouteSocket::open().map_err(io::Error::other)?;
    let link = socket.link(LINK).map_err(io::Error::other)?;
    let all = socket.addresses().map_err(io::Error::other)?;
    Ok(link.map(|link| {
        (
            link.index,
            all.into_iter()
                .filter(|it| it.link == link.index && it.address.is_ipv4())
                .collect(),
        )
    }))
}

fn send(requests: impl IntoIterator<Item = Request<i32>>) -> io::Result<()> {
    let mut batch = Batch::new();
    requests.into_iter().for_each(|it| it.write(&mut batch, |it| *it));
    Socket::open(Protocol::Route)
        .and_then(|mut it| it.send_all(&batch))
        .map_err(io::Error::other)
}

fn commit(operations: &[Operation]) -> io::Result<()> {
    let table = TableName {
        family: Family::V4.into(),
        name: LINK.to_owned(),
    };
    NftSocket::open()
        .and_then(|mut it| it.commit(operations.iter().map(|it| (&table, it))))
        .map_err(io::Error::other)
}
