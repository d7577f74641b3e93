//! A container as `docker ps` and `docker inspect` show it, whosever it is.
//!
//! What it was made with comes back in the client's own words where there are any.

mod inspect;
pub(super) use inspect::Surroundings;
mod words;

use super::found::{id_of_task, name_of_task};
use crate::{networks, stacks, time::seconds};
use serde_json::{Map, Value, json};
use shoal_api::v1::{self, ContainerPhase};
use shoal_core::model::{
    Addresses, ContainerSpec, MacAddress, Mount, MountSource, NetworkUse, PublishedPort, ResolvedUse, Service,
};
use std::collections::BTreeMap;

/// What clients are told of a container, from wherever it is known.
#[derive(Clone, Debug, Default)]
pub(crate) struct View {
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
    /// Empty without a check.
    pub(crate) health: String,
    pub(crate) ports: Vec<PublishedPort>,
    pub(crate) places: Vec<Place>,
    /// The request that it was made by.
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

/// A container's place in a network.
#[derive(Clone, Debug, Default)]
pub(crate) struct Place {
    pub(crate) network: String,
    pub(crate) id: String,
    /// With the lengths of their prefixes, IPv4 first.
    pub(crate) addresses: Vec<String>,
    pub(crate) aliases: Vec<String>,
    /// Those that its user chose.
    pub(crate) chosen: Addresses,
    pub(crate) mac_address: Option<MacAddress>,
    pub(crate) links: Vec<String>,
    /// What the client said of it beside that.
    pub(crate) options: Value,
}

/// The network that containers have which name none, under the name that Docker's users know.
pub(crate) const DEFAULT_NETWORK: &str = "bridge";

impl View {
    /// `local` is what its node says of its process.
    pub(crate) fn of_own(
        own: &v1::OwnContainer,
        service: &Service,
        local: Option<&v1::Container>,
        networks: &[v1::NetworkSummary],
    ) -> Self {
        let task = own.task.clone().unwrap_or_default();
        let (created_with, restart) = own_words(own, service);
        let mut places = places(service, &task, networks);
        for place in &mut places {
            let endpoints = &created_with["NetworkingConfig"]["EndpointsConfig"];
            place.options = endpoints[&place.network]["DriverOpts"].clone();
        }
        Self {
            id: own.id.clone(),
            name: service.spec.name.clone(),
            spec: service.spec.task.container.clone(),
            labels: service.spec.task.container.labels.clone(),
            created_at: service.meta.created_at.0,
            phase: match own.phase() {
                ContainerPhase::Created | ContainerPhase::Unspecified => Phase::Created,
                ContainerPhase::Running if local.is_some_and(|local| local.paused) => Phase::Paused,
                ContainerPhase::Running => Phase::Running,
                ContainerPhase::Restarting => Phase::Restarting,
                ContainerPhase::Exited => Phase::Exited,
            },
            exit_code: own.exit_code.unwrap_or(0),
            error: own.error.clone(),
            out_of_memory: own.out_of_memory,
            started_at: own.started_at,
            finished_at: own.finished_at,
            restarts: own.restarts,
            pid: task.status.as_ref().and_then(|status| status.pid).unwrap_or(0),
            health: local.map(|local| local.health.clone()).unwrap_or_default(),
            ports: service.endpoint.ports.clone(),
            places,
            created_with,
            restart,
            is_task: false,
        }
    }

