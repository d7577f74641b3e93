//! Builds the `linux` section of the OCI spec: namespaces, masked paths, sysctls and devices.
//! Seccomp is deliberately omitted, because `shoal-spawn` loads the filter itself.

use std::collections::{BTreeMap, HashMap};

use oci_spec::runtime as oci;
use shoal_run_dir::id_range::IdRange;

use super::{Inputs, SpecError, devices, resources};
use crate::caps::CapabilitySet;
use crate::container::spec::{ContainerSpec, Network};
use crate::host::CgroupVersion;

/// Paths masked by an empty file or directory.
const MASKED: [&str; 12] = [
    "/proc/asound",
    "/proc/acpi",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/sys/firmware",
    "/sys/devices/virtual/powercap",
];

/// Paths mounted read-only.
const READ_ONLY: [&str; 5] = [
    "/proc/bus",
    "/proc/fs",
    "/proc/irq",
    "/proc/sys",
    "/proc/sysrq-trigger",
];

const PING_GROUPS: &str = "net.ipv4.ping_group_range";

/// Sysctls that are scoped to the IPC namespace.
const IPC_SYSCTLS: [&str; 8] = [
    "kernel.msgmax",
    "kernel.msgmnb",
    "kernel.msgmni",
    "kernel.sem",
    "kernel.shmall",
    "kernel.shmmax",
    "kernel.shmmni",
    "kernel.shm_rmid_forced",
];

/// Builds the `linux` section.
pub(super) fn build(inputs: &Inputs<'_>) -> Result<oci::Linux, SpecError> {
    let cgroup = &inputs.paths.cgroup;
    // Require a per-container path. An empty one would mean the daemon's own cgroup, and removing the
    // container kills every process in its cgroup.
    if !cgroup.is_absolute() || cgroup.components().count() < 3 {
        return Err(SpecError::new(
            "cgroup",
            format!("{} is not a per-container control group", cgroup.display()),
        ));
    }
    let is_unconfined = inputs.spec.privileged || inputs.spec.system_paths_unconfined;
    let restricted = |custom: &Option<Vec<String>>, default: &[&str]| {
        custom
            .clone()
            .or_else(|| (!is_unconfined).then(|| owned(default)))
    };
    let masked = Vec::from_iter(MASKED.into_iter().chain(super::thermal::counter_paths()));
    let mut linux = oci::Linux::default();
    linux
        .set_uid_mappings(None)
        .set_gid_mappings(None)
        .set_sysctl(Some(sysctls(inputs)?))
        .set_resources(Some(resources::build(inputs, devices::rules(inputs)?)?))
        .set_cgroups_path(Some(cgroup.clone()))
        .set_namespaces(Some(namespaces(inputs)))
        .set_devices(devices::device_nodes(inputs))
        .set_seccomp(None)
        // Later host mounts must not propagate into the container. `libcontainer` does not accept `rprivate`.
        .set_rootfs_propagation(Some("private".to_owned()))
        .set_masked_paths(restricted(&inputs.spec.masked_paths, &masked))
        .set_readonly_paths(restricted(&inputs.spec.read_only_paths, &READ_ONLY))
        .set_mount_label(None);
    Ok(linux)
}

/// Returns the same namespaces as Docker, which by default uses a cgroup namespace only with cgroup v2.
fn namespaces(inputs: &Inputs<'_>) -> Vec<oci::LinuxNamespace> {
    use oci::LinuxNamespaceType as Type;
    let mut types = vec![Type::Mount];
    if !inputs.spec.host_uts {
        types.push(Type::Uts);
    }
    if !inputs.spec.host_pid {
        types.push(Type::Pid);
    }
    if !inputs.spec.host_ipc {
        types.push(Type::Ipc);
    }
    if inputs.spec.network != Network::Host {
        types.push(Type::Network);
    }
    let is_v2 = inputs.host.cgroups.version == CgroupVersion::V2;
    if inputs.spec.private_cgroup_namespace.unwrap_or(is_v2) {
        types.push(Type::Cgroup);
    }
    if inputs.paths.user_namespace.is_some() {
        types.push(Type::User);
    }
    types
        .into_iter()
        .map(|kind| {
            let mut namespace = oci::LinuxNamespace::default();
            let joined = match kind {
                Type::Network => inputs.paths.network_namespace.clone(),
                Type::Pid => inputs.paths.pid_namespace.clone(),
                Type::Ipc => inputs.paths.ipc_namespace.clone(),
                Type::User => inputs.paths.user_namespace.clone().and_then(|it| it.joined),
                Type::Mount | Type::Uts | Type::Cgroup | Type::Time => None,
            };
            namespace.set_typ(kind).set_path(joined);
            namespace
        })
        .collect()
}

