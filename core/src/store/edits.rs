//! Which versions of an object an update may be based on.
//!
//! The cluster writes an object whenever its status changes, such as the progress of a rolling update. An update
//! replaces only the spec, so it loses nothing if all writes since the caller's read were of that kind.

use super::{
    object::{Object, ObjectKey},
    view::StoreView,
};
use crate::model::{Service, Version};
use imbl::OrdMap;
use std::ops::RangeInclusive;

/// For each object whose last write changed only its status, the versions since its last edit.
///
/// This is not replicated state: it starts empty when a snapshot is loaded, and then only the current version of an
/// object is accepted. Entries do not depend on it, and views that differ only here are equal.
#[derive(Clone, Default)]
pub(super) struct UneditedVersions(OrdMap<ObjectKey, RangeInclusive<Version>>);

impl PartialEq for UneditedVersions {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl UneditedVersions {
    /// Records that `new` has replaced `old`.
    pub(super) fn record(&mut self, old: &Object, new: &Object) {
        let key = new.key();
        if is_status_change(old, new) {
            let first = self.first(&key, old.meta().version);
            self.0.insert(key, first..=new.meta().version);
        } else {
            self.forget(&key);
        }
    }

    pub(super) fn forget(&mut self, key: &ObjectKey) {
        self.0.remove(key);
    }

    /// Returns the first version that is known to have the same spec as `current`.
    fn first(&self, key: &ObjectKey, current: Version) -> Version {
        let versions = self.0.get(key).filter(|versions| *versions.end() == current);
        versions.map_or(current, |versions| *versions.start())
    }
}

impl StoreView {
    /// Returns the versions that an update of `object` may be based on.
    pub(crate) fn versions_since_edit(&self, object: &Object) -> RangeInclusive<Version> {
        let current = object.meta().version;
        self.unedited.first(&object.key(), current)..=current
    }
}

fn is_status_change(old: &Object, new: &Object) -> bool {
    match (old, new) {
        (Object::Cluster(old), Object::Cluster(new)) => old.spec == new.spec,
        (Object::Node(old), Object::Node(new)) => old.spec == new.spec,
        (Object::Service(old), Object::Service(new)) => is_service_status_change(old, new),
        // Every login changes a user's credentials, which an update leaves as they are.
        (Object::User(old), Object::User(new)) => old.rights == new.rights,
        _ => false,
    }
}

/// A forced update or a new version of a secret is an edit too, although the spec stays the same.
fn is_service_status_change(old: &Service, new: &Service) -> bool {
    // The pattern is exhaustive, so that a new field must be classified here.
    let Service {
        spec,
        revision,
        stack,
        payloads,
        previous_revision,
        previous_spec,
        removal,
        id: _,
        meta: _,
        endpoint: _,
        update: _,
        awaits_dependencies: _,
        volume_nodes: _,
        automation: _,
        pending: _,
        release: _,
    } = new;
    old.revision == *revision
        && old.spec == *spec
        && old.stack == *stack
        && old.payloads == *payloads
        && old.previous_revision == *previous_revision
        && old.previous_spec == *previous_spec
        && old.removal == *removal
}
