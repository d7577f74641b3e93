//! Tracks the sources of bind mounts on this node and reports them in its description.
//!
//! The scheduler passes over nodes that lack a path, and keeps a task with a folder that holds its data. A task whose path
//! is missing waits here until the leader has decided whether it moves on (`shoal_core::host_paths`).

mod probe;
mod records;

use crate::assignment::AssignedTask;
use crate::dial::Dial;
use crate::docker_socket::DockerSocket;
use crate::keeper::chain;
use crate::runtime::TaskRuntime;
use crate::task::Input;
use probe::Probe;
use records::Records;
use shoal_api::convert::details_of;
use shoal_api::v1::{self, ErrorCode, host_paths_client::HostPathsClient};
use shoal_core::host_paths::binds;
use shoal_core::model::{HostPath, NodeDescription, Slot};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

/// Interval at which tracked paths are checked again, so that a path which an operator creates or removes is noticed.
const REFRESH: Duration = Duration::from_secs(3);

/// Pause before the leader is asked again.
const RETRY: Duration = Duration::from_secs(1);

/// The leader may wait some seconds for other nodes.
const TIMEOUT: Duration = Duration::from_secs(30);

/// How [`HostPaths::inspect`] treats a path. Each action includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Action {
    Look,
    /// Adds the path to the description.
    Report,
    /// Marks a folder on a local file system as a replica's data.
    Hold,
    /// Creates a missing folder.
    Create,
    /// Marks the folder as a project's data.
    Claim,
}

/// The result of inspecting one path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PathStatus {
    pub(crate) state: HostPath,
    pub(crate) on_network: bool,
}

/// Cheap to clone.
#[derive(Clone)]
pub(crate) struct HostPaths(Arc<Shared>);

struct Shared {
    records: Mutex<Records>,
    description: watch::Sender<NodeDescription>,
    docker: DockerSocket,
    dial: Arc<dyn Dial>,
}

impl std::fmt::Debug for HostPaths {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("HostPaths")
    }
}

/// Waits until the task's bound paths exist or may be created, and reports the reason while it waits.
pub(crate) async fn await_paths<R: TaskRuntime>(
    runtime: &R,
    news: &mpsc::Sender<Input>,
    task: &AssignedTask,
) {
    let mut reported = None;
    while let Err(reason) = runtime.prepare_paths(task).await {
        if reported.as_ref() != Some(&reason) {
            // A keeper that is gone cancels this step.
            drop(news.send(Input::Pulling(reason.clone())).await);
            reported = Some(reason);
        }
        sleep(RETRY).await;
    }
}

impl HostPaths {
    /// Reads the records and puts them into the description, which must not have been sent yet.
    pub(crate) async fn open(
        file: PathBuf,
        description: watch::Sender<NodeDescription>,
        docker: DockerSocket,
        dial: Arc<dyn Dial>,
    ) -> io::Result<Self> {
        let records = spawn_blocking(move || Records::open(file)).await??;
        description.send_modify(|description| description.host_paths = records.states());
        Ok(Self(Arc::new(Shared {
            records: Mutex::new(records),
            description,
            docker,
            dial,
        })))
    }

    /// Returns the state of each path after the action.
    pub(crate) async fn inspect(&self, paths: Vec<String>, action: Action) -> io::Result<Vec<PathStatus>> {
        let shared = Arc::clone(&self.0);
        spawn_blocking(move || shared.inspect(&paths, action)).await?
    }

    /// Reports the paths of tasks that are already here, then keeps all states up to date. Runs until it is dropped.
    pub(crate) async fn refresh(self, in_use: Vec<String>) {
        let (mut paths, mut action) = (in_use, Action::Report);
        loop {
            if !paths.is_empty()
                && let Err(error) = self.inspect(paths, action).await
            {
                tracing::warn!(%error, "cannot check the sources of bind mounts");
            }
            sleep(REFRESH).await;
            paths = self.0.description.borrow().host_paths.keys().cloned().collect();
            action = Action::Look;
        }
    }

    /// Creates the task's missing folders unless it belongs on another node. The error is the reason to wait.
    pub(crate) async fn prepare(&self, task: &AssignedTask) -> Result<(), String> {
        let paths = of_task(task);
        if paths.is_empty() {
            return Ok(());
        }
        let statuses = self.inspect(paths, Action::Report).await;
        let statuses = statuses.map_err(|error| format!("checking its bound paths: {error}"))?;
        let missing: Vec<_> = binds(&task.spec.container)
            .zip(statuses)
            .filter_map(|(bind, status)| (status.state == HostPath::Missing).then_some(bind))
            .collect();
        // A global service has no other node to go to.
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
        let folders = missing.iter().filter(|(_, create)| *create);
        let folders = folders.map(|(path, _)| (*path).clone()).collect();
        // Creating the container fails with the same error, and rejects the task.
        drop(self.inspect(folders, Action::Create).await);
        Ok(())
    }

    async fn locate(&self, task: &AssignedTask) -> Result<Option<String>, String> {
        let request = v1::LocateHostPathsRequest {
            task: task.id.to_string(),
        };
        let asking = async {
            let connection = self.0.dial.dial().await.map_err(|error| chain(&error))?;
            match HostPathsClient::new(connection.channel).locate(request).await {
                Ok(answer) => Ok(Some(answer.into_inner().elsewhere).filter(|path| !path.is_empty())),
                // An older manager moves no task.
                Err(status) if details_of(&status).code() == ErrorCode::Unsupported => Ok(None),
                Err(status) => Err(status.message().to_owned()),
            }
        };
        let answer = timeout(TIMEOUT, asking).await;
        answer.unwrap_or_else(|_elapsed| Err("the leader does not answer".to_owned()))
    }
}

/// Returns whether the path is a directory on a file system that no other machine shares.
pub(crate) fn is_local_dir(path: &Path) -> bool {
    let probe = Probe::of(path);
    probe.is_folder && !probe.on_network
}

/// Returns the bind sources of a service's task. Standalone containers never move, so theirs are not tracked.
pub(crate) fn of_task(task: &AssignedTask) -> Vec<String> {
    let binds = binds(&task.spec.container).filter(|_| !task.own);
    binds.map(|(path, _)| path.clone()).collect()
}

impl Shared {
    fn inspect(&self, paths: &[String], action: Action) -> io::Result<Vec<PathStatus>> {
        let mut statuses = Vec::new();
        let mut outcome = Ok(());
        for path in paths {
            if action >= Action::Create && !self.probe(path).exists {
                outcome = outcome.and(std::fs::create_dir_all(path));
            }
            // Outside the lock: a file server that does not answer must only delay its own paths.
            let probe = self.probe(path);
            statuses.push(PathStatus {
                state: self.records().update(path, probe, action),
                on_network: probe.on_network,
            });
        }
        let mut records = self.records();
        if let Err(error) = records.save() {
            tracing::warn!(%error, "cannot save the list of held folders");
        }
        let states = records.states();
        self.description.send_if_modified(|description| {
            let changed = description.host_paths != states;
            description.host_paths = states;
            changed
        });
        outcome.map(|()| statuses)
    }

    fn probe(&self, path: &str) -> Probe {
        let mut probe = Probe::of(Path::new(path));
        probe.exists |= self.docker.stands_in_for(Path::new(path));
        probe
    }

    /// Ignoring a poisoned lock is safe: each update is one insertion or removal.
    fn records(&self) -> MutexGuard<'_, Records> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
