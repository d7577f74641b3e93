//! Resolves a user's reference to a container on this node: a container ID, a task ID or name, or an ID
//! prefix.
//!
//! Used by every container operation. The candidates are the tasks' containers and any others that the
//! runtime lists.

use super::{LocalService, error_status};
use crate::session::board::PostedReport;
use crate::tasks::name::task_of;
use shoal_agent_runtime::{ContainerId, ContainerState, ContainerStatus};
use shoal_api::convert::{Details, status};
use shoal_api::v1::ErrorCode;
use shoal_core::model::{TaskState, WallTime};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tonic::Status;

/// How long a file operation waits for the removal of a container that has exited, which normally takes
/// milliseconds.
const TEARDOWN_TIMEOUT: Duration = Duration::from_secs(10);
const TEARDOWN_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Maximum number of candidates listed in the error for an ambiguous reference.
const MAX_LISTED: usize = 5;

/// A container that is or was on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) container: ContainerId,
    /// The task ID, or empty if the container belongs to no task.
    task: String,
    /// The user-visible ID of a standalone container. Empty for other containers.
    standalone_id: String,
    /// `SERVICE.SLOT` for a task's container, otherwise the container ID.
    pub(super) name: String,
    pub(super) is_running: bool,
    /// Whether this is a standalone container whose run has ended and is still being removed from the runtime.
    is_in_teardown: bool,
    /// Whether the task is running, whether it is unfinished, and when it reached its state. Among tasks with
    /// the same name, the one with the highest rank is chosen.
    rank: (bool, bool, WallTime),
}

impl Target {
    /// Returns the ID of a standalone container's writable layer, unless `container` is already that ID.
    /// Callers fall back to it if the container exits during an operation.
    pub(super) fn layer_id(&self) -> Option<ContainerId> {
        self.standalone_id
            .parse()
            .ok()
            .filter(|files| *files != self.container)
    }

    /// Returns the name shown in container lists.
    pub(super) fn full_name(&self) -> String {
        match self.task.as_str() {
            "" => self.name.clone(),
            _ if !self.standalone_id.is_empty() => self.name.clone(),
            task => format!("{}.{task}", self.name),
        }
    }
}

impl LocalService {
    pub(super) async fn resolve_target(&self, reference: &str) -> Result<Target, Status> {
        choose(self.targets().await?, reference)
    }

    /// Resolves a reference for access to files. After a run, these move from the runtime's container to the
    /// writable layer, so this waits until that container is gone.
    pub(super) async fn resolve_settled(&self, reference: &str) -> Result<Target, Status> {
        let deadline = Instant::now() + TEARDOWN_TIMEOUT;
        loop {
            let target = self.resolve_target(reference).await?;
            if !target.is_in_teardown || Instant::now() >= deadline {
                return Ok(target);
            }
            tokio::time::sleep(TEARDOWN_POLL_INTERVAL).await;
        }
    }

    pub(super) async fn targets(&self) -> Result<Vec<Target>, Status> {
        let listed = self.runtime.list().await;
        let listed = listed.map_err(|error| error_status(ErrorCode::Internal, &error))?;
        let mut statuses: BTreeMap<ContainerId, ContainerStatus> = listed
            .into_iter()
            .map(|status| (status.id.clone(), status))
            .collect();
        let posted = self.board().map(|board| board.all()).unwrap_or_default();
        let mut targets: Vec<Target> = posted
            .iter()
            .map(|posted| task_target(posted, statuses.remove(&posted.container).as_ref()))
            .collect();
        // A standalone container has one task per run, so keep only the latest.
        targets.sort_by(|a, b| (&a.standalone_id, &b.rank).cmp(&(&b.standalone_id, &a.rank)));
        targets.dedup_by(|later, first| {
            !later.standalone_id.is_empty() && later.standalone_id == first.standalone_id
        });
        targets.extend(statuses.values().map(orphan_target));
        Ok(targets)
    }
}

fn is_running(status: &ContainerStatus) -> bool {
    status.state == ContainerState::Running
}

