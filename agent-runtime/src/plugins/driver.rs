//! The calls of Docker's `VolumeDriver` protocol.
//!
//! `VolumeDriver.Path` is not needed, because `Mount` returns the path.

use std::collections::BTreeMap;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Value, json};

use super::PluginError;
use super::client::{Call, printable};
use super::discovery::{Address, Endpoint};

/// Timeout of the calls that a plugin answers from memory.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// Docker's timeouts: the long one for `Create` and `Mount`, the short one for the other calls.
const LONG_TIMEOUT: Duration = Duration::from_secs(120);
const SHORT_TIMEOUT: Duration = Duration::from_secs(60);

/// A volume plugin.
#[derive(Debug)]
pub(crate) struct Driver {
    name: String,
    address: Address,
}

/// The union of all responses.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct Response {
    implements: Vec<String>,
    capabilities: Capabilities,
    volume: Option<IgnoredAny>,
    volumes: Vec<ListedVolume>,
    mountpoint: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Capabilities {
    scope: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct ListedVolume {
    name: String,
}

impl Driver {
    pub(super) fn new(name: &str, endpoint: Endpoint) -> Self {
        Self {
            name: name.to_owned(),
            address: endpoint.address,
        }
    }

    /// Performs the handshake, and checks that the plugin provides volumes.
    pub(super) async fn activate(&self) -> Result<(), PluginError> {
        let response: Response = self.call("Plugin.Activate", HANDSHAKE_TIMEOUT, json!({})).await?;
        if response.implements.iter().any(|kind| kind == "VolumeDriver") {
            return Ok(());
        }
        Err(PluginError::NotVolumeDriver {
            plugin: self.name.clone(),
            found: printable(&response.implements.join(", ")),
        })
    }

    /// Returns `global` or `local`. The call is optional, so any response but `global` means `local`.
    pub(crate) async fn scope(&self) -> Result<&'static str, PluginError> {
        let response = self.call::<Response>("VolumeDriver.Capabilities", HANDSHAKE_TIMEOUT, json!({}));
        match response.await {
            Ok(response) if response.capabilities.scope.eq_ignore_ascii_case("global") => Ok("global"),
            Ok(_) | Err(PluginError::Rejected { .. } | PluginError::Malformed { .. }) => Ok("local"),
            Err(error) => Err(error),
        }
    }

    /// Creates a volume unless the plugin has it. Many plugins reject a repeated `Create`.
    pub(crate) async fn ensure(
        &self,
        volume: &str,
        options: &BTreeMap<String, String>,
    ) -> Result<(), PluginError> {
        if self.has(volume).await? {
            return Ok(());
        }
        let request = json!({"Name": volume, "Opts": options});
        match self
            .call::<IgnoredAny>("VolumeDriver.Create", LONG_TIMEOUT, request)
            .await
        {
            // Another node may have created it in the meantime.
            Err(PluginError::Rejected { .. }) if self.has(volume).await.unwrap_or(false) => Ok(()),
            result => result.map(drop),
        }
    }

    /// Mounts a volume and returns its path on the host.
    pub(crate) async fn mount(&self, volume: &str, id: &str) -> Result<PathBuf, PluginError> {
        let call = self.prepare("VolumeDriver.Mount", LONG_TIMEOUT);
        let response: Response = call
            .send(&self.address, &json!({"Name": volume, "ID": id}))
            .await?;
        self.host_path(Path::new(&response.mountpoint))
            .map_err(|expected| {
                call.malformed(&format!("expected {expected}, found {:?}", response.mountpoint))
            })
    }

    pub(crate) async fn unmount(&self, volume: &str, id: &str) -> Result<(), PluginError> {
        let request = json!({"Name": volume, "ID": id});
        let response = self.call::<IgnoredAny>("VolumeDriver.Unmount", SHORT_TIMEOUT, request);
        response.await.map(drop)
    }

    /// Removes a volume. Succeeds if the plugin does not have it, for example after another node removed it.
    pub(crate) async fn remove(&self, volume: &str) -> Result<(), PluginError> {
        let request = json!({"Name": volume});
        match self
            .call::<IgnoredAny>("VolumeDriver.Remove", SHORT_TIMEOUT, request)
            .await
        {
            Err(PluginError::Rejected { .. }) if self.is_unlisted(volume).await => Ok(()),
            result => result.map(drop),
        }
    }

    /// Returns the host directory that must contain the plugin's mounts.
    pub(crate) fn mount_root(&self) -> &Path {
        match &self.address {
            Address::Managed(_, Some(propagated)) => &propagated.host,
            Address::Managed(_, None) | Address::Unix(_) | Address::Tcp(..) => Path::new("/"),
        }
    }

    /// Returns whether the plugin has the volume. The protocol does not distinguish a missing volume from other
    /// errors.
    async fn has(&self, volume: &str) -> Result<bool, PluginError> {
        let request = json!({"Name": volume});
        match self
            .call::<Response>("VolumeDriver.Get", SHORT_TIMEOUT, request)
            .await
        {
            Ok(response) => Ok(response.volume.is_some()),
            Err(PluginError::Rejected { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    async fn is_unlisted(&self, volume: &str) -> bool {
        let response = self.call::<Response>("VolumeDriver.List", SHORT_TIMEOUT, json!({}));
        let response = response.await;
        response.is_ok_and(|response| response.volumes.iter().all(|listed| listed.name != volume))
    }

    /// Translates the plugin's path into the host's. An error describes the expected path.
    fn host_path(&self, path: &Path) -> Result<PathBuf, String> {
        if !path.is_absolute() || path.components().any(|part| part == Component::ParentDir) {
            return Err("an absolute Mountpoint without \"..\"".to_owned());
        }
        match &self.address {
            Address::Unix(_) | Address::Tcp(..) => Ok(path.to_owned()),
            Address::Managed(_, None) => Err("a plugin with a propagatedMount".to_owned()),
            Address::Managed(_, Some(propagated)) => match path.strip_prefix(&propagated.container) {
                Ok(relative) => Ok(propagated.host.join(relative)),
                Err(_) => Err(format!("a Mountpoint below {}", propagated.container.display())),
            },
        }
    }

    async fn call<T: DeserializeOwned>(
        &self,
        method: &'static str,
        timeout: Duration,
        request: Value,
    ) -> Result<T, PluginError> {
        self.prepare(method, timeout).send(&self.address, &request).await
    }

    fn prepare(&self, method: &'static str, timeout: Duration) -> Call<'_> {
        Call {
            plugin: &self.name,
            method,
            timeout,
        }
    }
}
