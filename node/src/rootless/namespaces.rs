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
    let identify = |path: &Path| fs::metadata(path).ok().map(|found| (found.dev(), found.ino()));
    let as_member = |pid: Pid| {
        // Open it first, so that a reused PID cannot pass the checks for another process.
        let process = pidfd_open(pid, PidfdFlags::empty()).ok()?;
        let directory = PathBuf::from(format!("/proc/{}", pid.as_raw_nonzero()));
        let theirs = Files(directory.join("root").join(files.0.strip_prefix("/").ok()?));
        let is_container = fs::read_link(directory.join("ns/pid")).ok() != own_pids;
        // In another mount namespace, the same path can be another cluster's directory.
        let is_same = identify(&theirs.0)? == identify(&files.0)?;
        (is_same && !is_container && Namespace::open(&theirs.network()).is_ok()).then_some(process)
    };
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let all = entries.filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?));
    holder::running(files).into_iter().chain(all).find_map(as_member)
}

pub(super) fn join(member: &OwnedFd) -> Result<(), RootlessError> {
    keep_directory(|| setns(member, CloneFlags::CLONE_NEWUSER | CloneFlags::CLONE_NEWNS))
        .map_err(failed("entering the cluster's namespaces"))
}

/// Makes this process root in new namespaces.
pub(super) fn create(files: &Files, program: &Path) -> Result<(), RootlessError> {
    let maps = PendingMaps::start()?;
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
