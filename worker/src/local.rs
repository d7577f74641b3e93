//! The `Local` service on the node's socket: images, volumes, containers and host information.
//!
//! There is one submodule per object type. Responses come from the runtime and from the tasks' latest status
//! reports (`Board`); only removals contact a manager.

mod build_cache;
mod build_spec;
mod building;
mod containers;
mod context;
mod current_worker;
mod data;
mod details;
mod disk_usage;
pub mod events;
mod files;
mod forward;
mod history;
mod images;
mod info;
mod load;
mod missing_data;
mod network;
mod operations;
mod origin;
mod progress;
mod project;
pub mod recent_log;
mod removal;
mod service;
mod stats;
mod stopping;
mod target;
mod trash;
pub(crate) mod usage;
mod view;
mod volumes;

pub(crate) use data::DataJobs;
pub(crate) use images::read_blob;
pub use service::LocalService;
pub use view::{NodeFacts, WorkerView};
pub(crate) use volumes::{is_anonymous, is_of_container};

use crate::local::events::EventStream;
use crate::session::streams::direct;
use futures::stream::BoxStream;
use shoal_api::convert::{Details, status};
use shoal_api::v1::{self, ErrorCode, local_server::Local};
use shoal_core::error_chain;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

/// Builds a status from an error, with its sources on one line.
fn error_status(code: ErrorCode, error: &dyn std::error::Error) -> Status {
    status(Details::new(code, error_chain(error)))
}

