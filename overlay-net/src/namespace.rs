//! Creates, pins, opens and temporarily enters network namespaces.
//!
//! Only this crate's threads enter another namespace. If a thread cannot return, the process aborts, because
//! that thread's later work would happen in the wrong namespace.
//!
//! A rootless daemon runs in the machine's namespace, which it can neither configure nor enter again. A namespace of its
//! own takes the host's place, and every visit to another one happens on a new thread.

use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use nix::sched::{CloneFlags, setns, unshare};
use rustix::io::Errno;
use rustix::mount::{MountPropagationFlags, UnmountFlags};
use serde::{Deserialize, Serialize};

/// The environment variable with the path of the namespace that takes the host's place for a rootless daemon.
pub const HOST_NAMESPACE_VAR: &str = "SHOAL_HOST_NAMESPACE";

/// Stands for the path of an open namespace in errors.
const ENTERED: &str = "of an endpoint";

/// Returns the value of [`HOST_NAMESPACE_VAR`].
pub fn substitute_host() -> Option<&'static Path> {
    static PATH: LazyLock<Option<PathBuf>> =
        LazyLock::new(|| std::env::var_os(HOST_NAMESPACE_VAR).map(Into::into));
    PATH.as_deref()
}

/// Runs `call` in the namespace that has the link to the router. Sockets and threads that it creates stay there.
pub fn in_host<T: Send>(call: impl FnOnce() -> T + Send) -> Result<T, NamespaceError> {
    match substitute_host() {
        Some(path) => Namespace::open(path)?.enter(call),
        None => Ok(call()),
    }
}

/// A handle that keeps a network namespace alive.
#[derive(Debug, Clone)]
pub struct Namespace {
    descriptor: Arc<OwnedFd>,
    id: NamespaceId,
}

/// Identifies a namespace for as long as it exists.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NamespaceId {
    device: u64,
    inode: u64,
}

impl NamespaceId {
    /// Returns the id of the namespace at `path` without keeping it alive.
    pub fn from_path(path: &Path) -> io::Result<Self> {
        let metadata = fs::metadata(path)?;
        Ok(Self {
            device: metadata.dev(),
            inode: metadata.ino(),
        })
    }
}

/// An error from creating, opening or entering a namespace.
#[derive(Debug, thiserror::Error)]
#[error("{step} {path}")]
pub struct NamespaceError {
    step: &'static str,
    path: PathBuf,
    #[source]
    source: io::Error,
}

impl NamespaceError {
    /// Returns whether the error was a lack of file descriptors or memory. In that case the namespace may
    /// still exist.
    pub fn is_exhaustion(&self) -> bool {
        let raw = self.source.raw_os_error().map(Errno::from_raw_os_error);
        matches!(raw, Some(Errno::MFILE | Errno::NFILE | Errno::NOMEM))
    }

    /// Returns whether the namespace does not exist.
    pub fn is_gone(&self) -> bool {
        let raw = self.source.raw_os_error().map(Errno::from_raw_os_error);
        self.source.kind() == io::ErrorKind::NotFound || raw == Some(Errno::SRCH)
    }
}

impl Namespace {
    /// Opens the calling thread's namespace.
    pub fn current() -> Result<Self, NamespaceError> {
        Self::open(Path::new("/proc/thread-self/ns/net"))
    }

    /// Opens the namespace at `path`: `/proc/PID/ns/net`, or a bind mount of such a file.
    pub fn open(path: &Path) -> Result<Self, NamespaceError> {
        let file = File::open(path).map_err(failed("open the network namespace", path))?;
        let metadata = file
            .metadata()
            .map_err(failed("read the network namespace", path))?;
        let system = rustix::fs::fstatfs(&file).map_err(errno("read the network namespace", path))?;
        if system.f_type != libc::NSFS_MAGIC {
            let plain = io::Error::new(io::ErrorKind::NotFound, "no namespace is mounted there");
            return Err(failed("open the network namespace", path)(plain));
        }
        Ok(Self {
            descriptor: Arc::new(file.into()),
            id: NamespaceId {
                device: metadata.dev(),
                inode: metadata.ino(),
            },
        })
    }

