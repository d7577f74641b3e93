//! The `Local` service on the node's socket: images, volumes, containers and host information.
//!
//! There is one submodule per object type. Responses come from the runtime and from the tasks' latest status
//! reports (`Board`); nothing here contacts a manager.

mod build_cache;
mod build_spec;
mod building;
mod containers;
mod context;
mod data;
mod details;
mod disk_usage;
mod files;
mod forward;
mod images;
mod info;
mod load;
mod network;
mod operations;
mod progress;
mod project;
mod stats;
mod stopping;
mod target;
mod view;
mod volumes;

pub(crate) use data::DataJobs;
pub(crate) use images::read_blob;
pub use view::WorkerView;
pub(crate) use volumes::is_anonymous;

use crate::board::Board;
use crate::events::{EventStream, NodeEvents};
use crate::streams::{TaskStreams, direct};
use context::ContextKeyCache;
use futures::stream::BoxStream;
use shoal_agent_runtime::Runtime;
use shoal_api::convert::{Details, status};
use shoal_api::v1::{self, ErrorCode, local_server::Local};
use shoal_core::error_chain;
use shoal_core::model::Role;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::watch;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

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

/// The implementation of the `Local` service. Cheap to clone.
#[derive(Clone)]
pub struct LocalService {
    runtime: Runtime,
    /// `None` until the node is a cluster member. Images can be loaded before that.
    worker: watch::Receiver<Option<WorkerView>>,
    contexts: Arc<ContextKeyCache>,
    events: NodeEvents,
}

impl std::fmt::Debug for LocalService {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LocalService").finish_non_exhaustive()
    }
}

impl LocalService {
    pub fn new(runtime: Runtime, worker: watch::Receiver<Option<WorkerView>>, events: NodeEvents) -> Self {
        Self {
            runtime,
            worker,
            contexts: Arc::default(),
            events,
        }
    }

    fn board(&self) -> Option<Arc<Board>> {
        self.worker
            .borrow()
            .as_ref()
            .map(|worker| Arc::clone(&worker.board))
    }

    /// Waits until the worker has stopped. Returns immediately if there is none.
    pub(crate) async fn worker_stopped(&self) {
        let contact = self.worker.borrow().as_ref().map(|worker| worker.contact.clone());
        if let Some(mut contact) = contact {
            while contact.changed().await.is_ok() {}
        }
    }

    fn task_streams(&self) -> TaskStreams {
        TaskStreams {
            board: self.board().unwrap_or_default(),
            clients: self
                .worker
                .borrow()
                .as_ref()
                .map(|worker| Arc::clone(&worker.clients)),
            runtime: self.runtime.clone(),
        }
    }
}

/// Builds a status from an error, with its sources on one line.
fn error_status(code: ErrorCode, error: &dyn std::error::Error) -> Status {
    status(Details::new(code, error_chain(error)))
}

/// A stream of chunks of an image blob.
type Blob = BoxStream<'static, Result<v1::ImageBytes, Status>>;

type Progress = ReceiverStream<Result<v1::ImageProgress, Status>>;

/// The progress of an operation whose result is also recorded as an event.
type RecordedProgress = BoxStream<'static, Result<v1::ImageProgress, Status>>;

#[tonic::async_trait]
impl Local for LocalService {
    type ImageLoadStream = RecordedProgress;
    type ImageImportStream = RecordedProgress;
    type ImageBuildStream = building::BuildProgress;
    type ImagePullStream = RecordedProgress;
    type ImagePushStream = RecordedProgress;
    type ImageBlobStream = Blob;
    type ImageSaveStream = Blob;
    type ContainerStatsStream = stats::StatsStream;
    type ContainerPathReadStream = files::PathRead;
    type ContainerChangesStream = files::Changes;
    type ContainerExportStream = Blob;
    type ContainerExecStream = direct::ExecOutput;
    type ContainerLogsStream = direct::LogOutput;
    type EventsStream = EventStream;
    type RunDataJobStream = data::DataJobEvents;
    type ForwardPortStream = forward::ForwardedStream;

    async fn forward_port(
        &self,
        request: Request<Streaming<v1::ForwardedData>>,
    ) -> Result<Response<forward::ForwardedStream>, Status> {
        self.forward(request.into_inner()).await.map(Response::new)
    }

    async fn sample_load(&self, request: Request<v1::LoadQuery>) -> Result<Response<v1::LoadSample>, Status> {
        Ok(Response::new(
            self.read_load(request.into_inner().try_into()?).await.into(),
        ))
    }

    async fn node_usage(
        &self,
        _: Request<v1::NodeUsageRequest>,
    ) -> Result<Response<v1::NodeUsageResponse>, Status> {
        let latest = self.worker.borrow().as_ref().map(|worker| worker.usage.latest());
        Ok(Response::new(latest.unwrap_or_default()))
    }

