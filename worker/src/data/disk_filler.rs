//! Finds the service that fills a full disk, so that the problem names it and the leader does not move it to the next disk.

use crate::session::board::Board;
use crate::tasks::translate;
use shoal_agent_runtime::{MountKind, Runtime};
use shoal_core::model::{NodeCondition, NodeDescription, ServiceId};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::timeout;

/// A service is named if it has at least this fraction of the used space.
const MIN_FRACTION: u64 = 4;

/// The pause between two measurements, each of which walks all files of the tasks.
const INTERVAL: Duration = Duration::from_secs(60);

/// Keeps `filling_service` in `description` up to date, until it is dropped.
pub(crate) async fn monitor(
    runtime: Runtime,
    board: Arc<Board>,
    description: watch::Sender<NodeDescription>,
) {
    let is_full = |own: &NodeDescription| own.conditions.contains(&NodeCondition::DiskFull);
    let report = |found: Option<ServiceId>| {
        description.send_if_modified(|own| {
            std::mem::replace(&mut own.filling_service, found) != own.filling_service
        });
    };
    let mut changes = description.subscribe();
    while changes.wait_for(is_full).await.is_ok() {
        report(largest_user(&runtime, &board).await);
        let freed = async { changes.wait_for(|own| !is_full(own)).await.is_ok() };
        if timeout(INTERVAL, freed).await.is_ok() {
            report(None);
        }
    }
}

/// Measures the writable layers, logs and volumes of each service's tasks.
async fn largest_user(runtime: &Runtime, board: &Board) -> Option<ServiceId> {
    let mut usage = BTreeMap::<ServiceId, u64>::new();
    let mut volumes = BTreeSet::new();
    for posted in board.all() {
        let layer = posted.task.layer().unwrap_or_else(|| posted.container.clone());
        let mut bytes = runtime.disk_usage(&posted.container, Some(&layer)).await;
        for mount in translate::all_mounts(&posted.container, &posted.task, &BTreeSet::new()) {
            if mount.kind == MountKind::Volume && volumes.insert(mount.source.clone()) {
                bytes += runtime
                    .volumes()
                    .disk_usage(&mount.source)
                    .await
                    .unwrap_or_default();
            }
        }
        *usage.entry(posted.task.service.clone()).or_default() += bytes;
    }
    let (service, bytes) = usage.into_iter().max_by_key(|(_, bytes)| *bytes)?;
    (bytes >= runtime.disk_space().ok()?.used / MIN_FRACTION).then_some(service)
}
