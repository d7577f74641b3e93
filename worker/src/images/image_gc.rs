//! Image garbage collection, which keeps unused images from filling the node's disk.
//!
//! Above the high threshold, least recently used images are removed until usage falls to the low one. Only
//! pulled or copied images and cached build steps are removed, because an image that was loaded or imported
//! here may exist nowhere else. An image that the cluster needs is removed only if its registry has it.
//! If that is not enough, a node problem is reported.

use crate::session::board::Board;
use crate::session::needs::ClusterNeeds;
use shoal_agent_runtime::{DiskSpace, Runtime};
use shoal_core::error_chain;
use shoal_core::model::NodeProblem;
use shoal_images::image::{Digest, ImageUsage};
use std::collections::BTreeSet;
use std::error::Error;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::{Notify, watch};
use tokio::time::{MissedTickBehavior, interval};

/// Interval between disk usage checks. A fast registry can fill a gigabyte or two in that time.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);

/// Delay after a collection that did not free enough space, since each one scans all images.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// Thresholds for image garbage collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ImageLimits {
    /// Disk usage in percent at which collection starts. 100 disables it.
    pub high: u8,
    /// Disk usage in percent at which collection stops.
    pub low: u8,
    /// Images used within this time are kept.
    pub min_age: Duration,
}

impl Default for ImageLimits {
    fn default() -> Self {
        Self {
            high: 85,
            low: 80,
            min_age: Duration::from_secs(120),
        }
    }
}

impl ImageLimits {
    /// Returns whether disk usage has reached the high threshold.
    fn is_above_high(&self, disk: DiskSpace) -> bool {
        self.high < 100 && percent(disk) >= u64::from(self.high)
    }

    fn is_below_low(&self, disk: DiskSpace) -> bool {
        percent(disk) <= u64::from(self.low)
    }
}

/// Returns disk usage as df(1) shows it: rounded up, excluding reserved blocks.
fn percent(disk: DiskSpace) -> u64 {
    let usable = u128::from(disk.used) + u128::from(disk.free);
    let share = (u128::from(disk.used) * 100).div_ceil(usable.max(1));
    u64::try_from(share).unwrap_or(100)
}

/// Returns the images that may be removed, least recently used first.
fn removable(images: &[ImageUsage], before: SystemTime) -> Vec<(Digest, SystemTime)> {
    let mut found: Vec<_> = images
        .iter()
        .filter(|image| {
            // A build step can be rebuilt.
            let is_recoverable = !image.summary.repo_digests.is_empty() || image.summary.is_step;
            !image.in_use && is_recoverable && image.summary.last_use <= before
        })
        .map(|image| (image.summary.last_use, &image.summary.digest))
        .collect();
    found.sort();
    let found = found.into_iter();
    found.map(|(used, digest)| (digest.clone(), used)).collect()
}

/// Requests a collection below the high threshold, for an image that does not fit. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct RoomRequests {
    wanted: Arc<Notify>,
    done: Arc<Notify>,
}

impl RoomRequests {
    /// Runs `fetch`. If the disk fills up, removes all unused images and runs it once more.
    pub(crate) async fn with_room<T, E: Error + 'static, F: Future<Output = Result<T, E>>>(
        &self,
        fetch: impl Fn() -> F,
    ) -> Result<T, E> {
        match fetch().await {
            Err(error) if is_disk_full(&error) => {}
            result => return result,
        }
        self.collect().await;
        fetch().await
    }

    /// Removes all unused images that can be fetched again.
    pub(crate) async fn collect(&self) {
        let done = self.done.notified();
        self.wanted.notify_one();
        done.await;
    }
}

