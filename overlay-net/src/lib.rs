//! One node's part of the overlay network: router, endpoints, load-balanced VIPs, published ports and DNS.
//!
//! The worker supplies the desired state. This crate reconciles the kernel with it, immediately and again
//! whenever another program changes one of Shoal's objects. It deals in networks, endpoints, backend groups
//! and names, not services or tasks. Everything that needs a running process lives in `shoal-net`
//! ([`serve`]); [`Net`] starts that process and sends it the applied tables.

pub mod address;
mod changed;
mod conntrack;
pub mod desired;
mod engine;
mod error_chain;
pub mod floating;
pub mod message;
pub mod mirror_link;
pub mod namespace;
mod net;
pub mod netlink;
pub mod nft;
mod nodes;
pub mod observed;
pub mod plan;
mod process;
pub mod rtnl;
pub mod serve;
mod sockets;
mod supervisor;
mod sys;
pub mod wireguard;
mod xtables;

pub use engine::{
    ApplyError, AttachError, Effect, Findings, HostRoute, KernelError, MeshStatus, NamesState, NetStatus,
    Problem,
};
pub use net::{Net, NetConfig, OpenError, purge};
pub use nodes::{Defect, Unreachable};
pub use sockets::{open_connections, reachable_ports};
pub use sys::memory;
