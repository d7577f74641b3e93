//! Answers one DNS query from the cluster's records, or decides to forward it. Does no I/O.
//!
//! The input comes from a container and is untrusted. Queries for names outside the cluster are forwarded
//! byte for byte, so unknown types, options and flags are preserved.

use std::collections::BTreeMap;
use std::net::IpAddr;

use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::{A, AAAA, PTR};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};

use super::names::Names;
use crate::desired::{Name as KnownName, NetworkId};

/// A container's local aliases.
type Links = BTreeMap<KnownName, KnownName>;

/// TTL in seconds. A task may be replaced at any time, so a caching client must not keep its address for
/// longer than failure detection takes. Docker's 600 s is a known source of problems.
const TTL: u32 = 2;
/// Maximum UDP response size without EDNS (RFC 1035 section 4.2.1).
const MAX_UDP_LEN: usize = 512;
/// Maximum UDP response size with EDNS. The loopback device does not fragment at this size.
const MAX_EDNS_LEN: usize = 4096;
const HEADER_LEN: usize = 12;

/// The transport over which a query arrived.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Transport {
    /// UDP. A long response is truncated and flagged, so that the client retries over TCP.
    Udp,
    /// TCP.
    Tcp,
}

/// The action to take for a query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// Send this response.
    Answer(Vec<u8>),
    /// Forward the query upstream.
    Forward,
    /// Send nothing, because the message is not a query.
    Ignore,
}

/// Answers a query from a member of `networks`. `turn` rotates the addresses and should change with each
/// query.
pub fn answer(
    names: &Names,
    networks: &[NetworkId],
    request: &[u8],
    transport: Transport,
    turn: usize,
) -> Outcome {
    answer_with_aliases(names, (networks, &Links::new()), request, transport, turn)
}

/// Like [`answer`], for a client with local aliases.
pub(super) fn answer_with_aliases(
    names: &Names,
    client: (&[NetworkId], &Links),
    request: &[u8],
    transport: Transport,
    turn: usize,
) -> Outcome {
    let (networks, _) = client;
    let message = match Message::from_vec(request) {
        Ok(message) => message,
        Err(_unreadable) => return malformed(request),
    };
    if message.metadata.message_type == MessageType::Response {
        return Outcome::Ignore;
    }
    if message.metadata.op_code != OpCode::Query {
        return error_reply(&message, ResponseCode::NotImp);
    }
    let [query] = message.queries.as_slice() else {
        return error_reply(&message, ResponseCode::FormErr);
    };
    let found = match query.query_class {
        DNSClass::IN | DNSClass::ANY => lookup(names, client, query, turn),
        _ => Lookup::External,
    };
    match found {
        Lookup::Records(records) => reply(&message, ResponseCode::NoError, records, transport),
        Lookup::NxDomain => error_reply(&message, ResponseCode::NXDomain),
        Lookup::External if names.allows_forwarding(networks) => Outcome::Forward,
        Lookup::External => error_reply(&message, ResponseCode::NXDomain),
    }
}

/// Returns whether an upstream response matches a query: same id and same question. An error or truncated
/// response may omit the question.
pub fn is_response_to(answer: &[u8], request: &[u8], id: u16) -> bool {
    const RESPONSE: u8 = 0x80;
    const TRUNCATED: u8 = 0x02;
    /// FORMERR, SERVFAIL, NOTIMP and REFUSED.
    const ERRORS: [u8; 4] = [1, 2, 4, 5];
    if let Some(&[high, low, flags, code, 0, 0, 0, 0, ..]) = answer.first_chunk::<HEADER_LEN>() {
        let is_incomplete = flags & TRUNCATED != 0 || ERRORS.contains(&(code & 0xf));
        return [high, low] == id.to_be_bytes() && flags & RESPONSE != 0 && is_incomplete;
    }
    let Some(end) = question_end(request) else {
        return false;
    };
    let (Some(theirs), Some(ours)) = (answer.get(HEADER_LEN..end), request.get(HEADER_LEN..end)) else {
        return false;
    };
    answer.starts_with(&id.to_be_bytes())
        && answer[2] & RESPONSE != 0
        && answer[4..6] == [0, 1]
        && theirs.eq_ignore_ascii_case(ours)
}

/// Returns a SERVFAIL response to a query that could not be forwarded.
pub fn servfail(request: &[u8]) -> Option<Vec<u8>> {
    let message = Message::from_vec(request).ok()?;
    match error_reply(&message, ResponseCode::ServFail) {
        Outcome::Answer(bytes) => Some(bytes),
        Outcome::Forward | Outcome::Ignore => None,
    }
}

/// Returns the end offset of the first question: an uncompressed name, a type and a class.
fn question_end(message: &[u8]) -> Option<usize> {
    let mut offset = HEADER_LEN;
    loop {
        match usize::from(*message.get(offset)?) {
            0 => return Some(offset + 5).filter(|end| *end <= message.len()),
            length if length < 64 => offset += 1 + length,
            _ => return None,
        }
    }
}

