//! Reads the header with which a load balancer names its client: the PROXY protocol, versions 1 and 2.

use ppp::{v1, v2};
use std::net::IpAddr;
use tokio::{io::AsyncReadExt as _, net::TcpStream};

/// The lengths of the shortest and the longest line of version 1.
const MIN_BYTES: usize = 15;
const MAX_LINE_BYTES: usize = 107;

/// Returns the client's address, or `peer` for the balancer's own health check, and whether the balancer has ended TLS.
/// Reads nothing beyond the header.
pub(crate) async fn read(stream: &mut TcpStream, peer: IpAddr) -> Option<(IpAddr, bool)> {
    let mut bytes = vec![0; MIN_BYTES];
    stream.read_exact(&mut bytes).await.ok()?;
    if bytes.starts_with(v2::PROTOCOL_PREFIX) {
        bytes.push(stream.read_u8().await.ok()?);
        let length = u16::from_be_bytes(*bytes.last_chunk()?);
        stream.take(length.into()).read_to_end(&mut bytes).await.ok()?;
        let header = v2::Header::try_from(bytes.as_slice()).ok()?;
        let address = match (header.command, header.addresses) {
            (v2::Command::Proxy, v2::Addresses::IPv4(it)) => it.source_address.into(),
            (v2::Command::Proxy, v2::Addresses::IPv6(it)) => it.source_address.into(),
            _ => peer,
        };
        let has_tls = |it: v2::TypeLengthValue<'_>| {
            it.kind == v2::Type::SSL as u8 && it.value.first().is_some_and(|flags| flags & 1 == 1)
        };
        return Some((address, header.tlvs().map_while(Result::ok).any(has_tls)));
    }
    while bytes.starts_with(b"PROXY ") && !bytes.ends_with(b"\n") && bytes.len() < MAX_LINE_BYTES {
        bytes.push(stream.read_u8().await.ok()?);
    }
    let address = match v1::Header::try_from(bytes.as_slice()).ok()?.addresses {
        v1::Addresses::Tcp4(it) => it.source_address.into(),
        v1::Addresses::Tcp6(it) => it.source_address.into(),
        v1::Addresses::Unknown => peer,
    };
    Some((address, false))
}
