//! Tables of all Compose keys and how each is handled, one table per mapping.
//!
//! - `Supported`: the key is applied.
//! - `NoEffect`: a note. The key has no effect with Docker on Linux either.
//! - `Ignored`: a warning. The service runs the same, or nearly so, without the key.
//! - `Unsupported`: an error. Without the key the service would behave differently or be less confined.
//!
//! Any other key is unknown, unless it starts with `x-` and is not part of `x-shoal`.

mod extension;

pub(crate) use extension::{
    AFFINITY, AUTOSCALE, BACKUP, CANARY, DATA_EXTENSION, EXTENSION, PROBE, RETENTION, ROUTE, SCHEDULE,
    SECRET_EXTENSION, SERVICE_EXTENSION, TARGET, VOLUME_EXTENSION,
};

/// How a known key is handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    Supported,
    NoEffect(&'static str),
    Ignored(&'static str),
    Unsupported(&'static str),
}

use Rule::{Ignored, NoEffect, Supported, Unsupported};

pub(crate) type Keys = &'static [(&'static str, Rule)];

const WINDOWS: &str = "only applies on Windows";
const REAL_TIME: &str =
    "few kernels support it; use cap_add: SYS_NICE and the rtprio ulimit for real-time scheduling";
const NO_PLUGIN: &str = "secrets are stored by the cluster; secret plugins are not supported";
const CDI: &str = "the node's CDI files define how a device is set up";
const NO_BRIDGE: &str = "there is no bridge: container interfaces are routed";

pub(crate) const TOP: Keys = &[
    ("configs", Supported),
    ("include", Supported),
    ("models", Ignored("models are not implemented yet")),
    ("name", Supported),
    ("networks", Supported),
    ("secrets", Supported),
    ("services", Supported),
    ("version", Supported),
    ("volumes", Supported),
    (EXTENSION, Supported),
];

pub(crate) const SERVICE: Keys = &[
    ("annotations", Supported),
    // Accepted without any action: a stack always runs detached.
    ("attach", Supported),
    ("blkio_config", Supported),
    ("build", Supported),
    ("cap_add", Supported),
    ("cap_drop", Supported),
    ("cgroup", Supported),
    (
        "cgroup_parent",
        Ignored("every container gets its own cgroup under the node's"),
    ),
    ("cgroupns_mode", Supported),
    ("command", Supported),
    ("configs", Supported),
    ("container_name", Supported),
    ("cpu_count", NoEffect(WINDOWS)),
    ("cpu_percent", NoEffect(WINDOWS)),
    ("cpu_period", Supported),
    ("cpu_quota", Supported),
    ("cpu_rt_period", Ignored(REAL_TIME)),
    ("cpu_rt_runtime", Ignored(REAL_TIME)),
    ("cpu_shares", Supported),
    ("cpus", Supported),
    ("cpuset", Supported),
    ("credential_spec", Unsupported(WINDOWS)),
    ("depends_on", Supported),
    ("deploy", Supported),
    ("develop", Supported),
    ("device_cgroup_rules", Supported),
    ("devices", Supported),
    ("dns", Supported),
    ("dns_opt", Supported),
    ("dns_search", Supported),
    ("domainname", Supported),
    ("entrypoint", Supported),
    ("env_file", Supported),
    ("environment", Supported),
    ("expose", Supported),
    ("extends", Supported),
    (
        "external_links",
        Ignored("reach a service outside the file by its name on a shared network"),
    ),
    ("extra_hosts", Supported),
    ("gpus", Supported),
    ("group_add", Supported),
    ("healthcheck", Supported),
    ("hostname", Supported),
    ("image", Supported),
    ("init", Supported),
    ("ipc", Supported),
    ("isolation", NoEffect(WINDOWS)),
    ("label_file", Supported),
    ("labels", Supported),
    ("links", Supported),
    ("logging", Supported),
    ("mac_address", Supported),
    ("mem_limit", Supported),
    ("mem_reservation", Supported),
    ("mem_swappiness", Supported),
    ("memswap_limit", Supported),
    ("models", Unsupported("models are not implemented yet")),
    ("network_mode", Supported),
    ("networks", Supported),
    ("oom_kill_disable", Supported),
    ("oom_score_adj", Supported),
    ("pid", Supported),
    ("pids_limit", Supported),
    ("platform", Supported),
    ("ports", Supported),
    ("post_start", Supported),
    (
        "pre_start",
        Unsupported(
            "use a separate service, and `depends_on` it with `condition: \
             service_completed_successfully`",
        ),
    ),
    ("pre_stop", Supported),
    ("privileged", Supported),
    ("profiles", Supported),
    (
        "provider",
        Unsupported("provider services are not implemented yet"),
    ),
    ("pull_policy", Supported),
    (
        "pull_refresh_after",
        NoEffect("the registry is checked on every deploy"),
    ),
    ("read_only", Supported),
    ("restart", Supported),
    ("runtime", Supported),
    ("scale", Supported),
    ("secrets", Supported),
    ("security_opt", Supported),
    ("shm_size", Supported),
    ("stdin_open", Supported),
    ("stop_grace_period", Supported),
    ("stop_signal", Supported),
    (
        "storage_opt",
        Ignored("limits on a container's disk space are not implemented yet"),
    ),
    ("sysctls", Supported),
    ("tmpfs", Supported),
    ("tty", Supported),
    ("ulimits", Supported),
    (
        "use_api_socket",
        Unsupported("passing the cluster's socket to a container is not implemented yet"),
    ),
    ("user", Supported),
    ("userns_mode", Supported),
    ("uts", Supported),
    ("volumes", Supported),
    ("volumes_from", Supported),
    ("working_dir", Supported),
    (EXTENSION, Supported),
];