enum Lookup {
    /// The name belongs to the cluster. There may be no record of the requested type.
    Records(Vec<Record>),
    /// The name definitely does not exist.
    NxDomain,
    /// The name does not belong to the cluster.
    External,
}

fn lookup(names: &Names, (networks, links): (&[NetworkId], &Links), query: &Query, turn: usize) -> Lookup {
    if query.query_type == RecordType::PTR
        && let Ok(range) = query.name.parse_arpa_name()
    {
        return reverse_lookup(names, networks, query, range.addr());
    }
    let name = query.name.to_lowercase().to_ascii();
    let name = name.trim_end_matches('.');
    let name = links.get(name).map_or(name, |target| target.as_str());
    let found = match names.addresses(networks, name) {
        Some(found) => found,
        None if names.is_slot(networks, name) => return Lookup::NxDomain,
        None => return Lookup::External,
    };
    let wanted = |address: &IpAddr| match query.query_type {
        RecordType::A => address.is_ipv4(),
        RecordType::AAAA => address.is_ipv6(),
        RecordType::ANY => true,
        _ => false,
    };
    let mut addresses: Vec<IpAddr> = found.into_iter().filter(wanted).collect();
    if !addresses.is_empty() {
        let first = turn % addresses.len();
        addresses.rotate_left(first);
    }
    let record = |address| {
        let data = match address {
            IpAddr::V4(v4) => RData::A(A(v4)),
            IpAddr::V6(v6) => RData::AAAA(AAAA(v6)),
        };
        Record::from_rdata(query.name.clone(), TTL, data)
    };
    Lookup::Records(addresses.into_iter().map(record).collect())
}

fn reverse_lookup(names: &Names, networks: &[NetworkId], query: &Query, address: IpAddr) -> Lookup {
    let name = names.reverse_lookup(networks, address);
    let name = name.and_then(|name| Name::from_ascii(format!("{name}.")).ok());
    match name {
        Some(name) => {
            let data = RData::PTR(PTR(name));
            Lookup::Records(vec![Record::from_rdata(query.name.clone(), TTL, data)])
        }
        // Do not reveal the cluster's addresses to upstream servers.
        None if names.is_ours(address) => Lookup::NxDomain,
        None => Lookup::External,
    }
}

fn malformed(request: &[u8]) -> Outcome {
    const RESPONSE: u8 = 0x80;
    let Some(header) = request.first_chunk::<HEADER_LEN>() else {
        return Outcome::Ignore;
    };
    if header[2] & RESPONSE != 0 {
        return Outcome::Ignore;
    }
    let id = u16::from_be_bytes([header[0], header[1]]);
    let mut reply = Message::error_msg(id, OpCode::Query, ResponseCode::FormErr);
    reply.metadata.recursion_available = true;
    encoded(&reply)
}

fn error_reply(message: &Message, code: ResponseCode) -> Outcome {
    reply(message, code, Vec::new(), Transport::Tcp)
}

fn reply(message: &Message, code: ResponseCode, answers: Vec<Record>, transport: Transport) -> Outcome {
    let mut reply = Message::response(message.metadata.id, message.metadata.op_code);
    reply.metadata.recursion_desired = message.metadata.recursion_desired;
    reply.metadata.recursion_available = true;
    reply.metadata.authoritative = !answers.is_empty();
    reply.metadata.response_code = code;
    reply.queries.clone_from(&message.queries);
    reply.answers = answers;
    let mut max_len = usize::from(u16::MAX);
    if let Some(asked) = &message.edns {
        let mut edns = Edns::new();
        edns.set_max_payload(u16::try_from(MAX_EDNS_LEN).unwrap_or(u16::MAX));
        edns.set_dnssec_ok(asked.flags().dnssec_ok);
        reply.edns = Some(edns);
    }
    if transport == Transport::Udp {
        let asked = message
            .edns
            .as_ref()
            .map_or(MAX_UDP_LEN, |edns| usize::from(edns.max_payload()));
        max_len = asked.clamp(MAX_UDP_LEN, MAX_EDNS_LEN);
    }
    match reply.to_vec() {
        Ok(bytes) if bytes.len() <= max_len => Outcome::Answer(bytes),
        _ => truncated(reply, max_len),
    }
}

/// Returns as many records as fit, with the TC flag set. Resolvers that do not retry over TCP, such as musl
/// before 1.2.4, use these.
fn truncated(mut reply: Message, max_len: usize) -> Outcome {
    reply.metadata.truncation = true;
    let all = std::mem::take(&mut reply.answers);
    let mut fits = 0;
    let mut too_many = all.len();
    while too_many - fits > 1 {
        let count = usize::midpoint(fits, too_many);
        reply.answers = all[..count].to_vec();
        if reply.to_vec().is_ok_and(|bytes| bytes.len() <= max_len) {
            fits = count;
        } else {
            too_many = count;
        }
    }
    reply.answers = all[..fits].to_vec();
    encoded(&reply)
}

fn encoded(reply: &Message) -> Outcome {
    reply.to_vec().map_or(Outcome::Ignore, Outcome::Answer)
}

#[cfg(test)]
mod tests;
