//! Encryption at rest: XChaCha20-Poly1305 with a random nonce, bound to the cluster, member, record kind and
//! index.
//!
//! A per-directory data key encrypts the log and snapshots. It is stored in the directory, wrapped by a key
//! derived from the node's private key. With autolock, that private key is encrypted with the unlock key. A
//! copy of the directory alone is unreadable, and no record can be moved to another position.

use super::StorageError;
use chacha20poly1305::{
    AeadCore, KeyInit, XChaCha20Poly1305, XNonce,
    aead::{Aead, AeadInPlace as _, OsRng, Payload},
};
use hkdf::Hkdf;
use sha2::Sha256;
use std::{
    fmt, fs,
    io::Write,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
};
use zeroize::{Zeroize, ZeroizeOnDrop, Zeroizing};

const KEY_BYTES: usize = 32;
const NONCE_BYTES: usize = 24;
const TAG_BYTES: usize = 16;

const CLUSTER_KEY_FILE: &str = "cluster-key";

/// The format version, stored as the first byte of every sealed blob.
const FORMAT: u8 = 1;

/// The cluster and member that own the data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StorageOwner {
    /// The cluster's id.
    pub cluster: String,
    /// The Raft id, generated per data directory.
    pub member: u64,
}

impl StorageOwner {
    /// Returns an owner bound to the cluster only. No member has id 0.
    fn cluster_wide(cluster: &str) -> Self {
        Self {
            cluster: cluster.to_owned(),
            member: 0,
        }
    }
}

/// A key that wraps another key: the data key or, with autolock, the node's private key.
#[derive(Zeroize, ZeroizeOnDrop)]
pub struct WrappingKey([u8; KEY_BYTES]);

impl WrappingKey {
    /// Derives the key from the node's private key, in its stored encoding.
    pub fn from_node_key(private_key: &[u8]) -> Self {
        Self::derive(b"shoal raft data key", private_key)
    }

    /// Derives the key from the cluster's unlock key. That has 256 random bits, so no slow password hash is
    /// needed.
    pub fn from_unlock_key(unlock_key: &str) -> Self {
        Self::derive(b"shoal unlock key", unlock_key.as_bytes())
    }

    /// Encrypts the private key of a node of this cluster.
    pub fn seal_node_key(&self, cluster: &str, key_pem: &str) -> Vec<u8> {
        seal(
            &self.0,
            &StorageOwner::cluster_wide(cluster),
            BlobKind::NodeKey,
            &[key_pem.as_bytes()],
        )
    }

    /// Decrypts a node's private key. Returns `None` if it was sealed with another key or for another
    /// cluster, or is damaged.
    pub fn open_node_key(&self, cluster: &str, sealed: &[u8]) -> Option<String> {
        let plain = open(
            &self.0,
            &StorageOwner::cluster_wide(cluster),
            BlobKind::NodeKey,
            sealed,
        )?;
        String::from_utf8(plain).ok()
    }

    fn derive(salt: &[u8], secret: &[u8]) -> Self {
        let mut key = [0; KEY_BYTES];
        // 32 bytes are within HKDF-SHA256's output limit, so this cannot fail.
        Hkdf::<Sha256>::new(Some(salt), secret)
            .expand(b"wrap v1", &mut key)
            .unwrap_or_default();
        Self(key)
    }
}

impl fmt::Debug for WrappingKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WrappingKey(…)")
    }
}

/// The kind of a sealed blob. It is authenticated, so one kind cannot be substituted for another.
#[derive(Clone, Copy, Debug)]
pub(super) enum BlobKind {
    Key,
    Entry(u64),
    HardState,
    Members,
    Snapshot(u64),
    RootKey,
    NodeKey,
}

/// The key that encrypts all data in one directory.
#[derive(Clone, Zeroize, ZeroizeOnDrop)]
pub(super) struct DataKey {
    key: [u8; KEY_BYTES],
    #[zeroize(skip)]
    owner: StorageOwner,
}

impl fmt::Debug for DataKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DataKey(of {:?})", self.owner)
    }
}

/// The key shared by all managers, which encrypts the root CA key in the store. It is stored next to the log,
/// wrapped like the data key, and sent to each joining manager.
#[derive(Debug)]
pub struct ClusterKey {
    key: DataKey,
    path: PathBuf,
}

