//! Linearizable reads: when is the state here at least as new as a question?
//!
//! A sole voter knows at once. Any other member asks the leader, who asks a majority whether it still leads, and then waits
//! until it has applied what was committed by then. Raft drops such questions without a word while there is no leader,
//! while a new one has committed nothing yet, and when a message is lost: they are repeated until they are answered.

use super::{
    Bug, Machine, Now, Output, ReadError, Stopping, Token,
    config::{MAX_READS_WAITING, READ_AGAIN, READ_PATIENCE},
    member::mix,
};
use raft::ReadState;
use std::{collections::VecDeque, time::Duration};

#[derive(Debug)]
pub(crate) struct Reads {
    /// No other member and no earlier process asks by this name: an answer to one of theirs would prove nothing here.
    name: (u64, u64),
    asked: u64,
    /// They came after the question under way was asked, which does not speak for them.
    waiting: Vec<Reader>,
    question: Option<Question>,
    /// The leader has answered; what was committed by then is not applied here yet.
    answered: VecDeque<(u64, Vec<Reader>)>,
}

#[derive(Clone, Copy, Debug)]
struct Reader {
    token: Token,
    since: u64,
}

/// One question to the leader on behalf of everyone who came before it.
#[derive(Debug)]
struct Question {
    /// One for each time it was sent. Raft takes a member's answer to an earlier sending for one to the latest with the same
    /// context, and then confirms everything that was asked before: a leader that was replaced would answer with old state.
    contexts: Vec<Vec<u8>>,
    readers: Vec<Reader>,
    sent: u64,
}

impl Reads {
    pub(crate) fn new(raft_id: u64, seed: u64) -> Self {
        Self {
            name: (raft_id, mix(seed)),
            asked: 0,
            waiting: Vec::new(),
            question: None,
            answered: VecDeque::new(),
        }
    }

    fn next_context(&mut self) -> Vec<u8> {
        self.asked += 1;
        [self.name.0, self.name.1, self.asked]
            .into_iter()
            .flat_map(u64::to_be_bytes)
            .collect()
    }

    fn count(&self) -> usize {
        let asked = self
            .question
            .as_ref()
            .map_or(0, |question| question.readers.len());
        let answered: usize = self.answered.iter().map(|(_, readers)| readers.len()).sum();
        self.waiting.len() + asked + answered
    }

    /// Takes out everyone who has waited too long.
    fn take_late(&mut self, now: Now) -> Vec<Reader> {
        let question = self.question.iter_mut().map(|question| &mut question.readers);
        let answered = self.answered.iter_mut().map(|(_, readers)| readers);
        question
            .chain(answered)
            .chain([&mut self.waiting])
            .flat_map(|readers| {
                readers.extract_if(.., move |reader| elapsed(reader.since, now) >= READ_PATIENCE)
            })
            .collect()
    }

    fn take_all(&mut self) -> Vec<Reader> {
        let question = self
            .question
            .take()
            .into_iter()
            .flat_map(|question| question.readers);
        let answered = std::mem::take(&mut self.answered);
        let answered = answered.into_iter().flat_map(|(_, readers)| readers);
        let waiting = std::mem::take(&mut self.waiting);
        question.chain(answered).chain(waiting).collect()
    }
}

impl Machine {
    pub(crate) fn take_read(&mut self, token: Token, now: Now) {
        let waiting = self.reads.count();
        if self.stopping != Stopping::No {
            self.answer_read(token, Err(ReadError::Stopping));
        } else if self.leads_alone() || self.config.bugs.has(Bug::ReadNotConfirmed) {
            self.answer_read(token, Ok(()));
        } else if waiting >= MAX_READS_WAITING {
            self.answer_read(token, Err(ReadError::Busy { waiting }));
        } else {
            let since = now.mono_ns;
            self.reads.waiting.push(Reader { token, since });
        }
    }

    /// The only voter, with everything applied: what it has is what there is.
    pub(crate) fn leads_alone(&self) -> bool {
        self.is_established() && self.member.is_sole_voter()
    }

    /// Asks the leader, again if it does not answer, and gives up on whoever has waited too long.
    pub(crate) fn ask_reads(&mut self, now: Now) {
        for reader in self.reads.take_late(now) {
            self.answer_read(reader.token, Err(ReadError::NoLeader));
        }
        if self.leads_alone() {
            for reader in self.reads.take_all() {
                self.answer_read(reader.token, Ok(()));
            }
            return;
        }
        let reads = &mut self.reads;
        let repeats = !self.config.bugs.has(Bug::ReadNotRepeated);
        // Nobody waits for it any more. So a question is repeated for no longer than a reader waits.
        reads
            .question
            .take_if(|question| repeats && question.readers.is_empty());
        let due = match &reads.question {
            None => !reads.waiting.is_empty(),
            Some(question) => repeats && elapsed(question.sent, now) >= READ_AGAIN,
        };
        if !due {
            return;
        }
        let context = reads.next_context();
        self.member.read_index(context.clone());
        let question = reads.question.get_or_insert_with(|| Question {
            contexts: Vec::new(),
            readers: std::mem::take(&mut reads.waiting),
            sent: 0,
        });
        question.contexts.push(context);
        question.sent = now.mono_ns;
    }

    pub(crate) fn take_read_states(&mut self, states: Vec<ReadState>) {
        for state in states {
            let asked = |question: &mut Question| question.contexts.contains(&state.request_ctx);
            if let Some(question) = self.reads.question.take_if(asked) {
                self.reads.answered.push_back((state.index, question.readers));
            }
        }
    }

    /// Answers whoever waited for something that is applied by now.
    pub(crate) fn finish_reads(&mut self) {
        let applied = self.store.view().index();
        let mut left = VecDeque::new();
        for (index, readers) in std::mem::take(&mut self.reads.answered) {
            if index > applied {
                left.push_back((index, readers));
                continue;
            }
            for reader in readers {
                self.answer_read(reader.token, Ok(()));
            }
        }
        self.reads.answered = left;
    }

    pub(crate) fn refuse_reads(&mut self) {
        for reader in self.reads.take_all() {
            self.answer_read(reader.token, Err(ReadError::Stopping));
        }
    }

    fn answer_read(&mut self, token: Token, result: Result<(), ReadError>) {
        self.outputs.push(Output::Read { token, result });
    }
}

fn elapsed(since: u64, now: Now) -> Duration {
    Duration::from_nanos(now.mono_ns.saturating_sub(since))
}
