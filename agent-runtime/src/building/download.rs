//! Files that a build takes from the web, for ADD.
//!
//! They are fetched by this node, as images are. A file has the time that its server says, so that the same file is the same
//! layer.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use reqwest::{Url, header};
use sha2::{Digest as _, Sha256};
use tokio::io::AsyncWriteExt;

use crate::image::{Digest, Images};
use crate::registry::next_chunk;

/// Larger files are refused: layers of images have no more.
const MAX_BYTES: u64 = 16 << 30;

/// Why a file could not be fetched.
#[derive(Debug, thiserror::Error)]
pub enum DownloadError {
    #[error("{url} is no address of a file; its name is the last part of the path")]
    Address { url: String },
    #[error("cannot fetch {url}")]
    Request {
        url: String,
        #[source]
        source: std::io::Error,
    },
    #[error("{url} cannot be fetched: the server answers {status}")]
    Status { url: String, status: u16 },
    #[error("{url} has more than {MAX_BYTES} bytes")]
    TooLarge { url: String },
    #[error("cannot store {url}")]
    Disk {
        url: String,
        #[source]
        source: std::io::Error,
    },
}

/// A file that was fetched.
#[derive(Debug, Clone)]
pub struct Downloaded {
    /// Its name in the directory, which is that of its address.
    pub name: String,
    /// Of its content.
    pub digest: Digest,
}

impl Images {
    /// Fetches a file into a directory.
    ///
    /// # Errors
    /// When its server does not give it, or it cannot be written.
    pub async fn download(&self, url: &str, directory: &Path) -> Result<Downloaded, DownloadError> {
        let address = || DownloadError::Address { url: url.to_owned() };
        let parsed = Url::parse(url).map_err(|_malformed| address())?;
        let name = parsed.path_segments().and_then(|mut parts| parts.next_back());
        let name = name.filter(|name| !matches!(*name, "" | "." | ".."));
        let name = name.ok_or_else(address)?.to_owned();
        let failed = |source| DownloadError::Request {
            url: url.to_owned(),
            source,
        };
        let mut response = self.client().get_file(parsed).await.map_err(failed)?;
        if !response.status().is_success() {
            let (url, status) = (url.to_owned(), response.status().as_u16());
            return Err(DownloadError::Status { url, status });
        }
        let modified = response.headers().get(header::LAST_MODIFIED);
        let modified = modified.and_then(|value| http_time(value.to_str().ok()?));
        let disk = |source| DownloadError::Disk {
            url: url.to_owned(),
            source,
        };
        let path: PathBuf = directory.join(&name);
        let mut options = tokio::fs::OpenOptions::new();
        // What Docker gives such files.
        let created = options.write(true).create_new(true).mode(0o600).open(&path);
        let mut file = created.await.map_err(disk)?;
        let (mut hasher, mut bytes) = (Sha256::new(), 0);
        while let Some(piece) = next_chunk(&mut response).await.map_err(failed)? {
            bytes += piece.len() as u64;
            if bytes > MAX_BYTES {
                return Err(DownloadError::TooLarge { url: url.to_owned() });
            }
            hasher.update(&piece);
            file.write_all(&piece).await.map_err(disk)?;
        }
        file.flush().await.map_err(disk)?;
        let file = file.into_std().await;
        let time = modified.unwrap_or(SystemTime::UNIX_EPOCH);
        file.set_modified(time).map_err(disk)?;
        Ok(Downloaded {
            name,
            digest: Digest::from_hasher(hasher),
        })
    }
}

/// A time of RFC 9110, section 5.6.7, of which the older forms are passed over.
fn http_time(text: &str) -> Option<SystemTime> {
    let time = jiff::fmt::rfc2822::parse(text.trim()).ok()?;
    Some(time.timestamp().into())
}
