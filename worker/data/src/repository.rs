//! Opens and creates restic repositories, and reads their snapshots.

use crate::{
    backend::{Backend, file_name},
    cipher::Cipher,
    error::{Error, Result},
    pack,
    snapshot::{self, TOP_DIR},
    tree::BLOCK_BYTES,
};
use bytes::Bytes;
use bytesize::ByteSize;
use rustic_core::{
    ConfigOptions, Credentials, DataId, FileType, Id, IndexedFullStatus, KeyOptions, OpenStatus,
    RepositoryBackends, RepositoryOptions, RusticResult,
    repofile::{BlobType, Chunker, IndexPack, MasterKey, Node, SnapshotFile, SnapshotId},
};
use shoal_core::model::{self, CLUSTER_REPOSITORY, Chunking};
use std::{
    collections::HashSet,
    path::{Path, PathBuf},
    sync::Arc,
};

/// A backup holds about six packs in memory. rustic's default size starts at 32 MiB and grows with the repository.
const DATA_PACK_SIZE: ByteSize = ByteSize::mib(8);

/// Packs of directories are read whole.
const TREE_PACK_SIZE: ByteSize = ByteSize::mib(1);

/// How often a read is attempted while another job removes the files that it has listed.
const MAX_ATTEMPTS: usize = 3;

/// A repository with its index in memory.
pub(crate) type Indexed = rustic_core::Repository<IndexedFullStatus>;

/// A repository whose password is correct.
pub(crate) struct Repository {
    pub(crate) backend: Arc<Backend>,
    /// The master key. Deriving it from the password again would take 128 MB and a third of a second.
    key: MasterKey,
}

/// The snapshots of a repository, including those of other programs.
#[derive(Default)]
pub(crate) struct Snapshots {
    /// Sorted by generation and then by time.
    pub(crate) readable: Vec<SnapshotFile>,
    /// The others, each with its problem.
    pub(crate) damaged: Vec<(Id, String)>,
}

impl Snapshots {
    pub(crate) fn require_readable(self, repository: &Repository) -> Result<Vec<SnapshotFile>> {
        match self.damaged.first() {
            Some((_, detail)) => Err(repository.backend.damaged(detail)),
            None => Ok(self.readable),
        }
    }
}

impl Repository {
    /// Opens a repository, or returns `None` if it does not exist in a store that does.
    pub(crate) fn find(spec: &model::Repository) -> Result<Option<Self>> {
        let backend = Arc::new(Backend::connect(spec)?);
        if backend.exists()? {
            return Self::unlock(backend, spec).map(Some);
        }
        require_unused(&backend)?;
        backend.require_store().map(|()| None)
    }

    pub(crate) fn existing(spec: &model::Repository) -> Result<Self> {
        Self::find(spec)?.ok_or_else(|| Error::NoRepository(spec.to_string()))
    }

    /// Like `find_or_create`, but creates the store too if `spec` is the cluster's repository.
    pub(crate) fn init(spec: &model::Repository) -> Result<Self> {
        if spec.path != CLUSTER_REPOSITORY {
            return Self::find_or_create(spec, Chunking::default());
        }
        let backend = Arc::new(Backend::connect(spec)?);
        if backend.exists()? {
            return Self::unlock(backend, spec);
        }
        backend.create_store()?;
        Self::create(backend, spec, Chunking::default())
    }

    pub(crate) fn find_or_create(spec: &model::Repository, chunking: Chunking) -> Result<Self> {
        let backend = Arc::new(Backend::connect(spec)?);
        backend.require_store()?;
        if backend.exists()? {
            Self::unlock(backend, spec)
        } else {
            Self::create(backend, spec, chunking)
        }
    }

    /// Runs an operation of rustic, and fails with the real cause of any error, even one that rustic has ignored.
    pub(crate) fn with<T>(
        &self,
        operation: impl FnOnce(rustic_core::Repository<OpenStatus>) -> RusticResult<T>,
    ) -> Result<T> {
        let result =
            handle(&self.backend).and_then(|handle| handle.open(&Credentials::Masterkey(self.key.clone())));
        self.explain(result.and_then(operation))
    }