/// Returns the user's sysctls on top of Docker's defaults for a new network namespace.
fn sysctls(inputs: &Inputs<'_>) -> Result<HashMap<String, String>, SpecError> {
    let own_network = inputs.spec.network != Network::Host;
    let mut merged = BTreeMap::new();
    if own_network && inputs.paths.network_namespace.is_none() {
        // In a private network namespace, low ports and ping can be allowed without capabilities.
        merged.insert("net.ipv4.ip_unprivileged_port_start".to_owned(), "0".to_owned());
        merged.insert(PING_GROUPS.to_owned(), "0 2147483647".to_owned());
    }
    for (name, value) in &inputs.spec.sysctls {
        check_sysctl(name, value, inputs.spec)?;
        merged.insert(name.clone(), value.clone());
    }
    if let Some(groups) = merged.get_mut(PING_GROUPS)
        && inputs.is_unprivileged()
    {
        *groups = mapped_groups(groups);
    }
    Ok(merged.into_iter().collect())
}

/// Limits a range of groups to those that every user namespace maps, because the kernel rejects any other.
fn mapped_groups(range: &str) -> String {
    let limit = |word: &str| {
        word.parse().map_or_else(
            |_| word.to_owned(),
            |id: u32| id.min(IdRange::SIZE - 1).to_string(),
        )
    };
    Vec::from_iter(range.split_whitespace().map(limit)).join(" ")
}

fn check_sysctl(name: &str, value: &str, spec: &ContainerSpec) -> Result<(), SpecError> {
    let own_network = spec.network != Network::Host;
    let reject = |message: &str| Err(SpecError::new(format!("sysctls[{name}]"), message));
    let is_valid = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-' | '/');
    if !name.chars().all(is_valid) || name.contains("..") || name.contains("//") {
        return reject("not a valid sysctl name");
    }
    if value.contains(['\0', '\n']) {
        return reject("the value must be one line");
    }
    if name.starts_with("net.") {
        return if own_network && names_absent_interface(name) {
            reject(
                "interfaces are added after the container is created; use \"default\" instead of the \
                 interface name to set it for all of them",
            )
        } else if own_network {
            Ok(())
        } else {
            reject(
                "on the host's network this would change the host; use another network, or set it on the host",
            )
        };
    }
    if name.starts_with("fs.mqueue.") || IPC_SYSCTLS.contains(&name) {
        if spec.host_ipc {
            return reject("with the host's IPC this would change the host; set it on the host");
        }
        if spec.ipc_of.is_some() {
            return reject(
                "the container shares another container's IPC namespace; set it on that container",
            );
        }
        Ok(())
    } else {
        reject("not a namespaced sysctl: it would change the whole host")
    }
}

/// Returns whether a sysctl such as `net.ipv4.conf.eth0.…` names an interface that a new network namespace
/// lacks.
fn names_absent_interface(name: &str) -> bool {
    let mut parts = name.split(['.', '/']).skip(2);
    matches!(parts.next(), Some("conf" | "neigh")) && !matches!(parts.next(), Some("all" | "default" | "lo"))
}

/// Converts a set to the `oci_spec` type. A test checks that no capability is lost.
pub(super) fn oci_capabilities(set: CapabilitySet) -> oci::Capabilities {
    set.iter()
        .filter_map(|capability| serde_json::from_value(capability.name().into()).ok())
        .collect()
}

fn owned(paths: &[&str]) -> Vec<String> {
    paths.iter().map(|path| (*path).to_owned()).collect()
}
