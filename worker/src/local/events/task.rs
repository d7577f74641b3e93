//! Derives events from the inputs and steps of one task's state machine.
//!
//! Docker attaches networks and volumes for the duration of a run, so their events surround `start` and `die`.
//! A container that an earlier daemon created or started is adopted without events, but one that exited in
//! between gets its `die`.

use super::containers::ContainerInfo;
use super::journal::AwaitedStatus;
use super::{Attributes, ExecEvents, NodeEvents, State, attributes, event};
use crate::clock;
use crate::network::NetworkHub;
use crate::tasks::assignment::AssignedTask;
use crate::tasks::health::HealthStatus;
use crate::tasks::task::{ExistingContainer, Input, Origin, Step};
use crate::tasks::translate;
use shoal_agent_runtime::{ContainerId, Exit, Mount, MountKind, Signal};
use shoal_core::model::task_labels::TaskOrigin;
use shoal_core::model::{NetworkDriver, NetworkMode, WallTime};
use shoal_core::plan::dispatcher::TableNetwork;
use std::sync::Arc;
use std::time::{Instant, SystemTime};

/// The recorder of one task's events, owned by its runner.
pub(crate) struct TaskEvents {
    events: NodeEvents,
    network: Arc<NetworkHub>,
    /// The ID under which users know the container, once it is tracked.
    id: Option<String>,
    /// The volume mounts, each with the driver that the task names.
    volumes: Vec<(Mount, String)>,
    is_pulling: bool,
    run: Option<Run>,
    /// The exit of a container that was found exited, until it is recorded.
    missed_exit: Option<Exit>,
}

/// The state of a running process.
#[derive(Default)]
struct Run {
    networks: Vec<ConnectedNetwork>,
    first_signal: Option<Signal>,
    probe: Option<ExecEvents>,
    /// The last known health. `None` before the first report, which announces no change.
    health: Option<HealthStatus>,
}

#[derive(Clone, PartialEq, Eq)]
struct ConnectedNetwork {
    id: String,
    name: String,
    driver: &'static str,
}

impl TaskEvents {
    /// Creates the recorder and adopts the task's existing container. `created` is its creation time.
    pub(crate) fn new(
        (events, network): (NodeEvents, Arc<NetworkHub>),
        (task, container): (&AssignedTask, &ContainerId),
        origin: &Origin,
        created: Option<WallTime>,
    ) -> Self {
        let mut recorder = Self {
            events,
            network,
            id: None,
            volumes: Vec::new(),
            is_pulling: false,
            run: None,
            missed_exit: None,
        };
        let existing = match origin {
            Origin::Fresh => return recorder,
            Origin::Adopted { container, .. } => Some(container),
            Origin::Ended(_) | Origin::Lost { .. } | Origin::Stopped { .. }
                if created.is_none() && !task.own =>
            {
                return recorder;
            }
            Origin::Ended(_) | Origin::Lost { .. } | Origin::Stopped { .. } => None,
        };
        let (id, _) = recorder.track(task, container);
        let started = match existing {
            Some(ExistingContainer::Running(process)) => SystemTime::now()
                .checked_sub(process.started.elapsed())
                .map(clock::to_wall),
            Some(ExistingContainer::Exited(exit)) => {
                recorder.missed_exit = Some(exit.clone());
                created.or(Some(clock::to_wall(exit.at)))
            }
            Some(ExistingContainer::Created) | None => return recorder,
        };
        recorder
            .events
            .state()
            .containers
            .set_run(&id, container, started);
        recorder.run = Some(Run {
            networks: recorder.networks(task),
            ..Run::default()
        });
        recorder
    }

    /// Completes `new` with the parts that have to wait.
    pub(crate) async fn resume(&mut self, task: &AssignedTask, attempt: u32) {
        match (&self.id, task.standalone_id()) {
            (Some(_), _) => self.read_image(task, attempt).await,
            // The container's `create` comes from a manager, and must precede the events of its first task.
            (None, Some(id)) if !self.events.state().containers.contains(id.as_str()) => {
                self.events.catch_up().await;
            }
            (None, _) => {}
        }
        if let Some(exit) = self.missed_exit.take() {
            self.exited(&exit, awaited(task, attempt, true));
        }
    }

