//! What `docker create` and `docker run` send, as the spec of a container of the node's own.
//!
//! Every field is taken or refused by its path.

mod host;
mod options;

pub(super) use host::HOST_NAME;
pub(crate) use host::{endpoint, limits, restart as restart_policy};

use crate::{
    fields::Fields,
    refusal::Refusal,
    services::{container_health, environment},
};
use serde_json::Value;
use shoal_core::model::{
    ContainerSpec, EndpointMode, Mode, Mount, MountSource, NetworkMode, PortMode, Protocol, PublishedPort,
    REMOVE_AT_END, ServiceSpec,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// The managers' limit on a container's links in one network.
const MAX_LINKS: usize = 64;

/// Containers whose mounts one container takes.
const MAX_VOLUMES_FROM: usize = 256;

/// A container as it was asked for.
#[derive(Clone, Debug)]
pub(super) struct Asked {
    pub(super) spec: ServiceSpec,
    pub(super) unless_stopped: bool,
    /// The ports of its image are published too.
    pub(super) all_ports: bool,
    /// Containers whose mounts it has, too: `NAME[:ro]`.
    pub(super) volumes_from: Vec<String>,
    /// What it calls other containers of the default network, and their own names.
    pub(super) links: Vec<(String, String)>,
    /// Variables that it shall not have, although its image may.
    pub(super) without: Vec<String>,
}

pub(super) fn asked(name: &str, body: Value) -> Result<Asked, Refusal> {
    let mut fields = Fields::of("", body)?;
    fields.expect("Runtime", &host::RUNTIMES)?;
    // Whoever attaches says what is attached, and Windows alone escapes arguments.
    fields.pass_over(&[
        "AttachStdin",
        "AttachStdout",
        "AttachStderr",
        "StdinOnce",
        "ArgsEscaped",
        "OnBuild",
    ]);
    let exposed: BTreeMap<String, Value> = fields.take("ExposedPorts")?;
    let volumes: BTreeMap<String, Value> = fields.take("Volumes")?;
    let text = |text: String| (!text.is_empty()).then_some(text);
    let mac_address: String = fields.take("MacAddress")?;
    let timeout: Option<u64> = fields.take_optional("StopTimeout")?;
    let variables: Vec<String> = fields.take("Env")?;
    let without = variables.iter().filter(|variable| !variable.contains('='));
    let without = without.cloned().collect();
    let mut container = ContainerSpec {
        image: fields.take("Image")?,
        command: words(&mut fields, "Entrypoint")?,
        args: words(&mut fields, "Cmd")?,
        env: environment(variables),
        workdir: text(fields.take("WorkingDir")?),
        user: text(fields.take("User")?),
        hostname: text(fields.take("Hostname")?),
        domainname: text(fields.take("Domainname")?),
        labels: fields.take("Labels")?,
        tty: fields.take("Tty")?,
        stdin_open: fields.take("OpenStdin")?,
        stop_signal: text(fields.take("StopSignal")?),
        stop_grace: timeout.map(Duration::from_secs),
        health: container_health(&mut fields)?,
        mac_address: address(&mac_address, "MacAddress")?,
        ..ContainerSpec::default()
    };
    if container.image.is_empty() {
        return Err(Refusal::bad("no image was named: expected Image"));
    }
    if fields.take("NetworkDisabled")? {
        container.network = NetworkMode::None;
    }
    let mut spec = ServiceSpec {
        name: name.trim_start_matches('/').to_owned(),
        // It is made, and started by a call of its own.
        mode: Mode::Replicated { replicas: 0 },
        // Its name stands for its own address.
        endpoint_mode: EndpointMode::DnsRoundRobin,
        ..ServiceSpec::default()
    };
    let endpoints = fields.object("NetworkingConfig")?;
    let host = host::apply(fields.object("HostConfig")?, endpoints, &mut container, &mut spec)?;
    fields.finish()?;
    mount_anonymous(&mut container, volumes.into_keys());
    // Events have the labels of services.
    spec.labels.clone_from(&container.labels);
    if host.remove_at_end {
        spec.labels.insert(REMOVE_AT_END.to_owned(), String::new());
    }
    spec.task.container = container;
    if host.all_ports {
        publish_all(&mut spec, exposed.keys())?;
    }
    check_limits(&spec, &host.links, &host.volumes_from)?;
    Ok(Asked {
        spec,
        unless_stopped: host.unless_stopped,
        all_ports: host.all_ports,
        volumes_from: host.volumes_from,
        links: host.links,
        without,
    })
}

/// Refuses a request that is too large before its links and `VolumesFrom` are looked up one by one.
fn check_limits(
    spec: &ServiceSpec,
    links: &[(String, String)],
    volumes_from: &[String],
) -> Result<(), Refusal> {
    for (field, count, max) in [
        ("HostConfig.Links", links.len(), MAX_LINKS),
        ("HostConfig.VolumesFrom", volumes_from.len(), MAX_VOLUMES_FROM),
    ] {
        if count > max {
            return Err(Refusal::bad(format!(
                "{field}: expected at most {max}, found {count}"
            )));
        }
    }
    match shoal_core::limits::service(spec).first() {
        Some(fault) => Err(Refusal::bad(format!("{}: {}", fault.field, fault.message))),
        None => Ok(()),
    }
}

/// A volume of the container's own on each path that nothing else is mounted on.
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

/// For a container that is given no name.
pub(super) fn random_name() -> String {
    const KINDS: [&str; 16] = [
        "brave", "bright", "calm", "clever", "eager", "gentle", "happy", "keen", "lively", "lucid", "merry",
        "noble", "proud", "quiet", "swift", "wise",
    ];
    const FISH: [&str; 16] = [
        "anchovy", "bass", "carp", "cod", "eel", "grouper", "haddock", "herring", "mackerel", "perch",
        "pike", "salmon", "sardine", "sprat", "trout", "tuna",
    ];
    let mut bytes = [0; 4];
    // Two of one name are a conflict, which the client hears of.
    let _filled = rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty());
    let [kind, fish, rest @ ..] = bytes;
    let word = |words: [&'static str; 16], byte: u8| words[usize::from(byte % 16)];
    format!(
        "{}_{}_{:04x}",
        word(KINDS, kind),
        word(FISH, fish),
        u16::from_ne_bytes(rest)
    )
}

/// Publishes exposed ports on ports that are free.
pub(super) fn publish_all<'a>(
    spec: &mut ServiceSpec,
    exposed: impl Iterator<Item = &'a String>,
) -> Result<(), Refusal> {
    let mut targets: BTreeSet<_> = spec
        .ports
        .iter()
        .map(|port| (port.target, port.protocol))
        .collect();
    for text in exposed {
        let (target, protocol) = port(text)?;
        if targets.insert((target, protocol)) {
            spec.ports.push(published(target, protocol));
        }
    }
    Ok(())
}

