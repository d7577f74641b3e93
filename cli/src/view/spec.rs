//! Renders a service spec in the format of Docker's API, for `inspect`.
//!
//! Empty values are omitted, like `omitempty` in Docker.

use super::omit_empty;
use crate::spec::{file_name, mode_name};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use serde_json::{Map, Value, json};
use shoal_core::model::{
    BindRecursive, BlockIo, CdiDevices, ContainerSpec, Device, DeviceIo, DnsSpec, EndpointMode,
    FailureAction, GpuChoice, HealthCheck, HealthTest, Hook, IpcMode, LogSpec, Mode, Mount, MountSource,
    NetworkUse, PayloadKey, PayloadKind, PayloadUse, PortMode, Preference, Propagation, PublishedPort,
    RestartCondition, ServiceSpec, TaskSpec, Ulimit, UpdateConfig, UpdateOrder,
};
use std::{collections::BTreeMap, time::Duration};

/// Returns the spec as JSON. `payloads` are the resolved versions of its secrets and configs, in the same
/// order.
pub(crate) fn spec_json(spec: &ServiceSpec, payloads: &[PayloadKey]) -> Value {
    let mode = match spec.mode {
        Mode::Replicated { replicas } => json!({"Replicated": {"Replicas": replicas}}),
        Mode::Global => json!({"Global": {}}),
        Mode::ReplicatedJob {
            completions,
            concurrent,
        } => json!({"ReplicatedJob": {"MaxConcurrent": concurrent, "TotalCompletions": completions}}),
        Mode::GlobalJob => json!({"GlobalJob": {}}),
    };
    let mut object = json!({
        "Name": spec.name,
        "Labels": spec.labels,
        "TaskTemplate": task_json(&spec.task, payloads),
        "Mode": mode,
        "EndpointSpec": endpoint_spec_json(spec),
    });
    if !spec.mode.is_job() {
        object["UpdateConfig"] = update_json(&spec.update);
        object["RollbackConfig"] = update_json(&spec.rollback);
    }
    object
}

pub(crate) fn endpoint_spec_json(spec: &ServiceSpec) -> Value {
    let ports: Vec<_> = spec.ports.iter().map(port_json).collect();
    json!({"Mode": endpoint_mode_name(spec.endpoint_mode), "Ports": ports})
}

pub(crate) fn endpoint_mode_name(mode: EndpointMode) -> &'static str {
    match mode {
        EndpointMode::Vip => "vip",
        EndpointMode::DnsRoundRobin => "dnsrr",
    }
}

/// Returns a port as JSON. Swarm services lack `HostIP`; that key comes from Docker's containers.
pub(crate) fn port_json(port: &PublishedPort) -> Value {
    let mut object = json!({
        "Protocol": port.protocol.name(),
        "TargetPort": port.target,
        "PublishedPort": port.published,
        "PublishMode": match port.mode { PortMode::Host => "host", PortMode::Ingress => "ingress" },
    });
    if let Some(address) = port.host_ip {
        object["HostIP"] = json!(address.to_string());
    }
    object
}

fn networks_json(task: &TaskSpec) -> Vec<Value> {
    if let Some(other) = &task.container.network_service {
        return vec![json!({"Target": format!("service:{other}")})];
    }
    match mode_name(task.container.network) {
        Some(mode) => vec![json!({"Target": mode})],
        None => {
            let attachments = task.networks.iter();
            attachments.map(network_use_json).collect()
        }
    }
}

/// Returns the log settings as Docker's `json-file` driver, the closest match.
fn log_json(log: &LogSpec) -> Option<Value> {
    let options = omit_empty(json!({
        "max-size": log.max_size.map(|size| size.0.to_string()),
        "max-file": log.max_files.map(|files| files.to_string()),
    }));
    (*log != LogSpec::default()).then(|| json!({"Name": "json-file", "Options": options}))
}

/// Returns a network attachment as JSON. Swarm services lack static addresses; those keys come from Docker's
/// containers.
fn network_use_json(attachment: &NetworkUse) -> Value {
    omit_empty(json!({
        "Target": attachment.network,
        "Aliases": attachment.aliases,
        "IPAMConfig": {"IPv4Address": attachment.addresses.v4, "IPv6Address": attachment.addresses.v6},
        "MacAddress": attachment.mac_address.map(|address| address.to_string()),
    }))
}

