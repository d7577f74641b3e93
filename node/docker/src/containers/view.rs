//! A standalone or task container as `docker ps` and `docker inspect` show it.
//!
//! Where the original create request is stored, its values are returned unchanged.

mod inspect;
pub(crate) use inspect::InspectContext;
mod humanize;
mod mounts;
pub(crate) mod network;
mod ports;
mod spec;

use super::{resolve::task_container_id, task_names};
use crate::{networks::NetworkSummary, time::seconds};
use network::{EndpointView, assigned_endpoints, task_endpoints};
use serde_json::{Value, json};
use shoal_api::v1::{self, ContainerPhase};
use shoal_core::model::syntax::RestartMode;
use shoal_core::model::task_labels::TaskOrigin;
use shoal_core::model::{
    ContainerSpec, DEFAULT_BRIDGE, PublishedPort, Service, ServiceSpec, Slot, Task, task::shown_exit_code,
};
use std::collections::BTreeMap;

/// A container's state, merged from the managers and the node.
#[derive(Clone, Debug, Default)]
pub(crate) struct ContainerView {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) spec: ContainerSpec,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) created_at: i64,
    pub(crate) phase: Phase,
    pub(crate) exit_code: i32,
    pub(crate) error: String,
    /// Whether the latest task had a process.
    pub(crate) has_run: bool,
    pub(crate) out_of_memory: bool,
    pub(crate) started_at: i64,
    pub(crate) finished_at: i64,
    pub(crate) restarts: u32,
    pub(crate) pid: u32,
    /// Empty if there is no health check.
    pub(crate) health: String,
    pub(crate) ports: Vec<PublishedPort>,
    pub(crate) endpoints: Vec<EndpointView>,
    /// Further names: Swarm's name of a task that has a `container_name`, and links as `/CONTAINER/ALIAS`.
    pub(crate) other_names: Vec<String>,
    /// Body of the create request.
    pub(crate) created_with: Value,
    /// The service whose task this is, if the managers listed it.
    pub(crate) service: Option<Box<ServiceSpec>>,
    pub(crate) restart: Value,
    pub(crate) is_task: bool,
    /// The service name and the slot of a task.
    pub(crate) replica: Option<(String, Slot)>,
}

/// The objects around a task's container.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TaskSurroundings<'a> {
    /// The task's service, whose summary has the stack name. Only a manager knows it.
    pub(crate) owner: Option<&'a (Service, v1::ServiceSummary)>,
    /// The task as the managers see it.
    pub(crate) task: Option<&'a Task>,
    pub(crate) networks: &'a [NetworkSummary],
    /// The id of the task's node, unless `task` has it.
    pub(crate) node: &'a str,
    /// The containers of that node.
    pub(crate) neighbours: &'a [v1::Container],
}

impl TaskSurroundings<'_> {
    /// Returns Swarm's name for the task's container, and adds the labels that identify it.
    fn identify(&self, local: &v1::Container, labels: &mut BTreeMap<String, String>) -> String {
        let (service, stack_name) = match (&local.origin, self.owner) {
            (Some(origin), _) => (origin.service.as_str(), origin.stack_name.as_str()),
            (None, Some((service, summary))) => (service.id.as_str(), summary.stack_name.as_str()),
            (None, None) => ("", ""),
        };
        let slot = local.slot.clone().and_then(|slot| slot.try_into().ok());
        let node = self.task.and_then(|task| task.node.as_ref());
        let origin = TaskOrigin {
            task: &local.task,
            slot: &slot.unwrap_or(Slot::Replica(0)),
            node: node.map_or(self.node, |node| node.as_str()),
            service,
            service_name: &local.service_name,
            stack_name,
        };
        origin.add_swarm_labels(labels);
        if task_names::is_current(local, self.neighbours) {
            origin.add_compose_labels(labels);
        }
        origin.swarm_name()
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Phase {
    #[default]
    Created,
    Running,
    Paused,
    Restarting,
    Exited,
}

impl Phase {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Restarting => "restarting",
            Self::Exited => "exited",
        }
    }
}

