//! Derives user-facing events from store changes.
//!
//! Most changes produce no event, such as address quarantine, request bookkeeping, and task states before the
//! start. Events carry the names that objects had at the time, even if the objects are gone by now.

use super::{ClusterEvent, EventAction, EventSubject, ObjectRef, RemovedOwners, automation, volumes};
use crate::{
    model::{
        Cluster, HealthTest, HostCertificate, Labels, Mode, Network, Node, NodeId, Payload, PayloadKind,
        Service, ServiceId, Slot, Stack, StackId, Task, TaskReason, TaskState, TaskStatus,
    },
    store::{Event, EventKind, Object, StoreView},
};
use std::{cell::RefCell, collections::BTreeMap, sync::Arc};

pub(super) type Attributes = BTreeMap<&'static str, String>;

/// Returns the events for `changes`, in order. `before` and `after` are the store states around all of them.
pub fn from_changes(
    changes: &[Event],
    before: &StoreView,
    after: &StoreView,
    removed: &mut RemovedOwners,
) -> Vec<ClusterEvent> {
    removed.remember(changes);
    let builder = EventBuilder {
        changes,
        before,
        after,
        removed,
        last: RefCell::default(),
    };
    let events = changes
        .iter()
        .flat_map(|change| {
            builder
                .events_of(change)
                .into_iter()
                .chain(volumes::evictions(change))
        })
        .collect();
    if changes.iter().any(|change| change.kind == EventKind::Removed) {
        removed.forget_unused(after);
    }
    events
}

/// Derives events and resolves an object's owners, which the same changes may have created or removed.
struct EventBuilder<'a> {
    changes: &'a [Event],
    before: &'a StoreView,
    after: &'a StoreView,
    removed: &'a RemovedOwners,
    /// Cache of the last service looked up and its labels. An entry's tasks are grouped by service.
    last: RefCell<Option<(Arc<Service>, Arc<Labels>)>>,
}

/// The object that an event is about, with its related objects and labels.
struct EventTarget {
    object: ObjectRef,
    related: Vec<ObjectRef>,
    labels: Arc<Labels>,
}