    async fn node_usage_history(
        &self,
        request: Request<v1::NodeUsageHistoryRequest>,
    ) -> Result<Response<v1::NodeUsageHistoryResponse>, Status> {
        let worker = self.worker.borrow();
        let history = worker.as_ref().map(|it| it.usage.history(request.get_ref()));
        Ok(Response::new(history.unwrap_or_default()))
    }

    async fn run_data_job(
        &self,
        request: Request<Streaming<v1::DataJobRequest>>,
    ) -> Result<Response<data::DataJobEvents>, Status> {
        self.start_data_job(request.into_inner()).await.map(Response::new)
    }

    async fn container_exec(
        &self,
        request: Request<Streaming<v1::ExecRequest>>,
    ) -> Result<Response<direct::ExecOutput>, Status> {
        let output = self.task_streams().exec_directly(request.into_inner());
        output.await.map(Response::new)
    }

    async fn container_logs(
        &self,
        request: Request<v1::LogsRequest>,
    ) -> Result<Response<direct::LogOutput>, Status> {
        let output = self.task_streams().logs_directly(request.into_inner());
        output.map(Response::new)
    }

    async fn project_files_fetch(
        &self,
        request: Request<v1::ProjectFilesFetchRequest>,
    ) -> Result<Response<v1::ProjectFilesFetchResponse>, Status> {
        self.fetch_project_files(&request.get_ref().image)
            .await
            .map(Response::new)
    }

    async fn project_files_retain(
        &self,
        request: Request<v1::ProjectFilesRetainRequest>,
    ) -> Result<Response<v1::ProjectFilesRetainResponse>, Status> {
        self.retain_project_files(request.into_inner().images)
            .map(Response::new)
    }

    async fn host_paths_inspect(
        &self,
        request: Request<v1::HostPathsInspectRequest>,
    ) -> Result<Response<v1::HostPathsInspectResponse>, Status> {
        self.inspect_host_paths(request.into_inner())
            .await
            .map(Response::new)
    }

    async fn image_load(
        &self,
        request: Request<Streaming<v1::ImageLoadRequest>>,
    ) -> Result<Response<RecordedProgress>, Status> {
        let progress = self.load(request.into_inner());
        Ok(Response::new(self.events.with_image_events("load", progress)))
    }

    async fn image_import(
        &self,
        request: Request<Streaming<v1::ImageImportRequest>>,
    ) -> Result<Response<RecordedProgress>, Status> {
        let progress = self.import(request.into_inner()).await?;
        Ok(Response::new(self.events.with_image_events("import", progress)))
    }

    async fn image_build(
        &self,
        request: Request<Streaming<v1::ImageBuildRequest>>,
    ) -> Result<Response<building::BuildProgress>, Status> {
        self.build(request.into_inner()).await.map(Response::new)
    }

    async fn image_pull(
        &self,
        request: Request<v1::ImagePullRequest>,
    ) -> Result<Response<RecordedProgress>, Status> {
        let progress = self.pull(&request.into_inner())?;
        Ok(Response::new(self.events.with_image_events("pull", progress)))
    }

    async fn image_push(
        &self,
        request: Request<v1::ImagePushRequest>,
    ) -> Result<Response<RecordedProgress>, Status> {
        let progress = self.push(&request.into_inner())?;
        Ok(Response::new(self.events.with_image_events("push", progress)))
    }

    async fn check_login(
        &self,
        request: Request<v1::RegistryLogin>,
    ) -> Result<Response<v1::CheckLoginResponse>, Status> {
        self.verify_login(request.get_ref()).await?;
        Ok(Response::new(v1::CheckLoginResponse {}))
    }

    async fn image_tags(
        &self,
        request: Request<v1::ImageTagsRequest>,
    ) -> Result<Response<v1::ImageTagsResponse>, Status> {
        self.tags(request.into_inner()).await.map(Response::new)
    }

    async fn image_search(
        &self,
        request: Request<v1::ImageSearchRequest>,
    ) -> Result<Response<v1::ImageSearchResponse>, Status> {
        self.search(request.into_inner()).await.map(Response::new)
    }

    async fn image_list(
        &self,
        request: Request<v1::ImageListRequest>,
    ) -> Result<Response<v1::ImageListResponse>, Status> {
        self.list_images(&request.into_inner()).await.map(Response::new)
    }

    async fn image_inspect(
        &self,
        request: Request<v1::ImageInspectRequest>,
    ) -> Result<Response<v1::ImageInspectResponse>, Status> {
        self.inspect_image(&request.into_inner()).await.map(Response::new)
    }

