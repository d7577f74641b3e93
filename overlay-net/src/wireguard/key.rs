//! Curve25519 node keys in WireGuard's formats.
//!
//! The private key is generated on the node, stored in a file that only its user can read, and never leaves
//! the node.

use std::fmt;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use x25519_dalek::StaticSecret;

/// A node's private key.
#[derive(Clone)]
pub struct PrivateKey(StaticSecret);

/// A node's public key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PublicKey(pub [u8; 32]);

/// An error from reading or creating the node's key.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// An I/O error.
    #[error("the key of this node, {path}")]
    File {
        /// The file.
        path: PathBuf,
        /// The cause.
        #[source]
        source: io::Error,
    },
    /// The file has the wrong length.
    #[error("{path} has {found} bytes, expected a 32-byte key; remove the file to generate a new key")]
    Length {
        /// The file.
        path: PathBuf,
        /// The file's length, counted up to 33.
        found: usize,
    },
}

impl PrivateKey {
    /// Loads the key from a file, or generates and stores one if the file is missing.
    pub fn load_or_create(path: &Path) -> Result<Self, KeyError> {
        let failed = |source| KeyError::File {
            path: path.to_owned(),
            source,
        };
        match File::open(path) {
            Ok(file) => read(path, &file),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let key = Self::random().map_err(failed)?;
                key.write(path).map_err(failed)?;
                Ok(key)
            }
            Err(error) => Err(failed(error)),
        }
    }

    /// Generates a key.
    pub fn random() -> io::Result<Self> {
        let mut bytes = [0; 32];
        let length = rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty())?;
        if length != bytes.len() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(Self(bytes.into()))
    }

    /// Returns the public key.
    pub fn public(&self) -> PublicKey {
        PublicKey(x25519_dalek::PublicKey::from(&self.0).to_bytes())
    }

    pub(crate) fn bytes(&self) -> &[u8; 32] {
        self.0.as_bytes()
    }

    pub(super) fn from_bytes(bytes: [u8; 32]) -> Self {
        Self(bytes.into())
    }

    /// Loads the key from a file, if that contains a valid one.
    pub(super) fn load(path: &Path) -> Option<Self> {
        read(path, &File::open(path).ok()?).ok()
    }

    /// Writes the key atomically, so that a power loss cannot leave a partial file.
    pub(super) fn write(&self, path: &Path) -> io::Result<()> {
        let new = path.with_extension("new");
        match fs::remove_file(&new) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let mut file = OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&new)?;
        file.write_all(self.bytes())?;
        file.sync_all()?;
        fs::rename(&new, path)?;
        path.parent().map_or(Ok(()), |dir| File::open(dir)?.sync_all())
    }
}

fn read(path: &Path, file: &File) -> Result<PrivateKey, KeyError> {
    let mut bytes = Vec::new();
    let read = file.take(33).read_to_end(&mut bytes);
    read.map_err(|source| KeyError::File {
        path: path.to_owned(),
        source,
    })?;
    // A failing disk can zero a file. That key would be no secret, so it counts as missing.
    if bytes.iter().all(|byte| *byte == 0) {
        bytes.clear();
    }
    let found = bytes.len();
    let bytes: [u8; 32] = bytes.try_into().map_err(|_other| KeyError::Length {
        path: path.to_owned(),
        found,
    })?;
    Ok(PrivateKey(bytes.into()))
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "PrivateKey(of {:?})", self.public())
    }
}

impl fmt::Debug for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex(&self.0))
    }
}

/// Encodes a key as hex, as UAPI requires.
pub(super) fn hex(key: &[u8; 32]) -> String {
    key.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Decodes a key from hex.
pub(super) fn from_hex(text: &str) -> Option<[u8; 32]> {
    let text = text.as_bytes();
    let mut key = [0; 32];
    if text.len() != key.len() * 2 {
        return None;
    }
    for (byte, digits) in key.iter_mut().zip(text.chunks_exact(2)) {
        let digit = |index: usize| char::from(*digits.get(index)?).to_digit(16);
        *byte = u8::try_from(digit(0)? << 4 | digit(1)?).ok()?;
    }
    Some(key)
}

#[cfg(test)]
mod tests {
    use super::{KeyError, PrivateKey, from_hex, hex};
    use std::os::unix::fs::PermissionsExt as _;

    /// RFC 7748, section 6.1.
    #[test]
    fn public_key_matches_rfc_vector() {
        let private = from_hex("5dab087e624a8a4b79e17f8b83800ee66f3bb1292618b6fd1c2f8b27ff88e0eb");
        let public = PrivateKey::from_bytes(private.unwrap()).public();
        let expect = "de9edb7d7b7dc1b4d35b61c2ece435373f8343c85b78674dadfc7e146f882b4f";
        assert_eq!(hex(&public.0), expect);
        assert!(from_hex("77").is_none() && from_hex(&"é".repeat(32)).is_none());
    }

    #[test]
    fn creates_key_once_with_private_mode() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("wireguard.key");
        let key = PrivateKey::load_or_create(&path).unwrap();
        assert_eq!(PrivateKey::load_or_create(&path).unwrap().public(), key.public());
        let mode = std::fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert!(!format!("{key:?}").contains(&hex(key.bytes())));
        for wrong in [&b"short"[..], &[7; 33]] {
            std::fs::write(&path, wrong).unwrap();
            let refused = PrivateKey::load_or_create(&path).unwrap_err();
            assert!(matches!(refused, KeyError::Length { .. }), "{refused}");
        }
    }
}
