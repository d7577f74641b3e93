//! The leader's work on mirrors: it probes nodes, and proposes what `shoal_core::data::mirror::steering` decides.

use crate::{
    driver::{DriverHandle, wall_now},
    leader::LeaderTask,
    routing::NodeRouter,
};
use futures::future::join_all;
use shoal_api::v1;
use shoal_core::{
    data::mirror::{
        self,
        placement::{self, Probes},
        status, steering,
    },
    model::{Mirror, NodeId, NodeState},
    request::{MirrorChange, Request},
    store::StoreView,
};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::{sleep, timeout};

/// Allows a node to measure a volume with millions of files.
const PROBE_TIMEOUT: Duration = Duration::from_secs(120);
/// Bounds the cost of steering while the store changes quickly.
const MIN_INTERVAL: Duration = Duration::from_millis(100);
const SEARCH_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Debug)]
pub(crate) struct MirrorRunner {
    pub(crate) handle: DriverHandle,
    pub(crate) nodes: NodeRouter,
}

impl LeaderTask for MirrorRunner {
    const NAME: &'static str = "mirrors";

    async fn lead(&self, _: u64) {
        // A slow probe must not delay a failover.
        tokio::select! {
            () = self.follow_changes() => {}
            () = self.find_standbys() => {}
        }
    }
}

impl MirrorRunner {
    /// Asks the ready nodes whether they can have a copy, and for the size of these volumes.
    pub(crate) async fn probe(&self, names: Vec<String>) -> Probes {
        let view = self.handle.view();
        let request = v1::ProbeMirrorRequest { names };
        let ask = async |node: NodeId| {
            let response = timeout(
                PROBE_TIMEOUT,
                self.nodes.client(&node).probe_mirror(request.clone()),
            )
            .await;
            Some((node, response.ok()?.ok()?.into_inner().try_into().ok()?))
        };
        let ready = Vec::from_iter(
            view.nodes()
                .filter(|it| {
                    it.status.state == NodeState::Ready
                        && it.description.as_ref().is_some_and(|it| !it.address.is_empty())
                })
                .map(|it| it.id.clone()),
        );
        join_all(ready.into_iter().map(ask))
            .await
            .into_iter()
            .flatten()
            .collect()
    }

    /// Adds a file's mirrors to its deploy.
    pub(crate) async fn declare(
        &self,
        request: Request,
        sizes: BTreeMap<String, u64>,
        is_development: bool,
    ) -> Request {
        if sizes.is_empty() {
            return request;
        }
        let view = self.handle.view();
        let new = Vec::from_iter(
            sizes
                .iter()
                .filter(|(name, size)| mirror::of(&view, name).is_none_or(|it| it.size < **size))
                .map(|it| it.0.clone()),
        );
        let probes = if new.is_empty() || matches!(request, Request::AsUser { .. }) {
            Probes::new()
        } else {
            self.probe(new).await
        };
        Request::WithMirrors {
            request: Box::new(request),
            sizes,
            probes,
            is_development,
        }
    }

    async fn follow_changes(&self) {
        let mut applied = self.handle.applied();
        applied.mark_changed();
        while applied.changed().await.is_ok() {
            let results = join_all(self.names().into_iter().map(|it| self.steer(it, Probes::new()))).await;
            self.handle
                .metrics()
                .record_task(Self::NAME, !results.contains(&false));
            if results.contains(&false) {
                applied.mark_changed();
            }
            sleep(MIN_INTERVAL).await;
        }
    }

    async fn find_standbys(&self) {
        loop {
            sleep(SEARCH_INTERVAL).await;
            for name in self.names() {
                if steering::needs_standby(&self.handle.view(), &name, wall_now()) {
                    self.steer(name, self.probe(Vec::new()).await).await;
                }
            }
        }
    }

    fn names(&self) -> Vec<String> {
        mirror::all(&self.handle.view()).map(|it| it.0.clone()).collect()
    }

    /// Returns false if a change is due and was not stored.
    async fn steer(&self, name: String, probes: Probes) -> bool {
        steering::steer(
            &self.handle.view(),
            &name,
            &probes,
            (self.handle.now(), wall_now()),
        )
        .is_none()
            || self
                .handle
                .propose_unattended(
                    Request::ChangeMirror {
                        name,
                        change: MirrorChange::Steer,
                        probes,
                    },
                    None,
                )
                .await
                .is_ok()
    }
}

pub(crate) fn lists(mirror: &Mirror, node: &NodeId) -> bool {
    mirror.copy_on(node).is_some() || mirror.retired.contains(node)
}

/// Returns the versions of the records that list the node.
pub(crate) fn of_node(view: &StoreView, node: &NodeId) -> BTreeMap<String, u64> {
    view.cluster_volumes()
        .filter(|it| it.mirror.as_ref().is_some_and(|it| lists(it, node)))
        .map(|it| (it.name.clone(), it.meta.version.0))
        .collect()
}

pub(crate) fn summary(view: &StoreView, name: &str, mirror: &Mirror) -> v1::MirrorSummary {
    let is_stuck = status::trouble(view, mirror).is_some();
    let is_serving = mirror.has_data() && placement::is_usable(view, name, mirror);
    v1::MirrorSummary {
        size: mirror.size,
        used_percent: mirror.primary.report.used_percent,
        standby: mirror
            .standby
            .as_ref()
            .map_or("", |it| status::host(view, &it.node))
            .to_owned(),
        status: status::describe(view, mirror),
        is_settled: is_serving && !is_stuck && status::activity(view, mirror).is_none(),
        is_serving,
        is_stuck,
        has_failed: !mirror.error.is_empty(),
    }
}