impl EventBuilder<'_> {
    fn events_of(&self, change: &Event) -> Vec<ClusterEvent> {
        let actions = self.actions(change);
        if actions.is_empty() {
            return Vec::new();
        }
        let Some(EventTarget {
            object,
            related,
            labels,
        }) = self.describe(&change.object)
        else {
            return Vec::new();
        };
        let event = |(action, attributes)| ClusterEvent {
            index: change.index,
            wall: change.wall,
            action,
            object: object.clone(),
            related: related.clone(),
            attributes,
            labels: Arc::clone(&labels),
        };
        actions.into_iter().map(event).collect()
    }

    fn actions(&self, change: &Event) -> Vec<(EventAction, Attributes)> {
        match (&change.object, &change.old) {
            (Object::Task(task), old) => {
                let old = match old {
                    Some(Object::Task(old)) => Some(old.as_ref()),
                    _ => None,
                };
                self.task_actions(change.kind, task, old)
            }
            // A network counts as removed once its name is free. The object itself is deleted after its
            // quarantined addresses expire.
            (Object::Network(network), old) if network.status.removed => match old {
                Some(Object::Network(old)) if !old.status.removed => {
                    vec![(EventAction::Remove, Attributes::new())]
                }
                _ => Vec::new(),
            },
            (Object::Cluster(new), Some(Object::Cluster(old))) => {
                let update = cluster_updated(old, new).map(|attributes| (EventAction::Update, attributes));
                let backups = volumes::backup_actions(&old.status.backup, &new.status.backup);
                update.into_iter().chain(backups).collect()
            }
            (Object::Service(new), Some(Object::Service(old))) => {
                let update = service_updated(old, new).map(|attributes| (EventAction::Update, attributes));
                update
                    .into_iter()
                    .chain(automation::actions(&old.automation, &new.automation))
                    .collect()
            }
            (Object::HostCertificate(new), old) if change.kind != EventKind::Removed => {
                certificate_actions(old.as_ref(), new)
            }
            (Object::ClusterVolume(new), Some(Object::ClusterVolume(old))) => {
                volumes::volume_actions(Some(old), new)
            }
            (Object::ClusterVolume(new), None) if change.kind == EventKind::Created => {
                volumes::volume_actions(None, new)
            }
            (Object::VolumeOperation(new), Some(Object::VolumeOperation(old))) => {
                volumes::operation_actions(old, new, self.hostname(&new.node))
            }
            (
                Object::Revision(_)
                | Object::PayloadVersion(_)
                | Object::ClusterVolume(_)
                | Object::VolumeOperation(_),
                _,
            ) => Vec::new(),
            (object, Some(old)) => match update_attributes(old, object) {
                Some(attributes) => vec![(EventAction::Update, attributes)],
                None => Vec::new(),
            },
            (_, None) => match change.kind {
                EventKind::Created => vec![(EventAction::Create, Attributes::new())],
                EventKind::Removed => vec![(EventAction::Remove, Attributes::new())],
                EventKind::Updated => Vec::new(),
            },
        }
    }

    fn task_actions(
        &self,
        kind: EventKind,
        task: &Task,
        old: Option<&Task>,
    ) -> Vec<(EventAction, Attributes)> {
        let plain = |action| (action, Attributes::new());
        match (kind, old) {
            (EventKind::Created, _) => vec![plain(EventAction::Create)],
            // A task that was running is deleted in the same entry that handles its final report, so its
            // terminal status is never stored. Emit `die` here instead.
            (EventKind::Removed, _) if task.status.has_run() && !task.status.state.is_terminal() => {
                vec![plain(EventAction::Die), plain(EventAction::Remove)]
            }
            (EventKind::Removed, _) => vec![plain(EventAction::Remove)],
            (EventKind::Updated, None) => Vec::new(),
            (EventKind::Updated, Some(old)) => {
                let was = &old.status;
                let is = &task.status;
                // If the worker restarted the task itself, the old status belongs to the previous run. Ignore
                // it.
                let was = (was.attempt == is.attempt).then_some(was);
                let mut events = Vec::new();
                if is.has_run() && !was.is_some_and(TaskStatus::has_run) {
                    events.push(plain(match is.attempt {
                        0 => EventAction::Start,
                        _ => EventAction::Restart,
                    }));
                }
                events.extend(self.running_health(task, was).map(plain));
                if is.oom_kills > was.map_or(0, |was| was.oom_kills) && !is.state.is_terminal() {
                    events.push(plain(EventAction::OutOfMemory));
                }
                if is_unhealthy(is) && !was.is_some_and(is_unhealthy) {
                    events.push((EventAction::Unhealthy, error_attributes(is)));
                }
                if is.state.is_terminal() && !was.is_some_and(|was| was.state.is_terminal()) {
                    if is.reason == Some(TaskReason::OutOfMemory) {
                        events.push(plain(EventAction::OutOfMemory));
                    }
                    events.push((EventAction::Die, exit_attributes(is)));
                }
                events
            }
        }
    }

    /// Returns the change of health that a running task's status shows. A service's task is `running` only
    /// once it is healthy. A standalone container runs regardless, and reports its health as its reason.
    fn running_health(&self, task: &Task, was: Option<&TaskStatus>) -> Option<EventAction> {
        let is = Some(&task.status).filter(|is| is.state == TaskState::Running)?;
        let service = self.service(&task.service);
        if service.is_some_and(|(service, _)| service.spec.own.is_some()) {
            return match is.reason {
                reason if was.is_some_and(|was| was.reason == reason) => None,
                Some(TaskReason::CheckPassing) => Some(EventAction::Healthy),
                Some(TaskReason::CheckFailing) => Some(EventAction::Unhealthy),
                _ => None,
            };
        }
        let was_running = was.is_some_and(|was| was.state >= TaskState::Running);
        (!was_running && self.has_health_check(task, was)).then_some(EventAction::Healthy)
    }

    /// Returns whether the task has a health check. One defined by the image is not in the spec, so it is
    /// inferred from the previous status `was`: the process existed while the task was still `starting`.
    fn has_health_check(&self, task: &Task, was: Option<&TaskStatus>) -> bool {
        let waited = was.is_some_and(|was| was.state == TaskState::Starting && was.pid.is_some());
        let of_spec = || {
            let revision = self.after.revision(&task.revision_key());
            let check = revision.and_then(|revision| revision.task.container.health.as_ref());
            check
                .and_then(|check| check.test.as_ref())
                .is_some_and(|test| *test != HealthTest::None)
        };
        waited || of_spec()
    }

    fn describe(&self, object: &Object) -> Option<EventTarget> {
        let described = |subject, id: &str, name: &str, related, labels: &Labels| EventTarget {
            object: reference(subject, id, name),
            related,
            labels: Arc::new(labels.clone()),
        };
        let named = |subject, name: &str| described(subject, name, name, Vec::new(), &Labels::new());
        Some(match object {
            Object::Cluster(cluster) => {
                let id = cluster.id.as_str();
                let spec = &cluster.spec;
                described(EventSubject::Cluster, id, &spec.name, Vec::new(), &spec.labels)
            }
            Object::Node(node) => {
                let name = hostname(node);
                described(
                    EventSubject::Node,
                    node.id.as_str(),
                    name,
                    Vec::new(),
                    &node.spec.labels,
                )
            }
            Object::Service(service) => {
                let id = service.id.as_str();
                let spec = &service.spec;
                let stack = self.stack(service.stack.as_ref());
                described(EventSubject::Service, id, &spec.name, stack, &spec.shown_labels())
            }
            Object::Task(task) => self.describe_task(task),
            Object::Stack(stack) => {
                let id = stack.id.as_str();
                let name = &stack.spec.name;
                described(EventSubject::Stack, id, name, Vec::new(), &Labels::new())
            }
            Object::Network(network) => {
                let id = network.id.as_str();
                let spec = &network.spec;
                let stack = self.stack(network.stack.as_ref());
                described(EventSubject::Network, id, &spec.name, stack, &spec.labels)
            }
            Object::Payload(payload) => {
                let subject = match payload.spec.kind {
                    PayloadKind::Secret => EventSubject::Secret,
                    PayloadKind::Config => EventSubject::Config,
                };
                let id = payload.id.as_str();
                let spec = &payload.spec;
                let stack = self.stack(payload.stack.as_ref());
                described(subject, id, &spec.name, stack, &spec.labels)
            }
            Object::User(user) => named(EventSubject::User, &user.name),
            Object::BackupStore(store) => named(EventSubject::BackupStore, &store.name),
            Object::HostCertificate(it) => named(EventSubject::Certificate, &it.host),
            Object::ClusterVolume(volume) => named(EventSubject::Volume, &volume.name),
            Object::VolumeOperation(operation) => {
                named(EventSubject::Volume, &operation.volumes.first()?.name)
            }
            Object::Revision(_) | Object::PayloadVersion(_) => return None,
        })
    }

    fn describe_task(&self, task: &Task) -> EventTarget {
        let (service, labels) = self.service(&task.service).unzip();
        let name = service.as_ref().map_or("", |service| service.spec.name.as_str());
        let mut related = vec![reference(EventSubject::Service, task.service.as_str(), name)];
        if let Some(id) = &task.node {
            related.push(reference(EventSubject::Node, id.as_str(), &self.hostname(id)));
        }
        related.extend(self.stack(service.as_ref().and_then(|service| service.stack.as_ref())));
        let slot = match &task.slot {
            Slot::Replica(number) => number.to_string(),
            Slot::Node(id) => self.hostname(id),
        };
        EventTarget {
            object: reference(EventSubject::Task, task.id.as_str(), &format!("{name}.{slot}")),
            related,
            labels: labels.unwrap_or_default(),
        }
    }

    fn service(&self, id: &ServiceId) -> Option<(Arc<Service>, Arc<Labels>)> {
        let last = self.last.borrow().clone();
        if let Some(last) = last.filter(|(service, _)| service.id == *id) {
            return Some(last);
        }
        let created = || {
            self.changes.iter().find_map(|change| match &change.object {
                Object::Service(service) if service.id == *id => Some(service),
                _ => None,
            })
        };
        let stored = self.after.service(id).or_else(|| self.before.service(id));
        let stored = stored.or_else(|| self.removed.services.get(id));
        let service = Arc::clone(stored.or_else(created)?);
        let labels = Arc::new(service.spec.shown_labels());
        self.last
            .replace(Some((Arc::clone(&service), Arc::clone(&labels))));
        Some((service, labels))
    }

    /// Returns the node's host name, or its id if it has not reported one.
    fn hostname(&self, id: &NodeId) -> String {
        let node = self.after.node(id).or_else(|| self.before.node(id));
        let name = node.map_or("", |node| hostname(node));
        if name.is_empty() { id.as_str() } else { name }.to_owned()
    }

    fn stack(&self, id: Option<&StackId>) -> Vec<ObjectRef> {
        let Some(id) = id else { return Vec::new() };
        let stored = self.after.stack(id).or_else(|| self.before.stack(id));
        let stored = stored.or_else(|| self.removed.stacks.get(id));
        let created = || {
            self.changes.iter().find_map(|change| match &change.object {
                Object::Stack(stack) if stack.id == *id => Some(stack),
                _ => None,
            })
        };
        let name = stored
            .or_else(created)
            .map_or("", |stack| stack.spec.name.as_str());
        vec![reference(EventSubject::Stack, id.as_str(), name)]
    }
}