pub(crate) fn is_disk_full(error: &(dyn Error + 'static)) -> bool {
    error
        .downcast_ref::<io::Error>()
        .is_some_and(|it| it.kind() == io::ErrorKind::StorageFull)
        || error.source().is_some_and(is_disk_full)
}

/// Publishes the disk's current problem, if any.
pub(crate) type DiskProblemSender = watch::Sender<Option<NodeProblem>>;

/// Monitors disk usage and collects images. Runs until it is dropped.
pub(crate) async fn run_image_gc(
    runtime: Runtime,
    (board, needs): (Arc<Board>, ClusterNeeds),
    limits: ImageLimits,
    reported: DiskProblemSender,
    requests: RoomRequests,
) {
    let mut check = interval(CHECK_INTERVAL);
    check.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // Skip the immediate first tick, so that the tasks of an earlier daemon are adopted first.
    check.tick().await;
    let mut not_before = Instant::now();
    loop {
        tokio::select! {
            _ = check.tick() => {}
            () = requests.wanted.notified() => {
                if limits.high < 100
                    && let Err(error) = collect(&runtime, &board, &needs, ImageLimits { low: 0, ..limits }).await
                {
                    tracing::warn!(error, "cannot remove unused images to make room for another");
                }
                requests.done.notify_waiters();
            }
        }
        match disk_too_full(&runtime, limits) {
            Ok(false) => {
                reported.send_if_modified(|reported| reported.take().is_some());
                continue;
            }
            Ok(true) if Instant::now() < not_before => continue,
            Ok(true) => {}
            Err(error) => {
                tracing::warn!(error, "cannot determine disk usage");
                continue;
            }
        }
        let collected = collect(&runtime, &board, &needs, limits).await;
        let is_too_full = collected.unwrap_or_else(|error| {
            tracing::warn!(error, "the disk is too full, and unused images cannot be removed");
            true
        });
        if is_too_full {
            not_before = Instant::now() + RETRY_DELAY;
            let problem = Some(problem(&runtime, limits));
            if reported.send_if_modified(|reported| std::mem::replace(reported, problem.clone()) != problem) {
                tracing::warn!(
                    threshold = limits.high,
                    "the disk is still too full after image garbage collection"
                );
            }
        }
    }
}

fn disk_too_full(runtime: &Runtime, limits: ImageLimits) -> Result<bool, String> {
    let disk = runtime.disk_space().map_err(|error| error_chain(&error))?;
    Ok(limits.is_above_high(disk))
}

/// Removes images until the low threshold is reached. Returns whether the disk is still too full.
async fn collect(
    runtime: &Runtime,
    board: &Board,
    needs: &ClusterNeeds,
    limits: ImageLimits,
) -> Result<bool, String> {
    let images = runtime.images();
    let usage = images
        .usage(BTreeSet::new())
        .await
        .map_err(|error| error_chain(&error))?;
    let before = SystemTime::now().checked_sub(limits.min_age);
    let mut unused = removable(&usage.images, before.unwrap_or(SystemTime::UNIX_EPOCH));
    if !unused.is_empty() {
        let mut pulled: BTreeSet<Digest> = unused.iter().map(|(image, _)| image.clone()).collect();
        for step in usage.images.iter().filter(|image| image.summary.is_step) {
            pulled.remove(&step.summary.digest);
        }
        let required = needs.required_images(board, &pulled).await;
        let required = required.map_err(|error| error_chain(&error))?;
        unused.retain(|(image, _)| !required.contains(image));
    }
    for (image, used) in unused {
        let pruned = images.remove_unused(vec![(image, used)]).await;
        let pruned = pruned.map_err(|error| error_chain(&error))?;
        board.events().images_removed(&pruned.removed, None);
        if !pruned.removed.is_empty() {
            tracing::info!(
                removed = ?pruned.removed,
                bytes = pruned.bytes,
                unused_seconds = used.elapsed().unwrap_or_default().as_secs(),
                threshold = limits.high,
                "removed an unused image to free disk space"
            );
        }
        let disk = runtime.disk_space().map_err(|error| error_chain(&error))?;
        if limits.is_below_low(disk) {
            break;
        }
    }
    disk_too_full(runtime, limits)
}

/// Returns the problem to report for a disk that stays too full. The text omits the current usage, because
/// every change to it would become a Raft entry.
fn problem(runtime: &Runtime, limits: ImageLimits) -> NodeProblem {
    let node = &runtime.facts().hostname;
    NodeProblem {
        what: format!(
            "the disk of {} is {} % full or more, and no unused image is left that could be fetched again",
            runtime.config().state_dir.display(),
            limits.high
        ),
        remedy: format!(
            "check `shoal system df -v --node {node}` and run `shoal system prune -a --node {node}`, \
             or use a larger disk"
        ),
        kind: None,
        ..NodeProblem::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_images::image::ImageSummary;

    #[test]
    fn thresholds_use_usable_space() {
        let limits = ImageLimits::default();
        let disk = |used, free| DiskSpace { used, free };
        for (disk, passed, enough) in [
            (disk(85, 15), true, false),
            (disk(84, 16), false, false),
            (disk(80, 20), false, true),
            (disk(u64::MAX, 0), true, false),
            (disk(0, 0), false, true),
        ] {
            assert_eq!(
                (limits.is_above_high(disk), limits.is_below_low(disk)),
                (passed, enough),
                "{disk:?}"
            );
        }
        let never = ImageLimits { high: 100, ..limits };
        assert!(!never.is_above_high(disk(1, 0)));
    }

    #[test]
    fn removes_only_recoverable_images_in_lru_order() {
        let at = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        let digest = |name: u8| -> Digest {
            format!("sha256:{}", format!("{name:02x}").repeat(32))
                .parse()
                .unwrap()
        };
        let image = |name, last_use, is_pulled: bool, in_use| ImageUsage {
            summary: ImageSummary {
                is_step: false,
                id: digest(name),
                digest: digest(name),
                repo_tags: vec!["app:1".to_owned()],
                repo_digests: is_pulled.then(|| "app@sha256:x".to_owned()).into_iter().collect(),
                created: 0,
                size: 0,
                containers: 0,
                labels: std::collections::BTreeMap::new(),
                last_use: at(last_use),
            },
            bytes: 1,
            shared: 0,
            in_use,
        };
        let images = [
            image(1, 30, true, false),
            image(2, 10, true, false),
            image(3, 20, false, false),
            image(4, 5, true, true),
            image(5, 31, true, false),
        ];
        assert_eq!(
            removable(&images, at(30)),
            [(digest(2), at(10)), (digest(1), at(30))]
        );
    }
}
