//! What the machine sends to other members, on its way to their connections.
//!
//! Putting a message in never waits: a queue that is full loses its oldest message, and its reader hears of that. Raft sends
//! again what matters.

use raft::eraftpb::{Message, MessageType};
use shoal_machine::PeerMessage;
use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};
use tokio::sync::Notify;

/// Heartbeats, votes and answers: more than a second of them is worth nothing.
const MOST_URGENT: usize = 1024;

/// Entries come in messages of up to 1 MiB, of which Raft has 64 on their way at most.
const MOST_ENTRIES: usize = 64;

/// Appends that wait are joined up to this size, which is also that of the largest that Raft makes of small entries.
const JOINED_BYTES: usize = 1 << 20;

/// Raft sends a member one snapshot at a time; an earlier leader's may still be waiting.
const MOST_SNAPSHOTS: usize = 2;

/// Heartbeats and reports of workers: the bound on sessions' own queues makes more of them useless.
const MOST_PEER: usize = 4096;

/// Cheap to clone. Messages for a member wait in its mailbox.
#[derive(Clone, Debug, Default)]
pub(crate) struct Outbox(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    mailboxes: Mutex<Mailboxes>,
    added: Notify,
}

#[derive(Debug, Default)]
struct Mailboxes {
    all: BTreeMap<u64, Arc<Mailbox>>,
    /// Nobody empties these yet.
    new: Vec<Arc<Mailbox>>,
}

/// Messages for one member, by kind: none of them waits behind one of another.
#[derive(Debug)]
pub(super) struct Mailbox {
    pub(super) member: u64,
    pub(super) urgent: Queue<Message>,
    pub(super) entries: Queue<Message>,
    pub(super) snapshots: Queue<Message>,
    pub(super) peer: Queue<PeerMessage>,
}

impl Mailbox {
    fn new(member: u64) -> Self {
        Self {
            member,
            urgent: Queue::new(MOST_URGENT),
            entries: Queue::new(MOST_ENTRIES),
            snapshots: Queue::new(MOST_SNAPSHOTS),
            peer: Queue::new(MOST_PEER),
        }
    }
}

impl Outbox {
    pub(crate) fn send(&self, messages: Vec<Message>) {
        for message in messages {
            let mailbox = self.mailbox(message.to);
            let queue = match message.get_msg_type() {
                MessageType::MsgSnapshot => &mailbox.snapshots,
                // Also without entries: one that came before those that it follows would be refused, and all be sent again.
                MessageType::MsgAppend => {
                    mailbox.entries.push_or_join(message, join);
                    continue;
                }
                _ => &mailbox.urgent,
            };
            queue.push(message);
        }
    }

    pub(crate) fn tell(&self, to: u64, message: PeerMessage) {
        self.mailbox(to).peer.push(message);
    }

    /// The next member that has a mailbox for the first time.
    pub(super) async fn next_mailbox(&self) -> Arc<Mailbox> {
        loop {
            let new = self.lock().new.pop();
            match new {
                Some(mailbox) => return mailbox,
                None => self.0.added.notified().await,
            }
        }
    }

    fn mailbox(&self, member: u64) -> Arc<Mailbox> {
        let mut mailboxes = self.lock();
        if let Some(mailbox) = mailboxes.all.get(&member) {
            return Arc::clone(mailbox);
        }
        let mailbox = Arc::new(Mailbox::new(member));
        mailboxes.all.insert(member, Arc::clone(&mailbox));
        mailboxes.new.push(Arc::clone(&mailbox));
        drop(mailboxes);
        self.0.added.notify_one();
        mailbox
    }

    /// Every change under the lock is an insertion, whole whatever its holder did next.
    fn lock(&self) -> MutexGuard<'_, Mailboxes> {
        self.0.mailboxes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Puts an append's entries and commit into the one before it, if it continues that: a member writes and answers both at once.
/// Gives the append back if it does not.
fn join(before: &mut Message, mut next: Message) -> Option<Message> {
    let end = match before.entries.last() {
        Some(entry) => (entry.index, entry.term),
        None => (before.index, before.log_term),
    };
    let size = |message: &Message| -> usize { message.entries.iter().map(|entry| entry.data.len()).sum() };
    let continues = before.term == next.term && end == (next.index, next.log_term);
    if !continues || (!next.entries.is_empty() && size(before) + size(&next) > JOINED_BYTES) {
        return Some(next);
    }
    before.entries.append(&mut next.entries);
    before.commit = before.commit.max(next.commit);
    None
}

/// A bounded queue with one reader.
#[derive(Debug)]
pub(super) struct Queue<T> {
    items: Mutex<VecDeque<T>>,
    most: usize,
    filled: Notify,
    lost: Notify,
}

impl<T> Queue<T> {
    fn new(most: usize) -> Self {
        Self {
            items: Mutex::default(),
            most,
            filled: Notify::new(),
            lost: Notify::new(),
        }
    }

