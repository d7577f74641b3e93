//! Tests of the supervisor and task runners with a fake runtime.

mod cleanup;
mod writers;

use super::*;
use crate::tasks::assignment::AssignedTask;
use crate::tasks::health::{HealthPlan, ProbeResult};
use crate::tasks::hooks::HookResult;
use crate::tasks::name::container_of;
use crate::tasks::payloads::PayloadError;
use crate::tasks::task::{Failure, ImageFacts, StartedProcess};
use crate::testing::network::{NET, TablesBuilder, node, task};
use crate::testing::overlay::{FakeOverlay, hub_with_failing};
use crate::testing::{assigned, linked};
use shoal_agent_runtime::{ContainerWrites, Exit, ExitReason, Signal, WritableMount};
use shoal_core::data::volumes::writers::writable_mounts;
use shoal_core::model::{Hook, PayloadKind, PayloadUse, Slot, WaitCode};
use shoal_core::plan::dispatcher::TablesDiff;
use shoal_images::image::Progress;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::{Instant, SystemTime};
use tokio::sync::Notify;

/// The exit time of every fake container.
const ENDED_AT: SystemTime = SystemTime::UNIX_EPOCH;

/// A runtime that records calls. Special image names make it misbehave.
#[derive(Debug, Default)]
struct FakeRuntime {
    state: Mutex<FakeState>,
    overlay: Arc<FakeOverlay>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct FakeState {
    running: BTreeMap<ContainerId, Instant>,
    ended: BTreeMap<ContainerId, i32>,
    starts: u32,
    mounts: BTreeMap<ContainerId, Vec<WritableMount>>,
    /// Whether processes keep running after a signal.
    stops_slowly: bool,
    removed: BTreeSet<ContainerId>,
    killed: Vec<Killed>,
    hooked: Vec<(ContainerId, String)>,
    logged: Vec<ContainerId>,
    layers: BTreeSet<ContainerId>,
    has_contents: bool,
    gathered: BTreeSet<ContainerId>,
    forgotten: BTreeSet<TaskId>,
}

/// A signalled container, and the number of backends at that moment.
type Killed = (ContainerId, usize);

impl FakeRuntime {
    /// Returns the number of addresses that get new connections.
    fn backends(&self) -> usize {
        let seen = self.overlay.seen();
        let tables = seen.tables.last().unwrap();
        tables.groups.values().map(|group| group.backends.len()).sum()
    }

    fn exit(&self, id: &ContainerId, code: i32) {
        let mut state = self.state.lock().unwrap();
        state.mounts.remove(id);
        if state.running.remove(id).is_some() {
            state.ended.insert(id.clone(), code);
        }
        drop(state);
        self.changed.notify_waiters();
    }
}

impl TaskRuntime for FakeRuntime {
    async fn has_image(&self, task: &AssignedTask) -> bool {
        !["missing", "slow", "panics"].contains(&task.spec.container.image.as_str())
    }
    async fn fetch(&self, task: &AssignedTask, _: &Progress) -> Result<ImageFacts, Failure> {
        match task.spec.container.image.as_str() {
            "missing" => Err(Failure::new("no such image")),
            "slow" => std::future::pending().await,
            "panics" => panic!("the fetch fell over"),
            _ => Ok(ImageFacts::default()),
        }
    }
    async fn prepare_paths(&self, _: &AssignedTask) -> Result<(), crate::data::host_paths::MountWait> {
        Ok(())
    }