impl ClusterKey {
    /// Loads the directory's key, or generates one for a new cluster.
    pub fn load_or_create(dir: &Path, cluster: &str, wrapping: &WrappingKey) -> Result<Self, StorageError> {
        fs::create_dir_all(dir).map_err(|source| StorageError::io("make", dir, source))?;
        let path = dir.join(CLUSTER_KEY_FILE);
        let key = DataKey::load_or_create(&path, StorageOwner::cluster_wide(cluster), wrapping)?;
        Ok(Self { key, path })
    }

    /// Generates the key of a new cluster, without storing it.
    pub(crate) fn generate(cluster: &str) -> Self {
        Self::in_memory(cluster, XChaCha20Poly1305::generate_key(&mut OsRng).into())
    }

    /// Returns the key that `secret` returned, without storing it, or `None` if it has the wrong length.
    pub(crate) fn from_secret(cluster: &str, secret: &[u8]) -> Option<Self> {
        Some(Self::in_memory(cluster, secret.try_into().ok()?))
    }

    fn in_memory(cluster: &str, key: [u8; KEY_BYTES]) -> Self {
        let owner = StorageOwner::cluster_wide(cluster);
        Self {
            key: DataKey { key, owner },
            path: CLUSTER_KEY_FILE.into(),
        }
    }

    /// Copies the key file to another directory of the same node.
    pub(crate) fn copy(from: &Path, to: &Path) -> Result<(), StorageError> {
        let from = from.join(CLUSTER_KEY_FILE);
        let target = to.join(CLUSTER_KEY_FILE);
        fs::create_dir_all(to).map_err(|source| StorageError::io("make", to, source))?;
        let wrapped = fs::read(&from).map_err(|source| StorageError::io("read", &from, source))?;
        write_durably(&target, &wrapped)
    }

    /// Stores an existing cluster's key, as returned by `secret`, in a joining manager's directory.
    pub fn import(
        dir: &Path,
        cluster: &str,
        wrapping: &WrappingKey,
        secret: &[u8],
    ) -> Result<(), StorageError> {
        fs::create_dir_all(dir).map_err(|source| StorageError::io("make", dir, source))?;
        let path = dir.join(CLUSTER_KEY_FILE);
        let key = secret.try_into().map_err(|_length| StorageError::Damaged {
            path: path.clone(),
            reason: format!("expected a key of {KEY_BYTES} bytes, found {}", secret.len()),
        })?;
        let owner = StorageOwner::cluster_wide(cluster);
        DataKey { key, owner }.store(&path, wrapping)
    }

    /// Returns the raw key, for a joining manager.
    pub fn secret(&self) -> Vec<u8> {
        self.key.key.to_vec()
    }

    pub fn seal(&self, plain: &[u8]) -> Vec<u8> {
        self.key.seal(BlobKind::RootKey, plain)
    }

    pub fn open(&self, sealed: &[u8]) -> Result<Zeroizing<Vec<u8>>, StorageError> {
        self.key
            .open(BlobKind::RootKey, sealed, &self.path)
            .map(Zeroizing::new)
    }
}

impl DataKey {
    pub(super) fn load_or_create(
        path: &Path,
        owner: StorageOwner,
        wrapping: &WrappingKey,
    ) -> Result<Self, StorageError> {
        match fs::read(path) {
            Ok(wrapped) => {
                let mut plain = open(&wrapping.0, &owner, BlobKind::Key, &wrapped).ok_or_else(|| {
                    StorageError::Foreign {
                        path: path.to_owned(),
                    }
                })?;
                let key = plain.as_slice().try_into().ok();
                plain.zeroize();
                let key = key.ok_or_else(|| StorageError::Damaged {
                    path: path.to_owned(),
                    reason: "the key has the wrong length".to_owned(),
                })?;
                Ok(Self { key, owner })
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
                let key = XChaCha20Poly1305::generate_key(&mut OsRng).into();
                let fresh = Self { key, owner };
                fresh.store(path, wrapping)?;
                Ok(fresh)
            }
            Err(error) => Err(StorageError::io("read", path, error)),
        }
    }

    /// Durably writes the wrapped key.
    pub(super) fn store(&self, path: &Path, wrapping: &WrappingKey) -> Result<(), StorageError> {
        let wrapped = seal(&wrapping.0, &self.owner, BlobKind::Key, &[&self.key]);
        write_durably(path, &wrapped)
    }

    pub(super) fn seal(&self, blob_kind: BlobKind, plain: &[u8]) -> Vec<u8> {
        self.seal_parts(blob_kind, &[plain])
    }

