//! The spec from which a missing volume is created.
//!
//! It is stored in container specs and in the volume's record. An existing volume keeps its labels.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::Volume;

/// Settings for creating a volume.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeSpec {
    /// `local` or empty, which means `local`. No other driver is supported.
    #[serde(default)]
    pub driver: String,
    /// Driver options for mount(8): `type`, `device` and `o`.
    #[serde(default)]
    pub options: BTreeMap<String, String>,
    /// User-defined labels.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// The content with which the volume is created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seed: Option<Seed>,
}

/// A directory in an image on this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seed {
    /// The image's digest.
    pub image: String,
    pub path: PathBuf,
}

impl VolumeSpec {
    /// Returns a warning for each setting that the existing `volume` does not match.
    pub fn differences(&self, volume: &Volume) -> Vec<String> {
        let mut warnings = Vec::new();
        if !self.driver.is_empty() && self.driver != volume.driver {
            warnings.push(format!(
                "volume {} exists with driver {}: driver {} is ignored",
                volume.name, volume.driver, self.driver
            ));
        }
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
}
