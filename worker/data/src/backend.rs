//! Connects rustic to a repository in a [`Storage`].
//!
//! rustic skips what it cannot read and then saves a snapshot anyway. The backend therefore keeps a new snapshot in
//! memory as a draft, until the job has verified it and publishes it. It also remembers the first failure, which
//! rustic would ignore or obscure, and refuses all later requests. A file that rustic removes is only hidden, until
//! the job commits the removal.

mod cache;
mod read_ahead;

use crate::{
    error::{Error, Result},
    progress,
    storage::{self, Storage},
};
use bytes::Bytes;
use cache::FileCache;
use rayon::prelude::{IntoParallelIterator as _, ParallelIterator as _};
use read_ahead::{ReadAhead, Window};
use rustic_core::{
    ALL_FILE_TYPES, BytesList, ErrorKind, FileType, Id, ReadBackend, RusticError, RusticResult, WriteBackend,
};
use shoal_core::model::{self, CLUSTER_REPOSITORY};
use std::{
    collections::HashMap,
    ops::Range,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
};

/// After this many failures, the cause is the store and not a single file.
const MAX_FAILED_REMOVALS: usize = 8;

pub(crate) struct Backend {
    storage: Box<dyn Storage>,
    /// The repository's path in the store.
    path: String,
    store_name: String,
    pub(crate) name: String,
    drafts: Mutex<Vec<(Id, Bytes)>>,
    /// The files whose removal is scheduled. Listings omit them.
    removals: Mutex<HashMap<Id, FileType>>,
    failure: OnceLock<Error>,
    /// The last file that was missing or corrupt. This is no failure by itself, because the job may not need it.
    damage: Mutex<Option<Error>>,
    read_ahead: ReadAhead,
    pub(crate) cache: FileCache,
    /// If set, new files go here and no removal is committed.
    overlay: Mutex<Option<HashMap<Id, (FileType, Bytes)>>>,
}

impl Backend {
    pub(crate) fn connect(repository: &model::Repository) -> Result<Self> {
        let path = &repository.path;
        if path
            .split('/')
            .any(|component| ["", ".", ".."].contains(&component))
        {
            return Err(Error::Invalid(format!(
                "expected a path within the store, found {path:?}"
            )));
        }
        Ok(Self {
            storage: storage::connect(&repository.location)?,
            path: path.clone(),
            store_name: repository.location.to_string(),
            name: repository.to_string(),
            drafts: Mutex::default(),
            removals: Mutex::default(),
            failure: OnceLock::new(),
            damage: Mutex::default(),
            read_ahead: ReadAhead::default(),
            cache: FileCache::default(),
            overlay: Mutex::default(),
        })
    }

    /// Keeps all later changes to the index and the packs in memory.
    pub(crate) fn use_overlay(&self) {
        lock(&self.overlay).get_or_insert_default();
    }

    /// Reads a file by its path in the repository, without verifying it.
    pub(crate) fn read_path(&self, path: &str) -> Result<Option<Bytes>> {
        self.storage.read(&format!("{}/{path}", self.path), None)
    }

    pub(crate) fn write_path(&self, path: &str, content: Vec<Bytes>) -> Result<()> {
        self.storage.write(&format!("{}/{path}", self.path), content)
    }

    pub(crate) fn remove_path(&self, path: &str) -> Result<()> {
        self.storage.remove(&format!("{}/{path}", self.path))
    }

    pub(crate) fn list_path(&self, dir: &str) -> Result<Vec<(String, u64)>> {
        self.storage.list(&format!("{}/{dir}", self.path))
    }

    pub(crate) fn exists(&self) -> Result<bool> {
        Ok(self.read_path("config")?.is_some())
    }

    /// Fails unless the store has the cluster's repository.
    pub(crate) fn require_store(&self) -> Result<()> {
        let config = self.storage.read(&format!("{CLUSTER_REPOSITORY}/config"), None)?;
        config
            .map(drop)
            .ok_or_else(|| Error::StoreVanished(self.store_name.clone()))
    }

    pub(crate) fn create_store(&self) -> Result<()> {
        self.storage.create_store()
    }

    pub(crate) fn files(&self, file_type: FileType) -> Result<Vec<(Id, u32)>> {
        if file_type == FileType::Config {
            return Ok(self.exists()?.then_some((Id::default(), 0)).into_iter().collect());
        }
        let files = self.list_path(file_type.dirname())?;
        let parse = |(name, size): (String, u64)| Some((name.parse().ok()?, size.try_into().ok()?));
        let mut files: Vec<(Id, u32)> = files.into_iter().filter_map(parse).collect();
        for (id, (kind, bytes)) in lock(&self.overlay).iter().flatten() {
            if *kind == file_type
                && let Ok(size) = u32::try_from(bytes.len())
            {
                files.push((*id, size));
            }
        }
        let removals = lock(&self.removals);
        files.retain(|(id, _)| !removals.contains_key(id));
        Ok(files)
    }

