//! The [`Runtime`] handle and its shared state. Each operation has its own submodule.
//!
//! The run directories and the kernel are the source of truth; in-memory state is only a cache. Operations on
//! one container are serialized, and different containers are independent.

mod attach;
mod bundle;
mod cgroup;
mod client;
pub(crate) mod commit;
pub(crate) mod config;
pub(crate) mod create;
pub(crate) mod data_users;
pub(crate) mod exec;
mod exit_monitor;
pub(crate) mod files;
mod freezer;
mod id_ranges;
pub(crate) mod internal;
pub(crate) mod kill;
mod layers;
pub(crate) mod limits;
pub(crate) mod list;
pub(crate) mod logs;
mod members;
pub(crate) mod namespace;
pub(crate) mod open;
pub(crate) mod pause;
mod plugin_mounts;
mod plugins;
mod probe;
mod process;
pub(crate) mod remove;
mod reserve;
mod sealed;
mod secret_values;
mod sharing;
mod sqlite_logs;
pub(crate) mod start;
pub(crate) mod stats;
pub(crate) mod top;
pub(crate) mod usage;
mod volumes;
pub(crate) mod wait;
pub(crate) mod writers;

use std::collections::{BTreeSet, HashMap};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use shoal_images::image::Images;
use shoal_images::snapshot::Snapshots;
use shoal_run_dir::layout::RunDir;
use tokio::sync::watch;

use crate::apparmor::{AppArmor, HostProblem};
use crate::cdi::CdiDevices;
use crate::container::id::ContainerId;
use crate::container::status::Exit;
use crate::host::HostFacts;
use crate::oci_spec::KernelFacts;
use crate::reserve::NodeReserve;
use crate::seccomp::SeccompFilters;
use crate::volumes::Volumes;

use config::RuntimeConfig;

/// The runtime of one node. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Runtime {
    inner: Arc<Inner>,
}

#[derive(Debug)]
struct Inner {
    config: RuntimeConfig,
    facts: HostFacts,
    kernel: KernelFacts,
    /// `shoal-spawn` in a sealed memfd.
    spawn: sealed::SealedProgram,
    images: Images,
    snapshots: Snapshots,
    volumes: Volumes,
    seccomp: SeccompFilters,
    apparmor: AppArmor,
    reserve: Arc<NodeReserve>,
    entries: Mutex<HashMap<ContainerId, Arc<ContainerEntry>>>,
    /// Short-lived containers such as build steps. `list` omits them, because their creator removes them.
    internal: Mutex<BTreeSet<ContainerId>>,
    /// Serializes mounting and unmounting the directories that managed plugins share with the host.
    propagated_mounts: Mutex<()>,
    /// Serializes moving the logs of SQLite databases.
    sqlite_logs: tokio::sync::Mutex<()>,
}

/// In-memory state of one container.
#[derive(Debug)]
struct ContainerEntry {
    operation_lock: tokio::sync::Mutex<()>,
    is_monitored: AtomicBool,
    exit_state: watch::Sender<ExitState>,
    last_kill: watch::Sender<KillAttempt>,
}

/// The result of the latest attempt to send SIGKILL to a container.
#[derive(Debug, Clone, Default)]
enum KillAttempt {
    #[default]
    None,
    Sent,
    /// The kernel refused the signal with this error.
    Refused(String),
}

#[derive(Debug, Clone, Default)]
enum ExitState {
    #[default]
    Pending,
    Exited(Exit),
    Removed,
}

impl Runtime {
    /// Returns the host's properties.
    pub fn facts(&self) -> &HostFacts {
        &self.inner.facts
    }

    /// Returns the host's current problems with AppArmor, CDI and the limits that containers share.
    pub async fn problems(&self) -> Vec<HostProblem> {
        let mut problems: Vec<_> = self.inner.apparmor.problem().await.into_iter().collect();
        problems.extend(self.read_cdi_files().await.problems());
        problems.extend_from_slice(&self.reserve_problems().borrow());
        problems
    }

    /// Reads the CDI files and returns the sorted, fully qualified device names.
    pub async fn cdi_devices(&self) -> Vec<String> {
        self.read_cdi_files().await.names()
    }

