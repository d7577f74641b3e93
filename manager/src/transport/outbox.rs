//! Queues of outgoing messages from the state machine to other members.
//!
//! Enqueuing never blocks. A full queue drops its oldest message and notifies its reader. Raft resends
//! whatever is still needed.

use raft::eraftpb::{Message, MessageType};
use shoal_machine::PeerMessage;
use std::{
    collections::{BTreeMap, VecDeque},
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};
use tokio::sync::Notify;

/// The queue limit for heartbeats, votes and responses. They are useless after about a second.
const MAX_URGENT: usize = 1024;

/// The queue limit for appends. Each is up to 1 MiB, and Raft has at most 64 in flight.
const MAX_APPENDS: usize = 64;

/// Queued appends are merged up to this size, which is also Raft's limit for a batch of small entries.
const MAX_MERGED_BYTES: usize = 1 << 20;

/// Raft sends a member one snapshot at a time, but one from an earlier term may still be queued.
const MAX_SNAPSHOTS: usize = 2;

/// The queue limit for forwarded worker heartbeats and reports. The sessions' own queues are bounded, so a
/// higher limit would not help.
const MAX_PEER_MESSAGES: usize = 4096;

/// The outgoing mailboxes, one per member. Cheap to clone.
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
    /// Mailboxes that have no sender task yet.
    new: Vec<Arc<Mailbox>>,
    /// The resolved address of each member whose connection for heartbeats is open.
    endpoints: BTreeMap<u64, SocketAddr>,
}

/// The messages for one member, in separate queues so that no kind delays another.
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
            urgent: Queue::new(MAX_URGENT),
            entries: Queue::new(MAX_APPENDS),
            snapshots: Queue::new(MAX_SNAPSHOTS),
            peer: Queue::new(MAX_PEER_MESSAGES),
        }
    }
}

impl Outbox {
    pub(crate) fn send(&self, messages: Vec<Message>) {
        for message in messages {
            let mailbox = self.mailbox(message.to);
            let queue = match message.get_msg_type() {
                MessageType::MsgSnapshot => &mailbox.snapshots,
                // Appends without entries use the same queue. One that overtook earlier appends would be
                // rejected and cause a resend.
                MessageType::MsgAppend => {
                    mailbox.entries.push_or_merge(message, merge_appends);
                    continue;
                }
                _ => &mailbox.urgent,
            };
            queue.push(message);
        }
    }

    pub(crate) fn send_peer(&self, to: u64, message: PeerMessage) {
        self.mailbox(to).peer.push(message);
    }

    /// Returns the member's resolved address, unless its connection for heartbeats is broken.
    pub(crate) fn endpoint(&self, member: u64) -> Option<SocketAddr> {
        self.lock().endpoints.get(&member).copied()
    }

    pub(crate) fn set_endpoint(&self, member: u64, endpoint: Option<SocketAddr>) {
        let endpoints = &mut self.lock().endpoints;
        match endpoint {
            Some(endpoint) => endpoints.insert(member, endpoint),
            None => endpoints.remove(&member),
        };
    }

    /// Waits for the next newly created mailbox.
    pub(super) async fn next_mailbox(&self) -> Arc<Mailbox> {
        loop {
            let new = self.lock().new.pop();
            match new {
                Some(mailbox) => return mailbox,
                None => self.0.added.notified().await,
            }
        }
    }

    /// Returns the member's mailbox, creating it if necessary.
    pub(super) fn mailbox(&self, member: u64) -> Arc<Mailbox> {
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

    /// Locks the mailboxes. Ignoring poisoning is safe: each update is an insertion or a removal.
    fn lock(&self) -> MutexGuard<'_, Mailboxes> {
        self.0.mailboxes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Merges `next` into `before` if it continues it, so that the follower writes and acknowledges both at once.
/// Otherwise returns `next`.
fn merge_appends(before: &mut Message, mut next: Message) -> Option<Message> {
    let end = match before.entries.last() {
        Some(entry) => (entry.index, entry.term),
        None => (before.index, before.log_term),
    };
    let size = |message: &Message| -> usize { message.entries.iter().map(|entry| entry.data.len()).sum() };
    let continues = before.term == next.term && end == (next.index, next.log_term);
    if !continues || (!next.entries.is_empty() && size(before) + size(&next) > MAX_MERGED_BYTES) {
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
    capacity: usize,
    filled: Notify,
    overflowed: Notify,
}

impl<T> Queue<T> {
    fn new(capacity: usize) -> Self {
        Self {
            items: Mutex::default(),
            capacity,
            filled: Notify::new(),
            overflowed: Notify::new(),
        }
    }

    fn push(&self, item: T) {
        self.push_or_merge(item, |_, item| Some(item));
    }

    /// Pushes an item, unless `merge` absorbs it into the last queued one.
    fn push_or_merge(&self, item: T, merge: fn(&mut T, T) -> Option<T>) {
        let mut items = self.lock();
        let unmerged = match items.back_mut() {
            Some(last) => merge(last, item),
            None => Some(item),
        };
        let Some(item) = unmerged else { return };
        if items.len() >= self.capacity {
            items.pop_front();
            self.overflowed.notify_one();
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

    /// Waits until the queue is not empty.
    pub(super) async fn wait_non_empty(&self) {
        while self.lock().is_empty() {
            self.filled.notified().await;
        }
    }

    /// Waits until a message is dropped because the queue overflowed.
    pub(super) async fn wait_overflow(&self) {
        self.overflowed.notified().await;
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
    async fn full_queue_drops_oldest_and_notifies() {
        let queue = Queue::new(2);
        for item in 1..=3 {
            queue.push(item);
        }
        queue.wait_overflow().await;
        queue.wait_non_empty().await;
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

    /// Returns an append of term 3 that follows the entry at `after`, also of term 3.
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
    async fn merges_contiguous_appends_in_order() {
        let large = MAX_MERGED_BYTES;
        let outbox = Outbox::default();
        outbox.send(vec![
            append(4, &[10], 2),
            append(5, &[10, 10], 3),
            // Only the commit index is new.
            append(7, &[], 5),
            // A resend from an earlier entry.
            append(5, &[10], 5),
            // Too large to merge.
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
