//! Every key of the Compose specification, and what is done with it: one table a mapping.
//!
//! `Done` is carried out. `Noted` is a note with its reason: the services that Docker starts on Linux are the same with
//! and without it. `Ignored` is a warning with its reason: the service runs without it as it would with it, or nearly.
//! `Refused` is an error with its reason: without it the service would be another one,
//! or less confined than the file says. A key in no table is unknown, unless it begins with `x-`.

/// What is done with a known key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    Done,
    Noted(&'static str),
    Ignored(&'static str),
    Refused(&'static str),
}

use Rule::{Done, Ignored, Noted, Refused};

pub(crate) type Keys = &'static [(&'static str, Rule)];

const WINDOWS: &str = "means something on Windows only";
const REAL_TIME: &str =
    "few kernels have it; cap_add: SYS_NICE and the ulimit rtprio let a program schedule in real time";
const NO_PLUGIN: &str = "secrets are kept by the cluster; there are no plugins for them";
const CDI: &str = "the CDI files of a node say what a container gets with a device";
const NO_BRIDGE: &str = "there is no bridge: containers' links are routed";

pub(crate) const TOP: Keys = &[
    ("configs", Done),
    ("include", Done),
    ("models", Ignored("models are not built yet")),
    ("name", Done),
    ("networks", Done),
    ("secrets", Done),
    ("services", Done),
    ("version", Done),
    ("volumes", Done),
];

pub(crate) const SERVICE: Keys = &[
    ("annotations", Done),
    // A stack runs detached.
    ("attach", Done),
    ("blkio_config", Done),
    ("build", Done),
    ("cap_add", Done),
    ("cap_drop", Done),
    ("cgroup", Done),
    (
        "cgroup_parent",
        Ignored("every container has a cgroup of its own under the node's"),
    ),
    ("cgroupns_mode", Done),
    ("command", Done),
    ("configs", Done),
    ("container_name", Done),
    ("cpu_count", Noted(WINDOWS)),
    ("cpu_percent", Noted(WINDOWS)),
    ("cpu_period", Done),
    ("cpu_quota", Done),
    ("cpu_rt_period", Ignored(REAL_TIME)),
    ("cpu_rt_runtime", Ignored(REAL_TIME)),
    ("cpu_shares", Done),
    ("cpus", Done),
    ("cpuset", Done),
    ("credential_spec", Refused(WINDOWS)),
    ("depends_on", Done),
    ("deploy", Done),
    ("develop", Noted("only `docker compose watch` reads it")),
    ("device_cgroup_rules", Done),
    ("devices", Done),
    ("dns", Done),
    ("dns_opt", Done),
    ("dns_search", Done),
    ("domainname", Done),
    ("entrypoint", Done),
    ("env_file", Done),
    ("environment", Done),
    ("expose", Done),
    ("extends", Done),
    (
        "external_links",
        Ignored("a service outside the file is found by its name in a network that both join"),
    ),
    ("extra_hosts", Done),
    ("gpus", Done),
    ("group_add", Done),
    ("healthcheck", Done),
    ("hostname", Done),
    ("image", Done),
    ("init", Done),
    ("ipc", Done),
    ("isolation", Noted(WINDOWS)),
    ("label_file", Done),
    ("labels", Done),
    ("links", Done),
    ("logging", Done),
    ("mac_address", Done),
    ("mem_limit", Done),
    ("mem_reservation", Done),
    ("mem_swappiness", Done),
    ("memswap_limit", Done),
    ("models", Refused("models are not built yet")),
    ("network_mode", Done),
    ("networks", Done),
    ("oom_kill_disable", Done),
    ("oom_score_adj", Done),
    ("pid", Done),
    ("pids_limit", Done),
    ("platform", Done),
    ("ports", Done),
    ("post_start", Done),
    (
        "pre_start",
        Refused(
            "write a service of its own, and `depends_on` it with `condition: service_completed_successfully`",
        ),
    ),
    ("pre_stop", Done),
    ("privileged", Done),
    ("profiles", Done),
    (
        "provider",
        Refused("services run by a provider are not built yet"),
    ),
    ("pull_policy", Done),
    (
        "pull_refresh_after",
        Noted("the registry is asked with each deploy"),
    ),
    ("read_only", Done),
    ("restart", Done),
    ("runtime", Done),
    ("scale", Done),
    ("secrets", Done),
    ("security_opt", Done),
    ("shm_size", Done),
    ("stdin_open", Done),
    ("stop_grace_period", Done),
    ("stop_signal", Done),
    (
        "storage_opt",
        Ignored("limits of a container's own disk space are not built yet"),
    ),
    ("sysctls", Done),
    ("tmpfs", Done),
    ("tty", Done),
    ("ulimits", Done),
    (
        "use_api_socket",
        Refused("handing the cluster's socket to a container is not built yet"),
    ),
    ("user", Done),
    ("userns_mode", Done),
    ("uts", Done),
    ("volumes", Done),
    ("volumes_from", Done),
    ("working_dir", Done),
];