    /// Creates a namespace and pins it at `path`.
    pub fn create(path: &Path) -> Result<Self, NamespaceError> {
        let made = on_own_thread(path, |path| {
            unshare(CloneFlags::CLONE_NEWNET)
                .map_err(|errno| failed("create a network namespace for", path)(errno.into()))?;
            let namespace = Self::current()?;
            namespace.pin(path)?;
            Ok(namespace)
        })?;
        Ok(made)
    }

    /// Creates a namespace that exists as long as something references it.
    pub fn unnamed() -> Result<Self, NamespaceError> {
        on_own_thread(Path::new("a container"), |path| {
            unshare(CloneFlags::CLONE_NEWNET)
                .map_err(|errno| failed("create a network namespace for", path)(errno.into()))?;
            Self::current()
        })
    }

    /// Bind-mounts the namespace on `path`, so that it outlives all processes.
    pub fn pin(&self, path: &Path) -> Result<(), NamespaceError> {
        File::create(path).map_err(failed("create a file for the network namespace", path))?;
        let own = format!(
            "/proc/self/fd/{}",
            std::os::fd::AsRawFd::as_raw_fd(&self.descriptor)
        );
        rustix::mount::mount_bind(own.as_str(), path)
            .map_err(errno("mount the network namespace on", path))?;
        // Keep an unmount in another mount namespace, such as a container's, from propagating here.
        rustix::mount::mount_change(path, MountPropagationFlags::PRIVATE)
            .map_err(errno("mount the network namespace on", path))
    }

    /// Returns the namespace's id.
    pub fn id(&self) -> NamespaceId {
        self.id
    }

    /// Runs `call` inside the namespace, on the calling thread if that can return afterwards.
    pub fn enter<T: Send>(&self, call: impl FnOnce() -> T + Send) -> Result<T, NamespaceError> {
        static MACHINE: LazyLock<Option<NamespaceId>> = LazyLock::new(|| {
            substitute_host().and_then(|_| NamespaceId::from_path(Path::new("/proc/self/ns/net")).ok())
        });
        let original = Self::current()?;
        if Some(original.id) == *MACHINE {
            return self.visit(call);
        }
        self.switch()?;
        let _guard = RestoreGuard(original);
        Ok(call())
    }

    /// Runs `call` inside the namespace, on a new thread.
    pub fn visit<T: Send>(&self, call: impl FnOnce() -> T + Send) -> Result<T, NamespaceError> {
        on_own_thread(Path::new(ENTERED), |_| self.switch().map(|()| call()))
    }

    fn switch(&self) -> Result<(), NamespaceError> {
        setns(self.descriptor.as_fd(), CloneFlags::CLONE_NEWNET)
            .map_err(|errno| failed("enter the network namespace", Path::new(ENTERED))(errno.into()))
    }
}

impl AsFd for Namespace {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.descriptor.as_fd()
    }
}

/// Returns the thread to its original namespace, even if the call panics.
struct RestoreGuard(Namespace);

impl Drop for RestoreGuard {
    fn drop(&mut self) {
        if setns(self.0.descriptor.as_fd(), CloneFlags::CLONE_NEWNET).is_err() {
            tracing::error!("cannot return to the original network namespace; aborting");
            std::process::abort();
        }
    }
}

/// Unmounts and removes a pinned namespace's file. The namespace lives on while something else references it.
pub fn unpin(path: &Path) -> Result<(), NamespaceError> {
    match rustix::mount::unmount(path, UnmountFlags::DETACH) {
        // Not a mount point, or missing.
        Ok(()) | Err(Errno::INVAL | Errno::NOENT) => {}
        Err(error) => return Err(errno("unmount the network namespace", path)(error)),
    }
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(failed("remove the file of the network namespace", path)(error))
        }
        _ => Ok(()),
    }
}

/// Runs `make` on a new thread, because a thread that has left its namespace for good cannot be reused.
fn on_own_thread<T: Send>(
    path: &Path,
    make: impl FnOnce(&Path) -> Result<T, NamespaceError> + Send,
) -> Result<T, NamespaceError> {
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, || make(path));
        let result = thread
            .map_err(failed("start a thread for the network namespace", path))?
            .join();
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

fn failed(step: &'static str, path: &Path) -> impl FnOnce(io::Error) -> NamespaceError {
    let path = path.to_owned();
    move |source| NamespaceError { step, path, source }
}

fn errno(step: &'static str, path: &Path) -> impl FnOnce(Errno) -> NamespaceError {
    let failed = failed(step, path);
    move |errno| failed(errno.into())
}
