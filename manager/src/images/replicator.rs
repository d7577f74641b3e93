//! Keeps each needed image that no registry has on two nodes, and removes the images of expired revisions.
//!
//! It runs on the leader and keeps its state in memory. A new leader examines every image again.

use super::{ImageFinder, is_ready, pulling_node, registries, running_nodes, tasks_using};
use crate::{driver::DriverHandle, leader::LeaderTask, resolver::ImageResolver, routing::NodeRouter};
use futures::{StreamExt as _, stream::FuturesUnordered};
use shoal_api::v1;
use shoal_core::{
    data::needs::{self, IMAGE_COPIES},
    model::{NodeId, NodeState, is_project_image},
    store::StoreView,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};
use tokio::{
    sync::watch,
    time::{Instant, MissedTickBehavior, interval, timeout},
};

/// The interval between scans of the store, and the first delay before a retry.
const SCAN_INTERVAL: Duration = Duration::from_secs(1);

/// The interval at which an image's copies are counted again, and the longest delay before a retry.
const RECHECK_INTERVAL: Duration = Duration::from_secs(600);

/// Number of examinations, about a minute in all, that leave the second copy to a task which is fetching the image.
const PATIENT_ATTEMPTS: u32 = 6;

/// Maximum number of images that are examined or copied at a time.
const CONCURRENCY: usize = 4;

/// Maximum number of nodes that one examination asks to take a copy.
const MAX_TARGETS: usize = 8;

/// The timeout for one copy. The receiver detects a stalled source itself.
const COPY_TIMEOUT: Duration = Duration::from_secs(3600);

/// The timeout for removing an image from one node.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(30);

/// The node that is taking a copy of each image, by digest. It may read the image without having a task.
pub(crate) type CopyTargets = watch::Sender<BTreeMap<String, NodeId>>;

pub(crate) struct ImageReplicator {
    pub(crate) handle: DriverHandle,
    pub(crate) nodes: NodeRouter,
    pub(crate) finder: ImageFinder,
    pub(crate) resolver: Arc<dyn ImageResolver>,
    pub(crate) targets: CopyTargets,
}

/// The leader's knowledge of a needed image.
#[derive(Clone, Debug)]
struct TrackedImage {
    name: String,
    services: Vec<String>,
    holders: BTreeSet<NodeId>,
    /// The number of consecutive examinations that left too few copies.
    attempts: u32,
    /// The next examination. `None` during one, and once a registry has confirmed the image.
    due: Option<Instant>,
}

impl LeaderTask for ImageReplicator {
    const NAME: &'static str = "image-copies";

    async fn lead(&self, _term: u64) {
        let mut images: BTreeMap<String, TrackedImage> = BTreeMap::new();
        let mut examinations = FuturesUnordered::new();
        let mut removals = FuturesUnordered::new();
        let mut scanned = None;
        let mut ready = BTreeSet::new();
        let mut ticks = interval(SCAN_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            if ready.len() >= IMAGE_COPIES {
                let now = Instant::now();
                let due = images
                    .iter_mut()
                    .filter(|(_, it)| it.due.is_some_and(|due| due <= now));
                for (digest, image) in due.take(CONCURRENCY - examinations.len()) {
                    image.due = None;
                    examinations.push(self.examine(digest.clone(), image.clone()));
                }
            }
            tokio::select! {
                _ = ticks.tick() => {
                    let view = self.handle.view();
                    if scanned.replace(view.index()) != Some(view.index()) {
                        removals.push(self.remove(track(&mut images, &view)));
                        follow_nodes(&mut images, &mut ready, &view);
                    }
                    let lacks_copies = images.values().any(|it| it.attempts > PATIENT_ATTEMPTS);
                    self.handle.metrics().record_task(Self::NAME, !lacks_copies);
                }
                Some((digest, examined)) = examinations.next() => {
                    images.entry(digest).and_modify(|image| *image = examined);
                }
                Some(()) = removals.next() => {}
            }
        }
    }

    fn reset(&self) {
        self.targets.send_modify(BTreeMap::clear);
    }
}

