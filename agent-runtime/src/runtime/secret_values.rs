//! Reads a running container's secrets back, so that its caller can keep them out of what it stores.
//!
//! The daemon that created the container may be gone, so the values come from the container itself.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::Path;

use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};
use shoal_run_dir::layout::{self, RunDir};
use shoal_run_dir::process::FinalProcess;
use zeroize::Zeroizing;

use crate::container::id::ContainerId;
use crate::container::spec::ContainerSpec;
use crate::payloads::Contents;

use super::exec::open_root;
use super::{Runtime, bundle, unblock};

/// More than any secret has.
const MAX_BYTES: u64 = 1 << 20;

impl Runtime {
    /// Returns the values of a container's secrets, as far as it still has them.
    pub async fn secret_values(&self, id: &ContainerId) -> Contents {
        let directory = self.inner.run_dir(id);
        unblock(move || read(&directory)).await.unwrap_or_default()
    }
}

fn read(directory: &RunDir) -> io::Result<Contents> {
    let mut spec: ContainerSpec =
        bundle::read_json(&directory.join(layout::SPEC)).map_err(io::Error::other)?;
    spec.payloads.retain(|payload| !payload.is_public);
    if spec.payloads.is_empty() {
        return Ok(Vec::new());
    }
    let process: FinalProcess =
        bundle::read_json(&directory.join(layout::PROCESS)).map_err(io::Error::other)?;
    let root = open_root(directory).ok().flatten();
    let values = spec
        .payloads
        .iter()
        .filter_map(|payload| match &payload.variable {
            Some(name) => {
                let mut variables = process.env.iter().rev();
                let value = variables.find_map(|text| text.strip_prefix(name.as_str())?.strip_prefix('='))?;
                Some(Zeroizing::new(value.as_bytes().to_vec()))
            }
            None => read_file(root.as_ref()?, &payload.target).ok(),
        });
    Ok(values.collect())
}

/// Reads a regular file of the container. A privileged one can have put anything at that path.
fn read_file(root: &OwnedFd, path: &Path) -> io::Result<Zeroizing<Vec<u8>>> {
    let resolve = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    let handle = File::from(openat2(
        root,
        path,
        OFlags::PATH | OFlags::CLOEXEC,
        Mode::empty(),
        resolve,
    )?);
    let mut content = Zeroizing::new(Vec::new());
    if handle.metadata()?.is_file() {
        let file = File::open(format!("/proc/self/fd/{}", handle.as_raw_fd()))?;
        file.take(MAX_BYTES).read_to_end(&mut content)?;
    }
    Ok(content)
}
