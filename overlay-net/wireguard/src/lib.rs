//! Userspace WireGuard for kernels without it: a TUN device, UDP sockets and the protocol between them.
//!
//! [`Device`] runs on its own threads and is configured through UAPI, WireGuard's text protocol on a Unix
//! socket. The caller opens the TUN device, so it can be in another network namespace than the UDP sockets.
//! The `snow` crate implements the Noise handshake. The rest of the protocol (`control`, `session`) does no
//! I/O, so tests run it on a simulated clock and network.

mod allowed;
mod clock;
mod coalesce;
mod control;
mod cookies;
mod device;
#[doc(hidden)]
pub mod fuzzing;
mod incoming;
mod key;
mod noise;
mod outgoing;
mod packet;
mod peer;
mod session;
mod socket;
mod sys;
pub mod uapi;
mod worker;

pub use self::device::{Device, Handover, HandoverError, Options};
pub use self::key::{Key, KeyError};
pub use self::sys::tun;
