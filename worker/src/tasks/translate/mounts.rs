//! Translates a task's mounts and volumes for the runtime, and names its anonymous volumes.

use crate::tasks::assignment::AssignedTask;
use shoal_agent_runtime::plugins::plugin_name;
use shoal_agent_runtime::volumes::{Seed, VolumeSpec};
use shoal_agent_runtime::{ContainerId, Mount, MountKind};
use shoal_core::data::volumes::anonymous;
use shoal_core::model::{self, BindRecursive, IpcMode, MountSource, Propagation, VolumeDriver, VolumeSlot};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// Returns the ID under which the container's files are stored: the ID of a standalone container's writable
/// layer, which persists across runs, or else `id`.
pub fn files_id(id: &ContainerId, task: &AssignedTask) -> ContainerId {
    task.layer().unwrap_or_else(|| id.clone())
}

/// Returns the names of the task's anonymous volumes, which are removed with the container's files (see
/// `files_id`).
pub fn anonymous_volumes(id: &ContainerId, task: &AssignedTask) -> Vec<String> {
    let anonymous = |mount: &model::Mount| matches!(mount.source, MountSource::Volume { name: None, .. });
    let mounts = task.spec.container.mounts.iter().enumerate();
    mounts
        .filter(|(_, mount)| anonymous(mount))
        .map(|(index, mount)| anonymous_name(id, task, index, &mount.target))
        .filter(|name| is_anonymous_of(id, name))
        .collect()
}

/// Returns an anonymous volume for each path that the image declares, except where the task already mounts
/// something.
pub fn image_volumes(id: &ContainerId, task: &AssignedTask, declared: &BTreeSet<String>) -> Vec<Mount> {
    let task_mounts = mounts(id, task);
    let is_free = |path: &Path| path.is_absolute() && task_mounts.iter().all(|mount| mount.target != path);
    let declared = declared.iter().enumerate();
    declared
        .filter(|(_, path)| is_free(Path::new(path)))
        .map(|(number, path)| Mount {
            kind: MountKind::Volume,
            source: anonymous_name(id, task, task_mounts.len() + number, path),
            target: PathBuf::from(path),
            read_only: false,
            options: Vec::new(),
        })
        .collect()
}

/// Returns all of the container's mounts except the standard ones. `declared` holds its image's volume paths.
pub fn all_mounts(id: &ContainerId, task: &AssignedTask, declared: &BTreeSet<String>) -> Vec<Mount> {
    let files = files_id(id, task);
    let mut all = mounts(&files, task);
    all.extend(image_volumes(&files, task, declared));
    all
}

/// Returns whether a volume is an anonymous volume of this container, judging by its name.
pub fn is_anonymous_of(id: &ContainerId, volume: &str) -> bool {
    let index = volume
        .strip_prefix(id.as_str())
        .and_then(|rest| rest.strip_prefix('-'));
    index.is_some_and(|index| index.parse::<usize>().is_ok())
}

/// Returns the target and the plugin of each mount that names a volume plugin.
pub fn plugin_mounts(task: &AssignedTask) -> impl Iterator<Item = (&str, &str)> {
    let mounts = task.spec.container.mounts.iter();
    mounts.filter_map(|mount| match &mount.source {
        MountSource::Volume { driver, .. } => Some((mount.target.as_str(), plugin_name(&driver.name)?)),
        MountSource::Bind { .. } | MountSource::Tmpfs { .. } | MountSource::Image { .. } => None,
    })
}

/// Returns the bind sources that must be created before they are mounted.
pub fn bind_sources_to_create(task: &AssignedTask) -> Vec<PathBuf> {
    let mounts = task.spec.container.mounts.iter();
    mounts
        .filter_map(|mount| match &mount.source {
            MountSource::Bind {
                path, create: true, ..
            } => Some(PathBuf::from(path)),
            MountSource::Bind { .. }
            | MountSource::Volume { .. }
            | MountSource::Tmpfs { .. }
            | MountSource::Image { .. } => None,
        })
        .collect()
}

