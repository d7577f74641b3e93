//! Keeps a copy of all uploaded compose project files, which are stored as images, on this manager's node.
//!
//! Every manager runs this loop, so the files are available whenever the cluster is. The set includes the
//! files of revisions that a rollback can return to.

use crate::{driver::DriverHandle, routing::NodeRouter};
use shoal_api::v1::ProjectFilesRetainRequest;
use shoal_core::{data::needs, model::is_project_image, store::StoreView};
use std::{collections::BTreeSet, time::Duration};
use tokio::time::{sleep, timeout};

/// The interval between scans of the store. A deploy copies its files to the managers itself, so no user
/// waits for this.
const SCAN_INTERVAL: Duration = Duration::from_secs(2);

/// Sends the set of referenced project images to the node's worker whenever it changes. Runs until it is dropped.
pub(crate) async fn retain_project_files(handle: DriverHandle, nodes: NodeRouter) {
    let mut applied = handle.applied();
    let mut sent = None;
    loop {
        sleep(SCAN_INTERVAL).await;
        applied.mark_unchanged();
        if sent.as_ref() != Some(&referenced_images(&handle.view())) {
            // Use a linearizable read: with a stale state, the worker would delete files that are still
            // needed.
            let Ok(view) = handle.read_index().await else {
                continue;
            };
            let images = referenced_images(&view);
            let request = ProjectFilesRetainRequest {
                images: images.iter().cloned().collect(),
            };
            let mut local = nodes.client(nodes.own());
            let Ok(Ok(_)) = timeout(SCAN_INTERVAL, local.project_files_retain(request)).await else {
                continue;
            };
            sent = Some(images);
        }
        if applied.changed().await.is_err() {
            return;
        }
    }
}

/// Returns the project images that the cluster needs.
fn referenced_images(view: &StoreView) -> BTreeSet<String> {
    let images = needs::of(view).shared_images().into_values();
    let names = images.flat_map(|image| image.names.into_keys());
    names
        .filter(|name| is_project_image(name))
        .map(str::to_owned)
        .collect()
}