pub(super) fn reference(subject: EventSubject, id: &str, name: &str) -> ObjectRef {
    ObjectRef {
        subject,
        id: id.to_owned(),
        name: name.to_owned(),
    }
}

pub(super) fn hostname(node: &Node) -> &str {
    let description = node.description.as_ref();
    description.map_or("", |description| description.hostname.as_str())
}

/// Returns whether the task failed its health check. The reason is set as soon as its stop begins.
fn is_unhealthy(status: &TaskStatus) -> bool {
    status.reason == Some(TaskReason::Unhealthy)
}

fn error_attributes(status: &TaskStatus) -> Attributes {
    let error = status.error.clone();
    error.map(|error| ("error", error)).into_iter().collect()
}

fn exit_attributes(status: &TaskStatus) -> Attributes {
    let mut attributes = error_attributes(status);
    attributes.insert("state", status.state.name().to_owned());
    if let Some(code) = status.exit_code {
        // Docker's attribute name.
        attributes.insert("exitCode", code.to_string());
    }
    attributes
}

/// Returns the attributes of an update event, or `None` if the change does not warrant one.
pub(super) fn update_attributes(old: &Object, new: &Object) -> Option<Attributes> {
    match (old, new) {
        (Object::Service(old), Object::Service(new)) => service_updated(old, new),
        (Object::Node(old), Object::Node(new)) => node_updated(old, new),
        (Object::Cluster(old), Object::Cluster(new)) => cluster_updated(old, new),
        (Object::Stack(old), Object::Stack(new)) => stack_updated(old, new),
        (Object::Network(old), Object::Network(new)) => network_updated(old, new),
        (Object::Payload(old), Object::Payload(new)) => payload_updated(old, new),
        (Object::BackupStore(old), Object::BackupStore(new)) => {
            Changes::default().finish(old.location != new.location)
        }
        (Object::User(old), Object::User(new)) => {
            Changes::default().finish(old.credentials != new.credentials || old.rights != new.rights)
        }
        _ => None,
    }
}