    async fn image_remove(
        &self,
        request: Request<v1::ImageRemoveRequest>,
    ) -> Result<Response<v1::ImageRemoveResponse>, Status> {
        self.remove_image(&request.into_inner()).await.map(Response::new)
    }

    async fn image_tag(
        &self,
        request: Request<v1::ImageTagRequest>,
    ) -> Result<Response<v1::ImageTagResponse>, Status> {
        let tagged = self.tag_image(request.get_ref()).await?;
        self.events.image_tagged(&request.get_ref().target).await;
        Ok(Response::new(tagged))
    }

    async fn image_prune(
        &self,
        request: Request<v1::ImagePruneRequest>,
    ) -> Result<Response<v1::ImagePruneResponse>, Status> {
        let pruned = self.prune_images(request.get_ref()).await?;
        let kind = if request.get_ref().steps_only {
            "builder"
        } else {
            "image"
        };
        self.events.pruned(kind, pruned.reclaimed_bytes);
        Ok(Response::new(pruned))
    }

    async fn image_save(&self, request: Request<v1::ImageSaveRequest>) -> Result<Response<Blob>, Status> {
        let archive = self.save_images(request.get_ref().clone()).await?;
        for reference in &request.get_ref().references {
            self.events.image_event("save", reference).await;
        }
        Ok(Response::new(archive))
    }

    async fn image_resolve(
        &self,
        request: Request<v1::ImageResolveRequest>,
    ) -> Result<Response<v1::ImageResolveResponse>, Status> {
        self.resolve_image(&request.into_inner()).await.map(Response::new)
    }

    async fn image_blob(&self, request: Request<v1::ImageBlobRequest>) -> Result<Response<Blob>, Status> {
        let blob = read_blob(self.runtime.images(), request.get_ref()).await;
        blob.map(Response::new)
    }

    async fn image_grant(
        &self,
        request: Request<v1::ImageGrantRequest>,
    ) -> Result<Response<v1::ImageGrantResponse>, Status> {
        self.grant_image(request.get_ref()).await.map(Response::new)
    }

    async fn volume_create(
        &self,
        request: Request<v1::VolumeCreateRequest>,
    ) -> Result<Response<v1::VolumeCreateResponse>, Status> {
        self.create_volume(request.into_inner()).await.map(Response::new)
    }

    async fn volume_inspect(
        &self,
        request: Request<v1::VolumeInspectRequest>,
    ) -> Result<Response<v1::VolumeInspectResponse>, Status> {
        self.inspect_volume(&request.into_inner())
            .await
            .map(Response::new)
    }

    async fn volume_prune(
        &self,
        request: Request<v1::VolumePruneRequest>,
    ) -> Result<Response<v1::VolumePruneResponse>, Status> {
        let pruned = self.prune_volumes(request.get_ref()).await?;
        self.events.pruned("volume", pruned.reclaimed_bytes);
        Ok(Response::new(pruned))
    }

    async fn volume_list(
        &self,
        _: Request<v1::VolumeListRequest>,
    ) -> Result<Response<v1::VolumeListResponse>, Status> {
        self.list_volumes().await.map(Response::new)
    }

    async fn volume_remove(
        &self,
        request: Request<v1::VolumeRemoveRequest>,
    ) -> Result<Response<v1::VolumeRemoveResponse>, Status> {
        self.remove_volume(&request.into_inner()).await.map(Response::new)
    }

    async fn volume_keep(
        &self,
        request: Request<v1::VolumeKeepRequest>,
    ) -> Result<Response<v1::VolumeKeepResponse>, Status> {
        self.keep_volume(request.get_ref()).await.map(Response::new)
    }

    async fn container_list(
        &self,
        request: Request<v1::ContainerListRequest>,
    ) -> Result<Response<v1::ContainerListResponse>, Status> {
        self.list_containers(&request.into_inner())
            .await
            .map(Response::new)
    }

    async fn container_prune(
        &self,
        request: Request<v1::ContainerPruneRequest>,
    ) -> Result<Response<v1::ContainerPruneResponse>, Status> {
        let pruned = self.prune_containers(request.get_ref()).await?;
        self.events.pruned("container", pruned.reclaimed_bytes);
        Ok(Response::new(pruned))
    }

    async fn container_kill(
        &self,
        request: Request<v1::ContainerKillRequest>,
    ) -> Result<Response<v1::ContainerKillResponse>, Status> {
        self.kill_container(request.get_ref()).await.map(Response::new)
    }

    async fn container_stop(
        &self,
        request: Request<v1::ContainerStopRequest>,
    ) -> Result<Response<v1::ContainerExit>, Status> {
        self.stop_container(request.into_inner()).await.map(Response::new)
    }