impl ImageReplicator {
    /// Counts the image's copies, adds one if necessary, and schedules the next examination.
    async fn examine(&self, digest: String, mut image: TrackedImage) -> (String, TrackedImage) {
        image.holders = running_nodes(&self.handle.view(), &digest);
        let mut may_be_pulled = true;
        if image.holders.len() < IMAGE_COPIES {
            for (node, found) in self.finder.resolve_everywhere(&digest).await {
                may_be_pulled &= found.pulled;
                image.holders.insert(node);
            }
        }
        let view = self.handle.view();
        let is_spreading = image.attempts < PATIENT_ATTEMPTS
            && tasks_using(&view, &digest)
                .any(|task| pulling_node(&view, &task.id).is_some_and(|node| !image.holders.contains(node)));
        if (1..IMAGE_COPIES).contains(&image.holders.len()) && !is_spreading {
            if may_be_pulled
                && registries::has_image(self.resolver.as_ref(), &view, &image.name, &digest).await
            {
                return (digest, image);
            }
            let target = self.copy(&digest, &image).await;
            image.holders.extend(target);
        }
        image.holders.retain(|node| is_ready(&self.handle.view(), node));
        let backoff = SCAN_INTERVAL.saturating_mul(2_u32.saturating_pow(image.attempts));
        let (attempts, delay) = if image.holders.len() < IMAGE_COPIES {
            (image.attempts.saturating_add(1), backoff.min(RECHECK_INTERVAL))
        } else {
            (0, RECHECK_INTERVAL)
        };
        (image.attempts, image.due) = (attempts, Some(Instant::now() + delay));
        (digest, image)
    }

    /// Copies the image to another node, and returns that node.
    async fn copy(&self, digest: &str, image: &TrackedImage) -> Option<NodeId> {
        let request = v1::ImageCopyRequest {
            image: registries::with_digest(&image.name, digest),
        };
        let targets = needs::copy_targets(&self.handle.view(), &image.holders);
        for node in targets.into_iter().take(MAX_TARGETS) {
            self.targets.send_modify(|targets| {
                targets.insert(digest.to_owned(), node.clone());
            });
            let copied = timeout(COPY_TIMEOUT, self.nodes.client(&node).image_copy(request.clone())).await;
            self.targets.send_modify(|targets| {
                targets.remove(digest);
            });
            let error = match copied {
                Ok(Ok(_)) => return Some(node),
                Ok(Err(status)) => status.message().to_owned(),
                Err(elapsed) => elapsed.to_string(),
            };
            tracing::warn!(image = request.image, %node, error, "cannot make a second copy of an image that no registry has");
        }
        None
    }

    /// Removes the images from the nodes where they have no tag. Each node checks again that they are not needed.
    async fn remove(&self, digests: Vec<String>) {
        for digest in digests {
            for (node, _) in self.finder.resolve_everywhere(&digest).await {
                let request = v1::ImageReleaseRequest {
                    image: digest.clone(),
                };
                let result = timeout(REMOVE_TIMEOUT, self.nodes.client(&node).image_release(request)).await;
                if !matches!(result, Ok(Ok(_))) {
                    tracing::info!(digest, %node, ?result, "cannot remove the image of an expired revision");
                }
            }
        }
    }
}

/// Makes `images` the needed ones. Returns the digests that newer revisions of their services have displaced. The image
/// of a removed service stays for its next deploy, and nodes collect project files themselves.
fn track(images: &mut BTreeMap<String, TrackedImage>, view: &StoreView) -> Vec<String> {
    let mut before = std::mem::take(images);
    for (digest, needed) in needs::of(view).shared_images() {
        let mut image = before.remove(digest).unwrap_or_else(|| TrackedImage {
            name: needed.name.to_owned(),
            services: Vec::new(),
            holders: BTreeSet::new(),
            attempts: 0,
            // The scheduler gets time to assign the tasks, which may spread the image by themselves.
            due: Some(Instant::now() + SCAN_INTERVAL / 2),
        });
        image.services = needed.services.into_iter().map(str::to_owned).collect();
        images.insert(digest.to_owned(), image);
    }
    before.retain(|_, image| {
        !is_project_image(&image.name)
            && image
                .services
                .iter()
                .all(|name| view.service_by_name(name).is_some())
    });
    before.into_keys().collect()
}

/// Updates the `ready` nodes. If they have changed, images with too few copies on them become due.
fn follow_nodes(images: &mut BTreeMap<String, TrackedImage>, ready: &mut BTreeSet<NodeId>, view: &StoreView) {
    let nodes = view.nodes().filter(|node| node.status.state == NodeState::Ready);
    let before = std::mem::replace(ready, nodes.map(|node| node.id.clone()).collect());
    if before == *ready {
        return;
    }
    for image in images.values_mut() {
        if image.due.is_some() && image.holders.intersection(ready).count() < IMAGE_COPIES {
            (image.attempts, image.due) = (0, Some(Instant::now()));
        }
    }
}
