//! Lists the objects that a request changes. The list follows from the stored changes, so no request can leave one out.

use super::Transition;
use crate::{
    data::volumes::{self, holds, remote},
    model::{
        Cluster, ClusterVolume, Node, OperationKind, Payload, PendingAction, Service, ServiceId, Stack,
        StaleReason, Task, TaskState, UpdateState, VolumeOperation,
    },
    plan::{
        dependencies::completion::has_completed,
        equivalence,
        orchestrator::{sharing, tasks::is_live},
    },
    report::differences::{self, settings::changed_keys},
    request::{StackAction, lifecycle::spec_when_started},
    store::{Change, Object, ObjectKey, StoreView},
};
use std::collections::{BTreeMap, BTreeSet};

/// The change of one object, in a user's terms. It contains no value that may be secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Effect {
    /// For example `service`, `secret` or `volume`.
    pub kind: &'static str,
    pub name: String,
    pub action: StackAction,
    /// The parts that change, such as `image: a -> b`, and what happens to tasks, such as `stops`.
    pub details: Vec<String>,
}

const RELEASED: &str = "its waiting tasks, update or run may go on";
const RUNS: &str = "runs";
const REPLACED: &str = "its tasks are replaced";

/// The effects by kind and name.
#[derive(Default)]
struct Effects(BTreeMap<(&'static str, String), Effect>);

pub(super) fn of(change: &Transition<'_>) -> Vec<Effect> {
    let mut effects = Effects::default();
    for key in change.changes.iter().map(Change::key) {
        let [old, new] = [change.before, change.after].map(|view| present(view, &key));
        let action = match (&old, &new) {
            (None, Some(_)) => StackAction::Create,
            (Some(_), None) => StackAction::Remove,
            (Some(_), Some(_)) | (None, None) => StackAction::Update,
        };
        match (old, new) {
            (Some(old), Some(new)) => effects.add_update(change, &old, &new),
            (Some(object), None) | (None, Some(object)) => effects.add_object(change, &object, action),
            (None, None) => {}
        }
    }
    effects.add_released(change);
    effects.add_new_volumes(change);
    effects.0.into_values().collect()
}

/// Returns the object, unless it only waits for its removal.
fn present(view: &StoreView, key: &ObjectKey) -> Option<Object> {
    view.get(key).filter(|object| match object {
        Object::Service(service) => service.removal.is_none(),
        Object::Network(network) => !network.status.removed,
        _ => true,
    })
}

impl Effects {
    fn add(&mut self, kind: &'static str, name: &str, action: StackAction, details: Vec<String>) {
        let effect = self.0.entry((kind, name.to_owned())).or_insert_with(|| Effect {
            kind,
            name: name.to_owned(),
            action,
            details: Vec::new(),
        });
        if action != StackAction::Update {
            effect.action = action;
        }
        for detail in details {
            if !effect.details.contains(&detail) {
                effect.details.push(detail);
            }
        }
    }

    fn update(&mut self, kind: &'static str, name: &str, details: Vec<String>) {
        if !details.is_empty() {
            self.add(kind, name, StackAction::Update, details);
        }
    }

    fn add_tasks_of(&mut self, view: &StoreView, service: &ServiceId, detail: &str) {
        if let Some(service) = view.service(service).filter(|service| service.removal.is_none()) {
            self.update(kind_of(service), &service.spec.name, vec![detail.to_owned()]);
        }
    }

    /// Adds the unfinished work of earlier requests for which this one may remove the obstacle.
    fn add_released(&mut self, change: &Transition<'_>) {
        let view = change.after;
        let mut stacks = BTreeSet::new();
        let mut concerns_all = false;
        for effect in self.0.values() {
            match effect.kind {
                "node" | "volume" | "quota" => concerns_all = true,
                "service" => {
                    let service = view
                        .service_by_name(&effect.name)
                        .or_else(|| change.before.service_by_name(&effect.name));
                    stacks.extend(service.and_then(|service| service.stack.clone()));
                }
                _ => {}
            }
        }
        let services = if concerns_all {
            Vec::from_iter(view.services())
        } else {
            Vec::from_iter(stacks.iter().flat_map(|stack| view.services_of_stack(stack)))
        };
        for service in services.into_iter().filter(|service| !service.is_stopped()) {
            let old = change.before.service(&service.id);
            if old.is_some_and(|old| is_unfinished(change.before, old)) {
                self.add_tasks_of(view, &service.id, RELEASED);
            }
        }
    }

    /// Adds the volumes that no node has, and that the first task of a service will create.
    fn add_new_volumes(&mut self, change: &Transition<'_>) {
        let names = |service: &'_ Service| {
            BTreeSet::from_iter(volumes::raw_volume_names(&service.spec.task.container).cloned())
        };
        for service in change.written() {
            let old = change.before.service(&service.id);
            let known = old.map(|old| names(old)).unwrap_or_default();
            for name in names(service).difference(&known) {
                if !remote::exists(change.before, name) {
                    self.add("volume", name, StackAction::Create, Vec::new());
                }
            }
        }
    }

    /// Adds the entries of a map that differ.
    fn add_entries<K: Ord + ToString, V: PartialEq>(
        &mut self,
        kind: &'static str,
        old: &BTreeMap<K, V>,
        new: &BTreeMap<K, V>,
    ) {
        for key in old.keys().chain(new.keys()) {
            let action = match (old.get(key), new.get(key)) {
                (None, _) => StackAction::Create,
                (_, None) => StackAction::Remove,
                (old, new) if old != new => StackAction::Update,
                _ => continue,
            };
            self.add(kind, &key.to_string(), action, Vec::new());
        }
    }

    /// Adds an object that is created or removed.
    fn add_object(&mut self, change: &Transition<'_>, object: &Object, action: StackAction) {
        let is_created = action == StackAction::Create;
        let (kind, name) = match object {
            Object::Service(service) => {
                let runs = is_created && service.spec.mode.is_job() && !service.runs_on_request();
                let details = Vec::from_iter(runs.then(|| RUNS.to_owned()));
                return self.add(kind_of(service), &service.spec.name, action, details);
            }
            Object::VolumeOperation(operation) if is_created => return self.add_operation(change, operation),
            Object::ClusterVolume(volume) => {
                let empty = ClusterVolume::default();
                let [old, new] = if is_created {
                    [&empty, &**volume]
                } else {
                    [&**volume, &empty]
                };
                return self.add_volume(&volume.name, old, new);
            }
            Object::Cluster(cluster) => ("cluster", cluster.spec.name.as_str()),
            Object::Node(node) => ("node", node.name()),
            Object::Stack(stack) => ("stack", stack.spec.name.as_str()),
            Object::Network(network) => ("network", network.spec.name.as_str()),
            Object::Payload(payload) => (payload.spec.kind.name(), payload.spec.name.as_str()),
            Object::User(user) => ("user", user.name.as_str()),
            Object::BackupStore(store) => ("backup-store", store.name.as_str()),
            Object::HostCertificate(certificate) => ("certificate", certificate.host.as_str()),
            Object::Revision(_)
            | Object::Task(_)
            | Object::PayloadVersion(_)
            | Object::VolumeOperation(_) => return,
        };
        self.add(kind, name, action, Vec::new());
    }

    fn add_update(&mut self, change: &Transition<'_>, old: &Object, new: &Object) {
        match (old, new) {
            (Object::Service(old), Object::Service(new)) => self.add_service(change, old, new),
            (Object::Task(old), Object::Task(new)) if new.dismissed && !old.dismissed => {
                self.add_dismissal(change, new);
            }
            (Object::Node(old), Object::Node(new)) => self.add_node(change, old, new),
            (Object::Stack(old), Object::Stack(new)) => {
                self.update("stack", &new.spec.name, of_stack(old, new));
            }
            (Object::Payload(old), Object::Payload(new)) => {
                self.update(new.spec.kind.name(), &new.spec.name, of_payload(old, new));
            }
            (Object::Cluster(old), Object::Cluster(new)) => self.add_cluster(change, old, new),
            (Object::ClusterVolume(old), Object::ClusterVolume(new)) => self.add_volume(&new.name, old, new),
            (Object::VolumeOperation(old), Object::VolumeOperation(new)) if old != new => {
                for volume in &new.volumes {
                    self.update(
                        "volume",
                        &volume.name,
                        vec![format!("its {} ends", new.kind.name())],
                    );
                }
            }
            (Object::Network(old), Object::Network(new)) => {
                self.update("network", &new.spec.name, changed_keys(&old.spec, &new.spec));
            }
            (Object::User(old), Object::User(new)) => {
                self.update("user", &new.name, changed_keys(&**old, &**new));
            }
            (Object::BackupStore(old), Object::BackupStore(new)) => {
                self.update("backup-store", &new.name, changed_keys(&**old, &**new));
            }
            (Object::HostCertificate(old), Object::HostCertificate(new)) => {
                self.update("certificate", &new.host, changed_keys(&**old, &**new));
            }
            _ => {}
        }
    }

    fn add_service(&mut self, change: &Transition<'_>, old: &Service, new: &Service) {
        let mut details = differences::between_specs(&spec_when_started(old), &spec_when_started(new));
        if old.spec.name != new.spec.name {
            details.push(format!("name: {} -> {}", old.spec.name, new.spec.name));
        }
        let updated = new.payloads.iter().filter(|key| !old.payloads.contains(key));
        let contents = updated.filter_map(|key| change.after.payload(&key.payload));
        details.extend(
            contents.map(|payload| format!("content of {} {}", payload.spec.kind.name(), payload.spec.name)),
        );
        let is_replaced = old.revision != new.revision && equivalence::replaces_tasks(change.after, new);
        details.extend(activities(old, new, is_replaced).map(str::to_owned));
        let restarts = new
            .pending
            .as_ref()
            .is_some_and(|change| change.action != PendingAction::Stop);
        let is_repeated = (restarts && old.pending != new.pending) || old.revision != new.revision;
        if is_repeated && !new.runs_on_request() && !new.is_stopped() && has_completed(change.before, old) {
            details.push(RUNS.to_owned());
        }
        if details.is_empty() && (old.spec != new.spec || old.update != new.update) {
            details.push(differences::OTHER.to_owned());
        }
        self.update(kind_of(new), &new.spec.name, details);
        if is_replaced {
            let siblings = new
                .stack
                .iter()
                .flat_map(|stack| change.after.services_of_stack(stack));
            for sidecar in siblings.filter(|other| other.spec.task.container.shares_with().is_some()) {
                if sharing::chain(change.after, sidecar)
                    .iter()
                    .any(|owner| owner.id == new.id)
                {
                    self.add_tasks_of(change.after, &sidecar.id, REPLACED);
                }
            }
        }
    }

    fn add_dismissal(&mut self, change: &Transition<'_>, task: &Task) {
        let service = change.after.service(&task.service);
        if service.is_some_and(|service| !service.is_stopped()) {
            let has_completed = task.status.state == TaskState::Complete;
            self.add_tasks_of(
                change.after,
                &task.service,
                if has_completed { RUNS } else { "restarts" },
            );
        }
    }

    fn add_node(&mut self, change: &Transition<'_>, old: &Node, new: &Node) {
        self.update("node", new.name(), changed_keys(&old.spec, &new.spec));
        if old.spec != new.spec {
            let view = change.after;
            let may_run = |node: &Node, service: &Service| {
                node.is_active() && volumes::is_allowed(node, &service.spec.task)
            };
            for service in view
                .services()
                .filter(|service| service.spec.mode.is_global() && !service.is_stopped())
            {
                if may_run(new, service) && !may_run(old, service) {
                    self.add_tasks_of(
                        view,
                        &service.id,
                        &format!("its tasks come to node {}", new.name()),
                    );
                }
            }
        }
        for task in super::drains::displaced(change.after, old, new) {
            self.add_tasks_of(
                change.after,
                &task.service,
                &format!("its tasks leave node {}", new.name()),
            );
        }
    }

    fn add_cluster(&mut self, change: &Transition<'_>, old: &Cluster, new: &Cluster) {
        let mut details = changed_keys(&old.spec, &new.spec);
        details.extend(
            changed_keys(&old.status, &new.status)
                .into_iter()
                .filter(|key| !["stacks", "alerts", "addresses", "quotas"].contains(&key.as_str())),
        );
        self.add_entries("alert", &old.status.alerts, &new.status.alerts);
        self.add_entries("address", &old.status.addresses, &new.status.addresses);
        self.add_entries("quota", &old.status.quotas, &new.status.quotas);
        self.update("cluster", &new.spec.name, details);
        for (name, memory) in &old.status.stacks {
            let is_kept = new
                .status
                .stacks
                .get(name)
                .is_some_and(|memory| memory.maintenance.is_some());
            if memory.maintenance.is_some() && !is_kept && change.after.stack_by_name(name).is_none() {
                self.update("stack", name, vec!["maintenance ends".to_owned()]);
            }
        }
    }

    fn add_volume(&mut self, name: &str, old: &ClusterVolume, new: &ClusterVolume) {
        let mut added = new.stale.iter().filter(|copy| !old.stale.contains(copy));
        if added.any(|copy| copy.reason == StaleReason::Replaced) {
            return self.add("volume", name, StackAction::Remove, Vec::new());
        }
        let mut details = Vec::from_iter(differences::between_policies(
            old.policy.as_ref(),
            new.policy.as_ref(),
        ));
        let parts = [
            (old.hooks != new.hooks, "backup hooks"),
            (old.mirror != new.mirror, "mirror"),
            (new.replicas.len() < old.replicas.len(), "is forgotten"),
        ];
        details.extend(
            parts
                .into_iter()
                .filter(|(differs, _)| *differs)
                .map(|(_, part)| part.to_owned()),
        );
        self.update("volume", name, details);
    }

    fn add_operation(&mut self, change: &Transition<'_>, operation: &VolumeOperation) {
        let kind = operation.kind.name();
        for volume in &operation.volumes {
            let mut details = vec![kind.to_owned()];
            // An undelete moves the earlier data to the trash instead.
            if operation.kind.installs() && volume.deleted.is_none() {
                let suffix = if operation.kind == OperationKind::Move {
                    "moved"
                } else {
                    "before"
                };
                details.push(format!(
                    "any earlier copy is kept as {}.{suffix}-TIME",
                    volume.name
                ));
            }
            self.update("volume", &volume.name, details);
        }
        if operation.kind.installs() {
            let view = change.after;
            let tasks = operation
                .nodes()
                .into_iter()
                .flat_map(|node| view.tasks_on_node(node));
            for task in tasks.filter(|task| is_live(task) && holds::uses(view, operation, task)) {
                self.add_tasks_of(view, &task.service, &format!("restarts for the {kind}"));
            }
        }
    }
}

/// Returns whether the service has a task, an update or a change that has yet to be carried out.
fn is_unfinished(view: &StoreView, service: &Service) -> bool {
    let update = service.update.as_ref().map(|update| update.state);
    service.pending.is_some()
        || matches!(update, Some(UpdateState::Updating | UpdateState::RollingBack))
        || view
            .tasks_of_service(&service.id)
            .any(|task| is_live(task) && task.status.state < TaskState::Starting)
}

fn kind_of(service: &Service) -> &'static str {
    if service.spec.own.is_some() {
        "container"
    } else {
        "service"
    }
}

