//! Finds images on the cluster's nodes: in the store where tasks run them, else by asking nodes, bounded in number.
//!
//! On the leader it also gives the turn to fetch an image from its registry to one node at a time. Turns are kept in memory
//! only: after a change of leader a registry may be asked twice, which costs a download and no correctness.

use super::{fetched_by, holders};
use crate::{driver::Handle, routing::Nodes};
use futures::{StreamExt as _, stream};
use shoal_api::v1::{ImageResolveRequest, ImageResolveResponse};
use shoal_core::{
    model::{Content, NodeId, NodeState, Platform, Role, TaskId},
    registry::login_for,
    store::StoreView,
};
use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::time::{Instant, sleep, timeout};

/// Nodes asked for one image. In a larger cluster an image that no task runs is found if a manager or one of these has it.
const MOST_ASKED: usize = 64;

/// Nodes asked at a time: each costs a connection that the node has to open.
const AT_A_TIME: usize = 16;

/// A ready node answers from memory; one that does not is left out.
const PATIENCE: Duration = Duration::from_secs(2);

/// For a manager that has never answered this leader, such as its predecessor after a power cut. It counts as ready for
/// some more seconds, in which every write that names an image would wait for it.
const ABSENT_PATIENCE: Duration = Duration::from_millis(250);

/// For all nodes together: a user or a task waits.
const ALL_PATIENCE: Duration = Duration::from_secs(5);

/// How long an answer of the nodes counts, so that a service on a hundred nodes does not ask each a hundred times.
const REMEMBERED: Duration = Duration::from_secs(5);

/// A node that fetches an image for longer is not waited for: its registry may be slow for it alone.
const LONGEST_TURN: Duration = Duration::from_secs(600);

/// Images remembered; the oldest are forgotten first.
const MOST_IMAGES: usize = 1000;

/// Where a node gets an image from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Whereabouts {
    /// These nodes have it.
    Nodes(Vec<NodeId>),
    /// This one fetches it from its registry.
    FetchedBy(NodeId),
    /// Nobody has it: the node that asks shall fetch it from its registry.
    Registry,
}

/// What a name stands for on other nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NamedImage {
    pub(crate) digest: String,
    /// It came from a registry, which may have something newer under this name.
    pub(crate) pulled: bool,
    /// What it was built for; none for what was pulled, which may have variants.
    pub(crate) platforms: Vec<Platform>,
}

/// Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct ImageFinder {
    handle: Handle,
    nodes: Nodes,
    searches: Arc<Mutex<BTreeMap<String, Search>>>,
}

/// The nodes that had an image, and when they said so.
type Answers = (Instant, Vec<NodeId>);

/// What is known of an image beside the store.
#[derive(Clone, Debug)]
struct Search {
    begun: Instant,
    /// The nodes that had it when they were asked. Locked while they are asked, so that it is done once.
    asked: Arc<tokio::sync::Mutex<Option<Answers>>>,
    /// The task whose node fetches it from the registry, and since when.
    turn: Option<(TaskId, Instant)>,
}

impl Search {
    /// The node whose turn it is, if that is another one.
    fn fetched_by(&self, view: &StoreView, asker: &NodeId) -> Option<NodeId> {
        let (task, since) = self.turn.as_ref()?;
        let node = fetched_by(view, task)?;
        (since.elapsed() < LONGEST_TURN && node != asker).then(|| node.clone())
    }
}

impl ImageFinder {
    pub(crate) fn new(handle: Handle, nodes: Nodes) -> Self {
        Self {
            handle,
            nodes,
            searches: Arc::default(),
        }
    }

    /// Where a node gets an image for this task of its own. `failed` nodes did not give it.
    pub(crate) async fn find(
        &self,
        (asker, task): (&NodeId, TaskId),
        image: &str,
        failed: &[NodeId],
    ) -> Whereabouts {
        let useful = |nodes: Vec<NodeId>| -> Vec<NodeId> {
            let mut nodes = nodes;
            nodes.retain(|node| node != asker && !failed.contains(node));
            nodes
        };
        let known = useful(holders(&self.handle.view(), asker, image));
        if !known.is_empty() {
            return Whereabouts::Nodes(known);
        }
        if let Some(node) = self.fetching(asker, image) {
            return Whereabouts::FetchedBy(node);
        }
        let asked = useful(self.asked(asker, image).await);
        if !asked.is_empty() {
            return Whereabouts::Nodes(asked);
        }
        self.take_turn(asker, task, image)
    }

    /// Returns the nodes that have an image now, for a manager that keeps a copy without running it.
    pub(crate) async fn sources(&self, asker: &NodeId, image: &str, failed: &[NodeId]) -> Vec<NodeId> {
        let found = self.ask(image, asker, super::MOST_HOLDERS).await;
        let nodes = found.into_iter().map(|(node, _)| node);
        nodes.filter(|node| !failed.contains(node)).collect()
    }

