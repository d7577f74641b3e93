//! The context of a build: its files are asked for when a step needs them, and known again when nothing in them changed.
//!
//! What a client says of its files is believed only if they came here once and were what it said.

use super::{
    building::{Answer, send},
    images::reader,
    refuse,
};
use futures::future::BoxFuture;
use shoal_agent_runtime::building::WorkDirectory;
use shoal_agent_runtime::image::Images;
use shoal_api::convert::{Details, status};
use shoal_api::v1::{self, ErrorCode, image_build_progress::Progress, image_build_request::Request};
use shoal_builder::{ContextFiles, Key, context_key};
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::{OnceCell, mpsc};
use tokio_util::io::SyncIoBridge;
use tonic::{Status, Streaming};

/// Steps whose files are known without looking at them, of all builds.
const KNOWN: usize = 1024;

/// Begins what is said of files by their names, sizes and times, as clients of BuildKit know them: nobody can look whether it
/// is so, and it vouches for them as well as times do.
const LISTED: &str = "listed:";

/// What earlier builds read of contexts whose files were here. Lost with the daemon: then files are sent once more.
#[derive(Debug, Default)]
pub(super) struct KnownContexts(Mutex<VecDeque<Known>>);

#[derive(Debug)]
struct Known {
    context: String,
    paths: Vec<String>,
    key: Key,
}

impl KnownContexts {
    /// What is inside is whole whatever its last holder did: a change adds or removes one at a time.
    fn lock(&self) -> MutexGuard<'_, VecDeque<Known>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn find(&self, context: &str, paths: &[String]) -> Option<Key> {
        let known = self.lock();
        let mut known = known.iter();
        let found = known.find(|known| known.context == context && known.paths == paths);
        found.map(|known| known.key)
    }

    fn add(&self, new: Known) {
        let mut known = self.lock();
        if known.len() == KNOWN {
            known.pop_front();
        }
        known.push_back(new);
    }
}

/// A directory of this node with the files. They are removed behind the back of whoever waits for the image: there may be
/// many.
#[derive(Debug)]
struct Directory(Option<WorkDirectory>);

impl Drop for Directory {
    fn drop(&mut self) {
        let directory = self.0.take();
        if let Ok(threads) = tokio::runtime::Handle::try_current() {
            threads.spawn_blocking(move || drop(directory));
        }
    }
}

#[derive(Debug)]
struct Arrived {
    files: PathBuf,
    /// Are they what the client said of them?
    as_said: bool,
    _directory: Directory,
}

/// The files of one build, which may still be the client's alone.
pub(super) struct Context {
    pub(super) images: Images,
    pub(super) known: Arc<KnownContexts>,
    /// What the client says of all its files; empty if it sends them unasked.
    pub(super) key: String,
    pub(super) answers: mpsc::Sender<Answer>,
    request: Mutex<Option<Streaming<v1::ImageBuildRequest>>>,
    arrived: OnceCell<Arrived>,
    /// Was a step found by what the client said?
    believed: AtomicBool,
}

impl Context {
    pub(super) fn new(
        images: Images,
        known: Arc<KnownContexts>,
        key: String,
        request: Streaming<v1::ImageBuildRequest>,
        answers: mpsc::Sender<Answer>,
    ) -> Self {
        Self {
            images,
            known,
            key,
            answers,
            request: Mutex::new(Some(request)),
            arrived: OnceCell::new(),
            believed: AtomicBool::new(false),
        }
    }

    /// The directory with the files, once they are there.
    pub(super) async fn files(&self) -> Result<&Path, Status> {
        let arrived = self.arrived.get_or_try_init(|| self.receive()).await?;
        Ok(&arrived.files)
    }

    /// Files changed between being looked at and being sent: steps were found that are not of these.
    pub(super) fn was_mistaken(&self) -> bool {
        let other = self.arrived.get().is_some_and(|arrived| !arrived.as_said);
        other && self.believed.load(Ordering::Relaxed)
    }

    async fn receive(&self) -> Result<Arrived, Status> {
        if !self.key.is_empty() {
            send(&self.answers, Ok(Progress::FilesWanted(true))).await;
        }
        let request = self.request.lock().unwrap_or_else(PoisonError::into_inner).take();
        let request = request.ok_or_else(broke_off)?;
        let directory = self.images.work_directory();
        let directory = directory.map_err(|error| refuse(ErrorCode::Internal, &error))?;
        let files = directory.path().join("context");
        let directory = Directory(Some(directory));
        let archive = reader(request, |request| match request.request {
            Some(Request::Data(data)) => Some(data),
            Some(Request::Options(_)) | None => None,
        });
        let (archive, images) = (SyncIoBridge::new(archive), self.images.clone());
        let (into, said) = (files.clone(), self.key.clone());
        let unpack = move || {
            std::fs::create_dir(&into).map_err(|error| refuse(ErrorCode::Internal, &error))?;
            let whole = images.unpack_into(archive, &into);
            if !whole.map_err(|error| refuse(ErrorCode::Image, &error))? {
                return Err(broke_off());
            }
            let is_as_said = |key: Key| key.to_string() == said;
            Ok(said.starts_with(LISTED) || !said.is_empty() && context_key(&into).is_ok_and(is_as_said))
        };
        let as_said = tokio::task::spawn_blocking(unpack).await;
        Ok(Arrived {
            files,
            as_said: as_said.map_err(|error| refuse(ErrorCode::Internal, &error))??,
            _directory: directory,
        })
    }
}

fn broke_off() -> Status {
    status(Details::of(
        ErrorCode::Image,
        "the files of the build broke off before their end",
    ))
}

impl ContextFiles for Context {
    fn directory(&self) -> BoxFuture<'_, Result<PathBuf, String>> {
        Box::pin(async {
            let files = self.files().await;
            files
                .map(Path::to_owned)
                .map_err(|status| status.message().to_owned())
        })
    }

    fn cached_key(&self, paths: &[String]) -> Option<Key> {
        if self.key.is_empty() || self.arrived.initialized() {
            return None;
        }
        let found = self.known.find(&self.key, paths);
        self.believed.fetch_or(found.is_some(), Ordering::Relaxed);
        found
    }

    fn store_key(&self, paths: &[String], key: Key) {
        if self.arrived.get().is_some_and(|arrived| arrived.as_said) {
            self.known.add(Known {
                context: self.key.clone(),
                paths: paths.to_vec(),
                key,
            });
        }
    }
}
