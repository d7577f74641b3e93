//! Decides what becomes of each relative bind of a project.
//!
//! Pure. Data never moves by a deploy: a folder that the cluster already has, as a path or as a volume, stays that.

use sha2::{Digest as _, Sha256};
use shoal_core::{
    constraint, host_paths,
    model::{
        Availability, ContainerSpec, HostPath, Mount, MountSource, Node, NodeId, Propagation, ServiceSpec,
        StackSpec,
    },
};
use std::{collections::BTreeMap, fs, io, path::Path};

/// Characters of a folder's path that go into its volume's name.
const MAX_NAME_CHARS: usize = 64;

/// How project binds are treated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Policy {
    Auto,
    /// `--host-paths`.
    Host,
    /// `--ship-files`: also ships the files and read-only folders that a running stack has as host paths or data.
    Ship,
    /// A manager does not know project files yet.
    OldCluster,
}

/// The type of a path on the client's machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    File,
    Folder,
    Missing,
    /// A socket, pipe or device.
    Special,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Source {
    pub(super) kind: Kind,
    /// The manager sees it on a network file system.
    pub(super) on_network: bool,
}

#[derive(Debug)]
pub(super) struct Project {
    pub(super) folder: String,
    /// By absolute path.
    pub(super) sources: BTreeMap<String, Source>,
}

#[derive(Debug)]
pub(super) struct Cluster {
    pub(super) is_remote: bool,
    /// The node that answers.
    pub(super) own: Option<NodeId>,
    pub(super) nodes: Vec<Node>,
    /// The deployed services of the stack, by their names in the file.
    pub(super) running: BTreeMap<String, ContainerSpec>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// Stays a path of the nodes, for this reason.
    Host(String),
    /// Stays the path that the running stack has.
    Kept {
        path: String,
        is_data: bool,
    },
    /// Stays on this machine, which is a node, and holds its tasks.
    LocalData,
    /// Becomes the volume that stands for the folder `root`, or a part of it.
    Volume {
        root: String,
    },
    Shipped,
}

/// The mounts of each path, with the names of their services.
type Uses<'a> = BTreeMap<&'a str, Vec<(&'a String, &'a ServiceSpec, &'a Mount)>>;

/// Returns the fate of each source of the project.
pub(super) fn decide(
    stack: &StackSpec,
    project: &Project,
    cluster: &Cluster,
    policy: Policy,
) -> BTreeMap<String, Fate> {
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
        fates: BTreeMap::new(),
    };
    // A folder sorts before the paths in it.
    for (path, source) in &project.sources {
        let fate = decider.fate(path, *source);
        decider.fates.insert(path.clone(), fate);
    }
    decider.fates
}

/// Returns the entries of a map whose keys are strictly below `folder`.
pub(super) fn below<'a, T>(
    map: &'a BTreeMap<String, T>,
    folder: &str,
) -> impl Iterator<Item = (&'a String, &'a T)> + use<'a, T> {
    let prefix = format!("{}/", folder.trim_end_matches('/'));
    let rest = map.range(prefix.clone()..);
    rest.take_while(move |(path, _)| path.starts_with(&prefix))
}

impl Kind {
    pub(super) fn of(path: &str) -> Self {
        match fs::metadata(path) {
            Ok(found) if found.is_file() => Self::File,
            Ok(found) if !found.is_dir() => Self::Special,
            Err(error) if error.kind() == io::ErrorKind::NotFound => Self::Missing,
            // If it has to be read, that reports the error.
            Ok(_) | Err(_) => Self::Folder,
        }
    }
}

