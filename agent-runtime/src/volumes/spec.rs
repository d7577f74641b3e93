//! The spec from which a missing volume is created.
//!
//! It is stored in container specs and in the volume's record. An existing volume keeps its labels.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::options::LOCAL;
use super::{Volume, VolumeError};
use crate::plugins::plugin_name;

/// Settings for creating a volume.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeSpec {
    /// `local` or a plugin's name. If empty, a new volume is local, and an existing one may have any driver.
    #[serde(default)]
    pub driver: String,
    /// Driver options. `local` passes `type`, `device` and `o` to mount(8).
    #[serde(default)]
    pub options: BTreeMap<String, String>,
    /// User-defined labels.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// The content with which the volume is created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seed: Option<Seed>,
    /// Whether the volume stands for a folder that was bind-mounted, so that missing subpaths are created.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_project: bool,
}

/// A directory in an image on this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seed {
    /// The image's digest.
    pub image: String,
    pub path: PathBuf,
    /// When this image became the seed, in nanoseconds since the Unix epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chosen_at: Option<u64>,
}

impl VolumeSpec {
    /// Returns a warning for each setting that the existing `volume` does not match.
    pub fn differences(&self, volume: &Volume) -> Vec<String> {
        let mut warnings = Vec::new();
        for (setting, requested, actual) in [
            ("options", &self.options, &volume.options),
            ("labels", &self.labels, &volume.labels),
        ] {
            if !requested.is_empty() && requested != actual {
                warnings.push(format!(
                    "volume {0} exists with other {setting}, which it keeps; remove it (shoal volume \
                     rm {0}) to have it recreated",
                    volume.name
                ));
            }
        }
        warnings
    }

    /// Returns the existing `volume`, unless this spec asks for another driver. Options without a driver are
    /// those of `local`.
    pub(super) fn check_driver(&self, volume: Volume) -> Result<Volume, VolumeError> {
        let expected = plugin_name(&self.driver).unwrap_or(LOCAL);
        if expected == volume.driver || (self.driver.is_empty() && self.options.is_empty()) {
            return Ok(volume);
        }
        Err(VolumeError::OtherDriver {
            name: volume.name,
            expected: expected.to_owned(),
            found: volume.driver,
        })
    }
}
