//! The contents of a cluster backup, inside its encryption.
//!
//! They are a line of JSON (the manifest), the store's snapshot, and the archives of the images and of the project files in the
//! manifest's order. In a backup store the archives are separate files instead, so that they are deduplicated.

use super::projects::SavedPath;
use super::sealed::{SealedReader, SealedWriter, VERSION};
use serde::{Deserialize, Serialize};
use shoal_core::model::{SecretText, WallTime};
use std::{
    fs::File,
    io::{self, BufRead as _, BufReader, Read, Write},
    path::{Path, PathBuf},
};
use zeroize::Zeroizing;

/// The name of the encrypted file in a backup that is in a store.
pub(crate) const STATE_FILE: &str = "cluster.sealed";

/// Maximum length of the manifest. An image takes about 200 bytes.
const MAX_MANIFEST_BYTES: u64 = 16 << 20;

/// The description of a backup. Later releases may add fields.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Manifest {
    /// When the state was captured.
    pub(crate) time: WallTime,
    /// The version of Shoal that made the backup.
    pub(crate) release: String,
    /// The key that decrypts the root CA's key in the state, in hex.
    pub(crate) cluster_key: SecretText,
    pub(crate) state_bytes: u64,
    pub(crate) images: Vec<SavedImage>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) project_files: Vec<SavedPath>,
    pub(crate) warnings: Vec<String>,
}

/// An image in a backup, as `shoal image save` writes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedImage {
    pub digest: String,
    /// The names by which the current services refer to it.
    pub tags: Vec<String>,
    pub bytes: u64,
}

/// The reason why a backup cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    #[error("expected a file that `shoal cluster backup --output` wrote, found other data")]
    NotABackup,
    #[error("the backup has format version {found}, and this release reads up to {VERSION}: upgrade shoald")]
    TooNew { found: u8 },
    #[error("the password is wrong, or the first bytes of the backup are damaged")]
    WrongPassword,
    #[error("the backup is truncated or damaged")]
    Damaged,
    #[error("cannot unpack the backup")]
    Io(#[source] io::Error),
}

impl From<io::Error> for ArchiveError {
    fn from(error: io::Error) -> Self {
        error.downcast().unwrap_or_else(Self::Io)
    }
}

impl Manifest {
    /// Returns the paths of the archives in a backup's directory, each with its size.
    fn archives(&self, dir: &Path) -> Vec<(PathBuf, u64)> {
        let images = self.images.iter().map(|image| (image.path(dir), image.bytes));
        images
            .chain(
                self.project_files
                    .iter()
                    .map(|saved| (saved.archive(dir), saved.bytes)),
            )
            .collect()
    }
}

impl SavedImage {
    /// Returns the path of the image's archive in a backup's directory. It is inside `dir` for any digest.
    pub fn path(&self, dir: &Path) -> PathBuf {
        let name = self.digest.replace(|c: char| !c.is_ascii_alphanumeric(), "-");
        dir.join(format!("{name}.tar"))
    }
}

/// Writes an encrypted backup. It includes the images' archives if their directory is given.
pub(super) fn write(
    output: impl Write,
    password: &SecretText,
    manifest: &Manifest,
    state: &[u8],
    images: Option<&Path>,
) -> io::Result<()> {
    let mut writer = SealedWriter::new(output, &password.0)?;
    serde_json::to_writer(&mut writer, manifest)?;
    writer.write_all(b"\n")?;
    writer.write_all(state)?;
    for (path, bytes) in images.into_iter().flat_map(|dir| manifest.archives(dir)) {
        if io::copy(&mut File::open(&path)?, &mut writer)? != bytes {
            return Err(io::Error::other(format!(
                "the archive {} changed",
                path.display()
            )));
        }
    }
    writer.finish()
}

/// Reads an encrypted backup to its end, and returns its manifest and its state. If a directory is given, the backup
/// must include the images' archives, which are written there.
pub(crate) fn read(
    input: impl Read,
    password: &SecretText,
    images: Option<&Path>,
) -> Result<(Manifest, Zeroizing<Vec<u8>>), ArchiveError> {
    let mut reader = BufReader::new(SealedReader::new(input, &password.0)?);
    let mut line = Zeroizing::new(Vec::new());
    (&mut reader)
        .take(MAX_MANIFEST_BYTES)
        .read_until(b'\n', &mut line)?;
    let manifest: Manifest = serde_json::from_slice(&line).or(Err(ArchiveError::Damaged))?;
    let mut state = Zeroizing::new(Vec::new());
    copy_exactly(&mut reader, manifest.state_bytes, &mut *state)?;
    for (path, bytes) in images.into_iter().flat_map(|dir| manifest.archives(dir)) {
        copy_exactly(&mut reader, bytes, &mut File::create(path)?)?;
    }
    match reader.fill_buf()? {
        [] => Ok((manifest, state)),
        _ => Err(ArchiveError::Damaged),
    }
}

fn copy_exactly(input: &mut impl Read, bytes: u64, output: &mut impl Write) -> Result<(), ArchiveError> {
    if io::copy(&mut input.take(bytes), output)? == bytes {
        Ok(())
    } else {
        Err(ArchiveError::Damaged)
    }
}
