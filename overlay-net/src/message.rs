//! The protocol between `shoald` and `shoal-net`.
//!
//! A frame is a four-byte little-endian length followed by one postcard message. The encoding of `Hello`,
//! `HandOver` and `End` never changes, so that any version can greet, take over from and stop any other.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::address::Prefix;
use crate::desired::{EndpointId, GroupId, Name, NetworkId, PortKey, Record, Revision};
use crate::namespace::NamespaceId;

/// The protocol version. It covers all messages except `Hello`, `HandOver` and `End`, which never change.
pub const VERSION: u32 = 6;
/// Maximum frame length. A dual-stack group of 10,000 backends takes a third of it.
pub const MAX_FRAME_LEN: usize = 4 << 20;
/// Size at which an update is split into another part.
pub(crate) const UPDATE_PART_LEN: usize = 256 << 10;

const HEADER_LEN: usize = 4;

/// A message from `shoald` to `shoal-net`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[expect(clippy::large_enum_variant, reason = "requests are never stored in bulk")]
pub enum Request {
    /// The first message on every connection.
    Hello {
        /// The sender's [`VERSION`].
        version: u32,
    },
    /// Pass all state to a new `shoal-net`, which makes the next connection to the control socket; see
    /// `serve/handover.rs`.
    HandOver,
    /// Stop serving and exit.
    End,
    /// One part of an update.
    Update(Update),
    /// A liveness check.
    Ping {
        /// The sequence number.
        number: u64,
    },
}

/// The reason why a published port could not be bound.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BindFailure {
    /// Names the port, and the process that uses it or the error.
    pub description: String,
    /// Whether the port is published on an address that this host does not have.
    pub lacks_address: bool,
}

/// A message from `shoal-net` to `shoald`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The response to a hello.
    Hello {
        /// The process's [`VERSION`].
        version: u32,
        /// Its process id.
        pid: u32,
    },
    /// All parts of an update were applied.
    Done {
        /// The update's number.
        number: u64,
        /// Endpoints that now have DNS, with the resolver's port in their namespace.
        ports: Vec<(EndpointId, u16)>,
        /// Endpoints for which DNS could not be set up, with the reason.
        failures: Vec<(EndpointId, String)>,
    },
    /// All ports that could not be bound, with their owners. Sent when the list changes.
    Taken(Vec<(PortKey, BindFailure)>),
    /// The response to a ping.
    Pong {
        /// The ping's sequence number.
        number: u64,
    },
}

/// An incremental update, or one part of it. An entry replaces the one with the same key; `None` removes it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Update {
    /// The update's number, the same in all parts.
    pub number: u64,
    /// Whether to discard all previous state.
    pub fresh: bool,
    /// Whether this is the last part, after which the update is applied.
    pub last: bool,
    /// The revision of the tables.
    pub revision: Revision,
    /// The subnets of the node's networks, if they changed. Reverse lookups in them are not forwarded
    /// upstream.
    pub pools: Option<Vec<Prefix>>,
    /// Networks, and whether each is internal.
    pub networks: Vec<(NetworkId, Option<bool>)>,
    /// DNS records by group.
    pub groups: Vec<(GroupId, Option<GroupNames>)>,
    /// Published ports and their backends.
    pub ports: Vec<(PortKey, Option<PortBackends>)>,
    /// Changes to the records of existing groups. Each record is added if its flag is set, or else removed.
    pub records: Vec<(GroupId, Vec<(Record, bool)>)>,
    /// The new states of single backends of existing ports.
    pub backends: Vec<(PortKey, SocketAddr, BackendState)>,
    /// The containers that use the DNS server.
    pub endpoints: Vec<(EndpointId, Option<DnsClient>)>,
    /// WireGuard devices by link name in the router, each with the path of its configuration socket.
    pub devices: Vec<(String, Option<PathBuf>)>,
}

/// The backends of a published port.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortBackends {
    /// Backends that receive new connections.
    pub backends: Vec<SocketAddr>,
    /// Backends that only keep existing connections.
    pub draining: Vec<SocketAddr>,
}

/// The state of one backend of a published port.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackendState {
    /// It receives new connections.
    Active,
    /// It only keeps existing connections.
    Draining,
    /// It is no longer a backend.
    Removed,
}

/// The DNS records of a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupNames {
    /// The network whose members can resolve the names.
    pub network: NetworkId,
    /// The names and their addresses. A name that is listed without addresses exists even while it has none.
    pub records: Vec<(Name, Vec<IpAddr>)>,
}

/// A container that uses the DNS server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DnsClient {
    /// A path of its network namespace.
    pub namespace: PathBuf,
    /// The identity of the namespace, because the path may refer to another one by now.
    pub id: NamespaceId,
    /// The networks to search, in order: its own, plus any configured before or after them.
    pub networks: Vec<NetworkId>,
    /// Its addresses in those networks.
    pub addresses: Vec<IpAddr>,
    /// Aliases local to this container.
    pub links: BTreeMap<Name, Name>,
    /// Upstream servers to use instead of the host's resolvers.
    pub servers: Vec<IpAddr>,
    /// The port that this container's resolver had before. It is reused, so that clients whose queries are
    /// already redirected to it still get responses.
    pub port: Option<u16>,
}

