//! A service's `volumes` (short and long) and `tmpfs`.
//!
//! Relative paths start in the project directory, `~` in the caller's home. A named volume must be declared.

use super::{Scope, meant, parse_tmpfs};
use crate::{
    keys,
    paths::{self, is_path},
    reader::{Field, Reader},
    volumes::Volume,
};
use shoal_core::model::{
    BindRecursive, Bytes, ContainerSpec, Labels, Mount, MountSource, Propagation, VolumeDriver,
};
use std::collections::BTreeMap;

/// Takes the keys of this file; says whether `key` was one of them.
pub(super) fn take(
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
    let places = container.mounts.iter().enumerate();
    let mut by_target: BTreeMap<String, usize> = places
        .map(|(place, mount)| (paths::absolute(&mount.target, "", ""), place))
        .collect();
    for item in items {
        let mount = match key {
            "tmpfs" => short_tmpfs(reader, &item),
            _ if item.is_mapping() => long(reader, &item, scope),
            _ => short(reader, &item, scope),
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
            && paths::is_relative_bind(item.node)
        {
            scope.project_binds.borrow_mut().insert(path.clone());
        }
        let target = paths::absolute(&mount.target, "", "");
        // Other spellings stay as written: a changed target would replace the tasks of a deployed stack.
        if mount.target.split('/').any(|part| part == "..") {
            mount.target.clone_from(&target);
        }
        let place = *by_target.entry(target).or_insert(container.mounts.len());
        if let Some(other) = container.mounts.get_mut(place) {
            if (&other.source, other.read_only) == (&mount.source, mount.read_only) {
                continue;
            }
            let message = format!(
                "{} is mounted twice; the last one counts, as with Compose",
                mount.target
            );
            reader.warn(&item, message);
            *other = mount;
        } else {
            if let MountSource::Bind { path, .. } = &mount.source {
                mind_docker(reader, &item, path);
            }
            container.mounts.push(mount);
        }
    }
    true
}

/// Programs look for containers behind Docker's socket and in its folder.
fn mind_docker(reader: &mut Reader<'_>, field: &Field<'_>, path: &str) {
    if matches!(path, "/var/run/docker.sock" | "/run/docker.sock") {
        reader.note(
            field,
            "where no Docker runs, Shoal answers on this socket: with the containers of the program's own node, and with the \
             cluster's services on a manager",
        );
    } else if path == "/var/lib/docker" || path.starts_with("/var/lib/docker/") {
        reader.note(
            field,
            "containers are not run by Docker: neither they nor their logs are in this folder",
        );
    }
}

/// The words of a bind's propagation; a recursive one says the same, since what is mounted below comes along.
const PROPAGATION: &[(&str, Propagation)] = &[
    ("rprivate", Propagation::Private),
    ("private", Propagation::Private),
    ("rslave", Propagation::Slave),
    ("slave", Propagation::Slave),
    ("rshared", Propagation::Shared),
    ("shared", Propagation::Shared),
];

/// `[source:]target[:option,…]`.
fn short(reader: &mut Reader<'_>, field: &Field<'_>, scope: &Scope<'_>) -> Option<Mount> {
    let text = reader.text(field)?;
    let parts: Vec<&str> = text.split(':').collect();
    let (source, target, options) = match parts.as_slice() {
        [target] => (None, *target, ""),
        [source, target] => (Some(*source), *target, ""),
        [source, target, options] => (Some(*source), *target, *options),
        _ => {
            reader.error(
                field,
                format!("expected [source:]target[:options], found {text:?}"),
            );
            return None;
        }
    };
    let (mut read_only, mut no_copy, mut propagation) = (false, false, Propagation::default());
    for option in options.split(',').filter(|option| !option.is_empty()) {
        match option {
            "ro" => read_only = true,
            "rw" | "cached" | "delegated" | "consistent" | "bind" | "rbind" | "volume" => {}
            "nocopy" => no_copy = true,
            // SELinux labels that let the container use the files: without labels it may.
            "z" | "Z" => {}
            _ => match PROPAGATION.iter().find(|(word, _)| *word == option) {
                Some((_, found)) => propagation = *found,
                None => reader.note(
                    field,
                    format!("the option {option:?} means nothing; it is ignored, as with Docker"),
                ),
            },
        }
    }
    let source = match source {
        None => MountSource::volume(None, no_copy),
        Some("") => {
            reader.error(
                field,
                format!("expected [source:]target[:options], found {text:?}"),
            );
            return None;
        }
        Some(path) if is_path(path) => MountSource::Bind {
            path: absolute(path, scope),
            create: true,
            propagation,
            recursive: BindRecursive::Enabled,
        },
        Some(name) => declared(reader, field, name, scope)?.mounted(no_copy, None, &Labels::new()),
    };
    Some(Mount {
        source,
        target: target.to_owned(),
        read_only,
    })
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum MountType {
    Bind,
    Volume,
    Tmpfs,
    Image,
    NotBuilt,
}

#[derive(Default)]
struct Long {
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

fn long(reader: &mut Reader<'_>, field: &Field<'_>, scope: &Scope<'_>) -> Option<Mount> {
    let types = [
        ("bind", MountType::Bind),
        ("volume", MountType::Volume),
        ("tmpfs", MountType::Tmpfs),
        ("image", MountType::Image),
        ("cluster", MountType::NotBuilt),
        ("npipe", MountType::NotBuilt),
    ];
    let mut kind = None;
    let mut read = Long::default();
    for (key, inner) in reader.entries(field, keys::MOUNT) {
        match key {
            "type" => kind = reader.word(&inner, &types),
            "source" => read.source = reader.text(&inner),
            "target" => read.target = reader.text(&inner),
            "read_only" => read.read_only = reader.boolean(&inner).unwrap_or_default(),
            "consistency" => {}
            "bind" => bind_options(reader, &inner, &mut read),
            "image" => {
                for (_, value) in reader.entries(&inner, keys::MOUNT_IMAGE) {
                    let path = reader.text(&value).unwrap_or_default();
                    read.subpath =
                        Some(path.trim_start_matches('/').to_owned()).filter(|path| !path.is_empty());
                }
            }
            "volume" => {
                for (key, value) in reader.entries(&inner, keys::MOUNT_VOLUME) {
                    match key {
                        "labels" => read.labels = reader.plain_pairs(&value),
                        "nocopy" => read.no_copy = reader.boolean(&value).unwrap_or_default(),
                        _ => read.subpath = reader.text(&value).filter(|path| !path.is_empty()),
                    }
                }
            }
            _ => {
                for (key, value) in reader.entries(&inner, keys::MOUNT_TMPFS) {
                    match key {
                        "size" => read.size = reader.bytes(&value),
                        _ => read.mode = mode(reader, &value),
                    }
                }
            }
        }
    }
    let Some(kind) = kind else {
        if field.node.get("type").is_none() {
            reader.error(field, "the mount names no type (bind, volume, tmpfs or image)");
        }
        return None;
    };
    let Some(target) = read.target.take() else {
        reader.error(field, "the mount names no target");
        return None;
    };
    let source = source_of(reader, field, kind, (read.source.take(), &read), scope)?;
    Some(Mount {
        source,
        target,
        // Nothing of an image can be written to.
        read_only: read.read_only || kind == MountType::Image,
    })
}

fn source_of(
    reader: &mut Reader<'_>,
    field: &Field<'_>,
    kind: MountType,
    (source, read): (Option<String>, &Long),
    scope: &Scope<'_>,
) -> Option<MountSource> {
    match (kind, source) {
        (MountType::Bind, Some(path)) => Some(MountSource::Bind {
            path: absolute(&path, scope),
            create: read.create.unwrap_or(true),
            propagation: read.propagation,
            recursive: read.recursive,
        }),
        (MountType::Bind, None) => {
            reader.error(field, "the bind names no source");
            None
        }
        (MountType::Volume, name) => {
            let subpath = read.subpath.clone();
            match name.filter(|name| !name.is_empty()) {
                Some(name) => {
                    let volume = declared(reader, field, &name, scope)?;
                    Some(volume.mounted(read.no_copy, subpath, &read.labels))
                }
                None => Some(MountSource::Volume {
                    name: None,
                    no_copy: read.no_copy,
                    subpath,
                    driver: VolumeDriver::default(),
                    labels: read.labels.clone(),
                }),
            }
        }
        (MountType::Tmpfs, _) => Some(MountSource::Tmpfs {
            size: read.size,
            mode: read.mode,
        }),
        (MountType::Image, Some(image)) => Some(MountSource::Image {
            image,
            digest: None,
            subpath: read.subpath.clone(),
        }),
        (MountType::Image, None) => {
            reader.error(field, "the mount names no image as its source");
            None
        }
        (MountType::NotBuilt, _) => {
            reader.error(
                field,
                "not supported: mounts are of type bind, volume, tmpfs or image",
            );
            None
        }
    }
}

fn bind_options(reader: &mut Reader<'_>, field: &Field<'_>, read: &mut Long) {
    for (key, value) in reader.entries(field, keys::MOUNT_BIND) {
        match key {
            "create_host_path" => read.create = reader.boolean(&value),
            "propagation" => read.propagation = reader.word(&value, PROPAGATION).unwrap_or_default(),
            _ => read.recursive = reader.word(&value, &BindRecursive::WORDS).unwrap_or_default(),
        }
    }
}

/// `target[:size=64m,mode=1777]`, with whatever mount(8) takes.
fn short_tmpfs(reader: &mut Reader<'_>, field: &Field<'_>) -> Option<Mount> {
    let mount = parse_tmpfs(&reader.text(field)?);
    mount.map_err(|reason| reader.error(field, reason)).ok()
}

/// A file mode. `0o1777` and `01777` are octal. People mean `1777` as octal too, but `docker compose config` writes that
/// mode as the decimal `1023`: a plain number is decimal where only that reading gives the owner every permission.
fn mode(reader: &mut Reader<'_>, field: &Field<'_>) -> Option<u32> {
    let text = reader.text(field)?;
    let digits = text.trim_start_matches("0o");
    let octal = u32::from_str_radix(digits, 8).ok();
    let decimal = text.parse::<u32>().ok().filter(|_| !text.starts_with('0'));
    let is_open_to_owner = |mode: &u32| *mode <= 0o7777 && mode & 0o700 == 0o700;
    let mut readings = octal.into_iter().chain(decimal);
    match readings.find(is_open_to_owner).or(octal) {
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

fn declared<'s>(
    reader: &mut Reader<'_>,
    field: &Field<'_>,
    name: &str,
    scope: &Scope<'s>,
) -> Option<&'s Volume> {
    let volume = scope.volumes.get(name);
    if volume.is_none() {
        let hint = meant(reader, name, scope.volumes.keys());
        reader.error(
            field,
            format!("the volume {name:?} is not declared under `volumes:`{hint}"),
        );
    }
    volume
}

impl Volume {
    /// A mount of it; `labels` are the mount's own.
    fn mounted(&self, no_copy: bool, subpath: Option<String>, labels: &Labels) -> MountSource {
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

/// An absolute path, from the project directory or the caller's home.
pub(super) fn absolute(path: &str, scope: &Scope<'_>) -> String {
    let home = scope.environment.get("HOME").map_or("/", String::as_str);
    paths::absolute(path, scope.project_dir, home)
}
