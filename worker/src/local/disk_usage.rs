//! `image tag`, `prune` and `save`, `system df` and `system prune`: measuring and reclaiming disk space on
//! this node.
//!
//! Called on the local socket and by managers. Nothing that a container uses or the cluster needs is
//! removed.

use super::{Blob, LocalService, error_status, images::lookup_code, images::parse_reference};
use crate::clock;
use crate::tasks::name::task_of;
use futures::StreamExt;
use shoal_agent_runtime::ContainerId;
use shoal_api::v1::{self, ErrorCode, image_removal::Removal};
use shoal_images::image::{ImageSummary, LookupError, RemovalEvent, SaveError, TagError};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::timeout;
use tonic::Status;

/// How long `system df` waits for the cluster's needs. Without them, only the images of containers count as active.
const NEEDS_TIMEOUT: Duration = Duration::from_secs(2);

impl LocalService {
    pub(super) async fn tag_image(
        &self,
        request: &v1::ImageTagRequest,
    ) -> Result<v1::ImageTagResponse, Status> {
        let target = parse_reference(&request.target)?;
        let resolve = async || self.runtime.images().resolve_local(&target).await.ok().flatten();
        let before = resolve().await;
        let tagged = self.runtime.images().tag(&request.source, &target).await;
        tagged.map_err(|error| {
            let code = match &error {
                TagError::Lookup(lookup) => lookup_code(lookup),
                TagError::Digest { .. } => ErrorCode::Invalid,
                TagError::Records(_) | TagError::Stopped => ErrorCode::Internal,
            };
            error_status(code, &error)
        })?;
        Ok(v1::ImageTagResponse {
            is_unchanged: before.is_some() && before == resolve().await,
        })
    }

    pub(super) async fn save_images(&self, request: v1::ImageSaveRequest) -> Result<Blob, Status> {
        let archive = self.runtime.images().save(request.references).await;
        let archive = archive.map_err(|error| {
            let code = match &error {
                SaveError::Lookup(lookup) => lookup_code(lookup),
                SaveError::NoImages => ErrorCode::Invalid,
                _ => ErrorCode::Internal,
            };
            error_status(code, &error)
        })?;
        let chunks = archive.map(|chunk| match chunk {
            Ok(data) => Ok(v1::ImageBytes { data }),
            Err(error) => Err(error_status(ErrorCode::Internal, &error)),
        });
        Ok(chunks.boxed())
    }

    pub(super) async fn prune_images(
        &self,
        request: &v1::ImagePruneRequest,
    ) -> Result<v1::ImagePruneResponse, Status> {
        let images = self.runtime.images();
        let failed = |error: LookupError| error_status(ErrorCode::Internal, &error);
        // List the images before checking which are required. If an image comes into use after this, its
        // last-use time changes and `remove_unused` skips it.
        let listed = images.list().await.map_err(failed)?;
        let required = self.required_images().await?;
        let chosen = listed.into_iter().filter(|image| {
            image.containers == 0 && !required.contains(&image.digest) && should_prune(request, image)
        });
        if request.steps_only {
            let steps = chosen.filter(|image| image.is_step).collect();
            return self
                .prune_build_cache(steps, &request.cache.clone().unwrap_or_default())
                .await;
        }
        let chosen = chosen.map(|image| (image.digest, image.last_use)).collect();
        let pruned = images.remove_unused(chosen).await;
        let pruned = pruned.map_err(|error| error_status(ErrorCode::Internal, &error))?;
        self.events.images_removed(&pruned.removed, None);
        let removed = pruned.removed.into_iter().map(|removed| v1::ImageRemoval {
            removal: Some(match removed {
                RemovalEvent::Untagged(name) => Removal::Untagged(name),
                RemovalEvent::Deleted(id) => Removal::Deleted(id.to_string()),
            }),
        });
        Ok(v1::ImagePruneResponse {
            removed: removed.collect(),
            reclaimed_bytes: pruned.bytes,
        })
    }

    /// Removes the logs of removed containers. Their files were already deleted when they exited.
    pub(super) async fn prune_containers(
        &self,
        request: &v1::ContainerPruneRequest,
    ) -> Result<v1::ContainerPruneResponse, Status> {
        let logs = self.runtime.orphaned_logs().await;
        let logs = logs.map_err(|error| error_status(ErrorCode::Internal, &error))?;
        let mut pruned = v1::ContainerPruneResponse::default();
        for log in logs {
            if request.ended_before != 0 && clock::to_wall(log.last_write).0 >= request.ended_before {
                continue;
            }
            match self.runtime.remove_logs(&log.id).await {
                Ok(()) => {
                    pruned.reclaimed_bytes += log.bytes;
                    pruned.removed.push(log.id.to_string());
                }
                Err(error) => {
                    tracing::warn!(container = %log.id, %error, "cannot remove the log of an exited container");
                }
            }
        }
        pruned.removed.sort();
        Ok(pruned)
    }

