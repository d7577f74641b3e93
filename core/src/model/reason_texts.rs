//! The texts from which reasons are recovered if a node or the cluster's entry format stores no typed one.
//!
//! Releases before entry format 19 match these texts, so every release still writes them, and none may change. No other
//! module may decide anything by a message.

use super::{
    NodeProblem, NodeProblemKind, PublishedPort, TaskReason, TaskState, TaskStatus, UpdateStatus, Wait,
    WaitCause,
};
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

/// The prefix of a node's report that a peer is far away.
const DISTANT_PEER: &str = "the round-trip time to ";

/// The prefix of a node's report that its host has turned IPv6 off.
const NO_IPV6: &str = "the host has no IPv6";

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

/// The prefix of the subject of a deploy's change to a mirror.
pub const MIRROR_SUBJECT: &str = "mirror of volume ";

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

/// Returns the reason that the texts of a task's status imply.
pub fn task_reason(state: TaskState, message: &str, error: Option<&str>) -> Option<TaskReason> {
    let has_error = |prefix: &str| error.is_some_and(|error| error.starts_with(prefix));
    match message {
        KILLED_BY_USER => Some(TaskReason::KilledByUser),
        STOPPED_WITH_NODE => Some(TaskReason::NodeShutdown),
        _ if state == TaskState::Failed && has_error(CONTAINER_LOST) => Some(TaskReason::ContainerLost),
        _ if has_error(OUT_OF_MEMORY) => Some(TaskReason::OutOfMemory),
        _ if has_error(UNHEALTHY) => Some(TaskReason::Unhealthy),
        HEALTHY => Some(TaskReason::CheckPassing),
        UNHEALTHY => Some(TaskReason::CheckFailing),
        CHECK_PENDING => Some(TaskReason::CheckPending),
        PAUSED => Some(TaskReason::Paused),
        _ => None,
    }
}

impl TaskStatus {
    /// Returns the reason for the state, in any entry format.
    pub fn reason(&self) -> Option<TaskReason> {
        self.reason
            .or_else(|| task_reason(self.state, &self.message, self.error.as_deref()))
    }
}

impl Wait {
    /// Returns the cause of the wait, in any entry format.
    pub fn cause(&self) -> Option<WaitCause> {
        self.cause.or_else(|| match self.detail.as_str() {
            NODE_DOWN | NODE_DISK_BROKEN => Some(WaitCause::NodeLost),
            detail => detail
                .ends_with(SCALED_TO_ZERO)
                .then_some(WaitCause::ScaledToZero),
        })
    }
}

impl NodeProblem {
    /// Returns the kind of the problem, in any entry format.
    pub fn kind(&self) -> Option<NodeProblemKind> {
        let prefixes = [
            (UNPUBLISHED_PORT, NodeProblemKind::UnpublishedPort),
            (DISTANT_PEER, NodeProblemKind::DistantPeer),
            (NO_IPV6, NodeProblemKind::NoIpv6),
        ];
        let mut matching = prefixes
            .into_iter()
            .chain(MISSING_CONTROLLERS.map(|(_, kind, text)| (text, kind)))
            .filter(|(prefix, _)| self.what.starts_with(prefix));
        self.kind.or_else(|| matching.next().map(|(_, kind)| kind))
    }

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_texts_of_older_workers_yield_their_reasons() {
        use {TaskReason as Reason, TaskState as State};
        let lost = "its container is gone: the node was restarted";
        for (state, message, error, expected) in [
            (State::Failed, "failed", Some(lost), Some(Reason::ContainerLost)),
            (State::Rejected, "failed", Some(lost), None),
            (
                State::Failed,
                "failed",
                Some("out of memory: killed"),
                Some(Reason::OutOfMemory),
            ),
            (
                State::Failed,
                "unhealthy",
                Some("unhealthy: refused"),
                Some(Reason::Unhealthy),
            ),
            (State::Running, "unhealthy", None, Some(Reason::CheckFailing)),
            (State::Running, "healthy", None, Some(Reason::CheckPassing)),
            (
                State::Shutdown,
                "stopped because its node was shut down",
                None,
                Some(Reason::NodeShutdown),
            ),
            (
                State::Failed,
                "ended by a user's signal",
                None,
                Some(Reason::KilledByUser),
            ),
            (State::Failed, "failed", Some("exited with code 1"), None),
        ] {
            assert_eq!(
                task_reason(state, message, error),
                expected,
                "{message} {error:?}"
            );
        }
    }

    #[test]
    fn a_typed_kind_takes_precedence_over_the_text() {
        let mut problem = NodeProblem {
            what: "the round-trip time to the node 10.0.0.2 exceeds 100 ms".to_owned(),
            ..NodeProblem::default()
        };
        assert_eq!(problem.kind(), Some(NodeProblemKind::DistantPeer));
        problem.kind = Some(NodeProblemKind::UnpublishedPort);
        assert_eq!(problem.kind(), Some(NodeProblemKind::UnpublishedPort));
    }
}