    async fn read_cdi_files(&self) -> CdiDevices {
        let directories = self.inner.config.cdi_dirs.clone();
        let read = tokio::task::spawn_blocking(move || CdiDevices::read(&directories)).await;
        // The task only fails when the daemon is shutting down.
        read.unwrap_or_default()
    }

    /// Returns the runtime's configuration.
    pub fn config(&self) -> &RuntimeConfig {
        &self.inner.config
    }

    /// Returns the node's volume store.
    pub fn volumes(&self) -> &Volumes {
        &self.inner.volumes
    }

    /// Returns the node's image store.
    pub fn images(&self) -> &Images {
        &self.inner.images
    }
}

impl Inner {
    fn new(
        config: RuntimeConfig,
        facts: HostFacts,
        kernel: KernelFacts,
        spawn: sealed::SealedProgram,
        (images, volumes, seccomp): (Images, Volumes, SeccompFilters),
    ) -> Self {
        Self {
            apparmor: AppArmor::new(facts.apparmor),
            reserve: reserve::new(&config, &facts),
            config,
            facts,
            kernel,
            spawn,
            snapshots: images.snapshots(),
            images,
            volumes,
            seccomp,
            entries: Mutex::default(),
            internal: Mutex::default(),
            propagated_mounts: Mutex::default(),
            sqlite_logs: tokio::sync::Mutex::default(),
        }
    }

    fn run_dir(&self, id: &ContainerId) -> RunDir {
        RunDir::new(&self.config.run_dir, id.as_str())
    }

    fn existing_entry(&self, id: &ContainerId) -> Option<Arc<ContainerEntry>> {
        let entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        entries.get(id).cloned()
    }

    fn entry(&self, id: &ContainerId) -> Arc<ContainerEntry> {
        let mut entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(
            entries
                .entry(id.clone())
                .or_insert_with(|| Arc::new(ContainerEntry::new())),
        )
    }

    /// Drops a removed container's entry, unless the container has been recreated since.
    fn forget(&self, id: &ContainerId) {
        let mut entries = self.entries.lock().unwrap_or_else(PoisonError::into_inner);
        if entries
            .get(id)
            .is_some_and(|entry| matches!(*entry.exit_state.borrow(), ExitState::Removed))
        {
            entries.remove(id);
        }
    }

    /// Starts a task that watches for the container's exit, unless one is running.
    fn monitor(self: &Arc<Self>, entry: &Arc<ContainerEntry>, id: &ContainerId) {
        if !entry.is_monitored.swap(true, Ordering::AcqRel) {
            entry.exit_state.send_replace(ExitState::Pending);
            entry.last_kill.send_replace(KillAttempt::None);
            tokio::spawn(exit_monitor::watch(
                Arc::clone(self),
                Arc::clone(entry),
                id.clone(),
            ));
        }
    }

    fn crash_point(&self, point: &str) {
        shoal_run_dir::crash::reached(&self.config.run_dir, point);
    }
}

impl ContainerEntry {
    fn new() -> Self {
        Self {
            operation_lock: tokio::sync::Mutex::new(()),
            is_monitored: AtomicBool::new(false),
            exit_state: watch::Sender::default(),
            last_kill: watch::Sender::default(),
        }
    }

    /// Acquires the lock that serializes operations on this container.
    async fn lock(&self) -> tokio::sync::MutexGuard<'_, ()> {
        self.operation_lock.lock().await
    }

    fn publish_exit(&self, exit: Exit) {
        self.exit_state.send_if_modified(|state| {
            let is_first = matches!(state, ExitState::Pending);
            if is_first {
                *state = ExitState::Exited(exit);
            }
            is_first
        });
    }

    fn mark_removed(&self) {
        self.exit_state.send_replace(ExitState::Removed);
    }

    fn is_removed(&self) -> bool {
        matches!(*self.exit_state.borrow(), ExitState::Removed)
    }

    /// Waits for the container to exit. Returns `None` if it was removed before its exit was observed.
    async fn wait_for_exit(&self) -> Option<Exit> {
        let mut state = self.exit_state.subscribe();
        let state = state
            .wait_for(|state| !matches!(state, ExitState::Pending))
            .await
            .ok()?;
        match &*state {
            ExitState::Exited(exit) => Some(exit.clone()),
            ExitState::Pending | ExitState::Removed => None,
        }
    }
}

/// Runs blocking work outside the event loop.
async fn unblock<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> std::io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}
