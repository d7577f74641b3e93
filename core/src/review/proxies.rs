//! Warns about reverse proxies that find their targets by the labels of containers.
//!
//! Docker's socket lists only the containers of its own node, so such a proxy misses the targets on other nodes.

use super::{Finding, FindingCode, Transition, by_name};
use crate::{
    data::host_paths,
    model::{ContainerSpec, Labels, ServiceSpec},
};
use std::collections::BTreeSet;

/// Maximum number of targets that a warning names.
const MAX_NAMES: usize = 5;

/// Parts of the image names of programs that mount Docker's socket and are no proxies.
const OTHER_TOOLS: [&str; 20] = [
    "acme-companion",
    "alloy",
    "autoheal",
    "backup",
    "beszel",
    "cadvisor",
    "diun",
    "dockge",
    "dozzle",
    "glances",
    "homepage",
    "letsencrypt",
    "netdata",
    "ofelia",
    "portainer",
    "promtail",
    "telegraf",
    "uptime-kuma",
    "vector",
    "watchtower",
];

/// A service with its name.
type Service<'a> = (&'a String, &'a ServiceSpec);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ProxyKind {
    Traefik,
    Caddy,
    Nginx,
}

/// Examines the deployed stack together with the stacks and services that share a network with it.
pub(super) fn findings(change: &Transition<'_>) -> Vec<Finding> {
    let view = change.after;
    let Some(stack) = change.stack else {
        return Vec::new();
    };
    if view.node_count() <= 1 {
        return Vec::new();
    }
    let attachments = view
        .services_of_stack(&stack.id)
        .flat_map(|service| &service.endpoint.networks);
    let mut networks = BTreeSet::from_iter(attachments.map(|used| &used.network));
    networks.retain(|id| view.network(id).is_some_and(|network| !network.spec.ingress));
    let is_neighbour = |service: &crate::model::Service| {
        service
            .endpoint
            .networks
            .iter()
            .any(|used| networks.contains(&used.network))
    };
    let neighbours = view.services().filter(|service| is_neighbour(service));
    let stacks = BTreeSet::from_iter(neighbours.flat_map(|service| &service.stack).chain([&stack.id]));
    let related = by_name(view.services()).filter(|service| {
        service.spec.own.is_none()
            && service
                .stack
                .as_ref()
                .map_or_else(|| is_neighbour(service), |id| stacks.contains(id))
    });
    let services = Vec::from_iter(related.map(|service| (&service.spec.name, &service.spec)));
    let own = BTreeSet::from_iter(stack.spec.services.values().map(|spec| &spec.name));
    among(&services, &own)
}

/// Returns a finding for each proxy that may run on another node than its targets, if either is among the `own` services.
pub fn among(services: &[Service<'_>], own: &BTreeSet<&String>) -> Vec<Finding> {
    let kinds = [ProxyKind::Traefik, ProxyKind::Caddy, ProxyKind::Nginx];
    kinds
        .into_iter()
        .filter_map(|kind| finding(services, own, kind))
        .collect()
}

fn finding(services: &[Service<'_>], own: &BTreeSet<&String>, kind: ProxyKind) -> Option<Finding> {
    let containers = || services.iter().map(|(_, service)| &service.task.container);
    let [swarm, docker] = [uses_swarm_provider, uses_docker_provider].map(|uses| containers().any(uses));
    if kind == ProxyKind::Traefik && swarm && !docker {
        return None;
    }
    let targets: Vec<_> = services
        .iter()
        .copied()
        .filter(|(_, service)| kind.is_local_target(service))
        .collect();
    let (proxy, hidden) = socket_users(services, kind).into_iter().find_map(|proxy| {
        let hidden = targets.iter().filter(|target| {
            (own.contains(proxy.0) || own.contains(target.0)) && !is_always_visible(proxy, **target)
        });
        let hidden: Vec<_> = hidden.map(|(name, _)| name.as_str()).collect();
        (!hidden.is_empty()).then_some((proxy.0, hidden))
    })?;
    let mut names = hidden
        .iter()
        .take(MAX_NAMES)
        .copied()
        .collect::<Vec<_>>()
        .join(", ");
    if hidden.len() > MAX_NAMES {
        names = format!("{names} and {} more", hidden.len() - MAX_NAMES);
    }
    let (marks, remedy) = match kind {
        ProxyKind::Traefik => (
            "Traefik labels",
            "deploy with --traefik-labels instead of the proxy",
        ),
        ProxyKind::Caddy => ("Caddy labels", "replace the proxy with routes (x-shoal.routes)"),
        ProxyKind::Nginx => ("VIRTUAL_HOST", "replace the proxy with routes (x-shoal.routes)"),
    };
    let message = format!(
        "{proxy} mounts Docker's socket, which lists only the containers of its own node, so the proxy misses the \
         {marks} of {names} on other nodes; {remedy}, or give these services and {proxy} the same constraint \
         node.hostname==NODE"
    );
    Some(FindingCode::Placement.about(proxy, message))
}

/// Returns the services through whose socket a proxy of this kind may read. An image of any name can be the
/// proxy, or forward the socket to it, so unknown programs count unless a proxy is recognised.
fn socket_users<'a>(services: &[Service<'a>], kind: ProxyKind) -> Vec<Service<'a>> {
    let is_socket = |path: &str| path.ends_with("/docker.sock") || path.ends_with("/docker-read.sock");
    let users = services.iter().copied().filter(|(_, service)| {
        let container = &service.task.container;
        host_paths::binds(container).any(|(path, _)| is_socket(path))
            && !OTHER_TOOLS.iter().any(|tool| container.image.contains(tool))
    });
    let (proxies, mut others): (Vec<_>, Vec<_>) = users.partition(|service| kind.is_proxy(*service));
    others.retain(|(_, service)| !kind.is_local_target(service));
    if proxies.is_empty() { others } else { proxies }
}

