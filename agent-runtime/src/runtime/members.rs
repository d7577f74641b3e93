//! Lists the processes of a container.
//!
//! They are the members of its cgroup. A rootless daemon may have no cgroups. Each of its containers then has its own PID
//! namespace, whose processes the kernel kills when the main one exits.

use std::fs;

use shoal_run_dir::layout;
use shoal_run_dir::pid::{PidRecord, has_ended};

use super::{Inner, cgroup};
use crate::container::id::ContainerId;

impl Inner {
    /// Returns the sorted PIDs of the container's live processes.
    pub(super) fn members(&self, id: &ContainerId) -> Vec<u32> {
        let group = cgroup::for_container(&self.facts.cgroups, &self.config.tag, id.as_str());
        if !group.hierarchies.is_empty() {
            return cgroup::members(&group);
        }
        let main_process = PidRecord::read(&self.run_dir(id).join(layout::INIT_PID));
        main_process
            .ok()
            .flatten()
            .map(|it| in_pid_namespace(&it))
            .unwrap_or_default()
    }
}

fn in_pid_namespace(main_process: &PidRecord) -> Vec<u32> {
    let namespace_of = |pid: u32| fs::read_link(format!("/proc/{pid}/ns/pid")).ok();
    // Check the PID after reading, in case it was reused.
    let Some(namespace) = namespace_of(main_process.pid) else {
        return Vec::new();
    };
    if !main_process.is_current() {
        return Vec::new();
    }
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let mut members = Vec::from_iter(
        pids.filter(|pid| namespace_of(*pid).as_ref() == Some(&namespace) && !has_ended(*pid)),
    );
    members.sort_unstable();
    members
}
