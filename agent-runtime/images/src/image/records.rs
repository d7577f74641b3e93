//! Metadata of the image store in sled: images, names and build cache entries.
//!
//! All records share one tree, with a key prefix per kind, so that several can change in one atomic batch.
//! Records are versioned JSON. A change is synced before it takes effect.

mod database;

use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::digest::Digest;
use super::reference::Reference;
use database::{Batch, Database};

/// Version of the records that this build writes. Higher versions are rejected on read.
const VERSION: u32 = 1;

/// An error from reading or writing the metadata.
#[derive(Debug, thiserror::Error)]
pub enum RecordError {
    /// Another process has locked the database.
    #[error("the image store in {path} is in use by another process; only one shoald can use a data directory", path = path.display())]
    Locked { path: PathBuf },
    /// The database failed.
    #[error("the metadata of the image store in {path} cannot be read or written", path = path.display())]
    Database {
        path: PathBuf,
        #[source]
        source: sled::Error,
    },
    #[error("the metadata of the image store in {path} has lost its contents", path = path.display())]
    Emptied { path: PathBuf },
    /// A record was written by a newer version.
    #[error(
        "record {key:?} of the image store has version {found}, and this program reads up to {VERSION}; upgrade it"
    )]
    Version { key: String, found: u32 },
    /// A record is corrupt.
    #[error("record {key:?} of the image store is damaged")]
    Damaged {
        key: String,
        #[source]
        source: serde_json::Error,
    },
    /// The disk is full or a file operation failed.
    #[error(transparent)]
    Disk(#[from] crate::content::disk::DiskError),
}

impl RecordError {
    /// Returns whether opening the database again cannot help.
    pub(crate) fn is_damage(&self) -> bool {
        matches!(
            self,
            Self::Emptied { .. }
                | Self::Damaged { .. }
                | Self::Database {
                    source: sled::Error::Corruption { .. } | sled::Error::ReportableBug(_),
                    ..
                }
        )
    }
}

/// The metadata of a stored image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ImageRecord {
    pub(crate) manifest: Digest,
    pub(crate) config: Digest,
    /// The layers, bottom first.
    pub(crate) layers: Vec<LayerRecord>,
    /// Digests of the indexes that list this image. Each is stored as a blob and resolves to this image.
    pub(crate) indexes: Vec<Digest>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LayerRecord {
    pub(crate) blob: Digest,
    pub(crate) diff_id: Digest,
    pub(crate) chain_id: Digest,
    /// Total size of the unpacked files.
    pub(crate) bytes: u64,
}

#[derive(Serialize, Deserialize)]
struct NameRecord {
    image: Digest,
}

#[derive(Serialize, Deserialize)]
struct Versioned<T> {
    version: u32,
    record: T,
}

/// A batch of changes that is applied atomically.
#[derive(Debug, Default)]
pub(crate) struct RecordBatch(Batch);

impl RecordBatch {
    pub(crate) fn put_image(&mut self, image: &ImageRecord) -> Result<(), RecordError> {
        self.put(&format!("image/{}", image.manifest), image)
    }

    pub(crate) fn remove_image(&mut self, manifest: &Digest) {
        self.0.remove(&format!("image/{manifest}"));
    }

    /// Points `name`, which has a tag or a repo digest, at `image`.
    pub(crate) fn put_name(&mut self, name: &Reference, image: &Digest) -> Result<(), RecordError> {
        self.put(&format!("name/{name}"), &NameRecord { image: image.clone() })
    }

    pub(crate) fn remove_name(&mut self, name: &Reference) {
        self.0.remove(&format!("name/{name}"));
    }

    /// Records `image` as the cached result of the build step `key`.
    pub(crate) fn put_step(&mut self, key: &str, image: &Digest) -> Result<(), RecordError> {
        self.put(&format!("step/{key}"), &NameRecord { image: image.clone() })
    }

    pub(crate) fn remove_step(&mut self, key: &str) {
        self.0.remove(&format!("step/{key}"));
    }

    fn put<T: Serialize>(&mut self, key: &str, record: &T) -> Result<(), RecordError> {
        let bytes = serde_json::to_vec(&Versioned {
            version: VERSION,
            record,
        })
        .map_err(|source| RecordError::Damaged {
            key: key.to_owned(),
            source,
        })?;
        self.0.insert(key, bytes);
        Ok(())
    }
}

/// The open, locked metadata database.
#[derive(Debug)]
pub(crate) struct Records {
    db: Database,
}

impl Records {
    pub(crate) fn open(path: &Path) -> Result<Self, RecordError> {
        Ok(Self {
            db: Database::open(path)?,
        })
    }

    /// Applies a batch atomically and durably.
    pub(crate) fn apply(&self, changes: RecordBatch) -> Result<(), RecordError> {
        self.db.apply(changes.0)
    }

    /// Like `apply`, for a batch that removes images or names. Works on a full disk, so that space can be
    /// freed.
    pub(crate) fn apply_removal(&self, changes: RecordBatch) -> Result<(), RecordError> {
        self.db.apply_removal(changes.0)
    }

    /// Recreates the ballast file, the reserved space that `apply_removal` frees on a full disk. Call it
    /// after removing files.
    pub(crate) fn restore_ballast(&self) {
        self.db.restore_ballast();
    }

