//! Tracks the host paths that tasks bind-mount, and reports them to the managers in the node description.
//!
//! The scheduler skips nodes that lack a path, and pins a task to the directory that holds its data. A task
//! whose path is missing waits here until the leader has decided whether to move it
//! (`shoal_core::data::host_paths`).

mod probe;
mod records;

use crate::data::ledger::DataLedger;
use crate::session::dial::Dial;
use crate::tasks::assignment::AssignedTask;
use crate::tasks::docker_socket::DockerSocket;
use crate::tasks::runtime::TaskRuntime;
use crate::tasks::task::Input;
pub(crate) use probe::PathProbe;
use records::Records;
use shoal_api::v1::{self, host_paths_client::HostPathsClient};
use shoal_core::data::host_paths::binds;
use shoal_core::error_chain;
use shoal_core::model::{HostPath, NodeDescription, Slot};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

/// Interval at which tracked paths are rechecked, to notice paths that an operator creates or removes.
const REFRESH_INTERVAL: Duration = Duration::from_secs(3);

/// Delay before querying the leader again.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Timeout for asking the leader whether another node has a missing path. The leader may wait several seconds
/// for other nodes.
const LOCATE_TIMEOUT: Duration = Duration::from_secs(30);

/// What [`HostPaths::inspect`] does with a path. Each action also does what the variants above it do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Action {
    Check,
    /// Starts reporting the path to the managers in the node description.
    Report,
    /// Marks a directory on a local file system as holding a replica's data, which pins the replica to this
    /// node.
    Hold,
    /// Creates a missing directory.
    Create,
    /// Marks the directory as holding a compose project's data.
    Claim,
}

/// The result of inspecting one path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PathStatus {
    pub(crate) state: HostPath,
    pub(crate) on_network: bool,
}

/// The tracker of this node's bind sources. Cheap to clone.
#[derive(Clone)]
pub(crate) struct HostPaths(Arc<Shared>);

struct Shared {
    records: Mutex<Records>,
    description: watch::Sender<NodeDescription>,
    docker: DockerSocket,
    ledger: DataLedger,
    dial: Arc<dyn Dial>,
}

impl std::fmt::Debug for HostPaths {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("HostPaths")
    }
}

/// The reason why a task cannot have its mounts yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MountWait {
    MissingData(String),
    /// The leader decides whether the task moves to a node that has its bind source.
    Placement(String),
}

/// Waits until the task's data and bind sources exist or may be created, and reports the reason while waiting.
pub(crate) async fn await_paths<R: TaskRuntime>(
    runtime: &R,
    updates: &mpsc::Sender<Input>,
    task: &AssignedTask,
) {
    let mut reported = None;
    while let Err(reason) = runtime.prepare_paths(task).await {
        if reported.as_ref() != Some(&reason) {
            let input = match reason.clone() {
                MountWait::MissingData(message) => Input::AwaitingData(Some(message)),
                MountWait::Placement(message) => Input::Pulling(message),
            };
            // If the task runner is gone, this step is being cancelled.
            drop(updates.send(input).await);
            reported = Some(reason);
        }
        sleep(RETRY_DELAY).await;
    }
    if matches!(reported, Some(MountWait::MissingData(_))) {
        drop(updates.send(Input::AwaitingData(None)).await);
    }
}

impl HostPaths {
    /// Loads the tracked paths from `file` and adds them to the node description. Call this before the
    /// description is first sent to a manager.
    pub(crate) async fn open(
        file: PathBuf,
        description: watch::Sender<NodeDescription>,
        docker: DockerSocket,
        ledger: DataLedger,
        dial: Arc<dyn Dial>,
    ) -> io::Result<Self> {
        let records = spawn_blocking(move || Records::open(file)).await??;
        description.send_modify(|description| description.host_paths = records.states());
        Ok(Self(Arc::new(Shared {
            records: Mutex::new(records),
            description,
            docker,
            ledger,
            dial,
        })))
    }

    /// Returns the state of each path after the action.
    pub(crate) async fn inspect(&self, paths: Vec<String>, action: Action) -> io::Result<Vec<PathStatus>> {
        let shared = Arc::clone(&self.0);
        spawn_blocking(move || shared.inspect(&paths, action)).await?
    }

    /// Stops tracking a path whose data has moved to another node.
    pub(crate) async fn forget(&self, path: &str) -> io::Result<()> {
        self.0.records().remove(path);
        self.inspect(Vec::new(), Action::Check).await.map(drop)
    }