fn published(target: u16, protocol: Protocol) -> PublishedPort {
    PublishedPort {
        published_last: 0,
        target,
        published: 0,
        protocol,
        mode: PortMode::Host,
        host_ip: None,
    }
}

/// `80/tcp`, or `80`.
fn port(text: &str) -> Result<(u16, Protocol), Refusal> {
    let (number, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
    let protocol = match protocol {
        "tcp" => Some(Protocol::Tcp),
        "udp" => Some(Protocol::Udp),
        "sctp" => Some(Protocol::Sctp),
        _ => None,
    };
    let parsed = number.parse().ok().zip(protocol);
    parsed.ok_or_else(|| {
        Refusal::bad(format!(
            "expected a port such as 80/tcp or 53/udp, found {text:?}"
        ))
    })
}

/// A list of words, or one text, which is one word.
fn words(fields: &mut Fields, name: &str) -> Result<Option<Vec<String>>, Refusal> {
    let words = match fields.take::<Value>(name)? {
        Value::Null => return Ok(None),
        Value::String(one) if one.is_empty() => return Ok(Some(Vec::new())),
        Value::String(one) => vec![one],
        other => serde_json::from_value(other)
            .map_err(|error| Refusal::bad(format!("{}: {error}", fields.path(name))))?,
    };
    Ok(match words.as_slice() {
        [] => None,
        // `--entrypoint ""` sends one empty word. Everywhere else an empty word is an argument.
        [only] if only.is_empty() && name == "Entrypoint" => Some(Vec::new()),
        _ => Some(words),
    })
}

/// An address of any kind; nothing where none is given.
fn address<T: std::str::FromStr>(text: &str, name: &str) -> Result<Option<T>, Refusal> {
    if text.is_empty() {
        return Ok(None);
    }
    let refusal = || Refusal::bad(format!("{name}: expected an address, found {text:?}"));
    text.parse().ok().ok_or_else(refusal).map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use shoal_core::model::{Bytes, RestartCondition};

    /// What `docker run` of version 28 sends, with these differences.
    fn run(differences: Value, host: Value) -> Result<Asked, Refusal> {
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
        put(&mut body, differences);
        asked("/web", body)
    }

    #[test]
    fn a_plain_run_asks_for_nothing_more() {
        let asked = run(json!({}), json!({})).unwrap();
        let mut expect = ServiceSpec {
            name: "web".to_owned(),
            mode: Mode::Replicated { replicas: 0 },
            endpoint_mode: EndpointMode::DnsRoundRobin,
            ..ServiceSpec::default()
        };
        expect.task.container.image = "img:1".to_owned();
        expect.task.container.args = Some(vec!["true".to_owned()]);
        expect.task.restart.condition = RestartCondition::None;
        assert_eq!(asked.spec, expect);
    }

    #[test]
    fn options_of_the_host_are_carried_out() {
        let asked = run(
            json!({"Volumes": {"/anon": {}}, "ExposedPorts": {"53/udp": {}}, "Env": ["A=b"]}),
            json!({
                "Binds": ["/src:/dst:ro", "data:/data"], "PortBindings": {"80/tcp": [{"HostIp": "127.0.0.1", "HostPort": "8080"}]},
                "RestartPolicy": {"Name": "unless-stopped"}, "Memory": 1 << 20, "CpuQuota": 50_000, "PublishAllPorts": true,
                "SecurityOpt": ["no-new-privileges"], "Tmpfs": {"/t": "size=64m,mode=1777"}, "ExtraHosts": ["db:10.0.0.1"],
            }),
        );
        let asked = asked.unwrap();
        let container = &asked.spec.task.container;
        let targets: Vec<&str> = container
            .mounts
            .iter()
            .map(|mount| mount.target.as_str())
            .collect();
        assert_eq!(targets, ["/dst", "/data", "/t", "/anon"]);
        assert!(container.mounts[0].read_only && container.no_new_privileges && asked.unless_stopped);
        assert_eq!(container.limits.memory, Some(Bytes(1 << 20)));
        assert_eq!(container.limits.cpu.map(|cpu| cpu.0), Some(500_000_000));
        assert_eq!(container.extra_hosts, [("db".to_owned(), "10.0.0.1".to_owned())]);
        let ports: Vec<(u16, u16)> = asked
            .spec
            .ports
            .iter()
            .map(|port| (port.target, port.published))
            .collect();
        assert_eq!(ports, [(80, 8080), (53, 0)]);
        assert_eq!(asked.spec.task.restart.condition, RestartCondition::Any);
    }

    #[test]
    fn networks_by_name_with_their_endpoints() {
        let endpoints = json!({"NetworkingConfig": {"EndpointsConfig": {
            "front": {"Aliases": ["w"], "IPAMConfig": {"IPv4Address": "10.9.0.5"}}, "back": null,
        }}});
        let asked = run(endpoints, json!({"NetworkMode": "front"})).unwrap();
        let uses = &asked.spec.task.networks;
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
    fn places_in_the_default_network() {
        let place = |place: Value| json!({"NetworkingConfig": {"EndpointsConfig": {"default": place}}});
        let asked = run(
            place(json!({"MacAddress": "02:00:00:00:00:07"})),
            json!({"Links": ["db:store"]}),
        );
        let asked = asked.unwrap();
        assert!(asked.spec.task.container.mac_address.is_some() && asked.spec.task.networks.is_empty());
        assert_eq!(asked.links, [("store".to_owned(), "db".to_owned())]);
        for (unfit, expect) in [
            (
                json!({"IPAMConfig": {"IPv4Address": "10.0.0.7"}}),
                "user defined networks only",
            ),
            (
                json!({"IPAMConfig": {"LinkLocalIPs": ["169.254.8.8"]}}),
                "LinkLocalIPs is not supported",
            ),
        ] {
            let refusal = run(place(unfit), json!({})).unwrap_err();
            assert!(refusal.message.contains(expect), "{refusal:?}");
        }
    }

    #[test]
    fn what_is_not_carried_out_is_named() {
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
            let refusal = run(json!({}), host).unwrap_err();
            assert!(refusal.message.starts_with(expect), "{refusal:?}");
        }
        assert!(run(json!({"Image": ""}), json!({})).is_err());
    }
}