    async fn prepare_payloads(&self, id: &ContainerId, _: &AssignedTask) -> Result<(), PayloadError> {
        let mut state = self.state.lock().unwrap();
        if state.has_contents {
            state.gathered.insert(id.clone());
            return Ok(());
        }
        Err(PayloadError::Transient("no manager answers".to_owned()))
    }
    fn forget_payloads(&self, task: &TaskId) {
        self.state.lock().unwrap().forgotten.insert(task.clone());
    }
    async fn inspect(&self, _: &AssignedTask) -> ImageFacts {
        ImageFacts::default()
    }
    async fn create(&self, id: &ContainerId, task: &AssignedTask, _: u32) -> Result<(), Failure> {
        let mounts = writable_mounts(&task.spec.container).map(|(source, mount)| WritableMount {
            source: source.into(),
            target: mount.target.clone().into(),
            location: None,
        });
        let mut state = self.state.lock().unwrap();
        state.mounts.insert(id.clone(), mounts.collect());
        state.layers.extend(task.layer());
        Ok(())
    }
    async fn namespace(&self, _: &ContainerId) -> Result<PathBuf, Failure> {
        Ok(PathBuf::from("/proc/1/ns/net"))
    }
    async fn check_ports(&self, _: &AssignedTask) -> Result<(), Failure> {
        Ok(())
    }
    async fn start(&self, id: &ContainerId) -> Result<StartedProcess, Failure> {
        let started = Instant::now();
        let mut state = self.state.lock().unwrap();
        state.starts += 1;
        state.running.insert(id.clone(), started);
        Ok(StartedProcess { pid: 1, started })
    }
    async fn kill(&self, id: &ContainerId, signal: Signal) -> Result<(), Failure> {
        let killed = (id.clone(), self.backends());
        self.state.lock().unwrap().killed.push(killed);
        if !self.state.lock().unwrap().stops_slowly {
            self.exit(id, 128 + signal.number());
        }
        Ok(())
    }
    async fn resume(&self, _: &ContainerId) {}
    async fn limit(&self, _: &ContainerId, _: &AssignedTask) -> Result<(), Failure> {
        Ok(())
    }
    async fn wait(&self, id: &ContainerId) -> Result<Exit, Failure> {
        loop {
            let changed = self.changed.notified();
            if let Some(code) = self.state.lock().unwrap().ended.get(id) {
                return Ok(Exit {
                    code: *code,
                    signal: None,
                    oom_killed: false,
                    oom_cause: shoal_agent_runtime::OomCause::Unknown,
                    reason: ExitReason::Exited,
                    at: ENDED_AT,
                });
            }
            changed.await;
        }
    }
    async fn probe(&self, _: &ContainerId, _: &HealthPlan) -> ProbeResult {
        ProbeResult {
            started_at: Instant::now(),
            exit_code: Some(0),
            output: String::new(),
        }
    }
    async fn hook(&self, id: &ContainerId, hook: &Hook) -> HookResult {
        let command = hook.command.join(" ");
        let fails = command == "fails";
        self.state.lock().unwrap().hooked.push((id.clone(), command));
        HookResult {
            exit_code: Some(if fails { 3 } else { 0 }),
            output: if fails { "no".to_owned() } else { String::new() },
        }
    }
    async fn remove(&self, id: &ContainerId, _: Option<&AssignedTask>) -> Result<(), Failure> {
        self.exit(id, 137);
        self.state.lock().unwrap().removed.insert(id.clone());
        Ok(())
    }
    async fn list(&self) -> Result<Vec<(ContainerId, ExistingContainer)>, Failure> {
        let state = self.state.lock().unwrap();
        let running = state.running.iter().map(|(id, started)| {
            let facts = StartedProcess {
                pid: 1,
                started: *started,
            };
            (id.clone(), ExistingContainer::Running(facts))
        });
        let ended = state.ended.iter().map(|(id, code)| {
            let exit = Exit {
                code: *code,
                signal: None,
                oom_killed: false,
                oom_cause: shoal_agent_runtime::OomCause::Unknown,
                reason: ExitReason::Exited,
                at: ENDED_AT,
            };
            (id.clone(), ExistingContainer::Exited(exit))
        });
        let there = running.chain(ended).filter(|(id, _)| !state.removed.contains(id));
        Ok(there.collect())
    }
    async fn container_ids(&self) -> Result<BTreeSet<ContainerId>, Failure> {
        Ok(self.state.lock().unwrap().mounts.keys().cloned().collect())
    }
    async fn writes(&self, id: &ContainerId) -> Result<ContainerWrites, Failure> {
        let state = self.state.lock().unwrap();
        Ok(ContainerWrites {
            has_started: state.running.contains_key(id),
            mounts: state.mounts.get(id).cloned().unwrap_or_default(),
        })
    }
    async fn layers(&self) -> Vec<ContainerId> {
        self.state.lock().unwrap().layers.iter().cloned().collect()
    }
    async fn remove_layer(&self, layer: &ContainerId) {
        self.state.lock().unwrap().layers.remove(layer);
    }
    async fn logged(&self) -> Vec<ContainerId> {
        self.state.lock().unwrap().logged.clone()
    }
}

struct Rig {
    fake: Arc<FakeRuntime>,
    board: Arc<Board>,
    messages: mpsc::Sender<SupervisorMessage>,
    link: watch::Sender<Connectivity>,
    running: tokio::task::JoinHandle<()>,
    at: u64,
    ports: watch::Sender<PortConflicts>,
    clients: Arc<AttachedClients>,
}

impl Rig {
    async fn start(dir: &std::path::Path, fake: Arc<FakeRuntime>, boot: &str) -> Self {
        let (disk, stored) = open(dir);
        let found = fake.list().await.unwrap();
        let (link, watched) = watch::channel(Connectivity::Session);
        let board = Arc::new(Board::default());
        let at = stored.set.at.index;
        let network = Arc::new(hub_with_failing(&fake.overlay, &stored.tables, stored.failing()).await);
        let (ports, ports_rx) = watch::channel(PortConflicts::default());
        let clients = Arc::new(AttachedClients::default());
        let supervisor = Supervisor::new(SupervisorConfig {
            runtime: Arc::clone(&fake),
            board: Arc::clone(&board),
            disk,
            stored,
            found,
            boot: boot.to_owned(),
            link: watched,
            network,
            ports: ports_rx,
            clients: Arc::clone(&clients),
            pauses: Arc::default(),
        });
        let (messages, inbox) = mpsc::channel(8);
        let running = tokio::spawn(supervisor.run(inbox));
        Self {
            fake,
            board,
            messages,
            link,
            running,
            at,
            ports,
            clients,
        }
    }

