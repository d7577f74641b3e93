//! This node's side of the cluster networks: configures the overlay network, attaches tasks, and reports the
//! network's status.
//!
//! Managers send the networks, services and endpoints as "network tables". Only this module translates them
//! into the format of `shoal_overlay_net`. The supervisor passes in updates from the managers, and task
//! runners pass in task events. Task addresses are allocated by the managers, not here.

mod admin;
mod build_network;
pub(crate) mod floating;
mod hub;
mod node_side;
mod overlay;
pub mod ports;
pub mod proxy;
mod status;
mod translation;
pub mod uplink;

pub(crate) use admin::NetworkAdmin;
pub(crate) use build_network::BuildNetwork;
pub(crate) use hub::{HubConfig, NetworkHub, TablesUpdate};
pub use node_side::NodeNetConfig;
pub use overlay::Overlay;
pub(crate) use status::{
    HostState, PortConflicts, cdi_devices, encryption, host_problems, node_problem, update_description,
    warning_lines, watch_host,
};
pub(crate) use translation::RoutedServices;
#[cfg(test)]
pub(crate) use translation::{difference, full_diff};

use crate::tasks::assignment::AssignedTask;
use shoal_core::model::NetworkMode;

/// Returns whether the task has its own network interfaces, rather than the host's network, another
/// container's, or none.
pub(crate) fn has_links(task: &AssignedTask) -> bool {
    task.spec.container.network == NetworkMode::Networks
}
