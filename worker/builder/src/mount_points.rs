//! Finds the paths that exist in a RUN step's container only because of its mounts, so that the step's layer
//! can leave them out.

use crate::tree;
use rustix::{fd::OwnedFd, fs::OFlags};
use shoal_images::building::MountParent;
use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

/// The mount points that the runtime adds to every container.
const RUNTIME_MOUNTS: [&str; 6] = [
    "proc",
    "sys",
    "dev",
    "etc/hosts",
    "etc/hostname",
    "etc/resolv.conf",
];

/// The mount points of a step, without symlinks and without a leading slash, and the directories above them.
#[derive(Debug, Default)]
pub(crate) struct MountPoints {
    pub(crate) targets: Vec<PathBuf>,
    pub(crate) parents: Vec<MountParent>,
}

impl MountPoints {
    /// Resolves the step's mount `targets`, and the runtime's, in the image that the step starts from. Blocks.
    pub(crate) fn find(image: &OwnedFd, targets: &[PathBuf]) -> Result<Self, String> {
        let all = targets
            .iter()
            .map(PathBuf::as_path)
            .chain(RUNTIME_MOUNTS.iter().map(Path::new));
        let targets: Vec<PathBuf> = all
            .map(|target| tree::resolve(image, target))
            .collect::<Result<_, _>>()?;
        let parents: BTreeSet<&Path> = targets
            .iter()
            .flat_map(|target| target.ancestors().skip(1))
            .collect();
        let parents = parents.into_iter().map(|path| {
            let stat = tree::open(image, path, OFlags::PATH).and_then(rustix::fs::fstat);
            MountParent {
                path: path.to_owned(),
                before: stat.ok().map(|stat| (stat.st_mode, stat.st_uid, stat.st_gid)),
            }
        });
        let parents = parents.collect();
        Ok(Self { targets, parents })
    }
}
