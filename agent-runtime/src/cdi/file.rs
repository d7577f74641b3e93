//! The CDI file format, following version 1.1.0 of the specification.
//!
//! Unsupported edits are kept by name, so that a device that needs one is rejected instead of being partly
//! set up.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use super::yaml;

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct CdiFile {
    cdi_version: String,
    /// `vendor.com/class`.
    pub(super) kind: String,
    #[serde(default)]
    pub(super) devices: Vec<CdiDevice>,
    #[serde(default)]
    pub(super) container_edits: ContainerEdits,
}

#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct CdiDevice {
    #[serde(deserialize_with = "text")]
    pub(super) name: String,
    #[serde(default)]
    pub(super) container_edits: ContainerEdits,
}

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct ContainerEdits {
    /// `NAME=VALUE`.
    pub(super) env: Vec<String>,
    pub(super) device_nodes: Vec<DeviceNode>,
    pub(super) mounts: Vec<CdiMount>,
    pub(super) hooks: Vec<CdiHook>,
    pub(super) additional_gids: Vec<u32>,
    #[serde(flatten)]
    pub(super) others: BTreeMap<String, Value>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct DeviceNode {
    pub(super) path: String,
    /// Defaults to `path`.
    pub(super) host_path: Option<String>,
    /// `c`, `u` or `b`. The type and the device numbers default to those of the host's device.
    #[serde(rename = "type")]
    pub(super) kind: Option<String>,
    pub(super) major: Option<u32>,
    pub(super) minor: Option<u32>,
    pub(super) file_mode: Option<u32>,
    /// Any combination of `r`, `w` and `m`.
    pub(super) permissions: Option<String>,
    pub(super) uid: Option<u32>,
    pub(super) gid: Option<u32>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct CdiMount {
    pub(super) host_path: String,
    pub(super) container_path: String,
    #[serde(default)]
    pub(super) options: Vec<String>,
    #[serde(rename = "type")]
    pub(super) kind: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct CdiHook {
    pub(super) hook_name: String,
    pub(super) path: String,
    #[serde(default)]
    pub(super) args: Vec<String>,
    #[serde(default)]
    pub(super) env: Vec<String>,
    /// In seconds.
    pub(super) timeout: Option<i64>,
}

/// Deserializes any value as a string, because a device's name may be an unquoted number (a GPU index).
fn text<'de, D: serde::Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    Ok(match Value::deserialize(from)? {
        Value::String(text) => text,
        other => other.to_string(),
    })
}

impl CdiFile {
    /// Parses a YAML or JSON file (JSON is valid YAML).
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let file: Self = serde_json::from_value(yaml::read(text)?).map_err(|error| error.to_string())?;
        let is_supported = ["0.", "1."]
            .iter()
            .any(|major| file.cdi_version.starts_with(major));
        if !is_supported {
            return Err(format!(
                "expected a cdiVersion from 0.3.0 to 1.1.0, found {:?}",
                file.cdi_version
            ));
        }
        Ok(file)
    }
}
