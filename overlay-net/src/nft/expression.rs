//! The expressions that make up rules. Each loads a register, compares one or performs an action.
//!
//! The kernel has sixteen four-byte registers. An IPv6 address takes four consecutive ones.

use super::timeouts;
use super::value::{Family, Verdict, Word};
use super::wire::{
    NFT_META_IIFNAME, NFT_META_OIFNAME, NFT_OBJECT_CT_TIMEOUT, NFTA_DATA_VALUE, NFTA_DATA_VERDICT,
    NFTA_VERDICT_CHAIN, NFTA_VERDICT_CODE,
};
use crate::netlink::{Batch, Message};

/// One of the sixteen four-byte registers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Register(pub u8);

/// An encoded nftables expression.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Expression {
    /// The kernel's name for the expression type.
    pub(crate) name: &'static str,
    /// The encoded attributes.
    pub(crate) data: Vec<u8>,
}

/// A packet metadata key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Meta {
    /// The name of the input link.
    InputName,
    /// The name of the output link.
    OutputName,
    /// The transport protocol.
    Protocol,
    /// Owner of the sending socket. A rule that loads it skips packets that the kernel itself sends.
    SocketOwner,
}

/// A comparison operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Compare {
    /// `==`.
    Equal,
    /// `!=`.
    NotEqual,
}

/// A routing table lookup.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fib {
    /// The reverse path check: the index of the input link if the route to the source uses it, otherwise 0.
    SourceByInput,
    /// The type of the destination address (`RTN_LOCAL` is 2).
    DestinationKind,
    /// The name of the output link for the destination (sixteen bytes).
    DestinationLink,
}

const NFT_CT_MARK: u32 = 3;
const NFT_CT_ZONE: u32 = 17;
const IP_CT_DIR_ORIGINAL: u8 = 0;
const NFT_META_MARK: u32 = 3;
const NFT_RT_TCPMSS: u32 = 3;
const NFT_EXTHDR_OP_TCPOPT: u32 = 1;
const TCPOPT_MAXSEG: u8 = 2;

/// `RTN_LOCAL`.
pub const KIND_LOCAL: u32 = 2;

impl Register {
    /// Returns the kernel's register number, counted from `NFT_REG32_00`.
    fn number(self) -> u32 {
        8 + u32::from(self.0)
    }
}

