//! Decides how each bind mount with a relative path in a Compose file is handled.
//!
//! A source is uploaded with the stack ("shipped"), becomes a volume, or stays a host path. A directory that
//! containers write to is called data. A deploy never moves data: a directory that the cluster already has,
//! as a host path or as a volume, keeps that form.

use sha2::{Digest as _, Sha256};
use shoal_core::{
    data::host_paths,
    model::{
        Availability, ContainerSpec, HostPath, Mount, MountSource, Node, NodeId, Propagation, ServiceSpec,
        StackSpec, constraint,
    },
};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::Path,
};

/// Maximum number of characters of a directory's path used in its volume's name.
const MAX_NAME_CHARS: usize = 64;

/// How project binds are treated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Policy {
    Auto,
    /// `--host-paths`: every bind stays a host path on the nodes.
    Host,
    /// `--ship-files`: like `Auto`, but uploads files and read-only directories even if the running stack
    /// mounts them as host paths or volumes.
    Ship,
}

/// The file type of a local path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PathKind {
    File,
    Dir,
    Missing,
    /// A socket, pipe or device.
    Special,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Source {
    pub(super) kind: PathKind,
    /// Whether the manager sees the path on a network file system.
    pub(super) on_network: bool,
}

#[derive(Debug)]
pub(super) struct Project {
    pub(super) dir: String,
    /// The bind sources, by absolute path.
    pub(super) sources: BTreeMap<String, Source>,
    /// The sources that are files and hold data.
    pub(super) data_files: BTreeSet<String>,
}

#[derive(Debug)]
pub(super) struct Cluster {
    /// Whether the connected node lacks the project directory.
    pub(super) is_remote: bool,
    /// The connected node.
    pub(super) local_node: Option<NodeId>,
    pub(super) nodes: Vec<Node>,
    /// The deployed services of the stack, by their names in the Compose file.
    pub(super) running: BTreeMap<String, ContainerSpec>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum BindPlan {
    /// Remains a host path on the nodes, for the given reason.
    Host(String),
    /// Keeps the host path that the running stack uses.
    Existing {
        path: String,
        is_data: bool,
    },
    /// A data directory that stays on the client's machine, which is a node. The tasks that use it are pinned
    /// to that node.
    LocalData,
    /// Becomes the volume for the directory `root`, or a subpath of it.
    Volume {
        root: String,
    },
    Shipped,
}

/// For each bind source path, the mounts that use it, each with its service's name and spec.
type Uses<'a> = BTreeMap<&'a str, Vec<(&'a String, &'a ServiceSpec, &'a Mount)>>;

/// Returns the plan for each source of the project.
pub(super) fn decide(
    stack: &StackSpec,
    project: &Project,
    cluster: &Cluster,
    policy: Policy,
) -> BTreeMap<String, BindPlan> {
    let mut uses = Uses::new();
    for (name, service) in &stack.services {
        for mount in &service.task.container.mounts {
            if let MountSource::Bind { path, .. } = &mount.source {
                uses.entry(path).or_default().push((name, service, mount));
            }
        }
    }
    let mut decider = Decider {
        stack: &stack.name,
        project,
        cluster,
        policy,
        uses,
        plans: BTreeMap::new(),
    };
    // A directory sorts before its contents, so parents are decided first.
    for (path, source) in &project.sources {
        let plan = decider.plan_for(path, *source);
        decider.plans.insert(path.clone(), plan);
    }
    decider.plans
}

/// Returns the entries of `map` whose paths are strictly below `dir`.
pub(super) fn descendants<'a, T>(
    map: &'a BTreeMap<String, T>,
    dir: &str,
) -> impl Iterator<Item = (&'a String, &'a T)> + use<'a, T> {
    let prefix = format!("{}/", dir.trim_end_matches('/'));
    let rest = map.range(prefix.clone()..);
    rest.take_while(move |(path, _)| path.starts_with(&prefix))
}

