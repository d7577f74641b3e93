//! This node's side of the cluster networks: translates the network tables, attaches tasks, and reports the
//! network's status.
//!
//! This is the only place that knows both the cluster's tables and the overlay's. The supervisor passes in
//! updates from the managers, and task runners pass in task events. It never allocates addresses.

mod admin;
mod build_network;
mod hub;
mod node_side;
mod overlay;
mod status;
mod translation;

pub(crate) use admin::NetworkAdmin;
pub(crate) use build_network::BuildNetwork;
pub(crate) use hub::{HubConfig, NetworkHub};
pub use node_side::NodeNetConfig;
pub use overlay::Overlay;
pub(crate) use status::{
    HostState, PortConflicts, cdi_devices, encryption, host_problems, update_description, warning_lines,
    watch_host,
};
#[cfg(test)]
pub(crate) use translation::{difference, full_diff};

use crate::assignment::AssignedTask;
use shoal_core::model::NetworkMode;

/// Returns whether the task has its own network links.
pub(crate) fn has_links(task: &AssignedTask) -> bool {
    task.spec.container.network == NetworkMode::Networks
}
