//! The runtime's resource usage operations. Each call reads the cgroup afresh.

use std::path::Path;

use shoal_run_dir::layout;
use shoal_run_dir::pid::PidRecord;

use crate::container::id::ContainerId;
use crate::container::spec::{ContainerSpec, Network};
use crate::stats::detailed::{DetailedStats, read_detailed};
use crate::stats::{Stats, StatsError};

use super::{Runtime, bundle};

impl Runtime {
    /// Reads the container's resource usage. Values from unavailable controllers are omitted.
    pub async fn stats(&self, id: &ContainerId) -> Result<Stats, StatsError> {
        let layout = self.facts().cgroups.clone();
        let group = format!("/shoal-{}/{id}", self.config().tag);
        let read = tokio::task::spawn_blocking(move || crate::stats::read(&layout, Path::new(&group))).await;
        read.unwrap_or_else(|error| {
            Err(StatsError::Read {
                path: id.as_str().into(),
                source: std::io::Error::other(error),
            })
        })
    }

    /// Reads all of the container's counters. Network counters are omitted on the host network.
    pub async fn detailed_stats(&self, id: &ContainerId) -> Result<DetailedStats, StatsError> {
        let layout = self.facts().cgroups.clone();
        let group = format!("/shoal-{}/{id}", self.config().tag);
        let directory = self.inner.run_dir(id);
        let read = move || {
            let spec = bundle::read_json::<ContainerSpec>(&directory.join(layout::SPEC)).ok();
            let has_network = spec.is_some_and(|spec| spec.network != Network::Host);
            let main_process = PidRecord::read(&directory.join(layout::INIT_PID)).ok().flatten();
            let main_process = main_process.filter(|main_process| has_network && main_process.is_current());
            read_detailed(
                &layout,
                Path::new(&group),
                main_process.map(|main_process| main_process.pid),
            )
        };
        tokio::task::spawn_blocking(read).await.unwrap_or_else(|error| {
            Err(StatsError::Read {
                path: id.as_str().into(),
                source: std::io::Error::other(error),
            })
        })
    }
}
