//! Delivers user requests and replies. A user contacts any member, and retries after a timeout or a retryable
//! error.

use super::{ADMINISTRATOR, Event, VOLUME_RUNNER, World};
use crate::{
    client::{Operation, Verdict},
    kinds::RequestKind,
    network::{Endpoint, MS},
    promises,
};
use shoal_core::{
    model::Timestamp,
    request::{Request, Response, ordered},
};
use shoal_machine::ProposeError;

/// A user retries after this long without a reply.
const REQUEST_TIMEOUT: u64 = 1500 * MS;

/// The probability per thousand turns that a user also reads.
const READ_PERMILLE: u32 = 400;

impl World {
    pub(super) fn user_turn(&mut self, index: usize) {
        let runs_volumes = self.options.operator && index == VOLUME_RUNNER;
        let delay = self
            .rng
            .between(50 * MS, if runs_volumes { 200 * MS } else { 700 * MS });
        self.schedule_after(delay, Event::UserTurn(index));
        if self.rng.chance(READ_PERMILLE) {
            let member = self.any_member();
            self.send_read(member);
        }
        let user = &mut self.users[index];
        if let Some(pending) = &mut user.pending {
            if self.now < pending.tried_at + REQUEST_TIMEOUT {
                return;
            }
            pending.tried_at = self.now;
            let operation = pending.clone();
            self.send_write(index, operation);
            return;
        }
        if runs_volumes || index == ADMINISTRATOR {
            if runs_volumes {
                self.run_chore();
            } else {
                self.administer();
            }
            if let Some(operation) = self.users[index].next(&self.history.view, &mut self.rng, self.now, true)
            {
                self.send_write(index, operation);
            }
            return;
        }
        // Users read from any member, which may be behind.
        let member = self.any_member();
        let Some(view) = self.members[member]
            .machine
            .as_ref()
            .map(|machine| machine.view())
        else {
            return;
        };
        let ready = index == 0 || view.cluster().is_some();
        if ready
            && let Some(operation) =
                self.users[index].next(&view, &mut self.rng, self.now, self.faults_stopped)
        {
            self.send_write(index, operation);
        }
    }

    /// Takes one step of the leader's work on ordered changes or on volumes.
    fn run_chore(&mut self) {
        let Some(leader) = self
            .established_leader()
            .and_then(|it| self.members[it].machine.as_ref())
        else {
            return;
        };
        let view = &self.history.view;
        if ordered::is_due(view) && self.rng.chance(500) {
            return self.users[VOLUME_RUNNER].queue(Some(Request::ContinueChanges));
        }
        let workers = &mut self.workers;
        let mut run = |node: &_, action| {
            self.worker_of
                .get(node)
                .is_some_and(|it| workers[*it].run_job(action))
        };
        let request = self.volume_runner.step(
            view,
            (leader.term(), Timestamp(self.now)),
            &mut self.rng,
            &mut run,
        );
        self.users[VOLUME_RUNNER].queue(request);
    }

    fn send_write(&mut self, user: usize, operation: Operation) {
        let random = self.any_member();
        // Most clients remember the last leader.
        let member = if self.rng.chance(700) {
            self.established_leader().unwrap_or(random)
        } else {
            random
        };
        // Think time between reading and writing, during which the state may change.
        let think_time = if self.rng.chance(300) {
            self.rng.between(0, 1200 * MS)
        } else {
            0
        };
        let link = (Endpoint::Client, Endpoint::Member(member));
        for at in self
            .network
            .datagram(&mut self.rng, self.now, link, &mut self.counters)
        {
            let at = at + think_time + self.members[member].slow_by;
            self.schedule_at(
                at,
                Event::WriteRequest {
                    user,
                    member,
                    operation: Box::new(operation.clone()),
                },
            );
        }
    }

    pub(super) fn deliver_write(&mut self, user: usize, member: usize, operation: Operation) {
        if self.is_paused(member) {
            let until = self.members[member].paused_until;
            self.schedule_at(
                until,
                Event::WriteRequest {
                    user,
                    member,
                    operation: Box::new(operation),
                },
            );
        } else {
            self.submit_write(member, user, operation);
            self.interrupt_write(member);
        }
    }

    pub(super) fn send_reply(
        &mut self,
        member: usize,
        user: usize,
        operation: Operation,
        result: Result<Response, ProposeError>,
    ) {
        if let Ok(response) = &result {
            if let Some(states) = self.history.around(&operation.id) {
                let result = promises::plan::check(states, &operation.request, response);
                self.check(result.and(promises::quotas::check(states, &operation.request)));
            }
            let acknowledged = self.history.acknowledge(&operation.id);
            self.check(acknowledged);
        }
        let link = (Endpoint::Member(member), Endpoint::Client);
        for at in self
            .network
            .datagram(&mut self.rng, self.now, link, &mut self.counters)
        {
            let operation = Box::new(operation.clone());
            let result = Box::new(result.clone());
            self.schedule_at(
                at,
                Event::WriteReply {
                    user,
                    operation,
                    result,
                },
            );
        }
    }

    pub(super) fn handle_reply(
        &mut self,
        user: usize,
        operation: &Operation,
        result: &Result<Response, ProposeError>,
    ) {
        let verdict = match self.users[user].classify(operation, result) {
            Ok(verdict) => verdict,
            Err(reason) => return self.check(Err(reason)),
        };
        if let Err(ProposeError::Refused(_)) = result {
            self.check(promises::check_refusal(&self.history.view, &operation.request));
        }
        if *result == Err(ProposeError::OutcomeUnknown) {
            self.counters.outcome_unknown += 1;
        }
        let is_pending = self.users[user]
            .pending
            .as_ref()
            .is_some_and(|pending| pending.id == operation.id);
        if !is_pending {
            return;
        }
        match verdict {
            Verdict::Done => {
                self.counters.acknowledged += 1;
                match RequestKind::of(&operation.request) {
                    Ok(kind) => *self.counters.requests.entry(kind).or_default() += 1,
                    Err(reason) => self.check(Err(format!("{operation:?} is listed as excluded: {reason}"))),
                }
                self.record_write(&operation.id, operation.issued_at);
                self.users[user].pending = None;
            }
            Verdict::Refused => {
                self.counters.refused += 1;
                self.users[user].handle_rejection(operation);
            }
            Verdict::TryAgain => {
                if let Some(pending) = &mut self.users[user].pending {
                    // Retry on the next turn.
                    pending.tried_at = self.now.saturating_sub(REQUEST_TIMEOUT - 50 * MS);
                }
            }
        }
    }
}
