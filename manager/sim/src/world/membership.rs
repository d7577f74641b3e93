//! The cluster grows and shrinks while users write: members join with nothing, get a vote, leave, or are lost for good.
//!
//! Called by the world now and then. Like an operator it asks for one change at a time, and again until it is made;
//! a member that never came up, or will never come back, is removed and replaced by a new one.

use super::{Event, SimMember, World};
use crate::{counters::Fault, network::MS};
use shoal_core::request::Response;
use shoal_machine::{Input, MemberChange, ProposeError, Token};

/// Tokens from here on are of membership changes.
pub(super) const MEMBERSHIP: Token = Token(1 << 40);

/// A learner that got no vote after so many questions is given up.
const PROMOTIONS_ASKED: u32 = 20;

/// The last messages of a member that died have arrived after so long.
const LAST_MESSAGES: u64 = 3000 * MS;

#[derive(Debug, Default)]
pub(super) struct Membership {
    /// The sizes of the cluster, one after the other.
    sizes: Vec<usize>,
    /// Asked for until it is made.
    change: Option<MemberStep>,
    /// How often it was asked for.
    asked: u32,
    /// The last time.
    question: Option<Token>,
    questions: u64,
    /// The last one.
    refusal: Option<ProposeError>,
    /// No change is asked for before this time.
    rests_until: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MemberStep {
    Join(usize),
    Promote(usize),
    Leave(usize),
}

impl Membership {
    pub(super) fn new(sizes: Vec<usize>) -> Self {
        Self {
            sizes,
            ..Self::default()
        }
    }

    pub(super) fn is_settled(&self) -> bool {
        self.change.is_none()
    }

    /// How many members there shall be at a time: each size has an equal part of the run.
    fn size(&self, now: u64, duration: u64) -> usize {
        let parts = self.sizes.len() as u64;
        let part = usize::try_from(now * parts / duration).unwrap_or(usize::MAX);
        let size = self.sizes.get(part).or(self.sizes.last());
        size.copied().unwrap_or(1)
    }

    fn next_token(&mut self) -> Token {
        self.questions += 1;
        Token(MEMBERSHIP.0 + self.questions)
    }

    fn take_up(&mut self, change: Option<MemberStep>) {
        (self.change, self.asked, self.question) = (change, 0, None);
    }
}

impl World {
    pub(super) fn change_members(&mut self) {
        let again = self.rng.between(50 * MS, 600 * MS);
        self.after(again, Event::Membership);
        let Some(leader) = self.established_leader() else {
            return;
        };
        if self.now < self.membership.rests_until {
            return;
        }
        if self.membership.change.is_none() && !self.is_on_trial() {
            let next = self.next_member_step();
            self.membership.take_up(next);
        }
        let Some(step) = self.membership.change else {
            return;
        };
        self.membership.asked += 1;
        let change = match step {
            MemberStep::Join(member) => {
                self.start_member(member);
                MemberChange::AddLearner(self.members[member].id)
            }
            MemberStep::Promote(member) if self.membership.asked > PROMOTIONS_ASKED => {
                self.membership.take_up(Some(MemberStep::Leave(member)));
                return;
            }
            MemberStep::Promote(member) => MemberChange::Promote(self.members[member].id),
            MemberStep::Leave(member) if member == leader => {
                let token = self.membership.next_token();
                return self.step(leader, Input::TransferLeadership { token, to: None });
            }
            MemberStep::Leave(member) => MemberChange::Remove(self.members[member].id),
        };
        let token = self.membership.next_token();
        self.membership.question = Some(token);
        self.ask_for_change(leader, token, change);
    }

    /// Operators mistake one member for another: the cluster must go on, whatever is answered.
    pub(super) fn ask_for_nonsense(&mut self, leader: usize) {
        let member = self.any_member();
        let member = self.members[member].id;
        let unknown = self.members.len() as u64 + 100;
        let change = match self.rng.between(0, 4) {
            0 => MemberChange::AddLearner(member),
            1 => MemberChange::Promote(unknown),
            2 => MemberChange::Remove(unknown),
            _ => MemberChange::Remove(self.members[leader].id),
        };
        self.counters.fault(Fault::NonsenseAsked);
        let token = self.membership.next_token();
        self.ask_for_change(leader, token, change);
    }

    fn ask_for_change(&mut self, leader: usize, token: Token, change: MemberChange) {
        let force = false;
        self.step(leader, Input::ChangeMembers { token, change, force });
    }

