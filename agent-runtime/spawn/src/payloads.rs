//! Mounts the container's secrets and configs, an in-memory file system created by the daemon, for
//! `libcontainer` to bind.
//!
//! It is mounted only in our private mount namespace, never on the host.

use std::fs;

use rustix::fs::CWD;
use rustix::mount::{MoveMountFlags, move_mount};
use shoal_run_dir::layout;
use shoal_run_dir::request::CreateRequest;

use crate::failure::{Context, Failure};
use crate::sys;

/// Descriptor on which the shim passes the file system.
const PAYLOADS_FD: i32 = 7;

/// Mounts the file system if the container has secrets or configs.
pub(crate) fn attach(request: &CreateRequest) -> Result<(), Failure> {
    if !request.payloads {
        return Ok(());
    }
    let files = sys::inherited(PAYLOADS_FD);
    fs::create_dir(layout::PAYLOADS).context("creating the directory for secrets and configs")?;
    let flags = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
    move_mount(&files, "", CWD, layout::PAYLOADS, flags).context("mounting the secrets and configs")
}
