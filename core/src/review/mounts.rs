//! Finds the mounts whose data a request replaces or leaves behind.
//!
//! Data is identified by its volume or folder and the path within it, so it can follow a service that is renamed, merged or split.

use super::{Finding, FindingCode, Transition, by_name, data::is_system};
use crate::{
    data::volumes::{
        self, identity,
        owners::{has_prefix, overlap, pattern},
    },
    model::{
        ContainerSpec, DataName, Mount, MountSource, Node, Service, Slot, VolumeDriver, VolumeSlot, templates,
    },
    store::StoreView,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    path::{Path, PathBuf},
};

/// A mount of a named volume or a host folder, as the service's first replica has it.
struct MountedData<'a> {
    service: &'a Service,
    mount: &'a Mount,
    /// The volume's name or the folder's path.
    name: String,
    /// The folder's path, or the volume's name followed by its subpath.
    files: PathBuf,
    /// Whether the nodes report this data. They know nothing about a plugin's volume or a network share.
    is_local: bool,
}

/// The mounts of data that their services did not mount before.
struct Arrivals<'a> {
    all: Vec<MountedData<'a>>,
    files: BTreeSet<PathBuf>,
    /// The index of the first writable mount at each target. A service that returns to its own data succeeds no other.
    by_target: BTreeMap<&'a Path, usize>,
}

pub(super) fn findings(change: &Transition<'_>) -> Vec<Finding> {
    let arrivals = Arrivals::of(change);
    let filled = |service| {
        let mounts = MountedData::all(change.before, service).into_iter();
        mounts.filter(|data| data.may_be_filled(change.before))
    };
    let mut findings = Vec::from_iter(
        change
            .replaced()
            .flat_map(filled)
            .filter_map(|old| departure(change, &old, &arrivals)),
    );
    for old in unlisted(change)
        .flat_map(filled)
        .filter(|old| !old.mount.read_only && !arrivals.includes(old))
    {
        findings.extend(
            arrivals
                .at(old.target())
                .map(|new| replacement(change, &old, new)),
        );
    }
    findings.extend(left_since_removal(change, &arrivals));
    let created = arrivals.all.iter().filter(|data| data.is_new(change.before));
    findings.extend(created.filter_map(|data| empty_start(change, data)));
    findings
}

/// Returns the services that leave the stack's file and keep running, as after a rename without `--prune`.
fn unlisted<'a>(change: &Transition<'a>) -> impl Iterator<Item = &'a Service> {
    let stacks = change
        .stack
        .and_then(|new| Some((change.before.stack(&new.id)?, new)));
    let dropped = stacks.into_iter().flat_map(|(old, new)| {
        old.spec
            .services
            .iter()
            .filter(|(key, _)| !new.spec.services.contains_key(*key))
    });
    dropped.filter_map(|(_, spec)| change.after.service_by_name(&spec.name).map(AsRef::as_ref))
}

/// Describes what a service sees in place of its data, unless the data stays where it was.
fn departure(change: &Transition<'_>, old: &MountedData<'_>, arrivals: &Arrivals<'_>) -> Option<Finding> {
    let is_left = !old.mount.read_only && !arrivals.includes(old);
    let name = &old.service.spec.name;
    let target = old.target();
    let Some(service) = change.after.service(&old.service.id) else {
        return is_left.then(
            || match arrivals.at(target).or_else(|| arrivals.first_new(change.before)) {
                Some(new) => replacement(change, old, new),
                None => FindingCode::DataUnused
                    .about(&old.name, format!("{name} is removed, and its {old} is kept")),
            },
        );
    };
    let mounts = MountedData::all(change.after, service);
    if let Some(new) = mounts.iter().find(|new| new.target() == target) {
        return if new.files == old.files {
            redirected(old, service)
        } else {
            Some(replacement(change, old, new))
        };
    }
    if let Some(path) = mounts
        .iter()
        .find_map(|new| Some(new.target().join(old.files.strip_prefix(&new.files).ok()?)))
    {
        return (path != target).then(|| moved(old, service, &path));
    }
    is_left.then(|| {
        let message = format!(
            "{name} no longer mounts {old} at {}; its files are kept, but not used",
            target.display()
        );
        FindingCode::DataUnmounted.about(&old.name, message)
    })
}

