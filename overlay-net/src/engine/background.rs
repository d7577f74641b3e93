//! A background thread of the engine, with a single-slot mailbox.
//!
//! Used for conntrack flushes and the fast path, which the engine does not wait for. One slot is enough
//! because new work replaces or merges with the pending item.

use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use super::KernelError;

/// A handle to the thread. Dropping it stops the thread after the pending item is processed.
#[derive(Debug)]
pub(super) struct Background<T> {
    mailbox: Arc<Mailbox<T>>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Debug)]
pub(super) struct Mailbox<T> {
    state: Mutex<State<T>>,
    changed: Condvar,
}

#[derive(Debug)]
struct State<T> {
    item: Option<T>,
    closed: bool,
}

/// The result of waiting for an item.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next<T> {
    Item(T),
    /// The deadline passed.
    Due,
    /// The mailbox is closed and empty.
    Closed,
}

impl<T: Send + 'static> Background<T> {
    /// Starts a thread that runs `body` with the mailbox.
    pub(super) fn start(
        name: &str,
        body: impl FnOnce(&Mailbox<T>) + Send + 'static,
    ) -> Result<Self, KernelError> {
        let mailbox = Arc::new(Mailbox::default());
        let thread_mailbox = Arc::clone(&mailbox);
        let thread = std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(move || body(&thread_mailbox))
            .map_err(|error| KernelError(format!("start a thread: {error}")))?;
        Ok(Self {
            mailbox,
            thread: Some(thread),
        })
    }
}

impl<T> Background<T> {
    /// Replaces the pending item with the result of `make`, which receives the old item. Does not wait for
    /// the thread.
    pub(super) fn put(&self, make: impl FnOnce(Option<T>) -> T) {
        self.mailbox.put(make);
    }

    /// Changes the pending item, if there is one. Wakes the thread if `change` returns true.
    pub(super) fn modify(&self, change: impl FnOnce(&mut T) -> bool) {
        if self.mailbox.lock().item.as_mut().is_some_and(change) {
            self.mailbox.changed.notify_one();
        }
    }
}

impl<T> Drop for Background<T> {
    fn drop(&mut self) {
        self.mailbox.close();
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("a network background thread panicked");
        }
    }
}

impl<T> Default for Mailbox<T> {
    fn default() -> Self {
        Self {
            state: Mutex::new(State {
                item: None,
                closed: false,
            }),
            changed: Condvar::new(),
        }
    }
}

impl<T> Mailbox<T> {
    fn lock(&self) -> MutexGuard<'_, State<T>> {
        // Ignoring a poisoned lock is safe: no update leaves the state inconsistent.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn put(&self, make: impl FnOnce(Option<T>) -> T) {
        let mut state = self.lock();
        let pending = state.item.take();
        state.item = Some(make(pending));
        self.changed.notify_one();
    }

    fn close(&self) {
        self.lock().closed = true;
        self.changed.notify_one();
    }

    /// Lets items accumulate for `duration`, unless the pending one is urgent or the mailbox is closed.
    pub(super) fn pause(&self, duration: Duration, is_urgent: impl Fn(&T) -> bool) {
        let waits = |state: &mut State<T>| !state.closed && !state.item.as_ref().is_some_and(&is_urgent);
        drop(self.changed.wait_timeout_while(self.lock(), duration, waits));
    }

    /// Waits for an item, until `deadline` if there is one.
    pub(super) fn next(&self, deadline: Option<Instant>) -> Next<T> {
        let mut state = self.lock();
        loop {
            if let Some(item) = state.item.take() {
                return Next::Item(item);
            }
            if state.closed {
                return Next::Closed;
            }
            let Some(deadline) = deadline else {
                state = self.changed.wait(state).unwrap_or_else(PoisonError::into_inner);
                continue;
            };
            let remaining = deadline.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                return Next::Due;
            }
            let waited = self.changed.wait_timeout(state, remaining);
            state = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Mailbox, Next};
    use std::time::Instant;

    #[test]
    fn delivers_pending_item_before_closing() {
        let mailbox = Mailbox::default();
        assert_eq!(mailbox.next(Some(Instant::now())), Next::Due);
        mailbox.put(|pending: Option<Vec<u8>>| [pending.unwrap_or_default(), vec![2]].concat());
        mailbox.put(|pending| [pending.unwrap_or_default(), vec![3]].concat());
        mailbox.close();
        assert_eq!(mailbox.next(None), Next::Item(vec![2, 3]));
        assert_eq!(mailbox.next(None), Next::Closed);
    }
}
