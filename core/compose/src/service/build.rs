//! Reads `build` into settings for the caller, which runs the build. They are not part of the stack.
//!
//! Paths are made absolute, but not checked for existence.

use super::Scope;
use crate::{
    keys, paths,
    payloads::SecretSource,
    reader::{Field, Reader},
};
use shoal_core::model::PayloadKind;
use std::collections::BTreeMap;

/// Settings for building a service's image.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Build {
    /// The name to give the built image.
    pub image: String,
    /// Whether to always build, instead of using a local or pulled image of that name.
    pub always: bool,
    /// An absolute directory, or a repository URL as written.
    pub context: String,
    /// Path of the Dockerfile, if it is not the default.
    pub dockerfile: Option<String>,
    /// Inline contents of the Dockerfile.
    pub dockerfile_inline: Option<String>,
    /// Values for ARG.
    pub arguments: BTreeMap<String, String>,
    pub target: String,
    pub labels: BTreeMap<String, String>,
    /// Network for RUN steps: empty, `default`, `host` or `none`.
    pub network: String,
    pub no_cache: bool,
    /// Whether to always pull base images.
    pub pull: bool,
    pub secrets: Vec<BuildSecret>,
    /// Extra hosts, as (name, address).
    pub extra_hosts: Vec<(String, String)>,
    pub shm_bytes: Option<u64>,
    /// Additional names for the image.
    pub tags: Vec<String>,
    /// The images that replace these names in the Dockerfile.
    pub contexts: BTreeMap<String, BuildContext>,
}

/// An entry of `additional_contexts`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BuildContext {
    Image(String),
    /// The image of another service.
    Service(String),
}

/// A secret for `RUN --mount=type=secret`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BuildSecret {
    pub id: String,
    pub source: SecretSource,
}

/// Returns whether a build context is the URL of a repository or archive.
pub(crate) fn is_remote_context(context: &str) -> bool {
    context.contains("://") || context.starts_with("git@") || context.starts_with("github.com/")
}

pub(super) fn read(reader: &mut Reader<'_>, field: &Field<'_>, scope: &Scope<'_>) -> Build {
    let mut build = Build::default();
    let mut context = ".".to_owned();
    let mut dockerfile = None;
    let entries = if field.is_mapping() {
        reader.entries(field, keys::BUILD)
    } else {
        context = reader.text(field).unwrap_or_default();
        Vec::new()
    };
    for (key, inner) in entries {
        match key {
            "context" => context = reader.text(&inner).unwrap_or(context),
            "dockerfile" => dockerfile = reader.text(&inner).map(|path| (path, inner)),
            "dockerfile_inline" => build.dockerfile_inline = reader.text(&inner),
            "args" => {
                let pairs = reader.pairs(&inner).into_iter();
                // An argument without a value takes the caller's variable, or else the Dockerfile's default.
                build.arguments = pairs
                    .filter_map(|(name, value)| {
                        let value = value.or_else(|| scope.environment.get(&name).cloned())?;
                        Some((name, value))
                    })
                    .collect();
            }
            "target" => build.target = reader.text(&inner).unwrap_or_default(),
            "additional_contexts" => build.contexts = contexts(reader, &inner),
            "labels" => build.labels = reader.plain_pairs(&inner),
            "network" => build.network = network(reader, &inner),
            "no_cache" => build.no_cache = reader.boolean(&inner).unwrap_or_default(),
            "pull" => build.pull = reader.boolean(&inner).unwrap_or_default(),
            "secrets" => build.secrets = secrets(reader, &inner, scope),
            "extra_hosts" => build.extra_hosts = super::dns::extra_hosts(reader, &inner),
            "shm_size" => build.shm_bytes = reader.bytes(&inner).map(|size| size.0),
            _ => build.tags = reader.texts(&inner),
        }
    }
    let home = scope.environment.get("HOME").map_or("/", String::as_str);
    build.context = if is_remote_context(&context) {
        context
    } else {
        paths::absolute(&context, scope.project_dir, home)
    };
    if let (Some((_, field)), true) = (&dockerfile, build.dockerfile_inline.is_some()) {
        reader.error(
            field,
            "dockerfile and dockerfile_inline cannot both be set: remove one of them",
        );
    }
    build.dockerfile = dockerfile.map(|(path, _)| paths::absolute(&path, &build.context, home));
    build
}

fn contexts(reader: &mut Reader<'_>, field: &Field<'_>) -> BTreeMap<String, BuildContext> {
    let mut contexts = BTreeMap::new();
    for (name, source) in reader.plain_pairs(field) {
        if let Some(image) = source.strip_prefix("docker-image://") {
            contexts.insert(name, BuildContext::Image(image.to_owned()));
        } else if let Some(service) = source.strip_prefix("service:") {
            contexts.insert(name, BuildContext::Service(service.to_owned()));
        } else {
            reader.warn(
                field,
                format!(
                    "ignored: expected docker-image://IMAGE or service:NAME for {name:?}, found {source:?}"
                ),
            );
        }
    }
    contexts
}

/// Reads the network for RUN steps. Only services can join cluster networks.
fn network(reader: &mut Reader<'_>, field: &Field<'_>) -> String {
    let name = reader.text(field).unwrap_or_default();
    if matches!(name.as_str(), "default" | "host" | "none") {
        return name;
    }
    reader.warn(
        field,
        "ignored: build steps can only use the network default, host or none",
    );
    String::new()
}

fn secrets(reader: &mut Reader<'_>, field: &Field<'_>, scope: &Scope<'_>) -> Vec<BuildSecret> {
    let mut secrets = Vec::new();
    for item in reader.list(field) {
        let mut source = String::new();
        let mut target = String::new();
        if item.is_mapping() {
            for (key, inner) in reader.entries(&item, keys::PAYLOAD_USE) {
                match key {
                    "source" => source = reader.text(&inner).unwrap_or_default(),
                    "target" => target = reader.text(&inner).unwrap_or_default(),
                    // Ignore `uid`, `gid` and `mode`: the Dockerfile's `RUN --mount` sets them.
                    _ => {}
                }
            }
        } else {
            source = reader.text(&item).unwrap_or_default();
        }
        match scope
            .payloads
            .secret_source(&source, (scope.environment, scope.project_dir))
        {
            Some(secret_source) => secrets.push(BuildSecret {
                id: if target.is_empty() { source } else { target },
                source: secret_source,
            }),
            None => {
                let known = scope.payloads.names(PayloadKind::Secret);
                let known = known.filter(|name| **name != source);
                let hint = super::did_you_mean(reader, &source, known);
                let message = format!(
                    "ignored: no secret {source:?} is declared with a file or with a variable that is \
                     set{hint}"
                );
                reader.warn(&item, message);
            }
        }
    }
    secrets
}