/// Describes a variable such as `PGDATA` that sends the program to another folder, into or out of its unchanged mount.
fn redirected(old: &MountedData<'_>, service: &Service) -> Option<Finding> {
    let [before, after] = [old.service, service].map(|service| &service.spec.task.container.env);
    let names = before.keys().chain(after.keys());
    let name = names
        .filter(|name| name.contains("DATA") && !old.mount.read_only)
        .find(|name| {
            let values = [before, after].map(|variables| variables.get(*name).map(Path::new));
            // An image's own default is usually the path of its mount.
            let [was, is] = values.map(|value| value.unwrap_or(old.target()));
            was != is
                && was.starts_with(old.target())
                && values.iter().flatten().any(|path| path.starts_with(old.target()))
        })?;
    let message = format!(
        "{name} of {} names another folder, but the files of {old} stay where they are; the program may start without them",
        service.spec.name
    );
    Some(FindingCode::MountMoved.about(&old.name, message))
}

/// Describes data that appears at another path. Unless the program or its settings change too, it will look in the old place.
fn moved(old: &MountedData<'_>, service: &Service, path: &Path) -> Finding {
    let [before, after] = [old.service, service].map(|service| ContainerSpec {
        mounts: Vec::new(),
        ..service.spec.task.container.clone()
    });
    let code = if before == after {
        FindingCode::MountMoved
    } else {
        FindingCode::Remark
    };
    let message = format!(
        "the files of {old} move to {} in {}; a program that still uses {} starts without them",
        path.display(),
        service.spec.name,
        old.mount.target
    );
    code.about(&old.name, message)
}

fn replacement(change: &Transition<'_>, old: &MountedData<'_>, new: &MountedData<'_>) -> Finding {
    let kind = if new.is_new(change.before) { "the new " } else { "" };
    let remedy = match old.mount.source {
        // A volume that binds a folder is that folder, whatever its name is.
        MountSource::Volume { .. } if !change.is_rollback() && DataName::parse(&old.name).is_volume() => {
            format!("; to keep using them, mount a volume with `name: {}`", old.name)
        }
        MountSource::Volume { .. }
        | MountSource::Bind { .. }
        | MountSource::Tmpfs { .. }
        | MountSource::Image { .. } => String::new(),
    };
    let message = format!(
        "{} gets {kind}{new} at {}, and leaves the files of {old} behind{remedy}",
        new.service.spec.name, new.mount.target
    );
    FindingCode::DataReplaced.about(&old.name, message)
}

/// Describes the data that the user may expect in a volume that no node has.
fn empty_start(change: &Transition<'_>, new: &MountedData<'_>) -> Option<Finding> {
    let view = change.before;
    let service = &new.service.spec.name;
    if change.is_rollback() {
        let message = format!("{service} returns to {new}, which no longer exists and starts empty");
        return Some(FindingCode::DataReplaced.about(&new.name, message));
    }
    // The tasks wait for a replica whose node is gone.
    let mut replicas = view.cluster_volume(&new.name)?.replicas.values();
    replicas.find(|replica| replica.backup.last.is_some() && view.node(&replica.node).is_some())?;
    let message = format!(
        "{new} starts empty, although it has backups; see `shoal volume ls --deleted` and `shoal backup ls {}`",
        new.name
    );
    Some(FindingCode::StartsEmpty.about(&new.name, message))
}

/// Describes the data of removed services, as after `down`, that their successors do not mount. A successor has the same name,
/// or else starts a new volume in a stack of the same name.
fn left_since_removal(change: &Transition<'_>, arrivals: &Arrivals<'_>) -> BTreeSet<Finding> {
    let view = change.before;
    let Some(stack) = change.stack else {
        return BTreeSet::new();
    };
    let starts_afresh = view.stack(&stack.id).is_none() && arrivals.first_new(view).is_some();
    let exists = |view: &StoreView, name: &str| {
        view.service_by_name(name)
            .is_some_and(|service| service.removal.is_none())
    };
    let has_successor =
        |name: &str| exists(change.after, name) || (starts_afresh && has_prefix(name, &stack.spec.name));
    let mounts = Vec::from_iter(
        by_name(change.after.services_of_stack(&stack.id)).flat_map(|service| {
            volumes::raw_names(&service.spec.task.container).map(|raw| {
                if raw.contains("{{") {
                    pattern(raw, &service.spec.name)
                } else {
                    raw.clone()
                }
            })
        }),
    );
    let is_mounted = |name: &str| {
        mounts.iter().any(|mount| {
            overlap(mount, name) || Path::new(mount).starts_with(name) || Path::new(name).starts_with(mount)
        })
    };
    let records = view
        .nodes()
        .flat_map(|node| &node.description)
        .flat_map(|node| &node.data);
    let findings = records.filter_map(|(name, record)| {
        let writer = record.writers.keys().find(|writer| has_successor(writer))?;
        let is_present = |writer: &String| exists(view, writer) || change.leaves_out(writer);
        let has_writer = record.writers.keys().any(is_present);
        if record.missing || VolumeSlot::of_volume(name).is_some() || has_writer || is_mounted(name) {
            return None;
        }
        let noun = volumes::noun(name);
        let message = format!("the stack starts without {noun} {name}, to which {writer} wrote earlier; mount that {noun}, or remove it if it is obsolete");
        Some(FindingCode::DataReplaced.about(name, message))
    });
    findings.collect()
}

