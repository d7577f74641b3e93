//! What a volume is made with, if it is not there yet.
//!
//! Kept in the specs of containers and in the record of the volume; an existing volume keeps its labels.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::Volume;

/// What a volume is made with.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeSpec {
    /// Empty for `local`, the only one.
    #[serde(default)]
    pub driver: String,
    /// `type`, `device` and `o`, as mount(8) takes them.
    #[serde(default)]
    pub options: BTreeMap<String, String>,
    /// The user's own.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// The content with which the volume is created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seed: Option<Seed>,
}

/// A folder in an image of this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seed {
    /// The image's digest.
    pub image: String,
    pub path: PathBuf,
}

impl VolumeSpec {
    /// What an existing volume lacks of this, as a sentence for each.
    pub fn differences(&self, volume: &Volume) -> Vec<String> {
        let mut all = Vec::new();
        if !self.driver.is_empty() && self.driver != volume.driver {
            all.push(format!(
                "volume {} exists with driver {}: driver {} is ignored",
                volume.name, volume.driver, self.driver
            ));
        }
        for (word, asked, there) in [
            ("options", &self.options, &volume.options),
            ("labels", &self.labels, &volume.labels),
        ] {
            if !asked.is_empty() && asked != there {
                all.push(format!(
                    "volume {0} exists with other {word}, which it keeps; remove it (shoal volume rm {0}) to have it made anew",
                    volume.name
                ));
            }
        }
        all
    }
}
