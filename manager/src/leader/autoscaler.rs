//! Samples the nodes' load and proposes the autoscaler's decisions while this manager is the leader.
//!
//! Nodes measure only when they are asked, so a cluster without autoscaling does no work for it.

use crate::{driver::DriverHandle, leader::LeaderTask, routing::NodeRouter};
use futures::future::join_all;
use shoal_api::v1;
use shoal_core::{
    model::{NodeId, ServiceId},
    plan::autoscaler::{Autoscaler, LoadQuery, LoadSample, SAMPLE_INTERVAL, load_queries},
    request::Request,
};
use std::{
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::time::{MissedTickBehavior, interval, timeout};

/// A node that takes longer has no sample in this round.
const SAMPLE_TIMEOUT: Duration = Duration::from_secs(3);

/// Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct AutoscaleRunner {
    handle: DriverHandle,
    nodes: NodeRouter,
    autoscaler: Arc<Mutex<Autoscaler>>,
}

impl LeaderTask for AutoscaleRunner {
    const NAME: &'static str = "autoscaler";

    async fn lead(&self, _term: u64) {
        let mut ticks = interval(SAMPLE_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let queries = load_queries(&self.handle.view());
            let samples = join_all(queries.into_iter().map(|(node, query)| self.sample(node, query))).await;
            let changes = self.lock().evaluate(
                &self.handle.view(),
                samples.into_iter().flatten().collect(),
                self.handle.now(),
            );
            self.handle
                .held_by_quotas
                .send_replace(self.lock().held_by_quotas());
            let mut has_succeeded = true;
            for change in changes {
                if let Err(error) = self
                    .handle
                    .propose_unattended(Request::ChangeAutomation(change.clone()), None)
                    .await
                {
                    self.lock().record_failure(&change, &error.to_string());
                    has_succeeded = false;
                }
            }
            self.handle.metrics().record_task(Self::NAME, has_succeeded);
        }
    }

    fn reset(&self) {
        *self.lock() = Autoscaler::default();
        self.handle.held_by_quotas.send_replace([].into());
    }
}

impl AutoscaleRunner {
    pub(crate) fn new(handle: DriverHandle, nodes: NodeRouter) -> Self {
        Self {
            handle,
            nodes,
            autoscaler: Arc::default(),
        }
    }

    pub(crate) fn explain(&self, service: &ServiceId) -> Option<String> {
        self.lock().explain(service).map(str::to_owned)
    }

    async fn sample(&self, node: NodeId, query: LoadQuery) -> Option<(NodeId, LoadSample)> {
        let response = timeout(
            SAMPLE_TIMEOUT,
            self.nodes.client(&node).sample_load(v1::LoadQuery::from(query)),
        )
        .await;
        let response = response.inspect_err(|_| self.nodes.disconnect(&node)).ok()?;
        Some((node, response.ok()?.into_inner().try_into().ok()?))
    }

    fn lock(&self) -> MutexGuard<'_, Autoscaler> {
        // Ignoring poisoning is safe: lost history only postpones scaling down.
        self.autoscaler.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