    pub(super) fn seal_parts(&self, blob_kind: BlobKind, parts: &[&[u8]]) -> Vec<u8> {
        seal(&self.key, &self.owner, blob_kind, parts)
    }

    pub(super) fn open(
        &self,
        blob_kind: BlobKind,
        sealed: &[u8],
        path: &Path,
    ) -> Result<Vec<u8>, StorageError> {
        open(&self.key, &self.owner, blob_kind, sealed).ok_or_else(|| StorageError::Damaged {
            path: path.to_owned(),
            reason: format!("{blob_kind:?} cannot be decrypted"),
        })
    }
}

/// Encrypts the concatenation of `parts` in place, with a single copy, since a snapshot is as large as the
/// state.
fn seal(key: &[u8; KEY_BYTES], owner: &StorageOwner, blob_kind: BlobKind, parts: &[&[u8]]) -> Vec<u8> {
    let nonce = XChaCha20Poly1305::generate_nonce(&mut OsRng);
    let aad = associated_data(owner, blob_kind);
    let length: usize = parts.iter().map(|part| part.len()).sum();
    let mut sealed = Vec::with_capacity(1 + NONCE_BYTES + length + TAG_BYTES);
    sealed.push(FORMAT);
    sealed.extend_from_slice(&nonce);
    for part in parts {
        sealed.extend_from_slice(part);
    }
    let (_, body) = sealed.split_at_mut(1 + NONCE_BYTES);
    match XChaCha20Poly1305::new(key.into()).encrypt_in_place_detached(&nonce, &aad, body) {
        Ok(tag) => sealed.extend_from_slice(&tag),
        // Encryption fails only for more than 256 GiB. Return an empty blob, which fails to decrypt.
        Err(_) => sealed.clear(),
    }
    sealed
}

fn open(key: &[u8; KEY_BYTES], owner: &StorageOwner, blob_kind: BlobKind, sealed: &[u8]) -> Option<Vec<u8>> {
    let rest = sealed.strip_prefix(&[FORMAT])?;
    let (nonce, body) = rest.split_at_checked(NONCE_BYTES)?;
    let aad = associated_data(owner, blob_kind);
    XChaCha20Poly1305::new(key.into())
        .decrypt(XNonce::from_slice(nonce), Payload { msg: body, aad: &aad })
        .ok()
}

/// Builds the associated data. It is unambiguous because the only variable-length field, the cluster id,
/// comes last.
fn associated_data(owner: &StorageOwner, blob_kind: BlobKind) -> Vec<u8> {
    let (kind, index) = match blob_kind {
        BlobKind::Key => (0_u8, 0),
        BlobKind::Entry(index) => (1, index),
        BlobKind::HardState => (2, 0),
        BlobKind::Members => (3, 0),
        BlobKind::Snapshot(index) => (4, index),
        BlobKind::RootKey => (5, 0),
        BlobKind::NodeKey => (6, 0),
    };
    let mut bytes = vec![FORMAT, kind];
    bytes.extend_from_slice(&index.to_be_bytes());
    bytes.extend_from_slice(&owner.member.to_be_bytes());
    bytes.extend_from_slice(owner.cluster.as_bytes());
    bytes
}

/// Writes a file atomically: write a temporary file, sync, rename, sync the directory.
pub(super) fn write_durably(path: &Path, bytes: &[u8]) -> Result<(), StorageError> {
    let temp = temp_path(path);
    let written = write_and_rename(&temp, path, bytes);
    if written.is_err() {
        // Free the space of the failed write for the next attempt.
        drop(fs::remove_file(&temp));
    }
    written
}

pub(super) fn temp_path(path: &Path) -> PathBuf {
    path.with_extension("tmp")
}

fn write_and_rename(temp: &Path, path: &Path, bytes: &[u8]) -> Result<(), StorageError> {
    let write_error = |source| StorageError::io("write", temp, source);
    let mut file = fs::File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(temp)
        .map_err(write_error)?;
    file.write_all(bytes).map_err(write_error)?;
    file.sync_all().map_err(write_error)?;
    fs::rename(temp, path).map_err(|source| StorageError::io("rename", temp, source))?;
    let dir = path.parent().unwrap_or(Path::new("."));
    let sync = fs::File::open(dir).and_then(|dir| dir.sync_all());
    sync.map_err(|source| StorageError::io("sync", dir, source))
}