pub(crate) fn task_json(task: &TaskSpec, payloads: &[PayloadKey]) -> Value {
    let limits = &task.container.limits;
    let preferences: Vec<_> = task
        .placement
        .preferences
        .iter()
        .map(|Preference::Spread(label)| json!({"Spread": {"SpreadDescriptor": label}}))
        .collect();
    let reserved = |amount: u64| (amount > 0).then_some(amount);
    let generic = task.generic_reservations.iter();
    let generic: Vec<_> = generic
        .map(|(kind, count)| json!({"DiscreteResourceSpec": {"Kind": kind, "Value": count}}))
        .collect();
    let mut object = match omit_empty(json!({
        "Resources": {
            "Limits": {
                "NanoCPUs": limits.cpu.map(|cpu| cpu.0),
                "MemoryBytes": limits.memory.map(|memory| memory.0),
                "Pids": limits.pids,
            },
            "Reservations": {
                "NanoCPUs": reserved(task.reservations.cpu.0),
                "MemoryBytes": reserved(task.reservations.memory.0),
                "GenericResources": generic,
            },
            "SwapBytes": task.container.memory_swap,
            "MemorySwappiness": task.container.memory_swappiness,
        },
        "RestartPolicy": {
            "Condition": match task.restart.condition {
                RestartCondition::None => "none",
                RestartCondition::OnFailure => "on-failure",
                RestartCondition::Any => "any",
            },
            "Delay": task.restart.delay.map(nanos),
            "MaxAttempts": task.restart.max_attempts,
            "Window": task.restart.window.map(nanos),
        },
        "Placement": {
            "Constraints": task.placement.constraints,
            "Preferences": preferences,
            "MaxReplicas": reserved(u64::from(task.placement.max_replicas_per_node)),
        },
        "Networks": networks_json(task),
        "LogDriver": log_json(&task.container.log),
    })) {
        Value::Object(object) => object,
        _ => Map::new(),
    };
    let mut container = container_json(&task.container, payloads);
    let extra = block_io_and_mac_json(&task.container);
    if let (Value::Object(all), Value::Object(extra)) = (&mut container, extra) {
        all.extend(extra);
    }
    object.insert("ContainerSpec".to_owned(), container);
    object.insert("ForceUpdate".to_owned(), json!(task.force_update));
    Value::Object(object)
}

fn container_json(container: &ContainerSpec, payloads: &[PayloadKey]) -> Value {
    let env = env_json(&container.env);
    let hosts: Vec<_> = container
        .extra_hosts
        .iter()
        .map(|(name, address)| format!("{address} {name}"))
        .collect();
    // Docker's API calls `unconfined` `disabled`, and has no custom profiles for services.
    let apparmor = container.apparmor.as_deref();
    let apparmor = apparmor.map(|profile| {
        if profile == "unconfined" {
            "disabled"
        } else {
            profile
        }
    });
    let ulimits: Vec<_> = container.ulimits.iter().map(ulimit_json).collect();
    omit_empty(json!({
        "Image": pinned(&container.image, container.image_digest.as_ref()),
        "Labels": container.labels,
        "Command": container.command,
        "Args": container.args,
        "Hostname": container.hostname,
        "Domainname": container.domainname,
        "Env": env,
        "Dir": container.workdir,
        "User": container.user,
        "Groups": container.groups,
        "Privileges": {
            "NoNewPrivileges": container.no_new_privileges,
            "Seccomp": seccomp_json(container),
            "AppArmor": {"Mode": apparmor},
            "SystemPaths": container.system_paths_unconfined.then_some("unconfined"),
        },
        "Secrets": payloads_json(container, payloads, PayloadKind::Secret),
        "Configs": payloads_json(container, payloads, PayloadKind::Config),
        "Init": container.init,
        "TTY": container.tty,
        "OpenStdin": container.stdin_open,
        "ReadOnly": container.read_only,
        "Mounts": container.mounts.iter().map(mount_json).collect::<Vec<_>>(),
        "StopSignal": container.stop_signal,
        "StopGracePeriod": container.stop_grace.map(nanos),
        "Healthcheck": container.health.as_ref().map(health_json),
        "Hosts": hosts,
        "DNSConfig": dns_json(&container.dns),
        "Sysctls": container.sysctls,
        "CapabilityAdd": container.cap_add,
        "CapabilityDrop": container.cap_drop,
        "Ulimits": ulimits,
        "OomScoreAdj": (container.oom_score_adj != 0).then_some(container.oom_score_adj),
        "ShmSize": container.shm_size.map(|size| size.0),
        // Swarm services lack these fields; the keys come from Docker's containers.
        "Privileged": container.privileged,
        "Devices": container.devices.iter().map(device_json).collect::<Vec<_>>(),
        "DeviceCgroupRules": container.device_rules,
        "DeviceRequests": requests_json(&container.cdi),
        "PidMode": namespace_mode(container.host_pid, container.pid_service.as_ref()),
        "IpcMode": namespace_mode(container.ipc == IpcMode::Host, container.ipc_service.as_ref()),
        "CpusetCpus": container.cpuset,
        "CpuShares": container.cpu_shares,
        "OomKillDisable": container.oom_kill_disable,
        "Annotations": container.annotations,
        // Swarm services lack hooks too; their keys come from Docker's execs.
        "PostStart": container.post_start.iter().map(hook_json).collect::<Vec<_>>(),
        "PreStop": container.pre_stop.iter().map(hook_json).collect::<Vec<_>>(),
    }))
}

