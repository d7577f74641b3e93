//! Validates and proposes membership changes, and reports each member's progress.
//!
//! The membership service requests changes through `Input::ChangeMembers`. A change that is already in effect
//! is proposed again, so retries are safe. No change may leave the responsive voters without a quorum. Unless
//! the change is forced, success is reported only once a quorum of voters knows of it, so that losing a
//! member cannot bring back the old membership.

use super::{
    Bug, Leadership, Now, ProposeError, ShutdownState, StateMachine, Token,
    config::PEER_TIMEOUT,
    leading::{InFlightEntry, Waiter},
};
use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2};
use shoal_core::request::Response;
use std::{collections::BTreeSet, time::Duration};

/// A single membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// Adds a non-voting member.
    AddLearner(u64),
    /// Makes a learner a voter once it has caught up with the leader's current log.
    Promote(u64),
    /// Makes a voter a learner.
    Demote(u64),
    /// Removes a member permanently. Its Raft id is never reused.
    Remove(u64),
}

/// The reason why a membership change or leadership transfer was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MemberChangeError {
    #[error("member {member} does not belong to the cluster: add it as a learner first")]
    Unknown { member: u64 },
    #[error("member {member} is already a voter and cannot be added as a learner")]
    AlreadyVoter { member: u64 },
    #[error("member {member} is not a voter: promote it first")]
    NotVoter { member: u64 },
    #[error("member {member} leads the cluster: transfer leadership to another member first")]
    IsLeader { member: u64 },
    #[error(
        "member {member} {}: check that it runs and can be reached at its address, then try again",
        describe_silence(.silence)
    )]
    Unreachable {
        member: u64,
        /// The time since the member's last message, or `None` if none was ever received.
        silence: Option<Duration>,
    },
    #[error(
        "member {member} has the log up to entry {acknowledged}, and needs it up to {needed} to vote: try again when \
         it has caught up"
    )]
    Behind {
        member: u64,
        acknowledged: u64,
        needed: u64,
    },
    #[error(
        "only {reachable} of the resulting {voters} voters are reachable, but a quorum needs {needed}: \
         bring the unreachable members back first, or force the change"
    )]
    NoQuorum {
        voters: usize,
        reachable: usize,
        needed: usize,
    },
    #[error("another membership change is in progress: try again when it is done")]
    InProgress,
    #[error("leadership is being transferred: ask the next leader")]
    HandingOver,
    #[error("member {member} did not take over in time: this manager still leads")]
    NotTakenOver { member: u64 },
    #[error("no other voter is reachable to take over leadership")]
    NoSuccessor,
}

fn describe_silence(silence: &Option<Duration>) -> String {
    match silence {
        Some(silence) => format!("has been silent for {:.1} s", silence.as_secs_f32()),
        None => "has never answered".to_owned(),
    }
}

/// The leader's view of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberProgress {
    pub raft_id: u64,
    pub is_voter: bool,
    pub is_leader: bool,
    /// The last index that the member is known to have persisted.
    pub acknowledged: u64,
    /// Whether a message from the member arrived within an election timeout.
    pub is_responsive: bool,
    /// The round-trip time of the last heartbeat. `None` for the leader itself and for a member that never
    /// responded to one.
    pub round_trip: Option<Duration>,
}

/// A promotion that is waiting for the learner to catch up.
#[derive(Debug)]
pub(crate) struct Promotion {
    token: Token,
    member: u64,
    /// The leader's last index at the time of the request.
    needed: u64,
    deadline: u64,
}

/// The next action for a valid membership change.
enum ChangeStep {
    Propose,
    /// Wait briefly for the learner to acknowledge the latest entries.
    Await {
        needed: u64,
    },
}

impl StateMachine {
    pub(crate) fn change_members(&mut self, token: Token, change: MemberChange, force: bool, now: Now) {
        if self.stopping != ShutdownState::No {
            self.reply(token, Err(ProposeError::Stopping));
            return;
        }
        if !self.is_established() {
            let leader = self.member.leader();
            self.reply(token, Err(ProposeError::NotLeader { leader }));
            return;
        }
        match self.next_step(change, force, now) {
            Ok(ChangeStep::Propose) => self.propose_members(token, change, force),
            Ok(ChangeStep::Await { needed }) => {
                let timeout = u64::try_from((PEER_TIMEOUT * self.slowdown()).as_nanos()).unwrap_or(u64::MAX);
                self.promotion = Some(Promotion {
                    token,
                    member: change.member(),
                    needed,
                    deadline: now.mono_ns.saturating_add(timeout),
                });
            }
            Err(refusal) => self.reply(token, Err(refusal.into())),
        }
    }