impl PathKind {
    pub(super) fn detect(path: &str) -> Self {
        match fs::metadata(path) {
            Ok(metadata) if metadata.is_file() => Self::File,
            Ok(metadata) if !metadata.is_dir() => Self::Special,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Self::Missing,
            // Any other error is reported later, if the path has to be read.
            Ok(_) | Err(_) => Self::Dir,
        }
    }
}

impl Project {
    /// Returns the path as written in a Compose file: `./data`, `../shared` or `.`.
    pub(super) fn relative(&self, path: &str) -> String {
        let mut dirs = Path::new(&self.dir).ancestors().enumerate();
        let found = dirs.find_map(|(up, dir)| Some((up, Path::new(path).strip_prefix(dir).ok()?)));
        let Some((up, rest)) = found else {
            return path.to_owned();
        };
        let start = if up == 0 {
            "./".to_owned()
        } else {
            "../".repeat(up)
        };
        format!("{start}{}", rest.display())
            .trim_end_matches('/')
            .to_owned()
    }

    /// Returns the volume name for a data directory or file. It does not depend on where the project is checked out.
    pub(super) fn volume_name(&self, stack: &str, path: &str) -> String {
        if self.data_files.contains(path) {
            self.file_volume_name(stack, path)
        } else {
            self.dir_volume_name(stack, path)
        }
    }

    pub(super) fn file_volume_name(&self, stack: &str, path: &str) -> String {
        self.dir_volume_name(stack, path) + ".file"
    }

    /// Returns the name that a data file has in its volume.
    pub(super) fn data_file_name<'a>(&self, path: &'a str) -> Option<&'a str> {
        if !self.data_files.contains(path) {
            return None;
        }
        Path::new(path).file_name()?.to_str()
    }

    fn dir_volume_name(&self, stack: &str, dir: &str) -> String {
        let relative = self.relative(dir);
        let plain = relative.strip_prefix("./").unwrap_or(&relative);
        let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '-';
        let readable: String = plain
            .chars()
            .map(|c| if is_plain(c) { c } else { '_' })
            .take(MAX_NAME_CHARS)
            .collect();
        if plain.len() <= MAX_NAME_CHARS && plain.chars().all(is_plain) {
            return format!("{stack}_project_{readable}");
        }
        let hash = format!("{:x}", Sha256::digest(&relative));
        format!("{stack}_project_{readable}.{hash:.8}")
    }
}

impl Cluster {
    /// Returns whether the client runs on the cluster's only node.
    pub(super) fn is_one_machine(&self) -> bool {
        !self.is_remote && self.nodes.len() == 1
    }

    pub(super) fn node_name(&self, id: &NodeId) -> String {
        let node = self.nodes.iter().find(|node| node.id == *id);
        let described = node.and_then(|node| node.description.as_ref());
        described.map_or_else(|| id.to_string(), |described| described.hostname.clone())
    }

    /// Returns a node that has the volume.
    pub(super) fn node_with_volume(&self, name: &str) -> Option<&Node> {
        self.nodes
            .iter()
            .find(|node| super::seeds::has_volume(node, name))
    }

    /// Returns whether a node has the volume, or the running stack mounts it.
    pub(super) fn has_volume(&self, name: &str) -> bool {
        self.mount_of_volume(name).is_some() || self.node_with_volume(name).is_some()
    }

    /// Returns a mount of the volume in the running stack.
    pub(super) fn mount_of_volume(&self, volume: &str) -> Option<&MountSource> {
        let mut sources = self
            .running
            .values()
            .flat_map(|it| &it.mounts)
            .map(|mount| &mount.source);
        sources
            .find(|source| matches!(source, MountSource::Volume { name: Some(name), .. } if name == volume))
    }
}

struct Decider<'a> {
    stack: &'a str,
    project: &'a Project,
    cluster: &'a Cluster,
    policy: Policy,
    uses: Uses<'a>,
    plans: BTreeMap<String, BindPlan>,
}

