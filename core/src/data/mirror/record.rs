//! The changes of a mirror's record. A node's proposal is a compare-and-swap on the generation.

use crate::model::{
    CopyReport, DataId, Generation, Handover, Mirror, MirrorCopy, MirrorPhase, NodeId, WallTime,
};
use std::collections::BTreeSet;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Proposal {
    /// Either node is about to attach its disk, after a reboot or a disk error, or the standby may have fallen behind.
    Restart,
    /// The primary is about to write alone.
    Drop,
    /// The primary has seen the standby up to date.
    Add,
    /// The standby has disconnected while it was up to date.
    Promote,
    /// The primary has unmounted the volume.
    Yield,
    /// The primary has disconnected, and has all data itself.
    Replace,
    /// The primary has completed a conversion's phase.
    Advance,
    /// The conversion has failed with the fault in the primary's report.
    Abort,
    /// A retired node has deleted its copy.
    Discarded,
}

impl Mirror {
    pub fn new(
        [id, data]: [DataId; 2],
        [primary, standby]: [NodeId; 2],
        number: u32,
        size: u64,
        epoch: u64,
    ) -> Self {
        let generation = Generation { epoch, number: 1 };
        let copy = |node, side| MirrorCopy {
            node,
            side,
            added: generation,
            report: CopyReport::default(),
        };
        Self {
            id,
            data,
            number,
            size,
            generation,
            term: 0,
            primary: copy(primary, false),
            standby: Some(copy(standby, true)),
            in_sync: false,
            synced_until: None,
            is_deposed: false,
            phase: MirrorPhase::Preparing,
            handover: Handover::None,
            successor: None,
            target: None,
            unfit_since: None,
            retired: BTreeSet::new(),
            attested: BTreeSet::new(),
            error: String::new(),
        }
    }

    /// Applies a proposal that the node has based on the generation `seen`. Returns whether it was accepted.
    pub fn accept(&mut self, node: &NodeId, seen: Generation, proposal: Proposal, now: WallTime) -> bool {
        let is_primary = self.copy_on(node).map(|it| it.node == self.primary.node);
        match (proposal, is_primary) {
            _ if seen != self.generation => return false,
            (Proposal::Discarded, None) if self.retired.contains(node) => drop(self.retired.remove(node)),
            // The standby may still take over, in case the primary's disk is unusable.
            (Proposal::Restart, Some(true)) => {}
            (Proposal::Restart, Some(false)) | (Proposal::Drop, Some(true)) => self.end_sync(now),
            (Proposal::Add, Some(true)) if self.standby.is_some() => {
                (self.in_sync, self.is_deposed) = (true, false);
            }
            (Proposal::Promote, Some(false)) if self.in_sync && self.handover == Handover::Promoting => {
                self.swap_roles();
                self.begin_term(now);
                self.is_deposed = true;
            }
            (Proposal::Yield, Some(true)) if self.handover == Handover::Stopping => {
                self.handover = Handover::Promoting;
            }
            (Proposal::Replace, Some(true)) if self.successor.is_some() => self.replace_standby(now),
            (Proposal::Advance, Some(true)) => self.advance(),
            (Proposal::Abort, Some(true)) if self.phase != MirrorPhase::Released => {
                self.phase = if self.has_data() {
                    MirrorPhase::Active
                } else {
                    MirrorPhase::Preparing
                };
                self.error.clone_from(&self.primary.report.fault);
            }
            _ => return false,
        }
        self.generation.number += 1;
        true
    }

    /// Compares the record with the last one that a node has acted on. Both nodes must do so before a restored record counts.
    pub fn attest(&mut self, node: &NodeId, known: &Self, epoch: u64, now: WallTime) {
        if known.generation > self.generation && self.phase != MirrorPhase::Ended {
            *self = known.clone();
        } else if self.is_confirmed(epoch) {
            return;
        }
        self.attested.insert(node.clone());
        if self.copies().all(|it| self.attested.contains(&it.node)) {
            self.confirm(epoch, now);
        }
    }

    /// Continues with only this node's copy, at a user's request. The other node keeps its files.
    pub(crate) fn keep_only(&mut self, node: &NodeId, epoch: u64, now: WallTime) {
        if self.primary.node != *node {
            self.swap_roles();
        }
        self.confirm(epoch, now);
        (self.standby, self.synced_until, self.target) = (None, None, None);
    }

    /// Ends the mirror, and lets its nodes delete their copies.
    pub(crate) fn retire(&mut self) {
        self.retired = self
            .copies()
            .map(|it| it.node.clone())
            .chain(self.retired.clone())
            .collect();
        self.phase = MirrorPhase::Ended;
    }

    pub(crate) fn copy_mut(&mut self, node: &NodeId) -> Option<&mut MirrorCopy> {
        std::iter::once(&mut self.primary)
            .chain(&mut self.standby)
            .find(|it| it.node == *node)
    }

    fn confirm(&mut self, epoch: u64, now: WallTime) {
        self.attested.clear();
        self.generation = Generation {
            epoch,
            number: self.generation.number + 1,
        };
        self.successor = None;
        self.end_sync(now);
    }

    fn end_sync(&mut self, now: WallTime) {
        if std::mem::take(&mut self.in_sync) {
            self.synced_until = Some(now);
        }
        self.handover = Handover::None;
    }

    fn begin_term(&mut self, now: WallTime) {
        self.end_sync(now);
        (self.term, self.successor, self.unfit_since) = (self.term + 1, None, None);
    }

    fn swap_roles(&mut self) {
        if let Some(standby) = &mut self.standby {
            std::mem::swap(standby, &mut self.primary);
            (standby.report.is_serving, self.primary.report.is_serving) = (false, false);
        }
        // The plain copy was on the other node.
        if matches!(self.phase, MirrorPhase::Leaving | MirrorPhase::Released) {
            self.phase = MirrorPhase::Emptying;
        }
    }

    fn replace_standby(&mut self, now: WallTime) {
        self.retired.extend(self.standby.take().map(|it| it.node));
        self.standby = self.successor.take().map(|node| MirrorCopy {
            node,
            side: !self.primary.side,
            added: self.generation,
            report: CopyReport::default(),
        });
        self.begin_term(now);
        (self.is_deposed, self.synced_until) = (false, None);
    }

    fn advance(&mut self) {
        self.phase = match self.phase {
            MirrorPhase::Preparing => MirrorPhase::Filling,
            MirrorPhase::Filling | MirrorPhase::Active => MirrorPhase::Active,
            MirrorPhase::Emptying => MirrorPhase::Leaving,
            MirrorPhase::Leaving => MirrorPhase::Released,
            MirrorPhase::Released | MirrorPhase::Ended => return self.retire(),
        };
        self.handover = Handover::None;
    }
}