/// Describes what happens to the service's tasks and to its schedule.
fn activities(old: &Service, new: &Service, is_replaced: bool) -> impl Iterator<Item = &'static str> {
    let [was, is] = [old, new].map(|service| &service.automation.job);
    let added = new
        .pending
        .as_ref()
        .filter(|change| old.pending.as_ref() != Some(change));
    let pending = added.map(|change| change.action);
    let is_job = new.spec.mode.is_job();
    [
        (
            (new.is_stopped() && !old.is_stopped()) || pending == Some(PendingAction::Stop),
            "stops",
        ),
        (old.is_stopped() && !new.is_stopped(), "starts"),
        (
            pending.is_some_and(|action| action != PendingAction::Stop),
            "restarts",
        ),
        (is_replaced && !is_job, REPLACED),
        (super::jobs::starts_run(old, new), RUNS),
        (
            was.active_run().is_some() && is.active_run().is_none(),
            "its run ends",
        ),
        (is.on_demand && !was.on_demand, "waits to be run on demand"),
        (
            was.on_demand && !is.on_demand,
            "no longer waits to be run on demand",
        ),
        (is.suspended && !was.suspended, "its schedule is suspended"),
        (was.suspended && !is.suspended, "its schedule is resumed"),
        (
            new.active_rebalance().is_some() && old.active_rebalance().is_none(),
            "its tasks are rebalanced",
        ),
    ]
    .into_iter()
    .filter_map(|(applies, text)| applies.then_some(text))
}

fn of_stack(old: &Stack, new: &Stack) -> Vec<String> {
    let settings = differences::settings::between_specs(&old.spec, &new.spec);
    let mut details = Vec::from_iter(settings.into_iter().map(|change| change.subject));
    details.extend(
        (old.revision != new.revision).then(|| format!("revision: {} -> {}", old.revision, new.revision)),
    );
    if old.maintenance != new.maintenance {
        let verb = if new.maintenance.is_some() {
            "begins"
        } else {
            "ends"
        };
        details.push(format!("maintenance {verb}"));
    }
    details
}

fn of_payload(old: &Payload, new: &Payload) -> Vec<String> {
    let mut details = changed_keys(&old.spec, &new.spec);
    details.extend((old.version != new.version).then(|| "content".to_owned()));
    details
}
