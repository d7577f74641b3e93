//! Runs a task's lifecycle hooks in order, stopping at the first failure.
//!
//! Called by task runners. A hook's output is shown only on failure, when its beginning is included in the
//! task's error.

use crate::tasks::assignment::AssignedTask;
use crate::tasks::runtime::TaskRuntime;
use crate::tasks::task::{Failure, HookKind, Input};
use shoal_agent_runtime::ContainerId;
use shoal_core::model::Hook;
use std::time::Duration;

/// Maximum number of characters of a failed hook's command and output in the error.
const MAX_COMMAND_CHARS: usize = 80;
const MAX_OUTPUT_CHARS: usize = 512;

/// Exit code after SIGKILL, which all processes in a container receive when its main process exits.
const SIGKILL_EXIT_CODE: i32 = 137;
/// How long to wait for the container's exit after a hook was killed. The kernel only has to reap the
/// processes.
const CONTAINER_EXIT_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of one hook.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HookResult {
    /// `None` if the hook could not be started or its exit status is unknown. The output then explains why.
    pub exit_code: Option<i32>,
    /// The beginning of the hook's output.
    pub output: String,
}

/// Runs the task's hooks of this kind.
pub(crate) async fn run<R: TaskRuntime>(
    runtime: &R,
    task: &AssignedTask,
    id: &ContainerId,
    kind: HookKind,
) -> Input {
    if kind == HookKind::PreStop {
        // Unpause the container, because a hook cannot start in a paused one. It is about to stop anyway.
        runtime.resume(id).await;
    }
    for (n, hook) in task.hooks(kind).iter().enumerate() {
        let end = runtime.hook(id, hook).await;
        if end.exit_code == Some(0) {
            continue;
        }
        // A hook that died with its container did not fail. The container's exit is reported instead.
        let may_have_exited = end.exit_code.is_none_or(|code| code == SIGKILL_EXIT_CODE);
        if may_have_exited
            && tokio::time::timeout(CONTAINER_EXIT_TIMEOUT, runtime.wait(id))
                .await
                .is_ok()
        {
            return Input::Tick;
        }
        let failure = Failure::new(describe_failure(kind.name(), (n, hook), &end));
        tracing::info!(task = %task.id, reason = failure.message, "a lifecycle hook failed");
        return Input::HooksFinished(Err(failure));
    }
    Input::HooksFinished(Ok(()))
}

impl AssignedTask {
    /// Returns the task's hooks of one kind, in order.
    pub(crate) fn hooks(&self, kind: HookKind) -> &[Hook] {
        let container = &self.spec.container;
        match kind {
            HookKind::PostStart => &container.post_start,
            HookKind::PreStop => &container.pre_stop,
        }
    }
}

/// Describes a failed hook. `kind` is its key in a compose file.
pub(crate) fn describe_failure(kind: &str, (n, hook): (usize, &Hook), end: &HookResult) -> String {
    let command = truncate(&hook.command.join(" "), MAX_COMMAND_CHARS);
    let output = truncate(end.output.trim(), MAX_OUTPUT_CHARS);
    let outcome = match end.exit_code {
        Some(code) => format!("exited with code {code}"),
        None => "was not run".to_owned(),
    };
    let text = format!("{kind}[{n}] ({command}) {outcome}");
    if output.is_empty() {
        text
    } else {
        format!("{text}: {output}")
    }
}

fn truncate(text: &str, max_chars: usize) -> String {
    match text.char_indices().nth(max_chars) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn describes_failed_hook_with_index_and_output() {
        let hook = Hook {
            command: vec!["sh".to_owned(), "-c".to_owned(), "x".repeat(100)],
            ..Hook::default()
        };
        let end = |exit_code, output: &str| HookResult {
            exit_code,
            output: output.to_owned(),
        };
        let command = format!("sh -c {}…", "x".repeat(74));
        assert_eq!(
            describe_failure("post_start", (1, &hook), &end(Some(3), "no\n")),
            format!("post_start[1] ({command}) exited with code 3: no")
        );
        assert_eq!(
            describe_failure("pre_stop", (0, &hook), &end(None, "")),
            format!("pre_stop[0] ({command}) was not run")
        );
    }
}
