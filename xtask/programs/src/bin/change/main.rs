//! Measures how long a worker takes to apply a change: `change DIRECTORY-OF-PROGRAMS`.
//!
//! It runs a complete worker, with its state on disk and its network in private namespaces, against a minimal
//! manager. Each change removes or restores one endpoint among 1,000 services of ten. Output lines:
//! - `change MS`: from sending the update until the worker has stored and applied it and reads again.
//! - `asking MS`: the same without an update, that is, the round trip.
//! - `disk MS`: storing such an update, alone.
//! - `replace-SIZE MS` and `burst-SIZE MS`: CPU time per replaced task of one service; see `replace`.

#![expect(clippy::print_stdout, reason = "a command-line tool")]

mod cluster;
mod manager;
mod replace;

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use cluster::{SERVICES, change, ended_tasks, node, tables};
use manager::{Manager, Session};
use nix::sched::{CloneFlags, unshare};
use shoal_agent_runtime::{Runtime, RuntimeConfig};
use shoal_core::model::Role;
use shoal_core::plan::dispatcher::TablesDiff;
use shoal_overlay_net::{NetConfig, purge};
use shoal_worker::local::NodeFacts;
use shoal_worker::network::NodeNetConfig;
use shoal_worker::tasks::assignment::{AssignmentSet, ChangedTasks};
use shoal_worker::tasks::disk::Disk;
use shoal_worker::{ImageLimits, Worker, WorkerConfig};
use tokio::sync::watch;

type Outcome<T> = Result<T, Box<dyn Error>>;

const CHANGES: u32 = 50;
/// The pause before each change, so that the worker is idle and does not merge the three updates of a round.
const IDLE_PAUSE: Duration = Duration::from_millis(250);

fn main() -> Outcome<()> {
    let programs = std::env::args_os()
        .nth(1)
        .ok_or("expected the directory of the programs")?;
    // Unshare before spawning any thread, so that all threads inherit the namespaces.
    unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS)?;
    let private = rustix::mount::MountPropagationFlags::PRIVATE | rustix::mount::MountPropagationFlags::REC;
    rustix::mount::mount_change("/", private)?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()?;
    // Use a real disk, since syncing to memory would cost nothing.
    let dir = PathBuf::from(format!("/var/tmp/shoal-change-{}", std::process::id()));
    let outcome = runtime.block_on(measure(&dir, Path::new(&programs)));
    std::fs::remove_dir_all(&dir)?;
    outcome
}

async fn measure(dir: &Path, programs: &Path) -> Outcome<()> {
    let net = NetConfig {
        tag: tag().parse()?,
        run_dir: dir.join("net"),
        program: programs.join("shoal-net"),
        keys: None,
        devices: BTreeMap::new(),
    };
    let outcome = measure_session(dir, programs, net.clone()).await;
    purge(net).await?;
    outcome?;
    measure_disk(&dir.join("kept")).await
}

async fn measure_session(dir: &Path, programs: &Path, net: NetConfig) -> Outcome<()> {
    let runtime = Runtime::open(RuntimeConfig {
        delegated_cgroup: None,
        state_dir: dir.join("state"),
        run_dir: dir.join("run"),
        logs_dir: dir.join("logs"),
        volumes_dir: dir.join("volumes"),
        tag: tag(),
        shim: programs.join("shoal-shim"),
        spawn: programs.join("shoal-spawn"),
        registries: Default::default(),
        cdi_dirs: Vec::new(),
        favordynmods: false,
        reserved_memory: None,
    })
    .await?;
    let config = WorkerConfig {
        http_program: "shoal-http".into(),
        peers: None,
        logs: Default::default(),
        events: Default::default(),
        start_reported: Default::default(),
        hostname: "example".to_owned(),
        state_dir: dir.join("worker"),
        facts: NodeFacts {
            data_program: Default::default(),
            node_id: node().to_string(),
            cluster_id: String::new(),
            role: watch::Sender::new(Role::Worker).subscribe(),
            version: String::new(),
            state_dir: dir.join("state"),
            run_dir: dir.join("run"),
        },
        address: String::new(),
        node: node(),
        labels: BTreeMap::new(),
        generic: BTreeMap::new(),
        side: NodeNetConfig {
            tag: tag().parse()?,
            open_host_ports: BTreeSet::new(),
        },
        net,
        images: ImageLimits::default(),
    };
    let (manager, mut sessions) = Manager::new();
    let worker = Worker::start(config, runtime, Arc::new(manager)).await?;
    let mut session = sessions.recv().await.ok_or("the worker opened no session")?;
    let measured = changes(&mut session).await;
    let mut network = worker.view().watch_network();
    worker.stop().await;
    // The channel closes once the network's tasks have ended. Until then, they would restart a purged `shoal-net`.
    while network.changed().await.is_ok() {}
    measured
}

async fn changes(session: &mut Session) -> Outcome<()> {
    session.welcome().await?;
    let tasks = ended_tasks();
    let expected = tasks.len();
    session.send_full(tasks, TablesDiff::full(tables()?)).await?;
    session.sync().await?;
    // Wait for the task reports, so that they are not measured.
    session.wait_for_reports(expected).await?;
    for round in 0..CHANGES {
        tokio::time::sleep(IDLE_PAUSE).await;
        let start = Instant::now();
        session.send_diff(change(SERVICES / 2, round % 2 == 0)?).await?;
        session.sync().await?;
        println!("change {}", millis(start));
        let start = Instant::now();
        session.sync().await?;
        println!("asking {}", millis(start));
    }
    replace::measure(session).await
}

/// Measures only the time that it takes to store a change on disk.
async fn measure_disk(dir: &Path) -> Outcome<()> {
    let path = dir.to_owned();
    let (disk, _nothing) = tokio::task::spawn_blocking(move || Disk::open(&path)).await??;
    let mut set = AssignmentSet::default();
    let untouched = ChangedTasks::default();
    disk.put_assignments(&set, &untouched, &TablesDiff::full(tables()?), "boot")
        .await?;
    for round in 0..CHANGES {
        set.at.index += 1;
        let change = change(SERVICES / 2, round % 2 == 0)?;
        let start = Instant::now();
        disk.put_assignments(&set, &untouched, &change, "boot").await?;
        println!("disk {}", millis(start));
    }
    Ok(())
}

fn tag() -> String {
    format!("{:08x}", std::process::id())
}

fn millis(start: Instant) -> f64 {
    start.elapsed().as_secs_f64() * 1000.0
}
