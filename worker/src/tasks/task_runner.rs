//! Runs one task: executes the steps that its state machine emits and feeds the results back.
//!
//! Each runner is one Tokio task. Steps run concurrently with it, so that a stop is handled during an image
//! pull, and a panicking step fails only its own task. The runner exits once its task is unassigned and fully
//! cleaned up.

use crate::clock;
use crate::crash;
use crate::data::host_paths;
use crate::data::writers::WriterGate;
use crate::images::pull_progress;
use crate::local::events::TaskEvents;
use crate::network::proxy::drain;
use crate::network::{NetworkHub, PortConflicts};
use crate::session::board::{Board, PostedReport};
use crate::tasks::assignment::{AssignedTask, LiveSettings};
use crate::tasks::clients::AttachedClients;
use crate::tasks::disk::Disk;
use crate::tasks::hooks;
use crate::tasks::listeners::Listeners;
use crate::tasks::network_probe;
use crate::tasks::pauses::PausedContainers;
use crate::tasks::payloads;
use crate::tasks::runtime::TaskRuntime;
use crate::tasks::task::{
    AttachFailure, Connectivity, Failure, ImageFacts, Input, Origin, Output, Report, Step, TaskMachine,
    awaits_client,
};
use shoal_agent_runtime::{ContainerId, Exit, ExitReason};
use shoal_core::error_chain;
use shoal_core::model::{DesiredState, TaskId, TaskState, WallTime};
use shoal_images::image::Progress;
use std::any::Any;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};
use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, JoinError, JoinSet};
use tokio_util::task::AbortOnDropHandle;

/// The exit code of a process that SIGKILL has ended.
const KILLED_EXIT_CODE: i32 = 137;

/// The resources that all task runners share.
#[derive(Debug)]
pub(crate) struct RunnerContext<R> {
    pub(crate) runtime: Arc<R>,
    pub(crate) board: Arc<Board>,
    pub(crate) disk: Disk,
    pub(crate) link: watch::Receiver<Connectivity>,
    pub(crate) network: Arc<NetworkHub>,
    pub(crate) ports: watch::Receiver<PortConflicts>,
    pub(crate) clients: Arc<AttachedClients>,
    pub(crate) pauses: Arc<PausedContainers>,
    pub(crate) writers: Arc<WriterGate>,
}

impl<R> Clone for RunnerContext<R> {
    fn clone(&self) -> Self {
        Self {
            runtime: Arc::clone(&self.runtime),
            board: Arc::clone(&self.board),
            disk: self.disk.clone(),
            link: self.link.clone(),
            network: Arc::clone(&self.network),
            ports: self.ports.clone(),
            clients: Arc::clone(&self.clients),
            pauses: Arc::clone(&self.pauses),
            writers: Arc::clone(&self.writers),
        }
    }
}

/// A command from the supervisor to a task runner.
#[derive(Debug)]
pub(crate) enum RunnerCommand {
    SetDesired(DesiredState, Duration, Option<Box<LiveSettings>>),
    /// The task is no longer assigned to this node.
    Release,
}

struct TaskRunner<R> {
    shared: RunnerContext<R>,
    machine: TaskMachine,
    task: Arc<AssignedTask>,
    container: ContainerId,
    steps: JoinSet<Input>,
    /// Channel on which steps report progress before their result.
    updates: mpsc::Sender<Input>,
    /// The running step that can be cancelled: a fetch or hooks.
    cancellable: Option<AbortHandle>,
    posted: Option<(u32, TaskState, WallTime)>,
    /// The attempt number and creation time of the task's latest container.
    created: Option<(u32, WallTime)>,
    events: TaskEvents,
    /// The attempt whose ports have been examined, and the task that goes on examining them.
    listeners: Option<(u32, Option<AbortOnDropHandle<()>>)>,
}