impl Expression {
    fn new(name: &'static str, fill: impl FnOnce(&mut Message<'_>)) -> Self {
        let mut batch = Batch::new();
        batch.message(0, 0, &[], fill);
        Self {
            name,
            data: batch.as_bytes()[16..].to_vec(),
        }
    }

    /// Loads bytes of the network header.
    pub fn network(offset: u32, length: u32, into: Register) -> Self {
        Self::payload(1, offset, length, into)
    }

    /// Loads bytes of the transport header.
    pub fn transport(offset: u32, length: u32, into: Register) -> Self {
        Self::payload(2, offset, length, into)
    }

    /// Loads bytes of the link-layer header.
    pub fn link(offset: u32, length: u32, into: Register) -> Self {
        Self::payload(0, offset, length, into)
    }

    fn payload(base: u32, offset: u32, length: u32, into: Register) -> Self {
        Self::new("payload", |m| {
            m.u32_be(1, into.number())
                .u32_be(2, base)
                .u32_be(3, offset)
                .u32_be(4, length);
        })
    }

    /// Writes bytes of the transport header and updates the checksum at offset `checksum`.
    pub fn set_transport(offset: u32, length: u32, checksum: u32, from: Register) -> Self {
        Self::new("payload", |m| {
            m.u32_be(5, from.number())
                .u32_be(2, 2)
                .u32_be(3, offset)
                .u32_be(4, length);
            // NFT_PAYLOAD_CSUM_INET.
            m.u32_be(6, 1).u32_be(7, checksum);
        })
    }

    /// Loads the packet's hop limit, which IPv4 calls its time to live.
    pub fn hop_limit(family: Family, into: Register) -> Self {
        Self::network(hop_limit_offset(family), 1, into)
    }

    /// Sets the packet's hop limit.
    pub fn set_hop_limit(family: Family, from: Register) -> Self {
        Self::new("payload", |m| {
            m.u32_be(5, from.number())
                .u32_be(2, 1)
                .u32_be(3, hop_limit_offset(family))
                .u32_be(4, 1);
            // Only IPv4 has a header checksum (NFT_PAYLOAD_CSUM_INET).
            if family == Family::V4 {
                m.u32_be(6, 1).u32_be(7, 10);
            }
        })
    }

    /// Disables connection tracking for the packet (`notrack`).
    pub fn untracked() -> Self {
        Self::new("notrack", |_| {})
    }

    /// Loads the source address.
    pub fn source(family: Family, into: Register) -> Self {
        let offset = match family {
            Family::V4 => 12,
            Family::V6 => 8,
        };
        Self::network(offset, family.length(), into)
    }

    /// Loads the destination address.
    pub fn destination(family: Family, into: Register) -> Self {
        let offset = match family {
            Family::V4 => 16,
            Family::V6 => 24,
        };
        Self::network(offset, family.length(), into)
    }

    /// Loads the TCP or UDP source port.
    pub fn source_port(into: Register) -> Self {
        Self::transport(0, 2, into)
    }

    /// Loads the TCP or UDP destination port.
    pub fn destination_port(into: Register) -> Self {
        Self::transport(2, 2, into)
    }

    /// Loads packet metadata.
    pub fn meta(key: Meta, into: Register) -> Self {
        let key = match key {
            Meta::InputName => NFT_META_IIFNAME,
            Meta::OutputName => NFT_META_OIFNAME,
            Meta::Protocol => 16,
            Meta::SocketOwner => 10,
        };
        Self::new("meta", |m| {
            m.u32_be(2, key).u32_be(1, into.number());
        })
    }

    /// Loads the connection's state bits (`ct state`).
    pub fn connection_state(into: Register) -> Self {
        Self::new("ct", |m| {
            m.u32_be(2, 0).u32_be(1, into.number());
        })
    }

    /// Loads the connection's status bits (`ct status`).
    pub fn connection_status(into: Register) -> Self {
        Self::new("ct", |m| {
            m.u32_be(2, 2).u32_be(1, into.number());
        })
    }

    /// Loads the connection mark.
    pub fn connection_mark(into: Register) -> Self {
        Self::new("ct", |m| {
            m.u32_be(2, NFT_CT_MARK).u32_be(1, into.number());
        })
    }

    /// Sets the connection mark.
    pub fn set_connection_mark(from: Register) -> Self {
        Self::new("ct", |m| {
            m.u32_be(2, NFT_CT_MARK).u32_be(4, from.number());
        })
    }

    /// Sets the conntrack zone (a two-byte value) for packets from the client. Replies stay in the default
    /// zone. Must run before connection tracking.
    pub fn set_client_zone(from: Register) -> Self {
        Self::new("ct", |m| {
            m.u32_be(2, NFT_CT_ZONE)
                .u8(3, IP_CT_DIR_ORIGINAL)
                .u32_be(4, from.number());
        })
    }

    /// Applies the table's timeout policy to a new TCP connection.
    pub fn idle_timeouts() -> Self {
        Self::new("objref", |m| {
            m.u32_be(1, NFT_OBJECT_CT_TIMEOUT).text(2, timeouts::NAME);
        })
    }

    /// Sets the packet mark, which policy routing rules match.
    pub fn set_mark(from: Register) -> Self {
        Self::new("meta", |m| {
            m.u32_be(2, NFT_META_MARK).u32_be(3, from.number());
        })
    }

    /// Clamps the TCP MSS option to the route's MTU. Valid only after routing.
    pub fn clamp_mss() -> [Self; 3] {
        let register = Register(0);
        let size = Self::new("rt", |m| {
            m.u32_be(1, register.number()).u32_be(2, NFT_RT_TCPMSS);
        });
        // Convert the two-byte value to network byte order.
        let order = Self::new("byteorder", |m| {
            m.u32_be(1, register.number()).u32_be(2, register.number());
            m.u32_be(3, 1).u32_be(4, 2).u32_be(5, 2);
        });
        // Write the two bytes after the option's kind and length. The kernel only ever lowers the MSS.
        let write = Self::new("exthdr", |m| {
            m.u8(2, TCPOPT_MAXSEG).u32_be(3, 2).u32_be(4, 2);
            m.u32_be(6, NFT_EXTHDR_OP_TCPOPT).u32_be(7, register.number());
        });
        [size, order, write]
    }

    /// Continues the rule only if the comparison holds.
    pub fn compare(register: Register, how: Compare, with: &[u8]) -> Self {
        let operation = match how {
            Compare::Equal => 0,
            Compare::NotEqual => 1,
        };
        Self::new("cmp", |m| {
            m.u32_be(1, register.number())
                .u32_be(2, operation)
                .nest(3, |data| {
                    data.bytes(NFTA_DATA_VALUE, with);
                });
        })
    }

    /// ANDs a register with a mask.
    pub fn mask(register: Register, mask: &[u8]) -> Self {
        let length = u32::try_from(mask.len()).unwrap_or_default();
        Self::new("bitwise", |m| {
            m.u32_be(1, register.number())
                .u32_be(2, register.number())
                .u32_be(3, length);
            m.nest(4, |data| {
                data.bytes(NFTA_DATA_VALUE, mask);
            });
            m.nest(5, |data| {
                data.bytes(NFTA_DATA_VALUE, &vec![0; mask.len()]);
            });
        })
    }

    /// Continues the rule only if the set contains the key.
    pub fn member(set: &str, key: Register) -> Self {
        Self::new("lookup", |m| {
            m.text(1, set).u32_be(2, key.number());
        })
    }

    /// Continues the rule only if the set does not contain the key.
    pub fn no_member(set: &str, key: Register) -> Self {
        Self::new("lookup", |m| {
            m.text(1, set).u32_be(2, key.number()).u32_be(5, 1);
        })
    }

    /// Adds the key to a dynamic set. Continues the rule only if that fails, as it does when the set is full.
    pub fn add_or_continue(set: &str, key: Register) -> Self {
        // The operation is NFT_DYNSET_OP_ADD, and the flag is NFT_DYNSET_F_INV.
        Self::new("dynset", |m| {
            m.text(1, set).u32_be(3, 0).u32_be(4, key.number()).u32_be(9, 1);
        })
    }

    /// Loads a map's value for the key. The rule stops if there is none.
    pub fn map_lookup(map: &str, key: Register, into: Register) -> Self {
        Self::new("lookup", |m| {
            m.text(1, map).u32_be(2, key.number()).u32_be(3, into.number());
        })
    }

    /// Applies the verdict that a map has for the key, or continues with the next rule.
    pub fn verdict_map(map: &str, key: Register) -> Self {
        // Register 0 is the verdict register.
        Self::new("lookup", |m| {
            m.text(1, map).u32_be(2, key.number()).u32_be(3, 0);
        })
    }

    /// Loads a random number less than `below`, in native byte order.
    pub fn random(below: u32, into: Register) -> Self {
        Self::new("numgen", |m| {
            m.u32_be(1, into.number())
                .u32_be(2, below)
                .u32_be(3, 1)
                .u32_be(4, 0);
        })
    }

    /// Loads a constant.
    pub fn load(word: Word, into: Register) -> Self {
        Self::new("immediate", |m| {
            m.u32_be(1, into.number()).nest(2, |data| {
                data.bytes(NFTA_DATA_VALUE, word.as_bytes());
            });
        })
    }

    /// Ends the rule with a verdict.
    pub fn verdict(verdict: &Verdict) -> Self {
        Self::new("immediate", |m| {
            m.u32_be(1, 0).nest(2, |data| {
                write_verdict(data, verdict);
            });
        })
    }

    /// Applies DNAT to an address and, optionally, a port.
    pub fn destination_nat(family: Family, address: Register, port: Option<Register>) -> Self {
        Self::nat(1, family, address, port)
    }

    /// Applies SNAT to an address.
    pub fn source_nat(family: Family, address: Register) -> Self {
        Self::nat(0, family, address, None)
    }

    fn nat(kind: u32, family: Family, address: Register, port: Option<Register>) -> Self {
        Self::new("nat", |m| {
            m.u32_be(1, kind).u32_be(2, u32::from(family.number()));
            m.u32_be(3, address.number()).u32_be(4, address.number());
            if let Some(port) = port {
                m.u32_be(5, port.number()).u32_be(6, port.number());
            }
        })
    }

    /// Applies SNAT to the address of the output link.
    pub fn masquerade() -> Self {
        Self::new("masq", |_| {})
    }

    /// Masquerades with a source port from `first` to `last`.
    pub fn masquerade_to_ports(first: u16, last: u16) -> [Self; 3] {
        let load = |port: u16, into| Self::load(Word::new(&port.to_be_bytes()), into);
        // The flag is NF_NAT_RANGE_PROTO_SPECIFIED.
        let masquerade = Self::new("masq", |m| {
            m.u32_be(1, 2)
                .u32_be(2, Register(0).number())
                .u32_be(3, Register(1).number());
        });
        [load(first, Register(0)), load(last, Register(1)), masquerade]
    }

    /// Loads the result of a routing table lookup.
    pub fn fib(lookup: Fib, into: Register) -> Self {
        // Results: 1 link index, 2 link name, 3 address type. Flags: 1 source, 2 destination, 8 input link.
        let (result, flags) = match lookup {
            Fib::SourceByInput => (1, 1 | 8),
            Fib::DestinationKind => (3, 2),
            Fib::DestinationLink => (2, 2),
        };
        Self::new("fib", |m| {
            m.u32_be(1, into.number()).u32_be(2, result).u32_be(3, flags);
        })
    }

    /// Counts packets.
    pub fn counter() -> Self {
        Self::new("counter", |m| {
            m.u64_be(1, 0).u64_be(2, 0);
        })
    }

    /// Rejects a TCP packet with a reset.
    pub fn reset() -> Self {
        Self::new("reject", |m| {
            m.u32_be(1, 1);
        })
    }

    /// Rejects with ICMP "port unreachable".
    pub fn unreachable(family: Family) -> Self {
        // ICMP_PORT_UNREACH, ICMPV6_PORT_UNREACH.
        let code = match family {
            Family::V4 => 3,
            Family::V6 => 4,
        };
        Self::new("reject", |m| {
            m.u32_be(1, 0).u8(2, code);
        })
    }

    /// Rejects with ICMP "administratively prohibited".
    pub fn prohibited(family: Family) -> Self {
        // ICMP_PKT_FILTERED, ICMPV6_ADM_PROHIBITED.
        let code = match family {
            Family::V4 => 13,
            Family::V6 => 1,
        };
        Self::new("reject", |m| {
            m.u32_be(1, 0).u8(2, code);
        })
    }
}

fn hop_limit_offset(family: Family) -> u32 {
    match family {
        Family::V4 => 8,
        Family::V6 => 7,
    }
}

pub(super) fn write_verdict(data: &mut Message<'_>, verdict: &Verdict) {
    let (code, chain) = verdict.code();
    data.nest(NFTA_DATA_VERDICT, |v| {
        v.bytes(NFTA_VERDICT_CODE, &code.to_be_bytes());
        if let Some(chain) = chain {
            v.text(NFTA_VERDICT_CHAIN, chain);
        }
    });
}
