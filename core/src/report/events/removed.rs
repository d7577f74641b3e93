//! Removed services and stacks whose tasks are still stopping.
//!
//! The store deletes a service at once and its tasks later. The tasks' last events need the service's name,
//! labels and stack.

use crate::{
    model::{Service, ServiceId, Stack, StackId},
    store::{Event, EventKind, Object, StoreView},
};
use std::{collections::BTreeMap, sync::Arc};

/// Removed services and stacks, kept by the caller across entries. Never holds more services than the store
/// has tasks.
#[derive(Debug, Default)]
pub struct RemovedOwners {
    pub(super) services: BTreeMap<ServiceId, Arc<Service>>,
    pub(super) stacks: BTreeMap<StackId, Arc<Stack>>,
}

impl RemovedOwners {
    /// Records the services and stacks that `changes` removed.
    pub(super) fn remember(&mut self, changes: &[Event]) {
        for change in changes.iter().filter(|change| change.kind == EventKind::Removed) {
            match &change.object {
                Object::Service(service) => {
                    self.services.insert(service.id.clone(), Arc::clone(service));
                }
                Object::Stack(stack) => {
                    self.stacks.insert(stack.id.clone(), Arc::clone(stack));
                }
                _ => {}
            }
        }
    }

    /// Drops the services and stacks that no later event can refer to.
    pub(super) fn forget_unused(&mut self, view: &StoreView) {
        let services = &mut self.services;
        services.retain(|id, _| view.tasks_of_service(id).next().is_some());
        self.stacks.retain(|id, _| {
            let mut all = view.services_of_stack(id).chain(services.values());
            all.any(|service| service.stack.as_ref() == Some(id))
        });
    }
}