    /// Reads as many files as the cache holds, in parallel. An error is reported when its file is read again.
    pub(crate) fn preload(&self, file_type: FileType, files: &[(Id, u32)]) {
        let mut total = 0;
        let files = files.iter().take_while(|(_, size)| {
            total += *size as usize;
            total <= cache::MAX_BYTES
        });
        Vec::from_iter(files)
            .into_par_iter()
            .for_each(|(id, _)| drop(self.read_full(file_type, id)));
    }

    pub(crate) fn write_file(&self, file_type: FileType, id: &Id, content: Vec<Bytes>) -> Result<()> {
        if let Some(overlay) = &mut *lock(&self.overlay) {
            overlay.insert(*id, (file_type, content.concat().into()));
            return Ok(());
        }
        self.storage.write(&self.file_path(file_type, id), content)
    }

    pub(crate) fn schedule_removal(&self, file_type: FileType, id: &Id) {
        lock(&self.removals).insert(*id, file_type);
    }

    /// Carries out the scheduled removals. Packs go first, so that the index marks them as unused until they are gone.
    pub(crate) fn commit_removals(&self) -> Result<()> {
        self.check()?;
        if lock(&self.overlay).is_some() {
            return Ok(());
        }
        let removals = lock(&self.removals).clone().into_iter();
        let (packs, others): (Vec<_>, Vec<_>) =
            removals.partition(|(_, file_type)| *file_type == FileType::Pack);
        self.remove_files(packs)?;
        self.remove_files(others)?;
        lock(&self.removals).clear();
        Ok(())
    }

    /// Removes files. If the store refuses one, the others are still removed before that error is returned.
    pub(crate) fn remove_files(&self, files: Vec<(Id, FileType)>) -> Result<()> {
        let errors = files
            .into_par_iter()
            .filter_map(|(id, file_type)| self.remove_file(file_type, &id).err());
        let errors: Vec<Error> = errors.take_any(MAX_FAILED_REMOVALS).collect();
        errors.into_iter().next().map_or(Ok(()), Err)
    }

    pub(crate) fn remove_file(&self, file_type: FileType, id: &Id) -> Result<()> {
        self.storage.remove(&self.file_path(file_type, id))
    }

    pub(crate) fn remove_abandoned(&self) -> Result<()> {
        self.storage.remove_abandoned(&self.path)
    }

    /// Stores the snapshot that rustic saved last, and returns its id.
    pub(crate) fn publish_draft(&self) -> Result<Id> {
        self.check()?;
        let draft = lock(&self.drafts).pop();
        let (id, bytes) = draft.expect("a snapshot is saved before it is published");
        self.storage
            .write(&self.file_path(FileType::Snapshot, &id), vec![bytes])?;
        Ok(id)
    }

    /// Reads a part of a pack with one request. While the result exists, it serves rustic's reads of single blobs.
    pub(crate) fn prefetch(&self, pack: Id, range: Range<u32>) -> Result<Arc<Window>> {
        let bytes = self.read(FileType::Pack, &pack, Some(range.start.into()..range.end.into()))?;
        Ok(self.read_ahead.add(pack, range.start, bytes))
    }

    /// Records a failure that ends the job, and returns an error for rustic.
    pub(crate) fn fail(&self, error: Error) -> Box<RusticError> {
        if matches!(error, Error::Damaged { .. }) {
            *lock(&self.damage) = Some(error);
        } else {
            self.failure.get_or_init(|| error);
        }
        RusticError::new(ErrorKind::Backend, "a file cannot be read or written")
    }

    /// Returns the failure that has been recorded, if any.
    pub(crate) fn check(&self) -> Result<()> {
        self.failure.get().cloned().map_or(Ok(()), Err)
    }

    /// Returns the real cause of an error of rustic.
    pub(crate) fn explain(&self, error: &RusticError) -> Error {
        if let Err(failure) = self.check() {
            return failure;
        }
        if error.is_incorrect_password() {
            return Error::WrongPassword(self.name.clone());
        }
        let damage = lock(&self.damage).take();
        let damage = damage.unwrap_or_else(|| self.damaged(&error.display_log()));
        self.unless_vanished(damage)
    }

    /// Returns `damage`, unless the whole repository has vanished.
    pub(crate) fn unless_vanished(&self, damage: Error) -> Error {
        match self.exists() {
            Ok(true) => damage,
            Ok(false) => Error::RepositoryVanished(self.name.clone()),
            Err(error) => error,
        }
    }

    /// Returns the error for damaged data. rustic's nested reports, which fill many lines, are cut off.
    pub(crate) fn damaged(&self, detail: &str) -> Error {
        let ends = [" (kind: ", "`rustic_core`", "\n"].map(|end| detail.find(end));
        let detail = &detail[..ends.into_iter().flatten().min().unwrap_or(detail.len())];
        Error::Damaged {
            repository: self.name.clone(),
            detail: detail
                .trim_start_matches("Error: ")
                .trim_end_matches([' ', ':', '.'])
                .to_owned(),
        }
    }

