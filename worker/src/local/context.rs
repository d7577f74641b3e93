//! The build context: its files are requested only when a step needs them, and are not sent again if they are
//! unchanged.
//!
//! The client sends a hash of its files (the context key). Results are cached under that key only after the
//! files have been received once and found to match it.

use super::{
    building::{BuildMessage, send},
    error_status,
    images::reader,
};
use futures::future::BoxFuture;
use shoal_api::convert::{Details, status};
use shoal_api::v1::{self, ErrorCode, image_build_progress::Progress, image_build_request::Request};
use shoal_builder::{ContextFiles, Key, context_key, fetch_context, unpack_context};
use shoal_images::building::WorkDirectory;
use shoal_images::image::Images;
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::{OnceCell, mpsc};
use tokio_util::io::SyncIoBridge;
use tonic::{Status, Streaming};

/// Maximum number of entries in the `ContextKeyCache`, across all builds.
const MAX_CACHED_KEYS: usize = 1024;

/// Prefix of a context key computed from file names, sizes and times, as BuildKit clients provide them. Such
/// a key is trusted without verification, so it is only as reliable as modification times are.
pub(super) const LISTED_PREFIX: &str = "listed:";

/// Name of the context within its temporary directory.
const CONTEXT_DIRECTORY: &str = "context";

/// Caches the hash of the files that a build step reads, by context key and paths, so that a later build can
/// find the step in the build cache without receiving the files. It is kept in memory only, so files are sent
/// again after a restart.
#[derive(Debug, Default)]
pub(super) struct ContextKeyCache(Mutex<VecDeque<CachedKey>>);

#[derive(Debug)]
struct CachedKey {
    context: String,
    paths: Vec<String>,
    key: Key,
}

impl ContextKeyCache {
    /// Ignoring a poisoned lock is safe: each update adds or removes one entry.
    fn lock(&self) -> MutexGuard<'_, VecDeque<CachedKey>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn find(&self, context: &str, paths: &[String]) -> Option<Key> {
        let known = self.lock();
        let mut known = known.iter();
        let found = known.find(|known| known.context == context && known.paths == paths);
        found.map(|known| known.key)
    }

    fn add(&self, new: CachedKey) {
        let mut known = self.lock();
        if known.len() == MAX_CACHED_KEYS {
            known.pop_front();
        }
        known.push_back(new);
    }
}

/// A temporary directory with the context's files. It is removed in the background, because there may be many
/// files.
#[derive(Debug)]
struct ContextDir(Option<WorkDirectory>);

impl Drop for ContextDir {
    fn drop(&mut self) {
        let directory = self.0.take();
        if let Ok(threads) = tokio::runtime::Handle::try_current() {
            threads.spawn_blocking(move || drop(directory));
        }
    }
}

#[derive(Debug)]
struct ReceivedFiles {
    files: PathBuf,
    /// Whether the files match the client's key.
    matches_key: bool,
    _directory: ContextDir,
}

/// The context of one build, whose files may not have been received yet.
pub(super) struct BuildContext {
    pub(super) images: Images,
    pub(super) known: Arc<ContextKeyCache>,
    /// The client's key for all its files. Empty if the client sends the files without being asked.
    pub(super) key: String,
    pub(super) responses: mpsc::Sender<BuildMessage>,
    request: Mutex<Option<Streaming<v1::ImageBuildRequest>>>,
    received: OnceCell<ReceivedFiles>,
    /// Whether the build used a hash from the `ContextKeyCache` instead of hashing received files.
    used_cached_key: AtomicBool,
}

impl BuildContext {
    pub(super) fn new(
        images: Images,
        known: Arc<ContextKeyCache>,
        key: String,
        request: Streaming<v1::ImageBuildRequest>,
        responses: mpsc::Sender<BuildMessage>,
    ) -> Self {
        Self {
            images,
            known,
            key,
            responses,
            request: Mutex::new(Some(request)),
            received: OnceCell::new(),
            used_cached_key: AtomicBool::new(false),
        }
    }

