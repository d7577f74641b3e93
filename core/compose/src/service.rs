//! Converts one Compose service to a `ServiceSpec`.
//!
//! The submodules each read a group of keys into a `Draft`. `finish` then resolves settings that depend on
//! several keys, such as limits, networks and ports.

mod automation;
mod block_io;
mod build;
mod confinement;
pub(crate) mod dependencies;
mod deploy;
mod devices;
mod dns;
mod environment;
mod extension;
mod health;
mod hooks;
mod limits;
mod mounts;
mod network;
mod payloads;
mod platform;
mod ports;
mod program;
pub(crate) mod pull_policy;
pub(crate) mod watch;

use crate::{
    keys,
    load::{Files, is_service_name},
    networks::DeclaredNetwork,
    payloads::Payloads,
    reader::{Field, Reader},
    volumes::Volume,
};
pub(crate) use build::is_remote_context;
pub use build::{Build, BuildContext, BuildSecret};
use deploy::Deploy;
use environment::Environment;
use limits::ResourceSettings;
use network::NetworkKeys;
use shoal_core::model::{
    Addresses, AutomationSpec, BackupHooks, ContainerSpec, Labels, Mode, ModeKind, RestartCondition,
    RestartPolicy, RoutingSpec, ServiceSpec, TaskSpec, syntax::nearest,
};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

/// The context in which a service is read.
pub(crate) struct Scope<'a> {
    pub(crate) environment: &'a BTreeMap<String, String>,
    pub(crate) project_dir: &'a str,
    pub(crate) stack: &'a str,
    pub(crate) networks: &'a BTreeMap<String, DeclaredNetwork>,
    pub(crate) volumes: &'a BTreeMap<String, Volume>,
    pub(crate) payloads: &'a Payloads<'a>,
    /// Maps each `container_name` to its service.
    pub(crate) containers: &'a BTreeMap<String, String>,
    pub(crate) profiles: &'a BTreeSet<String>,
    pub(crate) files: &'a mut dyn Files,
    /// Collects the build settings by service.
    pub(crate) builds: &'a mut BTreeMap<String, Build>,
    /// Collects the backup hooks by service.
    pub(crate) backup_hooks: BTreeMap<String, BackupHooks>,
    /// Collects the sources of binds that were written as relative paths.
    pub(crate) project_binds: &'a RefCell<BTreeSet<String>>,
    /// Collects those of them that are explicitly writable.
    pub(crate) writable_binds: &'a RefCell<BTreeSet<String>>,
}

/// The values read from a service's keys so far.
#[derive(Default)]
struct Draft<'a> {
    container: ContainerSpec,
    deploy: Deploy<'a>,
    environment: Environment<'a>,
    network: NetworkKeys<'a>,
    amounts: ResourceSettings<'a>,
    restart: Option<(RestartPolicy, Field<'a>)>,
    scale: Option<(u32, Field<'a>)>,
    build: Option<Field<'a>>,
    runtime: Option<Field<'a>>,
    /// Placement constraints derived from `platform`.
    platform: Vec<String>,
    label_files: Option<Field<'a>>,
    labels: Labels,
    routing: RoutingSpec,
    automation: AutomationSpec,
}

/// Reads a service. Returns `None` if it is in no active profile, or if it is invalid, which is reported.
pub(crate) fn read(
    reader: &mut Reader<'_>,
    name: &str,
    field: &Field<'_>,
    scope: &mut Scope<'_>,
) -> Option<ServiceSpec> {
    if !is_service_name(name) {
        reader.error(
            field,
            format!("expected a service name of at most 63 letters, digits, -, _ and dots, with a letter or digit first, found {name:?}"),
        );
        return None;
    }
    if !field.is_mapping() {
        reader.error(field, format!("expected a mapping, found {}", field.node.kind()));
        return None;
    }
    if !is_active(reader, field, scope) {
        return None;
    }
    let mut draft = Draft::default();
    for (key, inner) in reader.entries(field, keys::SERVICE) {
        let handled = program::read_key(reader, &mut draft, key, &inner)
            || limits::read_key(reader, &mut draft, key, &inner)
            || draft.network.read_key(key, &inner)
            || confinement::read_key(reader, &mut draft.container, key, (&inner, &mut *scope))
            || dns::read_key(reader, &mut draft.container, key, &inner)
            || draft.environment.read_key(key, &inner)
            || hooks::read_key(reader, &mut draft.container, key, (&inner, scope))
            || mounts::read_key(reader, &mut draft.container, key, (&inner, scope))
            || payloads::read_key(reader, &mut draft.container, key, (&inner, scope));
        if key == keys::EXTENSION {
            let hooks = extension::read(reader, &inner, &mut draft, scope);
            scope.backup_hooks.insert(name.to_owned(), hooks);
        } else if !handled {
            read_other_key(reader, &mut draft, key, &inner);
        }
    }
    finish(reader, draft, (name, field), scope)
}

fn is_active(reader: &mut Reader<'_>, field: &Field<'_>, scope: &Scope<'_>) -> bool {
    let Some(profiles) = field.node.get("profiles") else {
        return true;
    };
    let listed = Field::new(profiles, format!("{}.profiles", field.path));
    is_selected(&reader.texts(&listed), scope.profiles)
}

/// Returns whether a service with these profiles is active.
pub(crate) fn is_selected(own: &[String], active: &BTreeSet<String>) -> bool {
    own.is_empty() || active.contains("*") || own.iter().any(|name| active.contains(name))
}

fn read_other_key<'a>(reader: &mut Reader<'_>, draft: &mut Draft<'a>, key: &str, field: &Field<'a>) {
    match key {
        "blkio_config" => draft.container.block_io = block_io::read(reader, field),
        "build" => draft.build = Some(field.clone()),
        "deploy" => draft.deploy = deploy::read(reader, field),
        "healthcheck" => draft.container.health = health::read(reader, field),
        "label_file" => draft.label_files = Some(field.clone()),
        "labels" => draft.labels = reader.plain_pairs(field),
        "mac_address" => draft.container.mac_address = network::mac_address(reader, field),
        "platform" => draft.platform = platform::constraints(reader, field),
        "restart" => {
            draft.restart = deploy::restart(reader, field).map(|policy| (policy, field.clone()));
        }
        "runtime" => draft.runtime = Some(field.clone()),
        "scale" => {
            draft.scale = reader
                .parsed(field, "a number of replicas")
                .map(|scale| (scale, field.clone()));
        }
        // `profiles` and `extends` were handled earlier. `depends_on`, `links`, `pull_policy` and
        // `volumes_from` are resolved after all services are read. `expose` needs no action, because all
        // ports are reachable within a network.
        _ => {}
    }
}

