//! The events of one command in a container: a user's exec or a health check.

use super::NodeEvents;
use shoal_agent_runtime::ContainerId;

/// Shell exit code of a process killed by `SIGKILL`.
const KILLED: i32 = 128 + 9;

/// A started command. Dropping it records `exec_die`; without an exit code, the command counts as killed.
#[derive(Debug)]
pub(crate) struct ExecEvents {
    events: NodeEvents,
    container: ContainerId,
    id: String,
    exit_code: i32,
}

impl NodeEvents {
    /// Records `exec_start`. A command without an `id` was not created through Docker's API, so it gets an ID
    /// and its `exec_create` here.
    pub(crate) fn exec_starting(&self, container: &ContainerId, id: &str, command: &[String]) -> ExecEvents {
        let is_created = !id.is_empty();
        let id = if is_created {
            id.to_owned()
        } else {
            hex::encode(rand::random::<[u8; 32]>())
        };
        let line = shoal_core::report::events::exec_command_line(command);
        if !is_created {
            self.container(container, &format!("exec_create: {line}"), &[("execID", &id)]);
        }
        self.container(container, &format!("exec_start: {line}"), &[("execID", &id)]);
        ExecEvents {
            events: self.clone(),
            container: container.clone(),
            id,
            exit_code: KILLED,
        }
    }
}

impl ExecEvents {
    /// Records `exec_die`. Without an exit code, the command was killed or lost.
    pub(crate) fn exited(mut self, exit_code: Option<i32>) {
        self.exit_code = exit_code.unwrap_or(KILLED);
    }
}

impl Drop for ExecEvents {
    fn drop(&mut self) {
        let code = self.exit_code.to_string();
        let details = [("execID", self.id.as_str()), ("exitCode", &code)];
        self.events.container(&self.container, "exec_die", &details);
    }
}
