//! `volumes_from`: a service mounts what another one does.
//!
//! Binds and named volumes are the same wherever they are mounted from. An anonymous volume belongs to one task, so that one
//! that is shared gets a name. What only an image declares is not known here.

use crate::{
    chain, links,
    reader::{Field, Reader},
    service::{by_name, meant},
    tree::Node,
};
use shoal_core::model::{Mount, MountSource, StackSpec};
use std::collections::{BTreeMap, BTreeSet};

/// Mounts that the services of a stack take from each other in all: a short file could otherwise multiply them.
const MAX_TAKEN: usize = 65_536;

/// One item of `volumes_from`.
struct Source<'a> {
    service: String,
    read_only: bool,
    field: Field<'a>,
}

/// The items of each service that has the key.
type Sources<'a> = BTreeMap<&'a str, Vec<Source<'a>>>;

/// Settles `volumes_from`, once all services are read.
pub(crate) fn settle<'a>(reader: &mut Reader<'_>, services: &[(&'a str, Field<'a>)], stack: &mut StackSpec) {
    let containers = links::containers(services);
    let written = by_name(services);
    let mut sources = Sources::new();
    for (name, service) in services {
        if let (Some(listed), true) = (
            service.node.get("volumes_from"),
            stack.services.contains_key(*name),
        ) {
            let items = reader.list(&Field::new(listed, format!("{}.volumes_from", service.path)));
            let read = items
                .into_iter()
                .filter_map(|item| source(reader, item, &written, &containers));
            sources.insert(*name, read.collect());
        }
    }
    let mut named = BTreeSet::new();
    for source in sources
        .values()
        .flatten()
        .filter(|source| named.insert(&source.service))
    {
        name_volumes(reader, source, stack);
    }
    let mut resolver = Resolver {
        sources: &sources,
        stack,
        resolved: BTreeMap::new(),
        taken: 0,
    };
    for name in sources.keys() {
        resolver.resolve(reader, &mut vec![name]);
    }
    let all: Vec<_> = resolver
        .resolved
        .into_iter()
        .map(|(name, mounts)| (name.to_owned(), mounts))
        .collect();
    for (name, mounts) in all {
        if let Some(spec) = stack.services.get_mut(&name) {
            spec.task.container.mounts = mounts;
        }
    }
}

/// `SERVICE` or `container:NAME`, with `:ro` or `:rw` or neither.
fn source<'a>(
    reader: &mut Reader<'_>,
    field: Field<'a>,
    services: &BTreeMap<String, &Node>,
    containers: &BTreeMap<String, String>,
) -> Option<Source<'a>> {
    let text = reader.text(&field)?;
    let (from, read_only) = match text.rsplit_once(':') {
        Some((from, "ro")) => (from, true),
        Some((from, "rw")) => (from, false),
        _ => (text.as_str(), false),
    };
    let container = from
        .strip_prefix("container:")
        .and_then(|name| containers.get(name));
    let from = container.map_or(from, String::as_str);
    if !services.contains_key(from) {
        let hint = meant(reader, from, services.keys());
        reader.error(&field, format!("there is no service {from:?} in the file{hint}"));
        return None;
    }
    Some(Source {
        service: from.to_owned(),
        read_only,
        field,
    })
}

/// Names the anonymous volumes of a service that another one mounts: `STACK_SERVICE_var_www` for `/var/www`.
fn name_volumes(reader: &mut Reader<'_>, source: &Source<'_>, stack: &mut StackSpec) {
    let Some(spec) = stack.services.get_mut(&source.service) else {
        return;
    };
    for mount in &mut spec.task.container.mounts {
        // With options it is a tmpfs, which is not shared.
        if let MountSource::Volume {
            name: name @ None,
            driver,
            ..
        } = &mut mount.source
            && driver.options.is_empty()
        {
            let made = format!("{}{}", spec.name, path_as_name(&mount.target));
            let message = format!(
                "the anonymous volume at {} is shared as the volume {made}",
                mount.target
            );
            reader.note(&source.field, message);
            *name = Some(made);
        }
    }
}

/// Different paths give different names: a slash becomes `_`, and other signs become `.` and their code.
fn path_as_name(path: &str) -> String {
    let bytes = path.trim_end_matches('/').bytes();
    let parts = bytes.map(|byte| match byte {
        b'/' => "_".to_owned(),
        _ if byte == b'-' || byte.is_ascii_alphanumeric() => char::from(byte).to_string(),
        _ => format!(".{byte:02x}"),
    });
    parts.collect()
}

/// Follows `volumes_from`, once for each service.
struct Resolver<'a> {
    sources: &'a Sources<'a>,
    stack: &'a StackSpec,
    /// The mounts of each service that was visited, with those that it takes from others.
    resolved: BTreeMap<&'a str, Vec<Mount>>,
    taken: usize,
}

impl<'a> Resolver<'a> {
    /// Resolves the last service of `chain`.
    fn resolve(&mut self, reader: &mut Reader<'_>, chain: &mut Vec<&'a str>) {
        let Some(name) = chain
            .last()
            .copied()
            .filter(|name| !self.resolved.contains_key(name))
        else {
            return;
        };
        let own = self.stack.services.get(name);
        let mut mounts = own
            .map(|spec| spec.task.container.mounts.clone())
            .unwrap_or_default();
        let mut targets: BTreeSet<String> = mounts.iter().map(|mount| mount.target.clone()).collect();
        for source in self.sources.get(name).into_iter().flatten() {
            if let Some(message) = chain::refusal(chain, &source.service) {
                reader.error(&source.field, message);
                continue;
            }
            chain.push(&source.service);
            self.resolve(reader, chain);
            chain.pop();
            let offered = self
                .resolved
                .get(source.service.as_str())
                .map_or(&[][..], Vec::as_slice);
            self.taken += offered.len();
            if self.taken > MAX_TAKEN {
                let message =
                    format!("expected at most {MAX_TAKEN} mounts from other services in a stack, found more");
                reader.error(&source.field, message);
                break;
            }
            for mount in offered
                .iter()
                .filter(|mount| is_shared(mount) && targets.insert(mount.target.clone()))
            {
                mounts.push(Mount {
                    read_only: mount.read_only || source.read_only,
                    ..mount.clone()
                });
            }
        }
        self.resolved.insert(name, mounts);
    }
}

fn is_shared(mount: &Mount) -> bool {
    !matches!(
        mount.source,
        MountSource::Tmpfs { .. } | MountSource::Volume { name: None, .. }
    )
}