    /// Proposes a pending promotion once the learner has caught up, or rejects it at its deadline.
    pub(crate) fn advance_promotion(&mut self, now: Now) {
        let Some(promotion) = self.promotion.take() else {
            return;
        };
        let Promotion {
            token,
            member,
            needed,
            deadline,
        } = promotion;
        if !self.is_established() {
            let leader = self.member.leader();
            self.reply(token, Err(ProposeError::NotLeader { leader }));
            return;
        }
        let acknowledged = self.member.acknowledged(member).unwrap_or(0);
        if acknowledged >= needed {
            self.propose_members(token, MemberChange::Promote(member), false);
        } else if now.mono_ns >= deadline {
            let refusal = MemberChangeError::Behind {
                member,
                acknowledged,
                needed,
            };
            self.reply(token, Err(refusal.into()));
        } else {
            self.promotion = Some(promotion);
        }
    }

    /// Handles an applied membership change. Its caller gets the reply once a quorum of voters knows of the
    /// change.
    pub(crate) fn members_changed(&mut self, index: u64) {
        let Leadership::Leading(leading) = &mut self.leadership else {
            return;
        };
        let waiting = leading.take(index).map(|entry| entry.waiters);
        // After a forced change there may be no quorum to wait for.
        let is_forced = leading.forced_change.take() == Some(index);
        let (requesters, others): (Vec<_>, Vec<_>) = waiting
            .into_iter()
            .flatten()
            .partition(|waiting| !is_forced && matches!(waiting, Waiter::Writer { .. }));
        leading.member_change_waiters.extend(requesters);
        for waiting in others {
            self.send_reply(waiting);
        }
    }

    pub(crate) fn reply_to_member_changes(&mut self) {
        if let Leadership::Leading(leading) = &mut self.leadership
            && !leading.member_change_waiters.is_empty()
            && self.member.quorum_knows_members()
        {
            for waiting in std::mem::take(&mut leading.member_change_waiters) {
                self.send_reply(waiting);
            }
        }
    }

    pub(crate) fn reject_promotion(&mut self) {
        if let Some(promotion) = self.promotion.take() {
            self.reply(promotion.token, Err(ProposeError::Stopping));
        }
    }

    /// Returns the progress of every member, sorted by id, or `None` if this member is not the leader.
    pub fn progress(&self, now: Now) -> Option<Vec<MemberProgress>> {
        if !self.is_leader() {
            return None;
        }
        let conf_state = self.member.conf_state();
        let mut members = self.members();
        members.sort_unstable();
        let progress = |raft_id| MemberProgress {
            raft_id,
            is_voter: conf_state.voters.contains(&raft_id),
            is_leader: raft_id == self.raft_id(),
            acknowledged: self.member.acknowledged(raft_id).unwrap_or(0),
            is_responsive: self.is_responsive(raft_id, now),
            round_trip: self.peers.round_trip(raft_id),
        };
        Some(members.into_iter().map(progress).collect())
    }

    pub(crate) fn is_responsive(&self, member: u64, now: Now) -> bool {
        member == self.raft_id() || self.peers.is_responsive(member, self.slowdown(), now)
    }

