//! Sets up the worker's disk-related components: bind sources, project files, and image transfers and garbage
//! collection.
//!
//! Called once at worker startup.

use crate::data::host_paths::{self, HostPaths};
use crate::data::ledger::DataLedger;
use crate::data::project_files::ProjectFiles;
use crate::data::{anonymous::AnonymousVolumes, databases, trash::Trash};
use crate::images::image_fetch::ImageFetcher;
use crate::images::image_gc::{ImageLimits, RoomRequests, run_image_gc};
use crate::images::image_server::ImageServer;
use crate::local::DataJobs;
use crate::session::board::Board;
use crate::session::dial::Dial;
use crate::session::needs::ClusterNeeds;
use crate::tasks::disk::StoredState;
use crate::tasks::docker_socket::DockerSocket;
use crate::worker::{WorkerConfig, WorkerError};
use futures::future::BoxFuture;
use shoal_agent_runtime::Runtime;
use shoal_core::model::{NodeDescription, NodeProblem};
use shoal_images::image::{Digest, Progress, Reference};
use std::sync::{Arc, atomic::AtomicBool};
use tokio::sync::watch;

/// The disk's current problem, if any, and the background future that maintains the disk.
pub(crate) type DiskMaintenance = (watch::Receiver<Option<NodeProblem>>, BoxFuture<'static, ()>);

/// Handles to the disk-related components. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct Storage {
    pub(crate) host_paths: HostPaths,
    pub(crate) project_files: ProjectFiles,
    pub(crate) image_fetcher: ImageFetcher,
    pub(crate) image_server: ImageServer,
    pub(crate) needs: ClusterNeeds,
    pub(crate) data_jobs: DataJobs,
    pub(crate) room: RoomRequests,
    /// See `NodeDescription::has_adopted_volumes`.
    pub(crate) has_adopted_volumes: Arc<AtomicBool>,
}

impl Storage {
    pub(crate) async fn open(
        config: &WorkerConfig,
        runtime: &Runtime,
        dial: &Arc<dyn Dial>,
        description: &watch::Sender<NodeDescription>,
    ) -> Result<Self, WorkerError> {
        // Stored next to the volumes, which are also kept when the node leaves its cluster.
        let file = runtime.config().state_dir.join("host-paths.json");
        let docker = DockerSocket::new(&config.facts.run_dir);
        let host_paths = HostPaths::open(
            file,
            description.clone(),
            docker,
            DataLedger::new(runtime),
            Arc::clone(dial),
        )
        .await;
        let fetcher = ImageFetcher::new(Arc::clone(dial), config.peers.clone());
        Ok(Self {
            host_paths: host_paths.map_err(WorkerError::HostPaths)?,
            image_fetcher: fetcher.clone(),
            needs: ClusterNeeds::new(Arc::clone(dial), runtime.images().clone()),
            data_jobs: DataJobs::default(),
            room: RoomRequests::default(),
            has_adopted_volumes: Arc::default(),
            image_server: ImageServer::new(runtime.images().clone(), config.peers.clone()),
            project_files: ProjectFiles::new(runtime.images().clone(), fetcher, config.facts.role.clone()),
        })
    }

    /// Fetches images, given by digest, before a task needs them.
    pub(crate) async fn fetch_images(
        &self,
        runtime: &Runtime,
        images: std::collections::BTreeMap<String, String>,
    ) -> Result<(), String> {
        let progress = Progress::none();
        for (digest, image) in images {
            let failed = |error: &dyn std::error::Error| {
                format!("cannot fetch image {image}: {}", shoal_core::error_chain(error))
            };
            if shoal_core::model::is_project_image(&image) {
                self.project_files.fetch(&image, &progress).await?;
                continue;
            }
            let digest: Digest = digest.parse().map_err(|it| failed(&it))?;
            let pinned = image
                .parse::<Reference>()
                .map_err(|it| failed(&it))?
                .with_digest(digest.clone());
            self.image_fetcher
                .fetch(runtime.images(), (&pinned, &digest), &progress)
                .await
                .map_err(|it| failed(&it))?;
        }
        Ok(())
    }

    pub(crate) fn maintain(
        &self,
        runtime: &Runtime,
        board: &Arc<Board>,
        stored: &StoredState,
        limits: ImageLimits,
        description: &watch::Sender<NodeDescription>,
    ) -> DiskMaintenance {
        let (report, problem) = watch::channel(None);
        let in_use = stored
            .set
            .tasks
            .values()
            .flat_map(host_paths::bind_sources)
            .collect();
        let paths = self.host_paths.clone().refresh(in_use);
        let files = self
            .project_files
            .clone()
            .maintain(Arc::clone(board), self.needs.clone());
        let needs = (Arc::clone(board), self.needs.clone());
        let space = run_image_gc(runtime.clone(), needs, limits, report, self.room.clone());
        let adoption = crate::data::volumes::record_running(runtime, stored);
        let expiry = crate::data::volumes::remove_expired(runtime.clone());
        let trash = Trash::new(runtime).maintain(self.needs.clone(), self.room.clone());
        let anonymous = AnonymousVolumes::new(runtime).watch();
        let databases = databases::watch(runtime.clone(), Arc::clone(board), description.subscribe());
        let volumes = crate::data::volumes::watch_volumes(runtime.clone(), self.clone(), description.clone());
        let all = async move {
            tokio::join!(
                adoption, paths, files, space, expiry, trash, anonymous, databases, volumes
            );
        };
        (problem, Box::pin(all))
    }
}
