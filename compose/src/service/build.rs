//! `build`: how the image of a service is made, for whoever carries builds out.
//!
//! Paths are absolute here; whether they lead to something is seen by who builds. Nothing of it is in the stack.

use super::Scope;
use crate::{
    keys, paths,
    payloads::SecretSource,
    reader::{Field, Reader},
};
use shoal_core::model::PayloadKind;
use std::collections::BTreeMap;

/// How the image of a service is built.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Build {
    /// The service's image, whose name the build gets.
    pub image: String,
    /// Whether it is built each time: no registry is asked for an image of that name, and none that is there is used.
    pub always: bool,
    /// A directory, or the address of a repository as it was written.
    pub context: String,
    /// The Dockerfile's path, if it is not that of the context.
    pub dockerfile: Option<String>,
    /// The Dockerfile itself, in place of a file.
    pub dockerfile_inline: Option<String>,
    /// Values for ARG.
    pub arguments: BTreeMap<String, String>,
    pub target: String,
    pub labels: BTreeMap<String, String>,
    /// Of RUN steps: empty, `default`, `host` or `none`.
    pub network: String,
    pub no_cache: bool,
    /// Whether registries are asked for the images that it is built on.
    pub pull: bool,
    pub secrets: Vec<BuildSecret>,
    /// Names and addresses.
    pub extra_hosts: Vec<(String, String)>,
    pub shm_bytes: Option<u64>,
    /// Further names of the image.
    pub tags: Vec<String>,
}

/// What `RUN --mount=type=secret` shows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BuildSecret {
    pub id: String,
    pub source: SecretSource,
}

/// Is this context the address of a repository or archive?
pub(crate) fn is_address(context: &str) -> bool {
    context.contains("://") || context.starts_with("git@") || context.starts_with("github.com/")
}

pub(super) fn read(reader: &mut Reader<'_>, field: &Field<'_>, scope: &Scope<'_>) -> Build {
    let mut build = Build::default();
    let (mut context, mut dockerfile) = (".".to_owned(), None);
    let entries = match field.is_mapping() {
        true => reader.entries(field, keys::BUILD),
        false => {
            context = reader.text(field).unwrap_or_default();
            Vec::new()
        }
    };
    for (key, inner) in entries {
        match key {
            "context" => context = reader.text(&inner).unwrap_or(context),
            "dockerfile" => dockerfile = reader.text(&inner).map(|path| (path, inner)),
            "dockerfile_inline" => build.dockerfile_inline = reader.text(&inner),
            "args" => {
                let pairs = reader.pairs(&inner).into_iter();
                // Without a value it is the caller's, and without that the file's default.
                build.arguments = pairs
                    .filter_map(|(name, value)| {
                        let value = value.or_else(|| scope.environment.get(&name).cloned())?;
                        Some((name, value))
                    })
                    .collect();
            }
            "target" => build.target = reader.text(&inner).unwrap_or_default(),
            "labels" => build.labels = reader.plain_pairs(&inner),
            "network" => build.network = network(reader, &inner),
            "no_cache" => build.no_cache = reader.boolean(&inner).unwrap_or_default(),
            "pull" => build.pull = reader.boolean(&inner).unwrap_or_default(),
            "secrets" => build.secrets = secrets(reader, &inner, scope),
            "extra_hosts" => build.extra_hosts = super::names::extra_hosts(reader, &inner),
            "shm_size" => build.shm_bytes = reader.bytes(&inner).map(|size| size.0),
            _ => build.tags = reader.texts(&inner),
        }
    }
    let home = scope.environment.get("HOME").map_or("/", String::as_str);
    build.context = match is_address(&context) {
        true => context,
        false => paths::absolute(&context, scope.project_dir, home),
    };
    if let (Some((_, field)), true) = (&dockerfile, build.dockerfile_inline.is_some()) {
        reader.error(field, "dockerfile_inline stands beside it: remove one of them");
    }
    build.dockerfile = dockerfile.map(|(path, _)| paths::absolute(&path, &build.context, home));
    build
}

/// Of RUN steps. Networks of the cluster have services in them only.
fn network(reader: &mut Reader<'_>, field: &Field<'_>) -> String {
    let name = reader.text(field).unwrap_or_default();
    if matches!(name.as_str(), "default" | "host" | "none") {
        return name;
    }
    reader.warn(
        field,
        "not carried out: steps of a build have the network default, host or none",
    );
    String::new()
}

fn secrets(reader: &mut Reader<'_>, field: &Field<'_>, scope: &Scope<'_>) -> Vec<BuildSecret> {
    let mut secrets = Vec::new();
    for item in reader.list(field) {
        let (mut source, mut target) = (String::new(), String::new());
        if item.is_mapping() {
            for (key, inner) in reader.entries(&item, keys::PAYLOAD_USE) {
                match key {
                    "source" => source = reader.text(&inner).unwrap_or_default(),
                    "target" => target = reader.text(&inner).unwrap_or_default(),
                    // The mount in the Dockerfile says who may read it.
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
            Some(found) => secrets.push(BuildSecret {
                id: if target.is_empty() { source } else { target },
                source: found,
            }),
            None => {
                let known = scope.payloads.names(PayloadKind::Secret);
                let known = known.filter(|name| **name != source);
                let meant = super::meant(reader, &source, known);
                let message = format!(
                    "not carried out: the file has no secret {source:?} with a file or a variable that is set{meant}"
                );
                reader.warn(&item, message);
            }
        }
    }
    secrets
}
