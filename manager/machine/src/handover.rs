//! Leadership transfer: on request, on shutdown, and when this member's disk is unhealthy or it is starved.
//!
//! A leader whose disk hangs or is nearly full would block writes that other members could accept. The leader
//! does not know which members have free space, so it tries them in turn, with a backoff for each. A starved leader hands over only to
//! a member that is not short of time itself, which followers report in their heartbeat responses.

use super::{
    Bug, MemberChangeError, Now, ProposeError, ShutdownState, StateMachine, StopReason, Token,
    config::{
        HANDBACK_BACKOFF, HANDOVER_RETRY_INTERVAL, HANDOVER_TIMEOUT, MAX_WRITE_LAG, MIN_DELAY, MIN_DELAYS,
        SLOW_WRITE_THRESHOLD, STARVATION, STARVATION_WINDOW,
    },
};
use raft::eraftpb::{Message, MessageType};
use shoal_core::request::Response;
use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

/// The reason for which a leader hands over by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HandoverCause {
    FullDisk,
    SlowDisk,
    Starved,
}

#[derive(Debug, Default)]
pub(crate) struct Handover {
    /// Whether the disk is full or nearly full.
    disk_full: bool,
    /// In-flight writes as (batch number, start time).
    writes: VecDeque<(u64, u64)>,
    /// When a follower was first seen with the whole log during the oldest in-flight write.
    overtaken_at: Option<u64>,
    /// The end and the length of each recent delay that this member has caused: a gap between its steps, or a write that
    /// ended after a follower's.
    delays: VecDeque<(u64, Duration)>,
    /// Members that are not chosen as successor after a disk problem, each with the time at which that ends.
    backoff_until: BTreeMap<u64, u64>,
    /// The member that is taking over because this member's disk is full or hanging.
    target: Option<u64>,
    /// The cause of the last such handover, until the I/O layer takes it.
    cause: Option<HandoverCause>,
    /// The caller waiting for a requested transfer, and the transfer's target.
    requested: Option<(Token, u64)>,
}

impl Handover {
    pub(crate) fn disk_is_full(&self) -> bool {
        self.disk_full
    }

    pub(crate) fn write_started(&mut self, number: u64, now: Now) {
        self.writes.push_back((number, now.mono_ns));
    }

    /// Records that this write and all earlier ones are on disk.
    pub(crate) fn write_finished(&mut self, number: u64, now: Now) {
        while self.writes.front().is_some_and(|(first, _)| *first <= number) {
            self.writes.pop_front();
            if let Some(since) = self.overtaken_at.take() {
                self.record_delay(now.since(since), now);
            }
        }
    }

    /// Records that this member has kept the cluster waiting until now.
    pub(crate) fn record_delay(&mut self, length: Duration, now: Now) {
        while self
            .delays
            .pop_front_if(|(end, _)| now.since(*end) > STARVATION_WINDOW)
            .is_some()
        {}
        if length >= MIN_DELAY {
            self.delays.push_back((now.mono_ns, length));
        }
    }

    /// Returns whether this member keeps being short of CPU or disk time. After a single pause, it works again.
    fn is_starved(&self) -> bool {
        self.delays.len() >= MIN_DELAYS && self.total_delay() >= STARVATION
    }

    fn total_delay(&self) -> Duration {
        self.delays.iter().map(|(_, length)| *length).sum()
    }

    /// Gives heartbeat responses a negative priority once this member is a third of the way to being starved, because members under the
    /// same load do not get there at the same moment. Raft reads the priority of vote requests only.
    pub(crate) fn report_delays(&self, messages: &mut [Message]) {
        if self.total_delay() >= STARVATION / 3 {
            for message in messages {
                if message.get_msg_type() == MessageType::MsgHeartbeatResponse {
                    message.priority = -1;
                }
            }
        }
    }

    /// Restarts the timers of in-flight writes after a process stall, which is not the disk's fault.
    pub(crate) fn restart_write_timers(&mut self, now: Now) {
        self.overtaken_at = None;
        for (_, since) in &mut self.writes {
            *since = now.mono_ns;
        }
    }

    fn disk_hangs(&self, now: Now) -> bool {
        self.writes
            .front()
            .is_some_and(|(_, since)| now.since(*since) >= SLOW_WRITE_THRESHOLD)
    }

    fn set_target(&mut self, member: u64, now: Now) {
        self.target = Some(member);
        self.back_off(member, HANDBACK_BACKOFF, now);
    }

    fn back_off(&mut self, member: u64, time: Duration, now: Now) {
        let time = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        self.backoff_until
            .insert(member, now.mono_ns.saturating_add(time));
    }

    fn is_backed_off(&self, member: u64, now: Now) -> bool {
        self.backoff_until
            .get(&member)
            .is_some_and(|until| now.mono_ns < *until)
    }
}

impl StateMachine {
    pub(crate) fn set_disk_full(&mut self, full: bool) {
        if self.handover.disk_full && !full {
            // The disk has space again. Clear the backoffs, so that all members are candidates if it fills up
            // again.
            self.handover.backoff_until.clear();
        }
        self.handover.disk_full = full;
    }

