//! Netlink transport: batched requests, error responses and dumps.
//!
//! Handles headers and attributes; `nft`, `rtnl` and `conntrack` give them meaning. A socket stays in the
//! namespace in which it was opened. The kernel processes a request during the send call, so all responses
//! are available when that returns and nothing here blocks.

mod attributes;
mod batch;
mod listener;
mod socket;

pub use attributes::{Attributes, attributes, u16_be, u16_ne, u32_be, u32_ne};
pub use batch::{Batch, Fill, Message};
pub use listener::{Listener, Notification};
pub use socket::{Failure, NetlinkError, Protocol, Socket};