/// Collects `KEY.old` and `KEY.new` attributes for changed values, as in Docker's update events.
#[derive(Default)]
struct Changes(Attributes);

impl Changes {
    fn add<T: PartialEq>(&mut self, keys: [&'static str; 2], old: T, new: T, show: impl Fn(T) -> String) {
        if old != new {
            for (key, value) in keys.into_iter().zip([old, new]) {
                self.0.insert(key, show(value));
            }
        }
    }

    fn finish(self, changed: bool) -> Option<Attributes> {
        (changed || !self.0.is_empty()).then_some(self.0)
    }
}

fn service_updated(old: &Service, new: &Service) -> Option<Attributes> {
    let mut changes = Changes::default();
    let image = |service: &Service| service.spec.task.container.image.clone();
    changes.add(["image.old", "image.new"], image(old), image(new), |image| image);
    if let (Mode::Replicated { replicas: was }, Mode::Replicated { replicas: is }) =
        (old.spec.mode, new.spec.mode)
    {
        changes.add(["replicas.old", "replicas.new"], was, is, |count| {
            count.to_string()
        });
    }
    let state = |service: &Service| service.update.as_ref().map(|update| update.state);
    let keys = ["updatestate.old", "updatestate.new"];
    changes.add(keys, state(old), state(new), |state| {
        state.map_or("", |state| state.name()).to_owned()
    });
    let canary = |service: &Service| service.unpromoted_canary().is_some();
    changes.add(["canary.old", "canary.new"], canary(old), canary(new), |it| {
        it.to_string()
    });
    let [was, is] = [old, new].map(|service| service.automation.job.suspended);
    changes.add(["suspended.old", "suspended.new"], was, is, |it| it.to_string());
    changes.finish(old.spec != new.spec || old.revision != new.revision)
}

fn node_updated(old: &Node, new: &Node) -> Option<Attributes> {
    let mut changes = Changes::default();
    let was = &old.spec;
    let is = &new.spec;
    let keys = ["availability.old", "availability.new"];
    changes.add(keys, was.availability, is.availability, |availability| {
        availability.name().to_owned()
    });
    changes.add(["role.old", "role.new"], was.role, is.role, |role| {
        role.name().to_owned()
    });
    let keys = ["state.old", "state.new"];
    changes.add(keys, old.status.state, new.status.state, |state| {
        state.name().to_owned()
    });
    let reported = |node: &Node| {
        let description = node.description.as_ref();
        description.map(|description| {
            (
                description.hostname.clone(),
                description.engine_version.clone(),
                description.problems.clone(),
            )
        })
    };
    let is_member = |node: &Node| node.manager.is_some();
    changes.finish(was != is || reported(old) != reported(new) || is_member(old) != is_member(new))
}

fn cluster_updated(old: &Cluster, new: &Cluster) -> Option<Attributes> {
    let tokens = old.status.join_tokens != new.status.join_tokens;
    let mut changes = Changes::default();
    let [was, is] = [old, new].map(|cluster| cluster.status.hold.is_some());
    changes.add(["hold.old", "hold.new"], was, is, |hold| hold.to_string());
    changes.finish(tokens || old.spec != new.spec)
}

fn certificate_actions(old: Option<&Object>, new: &HostCertificate) -> Vec<(EventAction, Attributes)> {
    let (issued, failures) = match old {
        Some(Object::HostCertificate(old)) => (old.issued.as_ref(), old.failures),
        _ => (None, 0),
    };
    if new.issued.as_ref() != issued {
        vec![(EventAction::Issue, Attributes::new())]
    } else if new.failures > failures {
        vec![(EventAction::OrderFailed, [("error", new.error.clone())].into())]
    } else {
        Vec::new()
    }
}

fn stack_updated(old: &Stack, new: &Stack) -> Option<Attributes> {
    Changes::default().finish(old.revision != new.revision || old.spec != new.spec)
}

fn network_updated(old: &Network, new: &Network) -> Option<Attributes> {
    let mut changes = Changes::default();
    let [was, is] = [old, new].map(|network| network.status.ranges().collect::<Vec<_>>());
    changes.add(["subnets.old", "subnets.new"], was, is, |subnets| {
        Vec::from_iter(subnets.iter().map(ToString::to_string)).join(",")
    });
    changes.finish(old.spec != new.spec)
}

fn payload_updated(old: &Payload, new: &Payload) -> Option<Attributes> {
    Changes::default().finish(old.version != new.version || old.spec != new.spec)
}
