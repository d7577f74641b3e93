//! The configuration of a managed Docker plugin, and the settings that change it.

use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;
use serde_json::Value;

const CONFIG_MEDIA_TYPE: &str = "application/vnd.docker.plugin.v1+json";
const VOLUME_DRIVER: &str = "docker.volumedriver/";

/// The field names are Docker's keys in lower case; see `normalize`.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct PluginConfig {
    pub(super) description: String,
    pub(super) entrypoint: Vec<String>,
    pub(super) workdir: String,
    pub(super) args: Setting<Vec<String>>,
    pub(super) env: Vec<Setting<Option<String>>>,
    pub(super) interface: Interface,
    pub(super) linux: Linux,
    pub(super) mounts: Vec<PluginMount>,
    pub(super) network: Network,
    #[serde(rename = "ipchost")]
    pub(super) ipc_host: bool,
    #[serde(rename = "pidhost")]
    pub(super) pid_host: bool,
    #[serde(rename = "propagatedmount")]
    pub(super) propagated_mount: String,
}

/// The arguments, a variable's value, or a device's path.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Setting<T> {
    pub(super) name: String,
    settable: Vec<String>,
    #[serde(alias = "path")]
    pub(super) value: T,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Interface {
    pub(super) socket: String,
    types: Vec<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Linux {
    pub(super) capabilities: Vec<String>,
    #[serde(rename = "allowalldevices")]
    pub(super) allow_all_devices: bool,
    pub(super) devices: Vec<Setting<String>>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct PluginMount {
    name: String,
    settable: Vec<String>,
    pub(super) source: String,
    pub(super) destination: String,
    #[serde(rename = "type")]
    pub(super) kind: String,
    pub(super) options: Vec<String>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Network {
    #[serde(rename = "type")]
    pub(super) kind: String,
}

impl PluginConfig {
    /// Parses the configuration of a volume plugin, and rejects images and other plugins.
    pub(super) fn parse(manifest: &[u8], config: &[u8]) -> Result<Self> {
        let manifest = normalize(serde_json::from_slice(manifest)?);
        let media_type = &manifest["config"]["mediatype"];
        ensure!(
            media_type == CONFIG_MEDIA_TYPE,
            "it is not a plugin: expected the media type {CONFIG_MEDIA_TYPE}, found {media_type}"
        );
        let config = serde_json::from_slice(config).and_then(|value| Self::deserialize(normalize(value)));
        let config = config.context("its configuration is invalid")?;
        let Interface { socket, types } = &config.interface;
        ensure!(
            types.iter().any(|kind| kind.starts_with(VOLUME_DRIVER)),
            "only volume plugins are supported: expected the type {VOLUME_DRIVER}1.0, found {types:?}"
        );
        ensure!(
            !socket.is_empty() && !socket.contains('/'),
            "expected a file name as its socket, found {socket:?}"
        );
        Ok(config)
    }

    /// Applies `NAME[.FIELD]=VALUE`, as `docker plugin set` does.
    pub(super) fn apply(&mut self, setting: &str) -> Result<()> {
        let (key, value) = setting.split_once('=').unwrap_or((setting, ""));
        let is_target = |name: &str, settable: &[String], field: &str| {
            settable.iter().any(|allowed| allowed == field)
                && (key == name || key == format!("{name}.{field}"))
        };
        let devices = &mut self.linux.devices;
        if let Some(env) = self
            .env
            .iter_mut()
            .find(|it| is_target(&it.name, &it.settable, "value"))
        {
            env.value = Some(value.to_owned());
        } else if let Some(mount) = self
            .mounts
            .iter_mut()
            .find(|it| is_target(&it.name, &it.settable, "source"))
        {
            value.clone_into(&mut mount.source);
        } else if let Some(device) = devices
            .iter_mut()
            .find(|it| is_target(&it.name, &it.settable, "path"))
        {
            value.clone_into(&mut device.value);
        } else if is_target(&self.args.name, &self.args.settable, "value") {
            self.args.value = value.split_whitespace().map(str::to_owned).collect();
        } else {
            bail!(
                "it has no setting {key:?}: expected one of {:?}",
                self.setting_names()
            );
        }
        Ok(())
    }

    fn setting_names(&self) -> Vec<&String> {
        let env = self.env.iter().map(|it| (&it.name, &it.settable));
        let mounts = self.mounts.iter().map(|it| (&it.name, &it.settable));
        let devices = self.linux.devices.iter().map(|it| (&it.name, &it.settable));
        let all = env
            .chain(mounts)
            .chain(devices)
            .chain([(&self.args.name, &self.args.settable)]);
        all.filter(|(_, fields)| !fields.is_empty())
            .map(|(name, _)| name)
            .collect()
    }
}

/// Lower-cases all keys and drops nulls, because Docker ignores the case of keys and writes `null` for empty
/// lists. No key of the format is user data.
fn normalize(value: Value) -> Value {
    match value {
        Value::Array(items) => items.into_iter().map(normalize).collect(),
        Value::Object(fields) => {
            let present = fields.into_iter().filter(|(_, value)| !value.is_null());
            present
                .map(|(key, value)| (key.to_lowercase(), normalize(value)))
                .collect()
        }
        scalar => scalar,
    }
}
