//! Chooses the host's IDs for containers with a user namespace, and reports whether the host can run them.
//!
//! Their files are on idmapped mounts, so no owner on the disk depends on the choice. A range is in use while a run
//! directory records it.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};

use shoal_run_dir::id_range::IdRange;
use shoal_run_dir::layout::{self, RunDir};

use super::bundle::{io_error, read_json, write_json};
use super::create::CreateError;
use super::{Inner, Runtime, sharing};
use crate::container::id::ContainerId;
use crate::container::spec::ContainerSpec;
use crate::seccomp::KernelVersion;

/// The IDs that neither `useradd` nor systemd assigns, below 2^31, which some programs take for a negative number. They
/// hold 4,094 ranges.
const POOL: std::ops::Range<u32> = 0x7000_0000..0x7ffe_0000;

/// The first kernel whose overlayfs accepts idmapped layers.
const MIN_KERNEL: KernelVersion = KernelVersion { major: 5, minor: 19 };

/// File systems for the state that Linux can idmap, from linux/magic.h: ext4, XFS, Btrfs, F2FS, ZFS and tmpfs.
const IDMAPPED_FILE_SYSTEMS: [rustix::fs::FsWord; 6] = [
    0xef53,
    0x5846_5342,
    0x9123_683e,
    0xf2f5_2010,
    0x2fc1_2fc1,
    0x0102_1994,
];

/// Serializes the choices of this process.
static CHOOSING: Mutex<()> = Mutex::new(());

impl Runtime {
    /// Returns why this host cannot run a container with a user namespace, or `None` if it can.
    pub fn user_namespace_obstacle(&self) -> Option<String> {
        self.inner.user_namespace_obstacle()
    }
}

impl Inner {
    fn user_namespace_obstacle(&self) -> Option<String> {
        if self.facts.rootless {
            return None;
        }
        let release = &self.facts.kernel;
        if KernelVersion::parse(release).is_some_and(|version| version < MIN_KERNEL) {
            let KernelVersion { major, minor } = MIN_KERNEL;
            return Some(format!(
                "it runs Linux {release}; install Linux {major}.{minor} or later"
            ));
        }
        match fs::read_to_string("/proc/sys/user/max_user_namespaces") {
            Ok(limit) if limit.trim() != "0" => {}
            Ok(_) => {
                return Some("they are turned off; raise the sysctl user.max_user_namespaces".to_owned());
            }
            Err(_) => return Some("its kernel was built without them; install another kernel".to_owned()),
        }
        let disk = rustix::fs::statfs(&self.config.state_dir).ok()?;
        (!IDMAPPED_FILE_SYSTEMS.contains(&disk.f_type))
            .then(|| "its state directory has no idmapped mounts; move it to ext4, XFS or Btrfs".to_owned())
    }

    /// Chooses and records the container's range, if it needs one. The run directory must exist.
    pub(super) fn claim_id_range(&self, spec: &ContainerSpec) -> Result<Option<IdRange>, CreateError> {
        if !spec.user_namespace || self.facts.rootless {
            return Ok(None);
        }
        if let Some(obstacle) = self.user_namespace_obstacle() {
            return Err(refusal(format!(
                "this node has no user namespaces for containers: {obstacle}"
            )));
        }
        let _guard = CHOOSING.lock().unwrap_or_else(PoisonError::into_inner);
        let range = match owner(spec) {
            Some(owner) => recorded(&self.run_dir(owner)).ok_or_else(|| {
                refusal(format!("it shares namespaces with {owner}, which has no user namespace; give both one, or neither"))
            })?,
            None => {
                let ids = self.container_ids().map_err(|error| refusal(error.to_string()))?;
                let used = ids.iter().filter_map(|id| recorded(&self.run_dir(id))).collect();
                first_free(&used).ok_or_else(|| refusal("all ranges of IDs are in use; remove some containers".to_owned()))?
            }
        };
        let written = write_json(&self.run_dir(&spec.id).join(layout::ID_RANGE), &range);
        written.map_err(io_error(spec, "recording its range of IDs"))?;
        Ok(Some(range))
    }

    /// Returns the path of the user namespace that the container joins. `None` stands for a new one.
    pub(super) fn joined_user_namespace(&self, spec: &ContainerSpec) -> Result<Option<PathBuf>, CreateError> {
        sharing::namespace(self, ("user_namespace", owner(spec)), "user")
    }
}

/// Returns the range of a container that has one.
pub(super) fn recorded(directory: &RunDir) -> Option<IdRange> {
    read_json(&directory.join(layout::ID_RANGE)).ok()
}

/// Returns the container whose namespaces `spec` shares. They belong to its user namespace.
fn owner(spec: &ContainerSpec) -> Option<&ContainerId> {
    [&spec.network_of, &spec.pid_of, &spec.ipc_of]
        .into_iter()
        .flatten()
        .next()
}

fn first_free(used: &BTreeSet<IdRange>) -> Option<IdRange> {
    let all = (0..)
        .map(|index| POOL.start + index * IdRange::SIZE)
        .take_while(|first| POOL.contains(first));
    all.map(|first| IdRange { first })
        .find(|range| !used.contains(range))
}

fn refusal(message: String) -> CreateError {
    CreateError::Spec {
        field: "user_namespace".to_owned(),
        message,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_do_not_overlap_and_are_used_again() {
        let mut used = BTreeSet::new();
        while let Some(range) = first_free(&used) {
            assert!(
                used.last()
                    .is_none_or(|last: &IdRange| last.first + IdRange::SIZE == range.first)
            );
            used.insert(range);
        }
        assert_eq!(used.len(), 4094);
        let released = used.pop_first();
        assert_eq!(first_free(&used), released);
    }
}
