//! Reads a service's `volumes`, in short and long syntax, and `tmpfs`.
//!
//! Relative paths are resolved against the project directory, and `~` against the caller's home. A named
//! volume must be declared.

use super::{Scope, did_you_mean};
use crate::{
    keys,
    paths::{self, is_path},
    reader::{Field, Reader},
    volumes::Volume,
};
use shoal_core::model::syntax::{VolumeFields, VolumeOptions, parse_tmpfs};
use shoal_core::model::{
    BindRecursive, Bytes, ContainerSpec, Labels, Mount, MountSource, Propagation, VolumeDriver,
};
use std::collections::BTreeMap;

/// Reads `key` if this module handles it, and returns whether it does.
pub(super) fn read_key(
    reader: &mut Reader<'_>,
    container: &mut ContainerSpec,
    key: &str,
    (field, scope): (&Field<'_>, &Scope<'_>),
) -> bool {
    let items = match key {
        "volumes" => reader.list(field),
        "tmpfs" => reader.one_or_list(field),
        _ => return false,
    };
    let indexed = container.mounts.iter().enumerate();
    let mut by_target: BTreeMap<String, usize> = indexed
        .map(|(index, mount)| (paths::absolute(&mount.target, "", ""), index))
        .collect();
    for item in items {
        let mount = match key {
            "tmpfs" => short_tmpfs(reader, &item),
            _ if item.is_mapping() => read_long(reader, &item, scope),
            _ => read_short(reader, &item, scope),
        };
        let Some(mut mount) = mount else { continue };
        if !mount.target.starts_with('/') {
            reader.error(
                &item,
                format!(
                    "expected an absolute path in the container, found {:?}",
                    mount.target
                ),
            );
            continue;
        }
        if let MountSource::Bind { path, .. } = &mount.source
            && paths::is_project_bind(item.node)
        {
            scope.project_binds.borrow_mut().insert(path.clone());
            if !mount.read_only && names_access(reader, &item) {
                scope.writable_binds.borrow_mut().insert(path.clone());
            }
        }
        let target = paths::absolute(&mount.target, "", "");
        // Rewrite the target only if it contains `..`. Normalizing other spellings, such as a trailing slash,
        // would change the spec of a deployed stack and replace its tasks.
        if mount.target.split('/').any(|part| part == "..") {
            mount.target.clone_from(&target);
        }
        let index = *by_target.entry(target).or_insert(container.mounts.len());
        if let Some(other) = container.mounts.get_mut(index) {
            if (&other.source, other.read_only) == (&mount.source, mount.read_only) {
                continue;
            }
            let message = format!(
                "{} is mounted twice; the last one wins, as with Compose",
                mount.target
            );
            reader.warn(&item, message);
            *other = mount;
        } else {
            if let MountSource::Bind { path, .. } = &mount.source {
                note_docker_paths(reader, &item, path);
            }
            container.mounts.push(mount);
        }
    }
    true
}

/// Returns whether a mount has the key `read_only` or the option `rw`.
fn names_access(reader: &mut Reader<'_>, item: &Field<'_>) -> bool {
    if item.is_mapping() {
        return item.node.get("read_only").is_some_and(|value| !value.is_null());
    }
    let text = reader.text(item).unwrap_or_default();
    text.split([':', ',']).skip(2).any(|option| option == "rw")
}

/// Adds a note for binds of Docker's socket or data directory, where tools expect to find containers.
fn note_docker_paths(reader: &mut Reader<'_>, field: &Field<'_>, path: &str) {
    if matches!(path, "/var/run/docker.sock" | "/run/docker.sock") {
        reader.note(
            field,
            "on nodes without Docker, Shoal serves this socket: it shows the node's containers and, on \
             a manager, the cluster's services",
        );
    } else if path == "/var/lib/docker" || path.starts_with("/var/lib/docker/") {
        reader.note(
            field,
            "containers are not run by Docker: neither they nor their logs are in this directory",
        );
    }
}