    fn push(&self, item: T) {
        self.push_or_join(item, |_, item| Some(item));
    }

    /// `join` puts an item into the last one that waits, or gives it back.
    fn push_or_join(&self, item: T, join: fn(&mut T, T) -> Option<T>) {
        let mut items = self.lock();
        let left = match items.back_mut() {
            Some(last) => join(last, item),
            None => Some(item),
        };
        let Some(item) = left else { return };
        if items.len() >= self.most {
            items.pop_front();
            self.lost.notify_one();
        }
        items.push_back(item);
        drop(items);
        self.filled.notify_one();
    }

    pub(super) async fn pop(&self) -> T {
        loop {
            let item = self.lock().pop_front();
            match item {
                Some(item) => return item,
                None => self.filled.notified().await,
            }
        }
    }

    /// Waits until there is something to take.
    pub(super) async fn filled(&self) {
        while self.lock().is_empty() {
            self.filled.notified().await;
        }
    }

    /// Waits until a message was lost because nobody took it in time.
    pub(super) async fn lost(&self) {
        self.lost.notified().await;
    }

    pub(super) fn clear(&self) {
        self.lock().clear();
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<T>> {
        self.items.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_full_queue_loses_its_oldest_and_says_so() {
        let queue = Queue::new(2);
        for item in 1..=3 {
            queue.push(item);
        }
        queue.lost().await;
        queue.filled().await;
        assert_eq!((queue.pop().await, queue.pop().await), (2, 3));
        queue.push(4);
        queue.clear();
        let mut next = Box::pin(queue.pop());
        assert!(futures::poll!(&mut next).is_pending());
    }

    #[tokio::test]
    async fn heartbeats_do_not_wait_behind_entries_or_snapshots() {
        let outbox = Outbox::default();
        let message = |kind, entries| {
            let mut message = Message {
                to: 7,
                entries,
                ..Message::default()
            };
            message.set_msg_type(kind);
            message
        };
        outbox.send(vec![
            message(MessageType::MsgSnapshot, Vec::new()),
            message(MessageType::MsgAppend, vec![raft::eraftpb::Entry::default()]),
            message(MessageType::MsgHeartbeat, Vec::new()),
        ]);
        let mailbox = outbox.next_mailbox().await;
        assert_eq!(mailbox.member, 7);
        assert_eq!(
            mailbox.urgent.pop().await.get_msg_type(),
            MessageType::MsgHeartbeat
        );
        assert_eq!(mailbox.entries.pop().await.get_msg_type(), MessageType::MsgAppend);
        assert_eq!(
            mailbox.snapshots.pop().await.get_msg_type(),
            MessageType::MsgSnapshot
        );
    }

    /// An append of term 3 after the entry at `after`, of term 3 as well.
    fn append(after: u64, sizes: &[usize], commit: u64) -> Message {
        let entry = |(index, size): (u64, &usize)| raft::eraftpb::Entry {
            index,
            term: 3,
            data: vec![0; *size],
            ..raft::eraftpb::Entry::default()
        };
        let mut message = Message {
            to: 7,
            term: 3,
            log_term: 3,
            index: after,
            commit,
            entries: (after + 1..).zip(sizes).map(entry).collect(),
            ..Message::default()
        };
        message.set_msg_type(MessageType::MsgAppend);
        message
    }

    #[tokio::test]
    async fn appends_that_continue_each_other_wait_as_one_and_keep_their_order() {
        let large = JOINED_BYTES;
        let outbox = Outbox::default();
        outbox.send(vec![
            append(4, &[10], 2),
            append(5, &[10, 10], 3),
            // Only the commit is new.
            append(7, &[], 5),
            // Sent again from an earlier entry on.
            append(5, &[10], 5),
            // Too large for one message.
            append(6, &[large], 6),
            append(7, &[], 7),
        ]);
        let mut newer = append(7, &[10], 7);
        newer.term = 4;
        outbox.send(vec![newer.clone()]);
        let mailbox = outbox.next_mailbox().await;
        for expected in [
            append(4, &[10, 10, 10], 5),
            append(5, &[10], 5),
            append(6, &[large], 7),
            newer,
        ] {
            assert_eq!(mailbox.entries.pop().await, expected);
        }
    }
}
