//! One service of the file to one `ServiceSpec`.
//!
//! The keys are read into a `Draft`, a domain a file below `service/`; what depends on more than one key
//! (limits given twice, networks and ports) is settled in `finish`.

mod block_io;
mod build;
mod confinement;
pub(crate) mod dependencies;
mod deploy;
mod devices;
mod environment;
mod health;
mod hooks;
mod limits;
mod mounts;
mod names;
mod network;
mod payloads;
mod platform;
mod ports;
mod program;
pub(crate) mod pull_policy;
mod tmpfs;

use crate::{
    keys,
    load::{Files, is_service_name},
    networks::Declared,
    payloads::Payloads,
    reader::{Field, Reader},
    volumes::Volume,
};
pub(crate) use build::is_address;
pub use build::{Build, BuildSecret};
use deploy::{Deploy, DeployMode};
use environment::Environment;
use limits::Amounts;
use network::Network;
use shoal_core::{
    model::{Addresses, ContainerSpec, Labels, Mode, RestartCondition, RestartPolicy, ServiceSpec, TaskSpec},
    written::nearest,
};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
pub use tmpfs::parse_tmpfs;

/// What a service is read with.
pub(crate) struct Scope<'a> {
    pub(crate) environment: &'a BTreeMap<String, String>,
    pub(crate) project_dir: &'a str,
    pub(crate) stack: &'a str,
    pub(crate) networks: &'a BTreeMap<String, Declared>,
    pub(crate) volumes: &'a BTreeMap<String, Volume>,
    pub(crate) payloads: &'a Payloads<'a>,
    /// The file's services by their `container_name`.
    pub(crate) containers: &'a BTreeMap<String, String>,
    pub(crate) profiles: &'a BTreeSet<String>,
    pub(crate) files: &'a mut dyn Files,
    /// What comes of `build`, by service.
    pub(crate) builds: &'a mut BTreeMap<String, Build>,
    /// Collects the sources of binds that were written as relative paths.
    pub(crate) project_binds: &'a RefCell<BTreeSet<String>>,
}

/// What the keys of a service said.
#[derive(Default)]
struct Draft<'a> {
    container: ContainerSpec,
    deploy: Deploy<'a>,
    environment: Environment<'a>,
    network: Network<'a>,
    amounts: Amounts<'a>,
    restart: Option<(RestartPolicy, Field<'a>)>,
    scale: Option<(u32, Field<'a>)>,
    build: Option<Field<'a>>,
    runtime: Option<Field<'a>>,
    /// Placement constraints that stand for `platform`.
    platform: Vec<String>,
    label_files: Option<Field<'a>>,
    labels: Labels,
}

/// The service's spec; `None` if no active profile names it or it cannot be read (then there is a message).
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
    if !active(reader, field, scope) {
        return None;
    }
    let mut draft = Draft::default();
    for (key, inner) in reader.entries(field, keys::SERVICE) {
        let taken = program::take(reader, &mut draft, key, &inner)
            || limits::take(reader, &mut draft, key, &inner)
            || draft.network.take(key, &inner)
            || confinement::take(reader, &mut draft.container, key, (&inner, &mut *scope))
            || names::take(reader, &mut draft.container, key, &inner)
            || draft.environment.take(key, &inner)
            || hooks::take(reader, &mut draft.container, key, (&inner, scope))
            || mounts::take(reader, &mut draft.container, key, (&inner, scope))
            || payloads::take(reader, &mut draft.container, key, (&inner, scope));
        if !taken {
            take_rest(reader, &mut draft, key, &inner);
        }
    }
    finish(reader, draft, (name, field), scope)
}

fn active(reader: &mut Reader<'_>, field: &Field<'_>, scope: &Scope<'_>) -> bool {
    let Some(profiles) = field.node.get("profiles") else {
        return true;
    };
    let listed = Field::new(profiles, format!("{}.profiles", field.path));
    let profiles = reader.texts(&listed);
    profiles.is_empty()
        || scope.profiles.contains("*")
        || profiles.iter().any(|name| scope.profiles.contains(name))
}

fn take_rest<'a>(reader: &mut Reader<'_>, draft: &mut Draft<'a>, key: &str, field: &Field<'a>) {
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
        // `profiles` was read before anything else, `extends` before the files were merged; `depends_on`, `links`,
        // `pull_policy` and `volumes_from` are settled once all services are known. In a network every port is reached by
        // its members, so that `expose` asks for what there is.
        _ => {}
    }
}

