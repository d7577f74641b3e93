//! Starts the parts of a worker that look after its disk: bind sources, project files and free space.
//!
//! Called once, while the worker starts.

use crate::board::Board;
use crate::dial::Dial;
use crate::disk::Kept;
use crate::docker_socket::DockerSocket;
use crate::host_paths::{self, HostPaths};
use crate::other_nodes::OtherNodes;
use crate::project_files::ProjectFiles;
use crate::space::{ImageLimits, watch_space};
use crate::worker::{WorkerConfig, WorkerError};
use futures::future::BoxFuture;
use shoal_agent_runtime::Runtime;
use shoal_core::model::{NodeDescription, NodeProblem};
use std::sync::Arc;
use tokio::sync::watch;

/// The problem of the node's disk, if any, and the background work that maintains the disk.
pub(crate) type Tidying = (watch::Receiver<Option<NodeProblem>>, BoxFuture<'static, ()>);

/// Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Storage {
    pub(crate) host_paths: HostPaths,
    pub(crate) project_files: ProjectFiles,
}

impl Storage {
    pub(crate) async fn open(
        config: &WorkerConfig,
        runtime: &Runtime,
        dial: &Arc<dyn Dial>,
        description: &watch::Sender<NodeDescription>,
    ) -> Result<Self, WorkerError> {
        // Beside the volumes, which also stay when the node leaves its cluster.
        let file = runtime.config().state_dir.join("host-paths.json");
        let docker = DockerSocket::new(&config.facts.run_dir);
        let host_paths = HostPaths::open(file, description.clone(), docker, Arc::clone(dial)).await;
        let others = OtherNodes::new(Arc::clone(dial));
        Ok(Self {
            host_paths: host_paths.map_err(WorkerError::HostPaths)?,
            project_files: ProjectFiles::new(runtime.images().clone(), others, config.facts.role.clone()),
        })
    }

    pub(crate) fn maintain(
        &self,
        runtime: &Runtime,
        board: &Arc<Board>,
        kept: &Kept,
        limits: ImageLimits,
    ) -> Tidying {
        let (report, problem) = watch::channel(None);
        let in_use = kept.set.tasks.values().flat_map(host_paths::of_task).collect();
        let paths = self.host_paths.clone().refresh(in_use);
        let files = self.project_files.clone().maintain(Arc::clone(board));
        let needs = (Arc::clone(board), self.project_files.clone());
        let space = watch_space(runtime.clone(), needs, limits, report);
        let all = async move {
            tokio::join!(paths, files, space);
        };
        (problem, Box::pin(all))
    }
}