    /// Records the events of an input. Call this before the state machine handles it.
    pub(crate) async fn input(&mut self, input: &Input, task: &AssignedTask, attempt: u32) {
        match input {
            Input::ImageChecked(is_present) => self.is_pulling = !is_present,
            Input::Fetched(Ok(_)) if self.is_pulling => {
                self.events
                    .image_transferred("pull", &task.spec.container.image)
                    .await;
            }
            Input::Created(Ok(())) => self.created(task, attempt).await,
            Input::Attached(Ok(())) => self.reconnected(task),
            Input::Started(Ok(_)) => self.started(task, attempt),
            Input::Probed(result) => {
                if let Some(probe) = self.run.as_mut().and_then(|run| run.probe.take()) {
                    probe.exited(result.exit_code);
                }
            }
            Input::Ended { exit, .. } => self.exited(exit, awaited(task, attempt, true)),
            _ => {}
        }
    }

    /// Records the events of a step that is about to run.
    pub(crate) fn step(&mut self, step: &Step, container: &ContainerId) {
        let Some(run) = &mut self.run else { return };
        match step {
            Step::Signal(signal) => {
                run.first_signal.get_or_insert(*signal);
                self.events.signalling(container, *signal);
            }
            Step::Probe(plan) if !plan.is_network() => {
                run.probe = Some(self.events.exec_starting(container, "", &plan.command));
            }
            _ => {}
        }
    }

    /// Records a change of health. Call this after the report that shows it was posted.
    pub(crate) fn health(&mut self, health: Option<HealthStatus>, container: &ContainerId) {
        let (Some(run), Some(health)) = (&mut self.run, health) else {
            return;
        };
        let action = match health {
            HealthStatus::Starting => None,
            HealthStatus::Healthy => Some("health_status: healthy"),
            HealthStatus::Unhealthy => Some("health_status: unhealthy"),
        };
        let has_changed = run.health.replace(health).is_some_and(|old| old != health);
        if let Some(action) = action
            && has_changed
        {
            self.events.container(container, action, &[]);
        }
    }

    async fn created(&mut self, task: &AssignedTask, attempt: u32) {
        let Some(container) = task.container(attempt) else {
            return;
        };
        let previous = self.id.take();
        let (id, is_added) = self.track(task, &container);
        self.read_image(task, attempt).await;
        self.events.update(|state| {
            // A restart in place replaces the container of a service's task.
            if let Some(previous) = previous.filter(|previous| *previous != id) {
                state.destroy(&previous);
            }
            state.containers.set_run(&id, &container, None);
            if is_added && !task.own {
                state.record_container(&id, "create", Attributes::new());
            }
        });
    }

    fn started(&mut self, task: &AssignedTask, attempt: u32) {
        let (Some(id), Some(container)) = (&self.id, task.container(attempt)) else {
            return;
        };
        let networks = self.networks(task);
        self.events.update(|state| {
            state.journal.hold(awaited(task, attempt, false), Instant::now());
            for network in &networks {
                network.record(state, "connect", id);
            }
            for (volume, driver) in &self.volumes {
                let details = attributes(&[
                    ("driver", driver),
                    ("container", id),
                    ("destination", &volume.target.to_string_lossy()),
                    ("read/write", &(!volume.read_only).to_string()),
                    ("propagation", ""),
                ]);
                state
                    .journal
                    .push(event("volume", "mount", &volume.source, details));
            }
            state.record_start(id, &container);
        });
        self.run = Some(Run {
            networks,
            ..Run::default()
        });
    }

    /// Records the networks that a running container has joined or left.
    fn reconnected(&mut self, task: &AssignedTask) {
        let networks = self.networks(task);
        let (Some(id), Some(run)) = (&self.id, &mut self.run) else {
            return;
        };
        // `none` is how a container without networks is stored. It does not join or leave that network.
        let is_real = |network: &&ConnectedNetwork| network.driver != NULL_DRIVER;
        self.events.update(|state| {
            for old in run
                .networks
                .iter()
                .filter(is_real)
                .filter(|old| !networks.contains(old))
            {
                old.record(state, "disconnect", id);
            }
            for new in networks
                .iter()
                .filter(is_real)
                .filter(|new| !run.networks.contains(new))
            {
                new.record(state, "connect", id);
            }
        });
        run.networks = networks.iter().filter(is_real).cloned().collect();
    }

    fn exited(&mut self, exit: &Exit, status: AwaitedStatus) {
        let (Some(id), Some(mut run)) = (&self.id, self.run.take()) else {
            return;
        };
        drop(run.probe.take());
        self.events.update(|state| {
            state.journal.hold(status, Instant::now());
            if exit.oom_killed {
                state.record_container(id, "oom", Attributes::new());
            }
            for network in &run.networks {
                network.record(state, "disconnect", id);
            }
            for (volume, driver) in &self.volumes {
                let details = attributes(&[("driver", driver), ("container", id)]);
                state
                    .journal
                    .push(event("volume", "unmount", &volume.source, details));
            }
            // `kill` and `rm --force` begin with SIGKILL, and Docker reports no `stop` for them.
            if run.first_signal.is_some_and(|signal| signal != Signal::KILL) {
                state.record_container(id, "stop", Attributes::new());
            }
            state.record_exit(id, exit);
            state.destroy_if_due(id);
        });
    }

