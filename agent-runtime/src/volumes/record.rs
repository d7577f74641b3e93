//! A volume's metadata file: its creation time, labels and options.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use serde::{Deserialize, Serialize};
use shoal_images::content::disk::{DiskError, DiskResult};
use shoal_images::content::sync_directory;

use super::plugin::MountRecord;
use super::{VolumeError, VolumeSpec};
use crate::plugins::plugin_name;

/// The version of a local volume's record.
const LOCAL_VERSION: u32 = 1;

/// The version of a plugin volume's record. Earlier releases reject it instead of treating the volume as local.
const VERSION: u32 = 2;

/// Maximum record size. Labels come from a user's spec, which has a smaller limit.
const MAX_BYTES: u64 = 1 << 20;

/// The contents of `volume.json`, next to `_data`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct VolumeRecord {
    version: u32,
    pub(super) created_at: String,
    #[serde(default)]
    pub(super) labels: BTreeMap<String, String>,
    #[serde(default)]
    pub(super) options: BTreeMap<String, String>,
    /// The plugin's name; empty for `local`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) driver: String,
    /// The scope that the plugin reported.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) scope: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) mount: Option<MountRecord>,
}

impl VolumeRecord {
    pub(super) fn new(created_at: String, spec: VolumeSpec) -> Self {
        let plugin = plugin_name(&spec.driver);
        Self {
            version: plugin.map_or(LOCAL_VERSION, |_| VERSION),
            driver: plugin.unwrap_or_default().to_owned(),
            scope: String::new(),
            mount: None,
            created_at,
            labels: spec.labels,
            options: spec.options,
        }
    }

    /// Returns the record of a volume that is created now.
    pub(super) fn now(spec: VolumeSpec) -> Self {
        Self::new(jiff::Timestamp::now().to_string(), spec)
    }

    pub(super) fn read(dir: &Path, name: &str) -> Result<Self, VolumeError> {
        use std::io::Read;
        let path = dir.join("volume.json");
        let disk = |source| VolumeError::Disk {
            name: name.to_owned(),
            source,
        };
        let file = File::open(&path).on("open", &path).map_err(disk)?;
        let mut bytes = Vec::new();
        file.take(MAX_BYTES)
            .read_to_end(&mut bytes)
            .on("read", &path)
            .map_err(disk)?;
        let record: Self = serde_json::from_slice(&bytes).map_err(|source| VolumeError::Record {
            name: name.to_owned(),
            source,
        })?;
        if record.version > VERSION {
            return Err(VolumeError::Version {
                name: name.to_owned(),
                found: record.version,
            });
        }
        Ok(record)
    }

    /// Writes the record atomically.
    pub(super) fn write(&self, dir: &Path) -> Result<(), DiskError> {
        let path = dir.join("volume.json");
        let new = dir.join("volume.json.new");
        let bytes = serde_json::to_vec(self)
            .map_err(std::io::Error::from)
            .on("write", &path)?;
        // Options may contain a password.
        let mut private = File::options();
        private.write(true).create(true).truncate(true).mode(0o600);
        let mut file = private.open(&new).on("create", &new)?;
        file.write_all(&bytes)
            .and_then(|()| file.sync_all())
            .on("write", &new)?;
        std::fs::rename(&new, &path).on("create", &path)?;
        sync_directory(dir)
    }
}
