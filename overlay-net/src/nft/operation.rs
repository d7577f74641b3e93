//! The operations of an nftables transaction, as values.
//!
//! Plans produce them, `transaction` encodes them, and `observed` applies them to the cached state.

use super::expression::Expression;
use super::value::{Data, Family, Hook, Key};
use super::wire;

/// Identifies a table.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TableName {
    /// The table's family.
    pub family: TableFamily,
    /// The table's name, unique within its family.
    pub name: String,
}

/// The address family of a table.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TableFamily {
    /// A single family, as in all of Shoal's tables.
    One(Family),
    /// IPv4 and IPv6.
    Inet,
}

impl TableFamily {
    /// Returns the kernel's `NFPROTO_*` number.
    pub(crate) fn number(self) -> u8 {
        match self {
            Self::One(family) => family.number(),
            Self::Inet => 1,
        }
    }
}

impl From<Family> for TableFamily {
    fn from(family: Family) -> Self {
        Self::One(family)
    }
}

/// One step of a transaction, in one table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Operation {
    /// Creates the table unless it exists.
    AddTable,
    /// Removes the table and its contents.
    RemoveTable,
    /// Creates a chain.
    AddChain {
        /// The chain's name.
        chain: String,
        /// The hook, for a base chain.
        base: Option<BaseChain>,
    },
    /// Removes an unreferenced chain.
    RemoveChain {
        /// The chain's name.
        chain: String,
    },
    /// Removes all rules of a chain.
    FlushChain {
        /// The chain's name.
        chain: String,
    },
    /// Appends a rule to a chain.
    AppendRule {
        /// The chain.
        chain: String,
        /// The rule.
        rule: Rule,
    },
    /// Inserts a rule before another one.
    InsertRule {
        /// The handle of the other rule.
        before: u64,
        /// The chain.
        chain: String,
        /// The rule.
        rule: Rule,
    },
    /// Removes one rule.
    RemoveRule {
        /// The chain.
        chain: String,
        /// The rule's handle.
        handle: u64,
    },
    /// Creates the timeout policy that [`Expression::idle_timeouts`] refers to, unless it exists.
    AddIdleTimeouts,
    /// Creates a set or map.
    AddSet {
        /// The set's name.
        set: String,
        /// The key and value types.
        definition: SetDefinition,
    },
    /// Removes an unreferenced set.
    RemoveSet {
        /// The set's name.
        set: String,
    },
    /// Adds elements. Identical elements may already exist.
    AddElements {
        /// The set.
        set: String,
        /// The keys and their values.
        elements: Vec<(Key, Data)>,
    },
    /// Removes elements, which must exist.
    RemoveElements {
        /// The set.
        set: String,
        /// The keys, including their interval end flags.
        keys: Vec<Key>,
    },
}

/// The type, hook and priority of a base chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BaseChain {
    /// The chain type.
    pub kind: ChainType,
    /// The netfilter hook.
    pub hook: Hook,
    /// The priority. Lower values run first.
    pub priority: i32,
}

/// The type of a base chain.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChainType {
    /// Accepts or drops packets.
    Filter,
    /// Translates addresses. Sees only the first packet of a connection.
    Nat,
}

/// The definition of a set or map.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetDefinition {
    /// The types of the key's fields, used by `nft list`.
    pub key_type: u32,
    /// The key length in bytes.
    pub key_length: u32,
    /// Whether keys are interval bounds.
    pub intervals: bool,
    /// Whether rules add elements.
    pub dynamic: bool,
    /// The value type.
    pub value: SetValue,
}

/// The value type of a set or map.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SetValue {
    /// A plain set without values.
    None,
    /// A verdict map.
    Verdict,
    /// A map with data values.
    Word {
        /// The types of the value's fields, used by `nft list`.
        kind: u32,
        /// The value length in bytes.
        length: u32,
    },
}

/// A rule, with the comment that identifies it in dumps.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rule {
    /// The expressions in order.
    pub expressions: Vec<Expression>,
    /// Shown by `nft list`. Contains the hash of the expressions.
    pub comment: String,
}

impl Rule {
    /// Creates a rule whose comment is the tag and a hash of the expressions.
    pub fn new(tag: &str, expressions: Vec<Expression>) -> Self {
        let mut hash = Fnv::default();
        for expression in &expressions {
            hash.write(expression.name.as_bytes());
            hash.write(&[0]);
            hash.write(&expression.data);
        }
        let comment = format!("{tag} {:016x}", hash.0);
        Self { expressions, comment }
    }
}

/// FNV-1a. It only has to distinguish our own rules, not resist attacks.
struct Fnv(u64);

impl Default for Fnv {
    fn default() -> Self {
        Self(0xcbf2_9ce4_8422_2325)
    }
}

impl Fnv {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        }
    }
}

impl ChainType {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Filter => "filter",
            Self::Nat => "nat",
        }
    }
}

impl SetDefinition {
    /// Creates the definition of a set or map without intervals.
    pub fn new(key_type: u32, key_length: u32, value: SetValue) -> Self {
        Self {
            key_type,
            key_length,
            intervals: false,
            dynamic: false,
            value,
        }
    }

    /// Returns the kernel's `NFT_SET_*` flags.
    pub(super) fn flags(&self) -> u32 {
        let map = match self.value {
            SetValue::None => 0,
            SetValue::Verdict | SetValue::Word { .. } => wire::NFT_SET_MAP,
        };
        let intervals = if self.intervals { wire::NFT_SET_INTERVAL } else { 0 };
        let dynamic = if self.dynamic { wire::NFT_SET_EVAL } else { 0 };
        map | intervals | dynamic
    }
}

/// Returns the type of a concatenation: six bits per field, the first field highest.
pub(crate) const fn concatenated(fields: &[u32]) -> u32 {
    let mut kind = 0;
    let mut index = 0;
    while index < fields.len() {
        kind = kind << 6 | fields[index];
        index += 1;
    }
    kind
}
