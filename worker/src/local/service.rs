//! The state that the handlers of the `Local` service share.

use super::{WorkerView, context::ContextKeyCache, events::NodeEvents, removal};
use shoal_agent_runtime::Runtime;
use std::sync::Arc;
use tokio::sync::watch;

/// The implementation of the `Local` service. Cheap to clone.
#[derive(Clone)]
pub struct LocalService {
    pub(super) runtime: Runtime,
    /// `None` until the node is a cluster member. Images can be loaded before that.
    pub(super) worker: watch::Receiver<Option<WorkerView>>,
    pub(super) is_member: removal::MemberCheck,
    pub(super) contexts: Arc<ContextKeyCache>,
    pub(super) events: NodeEvents,
}

impl std::fmt::Debug for LocalService {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LocalService").finish_non_exhaustive()
    }
}

impl LocalService {
    pub fn new(runtime: Runtime, worker: watch::Receiver<Option<WorkerView>>, events: NodeEvents) -> Self {
        Self {
            runtime,
            worker,
            is_member: Arc::new(|| true),
            contexts: Arc::default(),
            events,
        }
    }
}
