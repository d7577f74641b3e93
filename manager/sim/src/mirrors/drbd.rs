//! A model of two DRBD 8.4 devices with protocol C and `resource-and-stonith`. A disk is a set of numbered writes.

use shoal_core::data::mirror::protocol::{Action, Device, Disk, Link};
use std::collections::BTreeSet;

/// What a disk's identifiers say about it at a handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum History {
    Partial,
    Shared,
    WasPrimary,
    Ahead,
}

#[derive(Clone, Debug)]
pub(super) struct Side {
    is_configured: bool,
    is_primary: bool,
    is_suspended: bool,
    link: Link,
    disk: Disk,
    history: History,
    /// Whether the metadata marks the peer as outdated, so that the disk attaches as up to date.
    has_fenced: bool,
    writes: BTreeSet<u64>,
    /// A write that a power cut takes from the standby's disk cache.
    cached: Option<u64>,
    pub(super) term: Option<u64>,
    pub(super) discards: bool,
    /// The received resynchronisations that its node has not seen, and those that it has seen but not forgotten.
    resyncs: [u32; 2],
}

#[derive(Debug)]
pub struct Pair {
    pub(super) sides: [Side; 2],
    pub acknowledged: BTreeSet<u64>,
    next_write: u64,
}

impl Default for Pair {
    fn default() -> Self {
        let side = Side {
            is_configured: false,
            is_primary: false,
            is_suspended: false,
            link: Link::StandAlone,
            disk: Disk::Diskless,
            history: History::Shared,
            has_fenced: false,
            writes: BTreeSet::new(),
            cached: None,
            term: None,
            discards: false,
            resyncs: [0; 2],
        };
        Self {
            sides: [side.clone(), side],
            acknowledged: BTreeSet::new(),
            next_write: 0,
        }
    }
}

impl Pair {
    /// Makes a side give up its own writes at the next connection.
    pub fn discard(&mut self, at: usize) {
        self.sides[at].discards = true;
    }

    pub(super) fn has_resynced(&mut self, at: usize) -> bool {
        let [new, seen] = &mut self.sides[at].resyncs;
        *seen += std::mem::take(new);
        *seen > 0
    }

    pub fn device(&self, at: usize) -> Option<Device> {
        let Side {
            is_configured,
            is_primary,
            is_suspended,
            link,
            disk,
            ..
        } = self.sides[at];
        let peer = if link >= Link::Syncing {
            self.sides[1 - at].disk
        } else {
            Disk::Unknown
        };
        // DRBD reports a secondary without a disk or a link as unconfigured.
        (is_configured && (is_primary, link, disk) != (false, Link::StandAlone, Disk::Diskless)).then_some(
            Device {
                is_primary,
                link,
                disk,
                peer,
                is_suspended,
            },
        )
    }

    /// Fails if a write is acknowledged on top of data that lacks an acknowledged one.
    pub fn write(&mut self, at: usize) -> Result<(), String> {
        let Some(device) = self.device(at).filter(|it| it.is_primary && !it.is_suspended) else {
            return Ok(());
        };
        let current = Vec::from_iter(
            [(at, device.disk), (1 - at, device.peer)]
                .into_iter()
                .filter(|it| it.1 == Disk::UpToDate)
                .map(|it| it.0),
        );
        let Some(&read) = current.first() else {
            return Ok(());
        };
        if let Some(lost) = self.acknowledged.difference(&self.sides[read].writes).next() {
            return Err(format!("node {at} serves a mirror without write {lost}"));
        }
        self.next_write += 1;
        self.acknowledged.insert(self.next_write);
        for &index in &current {
            self.sides[index].writes.insert(self.next_write);
            self.sides[index].cached = (index != read).then_some(self.next_write);
        }
        self.sides[read].history = if current.len() == 1 {
            History::Ahead
        } else {
            History::WasPrimary
        };
        Ok(())
    }

