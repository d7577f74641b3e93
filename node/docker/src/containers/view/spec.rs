//! A container's `Config` and `HostConfig`, and their derivation from the spec for containers that this API did
//! not create: service tasks and those of `shoal run`.
//!
//! `describe` names every field of the spec, without `..`, so that a new field does not compile until it is
//! handled here.

use super::{ContainerView, InspectContext};
use crate::containers::{
    document::{Document, IMAGE_ID, is_empty, remove},
    resources,
};
use serde_json::{Map, Value, json};
use shoal_core::model::{ContainerSpec, IpcMode, LiveLimits, NetworkMode, UserNamespace};
use shoal_docker_json::{
    Dialect,
    container::{env, health, log, mount, ulimit},
    extend,
    host_config::{block_io, devices},
    schema::normalize_container_create,
    service::notation,
};

/// The host name with which earlier releases stored `--uts=host`.
const NODE_HOSTNAME: &str = "{{.Node.Hostname}}";

impl ContainerView {
    /// Returns the id of the container's image, if it was stored with the container.
    pub(crate) fn image_id(&self) -> Option<&str> {
        self.created_with[IMAGE_ID].as_str()
    }

    /// Returns the container's current `Config` and `HostConfig`. `image` is the image's OCI configuration.
    pub(super) fn document(&self, image: &Value, context: &InspectContext) -> Document {
        let mut document = Document::decode(&self.created_with).unwrap_or_default();
        if self.image_id().is_none() {
            // Earlier releases stored the request in the client's spelling.
            let request = normalize_container_create(self.created_with.clone());
            let request = Document::decode(&request).unwrap_or_default();
            document = Document::decode(&describe(&self.spec)).unwrap_or_default();
            document.config["Labels"] = json!(self.labels);
            document.host["NetworkMode"] = self.network_mode().into();
            if self.created_with.is_null() {
                document.host["PortBindings"] = self.bindings();
            } else {
                // The request has the mounts in their original form.
                remove(&mut document.host, "Mounts");
            }
            document.overlay(&request);
            self.add_template_settings(&mut document.host);
            document.complete(&image["config"], &context.kernel);
        }
        if is_empty(&document.config["Hostname"]) {
            document.config["Hostname"] = match self.spec.network {
                NetworkMode::Host if !context.hostname.is_empty() => context.hostname.as_str().into(),
                _ => self.id.get(..12).unwrap_or_default().into(),
            };
        }
        // These may have changed since the container was created.
        document.host = extend(document.host, resources::write(&LiveLimits::of(&self.spec)));
        document.host["Links"] = self.host_links();
        document.host["RestartPolicy"] = self.restart.clone();
        document
    }

    /// Adds the settings of a service's task that only the Docker client's spec has.
    fn add_template_settings(&self, host: &mut Value) {
        let template = self
            .service
            .as_deref()
            .map(notation::task_template)
            .unwrap_or_default();
        if template["ContainerSpec"]["Init"] == false {
            host["Init"] = false.into();
        }
        let log = &template["LogDriver"];
        if log.is_object() {
            host["LogConfig"] = json!({"Type": log["Name"], "Config": log["Options"]});
        }
    }
}

