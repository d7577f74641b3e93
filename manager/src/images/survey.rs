//! Sends one query to many nodes, and decides how long to wait for each.
//!
//! A node that has not responded may have the only copy of an image. It therefore gets more time until another node
//! has given a conclusive response.

use futures::{StreamExt as _, stream};
use shoal_core::model::NodeId;
use std::{
    collections::BTreeSet,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::time::{Instant, sleep, sleep_until};

/// Maximum number of concurrent queries. Each requires the node to open a connection.
const QUERY_CONCURRENCY: usize = 16;

/// The minimum wait for one node. An idle node responds from memory.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout for a manager node that has never responded to this leader, such as the previous leader
/// after a power loss. Its node is not marked down for several more seconds, and until then every write that
/// references an image would wait for it.
const ABSENT_MANAGER_TIMEOUT: Duration = Duration::from_millis(250);

/// The timeout for all nodes together. It is half of a worker's timeout for a search.
const TOTAL_TIMEOUT: Duration = Duration::from_secs(10);

/// Interval between checks whether a slow node's response is still needed.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A query for nodes.
pub(super) trait Query: Sync {
    type Match: Send;

    /// Queries one node. Returns `None` if it has no match or the call fails.
    fn send(&self, node: &NodeId) -> impl Future<Output = Option<Self::Match>> + Send;

    /// Returns whether this match makes the responses of slow nodes unnecessary.
    fn is_conclusive(&self, found: &Self::Match) -> bool;

    fn is_ready(&self, node: &NodeId) -> bool;

    /// Returns whether the node is a manager that has never responded to this leader.
    fn is_absent(&self, node: &NodeId) -> bool;
}

/// Runs queries, and remembers the nodes that hang.
#[derive(Debug)]
pub(super) struct NodeSurvey {
    node_timeout: Duration,
    total_timeout: Duration,
    /// Nodes that have not responded since they exceeded the total timeout. They get only the minimum wait, so that a
    /// stack with many images does not wait that long for each.
    hanging: Mutex<BTreeSet<NodeId>>,
}

impl Default for NodeSurvey {
    fn default() -> Self {
        Self {
            node_timeout: NODE_TIMEOUT,
            total_timeout: TOTAL_TIMEOUT,
            hanging: Mutex::default(),
        }
    }
}

impl NodeSurvey {
    /// Queries the nodes in order until `limit` of them have a match.
    pub(super) async fn run<Q: Query>(
        &self,
        query: &Q,
        nodes: Vec<NodeId>,
        limit: usize,
    ) -> Vec<(NodeId, Q::Match)> {
        self.hanging().retain(|node| query.is_ready(node));
        let deadline = Instant::now() + self.total_timeout;
        let is_concluded = &AtomicBool::new(false);
        stream::iter(nodes)
            .take_until(sleep_until(deadline))
            .map(|node| async move {
                let found = tokio::select! {
                    found = query.send(&node) => found,
                    () = self.give_up(query, &node, is_concluded) => return None,
                    () = sleep_until(deadline) => {
                        tracing::warn!(%node, "a ready node does not respond to a search for an image");
                        self.hanging().insert(node);
                        return None;
                    }
                };
                self.hanging().remove(&node);
                let found = found?;
                is_concluded.fetch_or(query.is_conclusive(&found), Ordering::Relaxed);
                Some((node, found))
            })
            .buffer_unordered(QUERY_CONCURRENCY)
            .filter_map(std::future::ready)
            .take(limit)
            .collect()
            .await
    }

    /// Returns once the node's response is no longer worth waiting for.
    async fn give_up(&self, query: &impl Query, node: &NodeId, is_concluded: &AtomicBool) {
        if query.is_absent(node) {
            return sleep(ABSENT_MANAGER_TIMEOUT).await;
        }
        sleep(self.node_timeout).await;
        while !is_concluded.load(Ordering::Relaxed) && query.is_ready(node) && !self.hanging().contains(node)
        {
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Locks the hanging nodes. Ignoring poisoning is safe: the entries are independent.
    fn hanging(&self) -> MutexGuard<'_, BTreeSet<NodeId>> {
        self.hanging.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_core::model::IdGen;
    use std::collections::BTreeMap;
    use tokio::time::timeout;

    /// Exceeded only by a survey that waits for a node without reason.
    const TEST_TIMEOUT: Duration = Duration::from_secs(60);

    #[derive(Clone, Copy, PartialEq)]
    enum FakeNode {
        Empty,
        Pulled,
        Loaded,
        /// Has a conclusive match, and responds after the minimum wait.
        Slow,
        Hanging,
        Down,
        Absent,
    }
    use FakeNode::{Absent, Down, Empty, Hanging, Loaded, Pulled, Slow};

    impl Query for BTreeMap<NodeId, FakeNode> {
        type Match = FakeNode;

        async fn send(&self, node: &NodeId) -> Option<FakeNode> {
            match self[node] {
                Empty => return None,
                Pulled | Loaded => {}
                Slow => sleep(CHECK_INTERVAL).await,
                Hanging | Down | Absent => std::future::pending().await,
            }
            Some(self[node])
        }

        fn is_conclusive(&self, found: &FakeNode) -> bool {
            *found != Pulled
        }

        fn is_ready(&self, node: &NodeId) -> bool {
            self[node] != Down
        }

        fn is_absent(&self, node: &NodeId) -> bool {
            self[node] == Absent
        }
    }

    fn patient_survey() -> NodeSurvey {
        NodeSurvey {
            node_timeout: Duration::ZERO,
            total_timeout: 2 * TEST_TIMEOUT,
            ..NodeSurvey::default()
        }
    }

    async fn count_matches(survey: &NodeSurvey, nodes: &[FakeNode]) -> usize {
        let ids = (0..).map(|number| NodeId::mint(&mut IdGen::from_number(number)));
        let query: BTreeMap<_, _> = ids.zip(nodes.iter().copied()).collect();
        let found = survey.run(&query, query.keys().cloned().collect(), usize::MAX);
        timeout(TEST_TIMEOUT, found).await.unwrap().len()
    }

    #[tokio::test]
    async fn waits_for_a_slow_node_only_without_a_conclusive_match() {
        let survey = patient_survey();
        assert_eq!(count_matches(&survey, &[Empty, Slow]).await, 1);
        assert_eq!(count_matches(&survey, &[Pulled, Slow]).await, 2);
        assert_eq!(count_matches(&survey, &[Loaded, Hanging]).await, 1);
    }

    #[tokio::test]
    async fn does_not_wait_for_a_node_that_is_down_or_absent() {
        assert_eq!(count_matches(&patient_survey(), &[Down, Absent]).await, 0);
    }

    #[tokio::test]
    async fn a_hanging_node_gets_the_minimum_wait_until_it_responds() {
        let mut survey = NodeSurvey {
            total_timeout: CHECK_INTERVAL,
            ..patient_survey()
        };
        assert_eq!(count_matches(&survey, &[Hanging]).await, 0);
        survey.total_timeout = patient_survey().total_timeout;
        assert_eq!(count_matches(&survey, &[Hanging]).await, 0);
        assert_eq!(count_matches(&survey, &[Empty]).await, 0);
        assert_eq!(count_matches(&survey, &[Slow]).await, 1);
    }
}
