//! Describes the differences between two specs or revisions of a service or stack, using compose file keys.
//!
//! Shown by `stack deploy --plan` and `service history`. Values that may be secret are never included.

pub(crate) mod settings;

pub use settings::between_policies;

use crate::{
    model::{
        AutomationSpec, ContainerSpec, HttpRoute, Mode, PayloadKind, Revision, RoutingSpec, ServiceSpec,
        StackRevision, TaskSpec, container_fields,
    },
    request::StackAction,
    routing::routes,
    store::StoreView,
};
use std::collections::{BTreeMap, BTreeSet};

/// Reported when the content of a service's secrets or configs differs.
pub(crate) const CONTENT: &str = "content of secrets or configs";

/// Reported when only options without a label of their own differ.
pub(crate) const OTHER: &str = "other options";

/// Returns one line for each difference between two revisions of a service.
pub fn between_revisions(old: &Revision, new: &Revision) -> Vec<String> {
    let spec = |revision: &Revision| ServiceSpec {
        task: revision.task.clone(),
        ports: revision.ports.clone(),
        ..ServiceSpec::default()
    };
    let mut lines = between_specs(&spec(old), &spec(new));
    let same_uses = old.task.container.payloads == new.task.container.payloads;
    if same_uses && old.payloads != new.payloads {
        lines.push(CONTENT.to_owned());
    }
    if lines.is_empty() {
        let line = if old.task.force_update != new.task.force_update {
            "forced"
        } else if (&old.task, &old.ports) == (&new.task, &new.ports) {
            "deployed again"
        } else {
            OTHER
        };
        lines.push(line.to_owned());
    }
    lines
}

/// Returns one line for each service or other part that differs between two revisions of a stack.
pub fn between_stacks(old: &StackRevision, new: &StackRevision) -> Vec<String> {
    let was = &old.spec.services;
    let is = &new.spec.services;
    let mut lines = Vec::new();
    for name in was.keys().chain(is.keys()).collect::<BTreeSet<_>>() {
        let change = match (was.get(name), is.get(name)) {
            (None, _) => "added".to_owned(),
            (_, None) => "removed".to_owned(),
            (Some(was), Some(is)) if was == is => continue,
            (Some(was), Some(is)) => between_specs(was, is).join(", "),
        };
        let change = if change.is_empty() { OTHER } else { &change };
        lines.push(format!("{name} ({change})"));
    }
    for change in settings::between_specs(&old.spec, &new.spec) {
        let details = match change.action {
            StackAction::Create => "added".to_owned(),
            StackAction::Remove => "removed".to_owned(),
            StackAction::Update | StackAction::Keep => change.details.join(", "),
        };
        lines.push(format!("{} ({details})", change.subject));
    }
    if old.payloads != new.payloads {
        lines.push(CONTENT.to_owned());
    }
    if lines.is_empty() {
        lines.push(OTHER.to_owned());
    }
    lines
}

/// Returns one line for each difference between two specs of a service.
pub fn between_specs(old: &ServiceSpec, new: &ServiceSpec) -> Vec<String> {
    let was = &old.task.container;
    let is = &new.task.container;
    let mut lines = match new.automation.autoscale {
        Some(_) => Vec::new(),
        None => between_modes(old.mode, new.mode),
    };
    lines.extend(between_images(was, is));
    // Values may be secret, so show only names.
    let names: BTreeSet<_> = was.env.keys().chain(is.env.keys()).collect();
    let changed = names
        .into_iter()
        .filter(|name| was.env.get(*name) != is.env.get(*name));
    lines.extend(changed.map(|name| format!("environment: {name}")));
    lines.extend(changed_sections(old, new).map(str::to_owned));
    lines.extend(between_routes(old, new));
    lines.extend(
        container_fields::changed_keys(was, is)
            .into_iter()
            .map(str::to_owned),
    );
    lines
}

/// Returns one line for each secret of the service's routes whose content differs.
pub(crate) fn route_secrets(old: &StoreView, new: &StoreView, spec: &ServiceSpec) -> Vec<String> {
    let names: BTreeSet<_> = spec.routing.routes.iter().flat_map(HttpRoute::secrets).collect();
    let changed = names
        .into_iter()
        .filter(|name| routes::secret(old, name) != routes::secret(new, name));
    changed
        .map(|name| format!("routes: new content of secret {name}"))
        .collect()
}

