//! Finds the plugins that run on the host, in Docker's directories and in Docker's order.
//!
//! A plugin has a socket `NAME.sock`, a file `NAME.spec` with its URL, or a file `NAME.json` that may add TLS
//! settings. Each may also be in a subdirectory `NAME`. All functions block.

use std::collections::BTreeSet;
use std::fs::{self, File, Metadata};
use std::io::Read;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use reqwest::Url;
use serde::Deserialize;
use shoal_images::image::go_json;

use super::PluginError;
use super::managed::PropagatedMount;

/// Maximum size of a `.spec` or `.json` file, which holds a URL and three paths.
const MAX_FILE_BYTES: u64 = 64 << 10;

/// The directories in which plugins announce themselves.
#[derive(Debug)]
pub(crate) struct PluginDirs {
    pub(crate) sockets: PathBuf,
    pub(crate) specs: Vec<PathBuf>,
}

/// How to reach one run of a plugin.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Endpoint {
    pub(super) address: Address,
    /// The inode and change time of the socket or file. A plugin that restarts creates a new socket, and must
    /// be activated again.
    pub(super) instance: (u64, i64, i64),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Address {
    Unix(PathBuf),
    /// The socket of a managed plugin, and the directory through which its mounts reach the host.
    Managed(PathBuf, Option<PropagatedMount>),
    /// `http://HOST:PORT` or `https://HOST:PORT`.
    Tcp(String, TlsSettings),
}

/// `TLSConfig` of a `.json` file. An empty path is unset.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct TlsSettings {
    #[serde(rename = "CAFile")]
    pub(super) ca_file: String,
    pub(super) cert_file: String,
    pub(super) key_file: String,
    pub(super) insecure_skip_verify: bool,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct JsonFile {
    #[serde(rename = "Addr")]
    address: String,
    #[serde(rename = "TLSConfig")]
    tls: Option<TlsSettings>,
}

impl Default for PluginDirs {
    fn default() -> Self {
        Self {
            sockets: "/run/docker/plugins".into(),
            specs: vec!["/etc/docker/plugins".into(), "/usr/lib/docker/plugins".into()],
        }
    }
}

impl Endpoint {
    pub(super) fn new(address: Address, file: &Metadata) -> Self {
        Self {
            address,
            instance: (file.ino(), file.ctime(), file.ctime_nsec()),
        }
    }
}

impl PluginDirs {
    /// Returns the names that may belong to plugins.
    pub(super) fn names(&self) -> BTreeSet<String> {
        let dirs = std::iter::once(&self.sockets).chain(&self.specs);
        let entries = dirs.flat_map(fs::read_dir).flatten().flatten();
        let stem = |file: String| {
            let mut stems = [".sock", ".spec", ".json"].into_iter();
            let stem = stems.find_map(|extension| file.strip_suffix(extension));
            stem.unwrap_or(&file).to_owned()
        };
        let files = entries.filter_map(|entry| entry.file_name().into_string().ok());
        files.map(stem).collect()
    }

    pub(super) fn find(&self, name: &str) -> Result<Endpoint, PluginError> {
        let plugin = name.to_owned();
        if matches!(name, "" | "local") || name.starts_with('.') || name.contains('/') {
            return Err(PluginError::NotFound { plugin });
        }
        let existing = |dir: &Path, extension: &str| {
            let file = format!("{name}.{extension}");
            let paths = [dir.join(&file), dir.join(name).join(&file)].into_iter();
            paths.filter_map(|path| Some((fs::metadata(&path).ok()?, path)))
        };
        let mut sockets = existing(&self.sockets, "sock");
        if let Some((metadata, path)) = sockets.find(|(metadata, _)| metadata.file_type().is_socket()) {
            return Ok(Endpoint::new(Address::Unix(path), &metadata));
        }
        let mut files = self
            .specs
            .iter()
            .flat_map(|dir| existing(dir, "spec").chain(existing(dir, "json")));
        let Some((metadata, file)) = files.find(|(metadata, _)| metadata.is_file()) else {
            return Err(PluginError::NotFound { plugin });
        };
        match read_address(&file) {
            Ok(address) => Ok(Endpoint::new(address, &metadata)),
            Err(problem) => Err(PluginError::File {
                plugin,
                file,
                problem,
            }),
        }
    }
}

fn read_address(file: &Path) -> Result<Address, String> {
    let mut text = String::new();
    File::open(file)
        .and_then(|file| file.take(MAX_FILE_BYTES).read_to_string(&mut text))
        .map_err(|error| error.to_string())?;
    if file.extension().is_some_and(|extension| extension == "json") {
        parse_json(&text)
    } else {
        parse_url(text.trim(), TlsSettings::default())
    }
}

pub(super) fn parse_json(text: &str) -> Result<Address, String> {
    let file: JsonFile = go_json::from_slice(text.as_bytes()).map_err(|error| error.to_string())?;
    let tls = file.tls.map(|tls| TlsSettings {
        // Docker does not verify the server if `TLSConfig` names no CA.
        insecure_skip_verify: tls.insecure_skip_verify || tls.ca_file.is_empty(),
        ..tls
    });
    parse_url(&file.address, tls.unwrap_or_default())
}

/// Parses a plugin's URL. As in Docker, only `https` uses TLS, and a path after the host is ignored.
pub(super) fn parse_url(text: &str, tls: TlsSettings) -> Result<Address, String> {
    let invalid =
        || format!("expected unix:///PATH, tcp://HOST:PORT or https://HOST:PORT, found {text:.200}");
    let (scheme, rest) = match text.split_once("://").ok_or_else(invalid)? {
        ("unix", path) if path.starts_with('/') => return Ok(Address::Unix(path.into())),
        ("tcp" | "http", rest) => ("http", rest),
        ("https", rest) => ("https", rest),
        _ => return Err(invalid()),
    };
    let url = Url::parse(&format!("{scheme}://{rest}")).map_err(|_syntax| invalid())?;
    Ok(Address::Tcp(url.origin().ascii_serialization(), tls))
}
