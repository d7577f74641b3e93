//! `volumes_from`: a service mounts what another one does.
//!
//! Binds and named volumes are the same wherever they are mounted from. An anonymous volume belongs to one task, so that one
//! that is shared gets a name. What only an image declares is not known here.

use crate::{
    chain::{self, Next},
    links,
    reader::{Field, Reader},
    service::meant,
};
use shoal_core::model::{Mount, MountSource, StackSpec};
use std::collections::BTreeMap;

/// One item of `volumes_from`.
struct Source<'a> {
    service: &'a str,
    read_only: bool,
    field: Field<'a>,
}

/// The items of each service that has the key.
type Sources<'a> = BTreeMap<&'a str, Vec<Source<'a>>>;

/// Settles `volumes_from`, once all services are read.
pub(crate) fn settle<'a>(reader: &mut Reader<'_>, services: &[(&'a str, Field<'a>)], stack: &mut StackSpec) {
    let containers = links::containers(services);
    let mut sources = Sources::new();
    for (name, service) in services {
        if let (Some(listed), true) = (
            service.node.get("volumes_from"),
            stack.services.contains_key(*name),
        ) {
            let items = reader.list(&Field::new(listed, format!("{}.volumes_from", service.path)));
            let read = items
                .into_iter()
                .filter_map(|item| source(reader, item, services, &containers));
            sources.insert(*name, read.collect());
        }
    }
    for source in sources.values().flatten() {
        name_volumes(reader, source, stack);
    }
    let mut all = Vec::new();
    for name in sources.keys() {
        all.push((*name, mounts(reader, &sources, stack, &mut vec![name])));
    }
    for (name, mounts) in all {
        if let Some(spec) = stack.services.get_mut(name) {
            spec.task.container.mounts = mounts;
        }
    }
}

/// `SERVICE` or `container:NAME`, with `:ro` or `:rw` or neither.
fn source<'a>(
    reader: &mut Reader<'_>,
    field: Field<'a>,
    services: &[(&'a str, Field<'a>)],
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
    let Some((service, _)) = services.iter().find(|(other, _)| *other == from) else {
        let names: Vec<String> = services.iter().map(|(name, _)| (*name).to_owned()).collect();
        let hint = meant(from, &names);
        reader.error(&field, format!("there is no service {from:?} in the file{hint}"));
        return None;
    };
    Some(Source {
        service,
        read_only,
        field,
    })
}

/// Names the anonymous volumes of a service that another one mounts: `STACK_SERVICE_var_www` for `/var/www`.
fn name_volumes(reader: &mut Reader<'_>, source: &Source<'_>, stack: &mut StackSpec) {
    let Some(spec) = stack.services.get_mut(source.service) else {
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

/// The mounts of the last service of `chain`, with those that it takes from others.
fn mounts<'a>(
    reader: &mut Reader<'_>,
    sources: &Sources<'a>,
    stack: &StackSpec,
    chain: &mut Vec<&'a str>,
) -> Vec<Mount> {
    let Some(name) = chain.last().copied() else {
        return Vec::new();
    };
    let mut mounts = stack
        .services
        .get(name)
        .map(|spec| spec.task.container.mounts.clone())
        .unwrap_or_default();
    for source in sources.get(name).into_iter().flatten() {
        if let Next::Refused(message) = chain::next(chain, source.service) {
            if let Some(message) = message {
                reader.error(&source.field, message);
            }
            continue;
        }
        chain.push(source.service);
        let taken = self::mounts(reader, sources, stack, chain);
        chain.pop();
        take(&mut mounts, taken, source.read_only);
    }
    mounts
}

fn take(mounts: &mut Vec<Mount>, taken: Vec<Mount>, read_only: bool) {
    for mount in taken {
        match &mount.source {
            _ if mounts.iter().any(|own| own.target == mount.target) => {}
            MountSource::Tmpfs { .. } | MountSource::Volume { name: None, .. } => {}
            MountSource::Bind { .. } | MountSource::Volume { .. } | MountSource::Image { .. } => {
                mounts.push(Mount {
                    read_only: mount.read_only || read_only,
                    ..mount
                });
            }
        }
    }
}
