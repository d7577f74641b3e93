//! The state of a running worker, as the local service and the daemon read it.

use crate::data::storage::Storage;
use crate::network::{BuildNetwork, NetworkAdmin, NetworkHub};
use crate::session::Contact;
use crate::session::board::Board;
use crate::tasks::pauses::PausedContainers;
use shoal_core::model::{NodeDescription, NodeProblem, Role};
use shoal_overlay_net::NetStatus;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use tokio::sync::watch;

/// Information about the node, for `info`.
#[derive(Clone, Debug)]
pub struct NodeFacts {
    pub node_id: String,
    pub cluster_id: String,
    /// The node's role, which can change while the worker runs.
    pub role: watch::Receiver<Role>,
    pub version: String,
    pub state_dir: PathBuf,
    pub run_dir: PathBuf,
    pub data_program: shoal_data_protocol::DataProgram,
}

/// The parts of a running worker that the local service uses.
#[derive(Clone, Debug)]
pub struct WorkerView {
    pub(crate) board: Arc<Board>,
    pub(crate) clients: Arc<crate::tasks::clients::AttachedClients>,
    pub(crate) facts: Arc<NodeFacts>,
    pub(crate) description: watch::Receiver<NodeDescription>,
    pub(crate) contact: watch::Receiver<Contact>,
    pub(crate) network: watch::Receiver<NetStatus>,
    /// Provides build steps with network egress.
    pub(crate) steps: BuildNetwork,
    pub(crate) network_admin: NetworkAdmin,
    /// Weak, so that a view does not keep the network of a stopped worker alive.
    pub(crate) network_hub: Weak<NetworkHub>,
    pub(crate) pauses: Arc<PausedContainers>,
    pub(crate) storage: Storage,
    /// The current problem with the worker's disk, if any.
    pub(crate) disk: watch::Receiver<Option<NodeProblem>>,
    pub(crate) usage: crate::local::usage::RecordedUsage,
    pub proxy_metrics: crate::network::proxy::ProxyMetrics,
}

impl WorkerView {
    /// Returns the name of the standalone container with this ID, if it has a task on this node.
    pub fn container_name(&self, id: &shoal_agent_runtime::ContainerId) -> Option<String> {
        let mut tasks = self.board.all().into_iter().map(|posted| posted.task);
        let task = tasks.find(|task| task.standalone_id().as_ref() == Some(id))?;
        Some(task.service_name.clone())
    }

    /// Returns whether the standalone container with this ID has a task that has not ended.
    pub fn is_running(&self, id: &shoal_agent_runtime::ContainerId) -> bool {
        let mut tasks = self.board.all().into_iter();
        tasks.any(|posted| {
            posted.task.standalone_id().as_ref() == Some(id) && !posted.report.state.is_terminal()
        })
    }

    /// Returns the status of this node's container network.
    pub fn network_status(&self) -> NetStatus {
        self.network.borrow().clone()
    }

    /// Subscribes to the network status. The channel closes when the network's reconciler stops.
    pub fn watch_network(&self) -> watch::Receiver<NetStatus> {
        self.network.clone()
    }
}
