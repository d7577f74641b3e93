//! Attaches and detaches endpoints. An endpoint that cannot be attached is rolled back.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use super::kernel::NamespaceRef;
use super::observe::Selection;
use super::{AttachError, Engine, KernelError, SWEEP_DELAY};
use crate::desired::{Desired, Endpoint, EndpointId};
use crate::namespace::Namespace;

impl Engine {
    /// Adds or replaces endpoints and returns those that could not be attached.
    ///
    /// The whole batch takes one read and one plan. If the kernel rejects the batch, each endpoint is retried
    /// alone, because a single one may be the cause.
    pub(crate) fn attach(&mut self, endpoints: Vec<Endpoint>) -> BTreeMap<EndpointId, AttachError> {
        let endpoints: Vec<_> = endpoints.into_iter().map(Arc::new).collect();
        match self.try_to_attach(&endpoints) {
            Ok(failures) => return failures,
            Err(reason) if endpoints.len() > 1 => {
                tracing::debug!(%reason, "cannot attach endpoints as a batch; retrying individually");
            }
            Err(_) => {}
        }
        let mut failures = BTreeMap::new();
        for endpoint in &endpoints {
            let id = endpoint.id.clone();
            match self.try_to_attach(std::slice::from_ref(endpoint)) {
                Ok(failure) => failures.extend(failure),
                Err(reason) => drop(failures.insert(id.clone(), AttachError::Kernel { id, reason })),
            }
        }
        failures
    }

    /// Attaches endpoints and rolls back those that fail. Rolls back all of them if the kernel rejects a
    /// change that belongs to no single endpoint.
    fn try_to_attach(
        &mut self,
        endpoints: &[Arc<Endpoint>],
    ) -> Result<BTreeMap<EndpointId, AttachError>, KernelError> {
        let mut failures = BTreeMap::new();
        let gone = |id: &EndpointId, reason: String| AttachError::Gone {
            id: id.clone(),
            reason,
        };
        let mut new = self.desired.clone();
        let mut before = BTreeMap::new();
        for endpoint in endpoints {
            let id = &endpoint.id;
            before.insert(id.clone(), self.desired.endpoints.get(id).cloned());
            if let Err(reason) = self.resolve_namespace(endpoint) {
                failures.insert(id.clone(), gone(id, reason.to_string()));
            } else {
                new.endpoints.insert(id.clone(), Arc::clone(endpoint));
            }
        }
        let found: BTreeSet<_> = before
            .keys()
            .filter(|id| !failures.contains_key(*id))
            .cloned()
            .collect();
        let attached = if found.is_empty() {
            Ok(())
        } else {
            self.observe_and_set_desired(found.clone(), new)
        };
        if attached.is_ok() {
            for id in found {
                if let Some(reason) = self.rejected.get(&id) {
                    let reason = KernelError(reason.clone());
                    failures.insert(id.clone(), AttachError::Kernel { id, reason });
                } else if !self.observed.endpoints.contains_key(&id) {
                    failures.insert(id.clone(), gone(&id, "the container has exited".to_owned()));
                }
            }
            before.retain(|id, _| failures.contains_key(id));
        }
        self.roll_back(before);
        attached.map(|()| failures)
    }

    fn observe_and_set_desired(
        &mut self,
        endpoints: BTreeSet<EndpointId>,
        new: Desired,
    ) -> Result<(), KernelError> {
        let selection = Selection {
            endpoints,
            ..Selection::default()
        };
        self.kernel.observe(&selection, &mut self.observed)?;
        self.set_desired(new)
    }

    /// Restores the previous state of endpoints that could not be attached.
    fn roll_back(&mut self, before: BTreeMap<EndpointId, Option<Arc<Endpoint>>>) {
        if before.is_empty() {
            return;
        }
        let mut new = self.desired.clone();
        for (id, before) in before {
            if let Some(before) = before.filter(|before| self.resolve_namespace(before).is_ok()) {
                new.endpoints.insert(id, before);
            } else {
                self.release(&id, &mut new);
            }
        }
        if let Err(error) = self.set_desired(new) {
            tracing::warn!(%error, "cannot roll back endpoints that failed to attach; retrying");
        }
    }

    /// Removes endpoints from the desired state. Their links disappear with their namespaces.
    pub(crate) fn detach(&mut self, ids: &[EndpointId]) -> Result<(), KernelError> {
        let mut new = self.desired.clone();
        for id in ids {
            self.release(id, &mut new);
        }
        if new.endpoints.len() == self.desired.endpoints.len() {
            return Ok(());
        }
        self.set_desired(new)
    }

    /// Removes an endpoint from the cached state and from `new`.
    pub(super) fn release(&mut self, id: &EndpointId, new: &mut Desired) {
        self.kernel.endpoints.remove(id);
        self.observed.endpoints.remove(id);
        self.missing.remove(id);
        self.rejected.remove(id);
        if new.endpoints.remove(id).is_some() {
            self.sweep_at.get_or_insert_with(|| Instant::now() + SWEEP_DELAY);
        }
    }

    /// Records the namespace that the endpoint's path currently refers to.
    pub(super) fn resolve_namespace(
        &mut self,
        endpoint: &Endpoint,
    ) -> Result<(), crate::namespace::NamespaceError> {
        let namespace = Namespace::open(&endpoint.namespace)?;
        let namespace_ref = NamespaceRef {
            path: endpoint.namespace.clone(),
            id: namespace.id(),
        };
        self.kernel.endpoints.insert(endpoint.id.clone(), namespace_ref);
        self.missing.remove(&endpoint.id);
        Ok(())
    }
}