type RpcResult<T> = Result<Response<T>, Status>;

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
    type VolumeExportStream = data::ExportStream;
    type ForwardPortStream = forward::ForwardedStream;

    async fn forward_port(
        &self,
        request: Request<Streaming<v1::ForwardedData>>,
    ) -> RpcResult<forward::ForwardedStream> {
        self.forward(request.into_inner()).await.map(Response::new)
    }

    async fn sample_load(&self, request: Request<v1::LoadQuery>) -> RpcResult<v1::LoadSample> {
        Ok(Response::new(
            self.read_load(request.into_inner().try_into()?).await.into(),
        ))
    }

    async fn probe_mirror(&self, request: Request<v1::ProbeMirrorRequest>) -> RpcResult<v1::MirrorProbe> {
        Ok(Response::new(
            crate::data::mirrors::probe(&self.runtime, request.into_inner().names)
                .await
                .into(),
        ))
    }

    async fn node_usage(&self, request: Request<v1::NodeUsageRequest>) -> RpcResult<v1::NodeUsageResponse> {
        let latest = self.worker.borrow().as_ref().map(|worker| worker.usage.latest());
        let host = if request.get_ref().host {
            usage::of_host(self.runtime.clone()).await
        } else {
            None
        };
        Ok(Response::new(v1::NodeUsageResponse {
            host,
            ..latest.unwrap_or_default()
        }))
    }

    async fn node_history(
        &self,
        request: Request<v1::NodeHistoryRequest>,
    ) -> RpcResult<v1::NodeHistoryResponse> {
        self.read_history(request.into_inner()).await.map(Response::new)
    }

    async fn closed_stacks(
        &self,
        _: Request<v1::ClosedStacksRequest>,
    ) -> RpcResult<v1::ClosedStacksResponse> {
        self.read_closed_stacks().await.map(Response::new)
    }

    async fn node_usage_history(
        &self,
        request: Request<v1::NodeUsageHistoryRequest>,
    ) -> RpcResult<v1::NodeUsageHistoryResponse> {
        let worker = self.worker.borrow();
        let history = worker.as_ref().map(|it| it.usage.history(request.get_ref()));
        Ok(Response::new(history.unwrap_or_default()))
    }

    async fn run_data_job(
        &self,
        request: Request<Streaming<v1::DataJobRequest>>,
    ) -> RpcResult<data::DataJobEvents> {
        self.start_data_job(request.into_inner()).await.map(Response::new)
    }

    async fn volume_export(
        &self,
        request: Request<v1::VolumeExportRequest>,
    ) -> RpcResult<data::ExportStream> {
        self.export_volume(&request.get_ref().name)
            .await
            .map(Response::new)
    }

    async fn volume_import(
        &self,
        request: Request<Streaming<v1::VolumeImportRequest>>,
    ) -> RpcResult<v1::VolumeImportResponse> {
        self.import_volume(request.into_inner()).await.map(Response::new)
    }

    async fn container_exec(
        &self,
        request: Request<Streaming<v1::ExecRequest>>,
    ) -> RpcResult<direct::ExecOutput> {
        let output = self.task_streams().exec_directly(request.into_inner());
        output.await.map(Response::new)
    }

    async fn container_logs(&self, request: Request<v1::LogsRequest>) -> RpcResult<direct::LogOutput> {
        let output = self.task_streams().logs_directly(request.into_inner());
        output.map(Response::new)
    }

    async fn project_files_fetch(
        &self,
        request: Request<v1::ProjectFilesFetchRequest>,
    ) -> RpcResult<v1::ProjectFilesFetchResponse> {
        self.fetch_project_files(&request.get_ref().image)
            .await
            .map(Response::new)
    }

    async fn project_volume_inspect(
        &self,
        request: Request<v1::ProjectVolumeInspectRequest>,
    ) -> RpcResult<v1::ProjectVolumeInspectResponse> {
        self.inspect_project_volume(request.get_ref())
            .await
            .map(Response::new)
    }

    async fn project_files_retain(
        &self,
        request: Request<v1::ProjectFilesRetainRequest>,
    ) -> RpcResult<v1::ProjectFilesRetainResponse> {
        self.retain_project_files(request.into_inner().images)
            .map(Response::new)
    }

    async fn missing_data_resolve(
        &self,
        request: Request<v1::MissingDataResolveRequest>,
    ) -> RpcResult<v1::MissingDataResolveResponse> {
        self.resolve_missing_data(request.into_inner())
            .await
            .map(Response::new)
    }

    async fn host_paths_inspect(
        &self,
        request: Request<v1::HostPathsInspectRequest>,
    ) -> RpcResult<v1::HostPathsInspectResponse> {
        self.inspect_host_paths(request.into_inner())
            .await
            .map(Response::new)
    }

    async fn image_load(
        &self,
        request: Request<Streaming<v1::ImageLoadRequest>>,
    ) -> RpcResult<RecordedProgress> {
        let progress = self.load(request.into_inner());
        Ok(Response::new(self.events.with_image_events("load", progress)))
    }

    async fn image_import(
        &self,
        request: Request<Streaming<v1::ImageImportRequest>>,
    ) -> RpcResult<RecordedProgress> {
        let progress = self.import(request.into_inner()).await?;
        Ok(Response::new(self.events.with_image_events("import", progress)))
    }

    async fn image_build(
        &self,
        request: Request<Streaming<v1::ImageBuildRequest>>,
    ) -> RpcResult<building::BuildProgress> {
        self.build(request.into_inner()).await.map(Response::new)
    }

    async fn image_pull(&self, request: Request<v1::ImagePullRequest>) -> RpcResult<RecordedProgress> {
        let progress = self.pull(&request.into_inner())?;
        Ok(Response::new(self.events.with_image_events("pull", progress)))
    }

    async fn image_push(&self, request: Request<v1::ImagePushRequest>) -> RpcResult<RecordedProgress> {
        let progress = self.push(&request.into_inner())?;
        Ok(Response::new(self.events.with_image_events("push", progress)))
    }

    async fn check_login(&self, request: Request<v1::RegistryLogin>) -> RpcResult<v1::CheckLoginResponse> {
        self.verify_login(request.get_ref()).await?;
        Ok(Response::new(v1::CheckLoginResponse {}))
    }

    async fn image_tags(&self, request: Request<v1::ImageTagsRequest>) -> RpcResult<v1::ImageTagsResponse> {
        self.tags(request.into_inner()).await.map(Response::new)
    }

    async fn image_search(
        &self,
        request: Request<v1::ImageSearchRequest>,
    ) -> RpcResult<v1::ImageSearchResponse> {
        self.search(request.into_inner()).await.map(Response::new)
    }

    async fn image_list(&self, request: Request<v1::ImageListRequest>) -> RpcResult<v1::ImageListResponse> {
        self.list_images(&request.into_inner()).await.map(Response::new)
    }

    async fn image_inspect(
        &self,
        request: Request<v1::ImageInspectRequest>,
    ) -> RpcResult<v1::ImageInspectResponse> {
        self.inspect_image(&request.into_inner()).await.map(Response::new)
    }

    async fn image_remove(
        &self,
        request: Request<v1::ImageRemoveRequest>,
    ) -> RpcResult<v1::ImageRemoveResponse> {
        self.remove_image(&request.into_inner()).await.map(Response::new)
    }

    async fn image_tag(&self, request: Request<v1::ImageTagRequest>) -> RpcResult<v1::ImageTagResponse> {
        let tagged = self.tag_image(request.get_ref()).await?;
        self.events.image_tagged(&request.get_ref().target).await;
        Ok(Response::new(tagged))
    }

    async fn image_prune(
        &self,
        request: Request<v1::ImagePruneRequest>,
    ) -> RpcResult<v1::ImagePruneResponse> {
        let pruned = self.prune_images(request.get_ref()).await?;
        let kind = if request.get_ref().steps_only {
            "builder"
        } else {
            "image"
        };
        self.events.pruned(kind, pruned.reclaimed_bytes);
        Ok(Response::new(pruned))
    }

    async fn image_save(&self, request: Request<v1::ImageSaveRequest>) -> RpcResult<Blob> {
        let archive = self.save_images(request.get_ref().clone()).await?;
        for reference in &request.get_ref().references {
            self.events.image_event("save", reference).await;
        }
        Ok(Response::new(archive))
    }

    async fn image_resolve(
        &self,
        request: Request<v1::ImageResolveRequest>,
    ) -> RpcResult<v1::ImageResolveResponse> {
        self.resolve_image(&request.into_inner()).await.map(Response::new)
    }

    async fn image_blob(&self, request: Request<v1::ImageBlobRequest>) -> RpcResult<Blob> {
        let blob = read_blob(self.runtime.images(), request.get_ref()).await;
        blob.map(Response::new)
    }

    async fn image_grant(
        &self,
        request: Request<v1::ImageGrantRequest>,
    ) -> RpcResult<v1::ImageGrantResponse> {
        self.grant_image(request.get_ref()).await.map(Response::new)
    }

    async fn image_copy(&self, request: Request<v1::ImageCopyRequest>) -> RpcResult<v1::ImageCopyResponse> {
        self.copy_image(&request.get_ref().image).await.map(Response::new)
    }

    async fn image_release(
        &self,
        request: Request<v1::ImageReleaseRequest>,
    ) -> RpcResult<v1::ImageReleaseResponse> {
        let released = self.release_image(&request.get_ref().image).await;
        released.map(Response::new)
    }

    async fn volume_create(
        &self,
        request: Request<v1::VolumeCreateRequest>,
    ) -> RpcResult<v1::VolumeCreateResponse> {
        self.create_volume(request.into_inner()).await.map(Response::new)
    }

    async fn volume_inspect(
        &self,
        request: Request<v1::VolumeInspectRequest>,
    ) -> RpcResult<v1::VolumeInspectResponse> {
        self.inspect_volume(&request.into_inner())
            .await
            .map(Response::new)
    }

    async fn volume_prune(
        &self,
        request: Request<v1::VolumePruneRequest>,
    ) -> RpcResult<v1::VolumePruneResponse> {
        let pruned = self.prune_volumes(request.get_ref()).await?;
        self.events.pruned("volume", pruned.reclaimed_bytes);
        Ok(Response::new(pruned))
    }

    async fn volume_list(&self, _: Request<v1::VolumeListRequest>) -> RpcResult<v1::VolumeListResponse> {
        self.list_volumes().await.map(Response::new)
    }

    async fn volume_remove(
        &self,
        request: Request<v1::VolumeRemoveRequest>,
    ) -> RpcResult<v1::VolumeRemoveResponse> {
        self.remove_volume(&request.into_inner()).await.map(Response::new)
    }

    async fn trash_list(&self, _: Request<v1::TrashListRequest>) -> RpcResult<v1::TrashListResponse> {
        Ok(Response::new(self.list_trash().await))
    }

    async fn trash_restore(
        &self,
        request: Request<v1::TrashRestoreRequest>,
    ) -> RpcResult<v1::TrashRestoreResponse> {
        self.restore_from_trash(&request.get_ref().id)
            .await
            .map(Response::new)
    }

    async fn volume_keep(
        &self,
        request: Request<v1::VolumeKeepRequest>,
    ) -> RpcResult<v1::VolumeKeepResponse> {
        self.keep_volume(request.get_ref()).await.map(Response::new)
    }

    async fn container_list(
        &self,
        request: Request<v1::ContainerListRequest>,
    ) -> RpcResult<v1::ContainerListResponse> {
        self.list_containers(&request.into_inner())
            .await
            .map(Response::new)
    }

    async fn container_prune(
        &self,
        request: Request<v1::ContainerPruneRequest>,
    ) -> RpcResult<v1::ContainerPruneResponse> {
        let pruned = self.prune_containers(request.get_ref()).await?;
        self.events.pruned("container", pruned.reclaimed_bytes);
        Ok(Response::new(pruned))
    }

    async fn container_kill(
        &self,
        request: Request<v1::ContainerKillRequest>,
    ) -> RpcResult<v1::ContainerKillResponse> {
        self.kill_container(request.get_ref()).await.map(Response::new)
    }

    async fn container_stop(
        &self,
        request: Request<v1::ContainerStopRequest>,
    ) -> RpcResult<v1::ContainerExit> {
        self.stop_container(request.into_inner()).await.map(Response::new)
    }

    async fn container_wait(
        &self,
        request: Request<v1::ContainerWaitRequest>,
    ) -> RpcResult<v1::ContainerExit> {
        self.wait_container(&request.get_ref().container)
            .await
            .map(Response::new)
    }

    async fn container_limit(
        &self,
        request: Request<v1::ContainerLimitRequest>,
    ) -> RpcResult<v1::ContainerLimitResponse> {
        self.limit_container(request.into_inner()).await?;
        Ok(Response::new(v1::ContainerLimitResponse {}))
    }

    async fn container_details(
        &self,
        request: Request<v1::ContainerDetailsRequest>,
    ) -> RpcResult<v1::ContainerDetailsResponse> {
        let details = self.describe_container(&request.get_ref().task);
        Ok(Response::new(details.unwrap_or_default()))
    }

    async fn container_pause(
        &self,
        request: Request<v1::ContainerPauseRequest>,
    ) -> RpcResult<v1::ContainerPauseResponse> {
        self.pause_container(&request.get_ref().container).await?;
        Ok(Response::new(v1::ContainerPauseResponse {}))
    }

    async fn container_unpause(
        &self,
        request: Request<v1::ContainerUnpauseRequest>,
    ) -> RpcResult<v1::ContainerUnpauseResponse> {
        self.unpause_container(&request.get_ref().container).await?;
        Ok(Response::new(v1::ContainerUnpauseResponse {}))
    }

    async fn container_top(
        &self,
        request: Request<v1::ContainerTopRequest>,
    ) -> RpcResult<v1::ContainerTopResponse> {
        self.list_processes(request.get_ref()).await.map(Response::new)
    }

    async fn container_stats(
        &self,
        request: Request<v1::ContainerStatsRequest>,
    ) -> RpcResult<stats::StatsStream> {
        self.read_stats(request.into_inner()).await.map(Response::new)
    }

    async fn container_path_stat(
        &self,
        request: Request<v1::ContainerPathStatRequest>,
    ) -> RpcResult<v1::ContainerPathStatResponse> {
        self.stat_path(request.get_ref()).await.map(Response::new)
    }

    async fn container_path_read(
        &self,
        request: Request<v1::ContainerPathReadRequest>,
    ) -> RpcResult<files::PathRead> {
        self.read_path(request.into_inner()).await.map(Response::new)
    }

    async fn container_path_write(
        &self,
        request: Request<Streaming<v1::ContainerPathWriteRequest>>,
    ) -> RpcResult<v1::ContainerPathWriteResponse> {
        self.write_path(request.into_inner()).await.map(Response::new)
    }

    async fn container_changes(
        &self,
        request: Request<v1::ContainerChangesRequest>,
    ) -> RpcResult<files::Changes> {
        self.list_changes(request.get_ref()).await.map(Response::new)
    }

    async fn container_export(&self, request: Request<v1::ContainerExportRequest>) -> RpcResult<Blob> {
        self.export_container(request.get_ref()).await.map(Response::new)
    }

    async fn container_commit(
        &self,
        request: Request<v1::ContainerCommitRequest>,
    ) -> RpcResult<v1::ContainerCommitResponse> {
        self.commit_container(request.into_inner())
            .await
            .map(Response::new)
    }

    async fn disk_usage(&self, _: Request<v1::DiskUsageRequest>) -> RpcResult<v1::DiskUsageResponse> {
        self.measure_disk().await.map(Response::new)
    }

    async fn network_verify(
        &self,
        _: Request<v1::NetworkVerifyRequest>,
    ) -> RpcResult<v1::NetworkVerifyResponse> {
        self.verify_network().await.map(Response::new)
    }

    async fn network_key_change(
        &self,
        _: Request<v1::NetworkKeyChangeRequest>,
    ) -> RpcResult<v1::NetworkKeyChangeResponse> {
        self.change_network_key().await.map(Response::new)
    }

    async fn events(&self, request: Request<v1::NodeEventsRequest>) -> RpcResult<EventStream> {
        Ok(Response::new(self.events.read(request.into_inner())))
    }

    async fn event_record(
        &self,
        request: Request<v1::EventRecordRequest>,
    ) -> RpcResult<v1::EventRecordResponse> {
        self.events.handle_record(request.into_inner()).await;
        Ok(Response::new(v1::EventRecordResponse {}))
    }

    async fn check_address(
        &self,
        request: Request<v1::CheckAddressRequest>,
    ) -> RpcResult<v1::CheckAddressResponse> {
        let worker = self.worker.borrow().clone();
        Ok(Response::new(
            crate::network::floating::check(worker, request.into_inner()).await,
        ))
    }

    async fn daemon_log(&self, _: Request<v1::DaemonLogRequest>) -> RpcResult<v1::DaemonLogResponse> {
        Ok(Response::new(recent_log::read()))
    }

    async fn info(&self, _: Request<v1::InfoRequest>) -> RpcResult<v1::InfoResponse> {
        self.node_info().await.map(Response::new)
    }
}
