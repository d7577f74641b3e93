//! Renders a node's containers as rows of `ps`.
//!
//! Timestamps come from the node's clock, and `now` from the client's.

use super::{ellipsis, short_id};
use crate::{
    output::{Column, Listing},
    spec::format_ports,
    units::{ago, docker_time, human_duration, since},
};
use shoal_api::v1::{Container, ContainerPhase, OwnContainer, StringList, TaskState, slot::Slot};
use shoal_core::model::{WallTime, task::shown_exit_code};

const COLUMNS: &[Column] = &[
    Column::new("ID", "CONTAINER ID"),
    Column::new("Image", "IMAGE"),
    Column::new("Command", "COMMAND"),
    Column::new("RunningFor", "CREATED"),
    Column::new("Status", "STATUS"),
    Column::new("Ports", "PORTS"),
    Column::new("Names", "NAMES"),
    Column::hidden("State", "STATE"),
    Column::hidden("CreatedAt", "CREATED AT"),
    Column::hidden("Task", "TASK"),
    Column::hidden("Service", "SERVICE"),
    Column::hidden("Pid", "PID"),
    Column::hidden("ExitCode", "EXIT CODE"),
];

/// Maximum width of a command in a table, as in Docker.
const COMMAND_WIDTH: usize = 20;

pub(crate) fn listing(containers: &[Container], no_trunc: bool, now: WallTime) -> Listing {
    let mut containers: Vec<_> = containers.iter().collect();
    containers.sort_by(|a, b| age_key(b).cmp(&age_key(a)).then_with(|| a.id.cmp(&b.id)));
    let mut listing = Listing::new(COLUMNS);
    for container in containers {
        let created = created_at(container);
        listing.push(vec![
            short_id(id(container), no_trunc).into(),
            container.image.as_str().into(),
            command(container, no_trunc).into(),
            running_for(container, now).into(),
            status(container, now).into(),
            ports(container).into(),
            name(container).into(),
            state(container).into(),
            created.map_or_else(String::new, docker_time).into(),
            container.task.as_str().into(),
            container.service_name.as_str().into(),
            container.pid.unwrap_or(0).into(),
            container.exit_code.map_or(serde_json::Value::Null, Into::into),
        ]);
    }
    listing
}

fn created_at(container: &Container) -> Option<WallTime> {
    Some(WallTime(container.created_at)).filter(|at| at.0 > 0)
}

pub(super) fn command(container: &Container, no_trunc: bool) -> String {
    let command = container.command.join(" ");
    format!("\"{}\"", ellipsis(&command, COMMAND_WIDTH, no_trunc))
}

pub(super) fn running_for(container: &Container, now: WallTime) -> String {
    created_at(container).map_or_else(String::new, |at| ago(at, now))
}

/// Returns the sort key for newest-first order: the creation time, or the finish time if the task ended
/// before its container was created. A container that is yet to be created counts as the newest.
fn age_key(container: &Container) -> i64 {
    let times = [container.created_at, container.finished_at];
    times.into_iter().find(|at| *at > 0).unwrap_or(i64::MAX)
}

/// Converts the managers' record of a standalone container to a row.
pub(crate) fn from_standalone(standalone: OwnContainer) -> Option<Container> {
    let phase = standalone.phase();
    let service = standalone.service?;
    let spec = service.spec?;
    let container_spec = spec.task?.container?;
    let values = |list: Option<StringList>| list.map(|list| list.values).unwrap_or_default();
    let state = match phase {
        ContainerPhase::Running => TaskState::Running,
        ContainerPhase::Exited => TaskState::Complete,
        ContainerPhase::Unspecified | ContainerPhase::Created | ContainerPhase::Restarting => TaskState::New,
    };
    Some(Container {
        id: standalone.id.clone(),
        own: standalone.id,
        task: standalone.task.map(|task| task.id).unwrap_or_default(),
        service_name: spec.name,
        image: container_spec.image,
        command: [values(container_spec.command), values(container_spec.args)].concat(),
        created_at: service.meta.map_or(0, |meta| meta.created_at),
        state: state.into(),
        exit_code: standalone.exit_code,
        started_at: standalone.started_at,
        finished_at: standalone.finished_at,
        ports: service
            .endpoint
            .map(|endpoint| endpoint.ports)
            .unwrap_or_default(),
        ..Container::default()
    })
}

