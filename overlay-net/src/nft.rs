//! An nftables client that needs no `nft` program: tables as values, transactions and dumps.
//!
//! [`Operation`]s are encoded into one netlink batch, which the kernel applies atomically. [`TableState`] is
//! a table's dump in the same types. Each rule carries a hash of its expressions as its comment, so that
//! rules can be compared without decoding them.

mod dump;
mod expression;
mod operation;
mod timeouts;
mod transaction;
mod value;
pub(crate) mod wire;

pub use dump::{
    ChainState, ForeignChain, ForeignRule, LinkMatch, PortMatch, RuleState, SetState, TableState,
};
pub use expression::{Compare, Expression, Fib, KIND_LOCAL, Meta, Register};
pub(crate) use operation::concatenated;
pub use operation::{BaseChain, ChainType, Operation, Rule, SetDefinition, SetValue, TableFamily, TableName};
pub use transaction::{NftSocket, encode};
pub use value::{Data, Family, Hook, Key, Verdict, Word};