const OWN_CACHE: &str = "a node finds the steps again that its builds have done";
const NO_ATTESTATION: &str = "images have no attestations";

pub(crate) const BUILD: Keys = &[
    (
        "additional_contexts",
        Ignored("a build sees its context, the stages of its file and images"),
    ),
    ("args", Done),
    ("cache_from", Noted(OWN_CACHE)),
    ("cache_to", Ignored(OWN_CACHE)),
    ("context", Done),
    ("dockerfile", Done),
    ("dockerfile_inline", Done),
    (
        "entitlements",
        Ignored("steps run as containers of services do, without further powers"),
    ),
    ("extra_hosts", Done),
    ("isolation", Noted(WINDOWS)),
    ("labels", Done),
    ("network", Done),
    ("no_cache", Done),
    (
        "no_cache_filter",
        Ignored("no_cache: true carries out every step"),
    ),
    (
        "platforms",
        Ignored("images are built for the platform of the node that builds them"),
    ),
    (
        "privileged",
        Ignored("steps run as containers of services do, without further powers"),
    ),
    ("provenance", Ignored(NO_ATTESTATION)),
    ("pull", Done),
    ("sbom", Ignored(NO_ATTESTATION)),
    ("secrets", Done),
    ("shm_size", Done),
    ("ssh", Ignored("use a secret with the key")),
    ("tags", Done),
    ("target", Done),
    ("ulimits", Ignored("steps have the node's limits")),
];

pub(crate) const LOGGING: Keys = &[("driver", Done), ("options", Done)];

pub(crate) const DEPLOY: Keys = &[
    ("endpoint_mode", Done),
    ("labels", Done),
    ("mode", Done),
    ("placement", Done),
    ("replicas", Done),
    ("resources", Done),
    ("restart_policy", Done),
    ("rollback_config", Done),
    ("update_config", Done),
];

pub(crate) const PLACEMENT: Keys = &[
    ("constraints", Done),
    ("max_replicas_per_node", Done),
    ("preferences", Done),
];

pub(crate) const PREFERENCE: Keys = &[("spread", Done)];

pub(crate) const RESOURCES: Keys = &[("limits", Done), ("reservations", Done)];

pub(crate) const LIMITS: Keys = &[("cpus", Done), ("memory", Done), ("pids", Done)];

pub(crate) const RESERVATIONS: Keys = &[
    ("cpus", Done),
    ("devices", Done),
    ("generic_resources", Done),
    ("memory", Done),
];

pub(crate) const RESTART_POLICY: Keys = &[
    ("condition", Done),
    ("delay", Done),
    ("max_attempts", Done),
    ("window", Done),
];

pub(crate) const UPDATE_CONFIG: Keys = &[
    ("delay", Done),
    ("failure_action", Done),
    ("max_failure_ratio", Done),
    ("monitor", Done),
    ("order", Done),
    ("parallelism", Done),
];

pub(crate) const HEALTHCHECK: Keys = &[
    ("disable", Done),
    ("interval", Done),
    ("retries", Done),
    ("start_interval", Done),
    ("start_period", Done),
    ("test", Done),
    ("timeout", Done),
];

/// Of an item of `post_start` and `pre_stop`.
pub(crate) const HOOK: Keys = &[
    ("command", Done),
    ("environment", Done),
    ("privileged", Done),
    ("user", Done),
    ("working_dir", Done),
];

pub(crate) const BLOCK_IO: Keys = &[
    ("device_read_bps", Done),
    ("device_read_iops", Done),
    ("device_write_bps", Done),
    ("device_write_iops", Done),
    ("weight", Done),
    ("weight_device", Done),
];

pub(crate) const DEVICE_WEIGHT: Keys = &[("path", Done), ("weight", Done)];

pub(crate) const DEVICE_RATE: Keys = &[("path", Done), ("rate", Done)];

pub(crate) const PORT: Keys = &[
    // Notes for other programs.
    ("app_protocol", Done),
    ("host_ip", Done),
    ("mode", Done),
    ("name", Done),
    ("protocol", Done),
    ("published", Done),
    ("target", Done),
];

