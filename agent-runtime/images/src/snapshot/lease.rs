//! The lease file, which records the images that a snapshot uses. It is stored in the snapshot's directory,
//! so both appear and disappear in one rename.
//!
//! It is synced only for durable snapshots. After a power failure no container is running, and a directory
//! with a damaged lease is simply released.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::content::disk::{DiskError, DiskResult};
use crate::image::Digest;

const FILE: &str = "lease.json";

const VERSION: u32 = 1;

/// Maximum size of a lease, enough for many images of 500 layers at 75 bytes each.
const MAX_BYTES: u64 = 4 << 20;

/// A container's claim on its images, which protects them from removal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Lease {
    version: u32,
    pub(crate) image: Digest,
    /// Chain IDs of the root file system's layers, topmost first.
    pub(crate) lowers: Vec<Digest>,
    /// Additional images mounted in the container.
    #[serde(default)]
    pub(crate) mounted: Vec<MountedImage>,
    /// Whether the snapshot outlives its container.
    #[serde(default)]
    pub(crate) kept: bool,
}

/// An image that a container mounts in addition to its root file system.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct MountedImage {
    /// The requested digest: of the manifest, or of an index that lists it.
    pub(crate) asked: Digest,
    pub(crate) image: Digest,
    /// Chain IDs of the image's layers, topmost first.
    pub(crate) layers: Vec<Digest>,
}

impl Lease {
    pub(crate) fn new(image: Digest, lowers: Vec<Digest>, mounted: Vec<MountedImage>) -> Self {
        Self {
            version: VERSION,
            image,
            lowers,
            mounted,
            kept: false,
        }
    }

    /// Returns whether the container uses the image with this manifest digest.
    pub(crate) fn holds(&self, image: &Digest) -> bool {
        self.image == *image || self.mounted.iter().any(|mounted| mounted.image == *image)
    }

    /// Returns the mounted image that was requested by this digest.
    pub(super) fn mounted_as(&self, requested: &Digest) -> Option<&MountedImage> {
        self.mounted.iter().find(|mounted| mounted.asked == *requested)
    }

    /// Returns the chain IDs of all layers in use.
    pub(crate) fn layers(&self) -> impl Iterator<Item = &Digest> {
        let mounted = self.mounted.iter().flat_map(|mounted| &mounted.layers);
        self.lowers.iter().chain(mounted)
    }

    /// Writes the lease to a staging directory.
    pub(super) fn write(&self, dir: &Path) -> Result<(), DiskError> {
        let path = dir.join(FILE);
        let bytes = serde_json::to_vec(self)
            .map_err(std::io::Error::from)
            .on("write", &path)?;
        std::fs::write(&path, bytes).on("write", &path)
    }

    /// Syncs the lease file in a container's directory.
    pub(super) fn sync(dir: &Path) -> Result<(), DiskError> {
        let path = dir.join(FILE);
        File::open(&path)
            .and_then(|file| file.sync_all())
            .on("sync", &path)
    }

    /// Reads the lease in a snapshot directory. Returns `None` if it is missing or damaged.
    pub(super) fn read(dir: &Path) -> Result<Option<Self>, DiskError> {
        let path = dir.join(FILE);
        let file = match File::open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
            Err(source) => return Err(DiskError::new("open", &path, source)),
        };
        let mut bytes = Vec::new();
        file.take(MAX_BYTES).read_to_end(&mut bytes).on("read", &path)?;
        match serde_json::from_slice::<Self>(&bytes) {
            Ok(lease) if lease.version <= VERSION => Ok(Some(lease)),
            Ok(lease) => {
                let text = format!("version {} is newer than this program; upgrade it", lease.version);
                Err(DiskError::new("read", &path, std::io::Error::other(text)))
            }
            Err(error) => {
                tracing::warn!(
                    path = %path.display(),
                    error = &error as &dyn std::error::Error,
                    "a snapshot's lease file is damaged"
                );
                Ok(None)
            }
        }
    }
}

/// Returns the ID and lease of every snapshot, sorted by ID.
pub(crate) fn list(containers: &Path) -> Result<Vec<(String, Lease)>, DiskError> {
    let mut leases = Vec::new();
    for entry in std::fs::read_dir(containers).on("list", containers)? {
        let entry = entry.on("list", containers)?;
        let Ok(id) = entry.file_name().into_string() else {
            continue;
        };
        if let Some(lease) = Lease::read(&entry.path())? {
            leases.push((id, lease));
        }
    }
    leases.sort_by(|a, b| a.0.cmp(&b.0));
    Ok(leases)
}
