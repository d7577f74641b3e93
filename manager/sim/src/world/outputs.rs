//! Executes state machine outputs in order: disk writes, messages and replies.

use super::{Event, Undo, World, membership::FIRST_MEMBERSHIP_TOKEN};
use crate::{
    counters::Fault,
    network::{Endpoint, MS},
    worker::ManagerMessage,
};
use raft::eraftpb::{Message, MessageType};
use shoal_machine::{Input, Output, PeerMessage, PersistBatch, SnapshotJob, StopReason};

/// The snapshot chunk size. Small, so that even a small state needs several chunks.
const CHUNK_BYTES: usize = 4096;

/// The probability per thousand chunks that the connection breaks.
const BREAK_PERMILLE: u32 = 15;

/// A snapshot in transit.
#[derive(Debug)]
pub(super) struct SnapshotTransfer {
    from: usize,
    incarnation: u64,
    /// Number of chunks left to send.
    chunks: usize,
    message: Message,
}

fn member_index(raft_id: u64) -> usize {
    usize::try_from(raft_id).unwrap_or(1) - 1
}

impl World {
    pub(super) fn perform(&mut self, index: usize, output: Output) {
        match output {
            Output::Persist(batch) => self.persist(index, *batch),
            Output::SaveSnapshot(job) => self.save_snapshot(index, job),
            Output::EncodeSnapshot(job) => {
                let encoded = Event::Feed {
                    member: index,
                    incarnation: self.members[index].incarnation,
                    input: Box::new(Input::SnapshotEncoded(Box::new(
                        job.encode(&crate::codec::PostcardCodec),
                    ))),
                };
                self.schedule_after(MS, encoded);
            }
            Output::Send(messages) => {
                for message in messages {
                    self.send_raft(index, message);
                }
            }
            Output::Peer { to, message } => self.send_peer(index, to, message),
            Output::Reply { token, result } if token >= FIRST_MEMBERSHIP_TOKEN => {
                self.handle_membership_reply(index, token, &result);
            }
            Output::Reply { token, result } => {
                if let Some((user, operation)) = self.members[index].pending_writes.remove(&token) {
                    self.send_reply(index, user, operation, result);
                }
            }
            Output::Read { token, result } => self.handle_read_result(index, token, &result),
            Output::Resync => self.counters.fault(Fault::SnapshotInstalled),
            Output::Opening { node, opening } => {
                self.send_to_worker(
                    index,
                    &node,
                    ManagerMessage::Assignments(Box::new(opening.full())),
                );
            }
            Output::Assignments { node, assignments } => {
                self.send_to_worker(index, &node, ManagerMessage::Assignments(assignments));
            }
            Output::ReportsTaken { node, sequence } => {
                self.send_to_worker(index, &node, ManagerMessage::ReportsTaken(sequence));
            }
            Output::Dropped { index: at, reason: _ } => {
                let result = self.history.check_dropped(at);
                self.check(result);
            }
            Output::Stopped(reason) => self.handle_stop(index, &reason),
            Output::Events(_) | Output::Leader { .. } => {}
        }
    }

    fn persist(&mut self, index: usize, batch: PersistBatch) {
        let delay = if batch.sync {
            self.rng.between(MS / 20, 3 * MS)
        } else {
            MS / 50
        };
        let member = &mut self.members[index];
        let number = batch.number;
        let has_vote = batch
            .hard_state
            .as_ref()
            .is_some_and(|hard_state| hard_state.vote != 0);
        if (has_vote || !batch.entries.is_empty()) && std::mem::take(&mut member.crash_on_write) {
            let incarnation = member.incarnation;
            let delay = self.rng.between(0, 2 * delay + 2 * MS);
            self.schedule_after(delay, Event::PowerLoss(index, incarnation));
        }
        let member = &mut self.members[index];
        let at = member.disk_free_at.max(self.now + delay + member.disk.stall);
        member.disk_free_at = at;
        member.disk.write(batch);
        if member.disk.accepts_writes() {
            let incarnation = member.incarnation;
            self.schedule_at(
                at,
                Event::Synced {
                    member: index,
                    incarnation,
                    number,
                },
            );
        }
    }

    pub(super) fn synced(&mut self, index: usize, incarnation: u64, number: u64) {
        let member = &mut self.members[index];
        if member.incarnation != incarnation || !member.disk.accepts_writes() {
            return;
        }
        if self.is_paused(index) {
            let until = self.members[index].paused_until;
            self.schedule_at(
                until,
                Event::Synced {
                    member: index,
                    incarnation,
                    number,
                },
            );
            return;
        }
        self.members[index].disk.complete_writes(number);
        self.step(index, Input::Persisted { number });
    }

