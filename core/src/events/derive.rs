//! Events for people out of the store's changes.
//!
//! Most changes are none: addresses that rest, requests that are remembered, states on a task's way to its start. Objects
//! are named as they were at that time, also when they are gone by now.

use super::{Action, ClusterEvent, Reference, RemovedOwners, Subject, words};
use crate::{
    model::{
        Cluster, HealthTest, Labels, Mode, Network, Node, NodeId, OUT_OF_MEMORY, Payload, PayloadKind,
        Service, ServiceId, Slot, Stack, StackId, Task, TaskState, TaskStatus, UNHEALTHY,
    },
    store::{Event, EventKind, Object, StoreView},
};
use std::{cell::RefCell, collections::BTreeMap, sync::Arc};

type Attributes = BTreeMap<&'static str, String>;

/// What happened, in its order. `before` and `after` are the states around all of these changes.
pub fn of_changes(
    changes: &[Event],
    before: &StoreView,
    after: &StoreView,
    removed: &mut RemovedOwners,
) -> Vec<ClusterEvent> {
    removed.remember(changes);
    let names = Names {
        changes,
        before,
        after,
        removed,
        last: RefCell::default(),
    };
    let events = changes
        .iter()
        .flat_map(|change| names.events_of(change))
        .collect();
    if changes.iter().any(|change| change.kind == EventKind::Removed) {
        removed.forget_unused(after);
    }
    events
}

/// Finds what an object belongs to, which may have been made or removed by the same changes.
struct Names<'a> {
    changes: &'a [Event],
    before: &'a StoreView,
    after: &'a StoreView,
    removed: &'a RemovedOwners,
    /// The service that was found last, and its labels: an entry has all tasks of one beside each other.
    last: RefCell<Option<(Arc<Service>, Arc<Labels>)>>,
}

/// The object of an event.
struct Described {
    object: Reference,
    related: Vec<Reference>,
    labels: Arc<Labels>,
}

