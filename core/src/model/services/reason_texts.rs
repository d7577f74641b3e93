//! The texts that accompany typed reasons.
//!
//! The previous release matches some of them, and so do `store::format::sentences` and the migration of stored data. They
//! therefore must not change. No other module may decide anything by a message.

use crate::model::NodeProblemKind;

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
pub const UNPUBLISHED_PORT: &str = "a port is not published on this node: ";

/// The wait detail of a task that its service's update has stopped.
pub(crate) const REPLACED: &str = "replaced by the update";

/// The status message of a node whose eviction is postponed.
pub(crate) const MANAGERS_MOVED: &str =
    "silent since the managers moved: run `shoal cluster join MANAGER_ADDRESS` on this node";

/// The prefix of the error of a mail that some recipients have received.
pub const PARTLY_DELIVERED: &str = "the mail server has refused";

/// The prefix of the refusal of a machine that has the identity of a running node.
pub const CLONED: &str = "this machine is a clone";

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
pub(crate) const BLOCKED_SEPARATOR: &str = "; cannot finish: ";

/// Returns a proxy's report that a task of the service refuses connections.
pub fn describe_unreachable(service: &str, port: u16) -> String {
    format!("a task of {service} accepts no connections: check that it listens on 0.0.0.0:{port}")
}

/// Replaces [`describe_unreachable`] if the proxy's node has no path to the task's node.
pub(crate) fn describe_cut_off(service: &str) -> String {
    format!("a task of {service} is on a node that does not answer this one: see `shoal node ls`")
}
