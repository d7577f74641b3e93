//! Removes a container's processes, cgroup, snapshot and run directory. Its log is kept.
//!
//! Every step is idempotent. The run directory is removed last, so that an interrupted removal can be found
//! and resumed.

use std::fs;
use std::io;
use std::path::Path;
use std::time::Duration;

use shoal_images::error_chain;
use shoal_run_dir::layout::{self, RunDir};
use shoal_run_dir::pid::PidRecord;

use crate::container::id::ContainerId;

use super::process::Process;
use super::{Runtime, cgroup, freezer, plugins, volumes};

/// How long to wait for a shim to exit after its container. It only has to flush the log, which takes long
/// only if the disk hangs.
const SHIM_EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Error from removing a container. Calling `remove` again resumes the removal.
#[derive(Debug, thiserror::Error)]
pub enum RemoveError {
    /// A process survived SIGKILL.
    #[error(
        "a process of container {id} (pid {pid}) did not exit after SIGKILL: it may be stuck in the \
         kernel"
    )]
    Stuck {
        /// The container ID.
        id: ContainerId,
        /// The process's PID.
        pid: u32,
    },
    /// A removal step failed.
    #[error("removing {resource} of container {id}")]
    Io {
        /// The container ID.
        id: ContainerId,
        /// The resource that could not be removed.
        resource: String,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
}

impl Runtime {
    /// Kills the container if it is running and removes everything but its log. Idempotent, and succeeds for
    /// an unknown ID.
    pub async fn remove(&self, id: &ContainerId) -> Result<(), RemoveError> {
        let entry = self.inner.entry(id);
        let guard = entry.lock().await;
        self.inner.crash_point("shoald.remove.1-asked");
        self.tear_down(id).await?;
        entry.mark_removed();
        drop(guard);
        self.inner.forget(id);
        Ok(())
    }

    /// Runs the removal steps for a container in any state.
    pub(super) async fn tear_down(&self, id: &ContainerId) -> Result<(), RemoveError> {
        let directory = self.inner.run_dir(id);
        let group = cgroup::for_container(&self.inner.facts.cgroups, &self.inner.config.tag, id.as_str());
        let failed = |resource: &str| {
            let resource = resource.to_owned();
            move |source| RemoveError::Io {
                id: id.clone(),
                resource,
                source,
            }
        };
        let main_process = kill_main_process(&directory).map_err(failed("the main process"))?;
        freezer::thaw(&group).map_err(failed("the cgroup freeze"))?;
        self.stop_shim(id, &directory).await.map_err(failed("the shim"))?;
        // Without a cgroup, the main process has its own PID namespace, and is the last one to exit.
        if let Some(process) = main_process
            && group.hierarchies.is_empty()
            && !process.exits_within(cgroup::KILL_TIMEOUT).await
        {
            let id = id.clone();
            let pid = process.pid;
            return Err(RemoveError::Stuck { id, pid });
        }
        // Usually no process is left, and removing the cgroup proves that.
        let is_removed = cgroup::try_remove(&group).await.is_ok();
        if !is_removed && let Err(stuck) = cgroup::kill_all(&group).await {
            return Err(RemoveError::Stuck {
                id: id.clone(),
                pid: stuck.0,
            });
        }
        self.inner.crash_point("shoald.remove.2-killed");
        if !is_removed {
            cgroup::remove(&group).await.map_err(failed("the cgroup"))?;
        }
        self.inner.crash_point("shoald.remove.3-cgroup-gone");
        let moved = Box::pin(self.move_logs_out(id)).await;
        moved.map_err(failed("the log of a SQLite database"))?;
        let released = self.inner.snapshots.release(id.as_str()).await;
        released
            .map_err(|error| io::Error::other(error_chain(&error)))
            .map_err(failed("the snapshot"))?;
        self.inner.crash_point("shoald.remove.4-snapshot-released");
        let volumes = volumes::volume_names(&directory);
        // The spec goes first. With it but without its exit record, the container would seem to use its volumes again.
        let spec = tokio::fs::remove_file(directory.join(layout::SPEC)).await;
        for result in [spec, tokio::fs::remove_dir_all(directory.path()).await] {
            match result {
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                other => other.map_err(failed("the run directory"))?,
            }
        }
        self.inner.volumes.plugins().unregister(id);
        Box::pin(volumes::release(&self.inner, volumes)).await;
        let unshared = plugins::unshare_unused(&self.inner).await;
        unshared.map_err(failed("a plugin's propagated mount"))?;
        self.inner.crash_point("shoald.remove.5-directory-gone");
        Ok(())
    }

    /// Waits for the shim to exit with its container, and kills it on timeout or if no container was created.
    async fn stop_shim(&self, id: &ContainerId, directory: &RunDir) -> io::Result<()> {
        let recorded = PidRecord::read(&directory.join(layout::SHIM_PID)).map_err(io::Error::other)?;
        let created = directory.join(layout::INIT_PID).exists();
        let shim = match recorded {
            Some(record) => Process::from_record(&record)?,
            None if directory.path().exists() => find_shim(&self.inner.config.tag, id)?,
            None => None,
        };
        let Some(shim) = shim else { return Ok(()) };
        let exited = created && shim.exits_within(SHIM_EXIT_TIMEOUT).await;
        if !exited {
            shim.signal(libc::SIGKILL)?;
            if !shim.exits_within(SHIM_EXIT_TIMEOUT).await {
                return Err(io::Error::other(format!(
                    "the shim (pid {}) did not exit after SIGKILL",
                    shim.pid
                )));
            }
        }
        Ok(())
    }
}

/// Kills the main process, and returns it if it still existed.
fn kill_main_process(directory: &RunDir) -> io::Result<Option<Process>> {
    let record = PidRecord::read(&directory.join(layout::INIT_PID)).map_err(io::Error::other)?;
    let process = record.as_ref().map(Process::from_record).transpose()?.flatten();
    process
        .iter()
        .try_for_each(|process| process.signal(libc::SIGKILL))?;
    Ok(process)
}

/// Finds a shim that has not yet recorded its PID, by the tag and ID on its command line.
fn find_shim(tag: &str, id: &ContainerId) -> io::Result<Option<Process>> {
    let suffix = format!("\0{tag}\0{id}\0");
    for entry in fs::read_dir("/proc")? {
        let Some(pid) = entry?
            .file_name()
            .to_str()
            .and_then(|name| name.parse::<u32>().ok())
        else {
            continue;
        };
        if !shoal_run_dir::pid::is_host_root(pid) {
            continue;
        }
        let line = Path::new("/proc").join(pid.to_string()).join("cmdline");
        let line = fs::read(line).unwrap_or_default();
        if String::from_utf8_lossy(&line).ends_with(&suffix) {
            return Process::from_pid(pid);
        }
    }
    Ok(None)
}
