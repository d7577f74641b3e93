//! Membership changes during a run: members join empty, become voters, leave, or are permanently lost.
//!
//! Like an operator, it requests one change at a time and retries until the change is made. A member that
//! never starts or never returns is removed and replaced.

use super::{Event, SimMember, World};
use crate::{counters::Fault, network::MS};
use shoal_core::request::Response;
use shoal_machine::{Input, MemberChange, ProposeError, Token};

/// The first token reserved for membership changes.
pub(super) const FIRST_MEMBERSHIP_TOKEN: Token = Token(1 << 40);

/// A learner is removed if it has not been promoted after this many attempts.
const MAX_PROMOTION_ATTEMPTS: u32 = 20;

/// The time after which all messages of a dead member have arrived.
const MAX_MESSAGE_DELAY: u64 = 3000 * MS;

#[derive(Debug, Default)]
pub(super) struct Membership {
    /// The sequence of target cluster sizes.
    sizes: Vec<usize>,
    /// The current change, retried until it succeeds.
    change: Option<MemberStep>,
    /// Number of attempts at the current change.
    attempts: u32,
    /// The token of the latest attempt.
    pending_token: Option<Token>,
    tokens_issued: u64,
    /// The error of the latest request.
    last_error: Option<ProposeError>,
    /// No change is requested before this time.
    paused_until: u64,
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

    /// Returns the target size at `now`. Each size gets an equal share of the run.
    fn size(&self, now: u64, duration: u64) -> usize {
        let parts = self.sizes.len() as u64;
        let part = usize::try_from(now * parts / duration).unwrap_or(usize::MAX);
        let size = self.sizes.get(part).or(self.sizes.last());
        size.copied().unwrap_or(1)
    }

    fn next_token(&mut self) -> Token {
        self.tokens_issued += 1;
        Token(FIRST_MEMBERSHIP_TOKEN.0 + self.tokens_issued)
    }

    fn start_change(&mut self, change: Option<MemberStep>) {
        (self.change, self.attempts, self.pending_token) = (change, 0, None);
    }
}