    pub(crate) fn explain<T>(&self, result: RusticResult<T>) -> Result<T> {
        let value = result.map_err(|error| self.backend.explain(&error))?;
        self.backend.check().map(|()| value)
    }

    pub(crate) fn cipher(&self) -> Cipher {
        Cipher::new(&self.key)
    }

    pub(crate) fn indexed(&self) -> Result<Indexed> {
        self.retry_on_removal(FileType::Index, || self.with(|open| open.to_indexed()))
    }

    pub(crate) fn snapshots(&self) -> Result<Snapshots> {
        let open = self.with(Ok)?;
        let files = self.backend.files(FileType::Snapshot)?;
        self.backend.preload(FileType::Snapshot, &files);
        let mut snapshots = Snapshots::default();
        for id in files.into_iter().map(|(id, _)| SnapshotId::from(id)) {
            match self.explain(open.get_file::<SnapshotFile>(&id)) {
                Err(Error::Damaged { detail, .. }) => snapshots.damaged.push((*id, detail)),
                found => snapshots.readable.push(SnapshotFile { id, ..found? }),
            }
        }
        if !snapshots.damaged.is_empty() {
            // A snapshot that another job has removed meanwhile is not damaged.
            let files = self.backend.files(FileType::Snapshot)?;
            snapshots
                .damaged
                .retain(|(id, _)| files.iter().any(|(listed, _)| listed == id));
            snapshots.damaged.sort();
        }
        snapshots
            .readable
            .sort_by_key(|found| (snapshot::generation(found), found.time.timestamp(), found.id));
        Ok(snapshots)
    }

    /// Reads the snapshot with this full id.
    pub(crate) fn snapshot(&self, id: &str) -> Result<SnapshotFile> {
        let id = SnapshotId::from(self.snapshot_id(id)?);
        Ok(SnapshotFile {
            id,
            ..self.with(|open| open.get_file::<SnapshotFile>(&id))?
        })
    }

    /// Downloads a pack and returns its index entry, or `None` if it is missing or corrupt.
    pub(crate) fn read_pack(&self, id: Id) -> Result<Option<IndexPack>> {
        let bytes = self.backend.read_path(&file_name(FileType::Pack, &id))?;
        Ok(bytes.and_then(|bytes| pack::parse(&self.cipher(), id, &bytes)))
    }

    /// Returns the id of an existing snapshot.
    pub(crate) fn snapshot_id(&self, text: &str) -> Result<Id> {
        let mut ids = self
            .backend
            .files(FileType::Snapshot)?
            .into_iter()
            .map(|(id, _)| id);
        ids.find(|id| id.to_hex().as_str() == text)
            .ok_or_else(|| Error::NoBackup {
                repository: self.backend.name.clone(),
                id: text.to_owned(),
            })
    }

    /// Returns a blob's content, or `None` if it does not match its id.
    fn read_blob(&self, indexed: &Indexed, blob: &DataId) -> Result<Option<Bytes>> {
        let bytes = indexed.cat_blob(BlobType::Data, blob.to_hex().as_str()).ok();
        self.backend.check()?;
        Ok(bytes.filter(|bytes| crate::cipher::file_id(bytes) == **blob))
    }

