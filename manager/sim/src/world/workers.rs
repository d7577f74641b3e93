//! Workers' sessions with members, over streams that may break.
//!
//! Messages lost on a broken stream are never delivered.

use super::{Event, World};
use crate::{
    addresses::check_tables,
    counters::Fault,
    network::{Endpoint, MS},
    promises::writers,
    worker::{ManagerMessage, Worker, WorkerMessage},
};
use shoal_core::model::NodeId;
use shoal_machine::Input;

impl World {
    pub(super) fn worker_turn(&mut self, index: usize) {
        let delay = self.rng.between(60 * MS, 140 * MS);
        self.schedule_after(delay, Event::WorkerTurn(index));
        if !self.workers[index].running || self.now <= self.workers[index].frozen_until {
            return;
        }
        if self.workers[index].session_timed_out(self.now, self.opened_at[index]) {
            self.break_session(index);
        }
        if self.workers[index].session.is_none() {
            let member = self.any_member();
            let messages = self.workers[index].connect(member);
            self.opened_at[index] = self.now;
            self.send_to_manager(index, messages);
        }
        let messages = self.workers[index].advance(self.now, &mut self.rng, &mut self.counters);
        for process in std::mem::take(&mut self.workers[index].started) {
            let result = self
                .executions
                .check_start(&self.history.view, &process, &self.workers);
            self.check(result);
            let worker = &self.workers[index];
            if let Some(view) = worker.held.and_then(|held| self.history.at(held)) {
                self.check(writers::check_start(view, worker, &process));
            }
        }
        self.interrupt_transition(index);
        self.send_to_manager(index, messages);
    }

    fn send_to_manager(&mut self, index: usize, messages: Vec<WorkerMessage>) {
        for up in messages {
            let Some(session) = &self.workers[index].session else {
                return;
            };
            let member = session.member;
            let id = session.id;
            let link = (Endpoint::Worker(index), Endpoint::Member(member));
            match self.network.stream(&mut self.rng, self.now, link) {
                Some(at) => {
                    let at = at + self.members[member].slow_by;
                    self.schedule_at(
                        at,
                        Event::Up {
                            member,
                            worker: index,
                            session: id,
                            up,
                        },
                    );
                }
                None => self.lose_session(index, id),
            }
        }
    }

    pub(super) fn deliver_to_manager(
        &mut self,
        member: usize,
        worker: usize,
        session: u64,
        up: WorkerMessage,
    ) {
        if !self.is_up(member) {
            self.lose_session(worker, session);
            return;
        }
        if self.is_paused(member) {
            let until = self.members[member].paused_until;
            self.schedule_at(
                until,
                Event::Up {
                    member,
                    worker,
                    session,
                    up,
                },
            );
            return;
        }
        if matches!(up, WorkerMessage::Open(_)) {
            self.members[member].sessions.insert(worker, session);
        }
        if self.members[member].sessions.get(&worker) == Some(&session) {
            self.deliver_worker_input(member, worker, up);
        }
    }

    pub(super) fn send_to_worker(&mut self, member: usize, node: &NodeId, down: ManagerMessage) {
        let Some(worker) = self.worker_of.get(node).copied() else {
            return;
        };
        let Some(session) = self.members[member].sessions.get(&worker).copied() else {
            return;
        };
        let link = (Endpoint::Member(member), Endpoint::Worker(worker));
        match self.network.stream(&mut self.rng, self.now, link) {
            Some(at) => self.schedule_at(
                at,
                Event::Down {
                    worker,
                    session,
                    down,
                },
            ),
            None => {
                self.lose_session(worker, session);
                let delay = self.rng.between(100 * MS, 3000 * MS);
                self.schedule_after(
                    delay,
                    Event::SessionGone {
                        member,
                        worker,
                        session,
                    },
                );
            }
        }
    }

    pub(super) fn deliver_to_worker(&mut self, worker: usize, session: u64, down: ManagerMessage) {
        let target = &mut self.workers[worker];
        let current = target.session.as_ref().is_some_and(|open| open.id == session);
        if !current || !target.running {
            return;
        }
        if self.now < target.frozen_until {
            let until = target.frozen_until;
            return self.schedule_at(
                until,
                Event::Down {
                    worker,
                    session,
                    down,
                },
            );
        }
        let assigns = matches!(down, ManagerMessage::Assignments(_));
        match target.receive(down, self.now) {
            Ok(messages) => {
                if assigns {
                    self.check_tables(worker);
                }
                self.send_to_manager(worker, messages);
            }
            Err(reason) => self.check(Err(format!("worker {worker}: {reason}"))),
        }
    }

    /// Checks the worker's network tables against the cluster state at the log position of its last
    /// assignments.
    fn check_tables(&mut self, worker: usize) {
        let Worker {
            node, held, tables, ..
        } = &self.workers[worker];
        let Some(view) = held.and_then(|held| self.history.at(held)) else {
            return;
        };
        let result = check_tables(view, node, tables);
        self.counters.tables += 1;
        self.check(result.map_err(|reason| format!("worker {worker}: {reason}")));
    }

    /// Simulates a lost stream message. The worker notices the broken session after a delay.
    fn lose_session(&mut self, worker: usize, session: u64) {
        let delay = self.rng.between(50 * MS, 2000 * MS);
        self.schedule_after(delay, Event::SessionBroken { worker, session });
    }

    pub(super) fn session_broken(&mut self, worker: usize, session: u64) {
        let open = self.workers[worker].session.as_ref();
        if open.is_some_and(|open| open.id == session) {
            self.break_session(worker);
        }
    }

    pub(super) fn break_session(&mut self, worker: usize) {
        let Some(session) = self.workers[worker].session.take() else {
            return;
        };
        self.counters.fault(Fault::SessionBroken);
        let member = session.member;
        let session = session.id;
        let delay = self.rng.between(MS, 1000 * MS);
        self.schedule_after(
            delay,
            Event::SessionGone {
                member,
                worker,
                session,
            },
        );
    }

    /// Notifies a member that a session has ended.
    pub(super) fn session_gone(&mut self, member: usize, worker: usize, session: u64) {
        if self.is_paused(member) {
            let until = self.members[member].paused_until;
            self.schedule_at(
                until,
                Event::SessionGone {
                    member,
                    worker,
                    session,
                },
            );
            return;
        }
        let target = &mut self.members[member];
        if target.sessions.get(&worker) == Some(&session) {
            target.sessions.remove(&worker);
            let node = self.workers[worker].node.clone();
            self.step(member, Input::SessionClosed { node, goodbye: false });
        }
    }
}
