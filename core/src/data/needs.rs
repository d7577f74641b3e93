//! Determines which volumes and images the cluster needs, whether or not a container uses them at the moment.
//!
//! Every prune, removal, garbage collection and cluster backup starts from [`of`], and so does the replication of
//! images that no registry has.

use crate::{
    data::volumes::{self, identity},
    model::{
        Availability, MountSource, Node, NodeId, NodeState, Revision, Role, Service, ServiceId, Slot,
        TaskSpec, VolumeSlot, constraint, container_id, is_anonymous_volume_of, kept_files, templates,
    },
    plan::reaper,
    store::StoreView,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Number of nodes that keep a needed image which no registry has, so that it survives the loss of any one.
pub const IMAGE_COPIES: usize = 2;

/// Number of a service's earlier revisions that keep their volumes and images, apart from rollback targets and
/// revisions that still run. Finished tasks keep further revisions in the store, which must not fill the disks.
const RETAINED_REVISIONS: usize = 5;

/// The specs that run, or that can run again without a new deploy.
#[derive(Debug)]
pub struct Needs<'a> {
    view: &'a StoreView,
    specs: Vec<NeededSpec<'a>>,
}

/// The strongest reason to keep a volume or an image. No prune removes anything that has one.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Need {
    /// Whether even a user who names the object may not remove it.
    pub blocks_removal: bool,
    /// A phrase such as `service shop_web`.
    pub user: String,
}

/// An image that the cluster needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NeededImage<'a> {
    /// The image's name in one of the specs.
    pub name: &'a str,
    /// All its names, each with whether the current spec of a service uses it.
    pub names: BTreeMap<&'a str, bool>,
    /// The names of the services that need it.
    pub services: BTreeSet<&'a str>,
}