    /// Starts reporting `in_use`, the bind sources of existing tasks, then rechecks all tracked paths
    /// periodically. Runs until it is dropped.
    pub(crate) async fn refresh(self, in_use: Vec<String>) {
        // An earlier release may have created data folders without an identity.
        let states = self.0.records().states();
        for (path, state) in states {
            if state >= HostPath::Held {
                // The task that writes there reports the failure.
                drop(self.0.ledger.record(&path, None).await);
            }
        }
        let mut paths = in_use;
        let mut action = Action::Report;
        loop {
            if !paths.is_empty()
                && let Err(error) = self.inspect(paths, action).await
            {
                tracing::warn!(%error, "cannot check the sources of bind mounts");
            }
            sleep(REFRESH_INTERVAL).await;
            paths = self.0.description.borrow().host_paths.keys().cloned().collect();
            action = Action::Check;
        }
    }

    /// Creates the task's missing bind source directories, unless the leader finds them on another node. An
    /// error means that the task must wait, and contains the reason.
    pub(crate) async fn prepare(&self, task: &AssignedTask) -> Result<(), String> {
        let paths = bind_sources(task);
        if paths.is_empty() {
            return Ok(());
        }
        let statuses = self.inspect(paths, Action::Report).await;
        let statuses = statuses.map_err(|error| format!("checking its bound paths: {error}"))?;
        let missing: Vec<_> = binds(&task.spec.container)
            .zip(statuses)
            .filter_map(|(bind, status)| (status.state == HostPath::Missing).then_some(bind))
            .collect();
        // A global service's task cannot move to another node.
        let (Some((first, _)), Slot::Replica(_)) = (missing.first(), &task.slot) else {
            return Ok(());
        };
        match self.locate(task).await {
            Ok(None) => {}
            Ok(Some(path)) => return Err(format!("{path} is missing here: moving on to a node that has it")),
            Err(reason) => {
                return Err(format!(
                    "{first} is missing here: asking whether another node has it: {reason}"
                ));
            }
        }
        let dirs = missing.iter().filter(|(_, create)| *create);
        let dirs = dirs.map(|(path, _)| (*path).clone()).collect();
        // Ignore errors: creating the container fails with the same error and rejects the task.
        drop(self.inspect(dirs, Action::Create).await);
        Ok(())
    }

    async fn locate(&self, task: &AssignedTask) -> Result<Option<String>, String> {
        let request = v1::LocateHostPathsRequest {
            task: task.id.to_string(),
        };
        let call = async {
            let connection = self.0.dial.dial().await.map_err(|error| error_chain(&error))?;
            match HostPathsClient::new(connection.channel).locate(request).await {
                Ok(response) => Ok(Some(response.into_inner().elsewhere).filter(|path| !path.is_empty())),
                Err(status) => Err(status.message().to_owned()),
            }
        };
        let response = timeout(LOCATE_TIMEOUT, call).await;
        response.unwrap_or_else(|_elapsed| Err("the leader does not answer".to_owned()))
    }
}

/// Returns whether the path is a directory on a file system that no other machine shares.
pub(crate) fn is_local_dir(path: &Path) -> bool {
    let probe = PathProbe::new(path);
    probe.is_dir && !probe.on_network
}

/// Returns the bind sources of a service's task. Standalone containers never move, so theirs are not tracked.
pub(crate) fn bind_sources(task: &AssignedTask) -> Vec<String> {
    if task.own {
        return Vec::new();
    }
    binds(&task.spec.container)
        .map(|(path, _)| path.clone())
        .collect()
}

impl Shared {
    fn inspect(&self, paths: &[String], action: Action) -> io::Result<Vec<PathStatus>> {
        let mut statuses = Vec::new();
        let mut outcome = Ok(());
        for path in paths {
            if action >= Action::Create && !self.probe(path).exists {
                outcome = outcome.and(std::fs::create_dir_all(path));
            }
            // Probe outside the lock, so that an unresponsive file server delays only its own paths.
            let probe = self.probe(path);
            statuses.push(PathStatus {
                state: self.records().update(path, probe, action),
                on_network: probe.on_network,
            });
        }
        let mut records = self.records();
        if let Err(error) = records.save() {
            tracing::warn!(%error, "cannot save the host path records");
        }
        let states = records.states();
        self.description.send_if_modified(|description| {
            let changed = description.host_paths != states;
            description.host_paths = states;
            changed
        });
        outcome.map(|()| statuses)
    }

    fn probe(&self, path: &str) -> PathProbe {
        let mut probe = PathProbe::new(Path::new(path));
        probe.exists |= self.docker.substitutes_for(Path::new(path));
        // A missing data folder keeps its state, so that it is not created and its tasks do not move.
        probe.exists = probe.exists || self.ledger.is_in_missing_folder(path);
        probe
    }

    /// Ignoring a poisoned lock is safe: each update is one insertion or removal.
    fn records(&self) -> MutexGuard<'_, Records> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
