//! `builder prune`: removes cached steps and the volumes of cache mounts, least recently used first.

use super::{LocalService, error_status};
use crate::clock;
use shoal_api::v1::{self, ErrorCode, image_removal::Removal};
use shoal_builder::CACHE_MOUNT_LABEL;
use shoal_images::image::{Digest, ImageSummary, RemovalEvent};
use std::{cmp::Reverse, time::SystemTime};
use tonic::Status;

/// BuildKit's names for the two types of records.
const STEP_TYPE: &str = "regular";
const MOUNT_TYPE: &str = "exec.cachemount";

/// A cached step or a cache mount.
#[derive(Debug)]
struct Record {
    /// The image id of a step, or the volume name of a mount.
    id: String,
    /// The manifest of a step.
    image: Option<Digest>,
    last_use: SystemTime,
    /// The size without the layers that images or more recently used steps also have.
    bytes: u64,
}

impl LocalService {
    /// Removes the selected part of the build cache. `steps` are the cached steps that nothing is using.
    pub(super) async fn prune_build_cache(
        &self,
        steps: Vec<ImageSummary>,
        filter: &v1::BuildCacheFilter,
    ) -> Result<v1::ImagePruneResponse, Status> {
        let mut records = self.step_records(steps).await?;
        records.extend(self.mount_records().await?);
        let mut images = Vec::new();
        let mut removed = Vec::new();
        let mut bytes = 0;
        for record in select(records, filter) {
            if let Some(image) = record.image {
                images.push((image, record.last_use));
                continue;
            }
            let request = v1::VolumeRemoveRequest {
                name: record.id,
                now: true,
                ..v1::VolumeRemoveRequest::default()
            };
            // The removal fails for a cache that a step is using.
            if self.remove_volume(&request).await.is_ok() {
                removed.push(request.name);
                bytes += record.bytes;
            }
        }
        let pruned = self.runtime.images().remove_unused(images).await;
        let pruned = pruned.map_err(|error| error_status(ErrorCode::Internal, &error))?;
        removed.extend(pruned.removed.iter().filter_map(|event| match event {
            RemovalEvent::Deleted(id) => Some(id.to_string()),
            RemovalEvent::Untagged(_) => None,
        }));
        let removal = |id| v1::ImageRemoval {
            removal: Some(Removal::Deleted(id)),
        };
        Ok(v1::ImagePruneResponse {
            removed: removed.into_iter().map(removal).collect(),
            reclaimed_bytes: bytes + pruned.bytes,
        })
    }

    async fn step_records(&self, mut steps: Vec<ImageSummary>) -> Result<Vec<Record>, Status> {
        steps.sort_by_key(|step| Reverse(step.last_use));
        let digests = steps.iter().map(|step| step.digest.clone()).collect();
        let sizes = self.runtime.images().additional_sizes(digests).await;
        let sizes = sizes.map_err(|error| error_status(ErrorCode::Internal, &error))?;
        let records = steps.into_iter().zip(sizes).map(|(step, bytes)| Record {
            id: step.id.to_string(),
            image: Some(step.digest),
            last_use: step.last_use,
            bytes,
        });
        Ok(records.collect())
    }

    async fn mount_records(&self) -> Result<Vec<Record>, Status> {
        let volumes = self.runtime.volumes();
        let listed = volumes.list().await;
        let mut listed = listed.map_err(|error| error_status(ErrorCode::Internal, &error))?;
        listed.retain(|volume| volume.labels.contains_key(CACHE_MOUNT_LABEL));
        let mut records = Vec::new();
        for volume in listed {
            let modified = volume
                .mountpoint
                .metadata()
                .and_then(|metadata| metadata.modified());
            records.push(Record {
                bytes: volumes.disk_usage(&volume.name).await.unwrap_or_default(),
                id: volume.name,
                image: None,
                last_use: modified.unwrap_or(SystemTime::UNIX_EPOCH),
            });
        }
        Ok(records)
    }
}

/// Returns the records to remove: the oldest ones that match the filter, until the rest fit its size.
fn select(mut records: Vec<Record>, filter: &v1::BuildCacheFilter) -> Vec<Record> {
    records.sort_by_key(|record| record.last_use);
    let mut total: u64 = records.iter().map(|record| record.bytes).sum();
    records.retain(|record| {
        let kind = if record.image.is_some() {
            STEP_TYPE
        } else {
            MOUNT_TYPE
        };
        let is_removed = (filter.keep_bytes == 0 || total > filter.keep_bytes)
            && (filter.used_before == 0 || clock::to_wall(record.last_use).0 < filter.used_before)
            && (filter.r#type.is_empty() || filter.r#type == kind)
            && record.id.contains(&filter.id);
        if is_removed {
            total -= record.bytes;
        }
        is_removed
    });
    records
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn removes_the_oldest_matching_records() {
        let digest: Digest = format!("sha256:{}", "0".repeat(64)).parse().unwrap();
        let filter = |used_before, keep_bytes, id: &str, kind: &str| v1::BuildCacheFilter {
            used_before,
            keep_bytes,
            id: id.to_owned(),
            r#type: kind.to_owned(),
        };
        for (filter, expect) in [
            (filter(0, 0, "", ""), "old mount new"),
            (filter(3, 0, "", ""), "old mount"),
            (filter(0, 20, "", ""), "old"),
            (filter(0, 30, "", ""), ""),
            (filter(0, 0, "ew", ""), "new"),
            (filter(0, 0, "", MOUNT_TYPE), "mount"),
            (filter(0, 15, "", STEP_TYPE), "old new"),
        ] {
            let records = [("new", 3), ("old", 1), ("mount", 2)].map(|(id, used)| Record {
                id: id.to_owned(),
                image: (id != "mount").then(|| digest.clone()),
                last_use: SystemTime::UNIX_EPOCH + Duration::from_nanos(used),
                bytes: 10,
            });
            let ids: Vec<String> = select(records.into(), &filter)
                .into_iter()
                .map(|record| record.id)
                .collect();
            assert_eq!(ids.join(" "), expect, "{filter:?}");
        }
    }
}
