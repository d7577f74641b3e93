//! A container's endpoints and links, as `NetworkSettings` shows them.
//!
//! As in Docker, an endpoint has addresses, gateways and an id only while its container runs.

use super::{ContainerView, Phase};
use crate::{
    containers::links::is_links_network,
    networks::{NetworkSummary, gateway_of},
};
use serde_json::{Map, Value, json};
use sha2::{Digest, Sha256};
use shoal_api::v1;
use shoal_core::model::task_labels::name_in_stack;
use shoal_core::model::{
    Addresses, Attachment, ContainerSpec, DEFAULT_BRIDGE, INGRESS, MacAddress, NetworkDriver, NetworkMode,
    NetworkUse, Service, short_container_id,
};
use shoal_docker_json::{extend, network::cidr_addresses};
use std::net::IpAddr;

/// A container's endpoint in a network.
#[derive(Clone, Debug, Default)]
pub(crate) struct EndpointView {
    pub(crate) network: String,
    /// The network's id. Empty if the network no longer exists.
    pub(crate) id: String,
    /// Addresses of the latest task in CIDR notation, IPv4 first.
    addresses: Vec<String>,
    gateways: Vec<IpAddr>,
    /// The MAC address of the latest task's interface, unless the user chose one.
    default_mac: Option<String>,
    /// The user's settings.
    settings: NetworkUse,
    /// Whether this is the network that carries `--link`. Docker has none, so it is not shown.
    carries_links: bool,
}

/// Returns the endpoints that the service's spec names. `attachments` are those of the container's task.
pub(super) fn task_endpoints(
    service: &Service,
    attachments: &[Attachment],
    networks: &[NetworkSummary],
) -> Vec<EndpointView> {
    let task = &service.spec.task;
    let uses = effective_uses(task.container.network, task.networks.clone());
    // The resolved networks are in the spec's order, but a stopped container lacks those that are gone.
    let is_complete = uses.len() == service.endpoint.networks.len();
    let mut resolved = service.endpoint.networks.iter().peekable();
    let mut endpoints = Vec::new();
    for mut settings in uses {
        let summary = |id| networks.iter().find(|summary| summary.network.id == id);
        let is_next = |summary: &NetworkSummary| is_complete || is_named(summary, &settings.network);
        let used = resolved.next_if(|used| summary(used.network.clone()).is_some_and(is_next) || is_complete);
        if let Some(used) = used {
            settings.aliases.clone_from(&used.aliases);
        }
        if endpoints.is_empty() {
            settings.mac_address = settings.mac_address.or(task.container.mac_address);
        }
        let summary = used.and_then(|used| summary(used.network.clone()));
        endpoints.push(EndpointView::new(settings, summary, attachments));
    }
    endpoints
}

/// Returns the endpoints of a service's task from its node's assignment. `spec` is the task's container spec.
pub(super) fn assigned_endpoints(
    local: &v1::Container,
    spec: &ContainerSpec,
    networks: &[NetworkSummary],
) -> Vec<EndpointView> {
    let Some(origin) = local.origin.clone() else {
        return Vec::new();
    };
    let uses = origin.uses.into_iter().flat_map(NetworkUse::try_from);
    let attachments = origin.attachments.into_iter().flat_map(Attachment::try_from);
    let uses: Vec<_> = uses.collect();
    let attachments: Vec<_> = attachments.collect();
    let short_name = if uses.is_empty() {
        None
    } else {
        name_in_stack(&local.service_name, &origin.stack_name)
    };
    let mut endpoints = Vec::new();
    for (index, mut settings) in effective_uses(spec.network, uses).into_iter().enumerate() {
        settings.aliases = unique(settings.aliases.into_iter().chain(short_name.map(str::to_owned)));
        if index == 0 {
            settings.mac_address = settings.mac_address.or(spec.mac_address);
        }
        let summary = match attachments.get(index) {
            Some(held) => networks.iter().find(|it| it.network.id == held.network),
            // A task that has ended has released its attachments.
            None => [
                format!("{}_{}", origin.stack_name, settings.network),
                settings.network.clone(),
            ]
            .iter()
            .find_map(|name| networks.iter().find(|it| it.network.spec.name == *name)),
        };
        endpoints.push(EndpointView::new(settings, summary, &attachments));
    }
    endpoints
}

