//! A standalone or task container as `docker ps` and `docker inspect` show it.
//!
//! Where the original create request is stored, its values are returned unchanged.

mod inspect;
pub(crate) use inspect::InspectContext;
mod humanize;
mod spec;

use super::resolve::{task_container_id, task_container_name};
use crate::{networks::NetworkSummary, time::seconds};
use serde_json::{Map, Value, json};
use shoal_api::v1::{self, ContainerPhase};
use shoal_core::model::{
    Addresses, Attachment, ContainerSpec, MacAddress, Mount, MountSource, NetworkUse, PublishedPort,
    ResolvedNetworkUse, Service, Task,
};
use shoal_core::syntax::RestartMode;
use shoal_docker_json::{network::cidr_addresses, with_stack_label};
use std::collections::BTreeMap;

/// A container's state, merged from the managers and the node.
#[derive(Clone, Debug, Default)]
pub(crate) struct ContainerView {
    pub(crate) id: String,
    pub(crate) name: String,
    pub(crate) spec: ContainerSpec,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) created_at: i64,
    pub(crate) phase: Phase,
    pub(crate) exit_code: i32,
    pub(crate) error: String,
    pub(crate) out_of_memory: bool,
    pub(crate) started_at: i64,
    pub(crate) finished_at: i64,
    pub(crate) restarts: u32,
    pub(crate) pid: u32,
    /// Empty if there is no health check.
    pub(crate) health: String,
    pub(crate) ports: Vec<PublishedPort>,
    pub(crate) endpoints: Vec<EndpointView>,
    /// Body of the create request.
    pub(crate) created_with: Value,
    pub(crate) restart: Value,
    pub(crate) is_task: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Phase {
    #[default]
    Created,
    Running,
    Paused,
    Restarting,
    Exited,
}

impl Phase {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Restarting => "restarting",
            Self::Exited => "exited",
        }
    }
}

/// A container's endpoint in a network.
#[derive(Clone, Debug, Default)]
pub(crate) struct EndpointView {
    pub(crate) network: String,
    pub(crate) id: String,
    /// Addresses in CIDR notation, IPv4 first.
    pub(crate) addresses: Vec<String>,
    pub(crate) aliases: Vec<String>,
    /// Static addresses requested by the user.
    pub(crate) static_addresses: Addresses,
    pub(crate) mac_address: Option<MacAddress>,
    pub(crate) links: Vec<String>,
    /// `DriverOpts` from the create request.
    pub(crate) options: Value,
}

/// Docker's name for the network of containers that specify none.
pub(crate) const DEFAULT_NETWORK: &str = "bridge";

impl ContainerView {
    /// Creates the view of a standalone container. `local` is the node's report of its process.
    pub(crate) fn from_standalone(
        standalone: &v1::OwnContainer,
        service: &Service,
        local: Option<&v1::Container>,
        networks: &[NetworkSummary],
    ) -> Self {
        let task = standalone.task.clone().unwrap_or_default();
        let (created_with, restart) = request_and_restart_policy(standalone, service);
        let attachments = task.attachments.iter().cloned();
        let attachments: Vec<_> = attachments
            .filter_map(|attachment| attachment.try_into().ok())
            .collect();
        let mut views = task_endpoints(service, &attachments, networks);
        for endpoint in &mut views {
            let endpoints = &created_with["NetworkingConfig"]["EndpointsConfig"];
            endpoint.options = endpoints[&endpoint.network]["DriverOpts"].clone();
        }
        Self {
            id: standalone.id.clone(),
            name: service.spec.name.clone(),
            spec: service.spec.task.container.clone(),
            labels: service.spec.task.container.labels.clone(),
            created_at: service.meta.created_at.0,
            phase: match standalone.phase() {
                ContainerPhase::Created | ContainerPhase::Unspecified => Phase::Created,
                ContainerPhase::Running if local.is_some_and(|local| local.paused) => Phase::Paused,
                ContainerPhase::Running => Phase::Running,
                ContainerPhase::Restarting => Phase::Restarting,
                ContainerPhase::Exited => Phase::Exited,
            },
            exit_code: standalone.exit_code.unwrap_or(0),
            error: standalone.error.clone(),
            out_of_memory: standalone.out_of_memory,
            started_at: standalone.started_at,
            finished_at: standalone.finished_at,
            restarts: standalone.restarts,
            pid: task.status.as_ref().and_then(|status| status.pid).unwrap_or(0),
            health: local.map(|local| local.health.clone()).unwrap_or_default(),
            ports: service.endpoint.ports.clone(),
            endpoints: views,
            created_with,
            restart,
            is_task: false,
        }
    }

