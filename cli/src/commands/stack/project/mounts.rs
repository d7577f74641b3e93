//! Rewrites the binds of a stack into mounts according to their plans.
//!
//! A directory's image or volume excludes nested data directories. Each of those gets its own mount, so that
//! the container sees the same tree as with a bind.

use super::binds::{BindPlan, Cluster, Project, descendants};
use shoal_core::model::{
    Labels, Mount, MountSource, NodeId, PROJECT_CONTENT, PROJECT_FOLDER_LABEL, PROJECT_SEED_LABEL, StackSpec,
    VolumeDriver,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

/// The uploaded images, by local path. Each holds either files to mount read-only, or the initial contents
/// (the "seed") of the volume that replaces that directory.
pub(super) type Images = BTreeMap<String, Image>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Image {
    /// The reference, including a digest.
    pub(super) reference: String,
    /// The size of the files, or `None` if the running stack already has them.
    pub(super) bytes: Option<u64>,
    /// The nodes on which it replaces the files of an existing volume.
    pub(super) replaces_on: BTreeSet<NodeId>,
}

pub(super) fn rewrite(
    stack: &mut StackSpec,
    project: &Project,
    plans: &BTreeMap<String, BindPlan>,
    images: &Images,
) {
    let per_node = per_node_volumes(stack, plans);
    let rewriter = Rewriter {
        stack: &stack.name,
        project,
        plans,
        images,
        per_node,
    };
    for service in stack.services.values_mut() {
        let mounts = &mut service.task.container.mounts;
        let mut targets: BTreeSet<String> = mounts.iter().map(|mount| normalize(&mount.target)).collect();
        let mut added = Vec::new();
        for mount in mounts.iter_mut() {
            let inner = rewriter.inner_mounts(mount).into_iter();
            added.extend(inner.filter(|inner| targets.insert(inner.target.clone())));
            rewriter.rewrite(mount);
        }
        mounts.extend(added);
    }
}

/// Gives the services anonymous volumes in place of those whose files their seeds would replace. A one-off run then sees the
/// working copy's files, and the running tasks keep theirs.
pub(super) fn separate_edited(stack: &mut StackSpec, images: &Images, cluster: &Cluster) {
    for mount in stack
        .services
        .values_mut()
        .flat_map(|service| &mut service.task.container.mounts)
    {
        let Some(seed) = images
            .values()
            .find(|image| mount.source.seed() == Some(&image.reference))
        else {
            continue;
        };
        if let MountSource::Volume { name, labels, .. } = &mut mount.source {
            let running = name.as_ref().and_then(|name| cluster.mount_of_volume(name));
            if !seed.replaces_on.is_empty()
                || running.is_some_and(|running| running.seed() != Some(&seed.reference))
            {
                *name = None;
                labels.remove(PROJECT_FOLDER_LABEL);
            }
        }
    }
}

/// Returns the data directories below `dir` that need their own mount because their plan differs from that of
/// `dir`. Directories nested in one of them are omitted.
pub(super) fn inner_data<'a>(plans: &'a BTreeMap<String, BindPlan>, dir: &str) -> Vec<&'a String> {
    let outer_plan = plans.get(dir);
    let mut nested: BTreeSet<&String> = BTreeSet::new();
    for (path, plan) in descendants(plans, dir) {
        let is_nested = || {
            Path::new(path)
                .ancestors()
                .any(|outer| nested.contains(&outer.display().to_string()))
        };
        if plan.is_data() && Some(plan) != outer_plan && !is_nested() {
            nested.insert(path);
        }
    }
    nested.into_iter().collect()
}

/// Returns the directories that become volumes and are mounted by a global service. Each node gets its own
/// copy of such a volume.
pub(super) fn per_node_volumes(stack: &StackSpec, plans: &BTreeMap<String, BindPlan>) -> BTreeSet<String> {
    let globals = stack.services.values().filter(|service| service.mode.is_global());
    let binds = globals.flat_map(|service| shoal_core::data::host_paths::binds(&service.task.container));
    let roots = binds.filter_map(|(path, _)| match plans.get(path)? {
        BindPlan::Volume { root } => Some(root.clone()),
        _ => None,
    });
    roots.collect()
}

/// Returns `path` relative to its ancestor `dir`.
pub(super) fn relative_to<'a>(path: &'a str, dir: &str) -> &'a str {
    path.strip_prefix(dir).unwrap_or(path).trim_start_matches('/')
}

fn normalize(target: &str) -> String {
    target.trim_end_matches('/').to_owned()
}

struct Rewriter<'a> {
    stack: &'a str,
    project: &'a Project,
    plans: &'a BTreeMap<String, BindPlan>,
    images: &'a Images,
    per_node: BTreeSet<String>,
}

impl Rewriter<'_> {
    fn rewrite(&self, mount: &mut Mount) {
        let MountSource::Bind { path, .. } = &mut mount.source else {
            return;
        };
        match (self.plans.get(path), self.images.get(path)) {
            (Some(BindPlan::Existing { path: existing, .. }), _) => path.clone_from(existing),
            (Some(BindPlan::Volume { root }), _) => mount.source = self.volume(root, relative_to(path, root)),
            (Some(BindPlan::Shipped), Some(image)) => {
                mount.read_only = true;
                mount.source = MountSource::Image {
                    image: image.reference.clone(),
                    digest: shoal_core::model::project_digest(&image.reference).map(str::to_owned),
                    subpath: Some(PROJECT_CONTENT.to_owned()),
                };
            }
            _ => {}
        }
    }

    /// Returns the mounts for the data directories nested in a bind that becomes an image or a volume.
    fn inner_mounts(&self, mount: &Mount) -> Vec<Mount> {
        let MountSource::Bind { path, .. } = &mount.source else {
            return Vec::new();
        };
        if !matches!(
            self.plans.get(path),
            Some(BindPlan::Shipped | BindPlan::Volume { .. })
        ) {
            return Vec::new();
        }
        let inner = inner_data(self.plans, path).into_iter().map(|data| {
            let mut inner = Mount {
                source: MountSource::bind(data, true),
                target: format!("{}/{}", normalize(&mount.target), relative_to(data, path)),
                read_only: mount.read_only,
            };
            self.rewrite(&mut inner);
            inner
        });
        inner.collect()
    }

    fn volume(&self, root: &str, subpath: &str) -> MountSource {
        let mut labels = Labels::new();
        if !self.per_node.contains(root) {
            labels.insert(PROJECT_FOLDER_LABEL.to_owned(), self.project.relative(root));
        }
        if let Some(seed) = self.images.get(root) {
            labels.insert(PROJECT_SEED_LABEL.to_owned(), seed.reference.clone());
        }
        MountSource::Volume {
            name: Some(self.project.volume_name(self.stack, root)),
            // Like a bind, the volume must hide the image's files.
            no_copy: true,
            subpath: Some(self.project.data_file_name(root).unwrap_or(subpath).to_owned())
                .filter(|subpath| !subpath.is_empty()),
            driver: VolumeDriver::default(),
            labels,
        }
    }
}
