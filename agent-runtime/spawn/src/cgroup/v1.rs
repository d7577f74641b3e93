//! Fast path that writes a container's limits directly to its cgroup v1 directories.
//!
//! `libcgroups` writes the same values, but parses `/proc` again for every controller. It remains the
//! fallback for limits that are not handled here: see [`supports`].

use std::path::Path;

use oci_spec::runtime::{LinuxCpu, LinuxDeviceCgroup, LinuxMemory, LinuxResources};
use shoal_run_dir::request::Cgroup;

use super::{missing_controller, write_file};
use crate::devices;
use crate::failure::{Context, Failure};

/// Returns whether [`apply`] handles all of these limits: devices, memory, swap, cpusets and CPU shares.
pub(super) fn supports(resources: &LinuxResources) -> bool {
    let memory = resources.memory().as_ref().map(|memory| {
        let mut supported = LinuxMemory::default();
        supported
            .set_limit(memory.limit())
            .set_swap(memory.swap())
            .set_reservation(memory.reservation())
            .set_swappiness(memory.swappiness())
            .set_disable_oom_killer(memory.disable_oom_killer());
        supported == *memory
    });
    let cpu = resources.cpu().as_ref().map(|cpu| {
        let mut supported = LinuxCpu::default();
        supported
            .set_shares(cpu.shares())
            .set_cpus(cpu.cpus().clone())
            .set_mems(cpu.mems().clone());
        supported == *cpu
    });
    let mut supported = LinuxResources::default();
    supported
        .set_devices(resources.devices().clone())
        .set_memory(*resources.memory())
        .set_cpu(resources.cpu().clone());
    supported == *resources && memory.unwrap_or(true) && cpu.unwrap_or(true)
}

/// Applies the limits to newly created directories that have none yet.
pub(super) fn apply(cgroup: &Cgroup, resources: &LinuxResources) -> Result<(), Failure> {
    if let Some(dir) = cgroup.directory("devices") {
        allow_devices(&dir, resources.devices().as_deref().unwrap_or_default())?;
    } else {
        return Err(missing_controller("devices"));
    }
    if let Some(memory) = resources.memory() {
        let dir = cgroup
            .directory("memory")
            .ok_or_else(|| missing_controller("memory"))?;
        // The memory+swap limit must not be below the memory limit, so it is written second.
        for (name, value) in [
            ("memory.limit_in_bytes", memory.limit()),
            ("memory.memsw.limit_in_bytes", memory.swap()),
            ("memory.soft_limit_in_bytes", memory.reservation()),
        ] {
            if let Some(value) = value.filter(|value| *value != 0) {
                write(&dir, name, &value.to_string())?;
            }
        }
        if let Some(percent) = memory.swappiness() {
            write(&dir, "memory.swappiness", &percent.to_string())?;
        }
        if memory.disable_oom_killer() == Some(true) {
            write(&dir, "memory.oom_control", "1")?;
        }
    }
    if let Some(cpu) = resources.cpu() {
        for (controller, name, value) in [
            ("cpu", "cpu.shares", cpu.shares().map(|shares| shares.to_string())),
            ("cpuset", "cpuset.cpus", cpu.cpus().clone()),
            ("cpuset", "cpuset.mems", cpu.mems().clone()),
        ] {
            if let Some(value) = value {
                let dir = cgroup
                    .directory(controller)
                    .ok_or_else(|| missing_controller(controller))?;
                write(&dir, name, &value)?;
            }
        }
    }
    Ok(())
}

fn allow_devices(dir: &Path, rules: &[LinuxDeviceCgroup]) -> Result<(), Failure> {
    for rule in devices::with_defaults(rules) {
        let name = if rule.allow() {
            "devices.allow"
        } else {
            "devices.deny"
        };
        write(dir, name, &rule.to_string())?;
    }
    Ok(())
}

fn write(dir: &Path, name: &str, value: &str) -> Result<(), Failure> {
    write_file(&dir.join(name), value).context(format_args!("setting {name} to {value}"))
}

#[cfg(test)]
mod tests {
    use oci_spec::runtime::{LinuxCpu, LinuxDeviceCgroup, LinuxMemory, LinuxResources};
    use shoal_run_dir::request::{Cgroup, Hierarchy};

    use super::{apply, supports};

    fn resources() -> LinuxResources {
        let mut denied = LinuxDeviceCgroup::default();
        denied.set_allow(false).set_access(Some("rwm".to_owned()));
        let mut memory = LinuxMemory::default();
        memory
            .set_limit(Some(1 << 24))
            .set_swap(Some(-1))
            .set_swappiness(Some(0))
            .set_disable_oom_killer(Some(true));
        let mut cpu = LinuxCpu::default();
        cpu.set_shares(Some(512)).set_cpus(Some("0".to_owned()));
        let mut resources = LinuxResources::default();
        resources
            .set_devices(Some(vec![denied]))
            .set_memory(Some(memory))
            .set_cpu(Some(cpu));
        resources
    }

    #[test]
    fn unsupported_limits_fall_back_to_libcgroups() {
        assert!(supports(&resources()) && supports(&LinuxResources::default()));
        let mut with_cpu = resources();
        let mut cpu = LinuxCpu::default();
        cpu.set_idle(Some(1));
        with_cpu.set_cpu(Some(cpu));
        assert!(!supports(&with_cpu));
        let mut with_tcp_limit = resources();
        let mut memory = LinuxMemory::default();
        memory.set_kernel_tcp(Some(1));
        with_tcp_limit.set_memory(Some(memory));
        assert!(!supports(&with_tcp_limit));
    }

    #[test]
    fn writes_limits_to_controller_directories() {
        let root = tempfile::tempdir().unwrap();
        let hierarchy = |name: &str| Hierarchy {
            mount_point: root.path().join(name),
            controllers: vec![name.to_owned()],
        };
        let mut cgroup = Cgroup {
            path: "/shoal-0/c".to_owned(),
            v2: false,
            hierarchies: ["devices", "cpu", "cpuset", "memory"].map(hierarchy).to_vec(),
        };
        for dir in cgroup.directories() {
            std::fs::create_dir_all(dir).unwrap();
        }
        apply(&cgroup, &resources()).unwrap();
        let read = |name: &str| std::fs::read_to_string(root.path().join(name)).unwrap();
        assert_eq!(read("devices/shoal-0/c/devices.deny"), "a *:* rwm");
        assert_eq!(read("memory/shoal-0/c/memory.limit_in_bytes"), "16777216");
        assert_eq!(read("memory/shoal-0/c/memory.memsw.limit_in_bytes"), "-1");
        assert_eq!(read("memory/shoal-0/c/memory.swappiness"), "0");
        assert_eq!(read("memory/shoal-0/c/memory.oom_control"), "1");
        assert_eq!(read("cpu/shoal-0/c/cpu.shares"), "512");
        assert_eq!(read("cpuset/shoal-0/c/cpuset.cpus"), "0");
        cgroup.hierarchies.pop();
        let failure = apply(&cgroup, &resources()).unwrap_err();
        assert!(
            failure.message.contains("memory cgroup controller"),
            "{failure:?}"
        );
    }
}
