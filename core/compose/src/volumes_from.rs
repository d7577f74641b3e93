//! Resolves `volumes_from`, which gives a service the mounts of another one.
//!
//! Binds and named volumes are simply copied. An anonymous volume belongs to one task, so it is given a name
//! in order to be shared. Volumes declared only by an image are not known here.

use crate::{
    chain, links,
    reader::{Field, Reader},
    service::{by_name, did_you_mean},
    tree::Node,
};
use shoal_core::model::{Mount, MountSource, StackSpec};
use std::collections::{BTreeMap, BTreeSet};

/// Limit on inherited mounts per stack, which a short file could otherwise multiply.
const MAX_INHERITED_MOUNTS: usize = 65_536;

/// One item of `volumes_from`.
struct Source<'a> {
    service: String,
    read_only: bool,
    field: Field<'a>,
}

/// The `volumes_from` items by service.
type Sources<'a> = BTreeMap<&'a str, Vec<Source<'a>>>;

/// Resolves `volumes_from` after all services have been read.
pub(crate) fn resolve_all<'a>(
    reader: &mut Reader<'_>,
    services: &[(&'a str, Field<'a>)],
    stack: &mut StackSpec,
) {
    let containers = links::container_names(services);
    let declared = by_name(services);
    let mut sources = Sources::new();
    for (name, service) in services {
        if let (Some(listed), true) = (
            service.node.get("volumes_from"),
            stack.services.contains_key(*name),
        ) {
            let items = reader.list(&Field::new(listed, format!("{}.volumes_from", service.path)));
            let read = items
                .into_iter()
                .filter_map(|item| parse_source(reader, item, &declared, &containers));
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
        inherited: 0,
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

/// Parses `SERVICE` or `container:NAME`, with an optional `:ro` or `:rw`.
fn parse_source<'a>(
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
        let hint = did_you_mean(reader, from, services.keys());
        reader.error(&field, format!("there is no service {from:?} in the file{hint}"));
        return None;
    }
    Some(Source {
        service: from.to_owned(),
        read_only,
        field,
    })
}

/// Names the anonymous volumes of a service whose mounts are shared: `/var/www` becomes
/// `STACK_SERVICE_var_www`.
fn name_volumes(reader: &mut Reader<'_>, source: &Source<'_>, stack: &mut StackSpec) {
    let Some(spec) = stack.services.get_mut(&source.service) else {
        return;
    };
    for mount in &mut spec.task.container.mounts {
        // Skip an anonymous volume with driver options: it is a tmpfs, which is not shared.
        if let MountSource::Volume {
            name: name @ None,
            driver,
            ..
        } = &mut mount.source
            && driver.options.is_empty()
        {
            let generated = format!("{}{}", spec.name, path_as_name(&mount.target));
            let message = format!(
                "the anonymous volume at {} is shared as the volume {generated}",
                mount.target
            );
            reader.note(&source.field, message);
            *name = Some(generated);
        }
    }
}

/// Encodes a path as a unique name: a slash becomes `_`, and other special bytes become `.` and their hex
/// code.
fn path_as_name(path: &str) -> String {
    let bytes = path.trim_end_matches('/').bytes();
    let parts = bytes.map(|byte| match byte {
        b'/' => "_".to_owned(),
        _ if byte == b'-' || byte.is_ascii_alphanumeric() => char::from(byte).to_string(),
        _ => format!(".{byte:02x}"),
    });
    parts.collect()
}

/// Follows `volumes_from`, visiting each service once.
struct Resolver<'a> {
    sources: &'a Sources<'a>,
    stack: &'a StackSpec,
    /// The mounts of each visited service, including inherited ones.
    resolved: BTreeMap<&'a str, Vec<Mount>>,
    inherited: usize,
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
            if let Some(message) = chain::step_error(chain, &source.service) {
                reader.error(&source.field, message);
                continue;
            }
            chain.push(&source.service);
            self.resolve(reader, chain);
            chain.pop();
            let source_mounts = self
                .resolved
                .get(source.service.as_str())
                .map_or(&[][..], Vec::as_slice);
            self.inherited += source_mounts.len();
            if self.inherited > MAX_INHERITED_MOUNTS {
                let message = format!(
                    "expected at most {MAX_INHERITED_MOUNTS} mounts from other services in a stack, found more"
                );
                reader.error(&source.field, message);
                break;
            }
            for mount in source_mounts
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
