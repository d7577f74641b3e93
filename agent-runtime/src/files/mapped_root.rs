//! Writes files as the root of a container's user namespace.
//!
//! An idmapped mount lets no process create a file unless it maps that process's IDs, and it does not map the host's root.

use std::io;

use nix::unistd::{Gid, Uid, setfsgid, setfsuid};
use rustix::thread::{capabilities, set_capabilities};
use shoal_run_dir::id_range::IdRange;

/// Runs `work` with the range's first IDs as the owner of new files, on a thread that ends afterwards.
pub(crate) fn as_mapped_root<T: Send>(
    range: Option<IdRange>,
    work: impl FnOnce() -> T + Send,
) -> io::Result<T> {
    let Some(IdRange { first }) = range else {
        return Ok(work());
    };
    let switched = || {
        let held = capabilities(None)?;
        let dumpable = rustix::process::dumpable_behavior()?;
        setfsgid(Gid::from_raw(first));
        setfsuid(Uid::from_raw(first));
        // The change has cleared the thread's capabilities for files, and reset the process's setting for core dumps.
        set_capabilities(None, held)?;
        rustix::process::set_dumpable_behavior(dumpable)?;
        Ok(work())
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, switched)?;
        thread
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}