/// Runs a task until it is unassigned and cleaned up. `created` is the attempt number and creation time of
/// its latest container, if it has had one.
pub(crate) async fn run_task<R: TaskRuntime>(
    shared: RunnerContext<R>,
    task: AssignedTask,
    origin: Origin,
    created: Option<(u32, WallTime)>,
    mut commands: mpsc::Receiver<RunnerCommand>,
) -> TaskId {
    let id = task.id.clone();
    let mut link = shared.link.clone();
    let mut ports = shared.ports.clone();
    ports.mark_changed();
    let mut pauses = shared.pauses.watch();
    pauses.mark_changed();
    let mut clients = shared.clients.watch();
    let mut needs_client = awaits_client(&task);
    let current = *link.borrow_and_update();
    let (machine, outputs) = TaskMachine::new(task, origin.clone(), current, Instant::now());
    let Some(container) = machine.task().container(machine.attempt()) else {
        return id;
    };
    let (updates, mut update_rx) = mpsc::channel(1);
    let mut runner = TaskRunner::new(shared, machine, container, updates, &origin, created);
    crash::reached("worker.take.1-keeper-up");
    runner.perform(outputs).await;
    runner.events.resume(&runner.task, runner.machine.attempt()).await;
    crash::reached("worker.take.2-begun");
    let mut is_released = false;
    while !(is_released && runner.machine.is_gone()) {
        let input = tokio::select! {
            command = commands.recv(), if !is_released => match command {
                Some(RunnerCommand::SetDesired(desired, hold, settings)) => runner.apply_update(desired, hold, settings),
                Some(RunnerCommand::Release) => {
                    is_released = true;
                    crash::reached("worker.leave.1-told");
                    Input::SetDesired { desired: DesiredState::Remove, hold: Duration::ZERO }
                }
                // The worker is shutting down. Containers keep running, and the next daemon adopts them.
                None => break,
            },
            Some(result) = runner.steps.join_next() => match step_result(result) {
                Some(input) => input,
                None => continue,
            },
            Some(input) = update_rx.recv() => input,
            // Connectivity and pause changes are handled after the `select!`. The extra tick is harmless.
            Ok(()) = changed(&mut link) => Input::Tick,
            Ok(()) = changed(&mut pauses) => Input::Tick,
            Ok(()) = ports.changed() => Input::PortTaken(ports.borrow_and_update().message_for(&runner.task)),
            Ok(attached) = clients.wait_for(|attached| attached.contains(&id)), if needs_client => {
                drop(attached);
                needs_client = false;
                Input::ClientAttached
            }
            () = clock::sleep_until(runner.machine.next_deadline()) => Input::Tick,
        };
        // The connection state determines how an exit is handled, so apply it before any other input.
        if link.has_changed().unwrap_or(false) {
            let now = *link.borrow_and_update();
            runner.handle(Input::Connectivity(now)).await;
        }
        // Also apply a pause first, because it determines whether a health probe's result counts.
        if pauses.has_changed().unwrap_or(false) {
            let is_paused = pauses.borrow_and_update().contains(&runner.container);
            runner.handle(Input::Paused(is_paused)).await;
        }
        runner.handle(input).await;
    }
    id
}

/// Waits for a change without marking it as seen. Fails once the sender is gone, because the caller would
/// never consume that last change and would spin on it.
async fn changed<T>(value: &mut watch::Receiver<T>) -> Result<(), watch::error::RecvError> {
    value.changed().await?;
    value.mark_changed();
    value.has_changed().map(drop)
}

/// Converts a step's result into an input. A cancelled step yields none.
fn step_result(result: Result<Input, JoinError>) -> Option<Input> {
    match result {
        Ok(input) => Some(input),
        Err(error) if error.is_panic() => Some(Input::Panicked(panic_message(&*error.into_panic()))),
        Err(_) => None,
    }
}

/// Returns a panic's message.
pub(crate) fn panic_message(panic: &(dyn Any + Send)) -> String {
    panic
        .downcast_ref::<&str>()
        .map(|text| (*text).to_owned())
        .or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "a panic without a message".to_owned())
}

impl<R: TaskRuntime> TaskRunner<R> {
    fn new(
        shared: RunnerContext<R>,
        machine: TaskMachine,
        container: ContainerId,
        updates: mpsc::Sender<Input>,
        origin: &Origin,
        created: Option<(u32, WallTime)>,
    ) -> Self {
        let task = Arc::new(machine.task().clone());
        let sinks = (shared.board.events().clone(), Arc::clone(&shared.network));
        Self {
            events: TaskEvents::new(sinks, (&task, &container), origin, created.map(|(_, wall)| wall)),
            shared,
            machine,
            task,
            container,
            steps: JoinSet::new(),
            updates,
            cancellable: None,
            posted: None,
            listeners: None,
            created,
        }
    }

