//! Connects the node's reserve to the runtime: keeps the shared limits in force, and reports when they are reached.

use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use shoal_run_dir::conf::ShimConf;
use shoal_run_dir::layout::RunDir;
use tokio::sync::watch;

use super::config::RuntimeConfig;
use super::{Inner, Runtime, cgroup};
use crate::apparmor::HostProblem;
use crate::container::id::ContainerId;
use crate::host::HostFacts;
use crate::reserve::{NodeReserve, OomCause, ParentCgroup};

/// Interval between checks, as for the usage of tasks. A check reads about ten small files.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

impl Runtime {
    /// Returns the problems with the limits that all containers share, and their changes. [`Self::problems`]
    /// includes them.
    pub fn reserve_problems(&self) -> watch::Receiver<Vec<HostProblem>> {
        self.inner.reserve.problems()
    }

    /// Returns the limit at which the kernel killed a process of the container, which must have had such a kill.
    pub fn oom_cause(&self, id: &ContainerId) -> OomCause {
        oom_cause(&self.inner.run_dir(id))
    }
}

pub(super) fn new(config: &RuntimeConfig, facts: &HostFacts) -> Arc<NodeReserve> {
    let parent = ParentCgroup::of(&cgroup::for_container(&facts.cgroups, &config.tag, "any"));
    Arc::new(NodeReserve::new(
        parent,
        Path::new("/proc"),
        config.reserved_memory,
    ))
}

/// Sets the shared limits. The caller's container must exist, so that the parent cgroup cannot be removed meanwhile.
pub(super) async fn enforce(inner: &Inner) {
    let reserve = Arc::clone(&inner.reserve);
    // The task only fails when the daemon is shutting down.
    let _cancelled = tokio::task::spawn_blocking(move || reserve.enforce()).await;
}

/// Checks the shared limits until the runtime is dropped. The first check covers the adopted containers.
pub(super) async fn monitor(reserve: Weak<NodeReserve>) {
    while let Some(reserve) = reserve.upgrade() {
        // The task only fails when the daemon is shutting down.
        let _cancelled = tokio::task::spawn_blocking(move || reserve.check(SystemTime::now())).await;
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

pub(super) fn oom_cause(directory: &RunDir) -> OomCause {
    let file = ShimConf::read(directory.path())
        .ok()
        .and_then(|conf| conf.oom_file);
    file.map_or(OomCause::Unknown, |file| OomCause::read(&file))
}
