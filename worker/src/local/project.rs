//! Handlers of the node-local API for a compose project's uploaded files and bind mount sources.
//!
//! Called by managers, and by the CLI during `stack deploy`.

mod anonymous;
mod docker_volumes;

use super::{LocalService, error_status};
use crate::data::host_paths::{Action, PathProbe};
use crate::data::storage::Storage;
use shoal_agent_runtime::volumes::{SEEDED_DIGEST_LABEL, VolumeError};
use shoal_api::convert::{Details, HINT_RETRY, status};
use shoal_api::v1::{self, ErrorCode, HostPathAction};
use shoal_core::model::{MAX_HOST_PATHS, PROJECT_SEED_LABEL, file_identity};
use shoal_images::image::Progress;
use std::fs;
use std::os::unix::fs::MetadataExt;
use tonic::Status;

/// Maximum size of the paths in a response, which must stay well below the limit of a message.
const MAX_LISTED_BYTES: usize = 4 << 20;

impl LocalService {
    pub(super) async fn fetch_project_files(
        &self,
        image: &str,
    ) -> Result<v1::ProjectFilesFetchResponse, Status> {
        let files = self.storage()?.project_files;
        let fetched = files.fetch(image, &Progress::none()).await;
        fetched.map_err(|message| status(Details::new(ErrorCode::Image, message)))?;
        Ok(v1::ProjectFilesFetchResponse {})
    }

    pub(super) fn retain_project_files(
        &self,
        images: Vec<String>,
    ) -> Result<v1::ProjectFilesRetainResponse, Status> {
        self.storage()?.project_files.retain(images.into_iter().collect());
        Ok(v1::ProjectFilesRetainResponse {})
    }

    pub(super) async fn inspect_project_volume(
        &self,
        request: &v1::ProjectVolumeInspectRequest,
    ) -> Result<v1::ProjectVolumeInspectResponse, Status> {
        let failed = |error: VolumeError| match error {
            VolumeError::NotFound { .. } => error_status(ErrorCode::NotFound, &error),
            _ => error_status(ErrorCode::Internal, &error),
        };
        let volumes = self.runtime.volumes();
        let mut labels = volumes.inspect(&request.name).await.map_err(failed)?.labels;
        let seed = labels.remove(PROJECT_SEED_LABEL).unwrap_or_default();
        let listing = if !request.expected_seed.is_empty() && seed.starts_with(&request.expected_seed) {
            None
        } else {
            volumes.listing(&request.name).await.map_err(failed)?
        };
        let listing = listing.unwrap_or_default();
        let seeded_digest = labels.remove(SEEDED_DIGEST_LABEL).unwrap_or_default();
        let mut bytes = 0;
        let paths = listing
            .paths
            .iter()
            .map(|path| path.display().to_string())
            .take_while(|path| {
                bytes += path.len();
                bytes <= MAX_LISTED_BYTES && listing.digest == seeded_digest
            });
        Ok(v1::ProjectVolumeInspectResponse {
            seed,
            paths: paths.collect(),
            seeded_digest,
            current_digest: listing.digest,
        })
    }

    pub(super) async fn inspect_host_paths(
        &self,
        request: v1::HostPathsInspectRequest,
    ) -> Result<v1::HostPathsInspectResponse, Status> {
        if request.paths.len() > MAX_HOST_PATHS || !request.paths.iter().all(|path| path.starts_with('/')) {
            let message = format!("expected at most {MAX_HOST_PATHS} absolute paths");
            return Err(status(
                Details::new(ErrorCode::Invalid, message).with_field("paths"),
            ));
        }
        let action = match request.action() {
            HostPathAction::Unspecified => Action::Check,
            HostPathAction::Report => Action::Report,
            HostPathAction::Hold => Action::Hold,
            HostPathAction::Claim => Action::Claim,
        };
        let statuses = self
            .storage()?
            .host_paths
            .inspect(request.paths.clone(), action)
            .await;
        let statuses = statuses.map_err(|error| error_status(ErrorCode::Internal, &error))?;
        let anonymous_files = anonymous::written_files(&self.runtime, &request.containers).await;
        let anonymous_files =
            anonymous_files.map_err(|error| status(Details::new(ErrorCode::Internal, error.to_string())))?;
        let respond = move || {
            let probes = request.paths.iter().map(|path| PathProbe::new(path.as_ref()));
            let paths = statuses
                .into_iter()
                .zip(probes)
                .zip(&request.paths)
                .map(|((found, probe), path)| v1::HostPathStatus {
                    state: v1::HostPath::from(found.state).into(),
                    on_network: found.on_network,
                    is_file: probe.exists && !probe.is_dir,
                    in_memory: probe.in_memory,
                    identity: identity(path).unwrap_or_default(),
                });
            v1::HostPathsInspectResponse {
                paths: paths.collect(),
                anonymous_files,
                docker_volumes: docker_volumes::find(&docker_volumes::INSTALLATIONS, &request.docker_volumes),
            }
        };
        let response = tokio::task::spawn_blocking(respond).await;
        response.map_err(|error| error_status(ErrorCode::Internal, &error))
    }

    fn storage(&self) -> Result<Storage, Status> {
        let storage = self.worker.borrow().as_ref().map(|worker| worker.storage.clone());
        storage.ok_or_else(|| {
            let message = "this node runs no tasks: it is starting, locked or in no cluster";
            status(Details::new(ErrorCode::Unavailable, message).with_hint(HINT_RETRY))
        })
    }
}

fn identity(path: &str) -> std::io::Result<String> {
    let metadata = fs::metadata(path)?;
    let hostname = fs::read_to_string("/proc/sys/kernel/hostname")?;
    let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
    Ok(file_identity(&hostname, &boot, (metadata.dev(), metadata.ino())))
}