    fn save_snapshot(&mut self, index: usize, job: Box<SnapshotJob>) {
        let delay = self.rng.between(MS, 80 * MS);
        let incarnation = self.members[index].incarnation;
        self.schedule_after(
            delay,
            Event::SnapshotWritten {
                member: index,
                incarnation,
                job,
            },
        );
    }

    pub(super) fn snapshot_written(&mut self, index: usize, incarnation: u64, job: &SnapshotJob) {
        let member = &mut self.members[index];
        if member.incarnation != incarnation {
            return;
        }
        if member.disk.full {
            self.step(index, Input::SnapshotNotSaved { index: job.index });
            return;
        }
        if member.disk.hung {
            return self.save_snapshot(index, Box::new(job.clone()));
        }
        let saved = Input::SnapshotSaved {
            index: job.index,
            bytes: member.disk.save_snapshot(job),
        };
        self.step(index, saved);
    }

    fn send_raft(&mut self, index: usize, message: Message) {
        if message.get_msg_type() == MessageType::MsgSnapshot {
            let transfer = SnapshotTransfer {
                from: index,
                incarnation: self.members[index].incarnation,
                chunks: message.get_snapshot().data.len() / CHUNK_BYTES + 1,
                message,
            };
            self.send_chunk(Box::new(transfer));
            return;
        }
        let to = member_index(message.to);
        let link = (Endpoint::Member(index), Endpoint::Member(to));
        let times = self
            .network
            .datagram(&mut self.rng, self.now, link, &mut self.counters);
        let slow = self.members[to].slow_by;
        let member = message.to;
        for at in times {
            let message = Box::new(message.clone());
            self.schedule_at(at + slow, Event::Raft { to, message });
        }
        if !self.is_up(to) && self.rng.chance(200) {
            self.feed(index, Input::Unreachable { member });
        }
    }

    /// Sends a snapshot's next chunk. The sender is notified of the transfer's result.
    pub(super) fn send_chunk(&mut self, mut transfer: Box<SnapshotTransfer>) {
        let from = transfer.from;
        let to = member_index(transfer.message.to);
        if self.members[from].incarnation != transfer.incarnation {
            return;
        }
        let link = (Endpoint::Member(from), Endpoint::Member(to));
        let next = self.network.stream(&mut self.rng, self.now, link);
        let member = transfer.message.to;
        let breaks = !self.faults_stopped && self.rng.chance(BREAK_PERMILLE);
        let next = if self.is_up(to) && !breaks { next } else { None };
        match next {
            Some(at) if transfer.chunks > 0 => {
                transfer.chunks -= 1;
                self.schedule_at(at + self.members[to].slow_by, Event::SnapshotChunk(transfer));
            }
            Some(_) => {
                self.feed(
                    from,
                    Input::SnapshotSent {
                        member,
                        delivered: true,
                    },
                );
                let message = Box::new(transfer.message);
                self.deliver_raft(to, message);
            }
            None => {
                self.counters.fault(Fault::SnapshotLost);
                self.feed(
                    from,
                    Input::SnapshotSent {
                        member,
                        delivered: false,
                    },
                );
            }
        }
    }

    /// Queues an input caused by an output, to be delivered after the remaining outputs of the same step.
    fn feed(&mut self, member: usize, input: Input) {
        let incarnation = self.members[member].incarnation;
        self.schedule_after(
            0,
            Event::Feed {
                member,
                incarnation,
                input: Box::new(input),
            },
        );
    }

    fn send_peer(&mut self, index: usize, to: u64, message: Box<PeerMessage>) {
        let to = member_index(to);
        let link = (Endpoint::Member(index), Endpoint::Member(to));
        let from = index as u64 + 1;
        let slow = self.members[to].slow_by;
        for at in self
            .network
            .datagram(&mut self.rng, self.now, link, &mut self.counters)
        {
            self.schedule_at(
                at + slow,
                Event::Peer {
                    to,
                    from,
                    message: message.clone(),
                },
            );
        }
    }

    /// Ends the process gracefully, closing the log if the disk accepts writes.
    fn end_process(&mut self, index: usize) {
        if self.members[index].disk.accepts_writes() {
            self.members[index].disk.close();
        } else {
            self.members[index].disk.crash(&mut self.rng, &mut self.counters);
        }
        self.stop_member(index);
    }

    fn handle_stop(&mut self, index: usize, reason: &StopReason) {
        if *reason == StopReason::Removed {
            self.retire(index);
        } else if self.members[index].has_old_copy && matches!(reason, StopReason::OldCopy { .. }) {
            // As expected, the member detected its outdated disk and stopped. The simulated operator removes
            // it.
            self.lose_permanently(index);
        } else if *reason == StopReason::Requested {
            self.end_process(index);
            let down = self.rng.between(MS, 3000 * MS);
            self.schedule_after(down, Event::Undo(Undo::Restart(index)));
        } else {
            self.check(Err(format!("member {} stopped: {reason}", index + 1)));
        }
    }
}
