//! The texts from which reasons are recovered if a node or the cluster's entry format stores no typed one.
//!
//! Releases before entry format 19 match these texts, so every release still writes them, and none may change. No other
//! module may decide anything by a message.

use super::{NodeProblem, NodeProblemKind, PublishedPort, UpdateStatus};
use std::net::SocketAddr;

/// The prefix of the error of a task that failed its health check, and the message of such a standalone container.
pub const UNHEALTHY: &str = "unhealthy";

/// The message of a running standalone container that passes its health check.
pub const HEALTHY: &str = "healthy";

/// The message of a running task whose health check has no result yet.
pub const CHECK_PENDING: &str = "health: starting";

/// The message of a paused task.
pub const PAUSED: &str = "paused";

/// The prefix of the error of a task that was killed for running out of memory.
pub const OUT_OF_MEMORY: &str = "out of memory";

/// The prefix of the error of a task whose container did not survive a reboot or `shoald down`.
pub const CONTAINER_LOST: &str = "its container is gone";

/// The message of a task that exited within its grace period while its node shut down.
pub const STOPPED_WITH_NODE: &str = "stopped because its node was shut down";

/// The message of a standalone container's task that exited after a user sent it a terminating signal.
pub const KILLED_BY_USER: &str = "ended by a user's signal";

/// The wait detail of a task that cannot be stopped because its node is down.
pub const NODE_DOWN: &str = "its node is down";

/// The wait detail of a task whose node cannot confirm the stop because of its disk.
pub const NODE_DISK_BROKEN: &str = "its node cannot write to its disk";

/// The end of the wait detail of a task that shares the namespaces of a service without replicas.
pub(crate) const SCALED_TO_ZERO: &str = "; that service is scaled to zero";

/// The prefix of a node's problem with a published port.
pub(super) const UNPUBLISHED_PORT: &str = "a port is not published on this node: ";

/// The part of a node's report about a blocked path that admits that the peer may be dead.
pub(crate) const PEER_MAY_BE_DEAD: &str = "unless it has just failed";

/// The cgroup controllers that limits need, each with the kind and the text of a node's report that it is missing.
pub const MISSING_CONTROLLERS: [(&str, NodeProblemKind, &str); 3] = [
    (
        "memory",
        NodeProblemKind::NoMemoryLimits,
        "the host has no memory cgroup controller: memory limits are not enforced",
    ),
    (
        "cpu",
        NodeProblemKind::NoCpuLimits,
        "the host has no cpu cgroup controller: cpu limits are not enforced",
    ),
    (
        "pids",
        NodeProblemKind::NoProcessLimits,
        "the host has no pids cgroup controller: limits on processes are not enforced",
    ),
];

/// Separates the message of an update from the reason why it cannot finish.
const BLOCKED_SEPARATOR: &str = "; cannot finish: ";

/// Returns a proxy's report that a task of the service refuses connections.
pub fn describe_unreachable(service: &str, port: u16) -> String {
    format!("a task of {service} accepts no connections: check that it listens on 0.0.0.0:{port}")
}

/// Replaces [`describe_unreachable`] if the proxy's node has no path to the task's node.
pub(crate) fn describe_cut_off(service: &str) -> String {
    format!("a task of {service} is on a node that does not answer this one: see `shoal node ls`")
}

/// Returns the service that a report of [`describe_unreachable`] or [`describe_cut_off`] names.
pub(crate) fn unreachable_service(report: &str) -> Option<&str> {
    report.strip_prefix("a task of ")?.split(' ').next()
}

impl NodeProblem {
    /// Returns why the node cannot bind `port`, if that is the problem.
    pub fn about_port(&self, port: &PublishedPort) -> Option<&str> {
        let number = port.published;
        let address = port.host_ip.map_or_else(
            || number.to_string(),
            |ip| SocketAddr::new(ip, number).to_string(),
        );
        let reason = self.what.strip_prefix(UNPUBLISHED_PORT)?;
        reason
            .starts_with(&format!("{address}/{}", port.protocol.name()))
            .then_some(reason)
    }
}

impl UpdateStatus {
    /// Returns why the update cannot finish without user action, if it is blocked.
    pub fn blocked(&self) -> Option<&str> {
        self.message
            .split_once(BLOCKED_SEPARATOR)
            .map(|(_, reason)| reason)
    }

    /// Records in the message why the update cannot finish, or removes that part.
    pub fn set_blocked(&mut self, reason: Option<&str>) {
        if let Some(at) = self.message.find(BLOCKED_SEPARATOR) {
            self.message.truncate(at);
        }
        if let Some(reason) = reason {
            self.message.extend([BLOCKED_SEPARATOR, reason]);
        }
    }
}
