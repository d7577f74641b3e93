//! Watches a log directory with inotify, for `logs --follow`. Reports that something changed, but not what.

use std::io;
use std::mem::MaybeUninit;
use std::path::Path;
use std::sync::Arc;

use rustix::fd::OwnedFd;
use rustix::fs::inotify;
use rustix::io::Errno;
use tokio::io::unix::AsyncFd;

/// Read buffer size. Events are only drained and discarded; the kernel queues up to 16,384.
const BUFFER_BYTES: usize = 4096;

/// A directory watch. Create it before the first read, so that no change is missed.
#[derive(Debug)]
pub(super) struct DirWatch {
    events: AsyncFd<Arc<OwnedFd>>,
    /// Declared after `events`, so that it drops the last reference and closes the descriptor in the
    /// background.
    _close: BackgroundClose,
}

/// Closes an inotify descriptor on the blocking thread pool when dropped. Closing takes several milliseconds,
/// which would block the event loop.
#[derive(Debug)]
struct BackgroundClose(Option<Arc<OwnedFd>>);

impl Drop for BackgroundClose {
    fn drop(&mut self) {
        let descriptor = self.0.take();
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn_blocking(move || drop(descriptor));
        }
    }
}

impl DirWatch {
    /// Watches `directory` for writes, creations, renames and deletions.
    pub(super) fn new(directory: &Path) -> io::Result<Self> {
        let events = inotify::init(inotify::CreateFlags::CLOEXEC | inotify::CreateFlags::NONBLOCK)?;
        let kinds = inotify::WatchFlags::MODIFY
            | inotify::WatchFlags::CREATE
            | inotify::WatchFlags::MOVE
            | inotify::WatchFlags::DELETE
            | inotify::WatchFlags::DELETE_SELF
            | inotify::WatchFlags::ONLYDIR;
        inotify::add_watch(&events, directory, kinds)?;
        #[expect(
            deprecated,
            reason = "the replacement is unsafe because of types that can swap descriptors; this type cannot"
        )]
        let events = AsyncFd::new(Arc::new(events))?;
        Ok(Self {
            _close: BackgroundClose(Some(Arc::clone(events.get_ref()))),
            events,
        })
    }

    /// Waits for a change since the previous call. Cancel-safe.
    pub(super) async fn changed(&mut self) -> io::Result<()> {
        loop {
            let mut guard = self.events.readable_mut().await?;
            let mut has_events = false;
            loop {
                let mut buffer = [MaybeUninit::<u8>::uninit(); BUFFER_BYTES];
                match rustix::io::read(guard.get_inner(), &mut buffer) {
                    Ok(_) => has_events = true,
                    Err(Errno::AGAIN) => break,
                    Err(Errno::INTR) => {}
                    Err(errno) => return Err(errno.into()),
                }
            }
            guard.clear_ready();
            if has_events {
                return Ok(());
            }
        }
    }
}
