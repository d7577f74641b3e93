//! A map whose lookups wait for the entry to be inserted.
//!
//! A client sends its RPCs concurrently, so one may arrive before the session or build that it refers to.

use std::{
    collections::HashMap,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{sync::Notify, time::timeout};

/// How long a lookup waits. An entry normally appears within milliseconds, or never.
pub(super) const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug)]
pub(super) struct WaitMap<T> {
    entries: Arc<Mutex<HashMap<String, T>>>,
    inserted: Arc<Notify>,
}

/// Removes an entry when dropped.
#[derive(Debug)]
pub(super) struct RemoveOnDrop<T> {
    name: String,
    map: WaitMap<T>,
}

impl<T> Clone for WaitMap<T> {
    fn clone(&self) -> Self {
        Self {
            entries: Arc::clone(&self.entries),
            inserted: Arc::clone(&self.inserted),
        }
    }
}

impl<T> Default for WaitMap<T> {
    fn default() -> Self {
        Self {
            entries: Arc::default(),
            inserted: Arc::default(),
        }
    }
}

impl<T> WaitMap<T> {
    fn lock(&self) -> MutexGuard<'_, HashMap<String, T>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn insert(&self, name: &str, value: T) {
        self.lock().insert(name.to_owned(), value);
        self.inserted.notify_waiters();
    }

    pub(super) fn remove_on_drop(&self, name: &str) -> RemoveOnDrop<T> {
        RemoveOnDrop {
            name: name.to_owned(),
            map: self.clone(),
        }
    }
}

impl<T: Clone> WaitMap<T> {
    /// Waits for the named entry. Returns `None` after `LOOKUP_TIMEOUT`.
    pub(super) async fn get(&self, name: &str) -> Option<T> {
        let found = async {
            loop {
                let mut inserted = std::pin::pin!(self.inserted.notified());
                inserted.as_mut().enable();
                if let Some(value) = self.lock().get(name).cloned() {
                    return value;
                }
                inserted.await;
            }
        };
        timeout(LOOKUP_TIMEOUT, found).await.ok()
    }
}

impl<T> Drop for RemoveOnDrop<T> {
    fn drop(&mut self) {
        self.map.lock().remove(&self.name);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn get_waits_for_insert() {
        let map = WaitMap::default();
        let (found, ()) = tokio::join!(map.get("a"), async { map.insert("a", 7) });
        assert_eq!(found, Some(7));
        drop(map.remove_on_drop("a"));
        assert!(map.lock().is_empty());
    }
}