pub(crate) const MOUNT: Keys = &[
    ("bind", Done),
    ("cluster", Refused("cluster volumes are not built yet")),
    // On Linux every mount is consistent, which satisfies all of its values.
    ("consistency", Done),
    ("image", Done),
    ("read_only", Done),
    ("source", Done),
    ("target", Done),
    ("tmpfs", Done),
    ("type", Done),
    ("volume", Done),
];

pub(crate) const MOUNT_BIND: Keys = &[
    ("create_host_path", Done),
    ("propagation", Done),
    ("recursive", Done),
    (
        "selinux",
        Noted("containers have no SELinux label, so files need none"),
    ),
];

pub(crate) const MOUNT_VOLUME: Keys = &[("labels", Done), ("nocopy", Done), ("subpath", Done)];

pub(crate) const MOUNT_IMAGE: Keys = &[("subpath", Done)];

pub(crate) const MOUNT_TMPFS: Keys = &[("mode", Done), ("size", Done)];

pub(crate) const VOLUME: Keys = &[
    ("driver", Done),
    ("driver_opts", Done),
    ("external", Done),
    ("labels", Done),
    ("name", Done),
];

pub(crate) const NETWORK: Keys = &[
    ("attachable", Done),
    ("driver", Done),
    ("driver_opts", Done),
    ("enable_ipv4", Done),
    ("enable_ipv6", Done),
    ("external", Done),
    ("internal", Done),
    ("ipam", Done),
    ("labels", Done),
    ("name", Done),
];

/// Of `driver_opts`. What would leave a network or port more open than the file says is refused.
pub(crate) const NETWORK_OPTIONS: Keys = &[
    ("com.docker.network.bridge.default_bridge", Ignored(NO_BRIDGE)),
    (
        "com.docker.network.bridge.enable_icc",
        Refused("members of a network reach each other; give each service a network of its own"),
    ),
    (
        "com.docker.network.bridge.enable_ip_masquerade",
        Ignored("connections that leave a node have its address"),
    ),
    (
        "com.docker.network.bridge.gateway_mode_ipv4",
        Refused("use internal: true for a network without a way out"),
    ),
    (
        "com.docker.network.bridge.gateway_mode_ipv6",
        Refused("use internal: true for a network without a way out"),
    ),
    (
        "com.docker.network.bridge.host_binding_ipv4",
        Refused("name the host's address at each port"),
    ),
    ("com.docker.network.bridge.inhibit_ipv4", Ignored(NO_BRIDGE)),
    ("com.docker.network.bridge.name", Ignored(NO_BRIDGE)),
    (
        "com.docker.network.bridge.trusted_host_interfaces",
        Ignored(NO_BRIDGE),
    ),
    (
        "com.docker.network.container_iface_prefix",
        Ignored("interfaces are eth0, eth1 and so on"),
    ),
    (
        "com.docker.network.driver.mtu",
        Ignored("it is derived from the path"),
    ),
    (
        "com.docker.network.driver.overlay.vxlanid_list",
        Ignored("the cluster chooses it"),
    ),
    ("com.docker.network.enable_ipv4", Done),
    ("com.docker.network.enable_ipv6", Done),
    ("encrypted", Done),
    ("ipvlan_flag", Done),
    ("ipvlan_mode", Done),
    ("macvlan_mode", Done),
    ("parent", Done),
];

pub(crate) const IPAM: Keys = &[
    ("config", Done),
    ("driver", Done),
    ("options", Ignored("there is one way of giving addresses")),
];

pub(crate) const IPAM_CONFIG: Keys = &[
    ("aux_addresses", Done),
    ("gateway", Done),
    ("ip_range", Done),
    ("subnet", Done),
];

/// Of a service's place in a network.
pub(crate) const NETWORK_USE: Keys = &[
    ("aliases", Done),
    (
        "driver_opts",
        Ignored("there are none for a service's place in a network"),
    ),
    ("gw_priority", Done),
    (
        "interface_name",
        Ignored("interfaces are eth0, eth1 and so on, in the order of the networks"),
    ),
    ("ipv4_address", Done),
    ("ipv6_address", Done),
    (
        "link_local_ips",
        Ignored("containers' links are routed; use the addresses of the network"),
    ),
    ("mac_address", Done),
    ("priority", Done),
];

pub(crate) const EXTERNAL: Keys = &[("name", Done)];

pub(crate) const SECRET: Keys = &[
    ("driver", Refused(NO_PLUGIN)),
    ("driver_opts", Refused(NO_PLUGIN)),
    ("environment", Done),
    ("external", Done),
    ("file", Done),
    ("labels", Done),
    ("name", Done),
    ("template_driver", Done),
];

