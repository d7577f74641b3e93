//! Handing leadership over: when asked, when stopping, and when this member's disk does not keep up.
//!
//! A leader whose disk hangs or is nearly full would hold up every write while others could take them. Nobody knows
//! whose disk has room, so that the others are asked in turn, each at most once in a while.

use super::{
    Bug, Machine, MemberRefusal, Now, ProposeError, StopReason, Stopping, Token,
    config::{ASK_AGAIN, ASK_NEXT, DISK_PATIENCE, HANDOVER_PATIENCE},
};
use shoal_core::request::Response;
use std::{
    collections::{BTreeMap, VecDeque},
    time::Duration,
};

#[derive(Debug, Default)]
pub(crate) struct Handover {
    /// There is little or no room for further writes.
    disk_full: bool,
    /// Writes on their way to the disk, and since when.
    writes: VecDeque<(u64, u64)>,
    /// Members that are not asked to lead because of this one's disk, and until when.
    left_alone: BTreeMap<u64, u64>,
    /// Who is being asked because of it.
    asked: Option<u64>,
    /// Who wants to know whether another member has taken over, and which was asked.
    requested: Option<(Token, u64)>,
}

impl Handover {
    pub(crate) fn disk_is_full(&self) -> bool {
        self.disk_full
    }

    pub(crate) fn write_begins(&mut self, number: u64, now: Now) {
        self.writes.push_back((number, now.mono_ns));
    }

    /// This write and all before it are on disk.
    pub(crate) fn write_ended(&mut self, number: u64) {
        while self.writes.front().is_some_and(|(first, _)| *first <= number) {
            self.writes.pop_front();
        }
    }

    /// The process did not run: its disk is not to blame for the time.
    pub(crate) fn restart_patience(&mut self, now: Now) {
        for (_, since) in &mut self.writes {
            *since = now.mono_ns;
        }
    }

    fn disk_hangs(&self, now: Now) -> bool {
        self.writes
            .front()
            .is_some_and(|(_, since)| elapsed(*since, now) >= DISK_PATIENCE)
    }

    fn ask(&mut self, member: u64, now: Now) {
        self.asked = Some(member);
        self.leave_alone(member, ASK_AGAIN, now);
    }

    fn leave_alone(&mut self, member: u64, time: Duration, now: Now) {
        let time = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        self.left_alone.insert(member, now.mono_ns.saturating_add(time));
    }

    fn is_left_alone(&self, member: u64, now: Now) -> bool {
        self.left_alone
            .get(&member)
            .is_some_and(|until| now.mono_ns < *until)
    }
}

impl Machine {
    pub(crate) fn set_disk(&mut self, full: bool) {
        if self.handover.disk_full && !full {
            // Next time, the others may have room that they lacked this time.
            self.handover.left_alone.clear();
        }
        self.handover.disk_full = full;
    }

    /// A member whose disk does not keep up does not lead while another one can.
    pub(crate) fn look_at_disk(&mut self, now: Now) {
        let fit = !self.handover.disk_full && !self.handover.disk_hangs(now)
            || self.config.bugs.has(Bug::UnfitLeaderStays);
        self.member.prefer(fit);
        self.see_who_took_over(now);
        if fit || !self.member.is_leader() || self.member.hands_over() || self.stopping != Stopping::No {
            return;
        }
        if let Some(successor) = self.successor(now, |member| !self.handover.is_left_alone(member, now)) {
            self.handover.ask(successor, now);
            self.member.transfer(successor);
        }
    }

    /// A member that was asked and does not lead was not reached or could not win, which says nothing of its disk.
    fn see_who_took_over(&mut self, now: Now) {
        if let (Some(asked), Some(leader)) = (self.handover.asked, self.member.leader())
            && !self.member.hands_over()
        {
            self.handover.asked = None;
            if leader != asked {
                self.handover.leave_alone(asked, ASK_NEXT, now);
            }
        }
    }

    /// Hands leadership to the member asked for, or to the one that is furthest along.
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
        if self.member.hands_over() || self.handover.requested.is_some() {
            return Err(MemberRefusal::HandingOver.into());
        }
        let Some(member) = to else {
            let successor = self.successor(now, |_| true);
            return successor.ok_or(MemberRefusal::NoSuccessor.into());
        };
        if !self.members().contains(&member) {
            return Err(MemberRefusal::Unknown { member }.into());
        }
        if !self.member.conf_state().voters.contains(&member) {
            return Err(MemberRefusal::HasNoVote { member }.into());
        }
        if member == self.raft_id() {
            return Err(MemberRefusal::Leads { member }.into());
        }
        if !self.answers(member, now) {
            let silence = self.peers.silence(member, now);
            return Err(MemberRefusal::Silent { member, silence }.into());
        }
        Ok(member)
    }

    /// Answers whoever asked for another leader, once there is one or Raft has given up.
    pub(crate) fn finish_transfer(&mut self) {
        let Some((token, member)) = self.handover.requested else {
            return;
        };
        if self.member.hands_over() {
            return;
        }
        self.handover.requested = None;
        if self.member.is_leader() {
            self.reply(token, Err(MemberRefusal::NotTakenOver { member }.into()));
        } else {
            self.reply(token, Ok(Response::Done));
        }
    }

    pub(crate) fn begin_stopping(&mut self, now: Now) {
        let patience = u64::try_from(HANDOVER_PATIENCE.as_nanos()).unwrap_or(u64::MAX);
        if self.member.is_leader()
            && let Some(successor) = self.successor(now, |_| true)
        {
            self.member.transfer(successor);
        }
        self.stopping = Stopping::Until(now.mono_ns.saturating_add(patience));
        self.refuse_queued();
        self.refuse_promotion();
    }

    pub(crate) fn finish_stopping(&mut self, now: Now) {
        let Stopping::Until(end) = self.stopping else {
            return;
        };
        if !self.member.hands_over() || now.mono_ns >= end {
            self.lose_leadership();
            self.halt(StopReason::Requested);
        }
    }

    /// The voter that answers and is furthest along, of those that will do.
    fn successor(&self, now: Now, will_do: impl Fn(u64) -> bool) -> Option<u64> {
        let voters = self.member.conf_state().voters.iter().copied();
        voters
            .filter(|voter| *voter != self.raft_id() && self.answers(*voter, now) && will_do(*voter))
            .max_by_key(|voter| self.member.acknowledged(*voter))
    }
}

fn elapsed(since: u64, now: Now) -> Duration {
    Duration::from_nanos(now.mono_ns.saturating_sub(since))
}
