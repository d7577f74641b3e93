//! Internal containers, which one caller creates, uses and removes itself, such as build steps.
//!
//! They are hidden from `list`, so that the worker does not remove them as orphans. They are removed when
//! their handle is dropped. After a crash, they appear in the next daemon's list and are removed then.

use std::collections::BTreeSet;
use std::sync::{Arc, MutexGuard, PoisonError};

use super::remove::RemoveError;
use super::{Inner, Runtime};
use crate::container::id::ContainerId;

/// Owns an internal container ID. Dropping it removes the container, if one was created.
#[derive(Debug)]
pub struct InternalContainer {
    runtime: Runtime,
    id: ContainerId,
    removed: bool,
}

impl Runtime {
    /// Reserves a new ID for an internal container.
    #[must_use]
    pub fn internal_container(&self) -> InternalContainer {
        let id = ContainerId::random();
        self.inner.internal().insert(id.clone());
        InternalContainer {
            runtime: self.clone(),
            id,
            removed: false,
        }
    }
}

impl Inner {
    pub(super) fn internal(&self) -> MutexGuard<'_, BTreeSet<ContainerId>> {
        self.internal.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl InternalContainer {
    #[must_use]
    pub fn id(&self) -> &ContainerId {
        &self.id
    }

    /// Removes the container, its files and its log.
    ///
    /// # Errors
    /// Fails if any part cannot be removed. Removal is then retried on drop.
    pub async fn remove(mut self) -> Result<(), RemoveError> {
        remove_with_log(&self.runtime, &self.id).await?;
        self.removed = true;
        Ok(())
    }
}

async fn remove_with_log(runtime: &Runtime, id: &ContainerId) -> Result<(), RemoveError> {
    runtime.remove(id).await?;
    // A leftover log is pruned later, with those of other removed containers.
    if let Err(error) = runtime.remove_logs(id).await {
        tracing::warn!(container = %id, error = &error as &dyn std::error::Error, "failed to delete the log of a build container");
    }
    Ok(())
}

impl Drop for InternalContainer {
    fn drop(&mut self) {
        let inner = Arc::clone(&self.runtime.inner);
        let id = self.id.clone();
        let Ok(handle) = tokio::runtime::Handle::try_current() else {
            return;
        };
        if self.removed {
            inner.internal().remove(&id);
            return;
        }
        let runtime = self.runtime.clone();
        handle.spawn(async move {
            if let Err(error) = remove_with_log(&runtime, &id).await {
                tracing::warn!(container = %id, error = &error as &dyn std::error::Error, "failed to remove a build container");
            }
            // Stop hiding the ID, so that `list` reports the container if its removal failed.
            inner.internal().remove(&id);
        });
    }
}