    /// Creates the view of a service task. `owner` is its service, whose summary has the stack name.
    pub(crate) fn from_task(
        local: &v1::Container,
        owner: Option<&(Service, v1::ServiceSummary)>,
        (task, networks): (Option<&Task>, &[NetworkSummary]),
    ) -> Self {
        let spec = owner.map(|(service, _)| service.spec.task.container.clone());
        let mut spec = spec
            .or_else(|| local.spec.clone()?.try_into().ok())
            .unwrap_or_default();
        spec.image.clone_from(&local.image);
        let name = task_container_name(&local.service_name, local.slot.as_ref(), &local.task);
        let mut labels = spec.labels.clone();
        if let Some((service, summary)) = owner {
            labels = with_stack_label(labels, &summary.stack_name);
            labels.insert("com.docker.swarm.service.id".to_owned(), service.id.to_string());
        }
        if let Some(node) = task.and_then(|task| task.node.as_ref()) {
            labels.insert("com.docker.swarm.node.id".to_owned(), node.to_string());
        }
        for (key, value) in [
            ("service.name", local.service_name.clone()),
            ("task", String::new()),
            ("task.id", local.task.clone()),
            ("task.name", name.clone()),
        ] {
            labels.insert(format!("com.docker.swarm.{key}"), value);
        }
        let has_ended = local.finished_at > 0 || local.exit_code.is_some();
        Self {
            id: local.id.clone(),
            name,
            labels,
            created_at: local.created_at,
            phase: match (local.pid, has_ended) {
                (Some(_), _) if local.paused => Phase::Paused,
                (Some(_), _) => Phase::Running,
                (None, true) => Phase::Exited,
                (None, false) => Phase::Created,
            },
            exit_code: local.exit_code.unwrap_or(0),
            started_at: local.started_at,
            finished_at: local.finished_at,
            pid: local.pid.unwrap_or(0),
            health: local.health.clone(),
            ports: local
                .ports
                .iter()
                .filter_map(|port| (*port).clone().try_into().ok())
                .collect(),
            endpoints: match (owner, task) {
                (Some((service, _)), Some(task)) => task_endpoints(service, &task.attachments, networks),
                _ => Vec::new(),
            },
            spec,
            restart: json!({"Name": "no", "MaximumRetryCount": 0}),
            is_task: true,
            ..Self::default()
        }
    }

    /// Returns the STATUS column of `docker ps`.
    pub(crate) fn status(&self, now: i64) -> String {
        let since = |time: i64| humanize::duration(now.saturating_sub(time));
        match self.phase {
            Phase::Created => "Created".to_owned(),
            Phase::Restarting => format!("Restarting ({}) {} ago", self.exit_code, since(self.finished_at)),
            Phase::Exited => format!("Exited ({}) {} ago", self.exit_code, since(self.finished_at)),
            Phase::Paused => format!("Up {} (Paused)", since(self.started_at)),
            Phase::Running => match self.health.as_str() {
                "" => format!("Up {}", since(self.started_at)),
                "starting" => format!("Up {} (health: starting)", since(self.started_at)),
                health => format!("Up {} ({health})", since(self.started_at)),
            },
        }
    }

    pub(crate) fn is_up(&self) -> bool {
        matches!(self.phase, Phase::Running | Phase::Paused)
    }

    pub(crate) fn command(&self) -> Vec<String> {
        let words = self.spec.command.iter().chain(&self.spec.args);
        words.flatten().cloned().collect()
    }

    /// Returns an entry of the container list. `image` is the local image, if present.
    pub(crate) fn summary(&self, image: Option<&v1::Image>, now: i64) -> Value {
        let networks: Map<String, Value> = self
            .endpoints
            .iter()
            .map(|endpoint| (endpoint.network.clone(), endpoint.json()))
            .collect();
        json!({
            "Id": self.id,
            "Names": [format!("/{}", self.name)],
            "Image": self.spec.image,
            "ImageID": image.map(|image| image.id.clone()).unwrap_or_default(),
            "Command": self.command().join(" "),
            "Created": seconds(self.created_at),
            "Ports": self.ports.iter().filter(|_| self.is_up()).flat_map(port_entries).collect::<Vec<_>>(),
            "Labels": self.labels,
            "State": self.phase.name(),
            "Status": self.status(now),
            "HostConfig": {"NetworkMode": self.network_mode()},
            "NetworkSettings": {"Networks": networks},
            "Mounts": super::mounts::all(&self.id, &self.spec, &Value::Null).iter().map(|mount| mount_json(mount, "")).collect::<Vec<_>>(),
        })
    }

