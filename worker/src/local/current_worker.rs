//! The parts of the running worker that `Local` uses. A node outside a cluster has none.

use super::LocalService;
use crate::session::{board::Board, streams::TaskStreams};
use std::sync::Arc;

impl LocalService {
    pub(super) fn board(&self) -> Option<Arc<Board>> {
        self.worker
            .borrow()
            .as_ref()
            .map(|worker| Arc::clone(&worker.board))
    }

    /// Waits until the worker has stopped. Returns immediately if there is none.
    pub(crate) async fn worker_stopped(&self) {
        let contact = self.worker.borrow().as_ref().map(|worker| worker.contact.clone());
        if let Some(mut contact) = contact {
            while contact.changed().await.is_ok() {}
        }
    }

    pub(super) fn task_streams(&self) -> TaskStreams {
        TaskStreams {
            board: self.board().unwrap_or_default(),
            clients: self
                .worker
                .borrow()
                .as_ref()
                .map(|worker| Arc::clone(&worker.clients)),
            runtime: self.runtime.clone(),
        }
    }
}
