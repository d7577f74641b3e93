//! Rewrites the binds of a stack into the mounts that their fates call for.
//!
//! A folder that contains a data folder does not include that data. It gets a second mount in that place, so that the
//! container sees the same tree as with a bind.

use super::binds::{Fate, Project, below};
use shoal_core::model::{
    Labels, Mount, MountSource, PROJECT_CONTENT, PROJECT_FOLDER_LABEL, PROJECT_SEED_LABEL, StackSpec,
    VolumeDriver,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

/// The project image of each shipped path, and the seed of each volume's root folder that has one.
pub(super) type Images = BTreeMap<String, Image>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Image {
    /// With a digest.
    pub(super) reference: String,
    /// The size of the files, unless the running stack has them already.
    pub(super) bytes: Option<u64>,
}

pub(super) fn rewrite(
    stack: &mut StackSpec,
    project: &Project,
    fates: &BTreeMap<String, Fate>,
    images: &Images,
) {
    let per_node = per_node_volumes(stack, fates);
    let rewriter = Rewriter {
        stack: &stack.name,
        project,
        fates,
        images,
        per_node,
    };
    for service in stack.services.values_mut() {
        let mounts = &mut service.task.container.mounts;
        let mut targets: BTreeSet<String> = mounts.iter().map(|mount| normal(&mount.target)).collect();
        let mut added = Vec::new();
        for mount in mounts.iter_mut() {
            let inner = rewriter.inner_mounts(mount).into_iter();
            added.extend(inner.filter(|inner| targets.insert(inner.target.clone())));
            rewriter.rewrite(mount);
        }
        mounts.extend(added);
    }
}

/// Returns the outermost data folders in `folder` that are stored apart from it.
pub(super) fn inner_data<'a>(fates: &'a BTreeMap<String, Fate>, folder: &str) -> Vec<&'a String> {
    let own = fates.get(folder);
    let mut found: BTreeSet<&String> = BTreeSet::new();
    for (path, fate) in below(fates, folder) {
        let is_nested = || {
            Path::new(path)
                .ancestors()
                .any(|outer| found.contains(&outer.display().to_string()))
        };
        if fate.is_data() && Some(fate) != own && !is_nested() {
            found.insert(path);
        }
    }
    found.into_iter().collect()
}

/// Returns the root folders of the volumes that a global service mounts. Each node gets its own copy of those.
pub(super) fn per_node_volumes(stack: &StackSpec, fates: &BTreeMap<String, Fate>) -> BTreeSet<String> {
    let globals = stack.services.values().filter(|service| service.mode.is_global());
    let binds = globals.flat_map(|service| shoal_core::host_paths::binds(&service.task.container));
    let roots = binds.filter_map(|(path, _)| match fates.get(path)? {
        Fate::Volume { root } => Some(root.clone()),
        _ => None,
    });
    roots.collect()
}

/// Returns `path` relative to a folder that contains it.
pub(super) fn inside<'a>(path: &'a str, folder: &str) -> &'a str {
    path.strip_prefix(folder).unwrap_or(path).trim_start_matches('/')
}

fn normal(target: &str) -> String {
    target.trim_end_matches('/').to_owned()
}

struct Rewriter<'a> {
    stack: &'a str,
    project: &'a Project,
    fates: &'a BTreeMap<String, Fate>,
    images: &'a Images,
    per_node: BTreeSet<String>,
}

impl Rewriter<'_> {
    fn rewrite(&self, mount: &mut Mount) {
        let MountSource::Bind { path, .. } = &mut mount.source else {
            return;
        };
        match (self.fates.get(path), self.images.get(path)) {
            (Some(Fate::Kept { path: kept, .. }), _) => path.clone_from(kept),
            (Some(Fate::Volume { root }), _) => mount.source = self.volume(root, inside(path, root)),
            (Some(Fate::Shipped), Some(image)) => {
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

    /// Returns the mounts of the data folders in a bind that stops being a host path.
    fn inner_mounts(&self, mount: &Mount) -> Vec<Mount> {
        let MountSource::Bind { path, .. } = &mount.source else {
            return Vec::new();
        };
        if !matches!(self.fates.get(path), Some(Fate::Shipped | Fate::Volume { .. })) {
            return Vec::new();
        }
        let inner = inner_data(self.fates, path).into_iter().map(|data| {
            let mut inner = Mount {
                source: MountSource::bind(data, true),
                target: format!("{}/{}", normal(&mount.target), inside(data, path)),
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
            // A bind hides the image's files.
            no_copy: true,
            subpath: Some(subpath.to_owned()).filter(|subpath| !subpath.is_empty()),
            driver: VolumeDriver::default(),
            labels,
        }
    }
}