/// An invalid frame.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// The frame exceeds the maximum length.
    #[error("a frame of {0} bytes, expected at most {MAX_FRAME_LEN}")]
    Length(usize),
    /// The content is not a valid message.
    #[error("cannot decode frame")]
    Content(#[source] postcard::Error),
}

impl From<FrameError> for io::Error {
    fn from(error: FrameError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// Encodes a message as a frame.
pub fn encode_frame(message: &impl Serialize) -> Result<Vec<u8>, FrameError> {
    let bytes = postcard::to_extend(message, vec![0; HEADER_LEN]).map_err(FrameError::Content)?;
    let length = bytes.len() - HEADER_LEN;
    check_frame_length(length)?;
    let mut bytes = bytes;
    let header = u32::try_from(length).unwrap_or(u32::MAX).to_le_bytes();
    bytes[..HEADER_LEN].copy_from_slice(&header);
    Ok(bytes)
}

fn check_frame_length(length: usize) -> Result<(), FrameError> {
    if length > MAX_FRAME_LEN {
        return Err(FrameError::Length(length));
    }
    Ok(())
}

/// Buffers incoming bytes and decodes complete frames.
#[derive(Debug, Default)]
pub struct FrameDecoder {
    bytes: Vec<u8>,
}

impl FrameDecoder {
    /// Returns the buffer to append received bytes to.
    pub fn input(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    /// Returns the next complete message, if any. After an error the connection is unusable.
    pub fn take<T: DeserializeOwned>(&mut self) -> Result<Option<T>, FrameError> {
        let Some(header) = self.bytes.first_chunk::<HEADER_LEN>() else {
            return Ok(None);
        };
        let length = usize::try_from(u32::from_le_bytes(*header)).unwrap_or(usize::MAX);
        check_frame_length(length)?;
        let Some(content) = self.bytes.get(HEADER_LEN..HEADER_LEN + length) else {
            return Ok(None);
        };
        let message = postcard::from_bytes(content).map_err(FrameError::Content)?;
        self.bytes.drain(..HEADER_LEN + length);
        if self.bytes.is_empty() {
            // Release the memory of a large update.
            self.bytes.shrink_to(HEADER_LEN);
        }
        Ok(Some(message))
    }
}

#[cfg(test)]
mod tests {
    use super::{FrameDecoder, GroupNames, MAX_FRAME_LEN, Reply, Request, Update, encode_frame};
    use proptest::prelude::*;

    fn update() -> Request {
        Request::Update(Update {
            number: 7,
            last: true,
            groups: vec![
                (
                    "a/b".parse().unwrap(),
                    Some(GroupNames {
                        network: "n".parse().unwrap(),
                        records: vec![("web".parse().unwrap(), vec!["10.0.0.1".parse().unwrap()])],
                    }),
                ),
                ("gone".parse().unwrap(), None),
            ],
            ..Update::default()
        })
    }

    #[test]
    fn first_messages_are_stable() {
        let bytes = |message: &Request| encode_frame(message).unwrap();
        assert_eq!(bytes(&Request::Hello { version: 1 }), [2, 0, 0, 0, 0, 1]);
        assert_eq!(bytes(&Request::HandOver), [1, 0, 0, 0, 1]);
        assert_eq!(bytes(&Request::End), [1, 0, 0, 0, 2]);
        let hello = encode_frame(&Reply::Hello { version: 1, pid: 2 }).unwrap();
        assert_eq!(hello, [3, 0, 0, 0, 0, 1, 2]);
    }

    #[test]
    fn rejects_oversized_frame() {
        let mut frames = FrameDecoder::default();
        let length = u32::try_from(MAX_FRAME_LEN + 1).unwrap();
        frames.input().extend_from_slice(&length.to_le_bytes());
        assert!(
            frames
                .take::<Request>()
                .unwrap_err()
                .to_string()
                .contains("at most")
        );
        assert!(encode_frame(&vec![0_u8; MAX_FRAME_LEN + 1]).is_err());
    }

    proptest! {
        #[test]
        fn messages_come_out_whole_however_they_arrive(cuts in proptest::collection::vec(1_usize..40, 1..60)) {
            let expect = [Request::Hello { version: 1 }, update(), Request::End];
            let sent: Vec<u8> = expect.iter().flat_map(|m| encode_frame(m).unwrap()).collect();
            let mut frames = FrameDecoder::default();
            let mut heard = Vec::new();
            let mut rest = &sent[..];
            for cut in cuts.into_iter().chain([sent.len()]) {
                let (now, later) = rest.split_at(cut.min(rest.len()));
                frames.input().extend_from_slice(now);
                rest = later;
                while let Some(message) = frames.take::<Request>().unwrap() {
                    heard.push(message);
                }
            }
            prop_assert_eq!(heard, expect);
        }

        #[test]
        fn any_bytes_are_a_message_or_an_error(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            let mut frames = FrameDecoder::default();
            let length = u32::try_from(bytes.len()).unwrap();
            frames.input().extend_from_slice(&length.to_le_bytes());
            frames.input().extend_from_slice(&bytes);
            if let Ok(message) = frames.take::<Request>() {
                let again = encode_frame(&message.unwrap()).unwrap();
                let mut frames = FrameDecoder { bytes: again };
                prop_assert!(frames.take::<Request>().unwrap().is_some());
            }
        }
    }
}