    async fn handle(&mut self, mut input: Input) {
        if matches!(input, Input::Tick)
            && self.machine.is_recovering()
            && self
                .task
                .depends_on
                .iter()
                .any(|name| self.shared.board.is_pending(name))
        {
            input = Input::DependenciesPending;
        }
        if matches!(input, Input::SetDesired { .. }) {
            self.wait_for_traffic().await;
        }
        if matches!(input, Input::Ended { .. }) && self.shared.board.was_killed(&self.task.id) {
            self.machine.mark_killed();
        }
        if let Input::Ended { exit, .. } = &mut input {
            self.forgive_survived_kills(exit);
        }
        if matches!(input, Input::Created(Ok(()))) {
            self.record_created();
        }
        self.events
            .input(&input, &self.task, self.machine.attempt())
            .await;
        let is_probe = matches!(input, Input::Probed(_));
        let outputs = self.machine.handle(input, Instant::now());
        if let Some(log) = self.machine.health_log()
            && is_probe
        {
            self.shared.board.post_health_log(&self.task.id, log);
        }
        if self.machine.is_over() {
            self.shared.runtime.forget_payloads(&self.task.id);
        }
        self.perform(outputs).await;
    }

    /// Keeps a kill for memory that a replica has survived, and has reported, from being blamed for its own later exit.
    fn forgive_survived_kills(&self, exit: &mut Exit) {
        let has_survived = self
            .shared
            .board
            .get(&self.task.id)
            .is_some_and(|posted| posted.oom_kills > 0);
        exit.oom_killed &= self.task.own || !has_survived || exit.code == KILLED_EXIT_CODE;
    }

    /// Waits until a task that is leaving gets no new connections, and has answered its routed requests.
    async fn wait_for_traffic(&self) {
        let network = &self.shared.network;
        let ports = network.wait_for_departure(&self.task.id).await;
        if !ports.is_empty()
            && let Ok(namespace) = self.shared.runtime.namespace(&self.container).await
        {
            drain::wait_for_requests(network, &namespace, &ports, self.task.spec.container.stop_grace).await;
        }
    }

    async fn perform(&mut self, outputs: Vec<Output>) {
        for output in outputs {
            match output {
                Output::Report { report, durable } => self.report(report, durable).await,
                Output::Do(step) => self.spawn_step(step),
                Output::Cancel => {
                    if let Some(step) = self.cancellable.take() {
                        step.abort();
                    }
                }
            }
        }
    }

    async fn report(&mut self, mut report: Report, durable: bool) {
        let wall = self.reached_at(&report);
        report.at = Some(wall);
        report.created = self.created_in(report.attempt);
        if let Some(container) = self.task.container(report.attempt) {
            self.container = container;
        }
        if durable {
            if let Err(error) = self.shared.disk.put_report(&self.task.id, &report).await {
                // The report is still sent. It is lost only if the daemon crashes before the managers receive
                // it.
                tracing::warn!(task = %self.task.id, error = %error_chain(&error), "cannot store a task's report");
            }
            crash::reached("worker.end.2-on-disk");
        } else {
            self.shared.disk.put_report_lazily(&self.task.id, &report);
            crash::reached("worker.report.1-noted");
        }
        tracing::debug!(task = %self.task.id, state = report.state.name(), message = report.message, "reporting task status");
        let listeners = self.examine_ports(&report).await;
        let attempt = report.attempt;
        self.shared.board.post(PostedReport {
            task: Arc::clone(&self.task),
            container: self.container.clone(),
            report,
            wall,
            health: self.machine.health(),
            oom_kills: 0,
            listening: listeners
                .as_ref()
                .map(|found| found.ports.clone())
                .unwrap_or_default(),
        });
        if let Some(listeners) = listeners {
            let follower = listeners.follow(Arc::clone(&self.shared.board), self.container.clone());
            self.listeners = Some((attempt, Some(follower)));
        }
        self.events.health(self.machine.health(), &self.container);
        crash::reached(if durable {
            "worker.end.3-posted"
        } else {
            "worker.report.2-posted"
        });
    }

    /// Examines the container's ports if this is its first report as running, which must not leave them open to doubt.
    async fn examine_ports(&mut self, report: &Report) -> Option<Listeners> {
        if report.state != TaskState::Running {
            self.listeners = None;
            return None;
        }
        if self
            .listeners
            .as_ref()
            .is_some_and(|(attempt, _)| *attempt == report.attempt)
        {
            return None;
        }
        self.listeners = Some((report.attempt, None));
        let namespace = async { self.shared.runtime.namespace(&self.container).await.ok() };
        Listeners::of(&self.task, namespace, &self.shared.network).await
    }

    /// Applies any changed task settings and returns the input for the new desired state.
    fn apply_update(
        &mut self,
        desired: DesiredState,
        hold: Duration,
        settings: Option<Box<LiveSettings>>,
    ) -> Input {
        if let Some(settings) = settings {
            self.apply_settings(*settings);
        }
        Input::SetDesired { desired, hold }
    }