/// Returns the image reference pinned to its digest, as Docker shows it.
fn pinned(image: &str, digest: Option<&String>) -> String {
    match digest {
        Some(digest) if !image.contains('@') => format!("{image}@{digest}"),
        _ => image.to_owned(),
    }
}

/// Returns the block I/O settings and the MAC address, with the keys of Docker's containers.
fn block_io_and_mac_json(container: &ContainerSpec) -> Value {
    let io = &container.block_io;
    omit_empty(json!({
        "MacAddress": container.mac_address.map(|address| address.to_string()),
        "BlkioWeight": io.weight,
        "BlkioWeightDevice": devices_io_json(io, "Weight", |io| io.weight.map(Into::into)),
        "BlkioDeviceReadBps": devices_io_json(io, "Rate", |io| io.read_bps),
        "BlkioDeviceWriteBps": devices_io_json(io, "Rate", |io| io.write_bps),
        "BlkioDeviceReadIOps": devices_io_json(io, "Rate", |io| io.read_iops),
        "BlkioDeviceWriteIOps": devices_io_json(io, "Rate", |io| io.write_iops),
    }))
}

/// Returns one per-device setting for all devices that have it.
fn devices_io_json(io: &BlockIo, name: &str, amount: fn(&DeviceIo) -> Option<u64>) -> Vec<Value> {
    let devices = io.devices.iter();
    devices
        .filter_map(|(path, io)| Some(json!({"Path": path, name: amount(io)?})))
        .collect()
}

/// Returns the mode of a namespace that is shared with the host or another service.
fn namespace_mode(is_host: bool, service: Option<&String>) -> Option<String> {
    let service = service.map(|service| format!("service:{service}"));
    service.or_else(|| is_host.then(|| "host".to_owned()))
}

fn env_json(env: &BTreeMap<String, String>) -> Vec<String> {
    env.iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect()
}

fn hook_json(hook: &Hook) -> Value {
    omit_empty(json!({
        "Cmd": hook.command,
        "User": hook.user,
        "Privileged": hook.privileged,
        "WorkingDir": hook.workdir,
        "Env": env_json(&hook.env),
    }))
}

fn dns_json(dns: &DnsSpec) -> Value {
    let servers: Vec<_> = dns.servers.iter().map(ToString::to_string).collect();
    omit_empty(json!({"Nameservers": servers, "Search": dns.search, "Options": dns.options}))
}

/// Returns the payloads of one kind, with their resolved IDs.
fn payloads_json(container: &ContainerSpec, keys: &[PayloadKey], kind: PayloadKind) -> Vec<Value> {
    let mut keys = keys.iter().map(|key| key.payload.as_str());
    let all = container.payloads.iter().map(|used| (used, keys.next()));
    all.filter(|(used, _)| used.kind == kind)
        .map(|(used, id)| payload_json(used, id))
        .collect()
}

fn payload_json(used: &PayloadUse, id: Option<&str>) -> Value {
    let file = json!({
        "Name": file_name(used),
        "UID": used.uid.to_string(),
        "GID": used.gid.to_string(),
        "Mode": used.mode,
    });
    omit_empty(match used.kind {
        PayloadKind::Secret => json!({"File": file, "SecretID": id, "SecretName": used.source}),
        PayloadKind::Config => {
            json!({"File": file, "ConfigID": id, "ConfigName": used.source})
        }
    })
}

