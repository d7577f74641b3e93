//! `key.pem`: the node's private key, as PEM or, on a manager with autolock, sealed (encrypted) with the
//! unlock key.
//!
//! The private key proves the node's identity and encrypts all keys in the manager's directory, so sealing it
//! protects those too. The plain and sealed forms use the same file name, so a single rename switches between
//! them, or to a new unlock key, and leaves no older copy.

use crate::files::{FileError, write_file};
use shoal_core::model::ClusterId;
use shoal_core::request::{UNLOCK_KEY_DIGITS, UNLOCK_KEY_PREFIX};
use shoal_manager::storage::WrappingKey;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fmt, str::FromStr};

/// First line of a sealed file. The second line is the sealed PEM in hexadecimal.
const SEALED_HEADER: &str = "shoal locked key 1\n";

/// A well-formed unlock key. It is never printed.
#[derive(Clone, PartialEq, Eq)]
pub struct UnlockKey(String);

/// A malformed unlock key. The input is not included, because it may be the real key with a typo.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the unlock key is malformed: expected {UNLOCK_KEY_PREFIX} and {UNLOCK_KEY_DIGITS} characters 0-9 and a-z, found {found}"
)]
pub struct MalformedKey {
    found: String,
}

/// A failure to decrypt the key file.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum UnsealError {
    /// The sealed text is not hexadecimal.
    Damaged,
    WrongKey,
}

impl UnlockKey {
    /// Wraps the key from the store or from a manager's response. Returns `None` for an empty string, which
    /// means that autolock is off.
    pub(crate) fn from_cluster(text: &str) -> Option<Self> {
        (!text.is_empty()).then(|| Self(text.to_owned()))
    }
}

impl FromStr for UnlockKey {
    type Err = MalformedKey;

    fn from_str(text: &str) -> Result<Self, MalformedKey> {
        let text = text.trim();
        let is_digit = |byte: u8| byte.is_ascii_digit() || byte.is_ascii_lowercase();
        let found = match text.strip_prefix(UNLOCK_KEY_PREFIX) {
            None if text.is_empty() => "nothing".to_owned(),
            None => "another prefix".to_owned(),
            Some(digits) if !digits.bytes().all(is_digit) => "other characters".to_owned(),
            Some(digits) if digits.len() != UNLOCK_KEY_DIGITS => digits.len().to_string(),
            Some(_) => return Ok(Self(text.to_owned())),
        };
        Err(MalformedKey { found })
    }
}

impl fmt::Debug for UnlockKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("UnlockKey(…)")
    }
}

pub(crate) fn is_sealed(content: &str) -> bool {
    content.starts_with(SEALED_HEADER)
}

/// Decrypts the content of a sealed file and returns the PEM.
pub(crate) fn unseal(content: &str, cluster: &ClusterId, key: &UnlockKey) -> Result<String, UnsealError> {
    let digits = content.strip_prefix(SEALED_HEADER).unwrap_or_default();
    let sealed = hex::decode(digits.trim()).or(Err(UnsealError::Damaged))?;
    let pem = WrappingKey::from_unlock_key(&key.0).open_node_key(cluster.as_str(), &sealed);
    pem.ok_or(UnsealError::WrongKey)
}

/// Replaces the key file, sealing it if an unlock key is given.
pub(crate) fn write(
    path: &Path,
    key_pem: &str,
    cluster: &ClusterId,
    key: Option<&UnlockKey>,
) -> Result<(), FileError> {
    let Some(key) = key else {
        return write_file(path, key_pem.as_bytes());
    };
    let sealed = WrappingKey::from_unlock_key(&key.0).seal_node_key(cluster.as_str(), key_pem);
    let content = format!("{SEALED_HEADER}{}\n", hex::encode(sealed));
    let replaced = File::options().write(true).open(path);
    write_file(path, content.as_bytes())?;
    if let Ok(replaced) = replaced
        && let Err(error) = overwrite(replaced)
    {
        tracing::warn!(%error, "the previous key file was removed, but its disk blocks were not overwritten");
    }
    Ok(())
}

/// Overwrites an already unlinked file with zeroes. This erases the data only on file systems that write in
/// place. A file that still has a hard link may be a backup and is left alone.
fn overwrite(mut removed: File) -> io::Result<()> {
    let metadata = removed.metadata()?;
    if metadata.nlink() > 0 {
        return Ok(());
    }
    io::copy(&mut io::repeat(0).take(metadata.len()), &mut removed)?;
    removed.sync_data()
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_core::model::IdGen;

    #[test]
    fn malformed_key_error_omits_the_key() {
        let digits = "a1".repeat(25);
        for (text, found) in [
            (" \n".to_owned(), "nothing"),
            (format!("SWMKEY-1-{digits}"), "another prefix"),
            (format!("SHOALKEY-1-{digits}b"), "51"),
            (format!("SHOALKEY-1-{digits}ä"), "other characters"),
        ] {
            let error = text.parse::<UnlockKey>().unwrap_err();
            assert_eq!(error.found, found);
            assert!(!error.to_string().contains("a1a1"), "{error}");
        }
        let key: UnlockKey = format!(" SHOALKEY-1-{digits}\r\n").parse().unwrap();
        assert_eq!(key.0, format!("SHOALKEY-1-{digits}"));
        assert!(!format!("{key:?}").contains("a1a1"));
    }

    #[test]
    fn zeroes_replaced_file_unless_hard_linked() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("key.pem");
        let backup = dir.path().join("backup");
        let cluster = ClusterId::mint(&mut IdGen::from_number(1));
        let key = UnlockKey::from_cluster("key");
        write(&path, "pem", &cluster, None).unwrap();
        let replaced = File::open(&path).unwrap();
        write(&path, "pem", &cluster, key.as_ref()).unwrap();
        assert_eq!(io::read_to_string(replaced).unwrap(), "\0\0\0");
        write(&path, "pem", &cluster, None).unwrap();
        std::fs::hard_link(&path, &backup).unwrap();
        write(&path, "pem", &cluster, key.as_ref()).unwrap();
        assert_eq!(std::fs::read_to_string(backup).unwrap(), "pem");
    }
}
