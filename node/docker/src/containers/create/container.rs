//! Reads a verified create request into a container spec.
//!
//! `read` names every field of the spec, so that a new field does not compile until it is handled here. A value
//! that equals the default is left unset.

use super::{
    super::{
        document::{
            DEFAULT_SHM_SIZE, Document, MASKED_PATHS, READ_ONLY_PATHS, is_empty, number, text, texts,
        },
        kernel::Kernel,
        resources,
    },
    mounts, options, parse_address, verify,
};
use crate::error::ApiError;
use serde_json::{Value, json};
use shoal_core::model::{
    Bytes, ConsoleSize, ContainerSpec, DnsSpec, HealthCheck, HealthTest, IpcMode, LiveLimits, NetworkMode,
    Sandbox, UserNamespace,
};
use shoal_docker_json::{
    Fields,
    container::{env, health, ulimit},
    host_config::{block_io, devices},
};
use std::{collections::BTreeMap, time::Duration};

#[expect(clippy::too_many_lines, reason = "names every field of the spec")]
pub(super) fn read(
    document: &Document,
    version: (u32, u32),
    kernel: &Kernel,
) -> Result<ContainerSpec, ApiError> {
    let mut config = Fields::new("", document.config.clone())?;
    let mut host = Fields::new("HostConfig", document.host.clone())?;
    let LiveLimits {
        limits,
        memory_swap,
        cpu_shares,
        cpuset,
        cgroup,
        io_weight: _,
    } = resources::read(&document.host);
    let (env, unset_env) = read_env(&document.config["Env"]);
    let mounts = mounts::read(&document.host, version)?;
    let mounts_shm = mounts.iter().any(|mount| mount.target == "/dev/shm");
    let shm_size =
        Some(number(&document.host["ShmSize"])).filter(|size| ![0, DEFAULT_SHM_SIZE].contains(size));
    let shared = |key: &str| {
        text(&document.host[key])
            .strip_prefix("container:")
            .map(str::to_owned)
    };
    // The Docker CLI translates `systempaths=unconfined` into two empty lists.
    let system_paths_unconfined = ["MaskedPaths", "ReadonlyPaths"]
        .iter()
        .all(|key| document.host[*key] == json!([]));
    let mut container = ContainerSpec {
        image: config.take("Image")?,
        // `--entrypoint ""` sends one empty string.
        command: config
            .take_optional("Entrypoint")?
            .map(|words: Vec<String>| if words == [""] { Vec::new() } else { words }),
        args: config.take_non_zero("Cmd")?,
        literal: has_braces(&document.config["Env"])
            || ["Binds", "Mounts", "Tmpfs"]
                .iter()
                .any(|key| has_braces(&document.host[*key])),
        env,
        unset_env,
        workdir: config.take_non_zero("WorkingDir")?,
        user: config.take_non_zero("User")?,
        groups: host.take("GroupAdd")?,
        hostname: config.take_non_zero("Hostname")?,
        domainname: config.take_non_zero("Domainname")?,
        labels: config.take("Labels")?,
        annotations: host.take("Annotations")?,
        tty: config.take("Tty")?,
        console_size: read_console_size(document),
        stdin_open: config.take("OpenStdin")?,
        stop_signal: config.take_non_zero("StopSignal")?,
        stop_grace: config.take_optional("StopTimeout")?.map(stop_grace),
        health: health::take(&mut config)?.map(|check| with_shell(check, &document.config["Shell"])),
        mac_address: parse_address(text(&document.config["MacAddress"]), "MacAddress")?,
        dns: DnsSpec {
            servers: host.take("Dns")?,
            search: host.take("DnsSearch")?,
            options: host.take("DnsOptions")?,
        },
        extra_hosts: texts(&document.host["ExtraHosts"])
            .map(verify::extra_host)
            .collect::<Result<_, _>>()?,
        mounts,
        shm_size: match shm_size {
            Some(size) if !mounts_shm => Some(Bytes(size.unsigned_abs())),
            _ => None,
        },
        read_only: host.take("ReadonlyRootfs")?,
        init: host.take("Init")?,
        log: options::log(&document.host["LogConfig"])?,
        limits,
        memory_swap,
        cpu_shares,
        cpuset,
        cgroup,
        block_io: block_io::take(&mut host)?,
        memory_swappiness: host.take_optional("MemorySwappiness")?,
        oom_kill_disable: host.take("OomKillDisable")?,
        oom_score_adj: host.take("OomScoreAdj")?,
        ulimits: host.take_list("Ulimits", ulimit::read)?,
        sysctls: host.take("Sysctls")?,
        cap_add: host.take("CapAdd")?,
        cap_drop: host.take("CapDrop")?,
        privileged: host.take("Privileged")?,
        devices: host.take_list("Devices", devices::read)?,
        device_rules: host.take("DeviceCgroupRules")?,
        cdi: devices::read_requests(host.objects("DeviceRequests")?)?,
        host_pid: document.host["PidMode"] == "host",
        pid_service: shared("PidMode"),
        ipc: match text(&document.host["IpcMode"]) {
            "host" => IpcMode::Host,
            "none" => IpcMode::None,
            _ => IpcMode::Private,
        },
        ipc_service: shared("IpcMode"),
        user_namespace: UserNamespace::from_name(text(&document.host["UsernsMode"])),
        sandbox: read_sandbox(&document.host, system_paths_unconfined, kernel),
        system_paths_unconfined,
        // Set by `options::security`.
        no_new_privileges: false,
        seccomp_unconfined: false,
        seccomp_profile: None,
        apparmor: None,
        // Set by `host::apply`.
        network: NetworkMode::Networks,
        network_service: None,
        // Set once the image has been found.
        image_digest: None,
        // Docker's containers lack these.
        payloads: Vec::new(),
        post_start: Vec::new(),
        pre_stop: Vec::new(),
        probe: None,
        lifecycle: Default::default(),
    };
    options::security(&document.host["SecurityOpt"], kernel, &mut container)?;
    Ok(container)
}