impl<'a> Arrivals<'a> {
    /// Returns whether a service takes over the data.
    fn includes(&self, data: &MountedData<'_>) -> bool {
        data.files.ancestors().any(|files| self.files.contains(files))
    }

    fn at(&self, target: &Path) -> Option<&MountedData<'a>> {
        self.all.get(*self.by_target.get(target)?)
    }

    fn first_new(&self, view: &StoreView) -> Option<&MountedData<'a>> {
        self.all.iter().find(|data| data.is_new(view))
    }

    fn of(change: &Transition<'a>) -> Self {
        let mut all = Vec::new();
        for service in change.written() {
            let old = change.before.service(&service.id).into_iter();
            let known = BTreeSet::from_iter(
                old.flat_map(|old| MountedData::all(change.before, old))
                    .map(|data| data.files),
            );
            let mounts = MountedData::all(change.after, service).into_iter();
            all.extend(mounts.filter(|data| !known.contains(&data.files)));
        }
        let writable = all
            .iter()
            .enumerate()
            .rev()
            .filter(|(_, data)| !data.mount.read_only);
        let successors = writable.clone().filter(|(_, data)| !data.is_own(change.before));
        Self {
            files: writable.map(|(_, data)| data.files.clone()).collect(),
            by_target: successors.map(|(index, data)| (data.target(), index)).collect(),
            all,
        }
    }
}

impl<'a> MountedData<'a> {
    fn all(view: &StoreView, service: &'a Service) -> Vec<Self> {
        let mounts = service.spec.task.container.mounts.iter();
        mounts
            .filter_map(|mount| Self::new(view, service, mount))
            .collect()
    }

    fn new(view: &StoreView, service: &'a Service, mount: &'a Mount) -> Option<Self> {
        let (raw, subpath, driver) = match &mount.source {
            MountSource::Volume {
                name,
                subpath,
                driver,
                ..
            } => (name.as_ref()?, subpath.as_ref(), Some(driver)),
            MountSource::Bind { path, .. } if !is_system(path) => (path, None, None),
            MountSource::Bind { .. } | MountSource::Tmpfs { .. } | MountSource::Image { .. } => return None,
        };
        let mut tasks = view.tasks_of_service(&service.id);
        let node = tasks.find_map(|task| task.node.as_ref());
        let name = templates::volume_name(view, (&service.id, &Slot::Replica(1)), node, raw)?;
        let mut files = PathBuf::from(
            driver
                .and_then(|driver| VolumeDriver::bound_dir(&driver.options))
                .unwrap_or(&name),
        );
        files.extend(subpath);
        mount.source.tmpfs_options().is_none().then(|| Self {
            service,
            mount,
            name,
            files,
            is_local: driver.is_none_or(volumes::is_node_local),
        })
    }

    fn target(&self) -> &'a Path {
        Path::new(&self.mount.target)
    }

    /// Returns whether this is a volume that a node has yet to create.
    fn is_new(&self, view: &StoreView) -> bool {
        self.is_local && DataName::parse(&self.name).is_new_volume(view)
    }

    /// Returns whether a service of this name has written to the data before.
    fn is_own(&self, view: &StoreView) -> bool {
        let mut records = view.nodes().filter_map(|node| identity::record(node, &self.name));
        records.any(|record| record.writers.contains_key(&self.service.spec.name))
    }

    fn may_be_filled(&self, view: &StoreView) -> bool {
        let is_on = |node: &Node| {
            identity::enclosing(&self.name).any(|name| volumes::may_be_filled(view, node, name))
        };
        !self.is_local || view.nodes().any(|node| is_on(node))
    }
}

impl fmt::Display for MountedData<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let files = self.files.to_string_lossy();
        write!(f, "{} {files}", volumes::noun(&files))
    }
}