    fn network_mode(&self) -> String {
        use shoal_core::model::NetworkMode;
        match self.spec.network {
            NetworkMode::Host => "host".to_owned(),
            NetworkMode::None => "none".to_owned(),
            NetworkMode::Service => format!(
                "container:{}",
                self.spec.network_service.as_deref().unwrap_or_default()
            ),
            NetworkMode::Networks => self
                .endpoints
                .first()
                .map_or(DEFAULT_NETWORK, |endpoint| &endpoint.network)
                .to_owned(),
        }
    }
}

/// Returns the stored create request and the current restart policy, which may have been updated since.
fn request_and_restart_policy(standalone: &v1::OwnContainer, service: &Service) -> (Value, Value) {
    let spec = standalone
        .service
        .as_ref()
        .and_then(|service| service.spec.as_ref()?.own.clone())
        .unwrap_or_default();
    let created_with = serde_json::from_str(&spec.created_with).unwrap_or_default();
    let policy = &service.spec.task.restart;
    let name = RestartMode::new(policy.condition, spec.unless_stopped).name();
    (
        created_with,
        json!({"Name": name, "MaximumRetryCount": policy.max_attempts.unwrap_or(0)}),
    )
}

/// Returns a task's network endpoints. An endpoint has addresses only while the task is attached to its
/// network.
fn task_endpoints(
    service: &Service,
    attachments: &[Attachment],
    networks: &[NetworkSummary],
) -> Vec<EndpointView> {
    // Pair each resolved network with the spec's entry at the same index, if the spec lists networks.
    let named = service.spec.task.networks.iter().map(Some);
    let uses = service.endpoint.networks.iter().enumerate();
    let uses = uses.zip(named.chain(std::iter::repeat(None)));
    let primary_mac = service.spec.task.container.mac_address;
    let endpoint = |((number, used), named): ((usize, &ResolvedNetworkUse), Option<&NetworkUse>)| {
        let network = &networks
            .iter()
            .find(|summary| summary.network.id == used.network)?
            .network;
        let attachment = attachments
            .iter()
            .find(|attachment| attachment.network == used.network);
        let (name, id) = match network.spec.ingress {
            true => (DEFAULT_NETWORK, DEFAULT_NETWORK),
            false => (network.spec.name.as_str(), network.id.as_str()),
        };
        Some(EndpointView {
            network: name.to_owned(),
            id: id.to_owned(),
            addresses: attachment.map_or_else(Vec::new, |attachment| {
                cidr_addresses(attachment.addresses, network)
            }),
            aliases: used.aliases.clone(),
            static_addresses: used.addresses,
            mac_address: named
                .and_then(|named| named.mac_address)
                .or(primary_mac.filter(|_| number == 0)),
            links: named
                .into_iter()
                .flat_map(|named| &named.links)
                .map(|(name, target)| format!("{target}:{name}"))
                .collect(),
            options: Value::Null,
        })
    };
    uses.filter_map(endpoint).collect()
}

impl EndpointView {
    /// Returns the address of one family and its prefix length.
    fn address(&self, is_v6: bool) -> (String, u8) {
        let found = self
            .addresses
            .iter()
            .find(|address| address.contains(':') == is_v6);
        let (address, length) = found
            .and_then(|address| address.split_once('/'))
            .unwrap_or_default();
        (address.to_owned(), length.parse().unwrap_or(0))
    }

    pub(crate) fn json(&self) -> Value {
        let ((v4, v4_length), (v6, v6_length)) = (self.address(false), self.address(true));
        let mut ipam = Map::new();
        if let Some(address) = self.static_addresses.v4 {
            ipam.insert("IPv4Address".to_owned(), address.to_string().into());
        }
        if let Some(address) = self.static_addresses.v6 {
            ipam.insert("IPv6Address".to_owned(), address.to_string().into());
        }
        let ipam = if ipam.is_empty() { Value::Null } else { ipam.into() };
        let mac_address = self
            .mac_address
            .map(|address| address.to_string())
            .unwrap_or_default();
        json!({
            "IPAMConfig": ipam, "Links": (!self.links.is_empty()).then_some(&self.links), "Aliases": self.aliases, "MacAddress": mac_address, "DriverOpts": self.options,
            "NetworkID": self.id, "EndpointID": "", "Gateway": "", "IPAddress": v4, "IPPrefixLen": v4_length,
            "IPv6Gateway": "", "GlobalIPv6Address": v6, "GlobalIPv6PrefixLen": v6_length, "DNSNames": self.aliases,
        })
    }
}