    pub(super) async fn measure_disk(&self) -> Result<v1::DiskUsageResponse, Status> {
        let required = timeout(NEEDS_TIMEOUT, self.required_images()).await;
        let required = required.ok().and_then(Result::ok).unwrap_or_default();
        let images = self.runtime.images().usage(required).await;
        let images = images.map_err(|error| error_status(ErrorCode::Internal, &error))?;
        let volumes = self.list_volumes().await?.volumes;
        let mut response = v1::DiskUsageResponse {
            deleted_volumes: crate::data::trash::Trash::new(&self.runtime)
                .list(true)
                .await
                .into_iter()
                .map(Into::into)
                .collect(),
            images_bytes: images.bytes,
            images_reclaimable_bytes: images.reclaimable,
            containers: self.containers_usage(&volumes).await?,
            ..v1::DiskUsageResponse::default()
        };
        for image in images.images {
            response.images.push(v1::ImageUsage {
                bytes: image.bytes,
                shared_bytes: image.shared,
                in_use: image.in_use,
                image: Some(self.summary(image.summary)),
            });
        }
        for volume in volumes {
            let bytes = self.runtime.volumes().disk_usage(&volume.name).await;
            response.volumes.push(v1::VolumeUsage {
                bytes: bytes.unwrap_or_default(),
                volume: Some(volume),
            });
        }
        Ok(response)
    }

    /// Returns the disk usage of containers that exist or have left a log.
    async fn containers_usage(&self, volumes: &[v1::Volume]) -> Result<Vec<v1::ContainerUsage>, Status> {
        let posted = self.board().map(|board| board.all()).unwrap_or_default();
        let names: BTreeMap<String, String> = posted
            .iter()
            .map(|posted| (posted.container.to_string(), posted.task.name()))
            .collect();
        let all = v1::ContainerListRequest {
            all: true,
            mounts: false,
        };
        let listed = self.list_containers(&all).await?.containers.into_iter();
        let mut containers: BTreeMap<String, v1::Container> = listed
            .map(|container| (container.id.clone(), container))
            .collect();
        let logs = self.runtime.orphaned_logs().await;
        for log in logs.map_err(|error| error_status(ErrorCode::Internal, &error))? {
            let id = log.id.to_string();
            containers.entry(id.clone()).or_insert_with(|| v1::Container {
                id,
                task: task_of(&log.id).map_or_else(String::new, |(task, _)| task.to_string()),
                state: v1::TaskState::Remove.into(),
                finished_at: clock::to_wall(log.last_write).0,
                ..v1::Container::default()
            });
        }
        let mut usage = Vec::new();
        // All runs of a standalone container share one writable layer, so count each layer once.
        let mut layers = BTreeSet::new();
        for (id, container) in containers {
            let name = names.get(&id);
            let used = volumes
                .iter()
                .filter(|volume| name.is_some_and(|name| volume.users.contains(name)));
            let bytes = match id.parse::<ContainerId>() {
                Ok(id) => {
                    let files = container.own.parse().unwrap_or_else(|_none| id.clone());
                    let files = layers.insert(files.clone()).then_some(files);
                    self.runtime.disk_usage(&id, files.as_ref()).await
                }
                Err(_never_made) => 0,
            };
            // Skip containers that were never created or whose log is gone.
            if bytes > 0 || container.pid.is_some() {
                usage.push(v1::ContainerUsage {
                    volumes: u32::try_from(used.count()).unwrap_or(u32::MAX),
                    container: Some(container),
                    bytes,
                });
            }
        }
        Ok(usage)
    }
}

/// Returns whether the request selects this image. As in Docker, only untagged images are pruned unless `all`
/// is set.
fn should_prune(request: &v1::ImagePruneRequest, image: &ImageSummary) -> bool {
    let has = |filter: &String| match filter.split_once('=') {
        Some((key, value)) => image.labels.get(key).is_some_and(|actual| actual == value),
        None => image.labels.contains_key(filter),
    };
    let is_old =
        request.created_before == 0 || image.created.saturating_mul(1_000_000_000) < request.created_before;
    (request.all || image.repo_tags.is_empty())
        && !request.except.contains(&image.digest.to_string())
        && is_old
        && request.labels.iter().all(has)
        && !request.without_labels.iter().any(has)
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_images::image::Digest;

    #[test]
    fn prunes_only_selected_images() {
        let digest: Digest = format!("sha256:{}", "0".repeat(64)).parse().unwrap();
        let image = |tags: &[&str], created, label: &str| ImageSummary {
            is_step: false,
            id: digest.clone(),
            digest: digest.clone(),
            repo_tags: tags.iter().map(|tag| (*tag).to_owned()).collect(),
            repo_digests: Vec::new(),
            created,
            size: 0,
            containers: 0,
            labels: [(label.to_owned(), "1".to_owned())].into(),
            last_use: std::time::SystemTime::UNIX_EPOCH,
        };
        let check = |(all, labels, without_labels, created_before): (bool, &str, &str, i64), expect| {
            let words = |text: &str| text.split_whitespace().map(str::to_owned).collect();
            let request = v1::ImagePruneRequest {
                all,
                labels: words(labels),
                without_labels: words(without_labels),
                created_before: created_before * 1_000_000_000,
                ..v1::ImagePruneRequest::default()
            };
            let images = [image(&[], 100, "a"), image(&["app:1"], 200, "b")];
            let pruned = images.map(|image| should_prune(&request, &image));
            assert_eq!(pruned, expect, "{request:?}");
        };
        check((false, "", "", 0), [true, false]);
        check((true, "", "", 0), [true, true]);
        check((true, "", "", 200), [true, false]);
        check((true, "b=1", "", 0), [false, true]);
        check((true, "b=2", "", 0), [false, false]);
        check((true, "", "b", 0), [true, false]);
    }
}