impl ProxyKind {
    fn is_proxy(self, (name, service): Service<'_>) -> bool {
        let container = &service.task.container;
        let is_called = |word: &str| name.contains(word) || container.image.contains(word);
        match self {
            Self::Traefik => is_called("traefik") || uses_docker_provider(container),
            Self::Caddy => is_called("caddy"),
            Self::Nginx => is_called("nginx") || is_called("docker-gen"),
        }
    }

    /// Returns whether the proxy can find the service through its containers only.
    fn is_local_target(self, service: &ServiceSpec) -> bool {
        let container = &service.task.container;
        let is_target = match self {
            Self::Nginx => {
                let mut variables = container.env.iter();
                variables.any(|(name, value)| name.starts_with("VIRTUAL_HOST") && !value.is_empty())
            }
            Self::Traefik | Self::Caddy => self.reads(&container.labels) && !self.reads(&service.labels),
        };
        is_target && service.routing.routes.is_empty() && service.mode.replicas() != Some(0)
    }

    fn reads(self, labels: &Labels) -> bool {
        let mut keys = labels.keys().map(|key| key.to_ascii_lowercase());
        if self == Self::Caddy {
            return keys.any(|key| key == "caddy" || key.starts_with("caddy.") || key.starts_with("caddy_"));
        }
        let is_disabled = labels
            .get("traefik.enable")
            .is_some_and(|it| it.eq_ignore_ascii_case("false"));
        !is_disabled && keys.any(|key| key.starts_with("traefik."))
    }
}

/// Returns whether an argument or a variable switches on a Traefik option that starts with `prefix`.
fn has_option(container: &ContainerSpec, prefix: &str) -> bool {
    let words = container.command.iter().chain(&container.args).flatten();
    let flags = words
        .flat_map(|word| word.split_whitespace())
        .filter_map(|word| word.strip_prefix("--"));
    let variables = container.env.iter().filter_map(|(name, value)| {
        Some(format!(
            "{}={value}",
            name.strip_prefix("TRAEFIK_")?.replace('_', ".")
        ))
    });
    let mut options = flags
        .map(str::to_owned)
        .chain(variables)
        .map(|it| it.to_ascii_lowercase());
    options.any(|option| option.strip_prefix(prefix).is_some_and(|rest| rest != "=false"))
}

fn uses_swarm_provider(container: &ContainerSpec) -> bool {
    has_option(container, "providers.swarm") || has_option(container, "providers.docker.swarmmode")
}

fn uses_docker_provider(container: &ContainerSpec) -> bool {
    has_option(container, "providers.docker") && !has_option(container, "providers.docker.swarmmode")
}

/// Returns whether the file places a task of `target` on every node of `proxy`.
fn is_always_visible(proxy: Service<'_>, target: Service<'_>) -> bool {
    let follows = |(_, service): Service<'_>, (other, _): Service<'_>| {
        let affinity = &service.automation.affinity;
        affinity.by.is_none() && affinity.near.contains(other)
            || service.task.container.shares_with() == Some(other)
    };
    let of_proxy = constraints(proxy.1);
    let of_target = constraints(target.1);
    // A role or a platform matches many nodes. A label is assumed to select one.
    let selects_one_node = |constraint: &String| {
        let keys = [
            "node.hostname==",
            "node.id==",
            "node.ip==",
            "node.labels.",
            "engine.labels.",
        ];
        keys.iter().any(|key| constraint.starts_with(key)) && constraint.contains("==")
    };
    proxy.0 == target.0
        || follows(proxy, target)
        || follows(target, proxy) && proxy.1.mode.replicas() == Some(1)
        || target.1.mode.is_global() && of_target.iter().all(|it| of_proxy.contains(it))
        || of_target
            .iter()
            .any(|it| selects_one_node(it) && of_proxy.contains(it))
}

/// Returns the service's constraints in lower case and without spaces.
fn constraints(service: &ServiceSpec) -> Vec<String> {
    let written = service.task.placement.constraints.iter();
    written
        .map(|text| text.replace(' ', "").to_ascii_lowercase())
        .collect()
}