    /// What a reference stands for on other nodes than this manager's own: what most of them say, loaded images before pulled ones.
    pub(crate) async fn named(&self, reference: &str) -> Option<NamedImage> {
        let mut votes: BTreeMap<(bool, String), (usize, Platform)> = BTreeMap::new();
        for (_, found) in self.ask(reference, self.nodes.own(), MOST_ASKED).await {
            let platform = Platform {
                os: found.os,
                arch: found.arch,
            };
            let vote = votes.entry((found.pulled, found.digest)).or_insert((0, platform));
            vote.0 += 1;
        }
        let loaded_first =
            |((pulled, _), (count, _)): &(&(bool, String), &(usize, Platform))| (!*pulled, *count);
        let ((pulled, digest), (_, platform)) = votes.iter().max_by_key(loaded_first)?;
        Some(NamedImage {
            digest: digest.clone(),
            pulled: *pulled,
            platforms: if *pulled {
                Vec::new()
            } else {
                vec![platform.clone()]
            },
        })
    }

    /// Returns whether a node other than `asker` has built or loaded an image with this reference.
    pub(crate) async fn is_loaded(&self, reference: &str, asker: &NodeId) -> bool {
        let answers = self.ask(reference, asker, MOST_ASKED).await;
        answers.iter().any(|(_, found)| !found.pulled)
    }

    /// The login that the cluster keeps for the registry of an image.
    pub(crate) fn login_for(&self, reference: &str) -> Option<Content> {
        login_for(&self.handle.view(), reference).cloned()
    }

    /// The nodes that said a moment ago, or say now, that they have the image.
    async fn asked(&self, asker: &NodeId, image: &str) -> Vec<NodeId> {
        let asked = Arc::clone(&self.search(image).asked);
        let mut asked = asked.lock().await;
        if let Some((at, nodes)) = &*asked
            && at.elapsed() < REMEMBERED
        {
            return nodes.clone();
        }
        let found = self.ask(image, asker, super::MOST_HOLDERS).await;
        let nodes: Vec<NodeId> = found.into_iter().map(|(node, _)| node).collect();
        *asked = Some((Instant::now(), nodes.clone()));
        nodes
    }

    /// Asks nodes but `asker` what a reference stands for there, until so many know it.
    async fn ask(
        &self,
        reference: &str,
        asker: &NodeId,
        enough: usize,
    ) -> Vec<(NodeId, ImageResolveResponse)> {
        let view = self.handle.view();
        let mut nodes: Vec<_> = view
            .nodes()
            .filter(|node| node.status.state == NodeState::Ready && node.id != *asker)
            .map(|node| (node.spec.role != Role::Manager, node.id.clone()))
            .collect();
        // Users load images on managers, mostly.
        nodes.sort();
        let absent = &self.absent_managers(&view).await;
        stream::iter(nodes.into_iter().take(MOST_ASKED))
            .map(|(_, node)| async move {
                let mut local = self.nodes.client(&node);
                let request = ImageResolveRequest {
                    reference: reference.to_owned(),
                };
                let patience = if absent.contains(&node) {
                    ABSENT_PATIENCE
                } else {
                    PATIENCE
                };
                let answer = timeout(patience, local.image_resolve(request)).await;
                let found = answer.ok()?.ok()?.into_inner();
                (!found.digest.is_empty()).then_some((node, found))
            })
            .buffer_unordered(AT_A_TIME)
            .filter_map(std::future::ready)
            .take(enough)
            .take_until(sleep(ALL_PATIENCE))
            .collect()
            .await
    }

    /// Returns the nodes whose managers have acknowledged nothing to this leader.
    async fn absent_managers(&self, view: &StoreView) -> Vec<NodeId> {
        let mut members = self.handle.members().await.ok().flatten().unwrap_or_default();
        members.retain(|member| !member.answers && member.acknowledged == 0);
        let is_absent = |raft_id| members.iter().any(|member| member.raft_id == raft_id);
        view.nodes()
            .filter(|node| node.manager.as_ref().is_some_and(|it| is_absent(it.raft_id)))
            .map(|node| node.id.clone())
            .collect()
    }

    /// Another node that fetches the image from its registry.
    fn fetching(&self, asker: &NodeId, image: &str) -> Option<NodeId> {
        let view = self.handle.view();
        self.searches().get(image)?.fetched_by(&view, asker)
    }

    /// Gives the turn to fetch the image from its registry to the node that asks, unless another one was quicker.
    fn take_turn(&self, asker: &NodeId, task: TaskId, image: &str) -> Whereabouts {
        let view = self.handle.view();
        if let Some(search) = self.searches().get_mut(image) {
            if let Some(node) = search.fetched_by(&view, asker) {
                return Whereabouts::FetchedBy(node);
            }
            search.turn = Some((task, Instant::now()));
        }
        Whereabouts::Registry
    }

    fn search(&self, image: &str) -> Search {
        let mut searches = self.searches();
        if searches.len() >= MOST_IMAGES && !searches.contains_key(image) {
            let oldest = searches.iter().min_by_key(|(_, search)| search.begun);
            if let Some(oldest) = oldest.map(|(image, _)| image.clone()) {
                searches.remove(&oldest);
            }
        }
        let search = searches.entry(image.to_owned()).or_insert_with(|| Search {
            begun: Instant::now(),
            asked: Arc::default(),
            turn: None,
        });
        search.clone()
    }

    /// Every change under the lock is one insertion, removal or assignment.
    fn searches(&self) -> MutexGuard<'_, BTreeMap<String, Search>> {
        self.searches.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
