//! A plugin that runs as a container of this runtime. A label of the container declares it.

use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use serde::Deserialize;
use sha2::{Digest, Sha256};
use shoal_run_dir::layout::{self, RunDir};

use super::discovery::{Address, Endpoint};
use super::plugin_name;

/// The label that makes a container a volume plugin. Its value is a JSON object with `name`, `socket` and an
/// optional `propagatedMount`.
pub const PLUGIN_LABEL: &str = "shoal.plugin";

/// The subdirectory of the run directory in which the plugin creates its socket.
pub(crate) const SOCKET_DIR: &str = "plugin";

/// Maximum length of a plugin's name, which is that of an image reference.
const MAX_NAME_BYTES: usize = 255;

#[derive(Debug, Clone)]
pub(crate) struct ManagedPlugin {
    name: String,
    socket: PathBuf,
    exit_file: PathBuf,
    pub(crate) propagated: Option<PropagatedMount>,
}

/// The directory in which a managed plugin's mounts are shared with the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PropagatedMount {
    pub(crate) container: PathBuf,
    /// The same for each container of the plugin, so that mounts and files survive a restart.
    pub(crate) host: PathBuf,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Declaration {
    name: String,
    socket: String,
    #[serde(default)]
    propagated_mount: String,
}

impl ManagedPlugin {
    /// Parses the label's value. `plugins_dir` is the parent of the propagated mounts on the host.
    pub(crate) fn parse(label: &str, run_dir: &RunDir, plugins_dir: &Path) -> Result<Self, String> {
        let declared: Declaration = serde_json::from_str(label).map_err(|error| error.to_string())?;
        let name = plugin_name(&declared.name).filter(|name| (1..=MAX_NAME_BYTES).contains(&name.len()));
        let name = name.ok_or_else(|| format!("expected a plugin's name, found {:?}", declared.name))?;
        if matches!(declared.socket.as_str(), "" | "." | "..") || declared.socket.contains('/') {
            return Err(format!(
                "expected the socket's file name, found {:?}",
                declared.socket
            ));
        }
        let propagated = (!declared.propagated_mount.is_empty()).then(|| PropagatedMount {
            container: Path::new("/").join(&declared.propagated_mount),
            host: plugins_dir.join(hex::encode(&Sha256::digest(name)[..8])),
        });
        Ok(Self {
            name: name.to_owned(),
            socket: run_dir.join(SOCKET_DIR).join(&declared.socket),
            exit_file: run_dir.join(layout::EXIT),
            propagated,
        })
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Returns the endpoint if the plugin has created its socket and has not exited.
    pub(super) fn endpoint(&self) -> Option<Endpoint> {
        let metadata = std::fs::symlink_metadata(&self.socket).ok()?;
        let address = Address::Managed(self.socket.clone(), self.propagated.clone());
        (metadata.file_type().is_socket() && !self.exit_file.exists())
            .then(|| Endpoint::new(address, &metadata))
    }
}
