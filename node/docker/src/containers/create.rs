//! Converts the body of `docker create` and `docker run` into the spec of a standalone container.
//!
//! An option that Docker would carry out is either part of the spec or rejected by its JSON path.

mod call;
mod container;
mod host;
mod mounts;
mod options;
mod platform;
#[cfg(test)]
mod round_trip;
#[cfg(test)]
mod short_syntax;
mod verify;

pub(super) use call::{create, not_the_image};
pub(crate) use host::{endpoint, restart as restart_policy};
pub(super) use verify::restart_policy as verify_restart_policy;

use super::{
    document::{Document, clean_path, keys, texts},
    kernel::Kernel,
};
use crate::error::ApiError;
use serde_json::{Value, json};
use shoal_api::v1;
use shoal_core::model::syntax::parse_protocol;
use shoal_core::model::{
    EndpointMode, Mode, Mount, MountSource, NetworkMode, PortMode, Protocol, PublishedPort, ServiceSpec,
};
use shoal_docker_json::Fields;
use std::collections::BTreeSet;

/// Variables that the runtime sets in every container.
const DEFAULT_VARIABLES: [&str; 3] = ["PATH", "HOSTNAME", "TERM"];

/// The managers' limit on a container's links in one network.
const MAX_LINKS: usize = 64;

/// Maximum number of `VolumesFrom` entries.
const MAX_VOLUMES_FROM: usize = 256;

/// A parsed create request.
#[derive(Clone, Debug)]
struct CreateRequest {
    spec: ServiceSpec,
    unless_stopped: bool,
    /// Containers whose mounts are copied, each with whether the copies are read-only.
    volumes_from: Vec<(String, bool)>,
    /// Links on the default network, as (alias, target container).
    links: Vec<(String, String)>,
    document: Document,
}

impl CreateRequest {
    /// Reads a verified request.
    fn read(name: &str, document: Document, version: (u32, u32), kernel: &Kernel) -> Result<Self, ApiError> {
        let mut container = container::read(&document, version, kernel)?;
        let mut spec = ServiceSpec {
            name: name.to_owned(),
            // The container is created stopped; a separate request starts it.
            mode: Mode::Replicated { replicas: 0 },
            // The name resolves to the container's address, not to a VIP.
            endpoint_mode: EndpointMode::DnsRoundRobin,
            // Events carry the labels of the service that stores the container.
            labels: container.labels.clone(),
            ..ServiceSpec::default()
        };
        let fields = Fields::new("HostConfig", document.host.clone())?;
        let endpoints = Fields::new("NetworkingConfig", json!({"EndpointsConfig": document.endpoints}))?;
        let host = host::apply(fields, endpoints, &mut container, &mut spec)?;
        if document.config["NetworkDisabled"] == true {
            (container.network, container.network_service) = (NetworkMode::None, None);
            spec.task.networks.clear();
        }
        if document.host["AutoRemove"] == true {
            spec.lifecycle.is_removed_at_end = true;
        }
        spec.task.container = container;
        let volumes_from = texts(&document.host["VolumesFrom"]).map(mounts::read_volumes_from);
        let volumes_from: Vec<_> = volumes_from.collect::<Result<_, _>>()?;
        check_limits(&spec, &host.links, &volumes_from)?;
        Ok(Self {
            spec,
            unless_stopped: host.unless_stopped,
            volumes_from,
            links: host.links,
            document,
        })
    }

