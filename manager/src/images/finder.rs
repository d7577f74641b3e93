//! Finds images on the cluster's nodes: from the store if tasks run them, otherwise by querying a bounded
//! number of nodes.
//!
//! On the leader it also lets only one node at a time pull an image from its registry. These pull leases are
//! kept in memory only. After a leader change an image may be pulled twice, which is wasteful but correct.

use super::{
    holders, is_ready,
    platforms::has_same_variant,
    pulling_node,
    survey::{NodeSurvey, Query},
};
use crate::{driver::DriverHandle, routing::NodeRouter};
use shoal_api::v1::{ImageResolveRequest, ImageResolveResponse};
use shoal_core::{
    model::{NodeId, NodeState, Platform, Role, TaskId},
    plan::trust::accepts_image,
    store::StoreView,
};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::time::Instant;

/// Maximum number of nodes queried for one image. In a larger cluster, an image that no task runs is found
/// only if a manager or one of these nodes has it.
const MAX_NODES_QUERIED: usize = 64;

/// How long query results are cached, so that a service on a hundred nodes does not query each node a hundred
/// times.
const CACHE_TTL: Duration = Duration::from_secs(5);

/// Other nodes stop waiting for a pull after this long. The registry may be slow for that node only.
const PULL_LEASE_TIMEOUT: Duration = Duration::from_secs(600);

/// Maximum number of cached searches. The oldest are evicted first.
const MAX_SEARCHES: usize = 1000;

/// The source from which a node should get an image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ImageLocation {
    /// These nodes have the image.
    Nodes(Vec<NodeId>),
    /// This node is pulling the image from its registry.
    PulledBy(NodeId),
    /// No node has the image, so the requester should pull it from its registry.
    Registry,
}

/// The image to which a reference resolves on other nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NamedImage {
    pub(crate) digest: String,
    /// Whether the image was pulled from a registry, which may have a newer image under this name.
    pub(crate) pulled: bool,
    /// The image's platforms. Empty for a pulled image, which may have other variants.
    pub(crate) platforms: Vec<Platform>,
}

/// An image that was loaded or built through a worker's own socket.
#[derive(Debug)]
pub(crate) struct UnapprovedImage {
    pub(crate) node: String,
}

/// Locates images on the cluster's nodes. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct ImageFinder {
    handle: DriverHandle,
    nodes: NodeRouter,
    searches: Arc<Mutex<BTreeMap<String, ImageSearch>>>,
    survey: Arc<NodeSurvey>,
}

/// Asks nodes to which image a reference resolves.
struct ImageQuery<'a> {
    finder: &'a ImageFinder,
    reference: &'a str,
    absent_managers: Vec<NodeId>,
}

impl Query for ImageQuery<'_> {
    type Match = ImageResolveResponse;

    async fn send(&self, node: &NodeId) -> Option<ImageResolveResponse> {
        let request = ImageResolveRequest {
            reference: self.reference.to_owned(),
        };
        let response = self.finder.nodes.client(node).image_resolve(request).await;
        Some(response.ok()?.into_inner()).filter(|found| !found.digest.is_empty())
    }

    /// A pulled image is not conclusive for a name, because a built or loaded one takes precedence.
    fn is_conclusive(&self, found: &ImageResolveResponse) -> bool {
        !found.pulled || self.reference.ends_with(&found.digest)
    }

    fn is_ready(&self, node: &NodeId) -> bool {
        is_ready(&self.finder.view(), node)
    }

    fn is_absent(&self, node: &NodeId) -> bool {
        self.absent_managers.contains(node)
    }
}

/// The time of a query and the nodes that had the image.
type QueryResult = (Instant, Vec<NodeId>);

/// The in-memory state of the search for one image.
#[derive(Clone, Debug)]
struct ImageSearch {
    started: Instant,
    /// The cached query result. Locked during a query, so that only one runs.
    cached: Arc<tokio::sync::Mutex<Option<QueryResult>>>,
    /// The task whose node is pulling the image, and the start time of the pull.
    pull_lease: Option<(TaskId, Instant)>,
}

impl ImageSearch {
    /// Returns the node that holds the pull lease, unless it is the requester.
    fn lease_holder(&self, view: &StoreView, requester: &NodeId) -> Option<NodeId> {
        let (task, since) = self.pull_lease.as_ref()?;
        let node = pulling_node(view, task)?;
        (since.elapsed() < PULL_LEASE_TIMEOUT && node != requester).then(|| node.clone())
    }
}

