//! Parses `HostConfig` and the network endpoints of a create request.
//!
//! Unknown fields are rejected by name.

use super::{
    host_port,
    options::{bind, cpus, namespace, security, tmpfs},
    parse_address, parse_port,
};
use crate::error::ApiError;
use shoal_core::model::{
    Addresses, Bytes, ContainerSpec, INGRESS, IpcMode, LogSpec, MountSource, NetworkMode, NetworkUse,
    PublishedPort, RestartPolicy, ServiceSpec,
};
use shoal_core::syntax::{RestartMode, parse_host_address, parse_port_range};
use shoal_docker_json::{
    Fields,
    container::{log, mount, ulimit},
    host_config::{block_io, devices},
    network::read_driver_options,
};
use std::collections::BTreeMap;

/// Template for the node's host name, used for `--uts=host`. The managers expand it for each task.
pub(in crate::containers) const HOST_NAME: &str = "{{.Node.Hostname}}";

/// Docker log drivers that Shoal does not support.
const UNSUPPORTED_LOG_DRIVERS: [&str; 8] = [
    "awslogs", "etwlogs", "fluentd", "gcplogs", "gelf", "journald", "splunk", "syslog",
];

/// `HostConfig` settings that are not part of the spec.
#[derive(Clone, Debug)]
pub(super) struct HostOptions {
    pub(super) remove_at_end: bool,
    pub(super) unless_stopped: bool,
    pub(super) all_ports: bool,
    /// Containers whose mounts are copied, as `NAME[:ro]`.
    pub(super) volumes_from: Vec<String>,
    /// Links on the default network, as (alias, target container).
    pub(super) links: Vec<(String, String)>,
}

/// Accepted names for Shoal's only runtime.
pub(super) const RUNTIMES: [&str; 3] = ["runc", "shoal", "io.containerd.runc.v2"];

/// Fields that need no action or have no meaning on Linux.
const IGNORED: [&str; 7] = [
    "ConsoleSize",
    "ContainerIDFile",
    "CpuCount",
    "CpuPercent",
    "IOMaximumBandwidth",
    "IOMaximumIOps",
    "KernelMemory",
];

pub(super) fn apply(
    mut fields: Fields,
    endpoints: Fields,
    container: &mut ContainerSpec,
    spec: &mut ServiceSpec,
) -> Result<HostOptions, ApiError> {
    fields.ignore(&IGNORED);
    for (name, values) in [
        ("CgroupnsMode", &["private"][..]),
        ("Isolation", &["default"]),
        ("Runtime", &RUNTIMES),
        ("UsernsMode", &["host"]),
    ] {
        fields.expect(name, values)?;
    }
    let unless_stopped = restart(&mut fields.object("RestartPolicy")?, &mut spec.task.restart)?;
    ports(&mut fields, &mut spec.ports)?;
    let links = networks(&mut fields, endpoints, container, spec)?;
    mounts(&mut fields, container)?;
    limits(&mut fields, container)?;
    isolation(&mut fields, container)?;
    apply_uts_mode(&mut fields, container)?;
    container.log = log(fields.object("LogConfig")?)?;
    let host = HostOptions {
        remove_at_end: fields.take("AutoRemove")?,
        unless_stopped,
        all_ports: fields.take("PublishAllPorts")?,
        volumes_from: fields.take("VolumesFrom")?,
        links,
    };
    fields.finish()?;
    Ok(host)
}

/// Parses a restart policy into `policy` and returns whether it is `unless-stopped`.
pub(crate) fn restart(fields: &mut Fields, policy: &mut RestartPolicy) -> Result<bool, ApiError> {
    let name: String = fields.take("Name")?;
    let mode = RestartMode::from_name(if name.is_empty() { "no" } else { &name })
        .ok_or_else(|| ApiError::bad_request(format!("invalid restart policy '{name}'")))?;
    policy.condition = mode.condition();
    let max_retries: i64 = fields.take("MaximumRetryCount")?;
    policy.max_attempts = u32::try_from(max_retries)
        .ok()
        .filter(|max_retries| *max_retries > 0);
    fields.clone().finish()?;
    Ok(mode == RestartMode::UnlessStopped)
}

fn ports(fields: &mut Fields, ports: &mut Vec<PublishedPort>) -> Result<(), ApiError> {
    let path = fields.path("PortBindings");
    let bindings: BTreeMap<String, Option<Vec<BTreeMap<String, String>>>> = fields.take("PortBindings")?;
    for (text, host_bindings) in bindings {
        let (target, protocol) = parse_port(&text)?;
        for binding in host_bindings.unwrap_or_default() {
            let get = |name: &str| binding.get(name).map(String::as_str).unwrap_or_default();
            let (first, last) = parse_host_ports(get("HostPort")).ok_or_else(|| {
                ApiError::bad_request(format!("{path}: expected a port or a range, found {binding:?}"))
            })?;
            let address = get("HostIp");
            let invalid =
                |_error| ApiError::bad_request(format!("{path}: expected an address, found {address:?}"));
            let port = PublishedPort {
                published: first,
                published_last: last,
                host_ip: parse_host_address(address).map_err(invalid)?,
                ..host_port(target, protocol)
            };
            // Bindings on `0.0.0.0` and on `::` are one port, which Shoal publishes in both families.
            if first == 0 || ports.last() != Some(&port) {
                ports.push(port);
            }
        }
    }
    Ok(())
}