impl Names<'_> {
    fn events_of(&self, change: &Event) -> Vec<ClusterEvent> {
        let happened = self.happened(change);
        if happened.is_empty() {
            return Vec::new();
        }
        let Some(Described {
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
        happened.into_iter().map(event).collect()
    }

    fn happened(&self, change: &Event) -> Vec<(Action, Attributes)> {
        match (&change.object, &change.old) {
            (Object::Task(task), old) => {
                let old = match old {
                    Some(Object::Task(old)) => Some(old.as_ref()),
                    _ => None,
                };
                self.of_task(change.kind, task, old)
            }
            // Its name is free from then on; the rest of it goes once no address of it rests.
            (Object::Network(network), old) if network.status.removed => match old {
                Some(Object::Network(old)) if !old.status.removed => {
                    vec![(Action::Remove, Attributes::new())]
                }
                _ => Vec::new(),
            },
            (Object::Revision(_) | Object::PayloadVersion(_), _) => Vec::new(),
            (object, Some(old)) => match updated(old, object) {
                Some(attributes) => vec![(Action::Update, attributes)],
                None => Vec::new(),
            },
            (_, None) => match change.kind {
                EventKind::Created => vec![(Action::Create, Attributes::new())],
                EventKind::Removed => vec![(Action::Remove, Attributes::new())],
                EventKind::Updated => Vec::new(),
            },
        }
    }

    fn of_task(&self, kind: EventKind, task: &Task, old: Option<&Task>) -> Vec<(Action, Attributes)> {
        let plain = |action| (action, Attributes::new());
        match (kind, old) {
            (EventKind::Created, _) => vec![plain(Action::Create)],
            // The entry that takes the report of its end removes it too, so its last status is never stored.
            (EventKind::Removed, _) if has_run(&task.status) && !task.status.state.is_terminal() => {
                vec![plain(Action::Die), plain(Action::Remove)]
            }
            (EventKind::Removed, _) => vec![plain(Action::Remove)],
            (EventKind::Updated, None) => Vec::new(),
            (EventKind::Updated, Some(old)) => {
                let (was, is) = (&old.status, &task.status);
                // A restart in place begins anew.
                let was = (was.attempt == is.attempt).then_some(was);
                let mut events = Vec::new();
                if has_run(is) && !was.is_some_and(has_run) {
                    events.push(plain(match is.attempt {
                        0 => Action::Start,
                        _ => Action::Restart,
                    }));
                }
                let was_running = was.is_some_and(|was| was.state >= TaskState::Running);
                if is.state == TaskState::Running && !was_running && self.is_checked(task, was) {
                    events.push(plain(Action::Healthy));
                }
                if is_unhealthy(is) && !was.is_some_and(is_unhealthy) {
                    events.push((Action::Unhealthy, reason(is)));
                }
                if is.state.is_terminal() && !was.is_some_and(|was| was.state.is_terminal()) {
                    if says(is, OUT_OF_MEMORY) {
                        events.push(plain(Action::OutOfMemory));
                    }
                    events.push((Action::Die, ending(is)));
                }
                events
            }
        }
    }

    /// Has the task a health check? Its spec need not say so: the image may.
    fn is_checked(&self, task: &Task, was: Option<&TaskStatus>) -> bool {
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

    fn describe(&self, object: &Object) -> Option<Described> {
        let described = |subject, id: &str, name: &str, related, labels: &Labels| Described {
            object: reference(subject, id, name),
            related,
            labels: Arc::new(labels.clone()),
        };
        Some(match object {
            Object::Cluster(cluster) => {
                let (id, spec) = (cluster.id.as_str(), &cluster.spec);
                described(Subject::Cluster, id, &spec.name, Vec::new(), &spec.labels)
            }
            Object::Node(node) => {
                let name = hostname(node);
                described(
                    Subject::Node,
                    node.id.as_str(),
                    name,
                    Vec::new(),
                    &node.spec.labels,
                )
            }
            Object::Service(service) => {
                let (id, spec) = (service.id.as_str(), &service.spec);
                let stack = self.stack(service.stack.as_ref());
                described(Subject::Service, id, &spec.name, stack, &spec.labels)
            }
            Object::Task(task) => self.describe_task(task),
            Object::Stack(stack) => {
                let (id, name) = (stack.id.as_str(), &stack.spec.name);
                described(Subject::Stack, id, name, Vec::new(), &Labels::new())
            }
            Object::Network(network) => {
                let (id, spec) = (network.id.as_str(), &network.spec);
                let stack = self.stack(network.stack.as_ref());
                described(Subject::Network, id, &spec.name, stack, &spec.labels)
            }
            Object::Payload(payload) => {
                let subject = match payload.spec.kind {
                    PayloadKind::Secret => Subject::Secret,
                    PayloadKind::Config => Subject::Config,
                };
                let (id, spec) = (payload.id.as_str(), &payload.spec);
                let stack = self.stack(payload.stack.as_ref());
                described(subject, id, &spec.name, stack, &spec.labels)
            }
            Object::User(user) => {
                described(Subject::User, &user.name, &user.name, Vec::new(), &Labels::new())
            }
            Object::Revision(_) | Object::PayloadVersion(_) => return None,
        })
    }

    fn describe_task(&self, task: &Task) -> Described {
        let (service, labels) = self.service(&task.service).unzip();
        let name = service.as_ref().map_or("", |service| service.spec.name.as_str());
        let mut related = vec![reference(Subject::Service, task.service.as_str(), name)];
        if let Some(id) = &task.node {
            related.push(reference(Subject::Node, id.as_str(), &self.hostname(id)));
        }
        related.extend(self.stack(service.as_ref().and_then(|service| service.stack.as_ref())));
        let slot = match &task.slot {
            Slot::Replica(number) => number.to_string(),
            Slot::Node(id) => self.hostname(id),
        };
        Described {
            object: reference(Subject::Task, task.id.as_str(), &format!("{name}.{slot}")),
            related,
            labels: labels.unwrap_or_default(),
        }
    }

    fn service(&self, id: &ServiceId) -> Option<(Arc<Service>, Arc<Labels>)> {
        let last = self.last.borrow().clone();
        if let Some(last) = last.filter(|(service, _)| service.id == *id) {
            return Some(last);
        }
        let made = || {
            self.changes.iter().find_map(|change| match &change.object {
                Object::Service(service) if service.id == *id => Some(service),
                _ => None,
            })
        };
        let known = self.after.service(id).or_else(|| self.before.service(id));
        let known = known.or_else(|| self.removed.services.get(id));
        let service = Arc::clone(known.or_else(made)?);
        let labels = Arc::new(service.spec.labels.clone());
        self.last
            .replace(Some((Arc::clone(&service), Arc::clone(&labels))));
        Some((service, labels))
    }

    /// The id if the node has not said its name.
    fn hostname(&self, id: &NodeId) -> String {
        let node = self.after.node(id).or_else(|| self.before.node(id));
        let name = node.map_or("", |node| hostname(node));
        if name.is_empty() { id.as_str() } else { name }.to_owned()
    }

    fn stack(&self, id: Option<&StackId>) -> Vec<Reference> {
        let Some(id) = id else { return Vec::new() };
        let known = self.after.stack(id).or_else(|| self.before.stack(id));
        let known = known.or_else(|| self.removed.stacks.get(id));
        let made = || {
            self.changes.iter().find_map(|change| match &change.object {
                Object::Stack(stack) if stack.id == *id => Some(stack),
                _ => None,
            })
        };
        let name = known.or_else(made).map_or("", |stack| stack.spec.name.as_str());
        vec![reference(Subject::Stack, id.as_str(), name)]
    }
}

fn reference(subject: Subject, id: &str, name: &str) -> Reference {
    Reference {
        subject,
        id: id.to_owned(),
        name: name.to_owned(),
    }
}

fn hostname(node: &Node) -> &str {
    let description = node.description.as_ref();
    description.map_or("", |description| description.hostname.as_str())
}

fn has_run(status: &TaskStatus) -> bool {
    status.pid.is_some() || status.started.is_some() || status.state == TaskState::Running
}

fn says(status: &TaskStatus, what: &str) -> bool {
    status.error.as_ref().is_some_and(|error| error.starts_with(what))
}

/// Its error says so from the moment on that it is stopped for that.
fn is_unhealthy(status: &TaskStatus) -> bool {
    says(status, UNHEALTHY)
}

fn reason(status: &TaskStatus) -> Attributes {
    let error = status.error.clone();
    error.map(|error| ("error", error)).into_iter().collect()
}

fn ending(status: &TaskStatus) -> Attributes {
    let mut attributes = reason(status);
    attributes.insert("state", status.state.name().to_owned());
    if let Some(code) = status.exit_code {
        // Docker's spelling.
        attributes.insert("exitCode", code.to_string());
    }
    attributes
}

/// What of an update is worth an event, with the values that changed; `None` if nothing is.
fn updated(old: &Object, new: &Object) -> Option<Attributes> {
    match (old, new) {
        (Object::Service(old), Object::Service(new)) => service_updated(old, new),
        (Object::Node(old), Object::Node(new)) => node_updated(old, new),
        (Object::Cluster(old), Object::Cluster(new)) => cluster_updated(old, new),
        (Object::Stack(old), Object::Stack(new)) => stack_updated(old, new),
        (Object::Network(old), Object::Network(new)) => network_updated(old, new),
        (Object::Payload(old), Object::Payload(new)) => payload_updated(old, new),
        (Object::User(old), Object::User(new)) => {
            Changes::default().or_if(old.credentials != new.credentials)
        }
        _ => None,
    }
}

/// `KEY.old` and `KEY.new`, as Docker says what an update changed; nothing if both are the same.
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

    fn or_if(self, changed: bool) -> Option<Attributes> {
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
        state.map_or("", words::update).to_owned()
    });
    changes.or_if(old.spec != new.spec || old.revision != new.revision)
}

