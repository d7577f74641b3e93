//! Keeps entries within the cluster's format, and writes within the format that their client knows.
//!
//! A program drops the fields that it does not know. A request with a setting that the cluster's format lacks is therefore
//! rejected ([`required`]), and so is a write that would drop a setting that its client cannot know. A field that the system
//! maintains is left out instead ([`reduce`]). Every transaction and every plan passes these checks.

pub mod labels;
pub mod sentences;
mod settings;

use super::{Change, ENTRY_VERSION, Object, StoreView};
use crate::{
    model::{ReleaseStatus, ServiceSpec, TaskSpec},
    plan::upgrade,
    request::rejection::{Rejection, RejectionCode},
};
use sentences::Recoverable;
use settings::Setting;
use std::sync::Arc;

/// The format of the previous release. An upgraded cluster keeps it until it is finalised, and an older store is raised to it.
pub const PREVIOUS_RELEASE: u32 = 19;

/// The first format in which replicas keep their anonymous volumes, and in which `volume undelete` can replace a volume.
pub const KEPT_DATA: u32 = 20;

/// The first format in which a stack's name remembers, and in which the leader stops and restarts services in order.
pub const SAFE_CHANGES: u32 = 20;

/// The first format that records releases, the ports on which tasks listen, and provisional tasks.
pub const RELEASES: u32 = 20;

/// The number of the previous release, for messages.
pub const PREVIOUS_RELEASE_NAME: &str = "0.4";

/// Returns the oldest supported format that can store the parts of the object that users write.
pub fn required(object: &Object) -> u32 {
    newest_format(&settings::of_object(object))
}

/// Returns the oldest supported format whose workers can run the task.
pub(crate) fn required_by_task(task: &TaskSpec) -> u32 {
    newest_format(&settings::of_task(task))
}

/// Returns the object as every manager reads it from an entry in format `version`, even after one of the previous release
/// has stored it. A field that the format lacks is empty, or is recovered from a sentence.
#[must_use]
pub fn reduce(mut object: Object, version: u32) -> Object {
    fn reduce_part(part: &mut impl Recoverable) {
        part.forget();
        part.recover();
    }
    if version >= ENTRY_VERSION {
        return object;
    }
    match &mut object {
        Object::Cluster(cluster) => {
            let status = &mut Arc::make_mut(cluster).status;
            status.alerts.values_mut().for_each(reduce_part);
            status.stacks.clear();
        }
        Object::Node(node) => {
            let node = Arc::make_mut(node);
            reduce_part(&mut node.status);
            if let Some(description) = &mut node.description {
                description.problems.iter_mut().for_each(reduce_part);
                description.unlisted_volumes.clear();
                description.remote_volumes.clear();
                description.evicted_volumes.clear();
                description.has_adopted_volumes = false;
                for record in description.data.values_mut() {
                    record.owner = None;
                    record.database = None;
                }
            }
        }
        Object::Service(service) => {
            let service = Arc::make_mut(service);
            service.update.iter_mut().for_each(reduce_part);
            service.pending = None;
            service.release = ReleaseStatus::default();
            service.automation.job.on_demand = false;
        }
        Object::Task(task) => {
            let task = Arc::make_mut(task);
            task.wait.iter_mut().for_each(reduce_part);
            task.status.has_anonymous_volumes = false;
            task.status.listening.clear();
            task.is_provisional = false;
        }
        Object::Stack(stack) => {
            let stack = Arc::make_mut(stack);
            stack.origin = None;
            let earlier = stack.history.iter_mut().map(|revision| &mut revision.spec);
            for spec in earlier.chain([&mut stack.spec]) {
                spec.external_volumes.clear();
            }
        }
        Object::PayloadVersion(version) => {
            let version = Arc::make_mut(version);
            version.kept = None;
            version.is_rotation = false;
        }
        _ => {}
    }
    object
}

/// Checks that a cluster in format `version` can store the spec. A client calls this, because a leader of the previous
/// release would drop a setting that it does not know, and report success.
pub fn check_service(spec: &ServiceSpec, version: u32) -> Result<(), Rejection> {
    check_settings(settings::of_service(spec), version)
}

/// Rejects changes that need a newer entry format than `version`.
pub(crate) fn check(changes: &[Change], version: u32) -> Result<(), Rejection> {
    check_settings(stored_objects(changes).flat_map(settings::of_object), version)
}

/// Rejects changes that drop a setting of a service or of the cluster which is newer than `known`, the client's format.
pub(crate) fn check_client(before: &StoreView, changes: &[Change], known: u32) -> Result<(), Rejection> {
    for object in stored_objects(changes) {
        let subject = match object {
            Object::Service(service) => format!("service {:?}", service.spec.name),
            Object::Cluster(_) => "the cluster".to_owned(),
            _ => continue,
        };
        let Some(old) = before.get(&object.key()) else {
            continue;
        };
        let kept = settings::of_object(object);
        let is_dropped = |setting: &Setting| setting.format > known && !kept.contains(setting);
        if let Some(Setting { name, .. }) = settings::of_object(&old).into_iter().find(is_dropped) {
            let message =
                format!("this client does not know the setting `{name}` of {subject}, and would drop it");
            return Err(Rejection::new(RejectionCode::Unsupported, message).with_hint("upgrade the client"));
        }
    }
    Ok(())
}

fn check_settings(settings: impl IntoIterator<Item = Setting>, version: u32) -> Result<(), Rejection> {
    let version = version.max(PREVIOUS_RELEASE);
    match settings.into_iter().find(|setting| setting.format > version) {
        Some(Setting { name, .. }) => Err(upgrade::unsupported(&format!("the setting `{name}`"))),
        None => Ok(()),
    }
}

fn newest_format(settings: &[Setting]) -> u32 {
    let formats = settings.iter().map(|setting| setting.format);
    formats.fold(PREVIOUS_RELEASE, u32::max)
}

fn stored_objects(changes: &[Change]) -> impl Iterator<Item = &Object> {
    changes.iter().filter_map(|change| match change {
        Change::Put(object) => Some(object),
        Change::Delete(_) => None,
    })
}
