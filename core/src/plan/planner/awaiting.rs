//! An index of the services with unmet dependencies, so that a change to a service wakes only its waiting
//! dependents.
//!
//! It can be rebuilt from the view. A service is added when a check finds unmet dependencies, and removed
//! when they are met or the service is deleted.

use crate::model::{Service, ServiceId};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub(super) struct DependencyWaits {
    /// Waiting services, by the name of the dependency.
    by_name: BTreeMap<String, BTreeSet<ServiceId>>,
    entries: BTreeMap<ServiceId, DependencyWait>,
}

#[derive(Debug)]
struct DependencyWait {
    names: Vec<String>,
    detail: String,
}

impl DependencyWaits {
    /// Records a service's unmet dependencies. Returns whether `detail` changed.
    pub(super) fn insert(&mut self, service: &Service, detail: String) -> bool {
        let before = self.remove(&service.id);
        let names: Vec<String> = service
            .spec
            .depends_on
            .iter()
            .map(|dependency| dependency.service.clone())
            .collect();
        for name in &names {
            self.by_name
                .entry(name.clone())
                .or_default()
                .insert(service.id.clone());
        }
        let changed = before.as_ref() != Some(&detail);
        self.entries
            .insert(service.id.clone(), DependencyWait { names, detail });
        changed
    }

    /// Removes a service and returns its previous detail.
    pub(super) fn remove(&mut self, id: &ServiceId) -> Option<String> {
        let DependencyWait { names, detail } = self.entries.remove(id)?;
        for name in names {
            if let Some(waiting) = self.by_name.get_mut(&name) {
                waiting.remove(id);
                if waiting.is_empty() {
                    self.by_name.remove(&name);
                }
            }
        }
        Some(detail)
    }

    pub(super) fn detail(&self, id: &ServiceId) -> Option<&str> {
        self.entries.get(id).map(|awaited| awaited.detail.as_str())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns the services that are waiting for the named one.
    pub(super) fn waiting_for(&self, name: &str) -> impl Iterator<Item = &ServiceId> {
        self.by_name.get(name).into_iter().flatten()
    }
}