/// Returns one port entry per address family, as Docker does.
fn port_entries(port: &PublishedPort) -> Vec<Value> {
    let entry = |ip: String| json!({"IP": ip, "PrivatePort": port.target, "PublicPort": port.published, "Type": port.protocol.name()});
    match port.host_ip {
        Some(ip) => vec![entry(ip.to_string())],
        None => vec![entry("0.0.0.0".to_owned()), entry("::".to_owned())],
    }
}

/// Returns a mount in Docker's format. `source` is a volume's path on the node.
fn mount_json(mount: &Mount, source: &str) -> Value {
    let mode = if mount.read_only { "ro" } else { "rw" };
    let entry = |kind: &str, name: &str, source: &str, propagation: &str| {
        let mut entry = json!({
            "Type": kind, "Source": source, "Destination": mount.target, "Mode": mode, "RW": !mount.read_only,
            "Propagation": propagation,
        });
        if kind == "volume" {
            entry["Name"] = name.into();
            entry["Driver"] = "local".into();
        }
        entry
    };
    match &mount.source {
        MountSource::Bind { path, .. } => entry("bind", "", path, "rprivate"),
        MountSource::Volume { name, .. } => entry("volume", name.as_deref().unwrap_or_default(), source, ""),
        MountSource::Tmpfs { .. } => entry("tmpfs", "", "", ""),
        MountSource::Image { image, .. } => entry("image", "", image, ""),
    }
}

/// Returns the list entry for `/system/df`, using only the node's data.
pub(crate) fn local_summary(container: &v1::Container) -> Value {
    ContainerView::from_task(container, None, (None, &[])).summary(None, crate::time::now())
}

/// Builds a task's container from the managers' record, for a task that its node no longer lists.
pub(crate) fn ended_container(response: &v1::GetTaskResponse) -> v1::Container {
    let summary = response.task.clone().unwrap_or_default();
    let task = summary.task.clone().unwrap_or_default();
    let status = task.status.clone().unwrap_or_default();
    let has_ended = status.state() > v1::TaskState::Running;
    v1::Container {
        id: task_container_id(&task),
        task: task.id,
        service_name: summary.service_name,
        slot: task.slot,
        image: summary.image,
        created_at: task.meta.unwrap_or_default().created_at,
        pid: status.pid.filter(|_| !has_ended),
        exit_code: status.exit_code,
        started_at: status.wall,
        finished_at: if has_ended { status.wall } else { 0 },
        ports: summary.ports,
        ..v1::Container::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_matches_docker_ps() {
        let view = |phase, health: &str| ContainerView {
            phase,
            exit_code: 3,
            started_at: 0,
            finished_at: 60_000_000_000,
            health: health.to_owned(),
            ..ContainerView::default()
        };
        let now = 120_000_000_000;
        for (view, expect) in [
            (view(Phase::Created, ""), "Created"),
            (view(Phase::Running, ""), "Up 2 minutes"),
            (view(Phase::Running, "healthy"), "Up 2 minutes (healthy)"),
            (view(Phase::Paused, ""), "Up 2 minutes (Paused)"),
            (view(Phase::Exited, ""), "Exited (3) About a minute ago"),
        ] {
            assert_eq!(view.status(now), expect);
        }
    }

    #[test]
    fn splits_address_and_prefix_length() {
        let endpoint = EndpointView {
            addresses: vec!["10.0.4.2/22".to_owned(), "fd00::2/64".to_owned()],
            ..EndpointView::default()
        };
        let entry = endpoint.json();
        assert_eq!(
            (&entry["IPAddress"], &entry["IPPrefixLen"]),
            (&json!("10.0.4.2"), &json!(22))
        );
        assert_eq!(entry["GlobalIPv6PrefixLen"], 64);
        assert_eq!(EndpointView::default().json()["IPAddress"], "");
    }
}