    /// Hands leadership to another member, if possible, while this member is starved or its disk is full or hanging.
    pub(crate) fn check_disk_health(&mut self, now: Now) {
        let is_starved = self.handover.is_starved();
        let healthy = !self.handover.disk_full && !self.handover.disk_hangs(now) && !is_starved
            || self.config.bugs.has(Bug::UnfitLeaderStays);
        self.member.set_preferred(healthy);
        self.check_handover_result(now);
        let lags = self.disk_lags_behind_follower(now);
        if healthy
            || !(self.handover.disk_full || lags || is_starved)
            || !self.member.is_leader()
            || self.member.is_transferring()
            || self.stopping != ShutdownState::No
        {
            return;
        }
        let is_better = |member| {
            self.handover.disk_full
                || (is_starved && !self.peers.is_delayed(member))
                || (lags && self.has_whole_log(member))
        };
        let is_eligible = |member| is_better(member) && !self.handover.is_backed_off(member, now);
        if let Some(successor) = self.successor(now, is_eligible) {
            self.handover.set_target(successor, now);
            self.handover.cause = Some(match (self.handover.disk_full, lags) {
                (true, _) => HandoverCause::FullDisk,
                (false, true) => HandoverCause::SlowDisk,
                (false, false) => HandoverCause::Starved,
            });
            self.member.transfer(successor);
        }
    }

    /// Returns the cause of a handover that this member has begun by itself since the last call.
    pub fn take_handover_cause(&mut self) -> Option<HandoverCause> {
        self.handover.cause.take()
    }

    /// Returns whether this leader's oldest write has outlasted a follower's by `MAX_WRITE_LAG`.
    fn disk_lags_behind_follower(&mut self, now: Now) -> bool {
        if self.handover.writes.is_empty() || !self.member.is_leader() {
            self.handover.overtaken_at = None;
        } else if self.successor(now, |member| self.has_whole_log(member)).is_some() {
            self.handover.overtaken_at.get_or_insert(now.mono_ns);
        }
        let overtaken_at = self.handover.overtaken_at;
        overtaken_at.is_some_and(|since| now.since(since) >= MAX_WRITE_LAG)
    }

    fn has_whole_log(&self, member: u64) -> bool {
        self.member.acknowledged(member) >= Some(self.member.last_index())
    }

    /// Shortens the backoff of a target that did not become leader. It was unreachable or lost the election,
    /// which implies nothing about its disk.
    fn check_handover_result(&mut self, now: Now) {
        if let (Some(target), Some(leader)) = (self.handover.target, self.member.leader())
            && !self.member.is_transferring()
        {
            self.handover.target = None;
            if leader != target {
                self.handover.back_off(target, HANDOVER_RETRY_INTERVAL, now);
            }
        }
    }

    /// Transfers leadership to `to`, or to the most up-to-date voter.
    pub(crate) fn transfer_leadership(&mut self, token: Token, to: Option<u64>, now: Now) {
        let refusal = match self.check_transfer(to, now) {
            Ok(successor) => {
                self.member.transfer(successor);
                self.handover.requested = Some((token, successor));
                return;
            }
            Err(refusal) => refusal,
        };
        self.reply(token, Err(refusal));
    }

    fn check_transfer(&self, to: Option<u64>, now: Now) -> Result<u64, ProposeError> {
        if !self.member.is_leader() {
            let leader = self.member.leader();
            return Err(ProposeError::NotLeader { leader });
        }
        if self.member.is_transferring() || self.handover.requested.is_some() {
            return Err(MemberChangeError::HandingOver.into());
        }
        let Some(member) = to else {
            let successor = self.successor(now, |_| true);
            return successor.ok_or(MemberChangeError::NoSuccessor.into());
        };
        if !self.members().contains(&member) {
            return Err(MemberChangeError::Unknown { member }.into());
        }
        if !self.member.conf_state().voters.contains(&member) {
            return Err(MemberChangeError::NotVoter { member }.into());
        }
        if member == self.raft_id() {
            return Err(MemberChangeError::IsLeader { member }.into());
        }
        if !self.is_responsive(member, now) {
            let silence = self.peers.silence(member, now);
            return Err(MemberChangeError::Unreachable { member, silence }.into());
        }
        Ok(member)
    }

    /// Replies to a transfer request once another member leads or Raft has aborted the transfer.
    pub(crate) fn finish_transfer(&mut self) {
        let Some((token, member)) = self.handover.requested else {
            return;
        };
        if self.member.is_transferring() {
            return;
        }
        self.handover.requested = None;
        if self.member.is_leader() {
            self.reply(token, Err(MemberChangeError::NotTakenOver { member }.into()));
        } else {
            self.reply(token, Ok(Response::Done));
        }
    }

    pub(crate) fn begin_stopping(&mut self, now: Now) {
        let timeout = u64::try_from(HANDOVER_TIMEOUT.as_nanos()).unwrap_or(u64::MAX);
        if self.member.is_leader()
            && let Some(successor) = self.successor(now, |_| true)
        {
            self.member.transfer(successor);
        }
        self.stopping = ShutdownState::Until(now.mono_ns.saturating_add(timeout));
        self.reject_queued();
        self.reject_promotion();
    }

    pub(crate) fn finish_stopping(&mut self, now: Now) {
        let ShutdownState::Until(end) = self.stopping else {
            return;
        };
        if !self.member.is_transferring() || now.mono_ns >= end {
            self.lose_leadership();
            self.halt(StopReason::Requested);
        }
    }

    /// Returns the most up-to-date responsive voter for which `is_eligible` holds.
    fn successor(&self, now: Now, is_eligible: impl Fn(u64) -> bool) -> Option<u64> {
        let voters = self.member.conf_state().voters.iter().copied();
        voters
            .filter(|voter| {
                *voter != self.raft_id() && self.is_responsive(*voter, now) && is_eligible(*voter)
            })
            .max_by_key(|voter| self.member.acknowledged(*voter))
    }
}
