//! Converts the body of `docker create` and `docker run` into the spec of a standalone container.
//!
//! Every field is either consumed or rejected by its JSON path.

mod host;
mod options;
#[cfg(test)]
mod short_syntax;

pub(super) use host::HOST_NAME;
pub(crate) use host::{endpoint, limits, restart as restart_policy};

use crate::error::ApiError;
use serde_json::Value;
use shoal_core::model::{
    ContainerSpec, EndpointMode, Mode, Mount, MountSource, NetworkMode, PortMode, Protocol, PublishedPort,
    REMOVE_AT_END, ServiceSpec,
};
use shoal_core::syntax::parse_protocol;
use shoal_docker_json::{
    Fields,
    container::{env, health},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The managers' limit on a container's links in one network.
const MAX_LINKS: usize = 64;

/// Maximum number of `VolumesFrom` entries.
const MAX_VOLUMES_FROM: usize = 256;

/// A parsed create request.
#[derive(Clone, Debug)]
pub(super) struct CreateRequest {
    pub(super) spec: ServiceSpec,
    pub(super) unless_stopped: bool,
    /// Whether the image's exposed ports are published too.
    pub(super) all_ports: bool,
    /// Containers whose mounts are copied, as `NAME[:ro]`.
    pub(super) volumes_from: Vec<String>,
    /// Links on the default network, as (alias, target container).
    pub(super) links: Vec<(String, String)>,
    /// Variables listed without a value, which must be unset even if the image sets them.
    pub(super) unset_env: Vec<String>,
}

pub(super) fn parse(name: &str, body: Value) -> Result<CreateRequest, ApiError> {
    let mut fields = Fields::new("", body)?;
    fields.expect("Runtime", &host::RUNTIMES)?;
    // Ignore these fields: the attach request selects the streams, and argument escaping only applies to
    // Windows.
    fields.ignore(&[
        "AttachStdin",
        "AttachStdout",
        "AttachStderr",
        "StdinOnce",
        "ArgsEscaped",
        "OnBuild",
    ]);
    let exposed: BTreeMap<String, Value> = fields.take("ExposedPorts")?;
    let volumes: BTreeMap<String, Value> = fields.take("Volumes")?;
    let mac_address: String = fields.take("MacAddress")?;
    let timeout: Option<u64> = fields.take_optional("StopTimeout")?;
    let variables: Vec<String> = fields.take("Env")?;
    let unset_env = variables.iter().filter(|variable| !variable.contains('='));
    let unset_env = unset_env.cloned().collect();
    let mut container = ContainerSpec {
        image: fields.take("Image")?,
        command: take_command(&mut fields, "Entrypoint")?,
        args: take_command(&mut fields, "Cmd")?,
        env: env::read(variables),
        workdir: fields.take_non_zero("WorkingDir")?,
        user: fields.take_non_zero("User")?,
        hostname: fields.take_non_zero("Hostname")?,
        domainname: fields.take_non_zero("Domainname")?,
        labels: fields.take("Labels")?,
        tty: fields.take("Tty")?,
        stdin_open: fields.take("OpenStdin")?,
        stop_signal: fields.take_non_zero("StopSignal")?,
        stop_grace: timeout.map(Duration::from_secs),
        health: health::take(&mut fields)?,
        mac_address: parse_address(&mac_address, "MacAddress")?,
        ..ContainerSpec::default()
    };
    if container.image.is_empty() {
        return Err(ApiError::bad_request("Image: expected an image name, found none"));
    }
    if fields.take("NetworkDisabled")? {
        container.network = NetworkMode::None;
    }
    let mut spec = ServiceSpec {
        name: name.trim_start_matches('/').to_owned(),
        // The container is created stopped; a separate request starts it.
        mode: Mode::Replicated { replicas: 0 },
        // The name resolves to the container's address, not to a VIP.
        endpoint_mode: EndpointMode::DnsRoundRobin,
        ..ServiceSpec::default()
    };
    let endpoints = fields.object("NetworkingConfig")?;
    let host = host::apply(fields.object("HostConfig")?, endpoints, &mut container, &mut spec)?;
    fields.finish()?;
    mount_anonymous(&mut container, volumes.into_keys());
    // Copy the labels to the service that stores the container, because events carry the service's labels.
    spec.labels.clone_from(&container.labels);
    if host.remove_at_end {
        spec.labels.insert(REMOVE_AT_END.to_owned(), String::new());
    }
    spec.task.container = container;
    if host.all_ports {
        publish_all(&mut spec, exposed.keys())?;
    }
    check_limits(&spec, &host.links, &host.volumes_from)?;
    Ok(CreateRequest {
        spec,
        unless_stopped: host.unless_stopped,
        all_ports: host.all_ports,
        volumes_from: host.volumes_from,
        links: host.links,
        unset_env,
    })
}

/// Rejects an oversized request before its links and `VolumesFrom` entries are looked up one by one.
fn check_limits(
    spec: &ServiceSpec,
    links: &[(String, String)],
    volumes_from: &[String],
) -> Result<(), ApiError> {
    for (field, count, max) in [
        ("HostConfig.Links", links.len(), MAX_LINKS),
        ("HostConfig.VolumesFrom", volumes_from.len(), MAX_VOLUMES_FROM),
    ] {
        if count > max {
            return Err(ApiError::bad_request(format!(
                "{field}: expected at most {max}, found {count}"
            )));
        }
    }
    match shoal_core::limits::service(spec).first() {
        Some(fault) => Err(ApiError::bad_request(format!(
            "{}: {}",
            fault.field, fault.message
        ))),
        None => Ok(()),
    }
}

/// Mounts an anonymous volume at each path that has no mount yet.
fn mount_anonymous(container: &mut ContainerSpec, paths: impl Iterator<Item = String>) {
    let mounted: BTreeSet<String> = container
        .mounts
        .iter()
        .map(|mount| mount.target.clone())
        .collect();
    for target in paths {
        if !mounted.contains(&target) {
            container.mounts.push(Mount {
                source: MountSource::volume(None, false),
                target,
                read_only: false,
            });
        }
    }
}

/// Generates a name for an unnamed container.
pub(crate) fn random_name() -> String {
    const ADJECTIVES: [&str; 16] = [
        "brave", "bright", "calm", "clever", "eager", "gentle", "happy", "keen", "lively", "lucid", "merry",
        "noble", "proud", "quiet", "swift", "wise",
    ];
    const FISH: [&str; 16] = [
        "anchovy", "bass", "carp", "cod", "eel", "grouper", "haddock", "herring", "mackerel", "perch",
        "pike", "salmon", "sardine", "sprat", "trout", "tuna",
    ];
    let mut bytes = [0; 4];
    // If this fails, the worst outcome is a name conflict, which is reported to the client.
    let _filled = rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty());
    let [kind, fish, rest @ ..] = bytes;
    let word = |words: [&'static str; 16], byte: u8| words[usize::from(byte % 16)];
    format!(
        "{}_{}_{:04x}",
        word(ADJECTIVES, kind),
        word(FISH, fish),
        u16::from_ne_bytes(rest)
    )
}

/// Publishes each exposed port on a free host port.
pub(super) fn publish_all<'a>(
    spec: &mut ServiceSpec,
    exposed: impl Iterator<Item = &'a String>,
) -> Result<(), ApiError> {
    let mut targets: BTreeSet<_> = spec
        .ports
        .iter()
        .map(|port| (port.target, port.protocol))
        .collect();
    for text in exposed {
        let (target, protocol) = parse_port(text)?;
        if targets.insert((target, protocol)) {
            spec.ports.push(host_port(target, protocol));
        }
    }
    Ok(())
}