#[derive(Debug)]
struct NeededSpec<'a> {
    service_name: &'a str,
    /// `None` if only a stack's history has the service.
    service: Option<&'a Arc<Service>>,
    task: &'a TaskSpec,
    origin: Origin<'a>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Origin<'a> {
    Container(&'a NodeId),
    Service,
    Revision(u64),
    StackRevision(&'a str, u64),
}

/// Returns the needs of all services, whatever their replica count or schedule, of their retained revisions and those
/// of their stacks, and of all standalone containers.
pub fn of(view: &StoreView) -> Needs<'_> {
    let mut specs = Vec::new();
    for service in view.services().filter(|it| !reaper::should_auto_remove(view, it)) {
        let spec = |task, origin| NeededSpec {
            service_name: &service.spec.name,
            service: Some(service),
            task,
            origin,
        };
        if let Some(own) = &service.spec.own {
            specs.push(spec(&service.spec.task, Origin::Container(&own.node)));
            continue;
        }
        specs.push(spec(&service.spec.task, Origin::Service));
        for revision in retained_revisions(view, service) {
            specs.push(spec(&revision.task, Origin::Revision(revision.key.number)));
        }
    }
    for stack in view.stacks() {
        let history = stack.history.iter().map(|old| (old.number, &old.spec));
        for (number, deployed) in history.chain([(stack.revision, &stack.spec)]) {
            specs.extend(deployed.services.values().map(|spec| NeededSpec {
                service_name: &spec.name,
                service: view.service_by_name(&spec.name),
                task: &spec.task,
                origin: Origin::StackRevision(&stack.spec.name, number),
            }));
        }
    }
    Needs { view, specs }
}

/// Returns the nodes that can take another copy of an image, best first. Nodes that report a problem, such as a full
/// disk, come last. Managers are preferred, because every search for an image includes them.
pub fn copy_targets(view: &StoreView, holders: &BTreeSet<NodeId>) -> Vec<NodeId> {
    let ready = view.nodes().filter(|node| node.status.state == NodeState::Ready);
    let mut nodes: Vec<_> = ready.filter(|node| !holders.contains(&node.id)).collect();
    nodes.sort_by_key(|node| {
        let has_problem = node.description.as_ref().is_none_or(|it| !it.problems.is_empty());
        (
            has_problem,
            node.spec.role != Role::Manager,
            node.spec.availability == Availability::Drain,
        )
    });
    nodes.into_iter().map(|node| node.id.clone()).collect()
}

impl<'a> Needs<'a> {
    /// Returns the images of services and stacks by digest. Any node may have to run them.
    pub fn shared_images(&self) -> BTreeMap<&'a str, NeededImage<'a>> {
        let mut images = BTreeMap::new();
        for spec in self.specs.iter().filter(|spec| spec.node().is_none()) {
            for (name, digest) in spec.task.container.images() {
                let Some(digest) = digest else { continue };
                let image = images.entry(digest).or_insert_with(|| NeededImage {
                    name,
                    names: BTreeMap::new(),
                    services: BTreeSet::new(),
                });
                *image.names.entry(name).or_default() |= spec.origin == Origin::Service;
                image.services.insert(spec.service_name);
            }
        }
        images
    }

    /// Returns which of its `present` images a node must keep, by digest, and the images that specs name without a
    /// digest, by name. Services do not depend on the node for the digests that are `in_registry`.
    pub fn images_on(
        &self,
        node: &NodeId,
        present: &BTreeSet<String>,
        in_registry: &BTreeSet<String>,
    ) -> BTreeMap<String, Need> {
        let mut needs = self.held(present);
        for digest in crate::data::mirror::placement::standby_images(self.view, node)
            .keys()
            .filter(|it| present.contains(*it))
        {
            add(&mut needs, digest, Need::new(false, "the standby of a mirror"));
        }
        for spec in self.specs_on(node) {
            let is_kept = |digest: &str| {
                present.contains(digest) && (spec.node().is_some() || !in_registry.contains(digest))
            };
            for (name, digest) in spec.task.container.images() {
                if digest.is_none_or(is_kept) {
                    add(&mut needs, digest.unwrap_or(name), spec.image_need());
                }
            }
        }
        needs
    }

    /// Returns which of its `present` volumes a node must keep.
    pub fn volumes_on(&self, node: &Node, present: &BTreeSet<String>) -> BTreeMap<String, Need> {
        let mut needs = self.held(present);
        for spec in self.specs_on(&node.id) {
            for name in spec.volumes(self.view, &node.id, present) {
                let blocks = spec.node().is_some() || spec.wakes_with(self.view, node, &name);
                add(&mut needs, &name, Need::new(blocks, spec.user()));
            }
        }
        for name in present {
            if crate::data::mirror::of(self.view, name).is_some_and(|it| it.primary.node == node.id) {
                add(
                    &mut needs,
                    name,
                    Need::new(true, "its mirror, which `shoal volume rm` on a manager removes"),
                );
            }
            if self
                .view
                .cluster_volume(name)
                .is_some_and(|it| it.policy.is_some())
            {
                add(&mut needs, name, Need::new(false, "its backup schedule"));
            }
            let mut operations = self.view.volume_operations();
            if let Some(operation) = operations.find(|it| !it.is_finished() && it.involves(name, &node.id)) {
                let user = format!("a {} in progress", operation.kind.name());
                add(&mut needs, name, Need::new(operation.kind.installs(), user));
            }
        }
        needs
    }

    fn specs_on(&self, node: &NodeId) -> impl Iterator<Item = &NeededSpec<'a>> {
        let specs = self.specs.iter();
        specs.filter(move |spec| spec.node().is_none_or(|own| own == node))
    }

    /// Keeps everything while a restored cluster is on hold, since its store lacks the deploys after the backup.
    fn held(&self, present: &BTreeSet<String>) -> BTreeMap<String, Need> {
        if !self.view.is_on_hold() {
            return BTreeMap::new();
        }
        present
            .iter()
            .map(|name| {
                (
                    name.clone(),
                    Need::new(false, "the restored cluster until it is resumed"),
                )
            })
            .collect()
    }
}

impl Need {
    fn new(blocks_removal: bool, user: impl Into<String>) -> Self {
        Self {
            blocks_removal,
            user: user.into(),
        }
    }
}