/// Returns the specs for creating volumes that do not exist yet. Anonymous ones are named after `files`.
pub(super) fn volumes(files: &ContainerId, task: &AssignedTask) -> BTreeMap<String, VolumeSpec> {
    let mounts = task.spec.container.mounts.iter().enumerate();
    let mounts = mounts.filter(|(_, mount)| mount.source.tmpfs_options().is_none());
    let named = mounts.filter_map(|(index, mount)| match &mount.source {
        MountSource::Volume {
            name, driver, labels, ..
        } => {
            let name = name
                .clone()
                .unwrap_or_else(|| anonymous_name(files, task, index, &mount.target));
            Some((name, driver, labels, mount.source.seed()))
        }
        MountSource::Bind { .. } | MountSource::Tmpfs { .. } | MountSource::Image { .. } => None,
    });
    let customized =
        named.filter(|(_, driver, labels, _)| **driver != VolumeDriver::default() || !labels.is_empty());
    customized
        .map(|(name, driver, labels, seed)| {
            let VolumeDriver {
                name: driver,
                options,
            } = driver;
            let mut labels = labels.clone();
            let chosen_at = labels.remove(model::PROJECT_CHOSEN_LABEL);
            let spec = VolumeSpec {
                driver: driver.clone(),
                options: options.clone(),
                is_project: seed.is_some() || labels.contains_key(model::PROJECT_FOLDER_LABEL),
                labels,
                seed: seed.and_then(model::project_digest).map(|image| Seed {
                    image: image.to_owned(),
                    path: model::PROJECT_CONTENT.into(),
                    chosen_at: chosen_at.and_then(|text| text.parse().ok()),
                }),
            };
            (name, spec)
        })
        .collect()
}

/// Returns the paths whose anonymous volumes a replica can keep. `declared` holds the image's volume paths.
pub fn anonymous_paths<'a>(
    task: &'a AssignedTask,
    declared: &'a BTreeSet<String>,
) -> impl Iterator<Item = &'a String> {
    let mounted = task.spec.container.mounts.iter().map(|mount| &mount.target);
    let paths = mounted.chain(declared.iter().filter(|path| path.starts_with('/')));
    paths.filter(|path| can_be_kept(task, path))
}

fn can_be_kept(task: &AssignedTask, path: &str) -> bool {
    let mut replaced = anonymous::replaced_paths(&task.spec.container);
    !task.own && replaced.all(|other| Path::new(other) != Path::new(path))
}

/// Returns the name of an anonymous volume. One that outlives its container is named after its path instead of its index.
fn anonymous_name(id: &ContainerId, task: &AssignedTask, index: usize, target: &str) -> String {
    let container = &task.spec.container;
    if task.keeps_anonymous_volumes && can_be_kept(task, target) {
        return VolumeSlot::new(&task.service_name, &task.slot).volume(target);
    }
    match model::kept_files::volume(&task.service, &task.slot, container, target) {
        Some(name) if task.keeps_files() && !container.lifecycle.is_ephemeral(target) => name,
        _ => model::anonymous_volume(id.as_str(), index),
    }
}

pub(super) fn mounts(id: &ContainerId, task: &AssignedTask) -> Vec<Mount> {
    let container = &task.spec.container;
    let mut mounts: Vec<Mount> = container
        .mounts
        .iter()
        .enumerate()
        .map(|(index, mount)| translate_mount(id, task, index, mount))
        .collect();
    // Shared memory of the host or of another container cannot be resized.
    let has_private_shm = container.ipc == IpcMode::Private && container.ipc_service.is_none();
    if let Some(size) = container.shm_size
        && has_private_shm
    {
        mounts.push(Mount {
            kind: MountKind::Tmpfs,
            source: String::new(),
            target: PathBuf::from("/dev/shm"),
            read_only: false,
            options: vec!["mode=1777".to_owned(), format!("size={}", size.0)],
        });
    }
    mounts
}

