//! Basic nftables types: keys, values, verdicts, families and hooks.

use std::cmp::Ordering;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::wire;

/// Maximum key length: two IPv6 addresses.
const MAX_KEY_LEN: usize = 32;

/// The bytes of a key or map value. Each field of a concatenation is padded to four bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Word {
    bytes: [u8; MAX_KEY_LEN],
    length: u8,
}

/// A set key. In an interval set, it is an interval's first address or the first address after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Key {
    /// The key's bytes.
    pub word: Word,
    /// Whether this is the exclusive end of an interval.
    pub end: bool,
}

/// The value of a set element.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Data {
    /// No value, as in a plain set.
    None,
    /// A data value.
    Word(Word),
    /// A verdict.
    Verdict(Verdict),
}

/// An nftables verdict.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Verdict {
    /// Leaves this base chain. Other base chains still see the packet.
    Accept,
    /// Discards the packet.
    Drop,
    /// Returns to the calling chain.
    Return,
    /// Continues in another chain and returns afterwards.
    Jump(String),
    /// Continues in another chain without returning.
    Goto(String),
}

/// An IP address family. Shoal has one table per family, so rules need not check it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Family {
    /// IPv4.
    V4,
    /// IPv6.
    V6,
}

/// A netfilter hook.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Hook {
    /// All incoming packets.
    Prerouting,
    /// Packets for the local namespace.
    Input,
    /// Forwarded packets.
    Forward,
    /// Locally generated packets.
    Output,
    /// All outgoing packets.
    Postrouting,
}

impl Word {
    /// Creates a value from bytes. Input beyond `MAX_KEY_LEN` is truncated; no caller in this crate passes
    /// that much.
    pub fn new(bytes: &[u8]) -> Self {
        Self::default().then(bytes)
    }

    /// Appends a field, padded to four bytes.
    #[must_use]
    pub fn then(mut self, field: &[u8]) -> Self {
        let start = usize::from(self.length);
        let end = (start + field.len()).min(MAX_KEY_LEN);
        self.bytes[start..end].copy_from_slice(&field[..end - start]);
        self.length = u8::try_from(end.next_multiple_of(4)).unwrap_or_default();
        self
    }

    /// Returns the bytes.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..usize::from(self.length)]
    }

    /// Reads an address from the start of the value.
    pub fn address(&self, family: Family) -> Option<IpAddr> {
        match family {
            Family::V4 => self
                .as_bytes()
                .first_chunk::<4>()
                .map(|b| Ipv4Addr::from(*b).into()),
            Family::V6 => self
                .as_bytes()
                .first_chunk::<16>()
                .map(|b| Ipv6Addr::from(*b).into()),
        }
    }

    /// Returns the bytes after the first `length`.
    pub fn after(&self, length: usize) -> &[u8] {
        self.as_bytes().get(length..).unwrap_or_default()
    }
}

impl Default for Word {
    fn default() -> Self {
        Self {
            bytes: [0; MAX_KEY_LEN],
            length: 0,
        }
    }
}

impl From<IpAddr> for Word {
    fn from(address: IpAddr) -> Self {
        match address {
            IpAddr::V4(v4) => Self::new(&v4.octets()),
            IpAddr::V6(v6) => Self::new(&v6.octets()),
        }
    }
}

impl fmt::Debug for Word {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, byte) in self.as_bytes().iter().enumerate() {
            if index > 0 && index % 4 == 0 {
                f.write_str(".")?;
            }
            write!(f, "{byte:02x}")?;
        }
        Ok(())
    }
}

impl Key {
    /// Creates a key without the interval end flag.
    pub fn plain(word: Word) -> Self {
        Self { word, end: false }
    }
}

/// Sorts an interval's end before the next interval's start at the same address, as the kernel requires.
impl Ord for Key {
    fn cmp(&self, other: &Self) -> Ordering {
        self.word.cmp(&other.word).then_with(|| other.end.cmp(&self.end))
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Verdict {
    /// Returns the kernel's verdict code and the target chain.
    pub(crate) fn code(&self) -> (i32, Option<&str>) {
        match self {
            Self::Accept => (wire::NF_ACCEPT, None),
            Self::Drop => (wire::NF_DROP, None),
            Self::Return => (wire::NFT_RETURN, None),
            Self::Jump(chain) => (wire::NFT_JUMP, Some(chain)),
            Self::Goto(chain) => (wire::NFT_GOTO, Some(chain)),
        }
    }

    pub(crate) fn from_code(code: i32, chain: Option<&str>) -> Option<Self> {
        match (code, chain) {
            (wire::NF_ACCEPT, _) => Some(Self::Accept),
            (wire::NF_DROP, _) => Some(Self::Drop),
            (wire::NFT_RETURN, _) => Some(Self::Return),
            (wire::NFT_JUMP, Some(chain)) => Some(Self::Jump(chain.to_owned())),
            (wire::NFT_GOTO, Some(chain)) => Some(Self::Goto(chain.to_owned())),
            _ => None,
        }
    }
}

impl Family {
    /// Both families.
    pub const ALL: [Self; 2] = [Self::V4, Self::V6];

    /// Returns the family of an address.
    pub fn of(address: IpAddr) -> Self {
        match address {
            IpAddr::V4(_) => Self::V4,
            IpAddr::V6(_) => Self::V6,
        }
    }

    /// Returns `NFPROTO_IPV4` or `NFPROTO_IPV6`, which equal `AF_INET` and `AF_INET6`.
    pub(crate) const fn number(self) -> u8 {
        match self {
            Self::V4 => 2,
            Self::V6 => 10,
        }
    }

    /// Returns the address length in bytes.
    pub const fn length(self) -> u32 {
        match self {
            Self::V4 => 4,
            Self::V6 => 16,
        }
    }
}

impl Hook {
    /// Returns the value in `enum nf_inet_hooks`.
    pub(crate) const fn number(self) -> u32 {
        match self {
            Self::Prerouting => 0,
            Self::Input => 1,
            Self::Forward => 2,
            Self::Output => 3,
            Self::Postrouting => 4,
        }
    }

    pub(crate) fn from_number(number: u32) -> Option<Self> {
        [
            Self::Prerouting,
            Self::Input,
            Self::Forward,
            Self::Output,
            Self::Postrouting,
        ]
        .into_iter()
        .find(|hook| hook.number() == number)
    }
}