fn between_routes(old: &ServiceSpec, new: &ServiceSpec) -> Vec<String> {
    let [was, is]: [BTreeMap<_, _>; 2] = [old, new].map(|spec| {
        spec.routing
            .routes
            .iter()
            .map(|route| (route.to_string(), route))
            .collect()
    });
    let names: BTreeSet<_> = was.keys().chain(is.keys()).collect();
    let describe = |name: &String| match (was.get(name), is.get(name)) {
        (None, _) => Some(format!("routes: {name} added")),
        (_, None) => Some(format!("routes: {name} removed")),
        (was, is) => (was != is).then(|| format!("routes: {name} changed")),
    };
    names.into_iter().filter_map(describe).collect()
}

fn between_modes(old: Mode, new: Mode) -> Vec<String> {
    let mut lines = Vec::new();
    if let (Some(was), Some(is)) = (old.replicas(), new.replicas())
        && was != is
    {
        lines.push(format!("replicas: {was} -> {is}"));
    }
    if let (Mode::ReplicatedJob { concurrent: was, .. }, Mode::ReplicatedJob { concurrent: is, .. }) =
        (old, new)
        && was != is
    {
        lines.push(format!("tasks at a time: {was} -> {is}"));
    }
    lines
}

fn between_images(was: &ContainerSpec, is: &ContainerSpec) -> Option<String> {
    if was.image != is.image {
        return Some(format!("image: {} -> {}", was.image, is.image));
    }
    (was.image_digest != is.image_digest)
        .then(|| format!("image: {} now resolves to another digest", is.image))
}

/// Returns the names of the sections that differ. The patterns have no `..`, so a new field must be added here.
fn changed_sections(old: &ServiceSpec, new: &ServiceSpec) -> impl Iterator<Item = &'static str> {
    let ServiceSpec {
        name: _,
        labels,
        mode: _,
        task,
        ports,
        endpoint_mode,
        update,
        rollback,
        depends_on,
        own: _,
        docker_spec: _,
        lifecycle,
        routing: RoutingSpec {
            routes: _,
            canary,
            publish_from,
        },
        automation:
            AutomationSpec {
                schedule,
                autoscale,
                rebalance,
                affinity,
            },
    } = old;
    let TaskSpec {
        container: was,
        networks,
        reservations,
        generic_reservations,
        placement,
        restart,
        force_update: _,
    } = task;
    let is = &new.task.container;
    let payloads_differ = |kind: PayloadKind| {
        let [was, is] = [was, is].map(|spec| spec.payloads.iter().filter(move |used| used.kind == kind));
        was.ne(is)
    };
    let networks_differ = *networks != new.task.networks
        || was.network != is.network
        || was.network_service != is.network_service;
    let resources_differ = *reservations != new.task.reservations
        || *generic_reservations != new.task.generic_reservations
        || was.limits != is.limits;
    [
        (was.command != is.command || was.args != is.args, "command"),
        (was.mounts != is.mounts, "volumes"),
        (was.health != is.health, "healthcheck"),
        (*ports != new.ports, "ports"),
        (*publish_from != new.routing.publish_from, "publish_from"),
        (networks_differ, "networks"),
        (*endpoint_mode != new.endpoint_mode, "endpoint mode"),
        (*labels != new.labels || *lifecycle != new.lifecycle, "labels"),
        (resources_differ, "resources"),
        (*placement != new.task.placement, "placement"),
        (*restart != new.task.restart, "restart policy"),
        (*update != new.update, "update config"),
        (*rollback != new.rollback, "rollback config"),
        (*depends_on != new.depends_on, "depends_on"),
        (*canary != new.routing.canary, "canary"),
        (*schedule != new.automation.schedule, "schedule"),
        (*autoscale != new.automation.autoscale, "autoscale"),
        (*rebalance != new.automation.rebalance, "rebalance"),
        (*affinity != new.automation.affinity, "placement rules"),
        (payloads_differ(PayloadKind::Secret), "secrets"),
        (payloads_differ(PayloadKind::Config), "configs"),
    ]
    .into_iter()
    .filter_map(|(differs, name)| differs.then_some(name))
}
