//! Deletes volumes in the trash for good: when their time is over, and before tasks run out of disk space.

use super::Trash;
use crate::clock;
use crate::images::image_gc::RoomRequests;
use crate::session::needs::ClusterNeeds;
use shoal_agent_runtime::Runtime;
use shoal_core::data::trash::{SHORT_DISK_PERCENT, eviction_order};
use shoal_core::error_chain;
use shoal_core::model::{DeletedVolume, MAX_NODE_VOLUMES};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// The interval at which the disk is checked. It must be short, because a task can write hundreds of megabytes per second.
const SPACE_INTERVAL: Duration = Duration::from_millis(250);

/// The longest and the shortest interval at which a trash with volumes asks for its period.
const MAX_EXPIRY_INTERVAL: Duration = Duration::from_secs(60);
const MIN_EXPIRY_INTERVAL: Duration = Duration::from_secs(2);

/// How long a short disk waits for the removal of images, which needs a manager, and how often it asks for that.
const IMAGE_TIMEOUT: Duration = Duration::from_secs(3);
const IMAGE_INTERVAL: Duration = Duration::from_secs(60);

/// Maximum number of volumes in the trash, so that its list fits into a response. Further ones are evicted.
const MAX_VOLUMES: usize = 5000;

/// How long a node reports its evictions after the last one, so that they become events even if no manager was reachable.
const EVICTION_REPORT_PERIOD: Duration = Duration::from_secs(24 * 3600);

/// Returns whether the disk of the volumes is short of space or inodes.
pub(super) fn is_short(runtime: &Runtime) -> bool {
    let Ok(disk) = rustix::fs::statvfs(&runtime.config().volumes_dir) else {
        return false;
    };
    let is_above = |used: u64, free: u64| {
        let total = u128::from(used) + u128::from(free);
        total > 0 && u128::from(used) * 100 >= total * u128::from(SHORT_DISK_PERCENT)
    };
    is_above(disk.f_blocks.saturating_sub(disk.f_bfree), disk.f_bavail)
        || is_above(disk.f_files.saturating_sub(disk.f_ffree), disk.f_favail)
}

impl Trash {
    /// Keeps the trash within its time and its disk. Runs until it is dropped.
    pub(crate) async fn maintain(self, needs: ClusterNeeds, images: RoomRequests) {
        tokio::join!(self.expire(needs), self.guard_disk(images));
    }

    /// Evicts volumes until `bytes` are free on the disk of `dir`, unless even an empty trash would leave too little.
    pub(crate) async fn make_room(&self, dir: &Path, bytes: u64) {
        let free =
            || rustix::fs::statvfs(dir).map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize));
        let device = |path: &Path| std::fs::metadata(path).map(|found| found.dev()).ok();
        if device(dir) != device(&self.volumes().trash_directory()) {
            return;
        }
        let volumes = self.list(true).await;
        if volumes
            .iter()
            .map(|volume| volume.size)
            .fold(free(), u64::saturating_add)
            >= bytes
        {
            self.evict(volumes, |_| free() < bytes).await;
        }
    }

    async fn guard_disk(&self, images: RoomRequests) {
        let mut images_due = Instant::now();
        loop {
            sleep(SPACE_INTERVAL).await;
            if self.is_empty() || !is_short(&self.runtime) {
                continue;
            }
            if Instant::now() >= images_due {
                images_due = Instant::now() + IMAGE_INTERVAL;
                drop(timeout(IMAGE_TIMEOUT, images.collect()).await);
            }
            let mut volumes = self.list(true).await;
            // Such a volume only points to files elsewhere.
            volumes.retain(|volume| volume.size > 0 || volume.is_anonymous);
            if volumes.is_empty() {
                sleep(MIN_EXPIRY_INTERVAL).await;
            }
            self.evict(volumes, |_| is_short(&self.runtime)).await;
        }
    }

    /// Deletes the expired volumes. Nothing expires unless a manager confirms the period.
    async fn expire(&self, needs: ClusterNeeds) {
        loop {
            sleep(MIN_EXPIRY_INTERVAL).await;
            if self.is_empty() {
                continue;
            }
            // Measuring them now lets a short disk choose at once.
            let volumes = self.list(true).await;
            if volumes.len() > MAX_VOLUMES {
                self.evict(volumes, |remaining| remaining > MAX_VOLUMES).await;
                continue;
            }
            let period = needs.trash_period().await.ok().flatten();
            for volume in volumes
                .iter()
                .filter(|volume| period.is_some_and(|period| volume.has_expired(period, clock::wall())))
            {
                tracing::info!(volume = volume.name, "a deleted volume has expired");
                if let Err(error) = self.purge(volume).await {
                    tracing::warn!(
                        volume = volume.name,
                        error = error_chain(&error),
                        "cannot empty the trash"
                    );
                }
            }
            sleep(period.map_or(MAX_EXPIRY_INTERVAL, |period| {
                (period / 10).min(MAX_EXPIRY_INTERVAL)
            }))
            .await;
        }
    }

    /// Deletes volumes before their time while `is_needed` holds for the number that remain. Each is recorded as an event.
    async fn evict(&self, volumes: Vec<DeletedVolume>, is_needed: impl Fn(usize) -> bool) {
        let count = volumes.len();
        for (index, volume) in eviction_order(volumes).into_iter().enumerate() {
            if !is_needed(count - index) {
                return;
            }
            tracing::warn!(
                volume = volume.name,
                bytes = volume.size,
                "evicting a deleted volume from the trash"
            );
            if let Err(error) = self.volumes().purge(&volume.id, Some(volume.name.clone())).await {
                tracing::warn!(
                    volume = volume.name,
                    error = error_chain(&error),
                    "cannot empty the trash"
                );
            }
            if !self.volumes().trash_directory().join(&volume.id).exists()
                && let Err(error) = self.note_eviction(volume).await
            {
                tracing::warn!(%error, "cannot report an eviction to the cluster");
            }
        }
    }

    /// Returns the ids and names of the volumes that were evicted last, oldest first.
    pub(crate) async fn recent_evictions(&self) -> Vec<(String, String)> {
        let file = self.evictions_file();
        let written = tokio::fs::metadata(&file)
            .await
            .and_then(|found| found.modified());
        if !written.is_ok_and(|time| time.elapsed().unwrap_or_default() < EVICTION_REPORT_PERIOD) {
            return Vec::new();
        }
        let text = tokio::fs::read(file).await.unwrap_or_default();
        serde_json::from_slice(&text).unwrap_or_default()
    }

    async fn note_eviction(&self, volume: DeletedVolume) -> std::io::Result<()> {
        static WRITER: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
        let _guard = WRITER.lock().await;
        let mut evicted = self.recent_evictions().await;
        evicted.push((volume.id, volume.name));
        evicted.drain(..evicted.len().saturating_sub(MAX_NODE_VOLUMES));
        // A reader that saw an empty list would cause every event again.
        let file = self.evictions_file();
        let staged = file.with_extension("staged");
        tokio::fs::write(&staged, serde_json::to_vec(&evicted)?).await?;
        tokio::fs::rename(staged, file).await
    }

    fn evictions_file(&self) -> PathBuf {
        self.volumes().trash_directory().with_extension("evicted")
    }

    fn is_empty(&self) -> bool {
        std::fs::read_dir(self.volumes().trash_directory())
            .into_iter()
            .flatten()
            .next()
            .is_none()
    }
}