    /// Returns the directory with the files, receiving them first if necessary.
    pub(super) async fn files(&self) -> Result<&Path, Status> {
        let received = self.received.get_or_try_init(|| self.receive()).await?;
        Ok(&received.files)
    }

    /// Fetches the files from `url` instead of receiving them. `file` is the name of the Dockerfile.
    pub(super) async fn fetch(&self, url: &str, file: &str) -> Result<(), Status> {
        let fetch = async {
            let directory = self.images.work_directory();
            let directory = directory.map_err(|error| error_status(ErrorCode::Internal, &error))?;
            let files = directory.path().join(CONTEXT_DIRECTORY);
            let directory = ContextDir(Some(directory));
            let fetched = fetch_context(&self.images, url, file, files.clone()).await;
            fetched.map_err(context_error)?;
            Ok(ReceivedFiles {
                files,
                matches_key: false,
                _directory: directory,
            })
        };
        self.received.get_or_try_init(|| fetch).await.map(drop)
    }

    /// Returns whether the build used cached hashes that turned out to be stale, because the files changed
    /// after the client computed its key.
    pub(super) fn used_stale_keys(&self) -> bool {
        let is_mismatch = self.received.get().is_some_and(|received| !received.matches_key);
        is_mismatch && self.used_cached_key.load(Ordering::Relaxed)
    }

    async fn receive(&self) -> Result<ReceivedFiles, Status> {
        if !self.key.is_empty() {
            send(&self.responses, Ok(Progress::FilesWanted(true))).await;
        }
        let request = self.request.lock().unwrap_or_else(PoisonError::into_inner).take();
        let request = request.ok_or_else(truncated)?;
        let directory = self.images.work_directory();
        let directory = directory.map_err(|error| error_status(ErrorCode::Internal, &error))?;
        let files = directory.path().join(CONTEXT_DIRECTORY);
        let directory = ContextDir(Some(directory));
        let archive = reader(request, |request| match request.request {
            Some(Request::Data(data)) => Some(data),
            Some(Request::Options(_)) | None => None,
        });
        let archive = SyncIoBridge::new(archive);
        let images = self.images.clone();
        let into = files.clone();
        let claimed_key = self.key.clone();
        let unpack = move || {
            if !unpack_context(&images, archive, &into).map_err(context_error)? {
                return Err(truncated());
            }
            let is_claimed_key = |key: Key| key.to_string() == claimed_key;
            Ok(claimed_key.starts_with(LISTED_PREFIX)
                || !claimed_key.is_empty() && context_key(&into).is_ok_and(is_claimed_key))
        };
        let matches_key = tokio::task::spawn_blocking(unpack).await;
        Ok(ReceivedFiles {
            files,
            matches_key: matches_key.map_err(|error| error_status(ErrorCode::Internal, &error))??,
            _directory: directory,
        })
    }
}

fn truncated() -> Status {
    context_error("the build context is truncated".to_owned())
}

fn context_error(message: String) -> Status {
    status(Details::new(ErrorCode::Image, message))
}

impl ContextFiles for BuildContext {
    fn directory(&self) -> BoxFuture<'_, Result<PathBuf, String>> {
        Box::pin(async {
            let files = self.files().await;
            files
                .map(Path::to_owned)
                .map_err(|status| status.message().to_owned())
        })
    }

    fn cached_key(&self, paths: &[String]) -> Option<Key> {
        if self.key.is_empty() || self.received.initialized() {
            return None;
        }
        let found = self.known.find(&self.key, paths);
        self.used_cached_key.fetch_or(found.is_some(), Ordering::Relaxed);
        found
    }

    fn store_key(&self, paths: &[String], key: Key) {
        if self.received.get().is_some_and(|received| received.matches_key) {
            self.known.add(CachedKey {
                context: self.key.clone(),
                paths: paths.to_vec(),
                key,
            });
        }
    }
}