    fn apply_settings(&mut self, to: LiveSettings) {
        let mut task = AssignedTask::clone(&self.task);
        task.set_live_settings(to.clone());
        self.task = Arc::new(task);
        self.shared.board.update_task(&self.task);
        for step in self.machine.change(to) {
            self.spawn_step(step);
        }
    }

    /// Records the container's creation time. A container that is recreated after a crash keeps the original
    /// time.
    fn record_created(&mut self) {
        let attempt = self.machine.attempt();
        if self.created_in(attempt).is_none() {
            self.created = Some((attempt, clock::wall()));
        }
    }

    fn created_in(&self, attempt: u32) -> Option<WallTime> {
        self.created
            .and_then(|(created_attempt, wall)| (created_attempt == attempt).then_some(wall))
    }

    /// Returns the time at which the report's state was first reached.
    fn reached_at(&mut self, report: &Report) -> WallTime {
        let wall = match self.posted {
            Some((attempt, state, wall)) if (attempt, state) == (report.attempt, report.state) => wall,
            _ => report.at.unwrap_or_else(clock::wall),
        };
        self.posted = Some((report.attempt, report.state, wall));
        wall
    }

    fn spawn_step(&mut self, step: Step) {
        tracing::debug!(task = %self.task.id, ?step, "starting step");
        self.events.step(&step, &self.container);
        let runtime = Arc::clone(&self.shared.runtime);
        let network = Arc::clone(&self.shared.network);
        let writers = Arc::clone(&self.shared.writers);
        let updates = self.updates.clone();
        let task = Arc::clone(&self.task);
        let id = self.container.clone();
        let attempt = self.machine.attempt();
        let is_cancellable = matches!(step, Step::Fetch | Step::Hooks(_));
        let handle = self.steps.spawn(async move {
            let context = StepContext {
                runtime: &*runtime,
                network: &network,
                writers: &writers,
                updates: &updates,
            };
            execute(context, step, &task, &id, attempt).await
        });
        if is_cancellable {
            self.cancellable = Some(handle);
        }
    }
}

/// The resources that a step uses.
struct StepContext<'a, R> {
    runtime: &'a R,
    network: &'a NetworkHub,
    writers: &'a WriterGate,
    /// Channel for progress updates before the step completes.
    updates: &'a mpsc::Sender<Input>,
}

async fn execute<R: TaskRuntime>(
    context: StepContext<'_, R>,
    step: Step,
    task: &AssignedTask,
    id: &ContainerId,
    attempt: u32,
) -> Input {
    if let Some(point) = crash_point_before(&step) {
        crash::reached(point);
    }
    let after = crash_point_after(&step);
    let StepContext {
        runtime,
        network,
        writers,
        updates,
    } = context;
    let input = match step {
        Step::CheckImage => Input::ImageChecked(runtime.has_image(task).await),
        Step::Fetch => Input::Fetched(fetch(runtime, updates, (task, id)).await),
        Step::Inspect => Input::Inspected(runtime.inspect(task).await),
        Step::Create => Input::Created(runtime.create(id, task, attempt).await),
        Step::Attach => Input::Attached(attach(runtime, network, task, id).await),
        Step::CheckWriters => Input::WritersChecked(writers.admit(runtime, task, id).await),
        Step::CheckPorts => Input::PortsChecked(runtime.check_ports(task).await),
        Step::Start => Input::Started(runtime.start(id).await),
        Step::Probe(plan) => Input::Probed(match &task.spec.container.probe {
            Some(probe) => network_probe::run(runtime.namespace(id).await, task, probe, plan.timeout).await,
            None => runtime.probe(id, &plan).await,
        }),
        Step::Hooks(kind) => hooks::run(runtime, task, id, kind).await,
        Step::Admit => {
            network.restore(&task.id).await;
            // The state machine does not wait for this step.
            Input::Tick
        }
        Step::Withdraw => {
            network.withdraw(std::slice::from_ref(&task.id)).await;
            Input::Withdrawn
        }
        Step::Detach => {
            network.detach(&task.id, id).await;
            Input::Detached
        }
        Step::Remove => Input::Removed(runtime.remove(id, Some(task)).await),
        Step::Watch => wait_for_exit(runtime, task, id).await,
        Step::Limit => {
            if let Err(failure) = runtime.limit(id, task).await {
                tracing::warn!(task = %task.id, reason = failure.message, "cannot update the container's limits");
            }
            Input::Tick
        }
        Step::Signal(signal) => {
            if let Err(failure) = runtime.kill(id, signal).await {
                // If the container has exited, its exit is reported. Otherwise SIGKILL follows after the
                // grace period.
                tracing::debug!(task = %task.id, %signal, reason = failure.message, "cannot signal the container");
            }
            // Signalling has no result: the machine waits for the exit or the kill deadline. An early tick is
            // harmless.
            Input::Tick
        }
    };
    if let Some(point) = after {
        crash::reached(point);
    }
    input
}

