//! Runs userspace WireGuard devices for kernels without WireGuard. Each has its link in the router's
//! namespace, its UDP socket in the host's, and its own configuration socket.
//!
//! Devices are handed to a successor with their sessions, so connections survive an upgrade.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};

use shoal_wireguard::{Device, Handover, Options, tun};

use super::handover::Item;
use crate::error_chain::error_chain;
use crate::namespace::Namespace;

/// Maximum number of queues, each with its own thread. More do not make a node's network faster.
const MAX_THREADS: usize = 8;

/// Running devices by the names of their links.
#[derive(Debug, Default)]
pub(super) struct Devices {
    running: BTreeMap<String, (PathBuf, Device)>,
    /// The devices that should exist, with their configuration sockets.
    desired: BTreeMap<String, PathBuf>,
}

/// Devices that were stopped for a handover.
#[derive(Debug, Default)]
pub(super) struct StoppedDevices(Vec<(String, PathBuf, Handover)>);

impl Devices {
    /// Applies an update. If `full` is set, devices that are not listed are stopped.
    pub(super) fn apply(&mut self, router: &Path, changes: Vec<(String, Option<PathBuf>)>, full: bool) {
        if full {
            self.desired.clear();
        }
        for (name, socket) in changes {
            match socket {
                Some(socket) => drop(self.desired.insert(name, socket)),
                None => drop(self.desired.remove(&name)),
            }
        }
        let desired = &self.desired;
        self.running
            .retain(|name, (socket, _)| desired.get(name) == Some(socket));
        self.restore(router);
    }

    /// Opens missing devices: new ones, and those whose link was deleted.
    pub(super) fn restore(&mut self, router: &Path) {
        for (name, socket) in &self.desired {
            if self
                .running
                .get(name)
                .is_some_and(|(_, device)| !device.is_gone())
            {
                continue;
            }
            // Free the link name before reopening.
            self.running.remove(name);
            match open(router, name, socket) {
                Ok(device) => {
                    tracing::info!(name, "opened a WireGuard device");
                    self.running.insert(name.clone(), (socket.clone(), device));
                }
                Err(error) => {
                    tracing::warn!(
                        name,
                        error = error_chain(&error),
                        "cannot open a WireGuard device; retrying"
                    );
                }
            }
        }
    }

    /// Resumes a device received from a predecessor.
    pub(super) fn adopt(&mut self, name: String, socket: PathBuf, state: Vec<u8>, descriptors: Vec<OwnedFd>) {
        match Device::resume(Handover { state, descriptors }) {
            Ok(device) => drop(self.running.insert(name, (socket, device))),
            Err(error) => {
                tracing::error!(
                    name,
                    error = error_chain(&error),
                    "cannot resume a WireGuard device; recreating it"
                );
            }
        }
    }

    /// Stops all devices. Packets queue in the kernel until the successor or this process resumes them.
    pub(super) fn stop(&mut self) -> StoppedDevices {
        let mut stopped = Vec::new();
        for (name, (socket, device)) in std::mem::take(&mut self.running) {
            match device.hand_over() {
                Ok(handover) => stopped.push((name, socket, handover)),
                Err(error) => {
                    tracing::error!(
                        name,
                        error = error_chain(&error),
                        "cannot hand over a WireGuard device"
                    );
                }
            }
        }
        StoppedDevices(stopped)
    }

    /// Resumes the devices after a failed handover.
    pub(super) fn resume(&mut self, stopped: StoppedDevices) {
        for (name, socket, Handover { state, descriptors }) in stopped.0 {
            self.adopt(name, socket, state, descriptors);
        }
    }
}

impl StoppedDevices {
    /// Returns the items to send to the successor.
    pub(super) fn items(&self) -> impl Iterator<Item = (Item, Vec<BorrowedFd<'_>>)> {
        self.0.iter().map(|(name, socket, handover)| {
            let item = Item::Device {
                name: name.clone(),
                socket: socket.clone(),
                state: handover.state.clone(),
                descriptors: handover.descriptors.len(),
            };
            (item, handover.descriptors.iter().map(|fd| fd.as_fd()).collect())
        })
    }
}

/// Creates a device with its link in the router's namespace and everything else in the current one.
fn open(router: &Path, name: &str, socket: &Path) -> io::Result<Device> {
    let threads = std::thread::available_parallelism().map_or(1, |count| count.get().min(MAX_THREADS));
    let router = Namespace::open(router).map_err(io::Error::other)?;
    let tun = router
        .enter(|| tun::open(name, threads))
        .map_err(io::Error::other)??;
    match std::fs::remove_file(socket) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let uapi = UnixListener::bind(socket)?;
    std::fs::set_permissions(socket, std::fs::Permissions::from_mode(0o600))?;
    Device::start(Options { tun, uapi })
}
