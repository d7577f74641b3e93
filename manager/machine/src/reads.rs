//! Linearizable reads using Raft's read index.
//!
//! A sole voter can serve reads immediately. Any other member requests the commit index from the leader,
//! which confirms its leadership with a quorum, and then waits until it has applied that index. Raft silently
//! drops such requests when there is no leader, when a new leader has not committed yet, or when a message is
//! lost, so they are retried.

use super::{
    Bug, Now, Output, ReadError, ShutdownState, StateMachine, Token,
    config::{MAX_READS_WAITING, READ_RETRY_INTERVAL, READ_TIMEOUT},
    member::mix,
};
use raft::ReadState;
use std::collections::VecDeque;

#[derive(Debug)]
pub(crate) struct PendingReads {
    /// The prefix of the contexts that identify read index requests. It is unique to this member and process,
    /// so that a response to another request is never mistaken for one of ours.
    context_prefix: (u64, u64),
    attempts: u64,
    /// Reads that arrived after the pending request was sent, which therefore does not cover them.
    waiting: Vec<Reader>,
    request: Option<ReadIndexRequest>,
    /// Reads with their read index, waiting for that index to be applied locally.
    confirmed: VecDeque<(u64, Vec<Reader>)>,
}

#[derive(Clone, Copy, Debug)]
struct Reader {
    token: Token,
    since: u64,
}

/// A read index request on behalf of all reads that arrived before it.
#[derive(Debug)]
struct ReadIndexRequest {
    /// A distinct context for each attempt. If a context were reused, Raft would count an acknowledgement of
    /// an earlier attempt for the latest one and confirm all earlier requests, so a deposed leader could
    /// serve stale state.
    contexts: Vec<Vec<u8>>,
    readers: Vec<Reader>,
    sent: u64,
}

impl PendingReads {
    pub(crate) fn new(raft_id: u64, seed: u64) -> Self {
        Self {
            context_prefix: (raft_id, mix(seed)),
            attempts: 0,
            waiting: Vec::new(),
            request: None,
            confirmed: VecDeque::new(),
        }
    }

    fn next_context(&mut self) -> Vec<u8> {
        self.attempts += 1;
        [self.context_prefix.0, self.context_prefix.1, self.attempts]
            .into_iter()
            .flat_map(u64::to_be_bytes)
            .collect()
    }

    fn count(&self) -> usize {
        let requested = self.request.as_ref().map_or(0, |request| request.readers.len());
        let confirmed: usize = self.confirmed.iter().map(|(_, readers)| readers.len()).sum();
        self.waiting.len() + requested + confirmed
    }

    /// Removes and returns the reads that have timed out. Twice the timeout covers the slowest election.
    fn take_expired(&mut self, slowdown: u32, now: Now) -> Vec<Reader> {
        let request = self.request.iter_mut().map(|request| &mut request.readers);
        let confirmed = self.confirmed.iter_mut().map(|(_, readers)| readers);
        request
            .chain(confirmed)
            .chain([&mut self.waiting])
            .flat_map(|readers| {
                readers.extract_if(.., move |reader| {
                    now.since(reader.since) >= READ_TIMEOUT * slowdown.min(2)
                })
            })
            .collect()
    }

    fn take_all(&mut self) -> Vec<Reader> {
        let request = self
            .request
            .take()
            .into_iter()
            .flat_map(|request| request.readers);
        let confirmed = std::mem::take(&mut self.confirmed);
        let confirmed = confirmed.into_iter().flat_map(|(_, readers)| readers);
        let waiting = std::mem::take(&mut self.waiting);
        request.chain(confirmed).chain(waiting).collect()
    }
}

impl StateMachine {
    pub(crate) fn enqueue_read(&mut self, token: Token, now: Now) {
        let waiting = self.reads.count();
        if self.stopping != ShutdownState::No {
            self.reply_to_read(token, Err(ReadError::Stopping));
        } else if self.is_sole_leader() || self.config.bugs.has(Bug::ReadNotConfirmed) {
            self.reply_to_read(token, Ok(()));
        } else if waiting >= MAX_READS_WAITING {
            self.reply_to_read(token, Err(ReadError::Busy { waiting }));
        } else {
            let since = now.mono_ns;
            self.reads.waiting.push(Reader { token, since });
        }
    }

    /// Returns whether this member is a caught-up leader and the only voter, so that its state is current.
    pub(crate) fn is_sole_leader(&self) -> bool {
        self.is_established() && self.member.is_sole_voter()
    }

    /// Sends or retries the read index request, and fails reads that have timed out.
    pub(crate) fn request_read_index(&mut self, now: Now) {
        for reader in self.reads.take_expired(self.slowdown(), now) {
            self.reply_to_read(reader.token, Err(ReadError::NoLeader));
        }
        if self.is_sole_leader() {
            for reader in self.reads.take_all() {
                self.reply_to_read(reader.token, Ok(()));
            }
            return;
        }
        let reads = &mut self.reads;
        let retries = !self.config.bugs.has(Bug::ReadNotRepeated);
        // Drop a request without readers, so that retries last no longer than a read's timeout.
        reads
            .request
            .take_if(|request| retries && request.readers.is_empty());
        let due = match &reads.request {
            None => !reads.waiting.is_empty(),
            Some(request) => retries && now.since(request.sent) >= READ_RETRY_INTERVAL,
        };
        if !due {
            return;
        }
        let context = reads.next_context();
        self.member.read_index(context.clone());
        let request = reads.request.get_or_insert_with(|| ReadIndexRequest {
            contexts: Vec::new(),
            readers: std::mem::take(&mut reads.waiting),
            sent: 0,
        });
        request.contexts.push(context);
        request.sent = now.mono_ns;
    }

    pub(crate) fn handle_read_states(&mut self, states: Vec<ReadState>) {
        for state in states {
            let matches_context =
                |request: &mut ReadIndexRequest| request.contexts.contains(&state.request_ctx);
            if let Some(request) = self.reads.request.take_if(matches_context) {
                self.reads.confirmed.push_back((state.index, request.readers));
            }
        }
    }

    /// Completes the reads whose read index is now applied.
    pub(crate) fn finish_reads(&mut self) {
        let applied = self.store.view().index();
        let mut remaining = VecDeque::new();
        for (index, readers) in std::mem::take(&mut self.reads.confirmed) {
            if index > applied {
                remaining.push_back((index, readers));
                continue;
            }
            for reader in readers {
                self.reply_to_read(reader.token, Ok(()));
            }
        }
        self.reads.confirmed = remaining;
    }

    pub(crate) fn reject_reads(&mut self) {
        for reader in self.reads.take_all() {
            self.reply_to_read(reader.token, Err(ReadError::Stopping));
        }
    }

    fn reply_to_read(&mut self, token: Token, result: Result<(), ReadError>) {
        self.outputs.push(Output::Read { token, result });
    }
}