    pub(crate) fn image(&self, manifest: &Digest) -> Result<Option<ImageRecord>, RecordError> {
        self.get(&format!("image/{manifest}"))
    }

    pub(crate) fn images(&self) -> Result<Vec<ImageRecord>, RecordError> {
        Ok(self.scan("image/")?.into_iter().map(|(_, image)| image).collect())
    }

    /// Returns the manifest digest that `name` refers to.
    pub(crate) fn lookup_name(&self, name: &Reference) -> Result<Option<Digest>, RecordError> {
        Ok(self
            .get::<NameRecord>(&format!("name/{name}"))?
            .map(|record| record.image))
    }

    /// Returns the cached image of a build step. The image may have been removed since.
    pub(crate) fn step(&self, key: &str) -> Result<Option<Digest>, RecordError> {
        let found = self.get::<NameRecord>(&format!("step/{key}"))?;
        Ok(found.map(|record| record.image))
    }

    /// Returns all build cache keys with their images.
    pub(crate) fn steps(&self) -> Result<Vec<(String, Digest)>, RecordError> {
        let found = self.scan::<NameRecord>("step/")?.into_iter();
        Ok(found.map(|(key, record)| (key, record.image)).collect())
    }

    /// Returns all names with their images.
    pub(crate) fn names(&self) -> Result<Vec<(Reference, Digest)>, RecordError> {
        let found = self.scan::<NameRecord>("name/")?.into_iter();
        // Skip keys that are not references: this program never writes them.
        Ok(found
            .filter_map(|(name, record)| Some((name.parse().ok()?, record.image)))
            .collect())
    }

    fn get<T: DeserializeOwned>(&self, key: &str) -> Result<Option<T>, RecordError> {
        match self.db.get(key) {
            None => Ok(None),
            Some(bytes) => decode(key, &bytes).map(Some),
        }
    }

    fn scan<T: DeserializeOwned>(&self, prefix: &str) -> Result<Vec<(String, T)>, RecordError> {
        let mut found = Vec::new();
        for (key, bytes) in self.db.scan(prefix) {
            let key = String::from_utf8_lossy(&key).into_owned();
            let record = decode(&key, &bytes)?;
            found.push((key[prefix.len()..].to_owned(), record));
        }
        Ok(found)
    }
}

fn decode<T: DeserializeOwned>(key: &str, bytes: &[u8]) -> Result<T, RecordError> {
    #[derive(Deserialize)]
    struct VersionOnly {
        version: u32,
    }
    let damaged = |source| RecordError::Damaged {
        key: key.to_owned(),
        source,
    };
    let VersionOnly { version } = serde_json::from_slice(bytes).map_err(damaged)?;
    if version > VERSION {
        return Err(RecordError::Version {
            key: key.to_owned(),
            found: version,
        });
    }
    Ok(serde_json::from_slice::<Versioned<T>>(bytes)
        .map_err(damaged)?
        .record)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshot::tests::TestDisk;

    fn name(number: usize) -> Reference {
        format!("a/{}/{number}:1", "b".repeat(200))
            .parse()
            .expect("reference")
    }

    #[test]
    fn recovers_from_full_disk_without_restart() {
        let disk = TestDisk::tmpfs("size=12m");
        let records = Records::open(&disk.path().join("meta")).expect("open");
        let image = Digest::of(b"x");
        let mut first = RecordBatch::default();
        first.put_name(&name(0), &image).expect("put");
        records.apply(first).expect("apply");
        let filler = disk.fill();
        let mut rejected = RecordBatch::default();
        rejected.put_name(&name(1), &image).expect("put");
        assert!(matches!(records.apply(rejected), Err(RecordError::Disk(_))));
        // `apply_removal` skips the free space check. Write until the space of the deleted ballast file is
        // used up and sled itself fails.
        let mut number = 2;
        let error = loop {
            let mut changes = RecordBatch::default();
            for _ in 0..1000 {
                changes.put_name(&name(number), &image).expect("put");
                number += 1;
            }
            if let Err(error) = records.apply_removal(changes) {
                break error;
            }
            assert!(number < 1_000_000, "the disk never filled up");
        };
        assert!(matches!(error, RecordError::Disk(_)), "{error:?}");
        assert_eq!(
            records.lookup_name(&name(0)).expect("reads are served"),
            Some(image.clone())
        );
        filler.release();
        let mut after = RecordBatch::default();
        after.put_name(&name(1), &image).expect("put");
        records.apply(after).expect("healed");
        drop(records);
        let records = Records::open(&disk.path().join("meta")).expect("open again");
        assert_eq!(records.lookup_name(&name(1)).expect("read"), Some(image));
    }

    #[test]
    fn rejects_records_of_newer_version() {
        let newer = format!(
            r#"{{"version":{},"record":{{"image":"{}"}}}}"#,
            VERSION + 1,
            Digest::of(b"x")
        );
        let rejected = decode::<NameRecord>("name/x", newer.as_bytes()).map(|record| record.image);
        assert!(
            matches!(rejected, Err(RecordError::Version { found: 2, .. })),
            "{rejected:?}"
        );
        assert!(matches!(
            decode::<NameRecord>("name/x", b"{").map(drop),
            Err(RecordError::Damaged { .. })
        ));
    }
}