    fn file_path(&self, file_type: FileType, id: &Id) -> String {
        format!("{}/{}", self.path, file_name(file_type, id))
    }

    fn read(&self, file_type: FileType, id: &Id, range: Option<Range<u64>>) -> Result<Bytes> {
        let damaged = |state| self.damaged(&format!("the file {} is {state}", file_name(file_type, id)));
        let unsaved = lock(&self.overlay)
            .as_ref()
            .and_then(|files| Some(files.get(id)?.1.clone()));
        let bytes = match (unsaved.or_else(|| self.cache.get(id)), range) {
            (Some(bytes), None) => return Ok(bytes),
            (Some(bytes), Some(range)) => slice(&bytes, range),
            (None, range) => self.storage.read(&self.file_path(file_type, id), range)?,
        };
        let bytes = bytes.ok_or_else(|| damaged("missing or truncated"))?;
        // The blobs of a pack are verified one by one, so that one bad byte does not lose them all.
        let is_named_by_hash = !matches!(file_type, FileType::Config | FileType::Pack);
        if is_named_by_hash && !id.blob_matches_reader(bytes.len() as u64, &mut &bytes[..]) {
            return Err(damaged("corrupt"));
        }
        if is_named_by_hash {
            self.cache.insert(*id, bytes.clone());
        }
        Ok(bytes)
    }

    /// Runs a request of rustic.
    fn serve<T>(&self, request: impl FnOnce() -> Result<T>) -> RusticResult<T> {
        let result = self.check().and_then(|()| request());
        progress::advance(0);
        result.map_err(|error| self.fail(error))
    }
}

impl ReadBackend for Backend {
    fn location(&self) -> String {
        self.name.clone()
    }

    fn list_with_size(&self, file_type: FileType) -> RusticResult<Vec<(Id, u32)>> {
        self.serve(|| self.files(file_type))
    }

    fn read_full(&self, file_type: FileType, id: &Id) -> RusticResult<Bytes> {
        let draft = lock(&self.drafts).iter().find(|(draft, _)| draft == id).cloned();
        match draft {
            Some((_, bytes)) => Ok(bytes),
            None => self.serve(|| self.read(file_type, id, None)),
        }
    }

    fn read_partial(
        &self,
        file_type: FileType,
        id: &Id,
        is_tree: bool,
        offset: u32,
        length: u32,
    ) -> RusticResult<Bytes> {
        self.serve(|| {
            let cached = || self.read_ahead.get(id, offset, length);
            if is_tree && cached().is_none() {
                self.read_ahead.keep(*id, self.read(file_type, id, None)?);
            }
            let range = offset.into()..u64::from(offset) + u64::from(length);
            cached().map_or_else(|| self.read(file_type, id, Some(range)), Ok)
        })
    }

    fn warmup_path(&self, file_type: FileType, id: &Id) -> String {
        self.file_path(file_type, id)
    }
}

impl WriteBackend for Backend {
    fn create(&self) -> RusticResult<()> {
        let mut dirs = ALL_FILE_TYPES.map(FileType::dirname).into_iter().chain(["locks"]);
        self.serve(|| dirs.try_for_each(|dir| self.storage.create_dir(&format!("{}/{dir}", self.path))))
    }

    fn write_bytes(&self, file_type: FileType, id: &Id, _: bool, content: BytesList) -> RusticResult<()> {
        self.serve(|| {
            if file_type != FileType::Snapshot {
                return self.write_file(file_type, id, content.into_vec());
            }
            let draft = (*id, content.slice().concat().into());
            lock(&self.drafts).push(draft);
            Ok(())
        })
    }

    fn remove(&self, file_type: FileType, id: &Id, _: bool) -> RusticResult<()> {
        self.schedule_removal(file_type, id);
        Ok(())
    }
}

/// Returns the path of a file in restic's layout.
pub(crate) fn file_name(file_type: FileType, id: &Id) -> String {
    let hex = id.to_hex();
    match (file_type, hex.as_str()) {
        (FileType::Config, _) => "config".to_owned(),
        (FileType::Pack, hex) => format!("data/{}/{hex}", &hex[..2]),
        (_, hex) => format!("{}/{hex}", file_type.dirname()),
    }
}

fn slice(bytes: &Bytes, range: Range<u64>) -> Option<Bytes> {
    let range = usize::try_from(range.start).ok()?..usize::try_from(range.end).ok()?;
    bytes.get(range).map(|part| bytes.slice_ref(part))
}

/// Locks a value. Ignoring a poisoned lock is safe, because a panic fails the job.
fn lock<T>(value: &Mutex<T>) -> MutexGuard<'_, T> {
    value.lock().unwrap_or_else(PoisonError::into_inner)
}