impl Decider<'_> {
    fn plan_for(&self, path: &str, source: Source) -> BindPlan {
        let host = |reason: &str| BindPlan::Host(reason.to_owned());
        let is_data_file = self.project.data_files.contains(path);
        match self.policy {
            Policy::Host => {
                let volume = self
                    .existing_volume(path)
                    .map(|root| self.project.volume_name(self.stack, root));
                return match volume {
                    Some(name) if source.kind != PathKind::File || is_data_file => host(&format!(
                        "--host-paths; warning: its data is in volume {name}, which is not mounted"
                    )),
                    _ => host("--host-paths"),
                };
            }
            Policy::Auto | Policy::Ship => {}
        }
        let may_be_data = is_data_file || matches!(source.kind, PathKind::Dir | PathKind::Missing);
        let parent = if may_be_data { self.data_above(path) } else { None };
        let is_data = parent.is_some() || self.is_written(path, source.kind);
        let existing = self.running_path(path, is_data);
        if let Some(existing) = existing
            && (is_data || self.policy == Policy::Auto)
            && !(self.cluster.is_one_machine() && existing == path)
        {
            let path = existing.to_owned();
            return BindPlan::Existing { path, is_data };
        }
        // A directory that already has a volume keeps it even if no service writes to it any more, unless the
        // user passes `--ship-files`.
        let was_data = may_be_data && self.policy == Policy::Auto && !self.runs_shipped(path);
        if let Some(root) = self.existing_volume(path)
            && (is_data || was_data)
            && existing.is_none()
        {
            return BindPlan::Volume {
                root: root.to_owned(),
            };
        }
        if let Some(BindPlan::Volume { root }) = parent {
            return BindPlan::Volume { root: root.clone() };
        }
        let ships_anyway = !is_data && (self.policy == Policy::Ship || self.runs_shipped(path));
        match source.kind {
            _ if self.cluster.is_one_machine() && !ships_anyway => host("this machine is the only node"),
            _ if source.on_network => host("on a network file system"),
            _ if self.propagates(path) => host("the mount uses bind propagation"),
            PathKind::Special => host("not a regular file or directory"),
            _ if parent == Some(&BindPlan::LocalData) && !is_data_file => BindPlan::LocalData,
            _ if parent.is_some() => host("inside a data directory on the nodes"),
            _ if is_data => self.new_data(path),
            PathKind::File | PathKind::Dir => BindPlan::Shipped,
            PathKind::Missing => host("not found on this machine"),
        }
    }

    /// Decides where to put a data directory that the running stack does not use yet: on a node that already
    /// has the path, else on this machine, else in a volume.
    fn new_data(&self, path: &str) -> BindPlan {
        let cluster = self.cluster;
        let is_local = |node: &&Node| !cluster.is_remote && cluster.local_node.as_ref() == Some(&node.id);
        let has_path = |node: &&Node| {
            host_paths::state(node, path) > Some(HostPath::Missing) || host_paths::in_project_dir(node, path)
        };
        let local_node = cluster
            .nodes
            .iter()
            .find(is_local)
            .filter(|node| self.can_run_users(node, path) && !self.project.data_files.contains(path));
        let holder = cluster
            .nodes
            .iter()
            .filter(has_path)
            .find(|node| local_node.is_none_or(|local_node| local_node.id != node.id));
        match (holder, local_node) {
            (Some(holder), _) => BindPlan::Host(format!(
                "exists on node {} from an earlier deploy",
                cluster.node_name(&holder.id)
            )),
            (None, Some(_)) => BindPlan::LocalData,
            (None, None) => BindPlan::Volume {
                root: path.to_owned(),
            },
        }
    }

    /// Returns whether `node` can run all tasks of every service that binds the directory or a subdirectory.
    fn can_run_users(&self, node: &Node, path: &str) -> bool {
        let inner =
            descendants(&self.project.sources, path).filter(|(_, source)| source.kind != PathKind::File);
        let paths = inner.map(|(path, _)| path.as_str()).chain([path]);
        node.spec.availability != Availability::Drain
            && paths.flat_map(|path| self.uses_of(path)).all(|(_, service, _)| {
                let constraints = constraint::parse_all(&service.task.placement.constraints);
                !service.mode.is_global() && constraints.iter().all(|constraint| constraint.matches(node))
            })
    }

    fn is_written(&self, path: &str, kind: PathKind) -> bool {
        let mut writers = self.uses_of(path).iter().filter(|(_, _, mount)| !mount.read_only);
        match kind {
            _ if self.project.data_files.contains(path) => writers.next().is_some(),
            PathKind::Dir => writers.next().is_some(),
            PathKind::Missing => {
                writers.any(|(_, _, mount)| matches!(mount.source, MountSource::Bind { create: true, .. }))
            }
            PathKind::File | PathKind::Special => false,
        }
    }

    fn propagates(&self, path: &str) -> bool {
        self.uses_of(path).iter().any(|(_, _, mount)| {
            matches!(mount.source, MountSource::Bind { propagation, .. } if propagation != Propagation::Private)
        })
    }

    /// Returns the plan of the nearest data directory that contains the path.
    fn data_above(&self, path: &str) -> Option<&BindPlan> {
        let dirs = Path::new(path).ancestors().skip(1).filter_map(Path::to_str);
        dirs.filter_map(|dir| self.plans.get(dir))
            .find(|plan| plan.is_data())
    }

    /// Returns the nearest directory, from `path` upwards, for which the cluster has a volume.
    fn existing_volume<'p>(&self, path: &'p str) -> Option<&'p str> {
        let mut dirs = Path::new(path).ancestors().filter_map(Path::to_str);
        dirs.find(|dir| {
            self.cluster
                .has_volume(&self.project.volume_name(self.stack, dir))
        })
    }

    /// Returns the host path that the running stack uses for this bind.
    ///
    /// A data directory is also matched if the stack was deployed from another checkout of the project: the
    /// same service then mounts a path with the same relative suffix at the same target.
    fn running_path(&self, path: &str, is_data: bool) -> Option<&str> {
        let mut running = self.cluster.running.values().flat_map(host_paths::binds);
        if let Some((same, _)) = running.find(|(other, _)| *other == path) {
            return Some(same);
        }
        if !is_data {
            return None;
        }
        let relative = self.project.relative(path);
        let suffix = relative.trim_start_matches("../").trim_start_matches("./");
        self.uses_of(path).iter().find_map(|(service, _, mount)| {
            let mounts = &self.cluster.running.get(*service)?.mounts;
            match &mounts.iter().find(|old| old.target == mount.target)?.source {
                // Ignore an old path inside this checkout: it differs because the Compose file was edited.
                MountSource::Bind { path: old, .. } if !Path::new(old).starts_with(&self.project.dir) => {
                    (suffix == "." || Path::new(old).ends_with(suffix)).then_some(old.as_str())
                }
                _ => None,
            }
        })
    }

    /// Returns whether the running stack mounts an image of uploaded project files at this bind's target.
    fn runs_shipped(&self, path: &str) -> bool {
        self.uses_of(path).iter().any(|(service, _, mount)| {
            let mut running = self
                .cluster
                .running
                .get(*service)
                .into_iter()
                .flat_map(|it| &it.mounts);
            running.any(|old| old.target == mount.target && matches!(old.source, MountSource::Image { .. }))
        })
    }

    fn uses_of(&self, path: &str) -> &[(&String, &ServiceSpec, &Mount)] {
        self.uses.get(path).map_or(&[], Vec::as_slice)
    }
}

impl BindPlan {
    pub(super) fn is_data(&self) -> bool {
        matches!(
            self,
            Self::Existing { is_data: true, .. } | Self::LocalData | Self::Volume { .. }
        )
    }
}
