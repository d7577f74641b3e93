//! Changes of the cluster's members: which are allowed now, and what a leader knows of each member.
//!
//! The membership service asks through `Input::ChangeMembers`. A change that has been made already is made once more, so
//! that asking again is safe. No change may leave the voters that answer without a majority.
//! An answer means that the change outlives the loss of any one member that the new voters can do without.

use super::{
    Bug, Leadership, Machine, Now, ProposeError, Stopping, Token,
    config::ANSWER_PATIENCE,
    leading::{InFlight, Waiting},
};
use raft::eraftpb::{ConfChangeSingle, ConfChangeType, ConfChangeV2};
use shoal_core::request::Response;
use std::{collections::BTreeSet, time::Duration};

/// A step from one membership to the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberChange {
    /// The member follows without a vote.
    AddLearner(u64),
    /// Gives a learner its vote once it has everything that the leader has now.
    Promote(u64),
    /// Takes a member's vote; it goes on as a learner.
    Demote(u64),
    /// For good: a Raft id is never used again.
    Remove(u64),
}

/// Why the members stay as they are.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MemberRefusal {
    #[error("member {member} does not belong to the cluster: add it as a learner first")]
    Unknown { member: u64 },
    #[error("member {member} has a vote already: it can only be added as a learner while it has none")]
    HasVote { member: u64 },
    #[error("member {member} has no vote: promote it first")]
    HasNoVote { member: u64 },
    #[error("member {member} leads the cluster: transfer leadership to another member first")]
    Leads { member: u64 },
    #[error(
        "member {member} {}: check that it runs and can be reached at its address, then try again",
        said(.silence)
    )]
    Silent {
        member: u64,
        /// Since it was last heard; `None` if it never was.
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
        "{voters} members would have a vote, and {answering} of them answer now, fewer than the {needed} that a \
         majority takes: bring the silent ones back first, or force the change"
    )]
    NoMajority {
        voters: usize,
        answering: usize,
        needed: usize,
    },
    #[error("another change of members is under way: try again when it is done")]
    UnderWay,
    #[error("leadership is being transferred: ask the next leader")]
    HandingOver,
    #[error("member {member} did not take over in time: this manager still leads")]
    NotTakenOver { member: u64 },
    #[error("no other member with a vote answers: there is nobody to lead instead of this one")]
    NoSuccessor,
}

fn said(silence: &Option<Duration>) -> String {
    match silence {
        Some(silence) => format!("has been silent for {:.1} s", silence.as_secs_f32()),
        None => "has never answered".to_owned(),
    }
}

/// What the leader knows of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberProgress {
    pub raft_id: u64,
    pub votes: bool,
    pub leads: bool,
    /// The last entry that the member is known to have on its disk.
    pub acknowledged: u64,
    /// It was heard within an election timeout.
    pub answers: bool,
    /// Of the last heartbeat; `None` for the leader itself, and for a member that never answered one.
    pub round_trip: Option<Duration>,
}

/// A learner that was to get its vote and did not have everything yet.
#[derive(Debug)]
pub(crate) struct Promotion {
    token: Token,
    member: u64,
    /// Everything that the leader had when it was asked.
    needed: u64,
    until: u64,
}

/// What to do about a change that is allowed.
enum Step {
    Propose,
    /// The learner lacks what was written last; it gets a moment to acknowledge that.
    Await {
        needed: u64,
    },
}

impl Machine {
    pub(crate) fn change_members(&mut self, token: Token, change: MemberChange, force: bool, now: Now) {
        if self.stopping != Stopping::No {
            self.reply(token, Err(ProposeError::Stopping));
            return;
        }
        if !self.is_established() {
            let leader = self.member.leader();
            self.reply(token, Err(ProposeError::NotLeader { leader }));
            return;
        }
        match self.next_step(change, force, now) {
            Ok(Step::Propose) => self.propose_members(token, change, force),
            Ok(Step::Await { needed }) => {
                let patience = u64::try_from(ANSWER_PATIENCE.as_nanos()).unwrap_or(u64::MAX);
                self.promotion = Some(Promotion {
                    token,
                    member: change.member(),
                    needed,
                    until: now.mono_ns.saturating_add(patience),
                });
            }
            Err(refusal) => self.reply(token, Err(refusal.into())),
        }
    }

    /// Goes on with a promotion that waits for the learner.
    pub(crate) fn follow_promotion(&mut self, now: Now) {
        let Some(promotion) = self.promotion.take() else {
            return;
        };
        let Promotion {
            token,
            member,
            needed,
            until,
        } = promotion;
        if !self.is_established() {
            let leader = self.member.leader();
            self.reply(token, Err(ProposeError::NotLeader { leader }));
            return;
        }
        let acknowledged = self.member.acknowledged(member).unwrap_or(0);
        if acknowledged >= needed {
            self.propose_members(token, MemberChange::Promote(member), false);
        } else if now.mono_ns >= until {
            let refusal = MemberRefusal::Behind {
                member,
                acknowledged,
                needed,
            };
            self.reply(token, Err(refusal.into()));
        } else {
            self.promotion = Some(promotion);
        }
    }

