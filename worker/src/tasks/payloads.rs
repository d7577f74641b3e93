//! Fetches a task's payloads (the contents of its secrets and configs) from a manager, and keeps them in
//! memory while the task may need them.
//!
//! This lets the node restart the task while no manager is reachable. Payloads are never written to disk, so
//! after a daemon restart a task that needs them again waits for a manager.

use crate::session::dial::Dial;
use crate::tasks::assignment::AssignedTask;
use crate::tasks::runtime::TaskRuntime;
use crate::tasks::task::{Failure, Input};
use shoal_agent_runtime::{ContainerId, Contents, PayloadFile, PayloadFiles};
use shoal_api::convert::error_details;
use shoal_api::limits::MAX_MESSAGE_BYTES;
use shoal_api::v1::{self, ErrorCode, payloads_client::PayloadsClient};
use shoal_core::error_chain;
use shoal_core::model::TaskId;
use std::collections::HashMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};
use zeroize::Zeroizing;

/// Delay before retrying a failed fetch.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Timeout for a fetch. A manager may have to find its leader first.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

/// A failure to fetch payloads.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PayloadError {
    /// A temporary failure that is retried, with the reason to show to the user.
    Transient(String),
    Permanent(Failure),
}

/// Waits until a task's payloads are available, and reports the reason while waiting.
pub(crate) async fn await_payloads<R: TaskRuntime>(
    runtime: &R,
    updates: &mpsc::Sender<Input>,
    (task, id): (&AssignedTask, &ContainerId),
) -> Result<(), Failure> {
    let mut reported = None;
    while !task.spec.container.payloads.is_empty() {
        match runtime.prepare_payloads(id, task).await {
            Ok(()) => break,
            Err(PayloadError::Permanent(failure)) => return Err(failure),
            Err(PayloadError::Transient(why)) => {
                if reported.as_ref() != Some(&why) {
                    let message = format!("waiting for its secrets and configs: {why}");
                    // If the task runner is gone, this step is being cancelled.
                    drop(updates.send(Input::Pulling(message)).await);
                    reported = Some(why);
                }
                sleep(RETRY_DELAY).await;
            }
        }
    }
    Ok(())
}

/// Returns the payload files of a task's containers, in the order of its spec.
pub(crate) fn files(task: &AssignedTask) -> Vec<PayloadFile> {
    let payloads = task.spec.container.payloads.iter();
    let file = payloads.map(|payload| PayloadFile {
        target: PathBuf::from(&payload.target),
        variable: payload.variable().map(str::to_owned),
        uid: payload.uid,
        gid: payload.gid,
        mode: payload.mode,
        is_public: payload.kind == shoal_core::model::PayloadKind::Config,
    });
    file.collect()
}

/// The payload files of each task's latest container.
type FilesByTask = HashMap<TaskId, (ContainerId, Arc<PayloadFiles>)>;

/// The in-memory payload files on this node, each set tied to one container. Cheap to clone.
#[derive(Clone)]
pub(crate) struct PayloadCache {
    dial: Arc<dyn Dial>,
    cache: Arc<Mutex<FilesByTask>>,
}

impl std::fmt::Debug for PayloadCache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("PayloadCache")
    }
}

impl PayloadCache {
    pub(crate) fn new(dial: Arc<dyn Dial>) -> Self {
        Self {
            dial,
            cache: Arc::default(),
        }
    }

    /// Ignoring a poisoned lock is safe: every update leaves the map consistent.
    fn cache(&self) -> MutexGuard<'_, FilesByTask> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the files that were prepared for a container.
    pub(crate) fn get(&self, id: &ContainerId, task: &AssignedTask) -> Option<Arc<PayloadFiles>> {
        let cache = self.cache();
        let (owner, files) = cache.get(&task.id)?;
        (owner == id).then(|| Arc::clone(files))
    }

    pub(crate) fn forget(&self, task: &TaskId) {
        self.cache().remove(task);
    }

    /// Prepares a container's files, copying those of the task's previous attempt if they are still cached.
    pub(crate) async fn prepare(&self, id: &ContainerId, task: &AssignedTask) -> Result<(), PayloadError> {
        let last = self.cache().get(&task.id).cloned();
        let make: Box<dyn FnOnce() -> std::io::Result<PayloadFiles> + Send> = match last {
            Some((owner, _)) if owner == *id => return Ok(()),
            Some((_, files)) => Box::new(move || files.copy()),
            None => {
                let contents = self.fetch(task).await?;
                let files = files(task);
                Box::new(move || PayloadFiles::make(files, &contents))
            }
        };
        let created = tokio::task::spawn_blocking(make).await;
        let created = created.unwrap_or_else(|error| Err(std::io::Error::other(error)));
        let created = created.map_err(|error| {
            let message = format!("creating the in-memory files for the task's secrets and configs: {error}");
            PayloadError::Permanent(Failure::new(message))
        })?;
        self.cache()
            .insert(task.id.clone(), (id.clone(), Arc::new(created)));
        Ok(())
    }