pub(crate) const CONFIG: Keys = &[
    ("content", Done),
    ("environment", Done),
    ("external", Done),
    ("file", Done),
    ("labels", Done),
    ("name", Done),
    ("template_driver", Done),
];

/// Of a secret or config in a service.
pub(crate) const PAYLOAD_USE: Keys = &[
    ("gid", Done),
    ("mode", Done),
    ("source", Done),
    ("target", Done),
    ("uid", Done),
];

pub(crate) const DEPENDENCY: Keys = &[("condition", Done), ("required", Done), ("restart", Done)];

pub(crate) const DEVICE: Keys = &[("permissions", Done), ("source", Done), ("target", Done)];

/// Of `gpus` and of `deploy.resources.reservations.devices`.
pub(crate) const DEVICE_REQUEST: Keys = &[
    ("capabilities", Done),
    ("count", Done),
    ("device_ids", Done),
    ("driver", Done),
    ("options", Ignored(CDI)),
];

pub(crate) const GENERIC_RESOURCE: Keys = &[("discrete_resource_spec", Done)];

pub(crate) const DISCRETE_RESOURCE: Keys = &[("kind", Done), ("value", Done)];

pub(crate) const EXTENDS: Keys = &[("file", Done), ("service", Done)];

pub(crate) const INCLUDE: Keys = &[("env_file", Done), ("path", Done), ("project_directory", Done)];

pub(crate) const ENV_FILE: Keys = &[("format", Done), ("path", Done), ("required", Done)];

pub(crate) const ULIMIT: Keys = &[("hard", Done), ("soft", Done)];

pub(crate) fn rule(keys: Keys, key: &str) -> Option<Rule> {
    keys.binary_search_by(|(name, _)| (*name).cmp(key))
        .ok()
        .map(|index| keys[index].1)
}

#[cfg(test)]
mod documentation;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_are_sorted_so_that_they_can_be_searched() {
        for keys in [
            TOP,
            SERVICE,
            BUILD,
            DEPLOY,
            PLACEMENT,
            RESOURCES,
            LIMITS,
            RESERVATIONS,
            RESTART_POLICY,
            UPDATE_CONFIG,
            HEALTHCHECK,
            HOOK,
            PORT,
            MOUNT,
            MOUNT_BIND,
            MOUNT_VOLUME,
            MOUNT_IMAGE,
            MOUNT_TMPFS,
            BLOCK_IO,
            DEVICE_WEIGHT,
            DEVICE_RATE,
            VOLUME,
            NETWORK,
            NETWORK_OPTIONS,
            IPAM,
            IPAM_CONFIG,
            NETWORK_USE,
            ENV_FILE,
            ULIMIT,
            LOGGING,
            SECRET,
            CONFIG,
            PAYLOAD_USE,
            DEPENDENCY,
            DEVICE,
            DEVICE_REQUEST,
            GENERIC_RESOURCE,
            DISCRETE_RESOURCE,
            EXTENDS,
            INCLUDE,
        ] {
            assert!(keys.windows(2).all(|pair| pair[0].0 < pair[1].0), "{keys:?}");
        }
    }

    /// The keys of the specification's schema (August 2026), and `pre_start` of its prose.
    const SPECIFICATION: &str = "annotations attach blkio_config build cap_add cap_drop cgroup cgroup_parent \
        command configs container_name cpu_count cpu_percent cpu_period cpu_quota cpu_rt_period cpu_rt_runtime \
        cpu_shares cpus cpuset credential_spec depends_on deploy develop device_cgroup_rules devices dns dns_opt \
        dns_search domainname entrypoint env_file environment expose extends external_links extra_hosts gpus \
        group_add healthcheck hostname image init ipc isolation label_file labels links logging mac_address \
        mem_limit mem_reservation mem_swappiness memswap_limit models network_mode networks oom_kill_disable \
        oom_score_adj pid pids_limit platform ports post_start pre_start pre_stop privileged profiles provider \
        pull_policy pull_refresh_after read_only restart runtime scale secrets security_opt shm_size stdin_open \
        stop_grace_period stop_signal storage_opt sysctls tmpfs tty ulimits use_api_socket user userns_mode uts \
        volumes volumes_from working_dir";

    #[test]
    fn every_key_of_the_specification_is_known() {
        for key in SPECIFICATION.split_whitespace() {
            assert!(rule(SERVICE, key).is_some(), "{key}");
        }
    }
}