    /// A change of members is applied. Whoever asked for it is answered once enough voters know.
    pub(crate) fn members_changed(&mut self, index: u64) {
        let Leadership::Leading(leading) = &mut self.leadership else {
            return;
        };
        let waiting = leading.take(index).map(|entry| entry.waiting);
        // After a forced one there may be no majority that could hear of it.
        let is_forced = leading.forced_change.take() == Some(index);
        let (asked, others): (Vec<_>, Vec<_>) = waiting
            .into_iter()
            .flatten()
            .partition(|waiting| !is_forced && matches!(waiting, Waiting::Writer { .. }));
        leading.changing_members.extend(asked);
        for waiting in others {
            self.answer(waiting);
        }
    }

    pub(crate) fn answer_member_changes(&mut self) {
        if let Leadership::Leading(leading) = &mut self.leadership
            && !leading.changing_members.is_empty()
            && self.member.members_are_known()
        {
            for waiting in std::mem::take(&mut leading.changing_members) {
                self.answer(waiting);
            }
        }
    }

    pub(crate) fn refuse_promotion(&mut self) {
        if let Some(promotion) = self.promotion.take() {
            self.reply(promotion.token, Err(ProposeError::Stopping));
        }
    }

    /// What the leader knows of every member, sorted by id; `None` if this member does not lead.
    pub fn progress(&self, now: Now) -> Option<Vec<MemberProgress>> {
        if !self.is_leader() {
            return None;
        }
        let conf_state = self.member.conf_state();
        let mut members = self.members();
        members.sort_unstable();
        let progress = |raft_id| MemberProgress {
            raft_id,
            votes: conf_state.voters.contains(&raft_id),
            leads: raft_id == self.raft_id(),
            acknowledged: self.member.acknowledged(raft_id).unwrap_or(0),
            answers: self.answers(raft_id, now),
            round_trip: self.peers.round_trip(raft_id),
        };
        Some(members.into_iter().map(progress).collect())
    }

    pub(crate) fn answers(&self, member: u64, now: Now) -> bool {
        member == self.raft_id() || self.peers.answers(member, now)
    }

    fn next_step(&self, change: MemberChange, force: bool, now: Now) -> Result<Step, MemberRefusal> {
        let member = change.member();
        let conf_state = self.member.conf_state();
        let votes = conf_state.voters.contains(&member);
        let learns = conf_state.learners.contains(&member);
        if self.member.hands_over() {
            return Err(MemberRefusal::HandingOver);
        }
        match change {
            MemberChange::AddLearner(_) if votes && !self.config.bugs.has(Bug::VoterAddedAsLearner) => {
                return Err(MemberRefusal::HasVote { member });
            }
            MemberChange::Promote(_) | MemberChange::Demote(_) if !votes && !learns => {
                return Err(MemberRefusal::Unknown { member });
            }
            MemberChange::Demote(_) | MemberChange::Remove(_) if member == self.raft_id() => {
                return Err(MemberRefusal::Leads { member });
            }
            // It seems to be made. Whether this member still leads, and knows the members, shows when it is committed again.
            MemberChange::AddLearner(_) | MemberChange::Demote(_) if learns => return Ok(Step::Propose),
            MemberChange::Promote(_) if votes => return Ok(Step::Propose),
            MemberChange::Remove(_) if !votes && !learns => return Ok(Step::Propose),
            MemberChange::AddLearner(_)
            | MemberChange::Promote(_)
            | MemberChange::Demote(_)
            | MemberChange::Remove(_) => {}
        }
        if self.promotion.is_some() || self.member.changes_members() {
            return Err(MemberRefusal::UnderWay);
        }
        if matches!(change, MemberChange::Promote(_)) && self.config.bugs.has(Bug::SilentMemberPromoted) {
            return Ok(Step::Propose);
        }
        if matches!(change, MemberChange::Promote(_)) && !self.answers(member, now) {
            let silence = self.peers.silence(member, now);
            return Err(MemberRefusal::Silent { member, silence });
        }
        if !force {
            self.check_majority(change, now)?;
        }
        let needed = self.member.last_index();
        if matches!(change, MemberChange::Promote(_)) && self.member.acknowledged(member) < Some(needed) {
            return Ok(Step::Await { needed });
        }
        Ok(Step::Propose)
    }

    /// Would those who vote after the change and answer now be a majority?
    fn check_majority(&self, change: MemberChange, now: Now) -> Result<(), MemberRefusal> {
        let mut voters: BTreeSet<u64> = self.member.conf_state().voters.iter().copied().collect();
        let changed = match change {
            // Nobody waits for a learner.
            MemberChange::AddLearner(_) => false,
            MemberChange::Promote(member) => voters.insert(member),
            MemberChange::Demote(member) | MemberChange::Remove(member) => voters.remove(&member),
        };
        let answering = voters.iter().filter(|voter| self.answers(**voter, now)).count();
        let needed = voters.len() / 2 + 1;
        if !changed || answering >= needed {
            return Ok(());
        }
        Err(MemberRefusal::NoMajority {
            voters: voters.len(),
            answering,
            needed,
        })
    }

    /// A change of members is an entry of its own kind: no fence, no overlay.
    fn propose_members(&mut self, token: Token, change: MemberChange, force: bool) {
        let index = self.member.propose_members(change.into());
        let (Leadership::Leading(leading), Some(index)) = (&mut self.leadership, index) else {
            self.reply(token, Err(MemberRefusal::UnderWay.into()));
            return;
        };
        let response = Response::Done;
        leading.forced_change = force.then_some(index);
        leading.push(InFlight {
            index,
            bytes: 0,
            waiting: vec![Waiting::Writer { token, response }],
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
            // Adding a voter as a learner takes its vote.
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