fn finish(
    reader: &mut Reader<'_>,
    mut draft: Draft<'_>,
    (name, field): (&str, &Field<'_>),
    scope: &mut Scope<'_>,
) -> Option<ServiceSpec> {
    image(reader, &mut draft, (name, field), scope);
    let container = &mut draft.container;
    container.env = draft.environment.finish(reader, scope);
    container.labels = environment::label_files(reader, draft.label_files.as_ref(), scope);
    container.labels.append(&mut draft.labels);
    let mut network = draft.network.settle(reader, scope);
    container.network = network.mode;
    container.network_service = network.shared;
    let (limits, reservations) = limits::settle(reader, &draft.amounts, &draft.deploy.amounts);
    container.limits = limits;
    container.memory_swap = limits::swap(reader, draft.amounts.swap.as_ref(), limits.memory);
    container
        .cdi
        .extend(std::mem::take(&mut draft.deploy.amounts.devices));
    if let Some(runtime) = &draft.runtime {
        devices::runtime(reader, runtime, container);
    }
    let mode = mode(reader, &draft.deploy, draft.scale.as_ref());
    if mode.is_global() {
        // One task on each node satisfies every maximum.
        draft.deploy.placement.max_replicas_per_node = 0;
    }
    if let Some(field) = network
        .chosen
        .filter(|_| mode.replicas().is_none_or(|count| count > 1))
    {
        reader.warn(
            &field,
            "not carried out: an address can have one task, and the service has several",
        );
        let places = network.networks.iter_mut();
        places.for_each(|place| place.addresses = Addresses::default());
    }
    let restart = restart(reader, (draft.deploy.restart, draft.restart), mode);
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
        // Settled once all services are read.
        depends_on: Vec::new(),
        own: None,
    })
}

/// An image without a name has that which `docker compose build` gives it. Where both `image` and `build` are given, Docker
/// looks for the image first, and builds only one that nobody has.
fn image(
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
        // An `image:` that is there and empty was already reported, and so were these.
        reader.error(field, "the service names no image");
    }
}

fn mode(reader: &mut Reader<'_>, deploy: &Deploy<'_>, scale: Option<&(u32, Field<'_>)>) -> Mode {
    let replicas = match (&deploy.replicas, scale) {
        (Some((replicas, _)), Some((scale, field))) if replicas != scale => {
            reader.error(
                field,
                format!("deploy.replicas says {replicas}, scale says {scale}"),
            );
            None
        }
        (Some(given), _) | (None, Some(given)) => Some(given),
        (None, None) => None,
    };
    let count = replicas.map_or(1, |(replicas, _)| *replicas);
    let mode = match deploy.mode {
        DeployMode::Replicated => Mode::Replicated { replicas: count },
        DeployMode::Global => Mode::Global,
        DeployMode::ReplicatedJob => Mode::ReplicatedJob {
            completions: count,
            concurrent: count.max(1),
        },
        DeployMode::GlobalJob => Mode::GlobalJob,
    };
    if let (true, Some((_, field))) = (mode.is_global(), replicas) {
        reader.error(
            field,
            "a global service has one task on every node; it takes no number of replicas",
        );
    }
    mode
}

/// A restart policy, and where it stands.
type GivenPolicy<'a> = Option<(RestartPolicy, Field<'a>)>;

/// The policy of `deploy`, else that of `restart`.
fn restart(
    reader: &mut Reader<'_>,
    (deploy, compose): (GivenPolicy<'_>, GivenPolicy<'_>),
    mode: Mode,
) -> RestartPolicy {
    if let (Some(_), Some((_, field))) = (&deploy, &compose) {
        reader.note(field, "deploy.restart_policy overrides it, as with Docker");
    }
    let given = deploy.or(compose);
    let mut policy = given.as_ref().map(|(policy, _)| *policy).unwrap_or_default();
    if mode.is_job() && policy.condition == RestartCondition::Any {
        policy.condition = RestartCondition::OnFailure;
    }
    policy
}

/// Is there something in the text that the managers fill in for each task?
pub(crate) fn has_placeholder(text: &str) -> bool {
    text.split_once("{{").is_some_and(|(_, rest)| rest.contains("}}"))
}

/// Indexes the services of the file, including those that no active profile names.
pub(crate) fn by_name<'a>(services: &[(&str, Field<'a>)]) -> BTreeMap<String, &'a crate::tree::Node> {
    let nodes = services
        .iter()
        .map(|(name, service)| ((*name).to_owned(), service.node));
    nodes.collect()
}

/// "Did you mean" for the names a file declares itself. Each hint compares all of them, so only the first messages get one.
pub(crate) fn meant<'a>(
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