impl ContainerView {
    /// Creates the view of a standalone container. `local` is the node's report of its process.
    pub(crate) fn from_standalone(
        standalone: &v1::OwnContainer,
        service: &Service,
        local: Option<&v1::Container>,
        networks: &[NetworkSummary],
    ) -> Self {
        let task = standalone.task.clone().unwrap_or_default();
        let (created_with, restart) = request_and_restart_policy(standalone, service);
        let attachments = task.attachments.iter().cloned();
        let attachments: Vec<_> = attachments
            .filter_map(|attachment| attachment.try_into().ok())
            .collect();
        let has_ended = standalone.phase() == ContainerPhase::Exited;
        Self {
            id: standalone.id.clone(),
            name: service.spec.name.clone(),
            spec: service.spec.task.container.clone(),
            // The stored request includes the image's labels.
            labels: serde_json::from_value(created_with["Labels"].clone())
                .unwrap_or_else(|_| service.spec.task.container.shown_labels()),
            created_at: service.meta.created_at.0,
            phase: match standalone.phase() {
                ContainerPhase::Created | ContainerPhase::Unspecified => Phase::Created,
                ContainerPhase::Running if local.is_some_and(|local| local.paused) => Phase::Paused,
                ContainerPhase::Running => Phase::Running,
                ContainerPhase::Restarting => Phase::Restarting,
                ContainerPhase::Exited => Phase::Exited,
            },
            exit_code: shown_exit_code(standalone.exit_code, has_ended),
            error: standalone.error.clone(),
            has_run: task
                .status
                .as_ref()
                .is_some_and(|status| status.pid.is_some() || status.started.is_some()),
            out_of_memory: standalone.out_of_memory,
            started_at: standalone.started_at,
            finished_at: standalone.finished_at,
            restarts: standalone.restarts,
            pid: task.status.as_ref().and_then(|status| status.pid).unwrap_or(0),
            health: local.map(|local| local.health.clone()).unwrap_or_default(),
            ports: service.endpoint.ports.clone(),
            endpoints: task_endpoints(service, &attachments, networks),
            other_names: Vec::new(),
            created_with,
            service: None,
            restart,
            is_task: false,
            replica: None,
        }
    }

    /// Creates the view of a service task.
    pub(crate) fn from_task(local: &v1::Container, around: TaskSurroundings<'_>) -> Self {
        let TaskSurroundings {
            owner,
            task,
            networks,
            ..
        } = around;
        // The node's spec has its templates expanded.
        let spec = local.spec.clone().and_then(|spec| spec.try_into().ok());
        let spec = spec.or_else(|| owner.map(|(service, _)| service.spec.task.container.clone()));
        let mut spec: ContainerSpec = spec.unwrap_or_default();
        spec.image.clone_from(&local.image);
        let mut labels = spec.shown_labels();
        let swarm_name = around.identify(local, &mut labels);
        let (name, other_names) = match task_names::container_name(local, around.neighbours) {
            Some(name) => (name.to_owned(), vec![format!("/{swarm_name}")]),
            None => (swarm_name, Vec::new()),
        };
        let has_ended = local.finished_at > 0 || local.exit_code.is_some();
        Self {
            id: local.id.clone(),
            name,
            other_names,
            labels,
            created_at: local.created_at,
            phase: match (local.pid, has_ended) {
                (Some(_), _) if local.paused => Phase::Paused,
                (Some(_), _) => Phase::Running,
                (None, true) => Phase::Exited,
                (None, false) => Phase::Created,
            },
            exit_code: shown_exit_code(local.exit_code, has_ended),
            started_at: local.started_at,
            finished_at: local.finished_at,
            pid: local.pid.unwrap_or(0),
            health: local.health.clone(),
            ports: local
                .ports
                .iter()
                .filter_map(|port| (*port).clone().try_into().ok())
                .collect(),
            endpoints: match (owner, task) {
                (Some((service, _)), Some(task)) => task_endpoints(service, &task.attachments, networks),
                _ => assigned_endpoints(local, &spec, networks),
            },
            spec,
            service: owner.map(|(service, _)| Box::new(service.spec.clone())),
            restart: json!({"Name": "no", "MaximumRetryCount": 0}),
            is_task: true,
            replica: local
                .slot
                .clone()
                .and_then(|slot| Some((local.service_name.clone(), slot.try_into().ok()?))),
            ..Self::default()
        }
    }

    /// Returns the STATUS column of `docker ps`.
    pub(crate) fn status(&self, now: i64) -> String {
        let since = |time: i64| humanize::duration(now.saturating_sub(time));
        match self.phase {
            Phase::Created => "Created".to_owned(),
            Phase::Restarting => format!("Restarting ({}) {} ago", self.exit_code, since(self.finished_at)),
            Phase::Exited => format!("Exited ({}) {} ago", self.exit_code, since(self.finished_at)),
            Phase::Paused => format!("Up {} (Paused)", since(self.started_at)),
            Phase::Running => match self.health_status().unwrap_or_default() {
                "" => format!("Up {}", since(self.started_at)),
                "starting" => format!("Up {} (health: starting)", since(self.started_at)),
                health => format!("Up {} ({health})", since(self.started_at)),
            },
        }
    }