/// Returns whether a path is part of the host's system, where a container with a user namespace must not act as root. Any
/// other bind holds the application's files, whose owners must not change.
fn belongs_to_system(path: &Path) -> bool {
    const TREES: [&str; 7] = [
        "/bin",
        "/etc",
        "/run",
        "/sbin",
        "/usr/bin",
        "/usr/sbin",
        "/var/run",
    ];
    shoal_core::review::data::is_system_folder(path) || TREES.iter().any(|tree| path.starts_with(tree))
}

fn translate_mount(id: &ContainerId, task: &AssignedTask, index: usize, mount: &model::Mount) -> Mount {
    let model::Mount {
        source,
        target,
        read_only,
    } = mount;
    let (kind, source, options) = match source {
        MountSource::Volume { .. } if source.tmpfs_options().is_some() => tmpfs_with_options(source),
        MountSource::Bind {
            path,
            propagation,
            recursive,
            // Handled by `bind_sources_to_create`.
            create: _,
        } => {
            let propagation = (*propagation != Propagation::Private).then(|| propagation.name().to_owned());
            let submounts = match recursive {
                // The runtime always makes the submounts of a read-only bind read-only, or fails.
                BindRecursive::Enabled | BindRecursive::Readonly => None,
                BindRecursive::Disabled => Some("bind-recursive=disabled".to_owned()),
                BindRecursive::Writable => Some("bind-recursive=writable".to_owned()),
            };
            let is_mapped = task.spec.container.has_private_users() && !belongs_to_system(Path::new(path));
            let idmap = is_mapped.then(|| shoal_agent_runtime::IDMAP.to_owned());
            let options = propagation.into_iter().chain(submounts).chain(idmap);
            (MountKind::Bind, path.clone(), options.collect())
        }
        MountSource::Volume {
            name,
            no_copy,
            subpath,
            // Translated by `volumes`.
            driver: _,
            labels: _,
        } => {
            let name = name
                .clone()
                .unwrap_or_else(|| anonymous_name(id, task, index, target));
            let no_copy = no_copy.then(|| "nocopy".to_owned());
            let subpath = subpath.as_ref().map(|path| format!("volume-subpath={path}"));
            (
                MountKind::Volume,
                name,
                no_copy.into_iter().chain(subpath).collect(),
            )
        }
        MountSource::Tmpfs { size, mode } => {
            let size = size.map(|size| format!("size={}", size.0));
            let mode = mode.map(|mode| format!("mode={mode:o}"));
            (
                MountKind::Tmpfs,
                String::new(),
                size.into_iter().chain(mode).collect(),
            )
        }
        MountSource::Image {
            image: _,
            digest,
            subpath,
        } => {
            let subpath = subpath.as_ref().map(|path| format!("image-subpath={path}"));
            // If the managers did not resolve the digest, `NodeRuntime` has already filled it in.
            let digest = digest.clone().unwrap_or_default();
            (MountKind::Image, digest, subpath.into_iter().collect())
        }
    };
    Mount {
        kind,
        source,
        target: PathBuf::from(target),
        read_only: *read_only,
        options,
    }
}

/// Translates a tmpfs that is stored as a volume, so that it is mounted directly.
fn tmpfs_with_options(source: &MountSource) -> (MountKind, String, Vec<String>) {
    let options = source.tmpfs_options().unwrap_or_default().split(',');
    let options = options.filter(|option| !matches!(*option, "" | "defaults" | "private" | "rprivate"));
    // The kernel accepts fewer spellings of a size than `Bytes` does.
    let normalize = |option: &str| match option.strip_prefix("size=").map(str::parse::<model::Bytes>) {
        Some(Ok(size)) => format!("size={}", size.0),
        _ => option.to_owned(),
    };
    (MountKind::Tmpfs, String::new(), options.map(normalize).collect())
}