impl Project {
    /// Returns the path as the compose file would have it: `./data`, `../shared` or `.`.
    pub(super) fn relative(&self, path: &str) -> String {
        let mut folders = Path::new(&self.folder).ancestors().enumerate();
        let found = folders.find_map(|(up, folder)| Some((up, Path::new(path).strip_prefix(folder).ok()?)));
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

    /// Returns the name of the volume for a data folder. It does not depend on where the project is checked out.
    pub(super) fn volume_name(&self, stack: &str, folder: &str) -> String {
        let relative = self.relative(folder);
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

    pub(super) fn name_of(&self, id: &NodeId) -> String {
        let node = self.nodes.iter().find(|node| node.id == *id);
        let described = node.and_then(|node| node.description.as_ref());
        described.map_or_else(|| id.to_string(), |described| described.hostname.clone())
    }

    /// Returns a node that has the volume.
    pub(super) fn node_with_volume(&self, name: &str) -> Option<&Node> {
        let has = |node: &&Node| {
            node.description
                .as_ref()
                .is_some_and(|it| it.volumes.contains(name))
        };
        self.nodes.iter().find(has)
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
    fates: BTreeMap<String, Fate>,
}

impl Decider<'_> {
    fn fate(&self, path: &str, source: Source) -> Fate {
        let host = |reason: &str| Fate::Host(reason.to_owned());
        match self.policy {
            Policy::Host => {
                let volume = self
                    .existing_volume(path)
                    .map(|root| self.project.volume_name(self.stack, root));
                return match volume.filter(|_| source.kind != Kind::File) {
                    Some(name) => host(&format!(
                        "--host-paths; warning: its data is in volume {name}, which is not mounted"
                    )),
                    None => host("--host-paths"),
                };
            }
            Policy::OldCluster => return host("project files are shipped once all managers are upgraded"),
            Policy::Auto | Policy::Ship => {}
        }
        let may_be_folder = matches!(source.kind, Kind::Folder | Kind::Missing);
        let parent = self.data_above(path).filter(|_| may_be_folder);
        let is_data = parent.is_some() || self.is_written(path, source.kind);
        let kept = self.running_path(path, is_data);
        if let Some(kept) = kept.filter(|_| is_data || self.policy == Policy::Auto)
            && !(self.cluster.is_one_machine() && kept == path)
        {
            let path = kept.to_owned();
            return Fate::Kept { path, is_data };
        }
        // Data stays data when its last writer goes, unless the user asks for it to be shipped.
        let was_data = may_be_folder && self.policy == Policy::Auto && !self.runs_shipped(path);
        if let Some(root) = self
            .existing_volume(path)
            .filter(|_| (is_data || was_data) && kept.is_none())
        {
            return Fate::Volume {
                root: root.to_owned(),
            };
        }
        if let Some(Fate::Volume { root }) = parent {
            return Fate::Volume { root: root.clone() };
        }
        match source.kind {
            _ if self.cluster.is_one_machine() => host("the cluster is this machine"),
            _ if source.on_network => host("on a network file system"),
            _ if self.propagates(path) => host("it has a mount propagation"),
            Kind::Special => host("neither a file nor a folder"),
            _ if parent == Some(&Fate::LocalData) => Fate::LocalData,
            _ if parent.is_some() => host("in a data folder of the nodes"),
            _ if is_data => self.new_data(path),
            Kind::File | Kind::Folder => Fate::Shipped,
            Kind::Missing => host("it does not exist on this machine"),
        }
    }

    /// Decides for a data folder that the running stack does not have.
    fn new_data(&self, path: &str) -> Fate {
        let cluster = self.cluster;
        let is_own = |node: &&Node| !cluster.is_remote && cluster.own.as_ref() == Some(&node.id);
        let has_it = |node: &&Node| host_paths::state(node, path) > Some(HostPath::Missing);
        let own = cluster
            .nodes
            .iter()
            .find(is_own)
            .filter(|node| self.can_run_users(node, path));
        let holder = cluster
            .nodes
            .iter()
            .filter(has_it)
            .find(|node| own.is_none_or(|own| own.id != node.id));
        match (holder, own) {
            (Some(holder), _) => Fate::Host(format!(
                "node {} has it from an earlier deploy",
                cluster.name_of(&holder.id)
            )),
            (None, Some(_)) => Fate::LocalData,
            (None, None) => Fate::Volume {
                root: path.to_owned(),
            },
        }
    }

    /// Returns whether every service that binds the folder, or a folder in it, can run on this node alone.
    fn can_run_users(&self, node: &Node, path: &str) -> bool {
        let inner = below(&self.project.sources, path).filter(|(_, source)| source.kind != Kind::File);
        let paths = inner.map(|(path, _)| path.as_str()).chain([path]);
        node.spec.availability != Availability::Drain
            && paths.flat_map(|path| self.uses_of(path)).all(|(_, service, _)| {
                let constraints = constraint::parse_all(&service.task.placement.constraints);
                !service.mode.is_global() && constraints.iter().all(|constraint| constraint.matches(node))
            })
    }

    fn is_written(&self, path: &str, kind: Kind) -> bool {
        let mut writers = self.uses_of(path).iter().filter(|(_, _, mount)| !mount.read_only);
        match kind {
            Kind::Folder => writers.next().is_some(),
            Kind::Missing => {
                writers.any(|(_, _, mount)| matches!(mount.source, MountSource::Bind { create: true, .. }))
            }
            Kind::File | Kind::Special => false,
        }
    }

    fn propagates(&self, path: &str) -> bool {
        self.uses_of(path).iter().any(|(_, _, mount)| {
            matches!(mount.source, MountSource::Bind { propagation, .. } if propagation != Propagation::Private)
        })
    }

    /// Returns the fate of the nearest data folder that contains the path.
    fn data_above(&self, path: &str) -> Option<&Fate> {
        let folders = Path::new(path).ancestors().skip(1).filter_map(Path::to_str);
        folders
            .filter_map(|folder| self.fates.get(folder))
            .find(|fate| fate.is_data())
    }

    /// Returns the nearest folder, from `path` upwards, for which the cluster has a volume.
    fn existing_volume<'p>(&self, path: &'p str) -> Option<&'p str> {
        Path::new(path)
            .ancestors()
            .filter_map(Path::to_str)
            .find(|folder| {
                let name = self.project.volume_name(self.stack, folder);
                self.cluster.mount_of_volume(&name).is_some()
                    || self.cluster.node_with_volume(&name).is_some()
            })
    }

    /// Returns the host path that the running stack has for this bind.
    ///
    /// Data is also recognised if the stack was deployed from another checkout: the same service mounts a path with the same
    /// ending at the same target.
    fn running_path(&self, path: &str, is_data: bool) -> Option<&str> {
        let mut running = self.cluster.running.values().flat_map(host_paths::binds);
        if let Some((same, _)) = running.find(|(other, _)| *other == path) {
            return Some(same);
        }
        let relative = self.project.relative(path);
        let ending = relative.trim_start_matches("../").trim_start_matches("./");
        let mut uses = self.uses_of(path).iter().filter(|_| is_data);
        uses.find_map(|(service, _, mount)| {
            let mounts = &self.cluster.running.get(*service)?.mounts;
            match &mounts.iter().find(|old| old.target == mount.target)?.source {
                // A path of this checkout means that the file was edited.
                MountSource::Bind { path: old, .. } if !Path::new(old).starts_with(&self.project.folder) => {
                    (ending == "." || Path::new(old).ends_with(ending)).then_some(old.as_str())
                }
                _ => None,
            }
        })
    }

    /// Returns whether the running stack has shipped files in the place of this bind.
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

impl Fate {
    pub(super) fn is_data(&self) -> bool {
        matches!(
            self,
            Self::Kept { is_data: true, .. } | Self::LocalData | Self::Volume { .. }
        )
    }
}