    async fn container_wait(
        &self,
        request: Request<v1::ContainerWaitRequest>,
    ) -> Result<Response<v1::ContainerExit>, Status> {
        self.wait_container(&request.get_ref().container)
            .await
            .map(Response::new)
    }

    async fn container_limit(
        &self,
        request: Request<v1::ContainerLimitRequest>,
    ) -> Result<Response<v1::ContainerLimitResponse>, Status> {
        self.limit_container(request.into_inner()).await?;
        Ok(Response::new(v1::ContainerLimitResponse {}))
    }

    async fn container_details(
        &self,
        request: Request<v1::ContainerDetailsRequest>,
    ) -> Result<Response<v1::ContainerDetailsResponse>, Status> {
        let details = self.describe_container(&request.get_ref().task);
        Ok(Response::new(details.unwrap_or_default()))
    }

    async fn container_pause(
        &self,
        request: Request<v1::ContainerPauseRequest>,
    ) -> Result<Response<v1::ContainerPauseResponse>, Status> {
        self.pause_container(&request.get_ref().container).await?;
        Ok(Response::new(v1::ContainerPauseResponse {}))
    }

    async fn container_unpause(
        &self,
        request: Request<v1::ContainerUnpauseRequest>,
    ) -> Result<Response<v1::ContainerUnpauseResponse>, Status> {
        self.unpause_container(&request.get_ref().container).await?;
        Ok(Response::new(v1::ContainerUnpauseResponse {}))
    }

    async fn container_top(
        &self,
        request: Request<v1::ContainerTopRequest>,
    ) -> Result<Response<v1::ContainerTopResponse>, Status> {
        self.list_processes(request.get_ref()).await.map(Response::new)
    }

    async fn container_stats(
        &self,
        request: Request<v1::ContainerStatsRequest>,
    ) -> Result<Response<stats::StatsStream>, Status> {
        self.read_stats(request.into_inner()).await.map(Response::new)
    }

    async fn container_path_stat(
        &self,
        request: Request<v1::ContainerPathStatRequest>,
    ) -> Result<Response<v1::ContainerPathStatResponse>, Status> {
        self.stat_path(request.get_ref()).await.map(Response::new)
    }

    async fn container_path_read(
        &self,
        request: Request<v1::ContainerPathReadRequest>,
    ) -> Result<Response<files::PathRead>, Status> {
        self.read_path(request.into_inner()).await.map(Response::new)
    }

    async fn container_path_write(
        &self,
        request: Request<Streaming<v1::ContainerPathWriteRequest>>,
    ) -> Result<Response<v1::ContainerPathWriteResponse>, Status> {
        self.write_path(request.into_inner()).await.map(Response::new)
    }

    async fn container_changes(
        &self,
        request: Request<v1::ContainerChangesRequest>,
    ) -> Result<Response<files::Changes>, Status> {
        self.list_changes(request.get_ref()).await.map(Response::new)
    }

    async fn container_export(
        &self,
        request: Request<v1::ContainerExportRequest>,
    ) -> Result<Response<Blob>, Status> {
        self.export_container(request.get_ref()).await.map(Response::new)
    }

    async fn container_commit(
        &self,
        request: Request<v1::ContainerCommitRequest>,
    ) -> Result<Response<v1::ContainerCommitResponse>, Status> {
        self.commit_container(request.into_inner())
            .await
            .map(Response::new)
    }

    async fn disk_usage(
        &self,
        _: Request<v1::DiskUsageRequest>,
    ) -> Result<Response<v1::DiskUsageResponse>, Status> {
        self.measure_disk().await.map(Response::new)
    }

    async fn network_verify(
        &self,
        _: Request<v1::NetworkVerifyRequest>,
    ) -> Result<Response<v1::NetworkVerifyResponse>, Status> {
        self.verify_network().await.map(Response::new)
    }

    async fn network_key_change(
        &self,
        _: Request<v1::NetworkKeyChangeRequest>,
    ) -> Result<Response<v1::NetworkKeyChangeResponse>, Status> {
        self.change_network_key().await.map(Response::new)
    }

    async fn events(&self, request: Request<v1::NodeEventsRequest>) -> Result<Response<EventStream>, Status> {
        Ok(Response::new(self.events.read(request.into_inner())))
    }

    async fn event_record(
        &self,
        request: Request<v1::EventRecordRequest>,
    ) -> Result<Response<v1::EventRecordResponse>, Status> {
        self.events.handle_record(request.into_inner()).await;
        Ok(Response::new(v1::EventRecordResponse {}))
    }

    async fn info(&self, _: Request<v1::InfoRequest>) -> Result<Response<v1::InfoResponse>, Status> {
        self.node_info().await.map(Response::new)
    }
}
