//! Downloads files for `ADD <url>`.
//!
//! The node performs the download, as for image pulls. The modification time comes from `Last-Modified`, so
//! that an unchanged file yields the same layer.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use reqwest::{Url, header};
use sha2::{Digest as _, Sha256};
use tokio::io::AsyncWriteExt;

use crate::image::{Digest, Images};
use crate::registry::next_chunk;

/// Maximum download size, the same as the limit for a layer.
const MAX_BYTES: u64 = 16 << 30;

/// An error from downloading a file.
#[derive(Debug, thiserror::Error)]
pub enum DownloadError {
    #[error("{url} is not a valid URL")]
    InvalidUrl { url: String },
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

/// A downloaded file.
#[derive(Debug, Clone)]
pub struct Downloaded {
    /// File name in the target directory: the last segment of the URL.
    pub name: String,
    /// Digest of the content.
    pub digest: Digest,
}

impl Images {
    /// Downloads a file into `directory`.
    ///
    /// # Errors
    /// Fails if the request fails or the file cannot be written.
    pub async fn download(&self, url: &str, directory: &Path) -> Result<Downloaded, DownloadError> {
        let invalid_url = || DownloadError::InvalidUrl { url: url.to_owned() };
        let parsed = Url::parse(url).map_err(|_malformed| invalid_url())?;
        let name = file_name(parsed.path());
        let failed = |source| DownloadError::Request {
            url: url.to_owned(),
            source,
        };
        let mut response = self.client().get_file(parsed).await.map_err(failed)?;
        if !response.status().is_success() {
            let url = url.to_owned();
            let status = response.status().as_u16();
            return Err(DownloadError::Status { url, status });
        }
        let modified = response.headers().get(header::LAST_MODIFIED);
        let modified = modified.and_then(|value| parse_http_date(value.to_str().ok()?));
        let disk = |source| DownloadError::Disk {
            url: url.to_owned(),
            source,
        };
        let path: PathBuf = directory.join(&name);
        let mut options = tokio::fs::OpenOptions::new();
        // Docker also creates downloaded files with mode 0600.
        let created = options.write(true).create_new(true).mode(0o600).open(&path);
        let mut file = created.await.map_err(disk)?;
        let mut hasher = Sha256::new();
        let mut bytes = 0;
        while let Some(chunk) = next_chunk(&mut response).await.map_err(failed)? {
            bytes += chunk.len() as u64;
            if bytes > MAX_BYTES {
                return Err(DownloadError::TooLarge { url: url.to_owned() });
            }
            hasher.update(&chunk);
            file.write_all(&chunk).await.map_err(disk)?;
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

/// Returns the last segment of a URL's path after percent-decoding, or BuildKit's name for a URL without one.
fn file_name(path: &str) -> String {
    let mut pieces = path.split('%');
    let mut decoded = pieces.next().unwrap_or_default().as_bytes().to_vec();
    for piece in pieces {
        match piece
            .get(..2)
            .and_then(|digits| u8::from_str_radix(digits, 16).ok())
        {
            Some(byte) => decoded.extend([byte].iter().chain(&piece.as_bytes()[2..])),
            None => decoded.extend(b"%".iter().chain(piece.as_bytes())),
        }
    }
    let decoded = String::from_utf8_lossy(&decoded);
    let name = decoded.rsplit('/').find(|name| !name.is_empty());
    let name = name.filter(|name| !matches!(*name, "." | ".."));
    name.unwrap_or("__unnamed__").to_owned()
}

/// Parses an HTTP date (RFC 9110, section 5.6.7). The obsolete formats are not supported.
fn parse_http_date(text: &str) -> Option<SystemTime> {
    let time = jiff::fmt::rfc2822::parse(text.trim()).ok()?;
    Some(time.timestamp().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_the_file_after_the_last_segment() {
        for (path, expect) in [
            ("/a/b%20c.txt", "b c.txt"),
            ("/a/b/", "b"),
            ("/a%2F..%2Fb", "b"),
            ("/a%2F..", "__unnamed__"),
            ("/100%", "100%"),
            ("/", "__unnamed__"),
        ] {
            assert_eq!(file_name(path), expect);
        }
    }
}
