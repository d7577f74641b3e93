//! The keys of a container's `Config` and `HostConfig` that come from its spec.
//!
//! `SpecKeys::new` names every field of the spec, without `..`, so that a new field does not compile until it
//! is handled here.

use crate::containers::create::HOST_NAME;
use serde_json::{Value, json};
use shoal_core::model::ContainerSpec;
use shoal_docker_json::container::{env, health};

#[derive(Clone, Debug)]
pub(super) struct SpecKeys {
    /// Keys of `Config`, which override the image's.
    pub(super) config: Value,
    /// Keys of `HostConfig` that the original create request overrides.
    pub(super) host_initial: Value,
    /// Keys of `HostConfig` that override the create request, because they may have changed since.
    pub(super) host_current: Value,
}

impl SpecKeys {
    /// Derives the keys from `spec`. `id` is the container's ID, which provides the default hostname.
    pub(super) fn new(spec: &ContainerSpec, id: &str) -> Self {
        #[rustfmt::skip]
        let ContainerSpec {
            image, tty, stdin_open, hostname, domainname, env, command, args, mac_address, user, workdir, stop_signal,
            stop_grace, health, oom_score_adj, privileged, read_only, seccomp_profile, limits, cpu_shares, cpuset,
            memory_swap, shm_size,
            // Written by `ContainerView`, which combines them with other data.
            labels: _, mounts: _, network: _, network_service: _,
            // Shown only by echoing the stored create request, so they are missing for a service task's
            // container.
            groups: _, ulimits: _, sysctls: _, cap_add: _, cap_drop: _, init: _, no_new_privileges: _, dns: _,
            extra_hosts: _, devices: _, cdi: _, device_rules: _, host_pid: _, pid_service: _, ipc: _, ipc_service: _,
            seccomp_unconfined: _, system_paths_unconfined: _, apparmor: _, memory_swappiness: _, oom_kill_disable: _,
            annotations: _, log: _, block_io: _,
            // Docker's containers lack these.
            image_digest: _, payloads: _, post_start: _, pre_stop: _,
        } = spec;
        let hostname = hostname.as_deref().filter(|name| *name != HOST_NAME);
        let mut config = json!({
            "Image": image,
            "Tty": tty,
            "OpenStdin": stdin_open,
            "Hostname": hostname.or(id.get(..12)).unwrap_or_default(),
            "Domainname": domainname.as_deref().unwrap_or_default(),
            "Env": env::write(env),
        });
        if command.is_some() {
            // Overriding the entrypoint discards the image's arguments.
            config["Cmd"] = Value::Null;
        }
        let optional = [
            ("Entrypoint", json!(command)),
            ("Cmd", json!(args)),
            (
                "MacAddress",
                json!(mac_address.map(|address| address.to_string())),
            ),
            ("User", json!(user)),
            ("WorkingDir", json!(workdir)),
            ("StopSignal", json!(stop_signal)),
            ("StopTimeout", json!(stop_grace.map(|grace| grace.as_secs()))),
            ("Healthcheck", json!(health.as_ref().map(health::write))),
        ];
        for (key, value) in optional.into_iter().filter(|(_, value)| !value.is_null()) {
            config[key] = value;
        }
        Self {
            config,
            host_initial: json!({
                "OomScoreAdj": oom_score_adj,
                "Privileged": privileged,
                "ReadonlyRootfs": read_only,
                "SecurityOpt": seccomp_profile.as_ref().map(|profile| [format!("seccomp={profile}")]),
            }),
            host_current: json!({
                "Memory": limits.memory.map_or(0, |memory| memory.0),
                "NanoCpus": limits.cpu.map_or(0, |cpu| cpu.0),
                "PidsLimit": limits.pids,
                "CpuShares": cpu_shares.unwrap_or(0),
                "CpusetCpus": cpuset.as_deref().unwrap_or_default(),
                "MemorySwap": memory_swap.unwrap_or(0),
                "ShmSize": shm_size.map_or(64 << 20, |size| size.0),
            }),
        }
    }
}
