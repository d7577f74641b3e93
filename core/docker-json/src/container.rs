//! `ContainerSpec` of a task template.
//!
//! `write` and `read` name every field of the model type, without `..`, so that a new field does not compile
//! until both handle it. The public submodules also serve standalone containers, which use the same JSON for
//! these values.

pub mod env;
pub mod health;
pub mod image;
pub mod log;
pub mod mount;
mod name_resolution;
pub mod payload_reference;
mod privileges;
pub mod ulimit;

use crate::{
    Dialect, Fields, ReadError,
    host_config::{block_io, devices},
    value::{extend, list, nanos, non_default, omit_empty},
};
use serde_json::{Value, json};
use shoal_core::{
    model::{
        BlockIo, CdiDevices, CgroupSettings, ContainerSpec, Hook, IpcMode, Labels, Limits, LogSpec,
        NetworkMode, PayloadKey, PayloadKind, Sandbox, UserNamespace,
    },
    store::format::labels::Labelled as _,
};

/// Writes a container spec. `keys` holds the resolved secrets and configs in the spec's order, or is empty if
/// they are not known.
pub(crate) fn write(container: &ContainerSpec, keys: &[PayloadKey], dialect: Dialect) -> Value {
    #[rustfmt::skip]
    let ContainerSpec {
        image, image_digest, command, args, hostname, env, workdir, user, groups, init, tty, stdin_open,
        read_only, mounts, stop_signal, stop_grace, health, extra_hosts, dns, payloads, sysctls, cap_add, cap_drop,
        ulimits, oom_score_adj,
        // Docker's services lack these.
        domainname, mac_address, shm_size, privileged, devices, device_rules, cdi, host_pid, pid_service, ipc,
        ipc_service, cpuset, cpu_shares, oom_kill_disable, annotations, post_start, pre_stop, block_io, user_namespace,
        // Set only through Docker's API for standalone containers, which reports them itself.
        cgroup: _, sandbox: _, unset_env: _, console_size: _, literal: _,
        // Written together, as the shown labels.
        labels: _, lifecycle: _,
        // Written by `service::routing`.
        probe: _,
        // Written by `privileges::write`.
        no_new_privileges: _, seccomp_unconfined: _, seccomp_profile: _, apparmor: _, system_paths_unconfined: _,
        // Written by `template::write`.
        limits: _, memory_swap: _, memory_swappiness: _, log: _, network: _, network_service: _,
    } = container;
    let common = omit_empty(json!({
        "Image": image::write(image, image_digest.as_deref(), dialect),
        "Labels": container.shown_labels(),
        "Command": command,
        "Args": args,
        "Hostname": hostname,
        "Env": env::write(env),
        "Dir": workdir,
        "User": user,
        "Groups": groups,
        "Init": init,
        "TTY": tty,
        "OpenStdin": stdin_open,
        "ReadOnly": read_only,
        "Mounts": list(mounts, |mount| mount::write(mount, dialect)),
        "StopSignal": stop_signal,
        "StopGracePeriod": stop_grace.map(nanos),
        "Healthcheck": health.as_ref().map(health::write),
        "Hosts": name_resolution::write_hosts(extra_hosts),
        "DNSConfig": name_resolution::write_dns(dns),
        "Secrets": payload_reference::write_all(payloads, keys, PayloadKind::Secret, dialect),
        "Configs": payload_reference::write_all(payloads, keys, PayloadKind::Config, dialect),
        "Sysctls": sysctls,
        "CapabilityAdd": cap_add,
        "CapabilityDrop": cap_drop,
        "Ulimits": list(ulimits, |(name, limit)| ulimit::write(name, limit, dialect)),
        "OomScoreAdj": non_default(*oom_score_adj),
        "Privileges": privileges::write(container, dialect),
    }));
    let more = match dialect {
        Dialect::Engine => json!({"Init": init, "Isolation": "default"}),
        // Shoal's extra settings use the JSON keys that Docker has for them on standalone containers.
        Dialect::Shoal => omit_empty(extend(
            block_io::write(block_io),
            json!({
                "Domainname": domainname,
                "MacAddress": mac_address.map(|address| address.to_string()),
                "ShmSize": shm_size.map(|size| size.0),
                "Privileged": privileged,
                "Devices": list(devices, devices::write),
                "DeviceCgroupRules": device_rules,
                "DeviceRequests": devices::write_requests(cdi),
                "PidMode": namespace_mode(*host_pid, pid_service.as_deref()),
                "IpcMode": namespace_mode(*ipc == IpcMode::Host, ipc_service.as_deref()),
                "UsernsMode": user_namespace.map(UserNamespace::name),
                "CpusetCpus": cpuset,
                "CpuShares": cpu_shares,
                "OomKillDisable": oom_kill_disable,
                "Annotations": annotations,
                "PostStart": list(post_start, write_hook),
                "PreStop": list(pre_stop, write_hook),
            }),
        )),
    };
    extend(common, more)
}