    /// The cluster has the size that it was asked to have.
    pub(super) fn check_size(&self) -> Result<(), String> {
        let size = self.membership.size(self.now, self.options.duration);
        if self.membership.is_settled() && self.active_members().count() == size {
            return Ok(());
        }
        let (change, refusal) = (&self.membership.change, &self.membership.refusal);
        let members = self.describe_members();
        Err(format!(
            "{size} members were asked for; next is {change:?}, last refused with {refusal:?}: {members}"
        ))
    }

    fn next_member_step(&mut self) -> Option<MemberStep> {
        let active: Vec<usize> = self.active_members().collect();
        if let Some(lost) = active
            .iter()
            .find(|member| self.members[**member].lost_at.is_some())
        {
            return Some(MemberStep::Leave(*lost));
        }
        let size = self.membership.size(self.now, self.options.duration);
        if active.len() < size {
            let index = self.members.len();
            let mut member = SimMember::new(index, &self.options, &mut self.rng);
            // An operator gave a wrong address, or the host never came up.
            member.lost_at = (!self.calm && self.rng.chance(100)).then_some(self.now);
            self.members.push(member);
            Some(MemberStep::Join(index))
        } else if active.len() > size {
            Some(MemberStep::Leave(*self.rng.pick(&active)?))
        } else {
            None
        }
    }

    pub(super) fn membership_answered(
        &mut self,
        leader: usize,
        token: Token,
        result: &Result<Response, ProposeError>,
    ) {
        self.membership.refusal = result.as_ref().err().cloned();
        let made = self.membership.question == Some(token) && result.is_ok();
        let Some(step) = self.membership.change.filter(|_| made) else {
            return;
        };
        self.counters.fault(Fault::MembershipChanged);
        let next = match step {
            MemberStep::Join(member) => {
                // Some die before they have a vote. The leader cannot know of a death in the moment of the promotion, which
                // would leave a cluster of two without a majority.
                if !self.calm && self.rng.chance(100) {
                    self.lose_for_good(member);
                    self.membership.rests_until = self.now + LAST_MESSAGES;
                }
                Some(MemberStep::Promote(member))
            }
            MemberStep::Promote(member) => {
                if self.members[member].incarnation == 0 {
                    let id = self.members[member].id;
                    self.check(Err(format!("member {id} got a vote and never ran")));
                }
                self.members[member].votes = true;
                self.trouble_change(leader);
                None
            }
            MemberStep::Leave(member) => {
                self.members[member].active = false;
                self.members[member].votes = false;
                let delay = self.rng.between(0, 3000 * MS);
                self.after(delay, Event::Retire(member));
                self.trouble_change(leader);
                None
            }
        };
        self.membership.take_up(next);
    }

    /// The leader fails at the moment in which it has answered, when it may be the only one to know of the change.
    fn trouble_change(&mut self, leader: usize) {
        if self.calm || !self.options.faults || self.is_on_trial() {
            return;
        }
        let delay = self.rng.between(0, 3 * MS);
        match self.rng.between(0, 10) {
            0 => self.after(delay, Event::HostLost(leader)),
            1..4 => {
                let incarnation = self.members[leader].incarnation;
                self.after(delay, Event::PowerLoss(leader, incarnation));
            }
            _ => {}
        }
    }

    /// A member's host burns down. Only while the others can do without it, and one at a time.
    pub(super) fn lose_a_voter(&mut self, member: usize) {
        if !self.calm && self.can_lose(member) {
            self.lose_for_good(member);
        }
    }

    /// Would a majority of voters with whole disks be left?
    pub(super) fn can_lose(&self, member: usize) -> bool {
        let voters = self.active_members().filter(|member| self.members[*member].votes);
        let whole = self
            .active_members()
            .all(|member| self.members[member].lost_at.is_none());
        self.members[member].votes && whole && self.membership.is_settled() && voters.count() >= 3
    }

    pub(super) fn lose_for_good(&mut self, member: usize) {
        self.counters.fault(Fault::MemberLost);
        self.members[member].lost_at = Some(self.now);
        self.stop_member(member);
    }

    /// Those that belong to the cluster, or are about to.
    pub(super) fn active_members(&self) -> impl Iterator<Item = usize> {
        (0..self.members.len()).filter(|member| self.members[*member].active)
    }

    /// Any of them: what users and workers are told to turn to.
    pub(super) fn any_member(&mut self) -> usize {
        let active: Vec<usize> = self.active_members().collect();
        self.rng.pick(&active).copied().unwrap_or(0)
    }

    /// The member is no longer of the cluster: its process ends for good.
    pub(super) fn retire(&mut self, member: usize) {
        self.members[member].active = false;
        self.stop_member(member);
    }
}