    /// Adds what depends on the image and on the mounts from `VolumesFrom`, and returns the document to store.
    /// `config` is the `config` object of the image's OCI configuration.
    fn complete(
        &mut self,
        image: &v1::Image,
        config: &Value,
        inherited: Vec<Mount>,
        kernel: &Kernel,
    ) -> Result<Value, ApiError> {
        let container = &mut self.spec.task.container;
        // If the client gave an image id, replace it with one of the image's names.
        let is_id = image
            .id
            .trim_start_matches("sha256:")
            .starts_with(container.image.trim_start_matches("sha256:"));
        if let Some(name) = image.references.first()
            && is_id
            && !image.references.contains(&container.image)
        {
            container.image.clone_from(name);
        }
        container.image_digest = Some(image.digest.clone());
        let preset = texts(&config["Env"]).filter_map(|entry| entry.split('=').next());
        let preset: BTreeSet<&str> = preset.chain(DEFAULT_VARIABLES).collect();
        container.unset_env.retain(|name| preset.contains(name.as_str()));
        let anonymous = keys(&self.document.config["Volumes"]).map(|path| Mount {
            source: MountSource::volume(None, false),
            target: clean_path(path),
            read_only: false,
        });
        // For one path, the request's own mount comes first, then that of the last container in `VolumesFrom`.
        let mut targets: BTreeSet<String> = container
            .mounts
            .iter()
            .map(|mount| mount.target.clone())
            .collect();
        let more = inherited.into_iter().rev().chain(anonymous);
        container
            .mounts
            .extend(more.filter(|mount| targets.insert(mount.target.clone())));
        let mut document = self.document.clone();
        document.complete(config, kernel);
        if document.command().is_empty() {
            return Err(ApiError::bad_request("no command specified"));
        }
        if container.network == NetworkMode::Host {
            self.spec.ports.clear();
        } else if document.host["PublishAllPorts"] == true {
            publish_all(&mut self.spec, keys(&document.config["ExposedPorts"]))?;
        }
        Ok(document.encode(&image.id))
    }
}

/// Verifies and reads a request of the newest API version.
#[cfg(test)]
fn parse(name: &str, body: Value) -> Result<CreateRequest, ApiError> {
    let body = shoal_docker_json::schema::normalize_container_create(body);
    let mut document = Document::decode(&body)?;
    let kernel = Kernel::default();
    verify::request(&mut document, (1, 45), &kernel)?;
    CreateRequest::read(super::names::check(name)?, document, (1, 45), &kernel)
}

/// Rejects an oversized request before its links and `VolumesFrom` entries are looked up one by one.
fn check_limits(
    spec: &ServiceSpec,
    links: &[(String, String)],
    volumes_from: &[(String, bool)],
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
    match shoal_core::request::limits::service(spec).first() {
        Some(fault) => Err(ApiError::bad_request(format!(
            "{}: {}",
            fault.field, fault.message
        ))),
        None => Ok(()),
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
fn publish_all<'a>(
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
                "RestartPolicy": {"Name": "unless-stopped"}, "Memory": 8 << 20, "CpuQuota": 50_000, "PublishAllPorts": true,
                "SecurityOpt": ["no-new-privileges"], "Tmpfs": {"/t": "size=64m,mode=1777"}, "ExtraHosts": ["db:10.0.0.1"],
            }),
        );
        let mut parsed = parsed.unwrap();
        parsed
            .complete(
                &v1::Image::default(),
                &Value::Null,
                Vec::new(),
                &Kernel::default(),
            )
            .unwrap();
        let container = &parsed.spec.task.container;
        let targets: Vec<&str> = container
            .mounts
            .iter()
            .map(|mount| mount.target.as_str())
            .collect();
        assert_eq!(targets, ["/dst", "/data", "/t", "/anon"]);
        assert!(container.mounts[0].read_only && container.no_new_privileges && parsed.unless_stopped);
        assert_eq!(container.limits.memory, Some(Bytes(8 << 20)));
        assert_eq!(
            (container.limits.cpu, container.cgroup.cpu_quota),
            (None, Some(50_000))
        );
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
                json!({"LogConfig": {"Type": "syslog"}}),
                "HostConfig.LogConfig.Type \"syslog\" is not supported",
            ),
            (
                json!({"CgroupParent": "/x"}),
                "HostConfig.CgroupParent is not supported",
            ),
            (
                json!({"StorageOpt": {"size": "1g"}}),
                "HostConfig.StorageOpt is not supported",
            ),
            (
                json!({"CpuRealtimePeriod": 1000}),
                "HostConfig.CpuRealtimePeriod is not supported",
            ),
        ] {
            let error = run(json!({}), host).unwrap_err();
            assert!(error.message.starts_with(expect), "{error:?}");
        }
        assert!(run(json!({"Image": ""}), json!({})).is_err());
    }
}
