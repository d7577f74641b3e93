//! A minimal DNS (RFC 1035) client and server.
//!
//! It shares no code with the product, so the two cannot have the same bug.

use anyhow::{Context, Result, ensure};
use std::net::IpAddr;

pub(crate) const A: u16 = 1;
pub(crate) const AAAA: u16 = 28;
pub(crate) const NO_ERROR: u8 = 0;
pub(crate) const NXDOMAIN: u8 = 3;

/// Header flags. A query sets recursion desired; a response also sets the response bit and recursion
/// available.
const QUERY_FLAGS: [u8; 2] = [0x01, 0x00];
const RESPONSE_FLAGS: [u8; 2] = [0x81, 0x80];
/// Compression pointer to the name in the question section.
const NAME_POINTER: [u8; 2] = [0xc0, 12];

#[derive(Debug)]
pub(crate) struct DnsResponse {
    pub(crate) code: u8,
    pub(crate) addresses: Vec<IpAddr>,
}

/// Encodes a query for one name and record type.
pub fn dns_query(name: &str, kind: u16) -> Result<Vec<u8>> {
    let mut bytes = vec![0x5a, 0xa5];
    bytes.extend(QUERY_FLAGS);
    bytes.extend([0, 1, 0, 0, 0, 0, 0, 0]);
    for label in name.split('.') {
        bytes.push(u8::try_from(label.len())?);
        bytes.extend(label.as_bytes());
    }
    bytes.push(0);
    bytes.extend(kind.to_be_bytes());
    bytes.extend([0, 1]);
    Ok(bytes)
}

/// Parses the response code and addresses of a response.
pub(crate) fn parse_response(bytes: &[u8]) -> Result<DnsResponse> {
    let byte = |offset: usize| bytes.get(offset).copied().context("truncated response");
    let number = |offset: usize| {
        Ok::<_, anyhow::Error>(usize::from(u16::from_be_bytes([
            byte(offset)?,
            byte(offset + 1)?,
        ])))
    };
    ensure!(number(0)? == 0x5aa5, "the response id does not match the query");
    let mut offset = end_of_name(bytes, 12)? + 4;
    let mut addresses = Vec::new();
    for _ in 0..number(6)? {
        offset = end_of_name(bytes, offset)?;
        let length = number(offset + 8)?;
        let data = bytes
            .get(offset + 10..offset + 10 + length)
            .context("truncated record")?;
        match number(offset)? {
            1 => addresses.push(IpAddr::from(<[u8; 4]>::try_from(data)?)),
            28 => addresses.push(IpAddr::from(<[u8; 16]>::try_from(data)?)),
            _ => {}
        }
        offset += 10 + length;
    }
    Ok(DnsResponse {
        code: byte(3)? & 15,
        addresses,
    })
}

fn end_of_name(bytes: &[u8], mut offset: usize) -> Result<usize> {
    loop {
        match *bytes.get(offset).context("truncated name")? {
            0 => return Ok(offset + 1),
            length if length >= 0xc0 => return Ok(offset + 2),
            length => offset += usize::from(length) + 1,
        }
    }
}

/// Returns the response of a server with these records.
pub(crate) fn serve(query: &[u8], names: &[(String, IpAddr)]) -> Result<Vec<u8>> {
    let end = end_of_name(query, 12)?;
    let kind = u16::from_be_bytes([query[end], *query.get(end + 1).context("no type")?]);
    let mut labels = Vec::new();
    let mut offset = 12;
    while query[offset] != 0 {
        let next = offset + 1 + usize::from(query[offset]);
        labels.push(String::from_utf8_lossy(&query[offset + 1..next]).to_lowercase());
        offset = next;
    }
    let queried = labels.join(".");
    let known = names.iter().any(|(name, _)| *name == queried);
    let records: Vec<_> = names
        .iter()
        .filter(|(name, address)| *name == queried && kind == if address.is_ipv4() { A } else { AAAA })
        .collect();
    let mut bytes = query[..2].to_vec();
    bytes.extend([
        RESPONSE_FLAGS[0],
        RESPONSE_FLAGS[1] | if known { NO_ERROR } else { NXDOMAIN },
    ]);
    bytes.extend([0, 1, 0, u8::try_from(records.len())?, 0, 0, 0, 0]);
    bytes.extend(&query[12..end + 4]);
    for (_, address) in records {
        bytes.extend(NAME_POINTER);
        bytes.extend(kind.to_be_bytes());
        bytes.extend([0, 1, 0, 0, 0, 5]);
        let data = match address {
            IpAddr::V4(v4) => v4.octets().to_vec(),
            IpAddr::V6(v6) => v6.octets().to_vec(),
        };
        bytes.extend(u16::try_from(data.len())?.to_be_bytes());
        bytes.extend(data);
    }
    Ok(bytes)
}