const LOCAL_CACHE: &str = "each node uses its local build cache";
const NO_ATTESTATION: &str = "images have no attestations";

pub(crate) const BUILD: Keys = &[
    ("additional_contexts", Supported),
    ("args", Supported),
    ("cache_from", NoEffect(LOCAL_CACHE)),
    ("cache_to", Ignored(LOCAL_CACHE)),
    ("context", Supported),
    ("dockerfile", Supported),
    ("dockerfile_inline", Supported),
    (
        "entitlements",
        Ignored("build steps run without additional privileges"),
    ),
    ("extra_hosts", Supported),
    ("isolation", NoEffect(WINDOWS)),
    ("labels", Supported),
    ("network", Supported),
    ("no_cache", Supported),
    (
        "no_cache_filter",
        Ignored("use no_cache: true to rerun every step"),
    ),
    (
        "platforms",
        Ignored("images are built for the platform of the node that builds them"),
    ),
    (
        "privileged",
        Ignored("build steps run without additional privileges"),
    ),
    ("provenance", Ignored(NO_ATTESTATION)),
    ("pull", Supported),
    ("sbom", Ignored(NO_ATTESTATION)),
    ("secrets", Supported),
    ("shm_size", Supported),
    ("ssh", Ignored("pass the key as a build secret")),
    ("tags", Supported),
    ("target", Supported),
    ("ulimits", Ignored("build steps use the node's limits")),
];

pub(crate) const LOGGING: Keys = &[("driver", Supported), ("options", Supported)];

pub(crate) const DEPLOY: Keys = &[
    ("endpoint_mode", Supported),
    ("labels", Supported),
    ("mode", Supported),
    ("placement", Supported),
    ("replicas", Supported),
    ("resources", Supported),
    ("restart_policy", Supported),
    ("rollback_config", Supported),
    ("update_config", Supported),
];

pub(crate) const PLACEMENT: Keys = &[
    ("constraints", Supported),
    ("max_replicas_per_node", Supported),
    ("preferences", Supported),
];

pub(crate) const PREFERENCE: Keys = &[("spread", Supported)];

pub(crate) const RESOURCES: Keys = &[("limits", Supported), ("reservations", Supported)];

pub(crate) const LIMITS: Keys = &[("cpus", Supported), ("memory", Supported), ("pids", Supported)];

pub(crate) const RESERVATIONS: Keys = &[
    ("cpus", Supported),
    ("devices", Supported),
    ("generic_resources", Supported),
    ("memory", Supported),
];

pub(crate) const RESTART_POLICY: Keys = &[
    ("condition", Supported),
    ("delay", Supported),
    ("max_attempts", Supported),
    ("window", Supported),
];