/// Returns device requests in the format of Docker's containers.
fn requests_json(devices: &CdiDevices) -> Vec<Value> {
    let names = Some(&devices.names).filter(|names| !names.is_empty());
    let names = names.map(|names| json!({"Driver": "cdi", "DeviceIDs": names}));
    let gpus = devices.gpus.iter().map(|request| {
        let (count, ids) = match &request.choice {
            GpuChoice::All => (Some(-1), None),
            GpuChoice::Count(count) => (Some(i64::from(*count)), None),
            GpuChoice::Ids(ids) => (None, Some(ids)),
        };
        omit_empty(json!({
            "Driver": request.vendor, "Count": count, "DeviceIDs": ids, "Capabilities": [["gpu"]],
        }))
    });
    names.into_iter().chain(gpus).collect()
}

fn device_json(device: &Device) -> Value {
    json!({
        "PathOnHost": device.host_path,
        "PathInContainer": device.path,
        "CgroupPermissions": device.permissions,
    })
}

fn ulimit_json((name, limit): (&String, &Ulimit)) -> Value {
    let number = |limit: u64| {
        if limit == u64::MAX {
            json!(-1)
        } else {
            json!(limit)
        }
    };
    json!({"Name": name, "Soft": number(limit.soft), "Hard": number(limit.hard)})
}

fn seccomp_json(container: &ContainerSpec) -> Value {
    match &container.seccomp_profile {
        Some(profile) => json!({"Mode": "custom", "Profile": STANDARD.encode(profile)}),
        None => json!({"Mode": container.seccomp_unconfined.then_some("unconfined")}),
    }
}

fn mount_json(mount: &Mount) -> Value {
    omit_empty(match &mount.source {
        MountSource::Bind {
            path,
            create,
            propagation,
            recursive,
        } => json!({
            "Type": "bind", "Source": path, "Target": mount.target, "ReadOnly": mount.read_only,
            "BindOptions": {
                "CreateMountpoint": create, "Propagation": propagation_name(*propagation),
                "NonRecursive": *recursive == BindRecursive::Disabled,
                "ReadOnlyNonRecursive": *recursive == BindRecursive::Writable,
                "ReadOnlyForceRecursive": *recursive == BindRecursive::Readonly,
            },
        }),
        MountSource::Volume {
            name,
            no_copy,
            subpath,
            driver,
            labels,
        } => json!({
            "Type": "volume", "Source": name, "Target": mount.target, "ReadOnly": mount.read_only,
            "VolumeOptions": {
                "NoCopy": no_copy,
                "Labels": labels,
                "Subpath": subpath,
                "DriverConfig": {"Name": driver.name, "Options": driver.options},
            },
        }),
        MountSource::Tmpfs { size, mode } => json!({
            "Type": "tmpfs", "Target": mount.target, "ReadOnly": mount.read_only,
            "TmpfsOptions": {"SizeBytes": size.map(|size| size.0), "Mode": mode},
        }),
        MountSource::Image {
            image,
            digest,
            subpath,
        } => json!({
            "Type": "image", "Source": pinned(image, digest.as_ref()), "Target": mount.target,
            "ReadOnly": mount.read_only, "ImageOptions": {"Subpath": subpath},
        }),
    })
}

/// Returns the propagation's name, or `None` for the default.
fn propagation_name(propagation: Propagation) -> Option<&'static str> {
    match propagation {
        Propagation::Private => None,
        Propagation::Slave => Some("rslave"),
        Propagation::Shared => Some("rshared"),
    }
}

fn health_json(health: &HealthCheck) -> Value {
    let test = health.test.as_ref().map(|test| match test {
        HealthTest::None => vec!["NONE".to_owned()],
        HealthTest::Cmd(words) => ["CMD".to_owned()]
            .into_iter()
            .chain(words.iter().cloned())
            .collect(),
        HealthTest::CmdShell(command) => vec!["CMD-SHELL".to_owned(), command.clone()],
    });
    json!({
        "Test": test,
        "Interval": health.interval.map(nanos),
        "Timeout": health.timeout.map(nanos),
        "StartPeriod": health.start_period.map(nanos),
        "StartInterval": health.start_interval.map(nanos),
        "Retries": health.retries,
    })
}

fn update_json(update: &UpdateConfig) -> Value {
    json!({
        "Parallelism": update.parallelism,
        "Delay": nanos(update.delay),
        "FailureAction": match update.failure_action {
            FailureAction::Pause => "pause",
            FailureAction::Continue => "continue",
            FailureAction::Rollback => "rollback",
        },
        "Monitor": nanos(update.monitor),
        "MaxFailureRatio": f64::from(update.max_failure_ratio_permille) / 1000.0,
        "Order": match update.order {
            UpdateOrder::StopFirst => "stop-first",
            UpdateOrder::StartFirst => "start-first",
        },
    })
}

fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::parse_spec;
    use shoal_core::model::{IdGen, PayloadId};

    #[test]
    fn hooks_use_docker_exec_keys() {
        let mut spec = parse_spec("img").unwrap();
        spec.task.container.post_start = vec![Hook {
            command: vec!["/bin/notify".to_owned(), "up".to_owned()],
            user: Some("root".to_owned()),
            privileged: true,
            workdir: Some("/srv".to_owned()),
            env: [("A".to_owned(), "1".to_owned())].into(),
        }];
        let shown = spec_json(&spec, &[]);
        let container = &shown["TaskTemplate"]["ContainerSpec"];
        let expect = json!([{
            "Cmd": ["/bin/notify", "up"], "User": "root", "Privileged": true, "WorkingDir": "/srv", "Env": ["A=1"],
        }]);
        assert_eq!(
            (&container["PostStart"], &container["PreStop"]),
            (&expect, &Value::Null)
        );
    }

    #[test]
    fn container_json_uses_docker_keys() {
        let file =
            |name: &str, uid: &str, mode: u32| json!({"Name": name, "UID": uid, "GID": "0", "Mode": mode});
        for (flags, key, expect) in [
            (
                "--secret token --secret source=key,target=/etc/key,uid=7,mode=0400",
                "Secrets",
                json!([
                    {"File": file("token", "0", 0o444), "SecretName": "token"},
                    {"File": file("/etc/key", "7", 0o400), "SecretName": "key"},
                ]),
            ),
            (
                "--config app.yaml",
                "Configs",
                json!([{"File": file("app.yaml", "0", 0o444), "ConfigName": "app.yaml"}]),
            ),
            (
                "--security-opt no-new-privileges --security-opt seccomp=unconfined",
                "Privileges",
                json!({"NoNewPrivileges": true, "Seccomp": {"Mode": "unconfined"}}),
            ),
            ("--privileged", "Privileged", json!(true)),
            (
                "--device /dev/fuse:r",
                "Devices",
                json!([{"PathOnHost": "/dev/fuse", "PathInContainer": "/dev/fuse", "CgroupPermissions": "r"}]),
            ),
            (
                "--device vendor.com/class=a --gpus 2",
                "DeviceRequests",
                json!([
                    {"Driver": "cdi", "DeviceIDs": ["vendor.com/class=a"]},
                    {"Count": 2, "Capabilities": [["gpu"]]},
                ]),
            ),
            ("--pid host", "PidMode", json!("host")),
            ("--ipc host", "IpcMode", json!("host")),
            ("--ipc private", "IpcMode", Value::Null),
            ("--cpuset-cpus 0-1", "CpusetCpus", json!("0-1")),
            ("--cpu-shares 512", "CpuShares", json!(512)),
            (
                "--mount type=bind,src=/a,dst=/b,bind-propagation=rslave",
                "Mounts",
                json!([{"Type": "bind", "Source": "/a", "Target": "/b", "BindOptions": {"Propagation": "rslave"}}]),
            ),
            (
                "--mount src=a,dst=/b,volume-label=x=y,volume-subpath=c,volume-opt=type=tmpfs",
                "Mounts",
                json!([{"Type": "volume", "Source": "a", "Target": "/b", "VolumeOptions": {
                    "Labels": {"x": "y"}, "Subpath": "c", "DriverConfig": {"Options": {"type": "tmpfs"}},
                }}]),
            ),
            ("--name x", "Secrets", Value::Null),
        ] {
            let spec = parse_spec(&format!("{flags} img")).unwrap();
            let shown = spec_json(&spec, &[]);
            assert_eq!(shown["TaskTemplate"]["ContainerSpec"][key], expect, "{flags}");
        }
    }

    #[test]
    fn payloads_include_resolved_ids() {
        let mut ids = IdGen::from_number(1);
        let keys = [1, 2].map(|number| PayloadKey {
            payload: PayloadId::mint(&mut ids),
            number,
        });
        let spec = parse_spec("--secret token --config app.yaml img").unwrap();
        let shown = spec_json(&spec, &keys);
        let container = &shown["TaskTemplate"]["ContainerSpec"];
        let found = (
            &container["Secrets"][0]["SecretID"],
            &container["Configs"][0]["ConfigID"],
        );
        assert_eq!(
            found,
            (&json!(keys[0].payload.as_str()), &json!(keys[1].payload.as_str()))
        );
    }
}