    /// A service's task. `owner` is its service, with the name of its stack.
    pub(crate) fn of_task(
        local: &v1::Container,
        owner: Option<&(Service, v1::ServiceSummary)>,
        (task, networks): (Option<&v1::Task>, &[v1::NetworkSummary]),
    ) -> Self {
        let spec = owner.map(|(service, _)| service.spec.task.container.clone());
        let mut spec = spec
            .or_else(|| local.spec.clone()?.try_into().ok())
            .unwrap_or_default();
        spec.image.clone_from(&local.image);
        let name = name_of_task(&local.service_name, local.slot.as_ref(), &local.task);
        let mut labels = spec.labels.clone();
        if let Some((service, summary)) = owner {
            labels = stacks::shown(labels, &summary.stack_name);
            labels.insert("com.docker.swarm.service.id".to_owned(), service.id.to_string());
        }
        for (key, value) in [
            ("service.name", local.service_name.clone()),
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
            places: match (owner, task) {
                (Some((service, _)), Some(task)) => places(service, task, networks),
                _ => Vec::new(),
            },
            spec,
            restart: json!({"Name": "no", "MaximumRetryCount": 0}),
            is_task: true,
            ..Self::default()
        }
    }

    /// The words of `docker ps` for how it is.
    pub(crate) fn status(&self, now: i64) -> String {
        let since = |time: i64| words::duration(now.saturating_sub(time));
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

    /// `image` is what is known of its image here.
    pub(crate) fn summary(&self, image: Option<&v1::Image>, now: i64) -> Value {
        let networks: Map<String, Value> = self
            .places
            .iter()
            .map(|place| (place.network.clone(), place.json()))
            .collect();
        json!({
            "Id": self.id,
            "Names": [format!("/{}", self.name)],
            "Image": self.spec.image,
            "ImageID": image.map(|image| image.id.clone()).unwrap_or_default(),
            "Command": self.command().join(" "),
            "Created": seconds(self.created_at),
            "Ports": self.ports.iter().filter(|_| self.is_up()).flat_map(listed).collect::<Vec<_>>(),
            "Labels": self.labels,
            "State": self.phase.name(),
            "Status": self.status(now),
            "HostConfig": {"NetworkMode": self.network_mode()},
            "NetworkSettings": {"Networks": networks},
            "Mounts": super::mounts::all(&self.id, &self.spec, &Value::Null).iter().map(|mount| mounted(mount, "")).collect::<Vec<_>>(),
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
                .places
                .first()
                .map_or(DEFAULT_NETWORK, |place| &place.network)
                .to_owned(),
        }
    }
}

/// The request that a container was made by, and its restart policy, which may have changed since.
fn own_words(own: &v1::OwnContainer, service: &Service) -> (Value, Value) {
    let spec = own
        .service
        .as_ref()
        .and_then(|service| service.spec.as_ref()?.own.clone())
        .unwrap_or_default();
    let created_with = serde_json::from_str(&spec.created_with).unwrap_or_default();
    let policy = &service.spec.task.restart;
    use shoal_core::model::RestartCondition;
    let name = match policy.condition {
        RestartCondition::None => "no",
        RestartCondition::OnFailure => "on-failure",
        RestartCondition::Any if spec.unless_stopped => "unless-stopped",
        RestartCondition::Any => "always",
    };
    (
        created_with,
        json!({"Name": name, "MaximumRetryCount": policy.max_attempts.unwrap_or(0)}),
    )
}

/// The networks of a task, with its addresses in them while it has any.
fn places(service: &Service, task: &v1::Task, networks: &[v1::NetworkSummary]) -> Vec<Place> {
    // Where the spec names any, these are they.
    let named = service.spec.task.networks.iter().map(Some);
    let uses = service.endpoint.networks.iter().enumerate();
    let uses = uses.zip(named.chain(std::iter::repeat(None)));
    let of_first = service.spec.task.container.mac_address;
    let place = |((number, used), named): ((usize, &ResolvedUse), Option<&NetworkUse>)| {
        let is_it = |network: &&v1::NetworkSummary| {
            network
                .network
                .as_ref()
                .is_some_and(|network| network.id == used.network.as_str())
        };
        let details = networks::details(networks.iter().find(is_it)?);
        let attachment = task
            .attachments
            .iter()
            .find(|attachment| attachment.network == used.network.as_str());
        let is_default = details["Ingress"] == true;
        let text = |key: &str| details[key].as_str().unwrap_or_default().to_owned();
        Some(Place {
            network: if is_default {
                DEFAULT_NETWORK.to_owned()
            } else {
                text("Name")
            },
            id: if is_default {
                DEFAULT_NETWORK.to_owned()
            } else {
                text("Id")
            },
            addresses: networks::addresses(
                attachment.and_then(|attachment| attachment.addresses.as_ref()),
                &details,
            ),
            aliases: used.aliases.clone(),
            chosen: used.addresses,
            mac_address: named
                .and_then(|named| named.mac_address)
                .or(of_first.filter(|_| number == 0)),
            links: named
                .into_iter()
                .flat_map(|named| &named.links)
                .map(|(name, target)| format!("{target}:{name}"))
                .collect(),
            options: Value::Null,
        })
    };
    uses.filter_map(place).collect()
}

impl Place {
    /// An address without its prefix, and the length of that.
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
        if let Some(address) = self.chosen.v4 {
            ipam.insert("IPv4Address".to_owned(), address.to_string().into());
        }
        if let Some(address) = self.chosen.v6 {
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

/// One entry for each family of addresses, as Docker lists them.
fn listed(port: &PublishedPort) -> Vec<Value> {
    let entry = |ip: String| json!({"IP": ip, "PrivatePort": port.target, "PublicPort": port.published, "Type": port.protocol.name()});
    match port.host_ip {
        Some(ip) => vec![entry(ip.to_string())],
        None => vec![entry("0.0.0.0".to_owned()), entry("::".to_owned())],
    }
}

/// `source` is where a volume is on the node.
fn mounted(mount: &Mount, source: &str) -> Value {
    let mode = if mount.read_only { "ro" } else { "rw" };
    let shown = |kind: &str, name: &str, source: &str, propagation: &str| {
        let mut shown = json!({
            "Type": kind, "Source": source, "Destination": mount.target, "Mode": mode, "RW": !mount.read_only,
            "Propagation": propagation,
        });
        if kind == "volume" {
            shown["Name"] = name.into();
            shown["Driver"] = "local".into();
        }
        shown
    };
    match &mount.source {
        MountSource::Bind { path, .. } => shown("bind", "", path, "rprivate"),
        MountSource::Volume { name, .. } => shown("volume", name.as_deref().unwrap_or_default(), source, ""),
        MountSource::Tmpfs { .. } => shown("tmpfs", "", "", ""),
        MountSource::Image { image, .. } => shown("image", "", image, ""),
    }
}

/// What `/system/df` knows of a container: its node's word alone.
pub(crate) fn local(container: &v1::Container) -> Value {
    View::of_task(container, None, (None, &[])).summary(None, crate::time::now())
}

/// Names the container of a task whose node knows nothing of it any more.
pub(crate) fn of_ended(found: &v1::GetTaskResponse) -> v1::Container {
    let summary = found.task.clone().unwrap_or_default();
    let task = summary.task.clone().unwrap_or_default();
    let status = task.status.clone().unwrap_or_default();
    let has_ended = status.state() > v1::TaskState::Running;
    v1::Container {
        id: id_of_task(&task),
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
    fn states_in_the_words_of_docker_ps() {
        let view = |phase, health: &str| View {
            phase,
            exit_code: 3,
            started_at: 0,
            finished_at: 60_000_000_000,
            health: health.to_owned(),
            ..View::default()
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
    fn addresses_are_told_without_their_prefix() {
        let place = Place {
            addresses: vec!["10.0.4.2/22".to_owned(), "fd00::2/64".to_owned()],
            ..Place::default()
        };
        let shown = place.json();
        assert_eq!(
            (&shown["IPAddress"], &shown["IPPrefixLen"]),
            (&json!("10.0.4.2"), &json!(22))
        );
        assert_eq!(shown["GlobalIPv6PrefixLen"], 64);
        assert_eq!(Place::default().json()["IPAddress"], "");
    }
}