    async fn fetch(&self, task: &AssignedTask) -> Result<Contents, PayloadError> {
        let result = timeout(FETCH_TIMEOUT, self.fetch_all(task)).await;
        result.unwrap_or_else(|_elapsed| {
            let message = format!("no manager answered within {} s", FETCH_TIMEOUT.as_secs());
            Err(PayloadError::Transient(message))
        })
    }

    /// Fetches all payloads, which may take several requests.
    async fn fetch_all(&self, task: &AssignedTask) -> Result<Contents, PayloadError> {
        let connection = self.dial.dial().await;
        let connection = connection.map_err(|error| PayloadError::Transient(error_chain(&error)))?;
        let mut client = PayloadsClient::new(connection.channel).max_decoding_message_size(MAX_MESSAGE_BYTES);
        let expected = task.spec.container.payloads.len();
        let mut contents = Contents::with_capacity(expected);
        while contents.len() < expected {
            let request = v1::GetTaskPayloadsRequest {
                task: task.id.to_string(),
                skip: u32::try_from(contents.len()).unwrap_or(u32::MAX),
            };
            let response = client.get_task_payloads(request).await;
            let part = response
                .map_err(|status| classify(&status))?
                .into_inner()
                .payloads;
            if part.is_empty() {
                let found = contents.len();
                let message = format!("expected {expected} secrets and configs, the managers have {found}");
                return Err(PayloadError::Permanent(Failure::new(message)));
            }
            contents.extend(part.into_iter().map(|payload| Zeroizing::new(payload.content)));
        }
        Ok(contents)
    }
}

/// Decides whether a failed fetch is retried. "Not found" is transient: it means that the task is being
/// unassigned, which this node learns shortly.
fn classify(status: &tonic::Status) -> PayloadError {
    let details = error_details(status);
    match details.code() {
        ErrorCode::Invalid | ErrorCode::Unsupported => {
            let message = format!("cannot fetch the task's secrets and configs: {}", details.message);
            PayloadError::Permanent(Failure::new(message))
        }
        _ => PayloadError::Transient(details.message),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tasks::name::container_of;
    use crate::testing::assigned;
    use futures::future::BoxFuture;
    use shoal_api::call::{CallError, Connection};
    use shoal_core::model::{PayloadKind, PayloadUse};
    use tonic::Status;

    struct NoManager;

    impl Dial for NoManager {
        fn dial(&self) -> BoxFuture<'_, Result<Connection, CallError>> {
            self.dial_back("nowhere".to_owned())
        }

        fn dial_back(&self, address: String) -> BoxFuture<'_, Result<Connection, CallError>> {
            Box::pin(std::future::ready(Err(CallError::Address(address))))
        }

        fn avoid(&self, _: &str) {}
    }

    #[tokio::test]
    async fn restart_without_managers_reuses_files() {
        // Creating the file system requires root.
        if !rustix::process::geteuid().is_root() {
            return;
        }
        let mut task = assigned(1);
        task.spec.container.payloads = vec![PayloadUse {
            kind: PayloadKind::Secret,
            source: "key".to_owned(),
            target: "/run/secrets/key".to_owned(),
            uid: 0,
            gid: 0,
            mode: 0o400,
        }];
        let [first, second] = [0, 1].map(|attempt| container_of(&task.id, attempt).unwrap());
        let payloads = PayloadCache::new(Arc::new(NoManager));
        let found = payloads.prepare(&first, &task).await;
        assert!(matches!(found, Err(PayloadError::Transient(_))), "{found:?}");
        let contents = vec![Zeroizing::new(b"hunter2".to_vec())];
        let created = Arc::new(PayloadFiles::make(files(&task), &contents).unwrap());
        payloads.cache().insert(task.id.clone(), (first.clone(), created));
        assert_eq!(payloads.prepare(&second, &task).await, Ok(()));
        assert!(payloads.get(&second, &task).is_some() && payloads.get(&first, &task).is_none());
        payloads.forget(&task.id);
        assert!(payloads.get(&second, &task).is_none());
    }

    #[test]
    fn only_unrecoverable_errors_are_permanent() {
        for (code, refused) in [
            (ErrorCode::Invalid, true),
            (ErrorCode::Unsupported, true),
            (ErrorCode::NotFound, false),
            (ErrorCode::Unavailable, false),
        ] {
            let status: Status = shoal_api::convert::status(shoal_api::convert::Details::new(code, "why"));
            let found = matches!(classify(&status), PayloadError::Permanent(_));
            assert_eq!(found, refused, "{code:?}");
        }
    }
}