    fn next_step(
        &self,
        change: MemberChange,
        force: bool,
        now: Now,
    ) -> Result<ChangeStep, MemberChangeError> {
        let member = change.member();
        let conf_state = self.member.conf_state();
        let is_voter = conf_state.voters.contains(&member);
        let is_learner = conf_state.learners.contains(&member);
        if self.member.is_transferring() {
            return Err(MemberChangeError::HandingOver);
        }
        match change {
            MemberChange::AddLearner(_) if is_voter && !self.config.bugs.has(Bug::VoterAddedAsLearner) => {
                return Err(MemberChangeError::AlreadyVoter { member });
            }
            MemberChange::Promote(_) | MemberChange::Demote(_) if !is_voter && !is_learner => {
                return Err(MemberChangeError::Unknown { member });
            }
            MemberChange::Demote(_) | MemberChange::Remove(_) if member == self.raft_id() => {
                return Err(MemberChangeError::IsLeader { member });
            }
            // The change appears to be in effect. Committing it again confirms that this member is still the
            // leader and that its view of the membership is current.
            MemberChange::AddLearner(_) | MemberChange::Demote(_) if is_learner => {
                return Ok(ChangeStep::Propose);
            }
            MemberChange::Promote(_) if is_voter => return Ok(ChangeStep::Propose),
            MemberChange::Remove(_) if !is_voter && !is_learner => return Ok(ChangeStep::Propose),
            MemberChange::AddLearner(_)
            | MemberChange::Promote(_)
            | MemberChange::Demote(_)
            | MemberChange::Remove(_) => {}
        }
        if self.promotion.is_some() || self.member.has_pending_member_change() {
            return Err(MemberChangeError::InProgress);
        }
        if matches!(change, MemberChange::Promote(_)) && self.config.bugs.has(Bug::SilentMemberPromoted) {
            return Ok(ChangeStep::Propose);
        }
        if matches!(change, MemberChange::Promote(_)) && !self.is_responsive(member, now) {
            let silence = self.peers.silence(member, now);
            return Err(MemberChangeError::Unreachable { member, silence });
        }
        if !force {
            self.check_quorum(change, now)?;
        }
        let needed = self.member.last_index();
        if matches!(change, MemberChange::Promote(_)) && self.member.acknowledged(member) < Some(needed) {
            return Ok(ChangeStep::Await { needed });
        }
        Ok(ChangeStep::Propose)
    }

    /// Checks that the responsive voters still form a quorum after the change.
    fn check_quorum(&self, change: MemberChange, now: Now) -> Result<(), MemberChangeError> {
        let mut voters: BTreeSet<u64> = self.member.conf_state().voters.iter().copied().collect();
        let changed = match change {
            // Learners do not count towards the quorum.
            MemberChange::AddLearner(_) => false,
            MemberChange::Promote(member) => voters.insert(member),
            MemberChange::Demote(member) | MemberChange::Remove(member) => voters.remove(&member),
        };
        let reachable = voters
            .iter()
            .filter(|voter| self.is_responsive(**voter, now))
            .count();
        let needed = voters.len() / 2 + 1;
        if !changed || reachable >= needed {
            return Ok(());
        }
        Err(MemberChangeError::NoQuorum {
            voters: voters.len(),
            reachable,
            needed,
        })
    }

    /// Proposes a membership change. It is a Raft configuration entry, so it does not change the store and is
    /// not checked against the state it was planned on.
    fn propose_members(&mut self, token: Token, change: MemberChange, force: bool) {
        let index = self.member.propose_members(change.into());
        let (Leadership::Leading(leading), Some(index)) = (&mut self.leadership, index) else {
            self.reply(token, Err(MemberChangeError::InProgress.into()));
            return;
        };
        let response = Response::Done;
        leading.forced_change = force.then_some(index);
        leading.push(InFlightEntry {
            index,
            bytes: 0,
            waiters: vec![Waiter::Writer { token, response }],
        });
    }
}

impl MemberChange {
    pub fn member(self) -> u64 {
        match self {
            Self::AddLearner(member)
            | Self::Promote(member)
            | Self::Demote(member)
            | Self::Remove(member) => member,
        }
    }
}

impl From<MemberChange> for ConfChangeV2 {
    fn from(change: MemberChange) -> Self {
        let kind = match change {
            // Adding a voter as a learner demotes it.
            MemberChange::AddLearner(_) | MemberChange::Demote(_) => ConfChangeType::AddLearnerNode,
            MemberChange::Promote(_) => ConfChangeType::AddNode,
            MemberChange::Remove(_) => ConfChangeType::RemoveNode,
        };
        let mut single = ConfChangeSingle::default();
        single.set_change_type(kind);
        single.node_id = change.member();
        Self {
            changes: vec![single],
            ..Self::default()
        }
    }
}
