//! Probes the host when the runtime opens, and rejects a host that cannot run containers.

use std::fs;
use std::path::Path;

use super::cgroup;
use super::open::OpenError;
use crate::host::{CgroupHierarchy, CgroupLayout, CgroupVersion, HostFacts};
use crate::seccomp::KernelVersion;

impl HostFacts {
    /// Reads the facts from the kernel.
    pub(super) fn probe(delegated_cgroup: Option<&Path>) -> Result<Self, OpenError> {
        let read = |path: &str| {
            fs::read_to_string(path).map_err(|source| OpenError::Path {
                path: path.into(),
                source,
            })
        };
        let names = rustix::system::uname();
        let text = |name: &std::ffi::CStr| name.to_string_lossy().into_owned();
        check_kernel(&text(names.release()))?;
        let memory = read("/proc/meminfo")?;
        let memory = memory.lines().find_map(|line| line.strip_prefix("MemTotal:"));
        let memory = memory.and_then(|rest| rest.trim().strip_suffix("kB")?.trim().parse::<u64>().ok());
        let rootless = shoal_images::rootless::is_rootless();
        let cgroups = if rootless {
            delegated_cgroups(delegated_cgroup)
        } else {
            mounted_cgroups(&read("/proc/self/mountinfo")?)?
        };
        Ok(Self {
            cpus: std::thread::available_parallelism()
                .map_or(1, |n| u32::try_from(n.get()).unwrap_or(u32::MAX)),
            memory: memory.unwrap_or(0).saturating_mul(1024),
            os: "linux".to_owned(),
            architecture: architecture(names.machine().to_bytes()),
            kernel: text(names.release()),
            hostname: text(names.nodename()),
            cgroups,
            // Only root can load a profile.
            apparmor: !rootless
                && fs::read_to_string("/sys/module/apparmor/parameters/enabled")
                    .is_ok_and(|on| on.starts_with('Y')),
            rootless,
        })
    }
}

/// Returns the host's hierarchies, which must include the devices controller.
fn mounted_cgroups(mountinfo: &str) -> Result<CgroupLayout, OpenError> {
    let mounts = cgroup::visible_mounts(mountinfo);
    let v2_controllers = |dir: &Path| read_names(&dir.join("cgroup.controllers"));
    let cgroups = cgroup::probe(&mounts, v2_controllers).ok_or_else(|| OpenError::Host {
        missing: "no control groups are mounted below /sys/fs/cgroup".to_owned(),
        advice: "containers need them: mount cgroup2 there, or boot with them enabled".to_owned(),
    })?;
    if !cgroups.has("devices") {
        return Err(OpenError::Host {
            missing: "the devices cgroup controller is not mounted".to_owned(),
            advice: "without it a container could open every device of the host: enable it in the kernel"
                .to_owned(),
        });
    }
    Ok(cgroups)
}

/// Returns the layout of a rootless daemon. It needs no devices controller: the permissions of its user apply.
fn delegated_cgroups(delegated: Option<&Path>) -> CgroupLayout {
    let hierarchy = delegated.map(|dir| CgroupHierarchy {
        mount_point: dir.to_owned(),
        controllers: read_names(&dir.join("cgroup.subtree_control")),
    });
    CgroupLayout {
        version: CgroupVersion::V2,
        hierarchies: hierarchy.into_iter().collect(),
    }
}

fn read_names(file: &Path) -> Vec<String> {
    let names = fs::read_to_string(file).unwrap_or_default();
    names.split_ascii_whitespace().map(str::to_owned).collect()
}

/// The oldest supported kernel: the first with mount_setattr(2), which libcontainer uses for every mount. All
/// other required features are older.
const MIN_KERNEL: KernelVersion = KernelVersion { major: 5, minor: 12 };

fn check_kernel(release: &str) -> Result<(), OpenError> {
    // Accept a release string that cannot be parsed: the kernel may be new enough.
    let version = KernelVersion::parse(release);
    if version.is_none_or(|version| version >= MIN_KERNEL) {
        return Ok(());
    }
    let KernelVersion { major, minor } = MIN_KERNEL;
    Err(OpenError::Host {
        missing: format!("this machine runs Linux {release}"),
        advice: format!("containers need Linux {major}.{minor} or later: install a newer kernel"),
    })
}

/// Converts a `uname` machine name to the name used by Go and image indexes.
fn architecture(machine: &[u8]) -> String {
    match machine {
        b"x86_64" => "amd64".to_owned(),
        b"aarch64" => "arm64".to_owned(),
        other => String::from_utf8_lossy(other).into_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::check_kernel;

    #[test]
    fn rejects_kernels_without_mount_setattr() {
        for (release, accepted) in [
            ("5.10.0-46-cloud-amd64", false),
            ("4.18.0-553.el8_10.x86_64", false),
            ("5.12.0", true),
            ("5.14.0-427.el9.x86_64", true),
            ("6.18.44", true),
            ("something else", true),
        ] {
            assert_eq!(check_kernel(release).is_ok(), accepted, "{release}");
        }
    }
}