fn task_target(posted: &PostedReport, status: Option<&ContainerStatus>) -> Target {
    let state = posted.report.state;
    let layer = posted.task.layer();
    // An exited container no longer exists in the runtime, so use the ID of its writable layer if that is kept.
    let files = if status.is_none() { layer.clone() } else { None };
    let has_ended =
        |status: &ContainerStatus| state.is_terminal() || matches!(status.state, ContainerState::Exited(_));
    Target {
        is_in_teardown: layer.is_some() && status.is_some_and(has_ended),
        container: files.unwrap_or_else(|| posted.container.clone()),
        standalone_id: posted
            .task
            .standalone_id()
            .map(|id| id.to_string())
            .unwrap_or_default(),
        task: posted.task.id.to_string(),
        name: posted.task.name(),
        is_running: status.is_some_and(is_running),
        rank: (state == TaskState::Running, !state.is_terminal(), posted.wall),
    }
}

fn orphan_target(status: &ContainerStatus) -> Target {
    let task = task_of(&status.id).map(|(task, _)| task.to_string());
    Target {
        container: status.id.clone(),
        task: task.unwrap_or_default(),
        standalone_id: String::new(),
        name: status.id.to_string(),
        is_running: is_running(status),
        is_in_teardown: false,
        rank: (false, false, WallTime(0)),
    }
}

/// Selects a target by full ID, then by name, then by ID prefix.
fn choose(mut targets: Vec<Target>, reference: &str) -> Result<Target, Status> {
    let is_exact = |target: &Target| {
        [target.container.as_str(), &target.task, &target.standalone_id].contains(&reference)
            || target.full_name() == reference
    };
    if reference.is_empty() {
        let details = Details::new(
            ErrorCode::Invalid,
            "expected a container's name or id, found none",
        );
        return Err(status(details.with_field("container")));
    }
    if let Some(at) = targets.iter().position(is_exact) {
        return Ok(targets.swap_remove(at));
    }
    let named = targets.iter().filter(|target| target.name == reference);
    if let Some(target) = named.max_by_key(|target| target.rank) {
        return Ok(target.clone());
    }
    targets.retain(|target| {
        let ids = [target.container.as_str(), &target.task, &target.standalone_id];
        ids.iter().any(|id| id.starts_with(reference))
    });
    if let [only] = targets.as_slice() {
        return Ok(only.clone());
    }
    let details = if targets.is_empty() {
        Details::new(
            ErrorCode::NotFound,
            format!("there is no container {reference:?} on this node"),
        )
        .with_hint(
            "`shoal ps -a` lists a node's containers; a container that was only created must be started \
             first; use --node for another node",
        )
    } else {
        let names = targets.iter().take(MAX_LISTED).map(Target::full_name);
        let names = names.collect::<Vec<_>>().join(", ");
        let message = format!("{reference:?} matches more than one container: {names}");
        Details::new(ErrorCode::Invalid, message).with_hint("use the full id")
    };
    Err(status(details))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn target(id: &str, task: &str, name: &str, age: i64) -> Target {
        Target {
            container: id.repeat(32).parse().unwrap(),
            standalone_id: String::new(),
            task: task.to_owned(),
            name: name.to_owned(),
            is_running: true,
            is_in_teardown: false,
            rank: (age == 0, age == 0, WallTime(-age)),
        }
    }

    #[test]
    fn resolves_ids_and_names_preferring_running_task() {
        let targets = vec![
            target("a0", "abc1", "web.1", 2),
            target("a1", "abd2", "web.1", 0),
            target("b0", "xyz3", "web.2", 0),
        ];
        let whole = "a0".repeat(32);
        for (reference, expect) in [
            (whole.as_str(), "web.1.abc1"),
            ("a1a1", "web.1.abd2"),
            ("abc1", "web.1.abc1"),
            ("abc", "web.1.abc1"),
            ("web.1", "web.1.abd2"),
            ("web.1.abc1", "web.1.abc1"),
            ("web.2", "web.2.xyz3"),
            ("b", "web.2.xyz3"),
            (
                "ab",
                "\"ab\" matches more than one container: web.1.abc1, web.1.abd2",
            ),
            ("web", "there is no container \"web\" on this node"),
            ("", "container: expected a container's name or id, found none"),
        ] {
            let outcome = match choose(targets.clone(), reference) {
                Ok(target) => target.full_name(),
                Err(status) => status.message().to_owned(),
            };
            assert_eq!(outcome, expect, "{reference}");
        }
    }
}
