//! Allocates subnets to networks, addresses to tasks and services, and dynamic published ports.
//!
//! `request` calls it for networks and services, and the orchestrators call it for tasks. The caller stores
//! the result in the same transaction. Allocated addresses are read from the store view. Released addresses
//! are quarantined, which means not reused for a while, and are listed in the network's status. The allocator
//! never revokes an allocation. A full network gets another subnet, unless the user chose its subnets.

mod growth;
mod numbers;
mod ports;
mod quarantine;
mod ranges;
pub(crate) mod reserved;
mod subnets;
#[cfg(test)]
mod tests;

pub(crate) use growth::{GROWTH_RETRY_INTERVAL, node_network_usage};
pub(crate) use numbers::{AddressAllocator, AddressesExhausted, seconds_until};
pub(crate) use ports::{PendingServices, RequestedPorts, allocate_ports, host_ips_overlap};
pub use quarantine::{QUARANTINE_PERIOD, TableProgress};
pub(crate) use quarantine::{lagging_node_hint, lagging_node_message};
pub use ranges::gateways;
pub(crate) use ranges::{addresses, dynamic_ranges};
pub(crate) use subnets::{UsedSubnets, conflicting_route, largest_route_in, overlapping_network};