    async fn stop(self) -> Arc<FakeRuntime> {
        drop(self.messages);
        self.running.await.unwrap();
        self.fake
    }

    async fn send(&mut self, tasks: Vec<AssignedTask>) {
        self.send_with(tasks, TablesDiff::default()).await;
    }

    async fn send_with(&mut self, tasks: Vec<AssignedTask>, tables: TablesDiff) {
        self.at += 1;
        let at = Position {
            epoch: 1,
            index: self.at,
        };
        let (reply, result) = oneshot::channel();
        let update = AssignmentUpdate::Full { at, tasks, tables };
        self.messages
            .send(SupervisorMessage::Update(Box::new(update), reply))
            .await
            .unwrap();
        result.await.unwrap().unwrap();
    }

    async fn until(&self, what: &str, done: impl Fn(&Board, &FakeState) -> bool) {
        let deadline = Instant::now() + Duration::from_secs(20);
        while !done(&self.board, &self.fake.state.lock().unwrap()) {
            assert!(Instant::now() < deadline, "{what}: {:?}", self.board.all());
            tokio::task::yield_now().await;
        }
    }

    async fn until_state(&self, number: u32, state: TaskState) {
        let id = assigned(number).id;
        let is = |board: &Board| board.get(&id).is_some_and(|posted| posted.report.state == state);
        self.until(&format!("task {number} {state:?}"), |board, _| is(board))
            .await;
    }
}

fn open(dir: &std::path::Path) -> (Disk, StoredState) {
    let deadline = Instant::now() + Duration::from_secs(20);
    loop {
        match Disk::open(dir) {
            Ok(opened) => return opened,
            Err(error) if Instant::now() > deadline => panic!("{error:?}"),
            Err(_) => std::thread::yield_now(),
        }
    }
}

fn container(number: u32) -> ContainerId {
    container_of(&assigned(number).id, 0).unwrap()
}

fn with_image(number: u32, image: &str) -> AssignedTask {
    let mut task = assigned(number);
    task.spec.container.image = image.to_owned();
    task
}

#[tokio::test]
async fn tasks_run_stop_and_are_forgotten() {
    let dir = tempfile::tempdir().unwrap();
    let mut rig = Rig::start(dir.path(), Arc::default(), "a").await;
    rig.send(vec![assigned(1), with_image(2, "missing"), with_image(3, "slow")])
        .await;
    rig.until_state(1, TaskState::Running).await;
    rig.until_state(2, TaskState::Rejected).await;
    rig.until_state(3, TaskState::Preparing).await;
    let mut stopped = [assigned(1), with_image(3, "slow")];
    for task in &mut stopped {
        task.desired = DesiredState::Shutdown;
    }
    rig.send(stopped.to_vec()).await;
    rig.until_state(1, TaskState::Shutdown).await;
    rig.until_state(3, TaskState::Shutdown).await;
    rig.send(vec![]).await;
    rig.until("all forgotten", |board, state| {
        board.all().is_empty() && state.removed.contains(&container(1))
    })
    .await;
}

#[tokio::test]
async fn task_waits_for_secrets() {
    let dir = tempfile::tempdir().unwrap();
    let mut rig = Rig::start(dir.path(), Arc::default(), "a").await;
    let mut task = assigned(1);
    task.spec.container.payloads = vec![PayloadUse {
        kind: PayloadKind::Secret,
        source: "key".to_owned(),
        target: "/run/secrets/key".to_owned(),
        uid: 0,
        gid: 0,
        mode: 0o400,
    }];
    rig.send(vec![task.clone()]).await;
    let message = "waiting for its secrets and configs: no manager answers";
    rig.until("the reason is reported", |board, _| {
        board
            .get(&task.id)
            .is_some_and(|posted| posted.report.message == message)
    })
    .await;
    rig.fake.state.lock().unwrap().has_contents = true;
    rig.until_state(1, TaskState::Running).await;
    let forgotten = |state: &FakeState| state.forgotten.contains(&task.id);
    assert!(!forgotten(&rig.fake.state.lock().unwrap()));
    // During a session the exit is final, because the managers create a new task.
    rig.fake.exit(&container(1), 1);
    rig.until("the payloads are released", |_, state| forgotten(state))
        .await;
    assert!(rig.fake.state.lock().unwrap().gathered.contains(&container(1)));
}

#[tokio::test]
async fn a_panic_fails_its_own_task_only() {
    let dir = tempfile::tempdir().unwrap();
    let mut rig = Rig::start(dir.path(), Arc::default(), "a").await;
    rig.send(vec![assigned(1), with_image(2, "panics")]).await;
    rig.until_state(2, TaskState::Failed).await;
    rig.until_state(1, TaskState::Running).await;
    let error = rig.board.get(&assigned(2).id).unwrap().report.error.unwrap();
    assert_eq!(
        error,
        "internal error while handling the task: the fetch fell over"
    );
}

#[tokio::test]
async fn restarted_worker_adopts_running_tasks() {
    let dir = tempfile::tempdir().unwrap();
    let mut rig = Rig::start(dir.path(), Arc::default(), "a").await;
    rig.send(vec![assigned(1), assigned(2), assigned(3)]).await;
    for number in [1, 2, 3] {
        rig.until_state(number, TaskState::Running).await;
    }
    rig.fake.exit(&container(3), 4);
    rig.until_state(3, TaskState::Failed).await;
    let fake = rig.stop().await;
    let before = fake.state.lock().unwrap().running.clone();
    let mut rig = Rig::start(dir.path(), fake, "a").await;
    rig.until_state(1, TaskState::Running).await;
    rig.until_state(2, TaskState::Running).await;
    rig.until_state(3, TaskState::Failed).await;
    assert_eq!(rig.fake.state.lock().unwrap().starts, 3);
    assert_eq!(rig.fake.state.lock().unwrap().running, before);
    rig.send(vec![assigned(1)]).await;
    rig.until("the others are gone", |board, state| {
        board.all().len() == 1 && state.running.len() == 1
    })
    .await;
}

#[tokio::test]
async fn exit_during_downtime_keeps_its_time() {
    let dir = tempfile::tempdir().unwrap();
    let mut rig = Rig::start(dir.path(), Arc::default(), "a").await;
    rig.send(vec![assigned(1), assigned(2)]).await;
    rig.until_state(1, TaskState::Running).await;
    rig.until_state(2, TaskState::Running).await;
    rig.fake.exit(&container(2), 3);
    rig.until_state(2, TaskState::Failed).await;
    let fake = rig.stop().await;
    fake.exit(&container(1), 4);
    let rig = Rig::start(dir.path(), fake, "a").await;
    for (number, code) in [(1, 4), (2, 3)] {
        rig.until_state(number, TaskState::Failed).await;
        let posted = rig.board.get(&assigned(number).id).unwrap();
        assert_eq!(posted.report.exit_code, Some(code));
        assert_eq!(posted.wall, clock::to_wall(ENDED_AT), "task {number}");
    }
}

#[tokio::test]
async fn reboot_fails_running_tasks_and_keeps_finished_ones() {
    let dir = tempfile::tempdir().unwrap();
    let mut rig = Rig::start(dir.path(), Arc::default(), "a").await;
    rig.send(vec![assigned(1), assigned(2)]).await;
    rig.until_state(1, TaskState::Running).await;
    rig.until_state(2, TaskState::Running).await;
    rig.fake.exit(&container(2), 0);
    rig.until_state(2, TaskState::Complete).await;
    let created = |rig: &Rig, number| {
        let posted = rig.board.get(&task(number));
        posted.and_then(|posted| posted.report.created)
    };
    let before = [created(&rig, 1), created(&rig, 2)];
    assert!(before.iter().all(Option::is_some), "{before:?}");
    rig.stop().await;
    let rig = Rig::start(dir.path(), Arc::default(), "b").await;
    rig.until_state(1, TaskState::Failed).await;
    rig.until_state(2, TaskState::Complete).await;
    assert_eq!(rig.fake.state.lock().unwrap().starts, 0);
    assert_eq!([created(&rig, 1), created(&rig, 2)], before);
    let lost = rig.board.get(&task(1)).unwrap();
    assert_eq!(lost.report.exit_code, None, "the exit was not observed");
}

#[tokio::test]
async fn booted_without_a_manager_a_task_waits_for_its_dependency() {
    let dir = tempfile::tempdir().unwrap();
    let mut rig = Rig::start(dir.path(), Arc::default(), "a").await;
    let mut db = assigned(1);
    let mut app = assigned(2);
    db.service_name = "db".to_owned();
    db.spec.restart.delay = Some(Duration::from_millis(100));
    app.depends_on.insert("db".to_owned());
    app.spec.restart.delay = Some(Duration::ZERO);
    rig.send(vec![db, app]).await;
    rig.until_state(1, TaskState::Running).await;
    rig.until_state(2, TaskState::Running).await;
    rig.stop().await;
    let rig = Rig::start(dir.path(), Arc::default(), "b").await;
    // The supervisor has not run yet, so it starts without a session, as a daemon does.
    rig.link.send(Connectivity::Lost).unwrap();
    rig.until_state(1, TaskState::Failed).await;
    rig.until_state(2, TaskState::Failed).await;
    rig.link.send(Connectivity::CutOff).unwrap();
    rig.until_state(2, TaskState::Running).await;
    let db = rig.board.get(&task(1)).unwrap();
    let app = rig.board.get(&task(2)).unwrap();
    assert_eq!(db.report.state, TaskState::Running);
    assert!(Some(db.wall) <= app.report.created);
}

#[tokio::test]
async fn restarts_in_place_when_cut_off() {
    let dir = tempfile::tempdir().unwrap();
    let mut rig = Rig::start(dir.path(), Arc::default(), "a").await;
    let mut task = assigned(1);
    task.spec.restart.delay = Some(Duration::ZERO);
    rig.send(vec![task]).await;
    rig.until_state(1, TaskState::Running).await;
    rig.link.send(Connectivity::CutOff).unwrap();
    let again = |board: &Board| {
        board
            .get(&assigned(1).id)
            .is_some_and(|posted| posted.report.attempt == 1)
    };
    rig.fake.exit(&container(1), 1);
    rig.until("a second attempt", |board, _| again(board)).await;
    rig.until_state(1, TaskState::Running).await;
}

#[tokio::test]
async fn removes_orphans_after_full_set() {
    let dir = tempfile::tempdir().unwrap();
    let fake = Arc::new(FakeRuntime::default());
    fake.start(&container(7)).await.unwrap();
    let mut rig = Rig::start(dir.path(), fake, "a").await;
    assert_eq!(rig.fake.state.lock().unwrap().running.len(), 1);
    rig.send(vec![]).await;
    rig.until("the orphan is gone", |_, state| {
        state.removed.contains(&container(7))
    })
    .await;
}

#[tokio::test]
async fn applies_tables_before_stopping_task() {
    let dir = tempfile::tempdir().unwrap();
    let mut rig = Rig::start(dir.path(), Arc::default(), "a").await;
    let mut sketch = TablesBuilder::new();
    sketch.service(1, "web", &[NET], &[]);
    sketch.endpoint(1, 1, Slot::Replica(1), node(1), false);
    sketch.endpoint(2, 1, Slot::Replica(2), node(1), false);
    let all = |sketch: &TablesBuilder| crate::network::full_diff(&sketch.tables());
    rig.send_with(vec![linked(1), linked(2)], all(&sketch)).await;
    rig.until_state(1, TaskState::Running).await;
    rig.until_state(2, TaskState::Running).await;
    assert_eq!(rig.fake.overlay.seen().endpoints.len(), 2);
    assert_eq!(rig.fake.backends(), 4);
    let mut stopped = linked(1);
    stopped.desired = DesiredState::Shutdown;
    sketch.endpoint(1, 1, Slot::Replica(1), node(1), true);
    rig.send_with(vec![stopped.clone(), linked(2)], all(&sketch))
        .await;
    rig.until_state(1, TaskState::Shutdown).await;
    assert_eq!(rig.fake.state.lock().unwrap().killed, [(container(1), 2)]);
    // The other task exits on its own and is removed from the tables without the managers.
    rig.fake.exit(&container(2), 1);
    rig.until_state(2, TaskState::Failed).await;
    rig.until("both are removed", |_, state| state.removed.len() == 2)
        .await;
    assert_eq!(rig.fake.backends(), 0);
    assert!(rig.fake.overlay.seen().endpoints.is_empty());
}

#[tokio::test]
async fn resumes_stop_of_unhealthy_task_after_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut rig = Rig::start(dir.path(), Arc::default(), "a").await;
    let mut sketch = TablesBuilder::new();
    sketch.service(1, "web", &[NET], &[]);
    sketch.endpoint(1, 1, Slot::Replica(1), node(1), false);
    let all = crate::network::full_diff(&sketch.tables());
    rig.send_with(vec![linked(1)], all).await;
    rig.until_state(1, TaskState::Running).await;
    let last = rig.board.get(&task(1)).unwrap().report;
    let fake = rig.stop().await;
    // Simulate a daemon that was killed after it stored the stopping report but before it acted on it.
    let (disk, _kept) = open(dir.path());
    let stopping = Report {
        wait: Some(WaitCode::Stopping),
        error: Some("unhealthy: refused".to_owned()),
        ..last
    };
    disk.put_report(&task(1), &stopping).await.unwrap();
    drop(disk);
    let before = fake.overlay.seen().tables.len();
    let rig = Rig::start(dir.path(), fake, "a").await;
    rig.until_state(1, TaskState::Failed).await;
    let error = rig.board.get(&task(1)).unwrap().report.error;
    assert_eq!(error.as_deref(), Some("unhealthy: refused"));
    assert_eq!(rig.fake.state.lock().unwrap().killed, [(container(1), 0)]);
    let seen = rig.fake.overlay.seen();
    let since = seen.tables.iter().skip(before);
    let backends = since.flat_map(|tables| tables.groups.values().map(|group| group.backends.len()));
    assert_eq!(backends.max(), Some(0), "the task must never become a backend");
}

