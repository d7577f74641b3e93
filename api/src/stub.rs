//! What the generated clients and servers stand on: tonic's gRPC, for messages of any type.
//!
//! tonic's own stubs make the compiler repeat its framing for every RPC, in every crate that calls or serves one: that was a
//! third of the code of the client and of the manager. Here tonic sees one type of message going out and, unless it is a
//! stream, one coming in. `build/stubs.rs` writes a line for each RPC.

mod client;
mod codec;
mod server;
#[cfg(test)]
mod tests;

pub(crate) use client::Client;
pub use client::Transport;
pub(crate) use codec::{Wire, wire};
pub(crate) use server::{Answer, Call, Limits};