    pub(crate) fn is_up(&self) -> bool {
        matches!(self.phase, Phase::Running | Phase::Paused)
    }

    /// Returns an entry of the container list.
    pub(crate) fn summary(&self, context: &InspectContext, now: i64) -> Value {
        let image = super::inspect::image_config(context.image.as_ref());
        let document = self.document(&image, context);
        let quoted = |(index, word): (usize, &str)| {
            if index > 0 && word.contains(' ') {
                format!("'{word}'")
            } else {
                word.to_owned()
            }
        };
        let command: Vec<String> = document.command().into_iter().enumerate().map(quoted).collect();
        json!({
            "Id": self.id,
            "Names": ([&[format!("/{}", self.name)], self.other_names.as_slice()].concat()),
            "Image": document.config["Image"],
            "ImageID": self.image_id_in(context),
            "Command": command.join(" "),
            "Created": seconds(self.created_at),
            "Ports": self.listed_ports(&document.config["ExposedPorts"]),
            "Labels": document.config["Labels"],
            "State": self.phase.name(),
            "Status": self.status(now),
            "HostConfig": {"NetworkMode": document.host["NetworkMode"]},
            "NetworkSettings": self.listed_network_settings(),
            "Mounts": self.mounts(&document.host, &image, context),
        })
    }

    fn network_mode(&self) -> String {
        use shoal_core::model::NetworkMode;
        match self.spec.network {
            NetworkMode::Host => "host".to_owned(),
            NetworkMode::None => "none".to_owned(),
            NetworkMode::Service => format!(
                "container:{}",
                self.spec.network_service.as_deref().unwrap_or_default()
            ),
            NetworkMode::Networks => self
                .endpoints
                .first()
                .map_or(DEFAULT_BRIDGE, |endpoint| &endpoint.network)
                .to_owned(),
        }
    }
}

/// Returns the stored create request and the current restart policy, which may have been updated since.
fn request_and_restart_policy(standalone: &v1::OwnContainer, service: &Service) -> (Value, Value) {
    let spec = standalone
        .service
        .as_ref()
        .and_then(|service| service.spec.as_ref()?.own.clone())
        .unwrap_or_default();
    let created_with = serde_json::from_str(&spec.created_with).unwrap_or_default();
    let policy = &service.spec.task.restart;
    let name = RestartMode::new(policy.condition, spec.unless_stopped).name();
    (
        created_with,
        json!({"Name": name, "MaximumRetryCount": policy.max_attempts.unwrap_or(0)}),
    )
}

/// Builds a task's container from the managers' record, for a task that its node no longer lists.
pub(crate) fn ended_container(response: &v1::GetTaskResponse) -> v1::Container {
    let summary = response.task.clone().unwrap_or_default();
    let task = summary.task.clone().unwrap_or_default();
    let status = task.status.clone().unwrap_or_default();
    let has_ended = status.state() > v1::TaskState::Running;
    v1::Container {
        id: task_container_id(&task),
        task: task.id,
        service_name: summary.service_name,
        slot: task.slot,
        image: summary.image,
        created_at: task.meta.unwrap_or_default().created_at,
        pid: if has_ended { None } else { status.pid },
        exit_code: status.exit_code,
        started_at: status.wall,
        finished_at: if has_ended { status.wall } else { 0 },
        ports: summary.ports,
        ..v1::Container::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unrecorded_exit_is_not_a_success() {
        for (finished_at, exit_code, expect) in [(0, None, 0), (1, None, 255), (1, Some(0), 0)] {
            let local = v1::Container {
                finished_at,
                exit_code,
                ..v1::Container::default()
            };
            assert_eq!(
                ContainerView::from_task(&local, TaskSurroundings::default()).exit_code,
                expect
            );
        }
    }

    #[test]
    fn status_matches_docker_ps() {
        let view = |phase, health: &str| ContainerView {
            phase,
            exit_code: 3,
            started_at: 0,
            finished_at: 60_000_000_000,
            health: health.to_owned(),
            ..ContainerView::default()
        };
        let now = 120_000_000_000;
        for (view, expect) in [
            (view(Phase::Created, ""), "Created"),
            (view(Phase::Running, ""), "Up 2 minutes"),
            (view(Phase::Running, "healthy"), "Up 2 minutes (healthy)"),
            (view(Phase::Paused, ""), "Up 2 minutes (Paused)"),
            (view(Phase::Exited, ""), "Exited (3) About a minute ago"),
        ] {
            assert_eq!(view.status(now), expect);
        }
    }
}