/// Reads the short syntax, `[source:]target[:option,…]`.
fn read_short(reader: &mut Reader<'_>, field: &Field<'_>, scope: &Scope<'_>) -> Option<Mount> {
    let text = reader.text(field)?;
    let Some(fields) = VolumeFields::split(&text) else {
        reader.error(
            field,
            format!("expected [source:]target[:options], found {text:?}"),
        );
        return None;
    };
    let options = VolumeOptions::parse(fields.options);
    for option in options.unknown {
        reader.note(
            field,
            format!("unknown option {option:?} is ignored, as with Docker"),
        );
    }
    let no_copy = options.no_copy;
    let source = match fields.source {
        None => MountSource::volume(None, no_copy),
        Some(path) if is_path(path) => MountSource::Bind {
            path: absolute(path, scope),
            create: true,
            propagation: options.propagation.last().copied().unwrap_or_default(),
            recursive: BindRecursive::Enabled,
        },
        Some(name) => find_volume(reader, field, name, scope)?.to_mount_source(no_copy, None, &Labels::new()),
    };
    Some(Mount {
        source,
        target: fields.target.to_owned(),
        read_only: options.read_only,
    })
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum MountType {
    Bind,
    Volume,
    Tmpfs,
    Image,
    Unsupported,
}

#[derive(Default)]
struct LongSyntax {
    source: Option<String>,
    target: Option<String>,
    read_only: bool,
    create: Option<bool>,
    propagation: Propagation,
    recursive: BindRecursive,
    no_copy: bool,
    subpath: Option<String>,
    labels: Labels,
    size: Option<Bytes>,
    mode: Option<u32>,
}

fn read_long(reader: &mut Reader<'_>, field: &Field<'_>, scope: &Scope<'_>) -> Option<Mount> {
    let types = [
        ("bind", MountType::Bind),
        ("volume", MountType::Volume),
        ("tmpfs", MountType::Tmpfs),
        ("image", MountType::Image),
        ("cluster", MountType::Unsupported),
        ("npipe", MountType::Unsupported),
    ];
    let mut kind = None;
    let mut parsed = LongSyntax::default();
    for (key, inner) in reader.entries(field, keys::MOUNT) {
        match key {
            "type" => kind = reader.keyword(&inner, &types),
            "source" => parsed.source = reader.text(&inner),
            "target" => parsed.target = reader.text(&inner),
            "read_only" => parsed.read_only = reader.boolean(&inner).unwrap_or_default(),
            "consistency" => {}
            "bind" => bind_options(reader, &inner, &mut parsed),
            "image" => {
                for (_, value) in reader.entries(&inner, keys::MOUNT_IMAGE) {
                    let path = reader.text(&value).unwrap_or_default();
                    parsed.subpath =
                        Some(path.trim_start_matches('/').to_owned()).filter(|path| !path.is_empty());
                }
            }
            "volume" => {
                for (key, value) in reader.entries(&inner, keys::MOUNT_VOLUME) {
                    match key {
                        "labels" => parsed.labels = reader.plain_pairs(&value),
                        "nocopy" => parsed.no_copy = reader.boolean(&value).unwrap_or_default(),
                        _ => parsed.subpath = reader.text(&value).filter(|path| !path.is_empty()),
                    }
                }
            }
            _ => {
                for (key, value) in reader.entries(&inner, keys::MOUNT_TMPFS) {
                    match key {
                        "size" => parsed.size = reader.bytes(&value),
                        _ => parsed.mode = mode(reader, &value),
                    }
                }
            }
        }
    }
    let Some(kind) = kind else {
        if field.node.get("type").is_none() {
            reader.error(field, "the mount has no type (bind, volume, tmpfs or image)");
        }
        return None;
    };
    let Some(target) = parsed.target.take() else {
        reader.error(field, "the mount has no target");
        return None;
    };
    let source = mount_source(reader, field, kind, (parsed.source.take(), &parsed), scope)?;
    Some(Mount {
        source,
        target,
        // Image mounts are always read-only.
        read_only: parsed.read_only || kind == MountType::Image,
    })
}

fn mount_source(
    reader: &mut Reader<'_>,
    field: &Field<'_>,
    kind: MountType,
    (source, parsed): (Option<String>, &LongSyntax),
    scope: &Scope<'_>,
) -> Option<MountSource> {
    match (kind, source) {
        (MountType::Bind, Some(path)) => Some(MountSource::Bind {
            path: absolute(&path, scope),
            create: parsed.create.unwrap_or(true),
            propagation: parsed.propagation,
            recursive: parsed.recursive,
        }),
        (MountType::Bind, None) => {
            reader.error(field, "the bind mount has no source");
            None
        }
        (MountType::Volume, name) => {
            let subpath = parsed.subpath.clone();
            match name.filter(|name| !name.is_empty()) {
                Some(name) => {
                    let volume = find_volume(reader, field, &name, scope)?;
                    Some(volume.to_mount_source(parsed.no_copy, subpath, &parsed.labels))
                }
                None => Some(MountSource::Volume {
                    name: None,
                    no_copy: parsed.no_copy,
                    subpath,
                    driver: VolumeDriver::default(),
                    labels: parsed.labels.clone(),
                }),
            }
        }
        (MountType::Tmpfs, _) => Some(MountSource::Tmpfs {
            size: parsed.size,
            mode: parsed.mode,
        }),
        (MountType::Image, Some(image)) => Some(MountSource::Image {
            image,
            digest: None,
            subpath: parsed.subpath.clone(),
        }),
        (MountType::Image, None) => {
            reader.error(field, "the image mount has no source");
            None
        }
        (MountType::Unsupported, _) => {
            reader.error(
                field,
                "not supported: mounts are of type bind, volume, tmpfs or image",
            );
            None
        }
    }
}

fn bind_options(reader: &mut Reader<'_>, field: &Field<'_>, parsed: &mut LongSyntax) {
    for (key, value) in reader.entries(field, keys::MOUNT_BIND) {
        match key {
            "create_host_path" => parsed.create = reader.boolean(&value),
            "propagation" => {
                parsed.propagation = reader.keyword(&value, &Propagation::NAMES).unwrap_or_default();
            }
            _ => parsed.recursive = reader.keyword(&value, &BindRecursive::NAMES).unwrap_or_default(),
        }
    }
}

/// Reads `target[:size=64m,mode=1777]`, with mount(8) options.
fn short_tmpfs(reader: &mut Reader<'_>, field: &Field<'_>) -> Option<Mount> {
    let mount = parse_tmpfs(&reader.text(field)?);
    mount.map_err(|error| reader.error(field, error.to_string())).ok()
}

/// Reads a file mode. `0o1777` and `01777` are octal. A number without a prefix is ambiguous: users mean
/// `1777` as octal, but `docker compose config` writes that mode as decimal `1023`. It is read as octal,
/// unless only the decimal reading gives the owner `rwx`.
fn mode(reader: &mut Reader<'_>, field: &Field<'_>) -> Option<u32> {
    let text = reader.text(field)?;
    let digits = text.trim_start_matches("0o");
    let octal = u32::from_str_radix(digits, 8).ok();
    let decimal = if text.starts_with('0') {
        None
    } else {
        text.parse::<u32>().ok()
    };
    let owner_has_rwx = |mode: &u32| *mode <= 0o7777 && mode & 0o700 == 0o700;
    let mut readings = octal.into_iter().chain(decimal);
    match readings.find(owner_has_rwx).or(octal) {
        Some(mode) if mode <= 0o7777 => Some(mode),
        _ => {
            reader.error(
                field,
                format!("expected an octal file mode such as 1777, found {text:?}"),
            );
            None
        }
    }
}

fn find_volume<'s>(
    reader: &mut Reader<'_>,
    field: &Field<'_>,
    name: &str,
    scope: &Scope<'s>,
) -> Option<&'s Volume> {
    let volume = scope.volumes.get(name);
    if volume.is_none() {
        let hint = did_you_mean(reader, name, scope.volumes.keys());
        reader.error(
            field,
            format!("the volume {name:?} is not declared under `volumes:`{hint}"),
        );
    }
    volume
}

impl Volume {
    /// Returns a mount source for this volume, with the mount's `labels` added.
    fn to_mount_source(&self, no_copy: bool, subpath: Option<String>, labels: &Labels) -> MountSource {
        let mut all = self.labels.clone();
        all.extend(labels.clone());
        MountSource::Volume {
            name: Some(self.name.clone()),
            no_copy,
            subpath,
            driver: self.driver.clone(),
            labels: all,
        }
    }
}

/// Resolves `path` against the project directory or the caller's home.
pub(super) fn absolute(path: &str, scope: &Scope<'_>) -> String {
    let home = scope.environment.get("HOME").map_or("/", String::as_str);
    paths::absolute(path, scope.project_dir, home)
}
