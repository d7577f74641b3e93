//! Saves images as an OCI layout with Docker's `manifest.json`, readable by `docker load`, `image load`,
//! skopeo and podman.
//!
//! The index files come first, followed by each blob once, as stored. Blobs are streamed in chunks and pinned
//! against garbage collection until the stream ends.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt, TryStreamExt};
use serde_json::json;
use tokio::io::AsyncReadExt;
use tokio_util::io::ReaderStream;

use crate::content::BlobError;
use crate::content::disk::{DiskError, DiskResult};
use crate::image::manifest::{
    Descriptor, Document, DocumentError, MAX_DOCUMENT_BYTES, OCI_INDEX, parse_document,
};
use crate::image::records::{ImageRecord, RecordError};
use crate::image::store::{ImageStore, Pins};
use crate::image::{Digest, Images, LookupError, Reference, blocking, find};

/// Size of one read from a blob.
const CHUNK_BYTES: usize = 64 << 10;

/// The tar block size. Two zero blocks end an archive.
const BLOCK_SIZE: u64 = 512;

/// An error from saving images.
#[derive(Debug, thiserror::Error)]
pub enum SaveError {
    /// An image was not found.
    #[error(transparent)]
    Lookup(#[from] LookupError),
    /// No image was specified.
    #[error("no image was specified")]
    NoImages,
    /// A blob cannot be read.
    #[error("the image cannot be read")]
    Blob(#[from] BlobError),
    /// A manifest is invalid.
    #[error("the image cannot be read")]
    Document(#[from] DocumentError),
    /// The metadata cannot be read.
    #[error(transparent)]
    Records(#[from] RecordError),
    /// A file cannot be read.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The daemon is stopping.
    #[error("interrupted because the daemon is stopping")]
    Stopped,
}

impl Images {
    /// Streams an archive of the given images. As with `docker save`, each is a reference, a repository
    /// (meaning all its tags) or an ID. Only tagged names are saved.
    ///
    /// # Errors
    /// Fails before sending anything if an image is missing or cannot be read.
    pub async fn save(
        &self,
        names: Vec<String>,
    ) -> Result<impl Stream<Item = io::Result<Bytes>> + Send + use<>, SaveError> {
        let store = self.store();
        let archive = blocking(move || Archive::plan(&store, &names))
            .await
            .unwrap_or(Err(SaveError::Stopped))?;
        Ok(archive.stream())
    }
}

/// One file of the archive.
#[derive(Debug)]
enum ArchiveFile {
    Document(&'static str, Bytes),
    Blob {
        digest: Digest,
        path: PathBuf,
        size: u64,
        /// Modification time in Unix seconds.
        mtime: u64,
    },
}

/// The files of an archive in order, and the pins that protect its blobs.
struct Archive {
    parts: Vec<ArchiveFile>,
    pins: Pins,
}

impl Archive {
    fn plan(store: &Arc<ImageStore>, names: &[String]) -> Result<Self, SaveError> {
        // Hold the lock so that nothing is removed between selecting and pinning.
        let _guard = store.commit_lock();
        let mut chosen: BTreeMap<Digest, BTreeSet<Reference>> = BTreeMap::new();
        for name in names {
            for (image, tag) in select_images(store, name)? {
                chosen.entry(image).or_default().extend(tag);
            }
        }
        if chosen.is_empty() {
            return Err(SaveError::NoImages);
        }
        let mut lists = IndexFiles::default();
        for (image, tags) in chosen {
            let record = store
                .records
                .image(&image)?
                .ok_or_else(|| LookupError::NotFound {
                    name: image.to_string(),
                })?;
            lists.add(store, &record, &tags)?;
        }
        let pins = store.pin(lists.blobs.keys().cloned());
        Ok(Self {
            parts: lists.parts(store)?,
            pins,
        })
    }

    fn stream(self) -> impl Stream<Item = io::Result<Bytes>> + Send + use<> {
        let Self { parts, pins } = self;
        let end = Bytes::from(vec![0; 2 * usize::try_from(BLOCK_SIZE).unwrap_or_default()]);
        let end = stream::once(async move {
            drop(pins);
            Ok(end)
        });
        stream::iter(parts).flat_map(ArchiveFile::stream).chain(end)
    }
}

/// Returns the images that `text` refers to, each with the tag to save.
fn select_images(store: &ImageStore, text: &str) -> Result<Vec<(Digest, Option<Reference>)>, SaveError> {
    let last = text.rsplit('/').next().unwrap_or(text);
    let is_repository = !last.contains([':', '@']);
    if let (true, Ok(reference)) = (is_repository, text.parse::<Reference>()) {
        let names = store.records.names()?.into_iter();
        let tags = names.filter(|(name, _)| {
            name.digest().is_none()
                && (name.registry(), name.repository()) == (reference.registry(), reference.repository())
        });
        let tags: Vec<_> = tags.map(|(name, image)| (image, Some(name))).collect();
        if !tags.is_empty() {
            return Ok(tags);
        }
    }
    Ok(match find::find(store, text)? {
        find::ImageMatch::Name(name, image) => {
            vec![(image, Some(name).filter(|name| name.digest().is_none()))]
        }
        find::ImageMatch::Id(image) => vec![(image, None)],
    })
}

/// The contents of the archive's index files.
#[derive(Default)]
struct IndexFiles {
    /// Entries of `index.json`: one per name, as containerd and skopeo expect.
    manifests: Vec<Descriptor>,
    /// Entries of `manifest.json`: one per image, as Docker expects.
    saved: Vec<serde_json::Value>,
    /// Every blob with its size.
    blobs: BTreeMap<Digest, u64>,
    /// The creation time of each configuration, in Unix seconds.
    created: BTreeMap<Digest, u64>,
}

impl IndexFiles {
    fn add(
        &mut self,
        store: &ImageStore,
        record: &ImageRecord,
        tags: &BTreeSet<Reference>,
    ) -> Result<(), SaveError> {
        let bytes = store.content.read(&record.manifest, MAX_DOCUMENT_BYTES)?;
        let what = format!("manifest {}", record.manifest);
        let Document::Manifest(manifest) = parse_document(&bytes, &what)? else {
            let problem = "expected an image manifest, found an index".to_owned();
            return Err(DocumentError::Invalid {
                document: what,
                problem,
            }
            .into());
        };
        let mut entry = Descriptor {
            media_type: manifest.media_type().to_owned(),
            digest: record.manifest.clone(),
            size: bytes.len() as u64,
            platform: None,
            annotations: BTreeMap::new(),
        };
        for tag in tags {
            entry.annotations = BTreeMap::from([
                ("io.containerd.image.name".to_owned(), tag.to_string()),
                (
                    "org.opencontainers.image.ref.name".to_owned(),
                    tag.tag().unwrap_or_default().to_owned(),
                ),
            ]);
            self.manifests.push(entry.clone());
        }
        if tags.is_empty() {
            self.manifests.push(entry.clone());
        }
        let names: Vec<String> = tags.iter().map(Reference::familiar).collect();
        let layers: Vec<String> = manifest
            .layers
            .iter()
            .map(|layer| blob_entry_name(&layer.digest))
            .collect();
        self.saved.push(json!({
            "Config": blob_entry_name(&manifest.config.digest),
            "RepoTags": (!names.is_empty()).then_some(names),
            "Layers": layers,
        }));
        let created = find::unix_seconds(find::config_blob(store, record)?.created.as_deref());
        self.created
            .insert(record.config.clone(), u64::try_from(created).unwrap_or(0));
        let parts = [entry, manifest.config].into_iter().chain(manifest.layers);
        self.blobs.extend(parts.map(|part| (part.digest, part.size)));
        Ok(())
    }

    fn parts(self, store: &ImageStore) -> Result<Vec<ArchiveFile>, SaveError> {
        let index = json!({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": self.manifests});
        let mut parts = vec![
            ArchiveFile::Document(
                "oci-layout",
                br#"{"imageLayoutVersion":"1.0.0"}"#.as_slice().into(),
            ),
            ArchiveFile::Document("index.json", index.to_string().into()),
            ArchiveFile::Document("manifest.json", json!(self.saved).to_string().into()),
        ];
        for (digest, size) in self.blobs {
            let path = store.content.path(&digest);
            // The tar header is written from the recorded size, so the file must match it.
            if path.metadata().on("read", &path)?.len() != size {
                return Err(BlobError::Changed { digest }.into());
            }
            // As in Docker, a configuration has its image's creation time. Other files have a fixed time, so
            // that the archive is reproducible.
            let mtime = self.created.get(&digest).copied().unwrap_or(0);
            parts.push(ArchiveFile::Blob {
                digest,
                path,
                size,
                mtime,
            });
        }
        Ok(parts)
    }
}

/// Returns the path of a blob in the archive.
fn blob_entry_name(digest: &Digest) -> String {
    format!("blobs/sha256/{}", digest.hex())
}

impl ArchiveFile {
    fn stream(self) -> BoxStream<'static, io::Result<Bytes>> {
        let (name, size, mtime, contents) = match self {
            Self::Document(name, bytes) => {
                let size = bytes.len() as u64;
                (name.to_owned(), size, 0, stream::iter([Ok(bytes)]).boxed())
            }
            Self::Blob {
                digest,
                path,
                size,
                mtime,
            } => (blob_entry_name(&digest), size, mtime, stream_blob(path, size)),
        };
        let header = stream::iter([header(&name, size, mtime)]);
        let padding = usize::try_from(size.next_multiple_of(BLOCK_SIZE) - size).unwrap_or_default();
        let padding = stream::iter([Ok(Bytes::from(vec![0; padding]))]);
        header.chain(contents).chain(padding).boxed()
    }
}

fn header(name: &str, size: u64, mtime: u64) -> io::Result<Bytes> {
    let mut header = tar::Header::new_gnu();
    header.set_path(name)?;
    header.set_size(size);
    header.set_mode(0o644);
    header.set_mtime(mtime);
    header.set_cksum();
    Ok(Bytes::copy_from_slice(header.as_bytes()))
}

/// Streams a blob. Fails if the file has shrunk, because the next entry would otherwise be read as part of
/// it.
fn stream_blob(path: PathBuf, size: u64) -> BoxStream<'static, io::Result<Bytes>> {
    let opened = async move {
        let file = tokio::fs::File::open(&path).await?;
        Ok::<_, io::Error>(ReaderStream::with_capacity(file.take(size), CHUNK_BYTES))
    };
    let mut remaining = size;
    let chunks = stream::once(opened).try_flatten().map_ok(Some);
    let checked = chunks
        .chain(stream::iter([Ok(None)]))
        .map(move |chunk| match chunk? {
            Some(chunk) => {
                remaining = remaining.saturating_sub(chunk.len() as u64);
                Ok(chunk)
            }
            None if remaining == 0 => Ok(Bytes::new()),
            None => Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "a blob of the image was truncated while being read",
            )),
        });
    checked.boxed()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{TarBuilder, docker_save, gzip, oci_archive, oci_image};
    use crate::image::tests::{load, open, stored};

    fn layer(name: &str) -> Vec<u8> {
        // Larger than a chunk, and not a multiple of the block size.
        TarBuilder::new()
            .file(name, &vec![b'x'; 3 * CHUNK_BYTES + 7])
            .end()
    }

    async fn saved(images: &Images, names: &[&str]) -> Result<Vec<u8>, SaveError> {
        let names = names.iter().map(|name| (*name).to_owned()).collect();
        let chunks: Vec<Bytes> = images.save(names).await?.try_collect().await.expect("read");
        assert!(chunks.iter().all(|chunk| chunk.len() <= CHUNK_BYTES));
        Ok(chunks.concat())
    }

    #[tokio::test]
    async fn save_and_load_round_trip() {
        let source_dir = tempfile::tempdir().unwrap();
        let target_dir = tempfile::tempdir().unwrap();
        let images = open(source_dir.path()).await;
        let shared = layer("shared");
        let one = docker_save(&[shared.clone(), layer("1")], &["app:1", "app:stable"]);
        let two = oci_archive(&oci_image(&[shared, layer("2")], gzip), "r.example/two:2");
        let mut loaded = load(&images, one).await.expect("load");
        loaded.extend(load(&images, two).await.expect("load"));
        let archive = saved(&images, &["app", "r.example/two:2"]).await.expect("save");
        let again = saved(&images, &["r.example/two:2", "app:1", "app:stable"]).await;
        assert!(
            archive == again.expect("save"),
            "the archive should not depend on the order of names"
        );
        let other = open(target_dir.path()).await;
        let mut found = load(&other, archive).await.expect("load");
        found.sort_by(|a, b| a.names.cmp(&b.names));
        assert_eq!(found, loaded);
        assert_eq!(stored(target_dir.path()), stored(source_dir.path()));

        let id = loaded[0].id.hex();
        let third = tempfile::tempdir().unwrap();
        let archive = saved(&images, &[&id]).await.expect("save by id");
        let nameless = load(&open(third.path()).await, archive).await.expect("load");
        assert_eq!((&nameless[0].id, nameless[0].names.len()), (&loaded[0].id, 0));
        for names in [&["nosuch:1"][..], &[]] {
            assert!(saved(&images, names).await.is_err(), "{names:?}");
        }
    }

    #[tokio::test]
    async fn image_can_be_removed_while_being_saved() {
        let scratch = tempfile::tempdir().unwrap();
        let images = open(scratch.path()).await;
        load(&images, docker_save(&[layer("a")], &["app:1"]))
            .await
            .expect("load");
        let stream = images.save(vec!["app:1".to_owned()]).await.expect("save");
        images.remove("app:1", false).await.expect("remove");
        let chunks: Vec<Bytes> = stream.try_collect().await.expect("read");
        let other = tempfile::tempdir().unwrap();
        load(&open(other.path()).await, chunks.concat())
            .await
            .expect("load");
    }
}