#[tokio::test]
async fn runs_hooks_in_order() {
    let dir = tempfile::tempdir().unwrap();
    let mut rig = Rig::start(dir.path(), Arc::default(), "a").await;
    let hook = |command: &str| Hook {
        command: vec![command.to_owned()],
        ..Hook::default()
    };
    let mut hooked = assigned(1);
    hooked.spec.container.post_start = vec![hook("one"), hook("two"), hook("fails"), hook("never")];
    hooked.spec.container.pre_stop = vec![hook("last")];
    rig.send(vec![hooked]).await;
    rig.until_state(1, TaskState::Failed).await;
    let error = rig.board.get(&task(1)).unwrap().report.error;
    assert_eq!(
        error.as_deref(),
        Some("post_start[2] (fails) exited with code 3: no")
    );
    let state = rig.fake.state.lock().unwrap();
    let ran: Vec<&str> = state.hooked.iter().map(|(_, command)| command.as_str()).collect();
    assert_eq!(ran, ["one", "two", "fails", "last"]);
    assert_eq!(state.killed.len(), 1);
}

#[tokio::test]
async fn tables_survive_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut rig = Rig::start(dir.path(), Arc::default(), "a").await;
    let mut sketch = TablesBuilder::new();
    sketch.service(1, "web", &[NET], &[]);
    for number in 1..=3 {
        sketch.endpoint(number, 1, Slot::Replica(number), node(2), false);
    }
    let all = |sketch: &TablesBuilder| crate::network::full_diff(&sketch.tables());
    rig.send_with(vec![], all(&sketch)).await;
    sketch.remove_endpoint(2);
    rig.send_with(vec![], all(&sketch)).await;
    rig.stop().await;
    let (_disk, stored) = open(dir.path());
    assert_eq!(stored.tables, sketch.tables());
}

