//! Decides a node's next step for a mirror, from the newest confirmed record that it has and from DRBD's state.
//!
//! A node stores a record durably, then observes DRBD, and then takes one step at a time.

use super::record::Proposal;
use crate::model::{CopyState, Handover, Mirror, MirrorPhase, NodeId};
use std::time::Duration;

/// How long a standby that DRBD still connects waits before it takes over. The primary's daemon may only be restarting.
pub const PATIENCE: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Device {
    pub is_primary: bool,
    pub link: Link,
    pub disk: Disk,
    pub peer: Disk,
    /// Whether a primary has lost its peer, and completes no I/O.
    pub is_suspended: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Link {
    StandAlone,
    Connecting,
    Syncing,
    Connected,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disk {
    Diskless,
    Inconsistent,
    Outdated,
    Unknown,
    /// It was up to date when it was detached, or when its node stopped.
    Consistent,
    UpToDate,
}

#[derive(Clone, Copy, Debug)]
pub struct Observation {
    /// `None` if DRBD is not configured.
    pub device: Option<Device>,
    /// The term of the last `Connect`.
    pub term: Option<u64>,
    pub is_mounted: bool,
    /// Whether `Handover::Promoting` has lasted for `PATIENCE`.
    pub has_waited: bool,
    /// Whether the disk has begun to receive a resynchronisation since the last `ForgetResync`.
    pub has_resynced: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Attach,
    Connect,
    /// Drops the connection without notice, so that a primary suspends its I/O.
    Disconnect,
    /// Declares two new files equal.
    Initialize,
    /// Takes DRBD's primary role.
    Activate,
    /// Lets a suspended primary write alone.
    Continue,
    Demote,
    /// Forgets the resynchronisations that the last observation has shown.
    ForgetResync,
    /// Kills the volume's containers, and detaches the disk.
    Detach,
    /// Kills the containers, fails the suspended I/O, unmounts the volume and removes the device.
    Down,
}

/// The action may run only after the store has accepted the proposal.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Step {
    pub proposal: Option<Proposal>,
    pub action: Option<Action>,
}

pub fn next(mirror: &Mirror, node: &NodeId, seen: &Observation) -> Step {
    let Some(device) = seen.device else {
        return after(Proposal::Restart, Action::Attach);
    };
    let step = if mirror.primary.node == *node {
        as_primary(mirror, device, seen)
    } else {
        as_standby(mirror, device, seen)
    };
    step.unwrap_or_else(|| match device.link {
        Link::StandAlone if mirror.standby.is_some() => act(Action::Connect),
        Link::StandAlone => Step::default(),
        _ if seen.term != Some(mirror.term) || mirror.standby.is_none() => act(Action::Disconnect),
        Link::Connecting | Link::Syncing | Link::Connected => Step::default(),
    })
}

/// Returns the next action that removes a device. Resuming I/O before the detach would acknowledge writes.
pub fn depose(device: Device) -> Action {
    match device {
        Device { link, .. } if link != Link::StandAlone => Action::Disconnect,
        Device {
            is_primary: true,
            disk,
            ..
        } if disk != Disk::Diskless => Action::Detach,
        _ => Action::Down,
    }
}

fn as_standby(mirror: &Mirror, device: Device, seen: &Observation) -> Option<Step> {
    if device.is_primary || device.disk == Disk::Diskless {
        return Some(act(depose(device)));
    }
    // A primary that has missed the end of a resynchronisation writes alone without asking, so it must confirm that end.
    if seen.has_resynced && (device.link != Link::StandAlone || mirror.handover == Handover::Promoting) {
        return Some(after(Proposal::Restart, Action::ForgetResync));
    }
    let primary = &mirror.primary.report;
    let may_return = primary.is_serving && primary.state == CopyState::Current && !seen.has_waited;
    (mirror.handover == Handover::Promoting).then(|| match device.link {
        _ if device.disk != Disk::UpToDate => propose(Proposal::Restart),
        Link::Connected if may_return => Step::default(),
        Link::StandAlone => propose(Proposal::Promote),
        Link::Connecting | Link::Syncing | Link::Connected => act(Action::Disconnect),
    })
}

fn as_primary(mirror: &Mirror, device: Device, seen: &Observation) -> Option<Step> {
    let has_peer =
        device.link == Link::Connected && device.peer == Disk::UpToDate && seen.term == Some(mirror.term);
    let add = (has_peer && !mirror.in_sync).then(|| propose(Proposal::Add));
    let replace = mirror.successor.as_ref().map(|_| {
        if device.link == Link::StandAlone {
            propose(Proposal::Replace)
        } else {
            act(Action::Disconnect)
        }
    });
    match (device.disk, mirror.handover) {
        // DRBD writes only to the standby now, which then has the only current copy.
        (Disk::Diskless, _) if device.is_primary && has_peer => add,
        (Disk::Diskless, _) => Some(act(depose(device))),
        (Disk::Inconsistent, _) if mirror.phase == MirrorPhase::Preparing => replace.or((device.link
            == Link::Connected
            && device.peer == Disk::Inconsistent)
            .then(|| act(Action::Initialize))),
        (_, Handover::Stopping) if !seen.is_mounted => Some(after(Proposal::Yield, Action::Demote)),
        (_, Handover::Promoting) if !seen.is_mounted => None,
        // It proposes even if the record is not in sync, because an earlier `Add` may be in flight.
        (Disk::UpToDate, _) if device.is_suspended || (device.is_primary && mirror.in_sync && !has_peer) => {
            Some(after(Proposal::Drop, Action::Continue))
        }
        (Disk::UpToDate, _) if device.is_primary => replace.or(add),
        (Disk::UpToDate, _) => Some(after(Proposal::Drop, Action::Activate)),
        // The disk may have failed before the restart. Only the standby can show that, or a user can give the standby up.
        (Disk::Consistent | Disk::Outdated, _) => (mirror.standby.is_none()
            && device.link == Link::StandAlone)
            .then(|| after(Proposal::Drop, Action::Activate)),
        (Disk::Inconsistent | Disk::Unknown, _) => None,
    }
}

fn act(action: Action) -> Step {
    Step {
        proposal: None,
        action: Some(action),
    }
}

fn propose(proposal: Proposal) -> Step {
    Step {
        proposal: Some(proposal),
        action: None,
    }
}

fn after(proposal: Proposal, action: Action) -> Step {
    Step {
        proposal: Some(proposal),
        action: Some(action),
    }
}
