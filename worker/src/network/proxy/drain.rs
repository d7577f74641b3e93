//! Delays a task's stop signal until the proxies have finished their requests to it.
//!
//! Proxies close their connections to a draining task as they fall idle, so the task's own sockets show when that
//! is done, and no message is needed.

use crate::network::NetworkHub;
use shoal_overlay_net::{namespace::Namespace, open_connections};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The longest delay, unless the task has a longer stop grace period.
const MAX_DRAIN: Duration = Duration::from_secs(10);

/// The kernel reports no event when a connection closes.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The interval of searches for the proxies of nodes that are down. Each reads all tracked connections.
const SEARCH_INTERVAL: Duration = Duration::from_secs(1);

/// A node confirms that a task is leaving shortly before its proxy knows.
const PROXY_LAG: Duration = Duration::from_millis(200);

pub(crate) async fn wait_for_requests(
    network: &NetworkHub,
    namespace: &Path,
    ports: &BTreeSet<u16>,
    grace: Option<Duration>,
) {
    let start = Instant::now();
    let limit = grace.unwrap_or_default().max(MAX_DRAIN);
    let mut lost = BTreeSet::new();
    let mut next_search = start;
    sleep(PROXY_LAG).await;
    while start.elapsed() < limit {
        // Reopen the namespace each time, because that fails once the container has exited.
        let path = namespace.to_owned();
        let list = move || Namespace::open(&path).ok()?.enter(open_connections).ok()?.ok();
        let connections = tokio::task::spawn_blocking(list)
            .await
            .ok()
            .flatten()
            .unwrap_or_default();
        let mut proxies = connections
            .into_iter()
            .filter(|(port, peer)| ports.contains(port) && network.is_host_address(*peer));
        let Some((_, first)) = proxies.next() else { return };
        if Instant::now() >= next_search {
            (lost, next_search) = (network.lost_clients().await, Instant::now() + SEARCH_INTERVAL);
        }
        if lost.contains(&first) && proxies.all(|(_, peer)| lost.contains(&peer)) {
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}