/// Returns a create request for the spec.
fn describe(spec: &ContainerSpec) -> Value {
    #[rustfmt::skip]
    let ContainerSpec {
        image, tty, stdin_open, hostname, domainname, env, unset_env, command, args, mac_address, user, workdir,
        stop_signal, stop_grace, health, oom_score_adj, privileged, read_only, shm_size, groups, ulimits, sysctls,
        cap_add, cap_drop, init, dns, extra_hosts, devices, cdi, device_rules, host_pid, pid_service, ipc, ipc_service,
        system_paths_unconfined, sandbox, memory_swappiness, oom_kill_disable, annotations, log, block_io, console_size,
        user_namespace,
        // Written by `describe_mounts` and `security_options`.
        mounts: _, no_new_privileges: _, seccomp_unconfined: _, seccomp_profile: _, apparmor: _,
        // Written by `ContainerView::document`.
        labels: _, network: _, network_service: _, limits: _, memory_swap: _, cpu_shares: _, cpuset: _, cgroup: _,
        // Docker's containers lack these.
        image_digest: _, payloads: _, post_start: _, pre_stop: _, literal: _, probe: _, lifecycle: _,
    } = spec;
    let shared = |other: &Option<String>| other.as_ref().map(|other| format!("container:{other}"));
    let paths = |custom: &Option<Vec<String>>| custom.clone().or(system_paths_unconfined.then(Vec::new));
    let log = log::write(log, Dialect::Engine).unwrap_or_default();
    let mut log_options = log["Options"].as_object().cloned().unwrap_or_default();
    log_options.retain(|_, value| !value.is_null());
    let host = json!({
        "OomScoreAdj": oom_score_adj, "Privileged": privileged, "ReadonlyRootfs": read_only, "GroupAdd": groups,
        "ShmSize": shm_size.map(|size| size.0), "Sysctls": sysctls, "CapAdd": cap_add, "CapDrop": cap_drop,
        "Init": init.then_some(true), "Annotations": annotations, "SecurityOpt": security_options(spec),
        "Ulimits": ulimits.iter().map(|(name, limit)| ulimit::write(name, limit, Dialect::Engine)).collect::<Value>(),
        "Dns": dns.servers, "DnsSearch": dns.search, "DnsOptions": dns.options,
        "ExtraHosts": extra_hosts.iter().map(|(name, address)| format!("{name}:{address}")).collect::<Value>(),
        "Devices": devices.iter().map(devices::write).collect::<Value>(),
        "DeviceRequests": devices::write_requests(cdi), "DeviceCgroupRules": device_rules,
        "MemorySwappiness": memory_swappiness, "OomKillDisable": oom_kill_disable.then_some(true),
        "LogConfig": {"Type": log["Name"], "Config": log_options},
        "ConsoleSize": console_size.map(|size| [size.rows, size.columns]),
    });
    let ipc_mode = match ipc {
        IpcMode::Host => Some("host".to_owned()),
        IpcMode::None => Some("none".to_owned()),
        IpcMode::Private => shared(ipc_service),
    };
    let namespaces = json!({
        "PidMode": host_pid.then(|| "host".to_owned()).or_else(|| shared(pid_service)), "IpcMode": ipc_mode,
        "UTSMode": sandbox.host_uts.then_some("host"),
        "UsernsMode": user_namespace.map(UserNamespace::name),
        "CgroupnsMode": sandbox.private_cgroup_namespace.map(|is_private| if is_private { "private" } else { "host" }),
        "MaskedPaths": paths(&sandbox.masked_paths), "ReadonlyPaths": paths(&sandbox.read_only_paths),
    });
    let parts = [namespaces, block_io::write(block_io), describe_mounts(spec)];
    json!({
        "Image": image, "Tty": tty, "OpenStdin": stdin_open, "Domainname": domainname, "User": user,
        "Hostname": hostname.as_deref().filter(|name| *name != NODE_HOSTNAME),
        "Env": ([env::write(env), unset_env.clone()].concat()),
        "Entrypoint": command, "Cmd": args, "WorkingDir": workdir,
        "MacAddress": mac_address.map(|address| address.to_string()),
        "StopSignal": stop_signal, "StopTimeout": stop_grace.map(|grace| grace.as_secs()),
        "Healthcheck": health.as_ref().map(health::write),
        "HostConfig": parts.into_iter().fold(host, extend),
    })
}

fn describe_mounts(spec: &ContainerSpec) -> Value {
    let mut mounts = Vec::new();
    let mut tmpfs = Map::new();
    for entry in &spec.mounts {
        match entry.source.tmpfs_options() {
            Some(options) => tmpfs.extend([(entry.target.clone(), options.into())]),
            None => mounts.push(mount::write(entry, Dialect::Engine)),
        }
    }
    json!({"Mounts": mounts, "Tmpfs": tmpfs})
}

fn security_options(spec: &ContainerSpec) -> Option<Vec<String>> {
    let seccomp = spec.seccomp_unconfined.then_some("unconfined");
    let options = [
        spec.no_new_privileges.then(|| "no-new-privileges".to_owned()),
        seccomp
            .or(spec.seccomp_profile.as_deref())
            .map(|profile| format!("seccomp={profile}")),
        spec.apparmor
            .as_ref()
            .map(|profile| format!("apparmor={profile}")),
    ];
    let options: Vec<String> = options.into_iter().flatten().collect();
    (!options.is_empty()).then_some(options)
}