/// Returns the variables to set, and those to unset because they are listed without a value.
fn read_env(entries: &Value) -> (BTreeMap<String, String>, Vec<String>) {
    let mut variables = BTreeMap::new();
    let mut unset = Vec::new();
    for entry in texts(entries) {
        variables.extend(env::read(vec![entry.to_owned()]));
        if !entry.contains('=') {
            variables.remove(entry);
            unset.push(entry.to_owned());
        }
    }
    (variables, unset)
}

/// Returns whether a value contains text that the managers would otherwise expand as a template.
fn has_braces(value: &Value) -> bool {
    value.to_string().contains("{{")
}

/// Converts `StopTimeout`. A negative one means no timeout, which is stored as the longest duration.
fn stop_grace(seconds: i64) -> Duration {
    let longest = Duration::from_nanos(u64::MAX);
    u64::try_from(seconds).map_or(longest, |seconds| Duration::from_secs(seconds).min(longest))
}

/// Applies the container's `Shell` to a health check.
fn with_shell(mut check: HealthCheck, shell: &Value) -> HealthCheck {
    if let Some(HealthTest::CmdShell(line)) = check.test.as_ref()
        && !is_empty(shell)
    {
        let words = texts(shell).chain([line.as_str()]).map(str::to_owned);
        check.test = Some(HealthTest::Cmd(words.collect()));
    }
    check
}

fn read_console_size(document: &Document) -> Option<ConsoleSize> {
    let side = |index: usize| {
        u16::try_from(number(&document.host["ConsoleSize"][index]))
            .ok()
            .filter(|side| *side > 0)
    };
    let size = ConsoleSize {
        rows: side(0)?,
        columns: side(1)?,
    };
    (document.config["Tty"] == true).then_some(size)
}

/// Returns whether these are the masked paths of release 0.3.0, which a client sends when it recreates an older container.
fn is_former_default(masked: &[String]) -> bool {
    let former = MASKED_PATHS.iter().filter(|path| **path != "/proc/interrupts");
    masked.iter().eq(former)
}

fn read_sandbox(host: &Value, is_unconfined: bool, kernel: &Kernel) -> Sandbox {
    let custom = |key: &str, default: &[&str]| {
        let paths: Vec<String> = texts(&host[key]).map(str::to_owned).collect();
        (!host[key].is_null() && !is_unconfined && paths != default).then_some(paths)
    };
    let mode = text(&host["CgroupnsMode"]);
    let is_default = mode.is_empty() || mode == kernel.default_cgroup_namespace();
    Sandbox {
        host_uts: host["UTSMode"] == "host",
        private_cgroup_namespace: (!is_default).then_some(mode == "private"),
        masked_paths: custom("MaskedPaths", &MASKED_PATHS).filter(|paths| !is_former_default(paths)),
        read_only_paths: custom("ReadonlyPaths", &READ_ONLY_PATHS),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_whole_former_list_of_masked_paths_is_a_default() {
        let paths = MASKED_PATHS.map(str::to_owned);
        assert!(is_former_default(&paths[..11]));
        assert!(!is_former_default(&paths[..10]));
    }
}
