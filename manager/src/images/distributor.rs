//! Assigns a source to each node that needs an image, and authorises the transfer at that source.
//!
//! It runs on the leader, so it sees all transfers, whichever managers the nodes are connected to. Its state
//! is in memory only: a new leader starts again from the nodes whose tasks run the image.

use super::{
    ImageFinder, ImageLocation, holders, is_ready,
    platforms::has_same_variant,
    pulling_node,
    sources::{Choice, Distribution, FAN_OUT, TRANSFER_TIMEOUT},
};
use crate::routing::NodeRouter;
use shoal_api::v1::ImageGrantRequest;
use shoal_core::model::{NodeId, TaskId};
use std::{
    collections::BTreeMap,
    net::SocketAddr,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{
    sync::Notify,
    time::{Instant, timeout, timeout_at},
};
use tonic::Code;

/// How long one request waits for a source. The node then asks again, which also detects abandoned transfers.
const WAIT_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout for passing a grant to a source. Without a grant, the transfer goes through a manager.
const GRANT_TIMEOUT: Duration = Duration::from_secs(5);

/// The response to a node that needs an image.
#[derive(Debug)]
pub(crate) enum SourceAssignment {
    /// The node to copy from, and its `host:port` if it accepts a direct connection.
    Source(NodeId, Option<String>),
    /// All sources are busy, so the node must ask again.
    Busy,
    /// The result of the search, which found no usable source.
    Other(ImageLocation),
}

/// Schedules the transfers of images between nodes.
#[derive(Debug)]
pub(crate) struct ImageDistributor {
    finder: ImageFinder,
    nodes: NodeRouter,
    images: Mutex<BTreeMap<String, Arc<ImageState>>>,
}

#[derive(Debug)]
struct ImageState {
    distribution: Mutex<Distribution>,
    /// Wakes the requests that wait for a source, oldest first.
    source_available: Notify,
}

/// The source no longer has the image.
struct ImageMissing;

impl ImageDistributor {
    pub(crate) fn new(finder: ImageFinder, nodes: NodeRouter) -> Self {
        Self {
            finder,
            nodes,
            images: Mutex::default(),
        }
    }

    /// Assigns a source other than the `failed` nodes. This ends the receiver's previous transfer, if any.
    pub(crate) async fn assign(
        &self,
        (receiver, task): (&NodeId, &TaskId),
        image: &str,
        mut failed: Vec<NodeId>,
    ) -> SourceAssignment {
        let state = self.state(image);
        let deadline = Instant::now() + WAIT_TIMEOUT;
        let mut found = holders(&self.finder.view(), receiver, image);
        found
            .iter()
            .for_each(|node| lock(&state.distribution).add_source(node));
        // Each round waits for the deadline or adds a node to `failed`.
        loop {
            let mut available = pin!(state.source_available.notified());
            available.as_mut().enable();
            match self.start_transfer(&state, (receiver, task), image, &failed) {
                Choice::Source(source) => match self.grant(&source, receiver, image).await {
                    Ok(address) => return SourceAssignment::Source(source, address),
                    Err(ImageMissing) => {
                        lock(&state.distribution).remove(&source);
                        failed.push(source);
                    }
                },
                Choice::Wait if timeout_at(deadline, available).await.is_ok() => {}
                Choice::Wait => return SourceAssignment::Busy,
                Choice::NoSource => {
                    failed.append(&mut found);
                    found = match self.finder.find((receiver, task.clone()), image, &failed).await {
                        ImageLocation::Nodes(nodes) => nodes,
                        other => return SourceAssignment::Other(other),
                    };
                    found
                        .iter()
                        .for_each(|node| lock(&state.distribution).add_source(node));
                }
            }
        }
    }

    /// Records that the node has stopped fetching the image. If it succeeded, the node becomes a source.
    pub(crate) fn finish(&self, receiver: &NodeId, image: &str, succeeded: bool) {
        let state = self.state(image);
        if succeeded {
            lock(&state.distribution).complete(receiver, Instant::now());
        } else {
            lock(&state.distribution).remove(receiver);
        }
        (0..FAN_OUT).for_each(|_| state.source_available.notify_one());
    }

    /// Returns the address at which `receiver` can read the image directly from `source`, if there is one.
    pub(crate) async fn direct_address(
        &self,
        source: &NodeId,
        receiver: &NodeId,
        image: &str,
    ) -> Option<String> {
        self.grant(source, receiver, image).await.ok().flatten()
    }

    fn start_transfer(
        &self,
        state: &ImageState,
        (receiver, task): (&NodeId, &TaskId),
        image: &str,
        failed: &[NodeId],
    ) -> Choice {
        let view = self.finder.view();
        let now = Instant::now();
        let has_variant = has_same_variant(&view, receiver, image);
        let is_usable = |node: &NodeId| !failed.contains(node) && is_ready(&view, node) && has_variant(node);
        let mut distribution = lock(&state.distribution);
        distribution.remove(receiver);
        distribution.expire(|task| pulling_node(&view, task).is_some(), now);
        let choice = distribution.choose(is_usable, now);
        if let Choice::Source(source) = &choice {
            distribution.start(source, (receiver, task), now);
        }
        choice
    }

    /// Allows `receiver` to read the image from `source`, and returns the address for a direct connection.
    async fn grant(
        &self,
        source: &NodeId,
        receiver: &NodeId,
        image: &str,
    ) -> Result<Option<String>, ImageMissing> {
        let node = self.finder.view().node(source).cloned().ok_or(ImageMissing)?;
        // A manager serves its images on its own listener, and checks each read against the store.
        if let Some(manager) = &node.manager {
            return Ok(Some(manager.address.clone()));
        }
        let request = ImageGrantRequest {
            node: receiver.to_string(),
            image: image.to_owned(),
        };
        let mut client = self.nodes.client(source);
        let port = match timeout(GRANT_TIMEOUT, client.image_grant(request)).await {
            Ok(Ok(response)) => u16::try_from(response.into_inner().port).ok(),
            Ok(Err(status)) if status.code() == Code::NotFound => return Err(ImageMissing),
            // The source is slow, or runs a release that accepts no direct connections.
            Ok(Err(_)) | Err(_) => None,
        };
        let ip = node.description.as_ref().and_then(|it| it.address.parse().ok());
        let address = ip.zip(port.filter(|port| *port != 0));
        Ok(address.map(|(ip, port)| SocketAddr::new(ip, port).to_string()))
    }

    /// Returns the state of an image. Adding an image drops those whose transfers have all timed out.
    fn state(&self, image: &str) -> Arc<ImageState> {
        let mut images = lock(&self.images);
        if let Some(state) = images.get(image) {
            return Arc::clone(state);
        }
        images.retain(|_, state| lock(&state.distribution).updated.elapsed() < TRANSFER_TIMEOUT);
        let state = Arc::new(ImageState {
            distribution: Mutex::new(Distribution::new(Instant::now())),
            source_available: Notify::new(),
        });
        images.insert(image.to_owned(), Arc::clone(&state));
        state
    }
}

/// Locks a mutex. Ignoring poisoning is safe: an incomplete update only affects the choice of a source.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