impl ImageFinder {
    pub(crate) fn new(handle: DriverHandle, nodes: NodeRouter) -> Self {
        Self {
            handle,
            nodes,
            searches: Arc::default(),
            survey: Arc::default(),
        }
    }

    /// Returns the source of an image for one of the requester's tasks, excluding the `failed` nodes.
    pub(crate) async fn find(
        &self,
        (requester, task): (&NodeId, TaskId),
        image: &str,
        failed: &[NodeId],
    ) -> ImageLocation {
        let usable = |nodes: Vec<NodeId>| -> Vec<NodeId> {
            let mut nodes = nodes;
            nodes.retain(|node| node != requester && !failed.contains(node));
            nodes
        };
        let running_on = usable(holders(&self.handle.view(), requester, image));
        if !running_on.is_empty() {
            return ImageLocation::Nodes(running_on);
        }
        if let Some(node) = self.current_puller(requester, image) {
            return ImageLocation::PulledBy(node);
        }
        let mut queried = usable(self.cached_holders(requester, image).await);
        queried.retain(has_same_variant(&self.view(), requester, image));
        if !queried.is_empty() {
            return ImageLocation::Nodes(queried);
        }
        self.acquire_pull_lease(requester, task, image)
    }

    /// Returns the nodes that have an image, excluding the `failed` ones. Used for a node that stores a
    /// copy of the image but has no task that runs it.
    pub(crate) async fn sources(&self, requester: &NodeId, image: &str, failed: &[NodeId]) -> Vec<NodeId> {
        let found = self.query_nodes(image, Some(requester), super::MAX_HOLDERS).await;
        let nodes = found.into_iter().map(|(node, _)| node);
        let nodes = nodes.chain(holders(&self.view(), requester, image));
        nodes.filter(|node| !failed.contains(node)).collect()
    }

    /// Resolves a reference on the other nodes. Images that were built or loaded there take precedence over
    /// pulled ones. Among those, the most common digest wins.
    ///
    /// Fails if only a worker has loaded an image of that name, without approval. The user may mean either it or the registry's.
    pub(crate) async fn resolve_on_nodes(
        &self,
        reference: &str,
    ) -> Result<Option<NamedImage>, UnapprovedImage> {
        let mut votes: BTreeMap<(bool, String), (usize, Platform)> = BTreeMap::new();
        let responses = self
            .query_nodes(reference, Some(self.nodes.own()), MAX_NODES_QUERIED)
            .await;
        let view = self.view();
        let (accepted, others): (Vec<_>, Vec<_>) = responses
            .into_iter()
            .partition(|(node, found)| accepts_image(&view, node, reference, &found.digest));
        if let Some((node, _)) = others.iter().find(|it| !it.1.pulled)
            && accepted.iter().all(|it| it.1.pulled)
        {
            return Err(UnapprovedImage {
                node: view.node(node).map_or(node.as_str(), |it| it.name()).to_owned(),
            });
        }
        for (_, found) in accepted {
            let platform = Platform {
                os: found.os,
                arch: found.arch,
            };
            let vote = votes.entry((found.pulled, found.digest)).or_insert((0, platform));
            vote.0 += 1;
        }
        let loaded_first =
            |((pulled, _), (count, _)): &(&(bool, String), &(usize, Platform))| (!*pulled, *count);
        Ok(votes
            .iter()
            .max_by_key(loaded_first)
            .map(|((pulled, digest), (_, platform))| NamedImage {
                digest: digest.clone(),
                pulled: *pulled,
                platforms: if *pulled {
                    Vec::new()
                } else {
                    vec![platform.clone()]
                },
            }))
    }

    /// Resolves a reference on this node and the others, and returns those that have it.
    pub(crate) async fn resolve_everywhere(&self, reference: &str) -> Vec<(NodeId, ImageResolveResponse)> {
        self.query_nodes(reference, None, MAX_NODES_QUERIED).await
    }

    /// Returns the digest to which a reference resolves on one node, if it has the image.
    pub(crate) async fn resolve_on_node(
        &self,
        node: &NodeId,
        reference: &str,
    ) -> Result<Option<String>, tonic::Status> {
        let request = ImageResolveRequest {
            reference: reference.to_owned(),
        };
        let found = self.nodes.client(node).image_resolve(request).await?.into_inner();
        Ok(Some(found.digest).filter(|digest| !digest.is_empty()))
    }

