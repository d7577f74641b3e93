//! Creates, finds and joins the user and mount namespaces of a rootless cluster.

use super::subordinate_ids::PendingMaps;
use super::{Files, RootlessError, failed, holder, requirements};
use nix::sched::{CloneFlags, setns, unshare};
use rustix::mount::{MountPropagationFlags, mount_change};
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use shoal_overlay_net::namespace::Namespace;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Returns a process in the cluster's namespaces: the holder, or else a shim or helper that has outlived it.
pub(super) fn find_member(files: &Files) -> Option<OwnedFd> {
    let own_pids = fs::read_link("/proc/self/ns/pid").ok();
    let as_member = |pid: Pid| {
        // Open it first, so that a reused PID cannot pass the checks for another process.
        let process = pidfd_open(pid, PidfdFlags::empty()).ok()?;
        let is_container = fs::read_link(format!("/proc/{}/ns/pid", pid.as_raw_nonzero())).ok() != own_pids;
        (!is_container && Namespace::open(&files.seen_by(pid)?.network()).is_ok()).then_some(process)
    };
    holder::running(files)
        .into_iter()
        .chain(processes())
        .find_map(as_member)
}

pub(super) fn processes() -> impl Iterator<Item = Pid> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?))
}

/// Returns the device and inode of a file.
pub(super) fn identify(path: &Path) -> Option<(u64, u64)> {
    fs::metadata(path).ok().map(|found| (found.dev(), found.ino()))
}

impl Files {
    /// Returns these files in a process's mount namespace, unless their path leads to another cluster's directory there.
    pub(super) fn seen_by(&self, pid: Pid) -> Option<Self> {
        let root = PathBuf::from(format!("/proc/{}/root", pid.as_raw_nonzero()));
        let theirs = root.join(self.0.strip_prefix("/").ok()?);
        (identify(&theirs)? == identify(&self.0)?).then_some(Self(theirs))
    }
}

pub(super) fn join(member: &OwnedFd) -> Result<(), RootlessError> {
    keep_directory(|| setns(member, CloneFlags::CLONE_NEWUSER | CloneFlags::CLONE_NEWNS))
        .map_err(failed("entering the cluster's namespaces"))
}

/// Makes this process root in new namespaces.
pub(super) fn create(files: &Files, program: &Path, state_dir: &Path) -> Result<(), RootlessError> {
    let maps = PendingMaps::start(state_dir)?;
    // AppArmor's restriction allows the user namespace, and denies the first use of a capability in it.
    for kind in [CloneFlags::CLONE_NEWUSER, CloneFlags::CLONE_NEWNS] {
        unshare(kind).map_err(|errno| requirements::refused(&errno.into(), program))?;
    }
    maps.write()?;
    // Disks that are mounted later must still appear.
    mount_change(
        "/",
        MountPropagationFlags::REC | MountPropagationFlags::DOWNSTREAM,
    )
    .map_err(|errno| requirements::refused(&errno.into(), program))?;
    let network = Namespace::create(&files.network());
    network
        .map(drop)
        .map_err(io::Error::other)
        .map_err(failed("creating the cluster's network"))
}

/// Returns to the working directory after `switch`, which resets it, so that relative arguments keep their meaning.
fn keep_directory(switch: impl FnOnce() -> nix::Result<()>) -> nix::Result<()> {
    let directory = std::env::current_dir();
    switch()?;
    let _may_be_gone = directory.and_then(std::env::set_current_dir);
    Ok(())
}
