//! Monitors the WireGuard device. It is polled, because peer changes cause no notifications. Mesh failures
//! never block other changes.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use super::status::Problem;
use super::{Engine, MeshStatus, RETRY_INTERVAL};
use crate::plan::mesh::MESH_LINK;
use crate::wireguard::Device;

/// Interval between polls of a small device. WireGuard peers rekey every two minutes.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// A poll reads all allowed IPs, so each this many extend the interval by [`POLL_INTERVAL`].
const ADDRESSES_PER_INTERVAL: usize = 500;

/// Number of consecutive polls, one second apart, after which a missing device is reported.
const MAX_MISSED_POLLS: u32 = 3;

/// The engine's state for the mesh.
#[derive(Debug, Default)]
pub(super) struct MeshMonitor {
    /// The last error from configuring the mesh.
    pub(super) failure: Option<String>,
    /// Next poll of the device.
    pub(super) poll_at: Option<Instant>,
    /// Number of consecutive polls that found no device.
    missed_polls: u32,
    /// Whether a poll has found a device that is yet to be configured.
    pub(super) is_new: bool,
    /// When the use of the key is recorded next.
    record_use_at: Option<Instant>,
}

impl Engine {
    /// Returns the index of the mesh link.
    pub(super) fn mesh_link_index(&self) -> Option<u32> {
        self.observed
            .router
            .link_by_name(MESH_LINK)
            .map(|link| link.index)
    }

    /// Records a mesh error and schedules a retry. Only encrypted networks are affected.
    pub(super) fn record_mesh_failure(&mut self, reason: String) {
        if self.mesh.failure.as_ref() != Some(&reason) {
            tracing::warn!(reason, "cannot configure the encrypted mesh; retrying");
        }
        self.mesh.failure = Some(reason);
        self.retry_at = Some(Instant::now() + RETRY_INTERVAL);
    }

    /// Polls the device if a poll is due, and schedules a repair if it has changed.
    pub(super) fn poll_mesh(&mut self, now: Instant) {
        if self.mesh.poll_at.is_some_and(|at| at > now) {
            if self.mesh.record_use_at.is_none_or(|at| at <= now) {
                self.mesh.record_use_at = Some(now + POLL_INTERVAL);
                self.record_key_use();
            }
            return;
        }
        let before = self.observed.mesh.take();
        let handshakes = self.kernel.observe_mesh(&mut self.observed);
        let peers = self.observed.mesh.iter().flat_map(|device| device.peers.values());
        self.mesh.poll_at = Some(now + poll_interval(peers.map(|peer| peer.addresses.len()).sum()));
        let wanted = self.desired.tables.others.mesh().is_some();
        if wanted && self.observed.mesh != before {
            self.pending.links.insert(crate::observed::Side::Router);
            self.observe_at = Some(now);
            self.mesh.is_new = before.is_none();
        }
        let missing = wanted && self.kernel.device.is_some() && self.observed.mesh.is_none();
        if missing {
            // The device is being created or restarted.
            self.mesh.poll_at = Some(now + RETRY_INTERVAL);
        }
        self.mesh.missed_polls = if missing { self.mesh.missed_polls + 1 } else { 0 };
        self.follow_peer_rotations(&handshakes, now);
        self.rotate_own_key(now);
        let peers = self.desired.tables.others.peers();
        let latest = peers.filter_map(|(node, key, _)| Some((node, *handshakes.get(&key)?)));
        self.status.mesh = self.kernel.device.as_ref().map(|device| MeshStatus {
            handshakes: latest.collect::<BTreeMap<_, _>>(),
            ..initial_status(device)
        });
        self.update_status();
    }

    /// Returns the problems that keep encrypted networks from reaching other nodes.
    pub(super) fn mesh_problems(&self) -> Vec<Problem> {
        let local_only = |reason: &str, remedy: &str| {
            Problem::new(&format!("encrypted networks end at this node: {reason}"), remedy)
        };
        let port = self.desired.tables.others.mesh().map_or(0, |mesh| mesh.port);
        let failure = self.mesh.failure.as_ref().map(|reason| {
            let remedy = format!("check whether another program uses UDP port {port}; retrying every second");
            local_only(reason, &remedy)
        });
        let missing = self.mesh.missed_polls > MAX_MISSED_POLLS && self.mesh.failure.is_none();
        let missing = missing.then(|| {
            local_only(
                "the kernel has no WireGuard, and the userspace device in shoal-net does not respond",
                "load the kernel module (`modprobe wireguard`), or check the log of shoal-net",
            )
        });
        let keyless = self.desired.tables.others.keyless().map(|node| {
            let description = format!(
                "containers in encrypted networks on the node {node} are not reached from here: that node has no key"
            );
            Problem::new(&description, "check the log of shoald on that node").with_peer(node)
        });
        failure.into_iter().chain(missing).chain(keyless).collect()
    }
}

fn poll_interval(addresses: usize) -> Duration {
    let factor = addresses.div_ceil(ADDRESSES_PER_INTERVAL).max(1);
    POLL_INTERVAL.saturating_mul(u32::try_from(factor).unwrap_or(u32::MAX))
}

/// Returns the device's status without any handshakes.
pub(super) fn initial_status(device: &Device) -> MeshStatus {
    MeshStatus {
        key: device.key(),
        next_key: device.next_key(),
        kind: device.kind(),
        handshakes: BTreeMap::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::{POLL_INTERVAL, poll_interval};

    #[test]
    fn polls_read_a_bounded_number_of_addresses_per_second() {
        assert_eq!(poll_interval(0), POLL_INTERVAL);
        for addresses in [50, 500, 501, 5_000, 100_000] {
            assert!(
                addresses as u64 <= 50 * poll_interval(addresses).as_secs(),
                "{addresses}"
            );
        }
    }
}