    pub fn execute(&mut self, at: usize, action: Action) -> Result<(), String> {
        let has_rival = self.sides[at].link >= Link::Syncing && self.sides[1 - at].is_primary;
        let side = &mut self.sides[at];
        match action {
            Action::Attach => {
                (side.is_configured, side.disk) = (
                    true,
                    if side.history == History::Partial {
                        Disk::Inconsistent
                    } else if side.has_fenced {
                        Disk::UpToDate
                    } else {
                        Disk::Consistent
                    },
                );
            }
            Action::Connect => side.link = side.link.max(Link::Connecting),
            Action::Disconnect => {
                self.lose_link();
                self.sides[at].link = Link::StandAlone;
            }
            // The handler's exit code 7 also promotes a disk that is only consistent.
            Action::Activate if !has_rival && matches!(side.disk, Disk::UpToDate | Disk::Consistent) => {
                (side.is_primary, side.disk, side.cached) = (true, Disk::UpToDate, None);
                if side.link != Link::Connected {
                    (side.history, side.has_fenced) = (History::Ahead, true);
                }
            }
            Action::Continue => side.has_fenced |= std::mem::take(&mut side.is_suspended),
            Action::Demote if !side.is_suspended => {
                side.is_primary = false;
                if side.link == Link::Connected && side.history == History::WasPrimary {
                    side.history = History::Shared;
                    self.sides[1 - at].cached = None;
                }
            }
            Action::ForgetResync => side.resyncs[1] = 0,
            Action::Detach => self.fail_disk(at),
            Action::Down => {
                (side.is_suspended, side.cached) = (false, None);
                self.write(at)?;
                self.power_cut(at);
            }
            Action::Initialize | Action::Activate | Action::Demote => {}
        }
        Ok(())
    }

    /// Detaches the disk. A connected primary continues without calling the handler.
    pub fn fail_disk(&mut self, at: usize) {
        self.sides[at].disk = Disk::Diskless;
        self.sides.iter_mut().for_each(|it| it.cached = None);
    }

    pub fn power_cut(&mut self, at: usize) {
        self.lose_link();
        let side = &mut self.sides[at];
        side.resyncs = [0; 2];
        if let Some(write) = side.cached.take() {
            side.writes.remove(&write);
            side.history = side.history.min(History::Shared);
        }
        (
            side.is_configured,
            side.is_primary,
            side.is_suspended,
            side.link,
            side.disk,
            side.term,
        ) = (false, false, false, Link::StandAlone, Disk::Diskless, None);
    }

    /// A primary suspends its I/O only if it has a disk, and does not know its peer to be inconsistent.
    pub fn lose_link(&mut self) {
        let peers = [1, 0].map(|it| self.sides[it].disk);
        for (side, peer) in self
            .sides
            .iter_mut()
            .zip(peers)
            .filter(|it| it.0.link >= Link::Syncing)
        {
            side.link = Link::Connecting;
            side.is_suspended = side.is_primary && side.disk != Disk::Diskless && peer != Disk::Inconsistent;
        }
    }

    /// Loses the link after the target has completed a resynchronisation, but before the source knows.
    pub(super) fn lose_end_of_resync(&mut self) {
        if self
            .sides
            .iter()
            .all(|it| it.link == Link::Syncing && it.disk != Disk::Diskless)
        {
            self.synchronise();
            self.sides.iter_mut().for_each(|it| it.link = Link::Connecting);
        }
    }

    /// Starts or completes a resynchronisation.
    pub fn synchronise(&mut self) {
        let mut sides = self.sides.each_mut();
        sides.sort_by_key(|it| (it.history, !it.discards, it.is_primary));
        let [target, source] = sides;
        if target.link != source.link || [target.disk, source.disk].contains(&Disk::Diskless) {
            return;
        }
        let is_refused = target.term != source.term
            || target.is_primary
            || (target.history == History::Ahead && !target.discards);
        source.link = match source.link {
            Link::Connecting if is_refused => Link::StandAlone,
            Link::Connecting => {
                (target.history, target.disk, source.disk, source.is_suspended) =
                    (History::Partial, Disk::Inconsistent, Disk::UpToDate, false);
                (target.cached, source.cached) = (None, None);
                target.resyncs[0] += 1;
                Link::Syncing
            }
            Link::Syncing => {
                (target.history, source.history, target.disk, target.discards) =
                    (History::Shared, History::Shared, Disk::UpToDate, false);
                (target.has_fenced, source.has_fenced) = (false, false);
                target.writes.clone_from(&source.writes);
                Link::Connected
            }
            link => link,
        };
        target.link = source.link;
    }
}