pub(crate) const UPDATE_CONFIG: Keys = &[
    ("delay", Supported),
    ("failure_action", Supported),
    ("max_failure_ratio", Supported),
    ("monitor", Supported),
    ("order", Supported),
    ("parallelism", Supported),
];

pub(crate) const HEALTHCHECK: Keys = &[
    ("disable", Supported),
    ("interval", Supported),
    ("retries", Supported),
    ("start_interval", Supported),
    ("start_period", Supported),
    ("test", Supported),
    ("timeout", Supported),
];

/// Keys of a `post_start` or `pre_stop` item.
pub(crate) const HOOK: Keys = &[
    ("command", Supported),
    ("environment", Supported),
    ("privileged", Supported),
    ("user", Supported),
    ("working_dir", Supported),
];

pub(crate) const BLOCK_IO: Keys = &[
    ("device_read_bps", Supported),
    ("device_read_iops", Supported),
    ("device_write_bps", Supported),
    ("device_write_iops", Supported),
    ("weight", Supported),
    ("weight_device", Supported),
];

pub(crate) const DEVICE_WEIGHT: Keys = &[("path", Supported), ("weight", Supported)];

pub(crate) const DEVICE_RATE: Keys = &[("path", Supported), ("rate", Supported)];

pub(crate) const PORT: Keys = &[
    // Accepted without any action: it is only metadata for other tools.
    ("app_protocol", Supported),
    ("host_ip", Supported),
    ("mode", Supported),
    ("name", Supported),
    ("protocol", Supported),
    ("published", Supported),
    ("target", Supported),
];

pub(crate) const MOUNT: Keys = &[
    ("bind", Supported),
    ("cluster", Unsupported("cluster volumes are not implemented yet")),
    // On Linux every mount is fully consistent, which satisfies all values.
    ("consistency", Supported),
    ("image", Supported),
    ("read_only", Supported),
    ("source", Supported),
    ("target", Supported),
    ("tmpfs", Supported),
    ("type", Supported),
    ("volume", Supported),
];

pub(crate) const MOUNT_BIND: Keys = &[
    ("create_host_path", Supported),
    ("propagation", Supported),
    ("recursive", Supported),
    (
        "selinux",
        NoEffect("containers have no SELinux label, so files need none"),
    ),
];

pub(crate) const MOUNT_VOLUME: Keys = &[
    ("labels", Supported),
    ("nocopy", Supported),
    ("subpath", Supported),
];

pub(crate) const MOUNT_IMAGE: Keys = &[("subpath", Supported)];

pub(crate) const MOUNT_TMPFS: Keys = &[("mode", Supported), ("size", Supported)];

pub(crate) const VOLUME: Keys = &[
    ("driver", Supported),
    ("driver_opts", Supported),
    ("external", Supported),
    ("labels", Supported),
    ("name", Supported),
    (EXTENSION, Supported),
];

pub(crate) const NETWORK: Keys = &[
    ("attachable", Supported),
    ("driver", Supported),
    ("driver_opts", Supported),
    ("enable_ipv4", Supported),
    ("enable_ipv6", Supported),
    ("external", Supported),
    ("internal", Supported),
    ("ipam", Supported),
    ("labels", Supported),
    ("name", Supported),
];