/// Parses `8080` or `8000-8010` into (first, last). `last` is 0 for a single port.
fn parse_host_ports(text: &str) -> Option<(u16, u16)> {
    let (first, last) = parse_port_range(if text.is_empty() { "0" } else { text })?.into_inner();
    Some((first, if last == first { 0 } else { last }))
}

/// Attaches the container to its networks and returns its links on the default network.
fn networks(
    fields: &mut Fields,
    mut endpoints: Fields,
    container: &mut ContainerSpec,
    spec: &mut ServiceSpec,
) -> Result<Vec<(String, String)>, ApiError> {
    let mode: String = fields.take("NetworkMode")?;
    let links: Vec<String> = fields.take("Links")?;
    let mut links: Vec<(String, String)> = links.iter().map(|text| parse_link(text)).collect();
    let mut configs: BTreeMap<String, serde_json::Value> = endpoints.take("EndpointsConfig")?;
    endpoints.finish()?;
    let names_default = configs.contains_key("default") || configs.contains_key("bridge");
    // The `NetworkMode` network comes first, because the first network provides egress.
    let primary = configs.remove(&mode).unwrap_or_default();
    match mode.as_str() {
        "host" => container.network = NetworkMode::Host,
        "none" => container.network = NetworkMode::None,
        "" | "default" | "bridge" => {
            let others = ["default", "bridge"].map(|name| configs.remove(name).unwrap_or_default());
            for config in [primary].into_iter().chain(others) {
                let attachment = endpoint("bridge", config)?;
                container.mac_address = container.mac_address.or(attachment.mac_address);
                links.extend(attachment.links);
            }
        }
        other => match other.strip_prefix("container:") {
            Some(other) => {
                container.network = NetworkMode::Service;
                container.network_service = Some(other.to_owned());
            }
            None => {
                let mut attachment = endpoint(other, primary)?;
                attachment.links.append(&mut links);
                spec.task.networks.push(attachment);
            }
        },
    }
    if !links.is_empty() && container.network != NetworkMode::Networks {
        return Err(ApiError::bad_request(format!(
            "conflicting options: links cannot be used with network mode {mode}"
        )));
    }
    for (name, config) in configs {
        if !matches!(name.as_str(), "default" | "bridge" | "host" | "none") {
            spec.task.networks.push(endpoint(&name, config)?);
        }
    }
    if names_default && !spec.task.networks.is_empty() {
        let is_primary = matches!(mode.as_str(), "" | "default" | "bridge");
        let index = if is_primary { 0 } else { spec.task.networks.len() };
        spec.task
            .networks
            .insert(index, endpoint(INGRESS, serde_json::Value::Null)?);
    }
    Ok(links)
}

/// Parses a container's endpoint settings for one network.
pub(crate) fn endpoint(network: &str, config: serde_json::Value) -> Result<NetworkUse, ApiError> {
    let path = format!("EndpointsConfig.{network}");
    let mut fields = Fields::new(path.clone(), config)?;
    // Read-only fields that clients copy from an inspection.
    fields.ignore(&[
        "DNSNames",
        "EndpointID",
        "Gateway",
        "GlobalIPv6Address",
        "GlobalIPv6PrefixLen",
        "IPAddress",
        "IPPrefixLen",
        "IPv6Gateway",
        "NetworkID",
    ]);
    let options = read_driver_options(&mut fields)?;
    let mut ipam = fields.object("IPAMConfig")?;
    let addresses = Addresses {
        v4: parse_address(&ipam.take::<String>("IPv4Address")?, &path)?,
        v6: parse_address(&ipam.take::<String>("IPv6Address")?, &path)?,
    };
    if network == "bridge" && addresses != Addresses::default() {
        return Err(ApiError::bad_request(
            "user specified IP address is supported on user defined networks only",
        ));
    }
    let attachment = NetworkUse {
        network: network.to_owned(),
        aliases: fields.take("Aliases")?,
        addresses,
        mac_address: parse_address(&fields.take::<String>("MacAddress")?, &path)?,
        links: fields
            .take::<Vec<String>>("Links")?
            .iter()
            .map(|text| parse_link(text))
            .collect(),
        options,
    };
    ipam.finish()?;
    fields.finish()?;
    Ok(attachment)
}

/// Parses `CONTAINER[:ALIAS]` into (alias, container). An inspection writes `/CONTAINER:/PARENT/ALIAS`.
fn parse_link(text: &str) -> (String, String) {
    let (target, name) = text.split_once(':').unwrap_or((text, text));
    let name = name.rsplit('/').next().unwrap_or(name);
    (name.to_owned(), target.trim_start_matches('/').to_owned())
}