    /// Returns whether a node other than `requester` has built or loaded an image with this reference.
    pub(crate) async fn is_loaded(&self, reference: &str, requester: &NodeId) -> bool {
        let responses = self
            .query_nodes(reference, Some(requester), MAX_NODES_QUERIED)
            .await;
        responses.iter().any(|(_, found)| !found.pulled)
    }

    pub(crate) fn view(&self) -> StoreView {
        self.handle.view()
    }

    /// Returns the nodes that have the image, from the cache or a new query.
    async fn cached_holders(&self, requester: &NodeId, image: &str) -> Vec<NodeId> {
        let cached = Arc::clone(&self.search(image).cached);
        let mut cached = cached.lock().await;
        if let Some((at, nodes)) = &*cached
            && at.elapsed() < CACHE_TTL
        {
            return nodes.clone();
        }
        let found = self.query_nodes(image, Some(requester), super::MAX_HOLDERS).await;
        let nodes: Vec<NodeId> = found.into_iter().map(|(node, _)| node).collect();
        *cached = Some((Instant::now(), nodes.clone()));
        nodes
    }

    /// Resolves a reference on nodes other than `requester` until `limit` of them have it.
    async fn query_nodes(
        &self,
        reference: &str,
        requester: Option<&NodeId>,
        limit: usize,
    ) -> Vec<(NodeId, ImageResolveResponse)> {
        let view = self.handle.view();
        let mut nodes: Vec<_> = view
            .nodes()
            .filter(|node| node.status.state == NodeState::Ready && Some(&node.id) != requester)
            .map(|node| (node.spec.role != Role::Manager, node.id.clone()))
            .collect();
        // Managers come first, since users mostly load images there.
        nodes.sort();
        let nodes = nodes.into_iter().take(MAX_NODES_QUERIED).map(|(_, node)| node);
        let query = ImageQuery {
            finder: self,
            reference,
            absent_managers: self.absent_managers(&view).await,
        };
        self.survey.run(&query, nodes.collect(), limit).await
    }

    /// Returns the manager nodes that are unresponsive and have acknowledged no entry since this leader was
    /// elected.
    async fn absent_managers(&self, view: &StoreView) -> Vec<NodeId> {
        let mut members = self.handle.members().await.ok().flatten().unwrap_or_default();
        members.retain(|member| !member.is_responsive && member.acknowledged == 0);
        let is_absent = |raft_id| members.iter().any(|member| member.raft_id == raft_id);
        view.nodes()
            .filter(|node| node.manager.as_ref().is_some_and(|it| is_absent(it.raft_id)))
            .map(|node| node.id.clone())
            .collect()
    }

    /// Returns another node that is pulling the image from its registry.
    fn current_puller(&self, requester: &NodeId, image: &str) -> Option<NodeId> {
        let view = self.handle.view();
        self.searches().get(image)?.lease_holder(&view, requester)
    }

    /// Makes the requester the one node that pulls the image from its registry, unless another node already
    /// is.
    fn acquire_pull_lease(&self, requester: &NodeId, task: TaskId, image: &str) -> ImageLocation {
        let view = self.handle.view();
        if let Some(search) = self.searches().get_mut(image) {
            if let Some(node) = search.lease_holder(&view, requester) {
                return ImageLocation::PulledBy(node);
            }
            search.pull_lease = Some((task, Instant::now()));
        }
        ImageLocation::Registry
    }

    fn search(&self, image: &str) -> ImageSearch {
        let mut searches = self.searches();
        if searches.len() >= MAX_SEARCHES && !searches.contains_key(image) {
            let oldest = searches.iter().min_by_key(|(_, search)| search.started);
            if let Some(oldest) = oldest.map(|(image, _)| image.clone()) {
                searches.remove(&oldest);
            }
        }
        let search = searches.entry(image.to_owned()).or_insert_with(|| ImageSearch {
            started: Instant::now(),
            cached: Arc::default(),
            pull_lease: None,
        });
        search.clone()
    }

    /// Locks the searches. Ignoring poisoning is safe: each update is a single insertion, removal or
    /// assignment.
    fn searches(&self) -> MutexGuard<'_, BTreeMap<String, ImageSearch>> {
        self.searches.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