fn node_updated(old: &Node, new: &Node) -> Option<Attributes> {
    let mut changes = Changes::default();
    let (was, is) = (&old.spec, &new.spec);
    let keys = ["availability.old", "availability.new"];
    changes.add(keys, was.availability, is.availability, |availability| {
        words::availability(availability).to_owned()
    });
    changes.add(["role.old", "role.new"], was.role, is.role, |role| {
        words::role(role).to_owned()
    });
    let keys = ["state.old", "state.new"];
    changes.add(keys, old.status.state, new.status.state, |state| {
        words::node_state(state).to_owned()
    });
    let told = |node: &Node| {
        let said = node.description.as_ref();
        said.map(|said| {
            (
                said.hostname.clone(),
                said.engine_version.clone(),
                said.problems.clone(),
            )
        })
    };
    let is_member = |node: &Node| node.manager.is_some();
    changes.or_if(was != is || told(old) != told(new) || is_member(old) != is_member(new))
}

fn cluster_updated(old: &Cluster, new: &Cluster) -> Option<Attributes> {
    let tokens = old.status.join_tokens != new.status.join_tokens;
    Changes::default().or_if(tokens || old.spec != new.spec)
}

fn stack_updated(old: &Stack, new: &Stack) -> Option<Attributes> {
    Changes::default().or_if(old.revision != new.revision || old.spec != new.spec)
}

fn network_updated(old: &Network, new: &Network) -> Option<Attributes> {
    Changes::default().or_if(old.spec != new.spec)
}

fn payload_updated(old: &Payload, new: &Payload) -> Option<Attributes> {
    Changes::default().or_if(old.version != new.version || old.spec != new.spec)
}
