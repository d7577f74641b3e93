//! The runtime's log operations. Logs outlive their containers.
//! A followed log ends when its container exits or the requested `until` time is reached.

use std::time::SystemTime;

use futures::Stream;

use crate::container::id::ContainerId;
use crate::logs::{LogError, LogQuery, LogRecord, Logs};

use super::Runtime;

impl Runtime {
    /// Streams a log. With `follow`, continues until the container exits or is removed.
    pub async fn logs(
        &self,
        query: LogQuery,
    ) -> Result<impl Stream<Item = Result<LogRecord, LogError>> + Send + use<>, LogError> {
        let runtime = self.clone();
        let id = query.container.clone();
        let until = query.filter.until;
        let ended = async move {
            tokio::select! {
                // An error also ends the stream: an unknown container writes nothing more.
                _result = runtime.wait(&id) => {}
                () = sleep_until(until) => {}
            }
        };
        self.stored_logs().read(query, Box::pin(ended)).await
    }

    /// Returns the containers that have a log, including removed ones, in arbitrary order.
    pub async fn containers_with_logs(&self) -> std::io::Result<Vec<ContainerId>> {
        self.stored_logs().list().await
    }

    /// Deletes a container's log. Succeeds if there is none.
    pub async fn remove_logs(&self, id: &ContainerId) -> std::io::Result<()> {
        self.stored_logs().forget(id).await
    }

    fn stored_logs(&self) -> Logs {
        Logs::new(self.config().logs_dir.clone())
    }
}

/// Sleeps until `until`, or forever if it is `None`.
async fn sleep_until(until: Option<SystemTime>) {
    match until {
        Some(until) => {
            let remaining = until.duration_since(SystemTime::now()).unwrap_or_default();
            tokio::time::sleep(remaining).await;
        }
        None => std::future::pending().await,
    }
}