/// Returns the crash point before a step.
fn crash_point_before(step: &Step) -> Option<&'static str> {
    match step {
        Step::Fetch => Some("worker.fetch.1-begun"),
        Step::Create => Some("worker.create.1-begun"),
        Step::Attach => Some("worker.attach.1-begun"),
        Step::Start => Some("worker.start.1-begun"),
        Step::Signal(_) => Some("worker.stop.1-begun"),
        Step::Detach => Some("worker.detach.1-begun"),
        Step::Remove => Some("worker.remove.1-begun"),
        Step::CheckImage
        | Step::Inspect
        | Step::CheckWriters
        | Step::CheckPorts
        | Step::Watch
        | Step::Limit
        | Step::Probe(_)
        | Step::Hooks(_)
        | Step::Admit
        | Step::Withdraw => None,
    }
}

/// Returns the crash point after a step, before its result is handled.
fn crash_point_after(step: &Step) -> Option<&'static str> {
    match step {
        Step::Fetch => Some("worker.fetch.2-done"),
        Step::Create => Some("worker.create.2-done"),
        Step::Attach => Some("worker.attach.2-done"),
        Step::CheckPorts => Some("worker.ports.1-checked"),
        Step::Start => Some("worker.start.2-done"),
        Step::Signal(_) => Some("worker.stop.2-signalled"),
        Step::Watch => Some("worker.end.1-seen"),
        Step::Detach => Some("worker.detach.2-done"),
        Step::Remove => Some("worker.remove.2-done"),
        Step::CheckImage
        | Step::Inspect
        | Step::CheckWriters
        | Step::Limit
        | Step::Probe(_)
        | Step::Hooks(_)
        | Step::Admit
        | Step::Withdraw => None,
    }
}

/// Prepares the bind sources and fetches the image and payloads, reporting progress periodically.
async fn fetch<R: TaskRuntime>(
    runtime: &R,
    updates: &mpsc::Sender<Input>,
    (task, id): (&AssignedTask, &ContainerId),
) -> Result<ImageFacts, Failure> {
    host_paths::await_paths(runtime, updates, task).await;
    let (progress, events) = Progress::channel();
    let image = tokio::select! {
        biased;
        result = runtime.fetch(task, &progress) => result?,
        never = pull_progress::report(events, &task.spec.container.image, updates) => match never {},
    };
    payloads::await_payloads(runtime, updates, (task, id)).await?;
    Ok(image)
}

async fn attach<R: TaskRuntime>(
    runtime: &R,
    network: &NetworkHub,
    task: &AssignedTask,
    id: &ContainerId,
) -> Result<(), AttachFailure> {
    let namespace = runtime.namespace(id).await.map_err(AttachFailure::Refused)?;
    network.attach(task, id, namespace).await
}

async fn wait_for_exit<R: TaskRuntime>(runtime: &R, task: &AssignedTask, id: &ContainerId) -> Input {
    let exit = runtime.wait(id).await.unwrap_or_else(|failure| Exit {
        code: 255,
        signal: None,
        oom_killed: false,
        oom_cause: shoal_agent_runtime::OomCause::Unknown,
        reason: ExitReason::NeverStarted {
            message: failure.message,
        },
        at: SystemTime::now(),
    });
    // The container's sockets are closed by now, so a port that is still in use belongs to another process.
    let hint = match exit.code {
        0 => None,
        _ => runtime
            .check_ports(task)
            .await
            .err()
            .map(|failure| failure.message),
    };
    Input::Ended { exit, hint }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn changed_fails_once_sender_is_dropped() {
        let (sender, mut value) = watch::channel(0);
        sender.send_replace(1);
        assert!(changed(&mut value).await.is_ok());
        assert!(value.has_changed().unwrap(), "the change is not marked as seen");
        drop(sender);
        for _ in 0..2 {
            assert!(changed(&mut value).await.is_err());
        }
    }
}