/// Formats the published ports, skipping malformed ones instead of failing the list.
fn ports(container: &Container) -> String {
    let ports = container.ports.iter().cloned();
    let ports: Vec<_> = ports.filter_map(|port| port.try_into().ok()).collect();
    format_ports(&ports)
}

/// Returns the ID shown to users: the standalone container's ID if it is one, and otherwise the runtime
/// container's.
pub(crate) fn id(container: &Container) -> &str {
    match container.own.as_str() {
        "" => &container.id,
        standalone => standalone,
    }
}

/// Returns `<service>.<slot or node>.<task id>`, as in Swarm, or the name of a standalone container.
pub(crate) fn name(container: &Container) -> String {
    if !container.own.is_empty() {
        return container.service_name.clone();
    }
    let slot = match container.slot.as_ref().and_then(|slot| slot.slot.as_ref()) {
        Some(Slot::Replica(number)) => number.to_string(),
        Some(Slot::Node(node)) => node.clone(),
        None => String::new(),
    };
    format!("{}.{slot}.{}", container.service_name, container.task)
}

fn state(container: &Container) -> &'static str {
    match container.state() {
        _ if container.paused => "paused",
        TaskState::Running => "running",
        TaskState::Unspecified
        | TaskState::New
        | TaskState::Pending
        | TaskState::Assigned
        | TaskState::Accepted
        | TaskState::Preparing
        | TaskState::Ready
        | TaskState::Starting => "created",
        TaskState::Complete
        | TaskState::Shutdown
        | TaskState::Failed
        | TaskState::Rejected
        | TaskState::Remove
        | TaskState::Orphaned => "exited",
    }
}

pub(super) fn status(container: &Container, now: WallTime) -> String {
    match state(container) {
        state @ ("running" | "paused") => {
            let up = human_duration(since(WallTime(container.started_at), now));
            match container.health.as_str() {
                _ if state == "paused" => format!("Up {up} (Paused)"),
                "" => format!("Up {up}"),
                "starting" => format!("Up {up} (health: starting)"),
                health => format!("Up {up} ({health})"),
            }
        }
        "exited" => {
            // A container killed by a reboot has no recorded exit code; do not show it as 0.
            let code = container
                .exit_code
                .map_or_else(|| "unknown".to_owned(), |code| code.to_string());
            format!("Exited ({code}) {}", ago(WallTime(container.finished_at), now))
        }
        _ if container.finished_at > 0 => {
            let code = shown_exit_code(container.exit_code, true);
            format!(
                "Restarting ({code}) {}",
                ago(WallTime(container.finished_at), now)
            )
        }
        _ => "Created".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::ListArgs;

    const SECOND: i64 = 1_000_000_000;

    fn ended(exit_code: Option<i32>) -> Container {
        Container {
            state: TaskState::Failed.into(),
            exit_code,
            created_at: 10 * SECOND,
            finished_at: 60 * SECOND,
            ..Container::default()
        }
    }

    #[test]
    fn missing_exit_code_is_unknown() {
        for (exit_code, expect) in [
            (None, "Exited (unknown) 5 seconds ago"),
            (Some(0), "Exited (0) 5 seconds ago"),
            (Some(137), "Exited (137) 5 seconds ago"),
        ] {
            let status = status(&ended(exit_code), WallTime(65 * SECOND));
            assert_eq!(status, expect);
        }
    }

    #[test]
    fn missing_creation_time_is_blank() {
        let mut unmade = ended(None);
        unmade.created_at = 0;
        unmade.id = "unmade".to_owned();
        let made = Container {
            id: "made".to_owned(),
            ..ended(None)
        };
        let listing = listing(&[made, unmade], true, WallTime(65 * SECOND));
        let shown = listing.render(&ListArgs {
            format: Some("{{.ID}} {{.RunningFor}}|{{.CreatedAt}}|".parse().unwrap()),
            ..ListArgs::default()
        });
        assert_eq!(
            shown.unwrap(),
            "unmade ||\nmade 55 seconds ago|1970-01-01 00:00:10 +0000 UTC|\n"
        );
    }
}