/// Returns the networks of a container in this mode, given those that its spec names.
fn effective_uses(mode: NetworkMode, uses: Vec<NetworkUse>) -> Vec<NetworkUse> {
    let named = |name: &str| NetworkUse {
        network: name.to_owned(),
        ..NetworkUse::default()
    };
    match mode {
        NetworkMode::Host => vec![named("host")],
        NetworkMode::None => vec![named("none")],
        NetworkMode::Service => Vec::new(),
        NetworkMode::Networks if uses.is_empty() => vec![named(INGRESS)],
        NetworkMode::Networks => uses,
    }
}

/// Returns the id of a container's endpoint in a network, 64 hexadecimal digits.
pub(crate) fn endpoint_id(container: &str, network: &str) -> String {
    let digest = Sha256::digest(format!("{container}/{network}"));
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Adds to each link's target the name that Docker lists for the link, `/CONTAINER/ALIAS`.
pub(crate) fn add_link_names(views: &mut [ContainerView]) {
    let links = views.iter().flat_map(|view| {
        let links = view.default_links();
        links.map(|(alias, target)| (target.clone(), format!("/{}/{alias}", view.name)))
    });
    for (target, name) in links.collect::<Vec<_>>() {
        if let Some(view) = views.iter_mut().find(|view| view.name == target) {
            view.other_names.push(name);
        }
    }
}

/// Appends the short id and the host name to `Aliases` in an inspected container, as API versions before 1.45
/// do.
pub(crate) fn add_legacy_aliases(details: &mut Value) {
    let short_id = short_container_id(details["Id"].as_str().unwrap_or_default());
    let names = [json!(short_id), details["Config"]["Hostname"].clone()];
    let networks = details["NetworkSettings"]["Networks"].as_object_mut();
    for (_, endpoint) in networks
        .into_iter()
        .flatten()
        .filter(|(name, _)| is_user_defined(name))
    {
        let aliases = endpoint["Aliases"].as_array().into_iter().flatten();
        endpoint["Aliases"] = unique(aliases.chain(&names).cloned()).into();
    }
}

impl ContainerView {
    /// Returns `NetworkSettings` of an inspection. `config` is the container's `Config`.
    pub(super) fn network_settings(&self, config: &Value) -> Value {
        let networks = self.endpoints_json(|endpoint| self.named_endpoint(endpoint, config));
        // Docker repeats the default network's values at the top level.
        let default = self.endpoints.iter().find(|it| it.network == DEFAULT_BRIDGE);
        let default = self.addressing(default.unwrap_or(&EndpointView::default()));
        let has_sandbox = self.is_up() && self.spec.network != NetworkMode::Service;
        let sandbox = has_sandbox.then(|| (endpoint_id(&self.id, ""), format!("/proc/{}/ns/net", self.pid)));
        let (sandbox_id, sandbox_key) = sandbox.unwrap_or_default();
        let settings = json!({
            "Bridge": "", "SandboxID": sandbox_id, "SandboxKey": sandbox_key,
            "Ports": self.inspected_ports(&config["ExposedPorts"]),
            "HairpinMode": false, "LinkLocalIPv6Address": "", "LinkLocalIPv6PrefixLen": 0,
            "SecondaryIPAddresses": null, "SecondaryIPv6Addresses": null, "Networks": networks,
        });
        extend(settings, default)
    }

    /// Returns `NetworkSettings` of a list entry, in which Docker leaves out the endpoints' names.
    pub(super) fn listed_network_settings(&self) -> Value {
        json!({"Networks": self.endpoints_json(|endpoint| self.endpoint(endpoint))})
    }

    /// Returns `HostConfig.Links`.
    pub(super) fn host_links(&self) -> Value {
        let links = self.default_links();
        null_if_empty(links.map(|(alias, target)| format!("/{target}:/{}/{alias}", self.name)))
    }

    /// Returns the container's entry in the `Containers` of a network, if it is running in that network.
    pub(crate) fn network_entry(&self, network: &str) -> Option<Value> {
        let endpoint = self.shown_endpoints().find(|endpoint| endpoint.id == network)?;
        // Docker's tasks are not in `bridge` unless their service names it.
        let is_implied = self.is_task && network == DEFAULT_BRIDGE && endpoint.settings.network == INGRESS;
        let addressing = self.addressing(endpoint);
        (self.is_up() && !is_implied).then(|| {
            json!({
                "Name": self.name, "EndpointID": addressing["EndpointID"], "MacAddress": addressing["MacAddress"],
                "IPv4Address": endpoint.cidr(false), "IPv6Address": endpoint.cidr(true),
            })
        })
    }

    /// Returns the links on the default network, as (alias, target container).
    fn default_links(&self) -> impl Iterator<Item = &(String, String)> {
        let carriers = self.endpoints.iter().filter(|endpoint| endpoint.carries_links);
        carriers.flat_map(|endpoint| &endpoint.settings.links)
    }

    fn shown_endpoints(&self) -> impl Iterator<Item = &EndpointView> {
        // A container that was disconnected from its last network is in none, not in `none`.
        let mode = &self.created_with["HostConfig"]["NetworkMode"];
        let is_in_none = self.created_with.is_null() || mode == "none";
        let is_shown = move |it: &&EndpointView| !it.carries_links && (it.id != "none" || is_in_none);
        self.endpoints.iter().filter(is_shown)
    }

    fn endpoints_json(&self, write: impl Fn(&EndpointView) -> Value) -> Map<String, Value> {
        let endpoints = self.shown_endpoints();
        endpoints.map(|it| (it.network.clone(), write(it))).collect()
    }

    fn endpoint(&self, endpoint: &EndpointView) -> Value {
        let Addresses { v4, v6 } = endpoint.settings.addresses;
        let requested = [("IPv4Address", json!(v4)), ("IPv6Address", json!(v6))].into_iter();
        let ipam: Map<_, _> = requested
            .filter(|(_, address)| !address.is_null())
            .map(|(key, address)| (key.to_owned(), address))
            .collect();
        let entry = json!({
            "IPAMConfig": (!ipam.is_empty()).then_some(ipam),
            "Links": null, "Aliases": null, "DriverOpts": null, "DNSNames": null,
            // Docker looks up the network when the container first starts.
            "NetworkID": if self.phase == Phase::Created { "" } else { &endpoint.id },
        });
        extend(entry, self.addressing(endpoint))
    }

    /// Like `endpoint`, but with the endpoint's names and driver options.
    fn named_endpoint(&self, endpoint: &EndpointView, config: &Value) -> Value {
        let settings = &endpoint.settings;
        let own_names = [
            short_container_id(&self.id),
            config["Hostname"].as_str().unwrap_or_default(),
        ];
        let names = std::iter::once(self.name.as_str())
            .chain(settings.aliases.iter().map(String::as_str))
            .chain(own_names.into_iter().filter(|name| !name.is_empty()));
        let has_names = is_user_defined(&endpoint.network) && self.phase != Phase::Created;
        // Earlier releases kept driver options only in the create request.
        let requested = &self.created_with["NetworkingConfig"]["EndpointsConfig"][&endpoint.network];
        let options = if settings.options.is_empty() {
            requested["DriverOpts"].clone()
        } else {
            json!(settings.options)
        };
        let more = json!({
            "Links": null_if_empty(settings.links.iter().map(|(alias, target)| format!("{target}:{alias}"))),
            "Aliases": null_if_empty(settings.aliases.iter().cloned()),
            "DriverOpts": options,
            "DNSNames": has_names.then(|| unique(names)),
        });
        extend(self.endpoint(endpoint), more)
    }

    /// Returns the keys of an endpoint that describe its interface.
    fn addressing(&self, endpoint: &EndpointView) -> Value {
        let is_attached = self.is_up() && !endpoint.id.is_empty();
        let of_family = |is_v6: bool| {
            let found = if is_attached {
                endpoint.cidr(is_v6).split_once('/')
            } else {
                None
            };
            let (address, length) = found.unwrap_or_default();
            let subnet = found.and_then(|_| endpoint.cidr(is_v6).parse().ok());
            let gateway = subnet.and_then(|subnet| gateway_of(subnet, &endpoint.gateways));
            let gateway = gateway.map(|gateway| gateway.to_string()).unwrap_or_default();
            (address, length.parse::<u8>().unwrap_or(0), gateway)
        };
        let (v4, v4_length, v4_gateway) = of_family(false);
        let (v6, v6_length, v6_gateway) = of_family(true);
        let chosen_mac = endpoint.settings.mac_address.map(|mac| mac.to_string());
        let mac = match self.phase {
            Phase::Created => chosen_mac,
            Phase::Running | Phase::Paused => chosen_mac.or_else(|| endpoint.default_mac.clone()),
            Phase::Restarting | Phase::Exited => None,
        };
        json!({
            "EndpointID": if is_attached { endpoint_id(&self.id, &endpoint.id) } else { String::new() },
            "MacAddress": mac.unwrap_or_default(),
            "IPAddress": v4, "IPPrefixLen": v4_length, "Gateway": v4_gateway,
            "GlobalIPv6Address": v6, "GlobalIPv6PrefixLen": v6_length, "IPv6Gateway": v6_gateway,
        })
    }
}

impl EndpointView {
    /// Creates an endpoint. `summary` is `None` for `host`, `none` and a network that no longer exists.
    fn new(settings: NetworkUse, summary: Option<&NetworkSummary>, attachments: &[Attachment]) -> Self {
        let mut endpoint = Self {
            network: settings.network.clone(),
            settings,
            ..Self::default()
        };
        if let Some(summary @ NetworkSummary { network, .. }) = summary {
            let attachment = attachments.iter().find(|held| held.network == network.id);
            let addresses = attachment.map(|held| held.addresses).unwrap_or_default();
            endpoint.network.clone_from(&network.spec.name);
            endpoint.id = network.id.to_string();
            endpoint.addresses = cidr_addresses(addresses, network);
            endpoint.gateways = summary.gateways();
            // An ipvlan interface has the MAC address of its parent.
            let mac = if network.spec.driver == NetworkDriver::Ipvlan {
                None
            } else {
                MacAddress::derived(addresses)
            };
            endpoint.default_mac = mac.map(|mac| mac.to_string());
            endpoint.carries_links = is_links_network(&network.spec);
        }
        if endpoint.network == INGRESS {
            DEFAULT_BRIDGE.clone_into(&mut endpoint.network);
        }
        if !is_user_defined(&endpoint.network) {
            endpoint.id.clone_from(&endpoint.network);
        }
        endpoint
    }

    /// Returns the address of one family in CIDR notation, or an empty string.
    fn cidr(&self, is_v6: bool) -> &str {
        let mut addresses = self.addresses.iter();
        let found = addresses.find(|address| address.contains(':') == is_v6);
        found.map_or("", String::as_str)
    }
}

fn is_named(summary: &NetworkSummary, reference: &str) -> bool {
    let network = &summary.network;
    network.spec.name == reference || network.id.as_str().starts_with(reference)
}

fn is_user_defined(network: &str) -> bool {
    ![DEFAULT_BRIDGE, "host", "none"].contains(&network)
}

fn null_if_empty(items: impl Iterator<Item = String>) -> Value {
    let items: Vec<String> = items.collect();
    json!((!items.is_empty()).then_some(items))
}

/// Returns the items without repetitions, in their order.
fn unique<T: PartialEq>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut kept = Vec::new();
    for item in items {
        if !kept.contains(&item) {
            kept.push(item);
        }
    }
    kept
}