/// Keys of a network's `driver_opts`. An option is `Unsupported` rather than `Ignored` if ignoring it would
/// leave a network or port more exposed than the file specifies.
pub(crate) const NETWORK_OPTIONS: Keys = &[
    ("com.docker.network.bridge.default_bridge", Ignored(NO_BRIDGE)),
    (
        "com.docker.network.bridge.enable_icc",
        Unsupported("members of a network can always reach each other; give each service its own network"),
    ),
    (
        "com.docker.network.bridge.enable_ip_masquerade",
        Ignored("outgoing connections always use the node's address"),
    ),
    (
        "com.docker.network.bridge.gateway_mode_ipv4",
        Unsupported("use internal: true to block egress"),
    ),
    (
        "com.docker.network.bridge.gateway_mode_ipv6",
        Unsupported("use internal: true to block egress"),
    ),
    (
        "com.docker.network.bridge.host_binding_ipv4",
        Unsupported("set the host address on each port"),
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
    ("com.docker.network.driver.mtu", Supported),
    (
        "com.docker.network.driver.overlay.vxlanid_list",
        Ignored("the cluster assigns VXLAN IDs"),
    ),
    ("com.docker.network.enable_ipv4", Supported),
    ("com.docker.network.enable_ipv6", Supported),
    ("encrypted", Supported),
    ("ipvlan_flag", Supported),
    ("ipvlan_mode", Supported),
    ("macvlan_mode", Supported),
    ("parent", Supported),
];

pub(crate) const IPAM: Keys = &[
    ("config", Supported),
    ("driver", Supported),
    ("options", Ignored("the built-in IPAM driver has no options")),
];

pub(crate) const IPAM_CONFIG: Keys = &[
    ("aux_addresses", Supported),
    ("gateway", Supported),
    ("ip_range", Supported),
    ("subnet", Supported),
];

/// Keys of a service's network attachment.
pub(crate) const NETWORK_USE: Keys = &[
    ("aliases", Supported),
    (
        "driver_opts",
        Ignored("network attachments have no driver options"),
    ),
    ("gw_priority", Supported),
    (
        "interface_name",
        Ignored("interfaces are eth0, eth1 and so on, in the order of the networks"),
    ),
    ("ipv4_address", Supported),
    ("ipv6_address", Supported),
    (
        "link_local_ips",
        Ignored("container interfaces are routed; use the network's addresses"),
    ),
    ("mac_address", Supported),
    ("priority", Supported),
];

pub(crate) const EXTERNAL: Keys = &[("name", Supported)];

pub(crate) const SECRET: Keys = &[
    ("driver", Unsupported(NO_PLUGIN)),
    ("driver_opts", Unsupported(NO_PLUGIN)),
    ("environment", Supported),
    ("external", Supported),
    ("file", Supported),
    ("labels", Supported),
    ("name", Supported),
    ("template_driver", Supported),
    (EXTENSION, Supported),
];

pub(crate) const CONFIG: Keys = &[
    ("content", Supported),
    ("environment", Supported),
    ("external", Supported),
    ("file", Supported),
    ("labels", Supported),
    ("name", Supported),
    ("template_driver", Supported),
];

/// Keys of a service's reference to a secret or config.
pub(crate) const PAYLOAD_USE: Keys = &[
    ("gid", Supported),
    ("mode", Supported),
    ("source", Supported),
    ("target", Supported),
    ("uid", Supported),
];

pub(crate) const DEPENDENCY: Keys = &[
    ("condition", Supported),
    ("required", Supported),
    ("restart", Supported),
];

pub(crate) const DEVICE: Keys = &[
    ("permissions", Supported),
    ("source", Supported),
    ("target", Supported),
];

/// Keys of an item in `gpus` or `deploy.resources.reservations.devices`.
pub(crate) const DEVICE_REQUEST: Keys = &[
    ("capabilities", Supported),
    ("count", Supported),
    ("device_ids", Supported),
    ("driver", Supported),
    ("options", Ignored(CDI)),
];

pub(crate) const GENERIC_RESOURCE: Keys = &[("discrete_resource_spec", Supported)];

pub(crate) const DISCRETE_RESOURCE: Keys = &[("kind", Supported), ("value", Supported)];

pub(crate) const EXTENDS: Keys = &[("file", Supported), ("service", Supported)];

pub(crate) const INCLUDE: Keys = &[
    ("env_file", Supported),
    ("path", Supported),
    ("project_directory", Supported),
];

pub(crate) const ENV_FILE: Keys = &[
    ("format", Supported),
    ("path", Supported),
    ("required", Supported),
];

pub(crate) const ULIMIT: Keys = &[("hard", Supported), ("soft", Supported)];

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
    fn tables_are_sorted_for_binary_search() {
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

    /// Service keys from the specification's schema (August 2026), plus `pre_start` from its text.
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
    fn all_specification_keys_are_known() {
        for key in SPECIFICATION.split_whitespace() {
            assert!(rule(SERVICE, key).is_some(), "{key}");
        }
    }
}