impl World {
    pub(super) fn change_members(&mut self) {
        let delay = self.rng.between(50 * MS, 600 * MS);
        self.schedule_after(delay, Event::Membership);
        let Some(leader) = self.established_leader() else {
            return;
        };
        if self.now < self.membership.paused_until {
            return;
        }
        if self.membership.change.is_none() && !self.is_trial_active() {
            let next = self.next_member_step();
            self.membership.start_change(next);
        }
        let Some(step) = self.membership.change else {
            return;
        };
        self.membership.attempts += 1;
        let change = match step {
            MemberStep::Join(member) => {
                self.start_member(member);
                MemberChange::AddLearner(self.members[member].id)
            }
            MemberStep::Promote(member) if self.membership.attempts > MAX_PROMOTION_ATTEMPTS => {
                self.membership.start_change(Some(MemberStep::Leave(member)));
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
        self.membership.pending_token = Some(token);
        self.request_change(leader, token, change);
    }

    /// Requests an invalid change, as a mistaken operator might. The cluster must survive, whatever the
    /// reply.
    pub(super) fn request_invalid_change(&mut self, leader: usize) {
        let member = self.any_member();
        let member = self.members[member].id;
        let unknown = self.members.len() as u64 + 100;
        let change = match self.rng.between(0, 4) {
            0 => MemberChange::AddLearner(member),
            1 => MemberChange::Promote(unknown),
            2 => MemberChange::Remove(unknown),
            _ => MemberChange::Remove(self.members[leader].id),
        };
        self.counters.fault(Fault::InvalidMemberChange);
        let token = self.membership.next_token();
        self.request_change(leader, token, change);
    }

    fn request_change(&mut self, leader: usize, token: Token, change: MemberChange) {
        let force = false;
        self.step(leader, Input::ChangeMembers { token, change, force });
    }

    /// Checks that the cluster has its target size.
    pub(super) fn check_size(&self) -> Result<(), String> {
        let size = self.membership.size(self.now, self.options.duration);
        if self.membership.is_settled() && self.active_members().count() == size {
            return Ok(());
        }
        let change = &self.membership.change;
        let last_error = &self.membership.last_error;
        let members = self.describe_members();
        Err(format!(
            "the operator asked for {size} members; next change is {change:?}, last error was \
             {last_error:?}: {members}"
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
            // Simulates a wrong address or a host that never starts.
            member.lost_at = (!self.faults_stopped && self.rng.chance(100)).then_some(self.now);
            self.members.push(member);
            Some(MemberStep::Join(index))
        } else if active.len() > size {
            Some(MemberStep::Leave(*self.rng.pick(&active)?))
        } else {
            None
        }
    }

    pub(super) fn handle_membership_reply(
        &mut self,
        leader: usize,
        token: Token,
        result: &Result<Response, ProposeError>,
    ) {
        self.membership.last_error = result.as_ref().err().cloned();
        let succeeded = self.membership.pending_token == Some(token) && result.is_ok();
        if !succeeded {
            return;
        }
        let Some(step) = self.membership.change else {
            return;
        };
        self.counters.fault(Fault::MembershipChanged);
        let next = match step {
            MemberStep::Join(member) => {
                // Sometimes kill the learner before its promotion, and delay the promotion until the leader
                // can notice. Promoting a dead learner would leave a cluster of two without a quorum.
                if !self.faults_stopped && self.rng.chance(100) {
                    self.lose_permanently(member);
                    self.membership.paused_until = self.now + MAX_MESSAGE_DELAY;
                }
                Some(MemberStep::Promote(member))
            }
            MemberStep::Promote(member) => {
                if self.members[member].incarnation == 0 {
                    let id = self.members[member].id;
                    self.check(Err(format!("member {id} became a voter but never ran")));
                }
                self.members[member].is_voter = true;
                self.crash_after_change(leader);
                None
            }
            MemberStep::Leave(member) => {
                self.members[member].active = false;
                self.members[member].is_voter = false;
                let delay = self.rng.between(0, 3000 * MS);
                self.schedule_after(delay, Event::Retire(member));
                self.crash_after_change(leader);
                None
            }
        };
        self.membership.start_change(next);
    }

    /// Sometimes crashes the leader just after it confirms a membership change, when it may be the only
    /// member that knows of it.
    fn crash_after_change(&mut self, leader: usize) {
        if self.faults_stopped || !self.options.faults || self.is_trial_active() {
            return;
        }
        let delay = self.rng.between(0, 3 * MS);
        match self.rng.between(0, 10) {
            0 => self.schedule_after(delay, Event::HostLost(leader)),
            1..4 => {
                let incarnation = self.members[leader].incarnation;
                self.schedule_after(delay, Event::PowerLoss(leader, incarnation));
            }
            _ => {}
        }
    }

    /// Permanently destroys a member's host, but only one at a time and only if the others keep a quorum.
    pub(super) fn lose_voter(&mut self, member: usize) {
        if !self.faults_stopped && self.can_lose(member) {
            self.lose_permanently(member);
        }
    }

    /// Returns whether a quorum of voters with intact disks would remain.
    pub(super) fn can_lose(&self, member: usize) -> bool {
        let voters = self
            .active_members()
            .filter(|member| self.members[*member].is_voter);
        let none_lost = self
            .active_members()
            .all(|member| self.members[member].lost_at.is_none());
        self.members[member].is_voter && none_lost && self.membership.is_settled() && voters.count() >= 3
    }

    pub(super) fn lose_permanently(&mut self, member: usize) {
        self.counters.fault(Fault::MemberLost);
        self.members[member].lost_at = Some(self.now);
        self.stop_member(member);
    }

    /// Returns the members that are in the cluster or joining it.
    pub(super) fn active_members(&self) -> impl Iterator<Item = usize> {
        (0..self.members.len()).filter(|member| self.members[*member].active)
    }

    /// Returns a random active member for a user or worker to contact.
    pub(super) fn any_member(&mut self) -> usize {
        let active: Vec<usize> = self.active_members().collect();
        self.rng.pick(&active).copied().unwrap_or(0)
    }

    /// Permanently stops a member that has left the cluster.
    pub(super) fn retire(&mut self, member: usize) {
        self.members[member].active = false;
        self.stop_member(member);
    }
}