#[tokio::test]
async fn waits_for_network() {
    let dir = tempfile::tempdir().unwrap();
    let fake = Arc::new(FakeRuntime::default());
    fake.overlay.seen().unready = 1;
    let mut rig = Rig::start(dir.path(), fake, "a").await;
    rig.send(vec![linked(1)]).await;
    rig.until_state(1, TaskState::Running).await;
    assert_eq!(rig.fake.overlay.seen().unready, 0);
}

#[tokio::test]
async fn task_starts_after_client_attaches() {
    let dir = tempfile::tempdir().unwrap();
    let mut rig = Rig::start(dir.path(), Arc::default(), "a").await;
    let mut waiting = assigned(1);
    waiting.spec.container.lifecycle.awaits_client = true;
    rig.send(vec![waiting, assigned(2)]).await;
    rig.until_state(1, TaskState::Ready).await;
    rig.clients.mark_attached(&task(2));
    rig.until_state(2, TaskState::Running).await;
    assert_eq!(rig.fake.state.lock().unwrap().starts, 1);
    rig.clients.mark_attached(&task(1));
    rig.until_state(1, TaskState::Running).await;
}

#[tokio::test]
async fn reports_port_conflict_until_resolved() {
    let dir = tempfile::tempdir().unwrap();
    let mut rig = Rig::start(dir.path(), Arc::default(), "a").await;
    let mut published = linked(1);
    published.ports = vec![shoal_core::model::PublishedPort {
        published_last: 0,
        target: 80,
        published: 8080,
        protocol: shoal_core::model::Protocol::Tcp,
        mode: shoal_core::model::PortMode::Ingress,
        host_ip: None,
    }];
    rig.send(vec![published]).await;
    rig.until_state(1, TaskState::Running).await;
    let waits = |board: &Board| board.get(&task(1)).and_then(|posted| posted.report.wait);
    rig.ports.send_replace(PortConflicts::tcp(8080, "nginx (pid 3)"));
    rig.until("the conflict is reported", |board, _| {
        waits(board) == Some(WaitCode::PortTaken)
    })
    .await;
    rig.ports.send_replace(PortConflicts::default());
    rig.until("the conflict is cleared", |board, _| waits(board).is_none())
        .await;
}