fn finish(
    reader: &mut Reader<'_>,
    mut draft: Draft<'_>,
    (name, field): (&str, &Field<'_>),
    scope: &mut Scope<'_>,
) -> Option<ServiceSpec> {
    resolve_image(reader, &mut draft, (name, field), scope);
    let container = &mut draft.container;
    container.env = draft.environment.finish(reader, scope);
    // A secret replaces the variable's value, which a file for development may have set.
    for name in container.payloads.iter().filter_map(|used| used.variable()) {
        container.env.remove(name);
    }
    container.labels = environment::label_files(reader, draft.label_files.as_ref(), scope);
    container.labels.append(&mut draft.labels);
    let mut network = draft.network.resolve(reader, scope);
    container.network = network.mode;
    container.network_service = network.shared;
    let (limits, reservations) = limits::resolve(reader, &draft.amounts, &draft.deploy.amounts);
    container.limits = limits;
    container.memory_swap = limits::swap(reader, draft.amounts.swap.as_ref(), limits.memory);
    container
        .cdi
        .extend(std::mem::take(&mut draft.deploy.amounts.devices));
    if let Some(runtime) = &draft.runtime {
        devices::runtime(reader, runtime, container);
    }
    let mode = resolve_mode(reader, &draft.deploy, draft.scale.as_ref());
    if mode.is_global() {
        // Drop the per-node maximum: a global service has one task per node, which satisfies any maximum.
        draft.deploy.placement.max_replicas_per_node = 0;
    }
    if let Some(field) = network.static_address
        && mode.replicas().is_none_or(|count| count > 1)
    {
        reader.warn(
            &field,
            "ignored: a static address needs a single task, but the service can have several",
        );
        let attachments = network.networks.iter_mut();
        attachments.for_each(|attachment| attachment.addresses = Addresses::default());
    }
    let restart = resolve_restart(
        reader,
        (draft.deploy.restart, draft.restart),
        mode,
        &draft.automation,
    );
    draft.deploy.placement.constraints.extend(draft.platform);
    Some(ServiceSpec {
        name: format!("{}_{name}", scope.stack),
        labels: draft.deploy.labels,
        mode,
        task: TaskSpec {
            container: draft.container,
            networks: network.networks,
            reservations,
            placement: draft.deploy.placement,
            restart,
            generic_reservations: draft.deploy.amounts.generic,
            force_update: 0,
        },
        ports: network.ports,
        endpoint_mode: draft.deploy.endpoint_mode,
        update: draft.deploy.update,
        rollback: draft.deploy.rollback,
        // Filled in after all services are read.
        depends_on: Vec::new(),
        own: None,
        docker_spec: String::new(),
        routing: draft.routing,
        automation: draft.automation,
        lifecycle: Default::default(),
    })
}

/// Resolves `image` and `build`. Without `image`, the image is named `<stack>-<service>`, as by `docker
/// compose build`. With both keys, an image that can be found need not be built, as in Docker.
fn resolve_image(
    reader: &mut Reader<'_>,
    draft: &mut Draft<'_>,
    (name, field): (&str, &Field<'_>),
    scope: &mut Scope<'_>,
) {
    let image = &mut draft.container.image;
    if let Some(field) = &draft.build {
        let mut build = build::read(reader, field, scope);
        build.always = image.is_empty();
        if image.is_empty() {
            *image = format!("{}-{name}", scope.stack).to_ascii_lowercase();
        }
        build.image.clone_from(image);
        scope.builds.insert(name.to_owned(), build);
    } else if image.is_empty()
        && field.node.get("image").is_none_or(crate::tree::Node::is_null)
        && ["extends", "provider"]
            .iter()
            .all(|key| field.node.get(key).is_none())
    {
        // The conditions above skip an empty `image`, a failed `extends` and `provider`, which have already
        // been reported.
        reader.error(field, "the service has no image");
    }
}

fn resolve_mode(reader: &mut Reader<'_>, deploy: &Deploy<'_>, scale: Option<&(u32, Field<'_>)>) -> Mode {
    let replicas = match (&deploy.replicas, scale) {
        (Some((replicas, _)), Some((scale, field))) if replicas != scale => {
            reader.error(
                field,
                format!("deploy.replicas is {replicas}, but scale is {scale}"),
            );
            None
        }
        (Some(given), _) | (None, Some(given)) => Some(given),
        (None, None) => None,
    };
    let count = replicas.map_or(1, |(replicas, _)| *replicas);
    let mode = match deploy.mode {
        ModeKind::Replicated => Mode::Replicated { replicas: count },
        ModeKind::Global => Mode::Global,
        ModeKind::ReplicatedJob => Mode::ReplicatedJob {
            completions: count,
            concurrent: count.max(1),
        },
        ModeKind::GlobalJob => Mode::GlobalJob,
    };
    if let (true, Some((_, field))) = (mode.is_global(), replicas) {
        reader.error(
            field,
            "a global service runs one task on every node, so replicas cannot be set",
        );
    }
    mode
}

/// A restart policy and its location.
type GivenPolicy<'a> = Option<(RestartPolicy, Field<'a>)>;

/// Returns `deploy.restart_policy` if it is set, otherwise `restart`.
fn resolve_restart(
    reader: &mut Reader<'_>,
    (deploy, compose): (GivenPolicy<'_>, GivenPolicy<'_>),
    mode: Mode,
    automation: &AutomationSpec,
) -> RestartPolicy {
    if let (Some(_), Some((_, field))) = (&deploy, &compose) {
        reader.note(field, "deploy.restart_policy overrides it, as with Docker");
    }
    let given = deploy.or(compose);
    let mut policy = given.as_ref().map(|(policy, _)| *policy).unwrap_or_default();
    if automation.schedule.is_some() && given.is_none() {
        policy.condition = RestartCondition::None;
    } else if mode.is_job() && policy.condition == RestartCondition::Any {
        policy.condition = RestartCondition::OnFailure;
    }
    policy
}

/// Returns whether `text` contains a template such as `{{.Task.Slot}}`, which the managers expand for each
/// task.
pub(crate) fn has_template(text: &str) -> bool {
    text.split_once("{{").is_some_and(|(_, rest)| rest.contains("}}"))
}

/// Returns the services that set one of these paths.
pub(crate) fn with_any(services: &[(&str, Field<'_>)], paths: &[&str]) -> BTreeSet<String> {
    let configured = services.iter().filter(|(_, service)| {
        let mut found = paths
            .iter()
            .filter_map(|path| path.split('.').try_fold(service.node, |node, key| node.get(key)));
        found.any(|it| !it.is_null())
    });
    configured.map(|(name, _)| (*name).to_owned()).collect()
}

/// Indexes the file's services by name, including those in inactive profiles.
pub(crate) fn by_name<'a>(services: &[(&str, Field<'a>)]) -> BTreeMap<String, &'a crate::tree::Node> {
    let nodes = services
        .iter()
        .map(|(name, service)| ((*name).to_owned(), service.node));
    nodes.collect()
}

/// Returns a "did you mean" hint from the `declared` names. Only the first few diagnostics get one, because
/// each hint compares all names.
pub(crate) fn did_you_mean<'a>(
    reader: &Reader<'_>,
    name: &str,
    declared: impl IntoIterator<Item = &'a String>,
) -> String {
    if reader.report.has_many_problems() {
        return String::new();
    }
    nearest(name, declared.into_iter().map(String::as_str))
        .map(|name| format!("; did you mean {name}?"))
        .unwrap_or_default()
}
