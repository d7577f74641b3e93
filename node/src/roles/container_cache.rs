//! An on-disk copy of this node's standalone containers and bridge networks, as the managers store them.
//!
//! It lets the node keep them when it leaves a cluster that has removed it or has no reachable manager. The
//! copy lags behind the store, so it is checked against the node's files before it is used.

use super::Roles;
use super::transfer::{ExportError, fetch_export};
use crate::files::write_file;
use shoal_api::call::Managers;
use shoal_api::v1;
use shoal_core::error_chain;
use shoal_core::store::transfer::NodeContainers;
use shoal_worker::local::events::NodeEvents;
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

/// The file's name in the node's identity directory, which is deleted when the node leaves.
const FILE_NAME: &str = "containers";
/// Minimum interval between exports, so that a burst of changes costs few calls and disk writes.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum interval between exports while the node has containers. It covers changes that cause no event, and
/// failed attempts.
const MAX_INTERVAL: Duration = Duration::from_secs(60);

impl Roles {
    /// Returns a future that keeps the copy up to date until `stop` is cancelled.
    pub(super) fn cache_containers(
        &self,
        managers: Managers,
        stop: CancellationToken,
    ) -> impl Future<Output = ()> + Send + use<> {
        keep_current(self.cache_path(), managers, self.events.clone(), stop)
    }

    /// Returns the cached containers, or `None` if there is no copy or it lacks a container that has files.
    pub(super) async fn cached_containers(&self) -> Option<NodeContainers> {
        let bytes = std::fs::read(self.cache_path()).ok()?;
        let cached = NodeContainers::try_from(v1::NodeContainers::from_bytes(&bytes).ok()?).ok()?;
        let layers = self.runtime.persistent_layers().await.ok()?;
        let worker = self.worker.borrow();
        let local = layers.iter().map(|layer| {
            let is_running = worker.as_ref().is_some_and(|worker| worker.is_running(layer));
            (layer.to_string(), is_running)
        });
        cached.reconcile(&local.collect())
    }

    fn cache_path(&self) -> PathBuf {
        self.config.state("node").join(FILE_NAME)
    }
}

async fn keep_current(path: PathBuf, managers: Managers, events: NodeEvents, stop: CancellationToken) {
    let mut changes = events.watch_stored_changes();
    let mut reports = events.watch_stored_reports();
    // The first session may have opened before the subscription.
    changes.mark_changed();
    let mut written = std::fs::read(&path).unwrap_or_default();
    let mut has_failed = false;
    loop {
        let export = async {
            tokio::select! {
                _ = changes.changed() => {}
                _ = reports.changed(), if !written.is_empty() => {}
                () = sleep(MAX_INTERVAL), if !written.is_empty() || has_failed => {}
            }
            changes.mark_unchanged();
            reports.mark_unchanged();
            fetch_export(&managers).await
        };
        let Some(exported) = stop.run_until_cancelled(export).await else {
            return;
        };
        has_failed = exported.is_err();
        let bytes = match exported {
            Ok(exported) => exported.to_bytes(),
            // An older copy would drop whatever the managers refuse to export.
            Err(ExportError::Rejected(_)) => Vec::new(),
            Err(ExportError::Unavailable(_)) => written.clone(),
        };
        if bytes != written {
            let path = path.clone();
            let content = bytes.clone();
            match tokio::task::spawn_blocking(move || write_file(&path, &content)).await {
                Ok(Ok(())) => written = bytes,
                Ok(Err(error)) => {
                    has_failed = true;
                    tracing::warn!(error = %error_chain(&error), "cannot store the list of standalone containers");
                }
                Err(error) => tracing::error!(%error, "storing the list of standalone containers panicked"),
            }
        }
        if stop.run_until_cancelled(sleep(MIN_INTERVAL)).await.is_none() {
            return;
        }
    }
}
