//! The part of the store that a viewer or operator may read: the objects of the user's stacks, and the nodes.
//!
//! The managers answer such a user from a filtered view. `confinement` decides what an operator may write.

mod redact;

use crate::{
    data::volumes::{
        anonymous,
        owners::{VolumeClaim, has_prefix, overlap},
    },
    model::{Payload, PayloadKind, STACK_LABEL, ServiceId, SharedKind, StackId, UserRights, UserRole},
    report::events::{ClusterEvent, EventSubject},
    store::{Event, EventKind, Object, ObjectKey, StoreView, registry::login_registry},
};
pub use redact::redact;
use std::{collections::BTreeSet, sync::Arc};

/// Returns a view with only the objects and fields that the user may read.
pub fn view(full: &StoreView, rights: &UserRights) -> StoreView {
    let mut view = full.without_objects();
    let has_volume = volume_filter(full, rights);
    for object in full.objects().filter(|object| contains(full, rights, object)) {
        let mut redacted = redact(rights, object.clone());
        if let (Object::Node(node), Object::Node(reduced)) = (&object, &mut redacted)
            && let (Some(all), Some(own)) = (&node.description, &mut Arc::make_mut(reduced).description)
        {
            own.volumes
                .extend(all.volumes.iter().filter(|name| has_volume(name)).cloned());
        }
        view.put(redacted);
    }
    view
}

/// Returns whether the user may read an object of `full`, once it is redacted.
pub fn contains(full: &StoreView, rights: &UserRights, object: &Object) -> bool {
    let has_stack = |id: &Option<StackId>| sees_stack(full, rights, id.as_ref());
    let has_payload = |it: &Payload| rights.views_everything() || rights.has_stack(payload_stack(full, it));
    let has_service = |id: &ServiceId| full.service(id).is_some_and(|service| has_stack(&service.stack));
    match object {
        Object::Node(_) => true,
        Object::Stack(stack) => rights.has_stack(&stack.spec.name),
        Object::Service(service) => has_stack(&service.stack),
        Object::Revision(revision) => has_service(&revision.key.service),
        Object::Task(task) => has_service(&task.service),
        Object::Network(it) => {
            it.spec.ingress || has_stack(&it.stack) || rights.shares(SharedKind::Network, &it.spec.name)
        }
        Object::Payload(it) => {
            (has_payload(it) || rights.shares(it.spec.kind.into(), &it.spec.name))
                && login_registry(&it.spec.name).is_none()
        }
        Object::PayloadVersion(version) => full.payload(&version.key.payload).is_some_and(|payload| {
            rights.role == UserRole::Operator
                && payload.spec.kind == PayloadKind::Config
                && has_payload(payload)
        }),
        Object::Cluster(_)
        | Object::User(_)
        | Object::HostCertificate(_)
        | Object::BackupStore(_)
        | Object::ClusterVolume(_)
        | Object::VolumeOperation(_) => false,
    }
}

/// Returns a test for the names of the volumes that the user's stacks mount or own.
pub fn volume_filter(full: &StoreView, rights: &UserRights) -> impl Fn(&str) -> bool + use<> {
    let services = full
        .services()
        .filter(|service| sees_stack(full, rights, service.stack.as_ref()));
    let mounted = services.flat_map(|service| VolumeClaim::of_service(full, service));
    let mounted = mounted
        .filter(|claim| claim.has_stack_prefix() || !claim.pattern.contains('*'))
        .map(|claim| claim.pattern);
    let owned = full
        .cluster_volumes()
        .filter(|it| it.owner.as_ref().is_some_and(|owner| rights.has_stack(owner)));
    let services = full
        .services()
        .filter(|service| sees_stack(full, rights, service.stack.as_ref()));
    let all = mounted
        .chain(services.flat_map(|service| anonymous::of_service(full, service)))
        .chain(owned.map(|it| it.name.clone()))
        .chain(rights.views_everything().then(|| "*".to_owned()));
    let (patterns, names): (BTreeSet<String>, _) = all.partition(|name| name.contains('*'));
    move |name| names.contains(name) || patterns.iter().any(|pattern| overlap(pattern, name))
}

pub fn contains_event(rights: &UserRights, event: &ClusterEvent) -> bool {
    use EventSubject as S;
    match event.object.subject {
        S::Cluster | S::User | S::BackupStore => false,
        S::Node | S::Volume | S::Certificate => rights.views_everything(),
        S::Config | S::Network | S::Secret | S::Service | S::Stack | S::Task => {
            let mut objects = event.related.iter().chain([&event.object]);
            rights.views_everything()
                || objects.any(|it| it.subject == S::Stack && rights.has_stack(&it.name))
        }
    }
}

/// Filters the changes of a watch. It remembers the visible objects, because a task is removed after its stack.
#[derive(Debug)]
pub struct ChangeFilter {
    rights: UserRights,
    visible: BTreeSet<ObjectKey>,
}

impl ChangeFilter {
    pub fn new(full: &StoreView, rights: UserRights) -> Self {
        let visible = full.objects().filter(|object| contains(full, &rights, object));
        Self {
            visible: visible.map(|object| object.key()).collect(),
            rights,
        }
    }

    /// Returns whether the user may see the next event. `full` may be newer than the event.
    pub fn accept(&mut self, full: &StoreView, event: &Event) -> bool {
        let key = event.object.key();
        match event.kind {
            EventKind::Removed => self.visible.remove(&key),
            EventKind::Created | EventKind::Updated => {
                if contains(full, &self.rights, &event.object) {
                    self.visible.insert(key.clone());
                }
                self.visible.contains(&key)
            }
        }
    }
}

/// Returns a stack's name, or an empty string.
pub(crate) fn stack_name<'a>(view: &'a StoreView, id: Option<&StackId>) -> &'a str {
    id.and_then(|id| view.stack(id))
        .map_or("", |stack| &stack.spec.name)
}

/// Returns the name of a secret's or config's stack. One that has outlived its stack still has the stack's label.
pub(crate) fn payload_stack<'a>(view: &'a StoreView, payload: &'a Payload) -> &'a str {
    match (&payload.stack, payload.spec.labels.get(STACK_LABEL)) {
        (None, Some(label)) if has_prefix(&payload.spec.name, label) => label,
        (id, _) => stack_name(view, id.as_ref()),
    }
}

fn sees_stack(view: &StoreView, rights: &UserRights, id: Option<&StackId>) -> bool {
    rights.views_everything() || rights.has_stack(stack_name(view, id))
}
