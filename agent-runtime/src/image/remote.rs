//! The registry client, and the turns of pulls of the same reference.
//!
//! Called by pull and `resolve`; never holds a connection for longer than one of them.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use super::find::LookupError;
use super::reference::Reference;
use crate::registry::{Credential, Registry, RegistryError, RegistrySettings};

/// Why a reference could not be resolved.
#[derive(Debug, thiserror::Error)]
pub enum ResolveError {
    /// The local store could not be read.
    #[error(transparent)]
    Lookup(#[from] LookupError),
    /// It is not on this node, and the registry does not give it either.
    #[error("image {reference} is not on this node, and cannot be found at its registry")]
    Registry {
        reference: String,
        #[source]
        source: RegistryError,
    },
}

/// What `Images` needs beyond this node.
#[derive(Debug)]
pub(super) struct Remote {
    pub(super) client: Registry,
    /// One turn a reference; those that nobody holds are forgotten.
    turns: Mutex<HashMap<Reference, Weak<tokio::sync::Mutex<()>>>>,
}

impl Remote {
    pub(super) fn new(settings: RegistrySettings) -> Self {
        Self {
            client: Registry::new(Arc::new(settings)),
            turns: Mutex::new(HashMap::new()),
        }
    }

    /// A client for this user, or for an anonymous one.
    pub(super) fn registry_for(&self, credential: Option<&Credential>) -> Registry {
        credential.map_or_else(|| self.client.clone(), |known| self.client.with_credential(known))
    }

    pub(super) fn turn(&self, reference: &Reference) -> Arc<tokio::sync::Mutex<()>> {
        let mut turns = self.turns.lock().unwrap_or_else(PoisonError::into_inner);
        turns.retain(|_, turn| turn.strong_count() > 0);
        if let Some(turn) = turns.get(reference).and_then(Weak::upgrade) {
            return turn;
        }
        let turn = Arc::new(tokio::sync::Mutex::new(()));
        turns.insert(reference.clone(), Arc::downgrade(&turn));
        turn
    }
}