fn host_port(target: u16, protocol: Protocol) -> PublishedPort {
    PublishedPort {
        published_last: 0,
        target,
        published: 0,
        protocol,
        mode: PortMode::Host,
        host_ip: None,
    }
}

/// Parses `80/tcp` or `80`.
fn parse_port(text: &str) -> Result<(u16, Protocol), ApiError> {
    let (number, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let parsed = number.parse().ok().zip(parse_protocol(protocol).ok());
    parsed.ok_or_else(|| {
        ApiError::bad_request(format!(
            "expected a port such as 80/tcp or 53/udp, found {text:?}"
        ))
    })
}

/// Takes a command field: a list of arguments, or a string that counts as one argument.
fn take_command(fields: &mut Fields, name: &str) -> Result<Option<Vec<String>>, ApiError> {
    let words = match fields.take::<Value>(name)? {
        Value::Null => return Ok(None),
        Value::String(one) if one.is_empty() => return Ok(Some(Vec::new())),
        Value::String(one) => vec![one],
        other => serde_json::from_value(other)
            .map_err(|error| ApiError::bad_request(format!("{}: {error}", fields.path(name))))?,
    };
    Ok(match words.as_slice() {
        [] => None,
        // `--entrypoint ""` sends one empty string. Anywhere else an empty string is a real argument.
        [only] if only.is_empty() && name == "Entrypoint" => Some(Vec::new()),
        _ => Some(words),
    })
}

/// Parses an IP or MAC address. An empty string yields `None`.
fn parse_address<T: std::str::FromStr>(text: &str, name: &str) -> Result<Option<T>, ApiError> {
    if text.is_empty() {
        return Ok(None);
    }
    let error = || ApiError::bad_request(format!("{name}: expected an address, found {text:?}"));
    text.parse().ok().ok_or_else(error).map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use shoal_core::model::{Bytes, RestartCondition};

    /// Parses the body that `docker run` 28 sends, with the given overrides.
    fn run(overrides: Value, host: Value) -> Result<CreateRequest, ApiError> {
        let mut body = json!({
            "Hostname": "", "Domainname": "", "User": "", "AttachStdin": false, "AttachStdout": true, "AttachStderr": true,
            "Tty": false, "OpenStdin": false, "StdinOnce": false, "Env": null, "Cmd": ["true"], "Image": "img:1",
            "Volumes": {}, "WorkingDir": "", "Entrypoint": null, "OnBuild": null, "Labels": {},
            "HostConfig": {
                "Binds": null, "ContainerIDFile": "", "LogConfig": {"Type": "", "Config": {}}, "NetworkMode": "default",
                "PortBindings": {}, "RestartPolicy": {"Name": "no", "MaximumRetryCount": 0}, "AutoRemove": false,
                "VolumeDriver": "", "VolumesFrom": null, "ConsoleSize": [24, 80], "CapAdd": null, "CapDrop": null,
                "CgroupnsMode": "", "Dns": [], "DnsOptions": [], "DnsSearch": [], "ExtraHosts": null, "GroupAdd": null,
                "IpcMode": "", "Cgroup": "", "Links": null, "OomScoreAdj": 0, "PidMode": "", "Privileged": false,
                "PublishAllPorts": false, "ReadonlyRootfs": false, "SecurityOpt": null, "UTSMode": "", "UsernsMode": "",
                "ShmSize": 0, "Isolation": "", "CpuShares": 0, "Memory": 0, "NanoCpus": 0, "CgroupParent": "",
                "BlkioWeight": 0, "BlkioWeightDevice": [], "BlkioDeviceReadBps": [], "CpuPeriod": 0, "CpuQuota": 0,
                "CpusetCpus": "", "CpusetMems": "", "Devices": [], "DeviceCgroupRules": null, "DeviceRequests": null,
                "MemoryReservation": 0, "MemorySwap": 0, "MemorySwappiness": -1, "OomKillDisable": false, "PidsLimit": 0,
                "Ulimits": [], "CpuCount": 0, "MaskedPaths": null, "ReadonlyPaths": null,
            },
            "NetworkingConfig": {"EndpointsConfig": {"default": {"IPAMConfig": null, "Links": null, "Aliases": null,
                "MacAddress": "", "GwPriority": 0, "NetworkID": "", "IPPrefixLen": 0}}},
        });
        let put = |into: &mut Value, from: Value| {
            for (key, value) in from.as_object().unwrap() {
                into[key] = value.clone();
            }
        };
        put(&mut body["HostConfig"], host);
        put(&mut body, overrides);
        parse("/web", body)
    }

    #[test]
    fn plain_run_yields_default_spec() {
        let parsed = run(json!({}), json!({})).unwrap();
        let mut expect = ServiceSpec {
            name: "web".to_owned(),
            mode: Mode::Replicated { replicas: 0 },
            endpoint_mode: EndpointMode::DnsRoundRobin,
            ..ServiceSpec::default()
        };
        expect.task.container.image = "img:1".to_owned();
        expect.task.container.args = Some(vec!["true".to_owned()]);
        expect.task.restart.condition = RestartCondition::None;
        assert_eq!(parsed.spec, expect);
    }

    #[test]
    fn applies_host_config() {
        let parsed = run(
            json!({"Volumes": {"/anon": {}}, "ExposedPorts": {"53/udp": {}}, "Env": ["A=b"]}),
            json!({
                "Binds": ["/src:/dst:ro", "data:/data"], "PortBindings": {"80/tcp": [{"HostIp": "127.0.0.1", "HostPort": "8080"}]},
                "RestartPolicy": {"Name": "unless-stopped"}, "Memory": 1 << 20, "CpuQuota": 50_000, "PublishAllPorts": true,
                "SecurityOpt": ["no-new-privileges"], "Tmpfs": {"/t": "size=64m,mode=1777"}, "ExtraHosts": ["db:10.0.0.1"],
            }),
        );
        let parsed = parsed.unwrap();
        let container = &parsed.spec.task.container;
        let targets: Vec<&str> = container
            .mounts
            .iter()
            .map(|mount| mount.target.as_str())
            .collect();
        assert_eq!(targets, ["/dst", "/data", "/t", "/anon"]);
        assert!(container.mounts[0].read_only && container.no_new_privileges && parsed.unless_stopped);
        assert_eq!(container.limits.memory, Some(Bytes(1 << 20)));
        assert_eq!(container.limits.cpu.map(|cpu| cpu.0), Some(500_000_000));
        assert_eq!(container.extra_hosts, [("db".to_owned(), "10.0.0.1".to_owned())]);
        let ports: Vec<(u16, u16)> = parsed
            .spec
            .ports
            .iter()
            .map(|port| (port.target, port.published))
            .collect();
        assert_eq!(ports, [(80, 8080), (53, 0)]);
        assert_eq!(parsed.spec.task.restart.condition, RestartCondition::Any);
    }

    #[test]
    fn parses_networks_and_endpoints() {
        let endpoints = json!({"NetworkingConfig": {"EndpointsConfig": {
            "front": {"Aliases": ["w"], "IPAMConfig": {"IPv4Address": "10.9.0.5"}}, "back": null,
        }}});
        let parsed = run(endpoints, json!({"NetworkMode": "front"})).unwrap();
        let uses = &parsed.spec.task.networks;
        assert_eq!(
            (uses[0].network.as_str(), uses[1].network.as_str()),
            ("front", "back")
        );
        assert_eq!(
            (uses[0].aliases.as_slice(), uses[0].addresses.v4.is_some()),
            (&["w".to_owned()][..], true)
        );
        let shared = run(json!({}), json!({"NetworkMode": "container:db"})).unwrap();
        assert_eq!(shared.spec.task.container.network_service.as_deref(), Some("db"));
        let host = run(json!({}), json!({"NetworkMode": "host"})).unwrap();
        assert_eq!(host.spec.task.container.network, NetworkMode::Host);
    }

    #[test]
    fn parses_default_network_endpoint() {
        let endpoint =
            |endpoint: Value| json!({"NetworkingConfig": {"EndpointsConfig": {"default": endpoint}}});
        let parsed = run(
            endpoint(json!({"MacAddress": "02:00:00:00:00:07"})),
            json!({"Links": ["db:store"]}),
        );
        let parsed = parsed.unwrap();
        assert!(parsed.spec.task.container.mac_address.is_some() && parsed.spec.task.networks.is_empty());
        assert_eq!(parsed.links, [("store".to_owned(), "db".to_owned())]);
        for (invalid, expect) in [
            (
                json!({"IPAMConfig": {"IPv4Address": "10.0.0.7"}}),
                "user defined networks only",
            ),
            (
                json!({"IPAMConfig": {"LinkLocalIPs": ["169.254.8.8"]}}),
                "LinkLocalIPs is not supported",
            ),
        ] {
            let error = run(endpoint(invalid), json!({})).unwrap_err();
            assert!(error.message.contains(expect), "{error:?}");
        }
    }

    #[test]
    fn errors_name_the_unsupported_field() {
        for (host, expect) in [
            (
                json!({"Binds": ["v:/v"], "VolumeDriver": "nfs"}),
                "HostConfig.VolumeDriver \"nfs\" is not supported",
            ),
            (
                json!({"LogConfig": {"Type": "syslog"}}),
                "HostConfig.LogConfig.Type \"syslog\" is not supported",
            ),
            (
                json!({"SecurityOpt": ["label=type:x"]}),
                "HostConfig.SecurityOpt \"label=type:x\" is not supported",
            ),
            (
                json!({"Binds": ["/a"]}),
                "HostConfig.Binds: expected SOURCE:TARGET",
            ),
        ] {
            let error = run(json!({}), host).unwrap_err();
            assert!(error.message.starts_with(expect), "{error:?}");
        }
        assert!(run(json!({"Image": ""}), json!({})).is_err());
    }
}
