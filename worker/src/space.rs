//! Keeps images that nothing uses from filling the disk of this node.
//!
//! Above one threshold images are removed until the disk is below another, the longest unused first. Only what a registry
//! or another node gave is removed, and steps of builds: an image that was loaded or imported here may be nowhere else. What is left to do by
//! hand is said of the node.

use crate::board::Board;
use crate::keeper::chain;
use crate::project_files::ProjectFiles;
use crate::wanted::wanted_images;
use shoal_agent_runtime::image::{Digest, ImageUsage};
use shoal_agent_runtime::{DiskSpace, Runtime};
use shoal_core::model::NodeProblem;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};

/// The disk is looked at so often: a fast registry fills a gigabyte or two in that time.
const LOOK: Duration = Duration::from_secs(3);

/// Where removing did not help, it is tried again only after so long: to find that out, every image is looked at.
const AGAIN: Duration = Duration::from_secs(60);

/// When images that nothing uses are removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ImageLimits {
    /// Per cent of the disk in use from which on images are removed; 100 for never.
    pub high: u8,
    /// Per cent of the disk in use at which that ends.
    pub low: u8,
    /// What was used within this time stays.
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
    /// Is the disk so full that images go?
    fn is_passed(&self, disk: DiskSpace) -> bool {
        self.high < 100 && percent(disk) >= u64::from(self.high)
    }

    fn is_enough(&self, disk: DiskSpace) -> bool {
        percent(disk) <= u64::from(self.low)
    }
}

/// As df(1) shows it: rounded up, of what is not reserved for the system.
fn percent(disk: DiskSpace) -> u64 {
    let usable = u128::from(disk.used) + u128::from(disk.free);
    let share = (u128::from(disk.used) * 100).div_ceil(usable.max(1));
    u64::try_from(share).unwrap_or(100)
}

/// What may be removed, the longest unused first.
fn removable(images: &[ImageUsage], before: SystemTime) -> Vec<(Digest, SystemTime)> {
    let mut found: Vec<_> = images
        .iter()
        .filter(|image| {
            // A step of a build can be carried out again.
            let comes_again = !image.summary.repo_digests.is_empty() || image.summary.is_step;
            !image.in_use && comes_again && image.summary.last_use <= before
        })
        .map(|image| (image.summary.last_use, &image.summary.digest))
        .collect();
    found.sort();
    let found = found.into_iter();
    found.map(|(used, digest)| (digest.clone(), used)).collect()
}

/// What the node is told of its disk.
pub(crate) type Told = watch::Sender<Option<NodeProblem>>;

/// Looks at the disk until it is dropped.
pub(crate) async fn watch_space(
    runtime: Runtime,
    (board, files): (Arc<Board>, ProjectFiles),
    limits: ImageLimits,
    told: Told,
) {
    let mut look = interval(LOOK);
    look.set_missed_tick_behavior(MissedTickBehavior::Delay);
    // Until the second look the tasks of an earlier daemon are taken up.
    look.tick().await;
    let mut not_before = Instant::now();
    loop {
        look.tick().await;
        match is_passed(&runtime, limits) {
            Ok(false) => {
                told.send_if_modified(|told| told.take().is_some());
                continue;
            }
            Ok(true) if Instant::now() < not_before => continue,
            Ok(true) => {}
            Err(error) => {
                tracing::warn!(error, "how full the disk is cannot be told");
                continue;
            }
        }
        let tidied = tidy(&runtime, &board, &files, limits).await;
        let is_passed = tidied.unwrap_or_else(|error| {
            tracing::warn!(error, "the disk is too full, and unused images cannot be removed");
            true
        });
        if is_passed {
            not_before = Instant::now() + AGAIN;
            let problem = Some(problem(&runtime, limits));
            if told.send_if_modified(|told| std::mem::replace(told, problem.clone()) != problem) {
                tracing::warn!(threshold = limits.high, "the disk stays too full");
            }
        }
    }
}

fn is_passed(runtime: &Runtime, limits: ImageLimits) -> Result<bool, String> {
    let disk = runtime.disk_space().map_err(|error| chain(&error))?;
    Ok(limits.is_passed(disk))
}

/// Removes images until the disk has room again; whether it is too full all the same.
async fn tidy(
    runtime: &Runtime,
    board: &Board,
    files: &ProjectFiles,
    limits: ImageLimits,
) -> Result<bool, String> {
    let images = runtime.images();
    let wanted = wanted_images(images, board, files)
        .await
        .map_err(|error| chain(&error))?;
    let usage = images.usage(wanted).await.map_err(|error| chain(&error))?;
    let before = SystemTime::now().checked_sub(limits.min_age);
    for (image, used) in removable(&usage.images, before.unwrap_or(SystemTime::UNIX_EPOCH)) {
        let pruned = images.remove_unused(vec![(image, used)]).await;
        let pruned = pruned.map_err(|error| chain(&error))?;
        if !pruned.removed.is_empty() {
            tracing::info!(
                removed = ?pruned.removed,
                bytes = pruned.bytes,
                unused_seconds = used.elapsed().unwrap_or_default().as_secs(),
                threshold = limits.high,
                "an image that nothing uses is removed, since the disk is too full"
            );
        }
        let disk = runtime.disk_space().map_err(|error| chain(&error))?;
        if limits.is_enough(disk) {
            break;
        }
    }
    is_passed(runtime, limits)
}

/// Without figures that move: each change of it is kept by the managers.
fn problem(runtime: &Runtime, limits: ImageLimits) -> NodeProblem {
    let node = &runtime.facts().hostname;
    NodeProblem {
        what: format!(
            "the disk of {} is {} % full or more, and no unused image is left that could be fetched again",
            runtime.config().state_dir.display(),
            limits.high
        ),
        remedy: format!(
            "`shoal system prune -a --node {node}`, after a look at `shoal system df -v --node {node}`; or a larger disk"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_agent_runtime::image::ImageSummary;

    #[test]
    fn thresholds_are_of_what_can_be_used() {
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
                (limits.is_passed(disk), limits.is_enough(disk)),
                (passed, enough),
                "{disk:?}"
            );
        }
        let never = ImageLimits { high: 100, ..limits };
        assert!(!never.is_passed(disk(1, 0)));
    }

    #[test]
    fn only_what_can_be_had_again_goes_the_longest_unused_first() {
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