pub(crate) fn read(mut fields: Fields) -> Result<ContainerSpec, ReadError> {
    fields.expect("Isolation", &["default"])?;
    let (image, image_digest) = image::read(fields.take("Image")?);
    let mut container = ContainerSpec {
        image,
        image_digest,
        labels: fields.take("Labels")?,
        command: fields.take_non_zero("Command")?,
        args: fields.take_non_zero("Args")?,
        hostname: fields.take_non_zero("Hostname")?,
        env: env::read(fields.take("Env")?),
        workdir: fields.take_non_zero("Dir")?,
        user: fields.take_non_zero("User")?,
        groups: fields.take("Groups")?,
        init: fields.take("Init")?,
        tty: fields.take("TTY")?,
        stdin_open: fields.take("OpenStdin")?,
        read_only: fields.take("ReadOnly")?,
        mounts: fields.take_list("Mounts", mount::read)?,
        stop_signal: fields.take_non_zero("StopSignal")?,
        stop_grace: fields.take_duration("StopGracePeriod")?,
        health: health::take(&mut fields)?,
        extra_hosts: name_resolution::read_hosts(fields.take("Hosts")?)?,
        dns: name_resolution::read_dns(fields.object("DNSConfig")?)?,
        payloads: payload_reference::take_all(&mut fields)?,
        sysctls: fields.take("Sysctls")?,
        cap_add: fields.take("CapabilityAdd")?,
        cap_drop: fields.take("CapabilityDrop")?,
        ulimits: fields.take_list("Ulimits", ulimit::read)?,
        oom_score_adj: fields.take("OomScoreAdj")?,
        // Docker's services lack these.
        domainname: None,
        mac_address: None,
        shm_size: None,
        privileged: false,
        devices: Vec::new(),
        device_rules: Vec::new(),
        cdi: CdiDevices::default(),
        host_pid: false,
        pid_service: None,
        ipc: IpcMode::Private,
        ipc_service: None,
        cpuset: None,
        cpu_shares: None,
        oom_kill_disable: false,
        annotations: Labels::new(),
        post_start: Vec::new(),
        pre_stop: Vec::new(),
        block_io: BlockIo::default(),
        cgroup: CgroupSettings::default(),
        sandbox: Sandbox::default(),
        unset_env: Vec::new(),
        console_size: None,
        literal: false,
        probe: None,
        user_namespace: None,
        system_paths_unconfined: false,
        network_service: None,
        // Set by `privileges::read`.
        no_new_privileges: false,
        seccomp_unconfined: false,
        seccomp_profile: None,
        apparmor: None,
        // Set by `template::read` and `networks::read`.
        limits: Limits::default(),
        memory_swap: None,
        memory_swappiness: None,
        log: LogSpec::default(),
        network: NetworkMode::Networks,
        lifecycle: Default::default(),
    };
    container.decode_labels();
    privileges::read(fields.object("Privileges")?, &mut container)?;
    fields.finish()?;
    Ok(container)
}

/// Returns the mode of a namespace that is shared with the host or another service.
fn namespace_mode(is_host: bool, service: Option<&str>) -> Option<String> {
    let service = service.map(|service| format!("service:{service}"));
    service.or_else(|| is_host.then(|| "host".to_owned()))
}

/// Writes a lifecycle hook with the keys of Docker's execs.
fn write_hook(hook: &Hook) -> Value {
    omit_empty(json!({
        "Cmd": hook.command,
        "User": hook.user,
        "Privileged": hook.privileged,
        "WorkingDir": hook.workdir,
        "Env": env::write(&hook.env),
    }))
}
