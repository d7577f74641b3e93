//! Floating addresses on this host.
//!
//! `shoald` takes and announces an address, and records it in the run directory. `shoal-net` renews its short lifetime in the
//! kernel, until a node with a later generation claims it. So an address outlives the daemon and the quorum, but not a reboot.

mod frames;
mod gateway;
mod kernel;

pub use gateway::{GatewayResponse, probe_gateway};
pub use kernel::is_floating;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::{Deserialize, Serialize};

use self::kernel::Link;

/// An address is renewed in every third of `shoal-net`'s rounds, which leaves seven seconds to replace that process.
const RENEWAL_ROUNDS: u32 = 3;

/// This node's part in one of the cluster's addresses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// The address.
    pub address: IpAddr,
    /// The interface, or empty for the one whose subnet contains the address.
    pub interface: String,
    /// Grows with each assignment.
    pub generation: u64,
    /// Whether this node has the address.
    pub holds: bool,
}

/// The record that both processes share.
#[derive(Clone, Debug)]
pub struct Leases(PathBuf);

/// The part of `shoal-net`.
#[derive(Debug)]
pub(crate) struct Renewer {
    leases: Leases,
    claims: Option<OwnedFd>,
    round: u32,
}

/// Fails if this host cannot have the address, or lacks it although it holds the lease. With `probe`, blocks for a second and
/// returns a machine that has the address.
pub fn check(lease: &Lease, probe: bool) -> io::Result<Option<String>> {
    let link = Link::find(lease)?;
    if lease.holds && !is_floating(lease.address) {
        return Err(io::Error::other("the address is missing from its interface"));
    }
    if !probe || link.is_loopback {
        return Ok(None);
    }
    if is_floating(lease.address) {
        return Ok(Some("a floating address of this host".to_owned()));
    }
    frames::find_owner(&link, lease.address)
}

impl Leases {
    /// Uses the run directory of the node's network.
    pub fn new(run_dir: &Path) -> Self {
        Self(run_dir.join("floating.json"))
    }

    /// Makes these the node's leases, and announces those that it holds. A failure with one does not affect the others.
    pub fn apply(&self, wanted: &[Lease]) -> io::Result<()> {
        let (_lock, old) = self.lock()?;
        let mut new = wanted.to_vec();
        for lease in &mut new {
            // A manager that lags must not bring back an address that this node has yielded.
            let has_yielded = |it: &Lease| {
                (it.address, it.generation, it.holds) == (lease.address, lease.generation, false)
            };
            lease.holds &= lease.interface == "lo" || !old.iter().any(has_yielded);
        }
        self.replace(&old, &new)?;
        let results = new.iter().filter(|it| it.holds).map(|lease| {
            let link = Link::find(lease)?;
            kernel::add(&link, lease.address)?;
            if link.is_loopback {
                Ok(())
            } else {
                frames::announce(&link, lease)
            }
        });
        Vec::from_iter(results).into_iter().collect()
    }

    /// Removes all addresses.
    pub(crate) fn clear(&self) {
        if self.0.exists()
            && let Err(error) = self.apply(&[])
        {
            tracing::warn!(%error, "cannot remove the floating addresses; they expire");
        }
    }

    fn lock(&self) -> io::Result<(fs::File, Vec<Lease>)> {
        let dir = fs::File::open(self.0.parent().ok_or(io::ErrorKind::NotFound)?)?;
        dir.lock()?;
        Ok((dir, self.read()))
    }

    fn read(&self) -> Vec<Lease> {
        serde_json::from_slice(&fs::read(&self.0).unwrap_or_default()).unwrap_or_default()
    }

    fn replace(&self, old: &[Lease], new: &[Lease]) -> io::Result<()> {
        if old == new {
            return Ok(());
        }
        let temporary = self.0.with_extension("new");
        fs::write(&temporary, serde_json::to_vec(new)?)?;
        fs::rename(temporary, &self.0)?;
        let mut lost = old
            .iter()
            .filter(|old| old.holds && !new.iter().any(|it| it.holds && it.address == old.address));
        lost.try_for_each(|it| kernel::remove(it.address))
    }
}

impl Renewer {
    pub(crate) fn new(leases: Leases) -> Self {
        Self {
            leases,
            claims: None,
            round: 0,
        }
    }

    /// Yields and renews addresses, and returns all of the cluster's. Call it every second.
    pub(crate) fn tick(&mut self) -> BTreeSet<IpAddr> {
        let leases = self.leases.read();
        if !leases.iter().any(|it| it.holds) {
            self.claims = None;
        } else if let Err(error) = self.renew() {
            tracing::debug!(%error, "cannot renew a floating address");
        }
        leases.iter().map(|it| it.address).collect()
    }

    fn renew(&mut self) -> io::Result<()> {
        let (_lock, old) = self.leases.lock()?;
        self.claims = self.claims.take().or_else(|| frames::listen_for_claims().ok());
        let mut new = old.clone();
        let claims = Vec::from_iter(self.claims.iter().flat_map(frames::claims));
        for lease in &mut new {
            lease.holds &= !claims
                .iter()
                .any(|(address, generation)| *address == lease.address && *generation > lease.generation);
        }
        self.leases.replace(&old, &new)?;
        self.round = (self.round + 1) % RENEWAL_ROUNDS;
        let due = new
            .iter()
            .filter(|it| it.holds && (self.round == 1 || !is_floating(it.address)));
        Vec::from_iter(due.map(|it| kernel::add(&Link::find(it)?, it.address)))
            .into_iter()
            .collect()
    }
}