    /// Makes the container known to the journal. Returns its user-visible ID and whether it was unknown.
    fn track(&mut self, task: &AssignedTask, container: &ContainerId) -> (String, bool) {
        let id = task.standalone_id().as_ref().unwrap_or(container).to_string();
        let mut state = self.events.state();
        let info = container_info(task, &state.node);
        let is_added = state.containers.add(&id, info);
        self.id = Some(id.clone());
        (id, is_added)
    }

    /// Reads the labels and volumes that the container inherits from its image.
    async fn read_image(&mut self, task: &AssignedTask, attempt: u32) {
        let (Some(id), Some(container)) = (&self.id, task.container(attempt)) else {
            return;
        };
        let spec = &task.spec.container;
        let image = match &spec.image_digest {
            Some(digest) => self.events.image_config(digest).await,
            None => {
                let details = self.events.inspect_image(&spec.image).await;
                details.map(|details| details.config).unwrap_or_default()
            }
        };
        let mounts = translate::all_mounts(&container, task, &image.volumes).into_iter();
        let volumes = mounts
            .filter(|mount| mount.kind == MountKind::Volume)
            .map(|mount| {
                let mut plugins = translate::plugin_mounts(task);
                let plugin = plugins.find(|(target, _)| mount.target.as_os_str() == *target);
                (mount, plugin.map_or("local", |(_, plugin)| plugin).to_owned())
            });
        self.volumes = volumes.collect();
        self.events.state().containers.inherit_labels(id, image.labels);
    }

    fn networks(&self, task: &AssignedTask) -> Vec<ConnectedNetwork> {
        match task.spec.container.network {
            NetworkMode::Host => vec![ConnectedNetwork::predefined("host", "host")],
            NetworkMode::None => vec![ConnectedNetwork::predefined("none", NULL_DRIVER)],
            NetworkMode::Service => Vec::new(),
            NetworkMode::Networks => {
                let ids = task.attachments.iter().map(|attachment| &attachment.network);
                ids.filter_map(|id| {
                    Some(ConnectedNetwork::new(
                        id.to_string(),
                        self.network.table_network(id)?,
                    ))
                })
                .collect()
            }
        }
    }
}

/// Docker's driver of the network `none`.
const NULL_DRIVER: &str = "null";

impl ConnectedNetwork {
    fn new(id: String, network: TableNetwork) -> Self {
        let driver = match &network.wire {
            _ if network.ingress => return Self::predefined("bridge", "bridge"),
            Some(underlay) => underlay.driver,
            None if network.local => NetworkDriver::Bridge,
            None => NetworkDriver::Overlay,
        };
        Self {
            id,
            name: network.name,
            driver: driver.name(),
        }
    }

    /// Returns one of Docker's predefined networks, whose name is also its ID.
    fn predefined(name: &str, driver: &'static str) -> Self {
        Self {
            id: name.to_owned(),
            name: name.to_owned(),
            driver,
        }
    }

    fn record(&self, state: &mut State, action: &str, container: &str) {
        let details = attributes(&[
            ("container", container),
            ("name", &self.name),
            ("type", self.driver),
        ]);
        state.journal.push(event("network", action, &self.id, details));
    }
}

fn awaited(task: &AssignedTask, attempt: u32, has_ended: bool) -> AwaitedStatus {
    AwaitedStatus {
        task: task.id.clone(),
        attempt,
        has_ended,
    }
}

/// Returns a container's attributes. A service's task has the name and the labels that Docker's API shows.
fn container_info(task: &AssignedTask, node: &str) -> ContainerInfo {
    let mut container = task.spec.container.clone();
    container.lifecycle.awaits_client = false;
    let mut info = ContainerInfo {
        name: task.name(),
        image: task.spec.container.image.clone(),
        labels: container.shown_labels(),
        is_standalone: task.own,
    };
    if task.own {
        return info;
    }
    let origin = TaskOrigin {
        task: task.id.as_str(),
        slot: &task.slot,
        node,
        service: task.service.as_str(),
        service_name: &task.service_name,
        stack_name: &task.stack_name,
    };
    let name = task.container_name().cloned();
    info.name = name.unwrap_or_else(|| origin.swarm_name());
    origin.add_swarm_labels(&mut info.labels);
    origin.add_compose_labels(&mut info.labels);
    info
}