impl NeededSpec<'_> {
    /// Returns the node of a standalone container.
    fn node(&self) -> Option<&NodeId> {
        match self.origin {
            Origin::Container(node) => Some(node),
            Origin::Service | Origin::Revision(_) | Origin::StackRevision(..) => None,
        }
    }

    fn user(&self) -> String {
        let name = self.service_name;
        match self.origin {
            Origin::Container(_) => format!("container {name}"),
            Origin::Service => format!("service {name}"),
            Origin::Revision(number) => format!("revision {number} of service {name}"),
            Origin::StackRevision(stack, number) => format!("revision {number} of stack {stack}"),
        }
    }

    fn image_need(&self) -> Need {
        Need::new(
            matches!(self.origin, Origin::Container(_) | Origin::Service),
            self.user(),
        )
    }

    /// Returns the `present` volumes that any slot would mount on the node.
    fn volumes(&self, view: &StoreView, node: &NodeId, present: &BTreeSet<String>) -> BTreeSet<String> {
        let id = self
            .service
            .map_or(ServiceId::LOWEST, |service| service.id.clone());
        let mut found = BTreeSet::new();
        for mount in &self.task.container.mounts {
            let MountSource::Volume { name: Some(name), .. } = &mount.source else {
                continue;
            };
            let Some((prefix, _)) = name.split_once("{{") else {
                found.extend(present.get(name).cloned());
                continue;
            };
            let matching = present.iter().filter(|volume| volume.starts_with(prefix));
            let slots: BTreeSet<Slot> = matching.flat_map(|volume| possible_slots(volume, node)).collect();
            let expanded = slots
                .iter()
                .filter_map(|slot| templates::volume_name(view, (&id, slot), Some(node), name));
            found.extend(expanded.filter(|volume| present.contains(volume)));
        }
        if self.node().is_some() {
            let container = container_id(&id);
            found.extend(
                present
                    .iter()
                    .filter(|it| is_anonymous_volume_of(&container, it))
                    .cloned(),
            );
        }
        if self.origin == Origin::Service {
            let is_own = |volume: &str| {
                let owner = view
                    .node(node)
                    .and_then(|node| identity::record(node, volume)?.owner.as_ref());
                VolumeSlot::of_volume(volume).is_some_and(|replica| replica.service == self.service_name)
                    && owner.is_none_or(|owner| owner.service == id)
            };
            let is_kept = |volume: &&String| {
                is_own(volume) || kept_files::service_of_volume(volume).as_ref() == Some(&id)
            };
            found.extend(present.iter().filter(is_kept).cloned());
        }
        found
    }

    /// Returns whether a schedule or the autoscaler can start a task with the node's copy of the volume.
    fn wakes_with(&self, view: &StoreView, node: &Node, volume: &str) -> bool {
        let Some(service) = self.service else {
            return false;
        };
        if self.origin != Origin::Service {
            return false;
        }
        let automation = &service.spec.automation;
        let is_scheduled = automation.schedule.is_some() && !service.automation.job.suspended;
        let recorded = || {
            service
                .volume_nodes
                .values()
                .filter(|it| it.volumes.contains(volume))
        };
        let is_elsewhere = |id: &NodeId| *id != node.id && !volumes::holds::is_lost(view, id);
        let is_spare_copy = recorded().next().is_some() && recorded().all(|it| is_elsewhere(&it.node));
        let constraints = constraint::parse_all(&self.task.placement.constraints);
        let owner = crate::plan::orchestrator::sharing::chain(view, service).pop();
        let follows_sleeper = owner.is_some_and(|it| it.spec.automation.autoscale.is_some());
        (is_scheduled || automation.autoscale.is_some() || follows_sleeper)
            && node.spec.availability != Availability::Drain
            && constraints.iter().all(|constraint| constraint.matches(node))
            && !is_spare_copy
            && !identity::is_missing(node, volume)
    }
}

/// Returns the slots for which a template could expand to this volume name. They come from the name's digits, because
/// the store does not remember every slot that a service had before it was scaled down.
fn possible_slots(volume: &str, node: &NodeId) -> impl Iterator<Item = Slot> {
    let runs = volume.split(|c: char| !c.is_ascii_digit());
    let numbers = runs.flat_map(|run| (0..run.len()).filter_map(|start| run.get(start..)?.parse().ok()));
    numbers.map(Slot::Replica).chain([Slot::Node(node.clone())])
}

fn retained_revisions<'a>(view: &'a StoreView, service: &Service) -> Vec<&'a Arc<Revision>> {
    let revisions = view.revisions_of_service(&service.id);
    let mut older: Vec<_> = revisions.filter(|it| it.key.number != service.revision).collect();
    let mut retained = older.split_off(older.len().saturating_sub(RETAINED_REVISIONS));
    if !older.is_empty() {
        let tasks = view.tasks_of_service(&service.id);
        let unfinished = tasks.filter(|task| !task.status.state.is_terminal());
        let mut used: BTreeSet<u64> = unfinished.map(|task| task.revision).collect();
        used.extend(service.previous_revision);
        used.extend(service.previous_spec.as_ref().map(|spec| spec.revision));
        retained.extend(older.into_iter().filter(|it| used.contains(&it.key.number)));
    }
    retained
}

fn add(needs: &mut BTreeMap<String, Need>, name: &str, need: Need) {
    if needs.get(name).is_none_or(|known| *known < need) {
        needs.insert(name.to_owned(), need);
    }
}