    /// Whether all these blobs match their ids.
    pub(crate) fn are_intact(&self, indexed: &Indexed, blobs: &HashSet<DataId>) -> Result<bool> {
        for blob in blobs {
            if self.read_blob(indexed, blob)?.is_none() {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Visits a snapshot's entries in the order of a listing, with paths relative to its top directory.
    /// Skips all but the path `only`, its parents and its content.
    pub(crate) fn walk(
        &self,
        indexed: &Indexed,
        snapshot: &SnapshotFile,
        only: &Path,
        mut visit: impl FnMut(&Path, &Node) -> Result<()>,
    ) -> Result<()> {
        let nodes = self.explain(indexed.get_tree(&snapshot.tree))?.nodes;
        let top = nodes
            .into_iter()
            .find(|node| node.name == TOP_DIR && node.is_dir());
        let top = top.ok_or_else(|| self.backend.damaged("the snapshot has no directory /_data"))?;
        let mut pending = vec![(PathBuf::new(), top)];
        while let Some((path, node)) = pending.pop() {
            visit(&path, &node)?;
            if !node.is_dir() {
                continue;
            }
            let tree = node
                .subtree
                .ok_or_else(|| self.backend.damaged(&format!("{path:?} has no content")))?;
            for child in self.explain(indexed.get_tree(&tree))?.nodes.into_iter().rev() {
                let name = child.name();
                if Path::new(&name).file_name() != Some(&name) {
                    return Err(self.backend.damaged(&format!("{name:?} is not a file name")));
                }
                let path = path.join(name);
                if path.starts_with(only) || only.starts_with(&path) {
                    pending.push((path, child));
                }
            }
        }
        Ok(())
    }

    fn unlock(backend: Arc<Backend>, spec: &model::Repository) -> Result<Self> {
        if backend.files(FileType::Key)?.is_empty() {
            return Err(backend.damaged("its key file is missing"));
        }
        let open = handle(&backend).and_then(|handle| handle.open(&Credentials::password(&spec.password.0)));
        let key = open.map_err(|error| backend.explain(&error))?.key();
        Ok(Self { backend, key })
    }

    fn create(backend: Arc<Backend>, spec: &model::Repository, chunking: Chunking) -> Result<Self> {
        if spec.password.0.is_empty() {
            return Err(Error::Invalid(format!(
                "expected a password for {spec}, found none"
            )));
        }
        require_unused(&backend)?;
        // The key of an interrupted attempt would match the password, but not the new repository.
        for (id, _) in backend.files(FileType::Key)? {
            backend.remove_file(FileType::Key, &id)?;
        }
        let password = Credentials::password(&spec.password.0);
        let open =
            handle(&backend).and_then(|new| new.init(&password, &KeyOptions::default(), &config(chunking)));
        let key = open.map_err(|error| backend.explain(&error))?.key();
        Ok(Self { backend, key })
    }

    /// Repeats a read that has failed while files of this type were added or removed.
    fn retry_on_removal<T>(&self, file_type: FileType, read: impl Fn() -> Result<T>) -> Result<T> {
        for _ in 1..MAX_ATTEMPTS {
            let before = self.backend.files(file_type)?;
            match read() {
                Err(Error::Damaged { .. }) if self.backend.files(file_type)? != before => {}
                result => return result,
            }
        }
        read()
    }
}

/// Fails if a repository without a `config` file has backups. A new one in its place would make them unreadable.
fn require_unused(backend: &Backend) -> Result<()> {
    if backend.files(FileType::Snapshot)?.is_empty() && backend.files(FileType::Index)?.is_empty() {
        return Ok(());
    }
    Err(backend.damaged("the file config is missing"))
}

fn handle(backend: &Arc<Backend>) -> RusticResult<rustic_core::Repository<()>> {
    let backends = RepositoryBackends::new(backend.clone(), None);
    rustic_core::Repository::new(&RepositoryOptions::default().no_cache(true), &backends)
}

fn config(chunking: Chunking) -> ConfigOptions {
    let mut options = ConfigOptions::default();
    if chunking == Chunking::Fixed {
        options.set_chunker = Some(Chunker::FixedSize);
        options.set_chunk_size = Some(ByteSize::b(BLOCK_BYTES as u64));
    }
    options.set_datapack_size = Some(DATA_PACK_SIZE);
    options.set_datapack_growfactor = Some(0);
    options.set_treepack_size = Some(TREE_PACK_SIZE);
    options.set_treepack_growfactor = Some(0);
    options
}
