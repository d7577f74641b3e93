//! The registry client, and the locks that serialise pulls of the same reference.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use super::find::LookupError;
use super::reference::Reference;
use crate::registry::{Credential, RegistryClient, RegistryError, RegistrySettings};

/// An error from resolving a reference.
#[derive(Debug, thiserror::Error)]
pub enum ResolveError {
    /// The local store could not be read.
    #[error(transparent)]
    Lookup(#[from] LookupError),
    /// The image is not local, and the registry lookup failed.
    #[error("image {reference} is not on this node, and cannot be found at its registry")]
    Registry {
        reference: String,
        #[source]
        source: RegistryError,
    },
}

/// The state that `Images` needs to reach registries.
#[derive(Debug)]
pub(super) struct Remote {
    pub(super) client: RegistryClient,
    /// One lock per reference. Unused entries are pruned.
    pull_locks: Mutex<HashMap<Reference, Weak<tokio::sync::Mutex<()>>>>,
}

impl Remote {
    pub(super) fn new(settings: RegistrySettings) -> Self {
        Self {
            client: RegistryClient::new(Arc::new(settings)),
            pull_locks: Mutex::new(HashMap::new()),
        }
    }

    /// Returns a client that uses `credential`, or the anonymous client.
    pub(super) fn registry_for(&self, credential: Option<&Credential>) -> RegistryClient {
        credential.map_or_else(|| self.client.clone(), |login| self.client.with_credential(login))
    }

    pub(super) fn pull_lock(&self, reference: &Reference) -> Arc<tokio::sync::Mutex<()>> {
        let mut pull_locks = self.pull_locks.lock().unwrap_or_else(PoisonError::into_inner);
        pull_locks.retain(|_, pull_lock| pull_lock.strong_count() > 0);
        if let Some(pull_lock) = pull_locks.get(reference).and_then(Weak::upgrade) {
            return pull_lock;
        }
        let pull_lock = Arc::new(tokio::sync::Mutex::new(()));
        pull_locks.insert(reference.clone(), Arc::downgrade(&pull_lock));
        pull_lock
    }
}