fn mounts(fields: &mut Fields, container: &mut ContainerSpec) -> Result<(), ApiError> {
    let driver: String = fields.take("VolumeDriver")?;
    for text in fields.take::<Vec<String>>("Binds")? {
        let mount = bind(&text)?;
        // `VolumeDriver` only applies to the volumes named in `Binds`.
        let is_volume = matches!(mount.source, MountSource::Volume { .. });
        if is_volume && !matches!(driver.as_str(), "" | "local") {
            return Err(ApiError::unsupported(format!(
                "HostConfig.VolumeDriver {driver:?}"
            )));
        }
        container.mounts.push(mount);
    }
    for entry in fields.objects("Mounts")? {
        container.mounts.push(mount::read(entry)?);
    }
    for (target, options) in fields.take::<BTreeMap<String, String>>("Tmpfs")? {
        container.mounts.push(tmpfs(&target, &options)?);
    }
    Ok(())
}

/// Parses the resource limits. `docker update` uses this too.
pub(crate) fn limits(fields: &mut Fields, container: &mut ContainerSpec) -> Result<(), ApiError> {
    let amount = |number: i64| u64::try_from(number).ok().filter(|number| *number > 0);
    container.limits.cpu = cpus(fields)?;
    container.limits.memory = amount(fields.take("Memory")?).map(Bytes);
    container.limits.pids = amount(fields.take("PidsLimit")?);
    container.memory_swap = Some(fields.take::<i64>("MemorySwap")?).filter(|bytes| *bytes != 0);
    let swappiness: Option<i64> = fields.take_optional("MemorySwappiness")?;
    container.memory_swappiness = swappiness.and_then(|value| u8::try_from(value).ok());
    container.cpu_shares = amount(fields.take("CpuShares")?);
    container.cpuset = Some(fields.take::<String>("CpusetCpus")?).filter(|cpus| !cpus.is_empty());
    container.oom_kill_disable = fields.take("OomKillDisable")?;
    container.block_io = block_io::take(fields)?;
    Ok(())
}

fn isolation(fields: &mut Fields, container: &mut ContainerSpec) -> Result<(), ApiError> {
    container.cap_add = fields.take("CapAdd")?;
    container.cap_drop = fields.take("CapDrop")?;
    container.dns.servers = fields.take("Dns")?;
    container.dns.options = fields.take("DnsOptions")?;
    container.dns.search = fields.take("DnsSearch")?;
    for host in fields.take::<Vec<String>>("ExtraHosts")? {
        let pair = host.split_once('=').or_else(|| host.split_once(':'));
        let (name, address) = pair.ok_or_else(|| {
            ApiError::bad_request(format!("ExtraHosts: expected NAME:ADDRESS, found {host:?}"))
        })?;
        container
            .extra_hosts
            .push((name.to_owned(), address.trim_matches(['[', ']']).to_owned()));
    }
    container.groups = fields.take("GroupAdd")?;
    container.oom_score_adj = fields.take("OomScoreAdj")?;
    container.privileged = fields.take("Privileged")?;
    container.read_only = fields.take("ReadonlyRootfs")?;
    container.init = fields.take("Init")?;
    container.annotations = fields.take("Annotations")?;
    container.sysctls = fields.take("Sysctls")?;
    container.shm_size = Some(fields.take("ShmSize")?).filter(|size| *size > 0).map(Bytes);
    let (is_host, other) = namespace(fields, "PidMode", &["private"])?;
    (container.host_pid, container.pid_service) = (is_host, other);
    let (is_host, other) = namespace(fields, "IpcMode", &["private", "shareable"])?;
    container.ipc = if is_host { IpcMode::Host } else { IpcMode::Private };
    container.ipc_service = other;
    container.ulimits = fields.take_list("Ulimits", ulimit::read)?;
    container.devices = fields.take_list("Devices", devices::read)?;
    container.device_rules = fields.take("DeviceCgroupRules")?;
    container.cdi = devices::read_requests(fields.objects("DeviceRequests")?)?;
    security(fields, container)
}

/// Applies `UTSMode`. With `host`, the container gets the node's hostname and may not set its own.
fn apply_uts_mode(fields: &mut Fields, container: &mut ContainerSpec) -> Result<(), ApiError> {
    let mode: String = fields.take("UTSMode")?;
    match mode.as_str() {
        "" => Ok(()),
        "host" if container.hostname.is_none() => {
            container.hostname = Some(HOST_NAME.to_owned());
            Ok(())
        }
        "host" => Err(ApiError::bad_request(
            "conflicting options: hostname and the UTS mode",
        )),
        other => Err(ApiError::bad_request(format!("invalid UTS mode: {other}"))),
    }
}

fn log(mut fields: Fields) -> Result<LogSpec, ApiError> {
    let driver: String = fields.take("Type")?;
    let log = log::read_options(&driver, fields.object("Config")?)?;
    log.ok_or_else(|| match UNSUPPORTED_LOG_DRIVERS.contains(&driver.as_str()) {
        true => ApiError::unsupported(format!("HostConfig.LogConfig.Type {driver:?}")),
        false => ApiError::bad_request(format!("logger: no log driver named '{driver}' is registered")),
    })
}
