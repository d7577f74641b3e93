//! Warns of requests that are valid, but leave data split, empty or without a backup.
//!
//! Some facts are not in the store. [`DataReview::queries`] lists them, the leader collects them from the nodes as a
//! [`Survey`], and [`DataReview::findings`] decides.

mod anonymous;
mod mounts;
mod policies;
mod split;

pub(crate) use mounts::is_system;
pub use mounts::is_system_folder;
pub use policies::{of_driver, of_store, of_volume_policy};

use super::{Finding, FindingCode, Intent, Transition, by_name, drains};
use crate::{
    data::{
        host_paths,
        volumes::{backups, names, noun, remote, successor, usage},
    },
    model::{DataName, HostPath, Node, NodeId, Service, ServiceId, Slot, Stack, StackId, VolumeDriver},
    request::rejection::{Rejection, RejectionCode},
    store::{Change, Object, StoreView},
};
use mounts::DataMount;
use std::collections::{BTreeMap, BTreeSet};

/// The number of replicas for which a templated volume name is looked up among Docker's volumes.
const MAX_EXPANDED_SLOTS: u32 = 16;

/// The facts that a review needs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SurveyQueries {
    pub paths: BTreeSet<String>,
    /// Volumes that are on no node's disk. Docker may have them, or they may have been created with a driver.
    pub volumes: BTreeSet<String>,
    /// The references and digests of images whose `VOLUME` paths matter.
    pub images: BTreeMap<String, Option<String>>,
    /// The containers that the request removes, with their anonymous volumes.
    pub containers: BTreeMap<NodeId, BTreeSet<String>>,
}

/// The results of [`SurveyQueries`]. Nodes and images that could not be examined are absent.
#[derive(Clone, Debug, Default)]
pub struct Survey {
    pub nodes: BTreeMap<NodeId, NodeSurvey>,
    /// The `VOLUME` paths of each image.
    pub images: BTreeMap<String, BTreeSet<String>>,
    /// Folders of the compose project, which a dry run has not claimed on any node.
    pub project_paths: BTreeSet<String>,
}

#[derive(Clone, Debug, Default)]
pub struct NodeSurvey {
    pub paths: BTreeMap<String, SurveyedPath>,
    /// The drivers of the volumes that exist.
    pub drivers: BTreeMap<String, VolumeDriver>,
    /// The directories of Docker's volumes that contain files.
    pub docker_volumes: BTreeMap<String, String>,
    /// For each container that has written to an anonymous volume, the path of a file in that volume.
    pub anonymous_files: BTreeMap<String, String>,
}

#[derive(Clone, Copy, Debug)]
pub struct SurveyedPath {
    pub state: HostPath,
    pub on_network: bool,
    pub in_memory: bool,
    /// Whether the path exists and is not a directory.
    pub is_file: bool,
}

/// A review of the data of the services that a request has written.
#[derive(Debug)]
pub struct DataReview<'a> {
    before: &'a StoreView,
    after: &'a StoreView,
    stack: Option<&'a Stack>,
    services: Vec<&'a Service>,
    /// The services that may share data with `services`, including those.
    peers: Vec<&'a Service>,
    /// The old state of the services that the request may have changed.
    old_services: Vec<&'a Service>,
    intent: Intent<'a>,
}

impl<'a> DataReview<'a> {
    pub fn of_stack(before: &'a StoreView, after: &'a StoreView, id: &StackId) -> Option<Self> {
        let stack = after.stack(id)?;
        let services = by_name(after.services_of_stack(&stack.id));
        let services = Vec::from_iter(services.filter(|service| service.removal.is_none()));
        Some(Self {
            before,
            after,
            stack: Some(stack),
            peers: services.clone(),
            services,
            old_services: before.services_of_stack(&stack.id).map(AsRef::as_ref).collect(),
            intent: Intent::Deploy {
                stack: &stack.spec.name,
                file: &stack.spec,
                left_out: None,
            },
        })
    }

    /// Returns the reviews that a request needs: one for a stack that it deploys, or else one for each service that it affects.
    pub fn of(change: &Transition<'a>) -> Vec<Self> {
        let Transition {
            before,
            after,
            intent,
            ..
        } = *change;
        if let Some(stack) = change.stack {
            let review = Self::of_stack(before, after, &stack.id);
            return Vec::from_iter(review.map(|review| Self { intent, ..review }));
        }
        if intent == Intent::Literal {
            return Vec::new();
        }
        let mut ids = BTreeSet::new();
        for entry in change.changes {
            match (before.get(&entry.key()), entry) {
                (_, Change::Put(Object::Service(service))) => drop(ids.insert(service.id.clone())),
                (Some(Object::Service(service)), _) => drop(ids.insert(service.id.clone())),
                (Some(Object::Task(task)), _) => drop(ids.insert(task.service.clone())),
                (Some(Object::Node(old)), Change::Put(Object::Node(new))) => {
                    ids.extend(drains::displaced(after, &old, new).map(|task| task.service.clone()));
                }
                _ => {}
            }
        }
        ids.iter().filter_map(|id| Self::of_service(change, id)).collect()
    }

    fn of_service(change: &Transition<'a>, id: &ServiceId) -> Option<Self> {
        let Transition {
            before,
            after,
            intent,
            ..
        } = *change;
        let old = before.service(id).map(AsRef::as_ref);
        let new = after
            .service(id)
            .map(AsRef::as_ref)
            .filter(|new| new.removal.is_none());
        if old.or(new)?.spec.own.is_some() {
            return None;
        }
        // A stop or a drain changes no setting, so only the fate of the anonymous volumes is of interest.
        let has_new_spec = |new: &&Service| {
            matches!(intent, Intent::Edit | Intent::RollBackService)
                || old.is_some_and(|old| {
                    !old.is_stopped() && !new.is_stopped() && old.spec.mode != new.spec.mode
                })
        };
        let service = new.filter(has_new_spec);
        let whole = service.and_then(|service| Self::of_stack(before, after, service.stack.as_ref()?));
        let (stack, peers) = whole.map_or((None, Vec::from_iter(service)), |whole| {
            (whole.stack, whole.peers)
        });
        Some(Self {
            before,
            after,
            stack,
            services: Vec::from_iter(service),
            old_services: Vec::from_iter(old),
            peers,
            intent,
        })
    }

    /// Returns whether the deploy's file has services that are not deployed, whose mounts are therefore unknown.
    fn lacks_services(&self) -> bool {
        let Intent::Deploy {
            left_out: Some(left_out),
            ..
        } = self.intent
        else {
            return false;
        };
        left_out.iter().any(|key| {
            self.stack
                .is_none_or(|stack| !stack.spec.services.contains_key(key))
        })
    }

    pub fn queries(&self) -> SurveyQueries {
        let survey = Survey::default();
        let has_policy = self
            .stack
            .is_some_and(|it| backups::stack_policies(&it.spec).next().is_some());
        let needs_paths = (has_policy || self.after.node_count() > 1)
            && !DataMount::all(&self.services, &survey).is_empty();
        let mounts = DataMount::all(&self.peers, &survey);
        let paths = mounts
            .iter()
            .map(|it| it.location)
            .filter(|it| needs_paths && DataName::parse(it).is_folder());
        let unprotected = self
            .services
            .iter()
            .filter(|service| policies::misses_anonymous_volumes(self, service));
        let containers = unprotected.map(|service| &service.spec.task.container);
        SurveyQueries {
            paths: paths.map(str::to_owned).collect(),
            volumes: self.new_volumes(),
            containers: anonymous::containers(self),
            images: containers
                .chain(anonymous::images(self))
                .map(|it| (it.image.clone(), it.image_digest.clone()))
                .collect(),
        }
    }

    pub fn findings(&self, survey: &Survey) -> Vec<Finding> {
        [
            anonymous::findings(self, survey),
            policies::of_review(self, survey),
            split::findings(self, survey),
            self.docker_volumes(survey),
        ]
        .concat()
    }

    /// Rejects a deploy whose services mount an external volume that no node has, as Compose does.
    pub fn check_external(&self, external: &BTreeSet<String>, survey: &Survey) -> Result<(), Rejection> {
        let is_changed = |service: &&&Service| {
            self.before
                .service(&service.id)
                .is_none_or(|old| old.spec != service.spec)
        };
        let mounted = self
            .services
            .iter()
            .filter(is_changed)
            .flat_map(|service| remote::plain_volumes(&service.spec.task.container));
        let mut wanted = mounted.filter(|name| external.contains(*name) && !name.contains("{{"));
        let is_surveyed = |name: &String| survey.nodes.values().any(|node| node.drivers.contains_key(name));
        let Some(name) = wanted.find(|name| !remote::exists(self.before, name) && !is_surveyed(name)) else {
            return Ok(());
        };
        let rejection = Rejection::new(RejectionCode::NotFound, remote::describe_missing(name));
        let of_docker = survey
            .nodes
            .iter()
            .find_map(|(id, node)| Some((self.after.node(id)?, node.docker_volumes.get(name)?)));
        Err(match of_docker {
            Some((node, dir)) => rejection.with_hint(describe_import(name, node, dir)),
            None => rejection,
        })
    }

    /// Returns the local volumes that no node had before the request.
    fn new_volumes(&self) -> BTreeSet<String> {
        let mut volumes = BTreeSet::new();
        for service in &self.services {
            for slot in 1..=service
                .spec
                .mode
                .replicas()
                .unwrap_or(1)
                .clamp(1, MAX_EXPANDED_SLOTS)
            {
                volumes.extend(names(
                    self.after,
                    (&service.id, &Slot::Replica(slot)),
                    None,
                    &service.spec.task,
                ));
            }
        }
        volumes.retain(|name| DataName::parse(name).is_new_volume(self.before));
        volumes
    }

    fn docker_volumes(&self, survey: &Survey) -> Vec<Finding> {
        let mut volumes = self.new_volumes();
        // A volume with options gets its files from the same source as Docker's.
        for mount in DataMount::all(&self.services, survey) {
            if mount.external.is_some() || mount.location != mount.name {
                volumes.remove(mount.name);
            }
        }
        let mut warnings = Vec::new();
        for (node, found) in survey
            .nodes
            .iter()
            .filter_map(|(id, it)| Some((self.after.node(id)?, it)))
        {
            for (name, dir) in found
                .docker_volumes
                .iter()
                .filter(|(name, _)| volumes.contains(*name))
            {
                let message = format!(
                    "volume {name} starts empty, although {} (once a task has used the volume, scale its service to 0 first and \
                     add --replace)",
                    describe_import(name, node, dir)
                );
                warnings.push(FindingCode::StartsEmpty.about(name, message));
            }
        }
        warnings
    }
}

/// Describes how to take over the volume that Docker has in `dir`.
fn describe_import(name: &str, node: &Node, dir: &str) -> String {
    let is_plain = dir
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "/_-.".contains(c));
    let dir = if is_plain {
        dir.to_owned()
    } else {
        format!("'{}'", dir.replace('\'', r"'\''"))
    };
    format!(
        "Docker has a volume of that name on node {}; to take over its files, stop Docker's containers and run there: tar -C \
         {dir} -c . | shoal volume import {name}",
        node.name()
    )
}

/// Returns the warnings for removing a node. Tasks keep waiting for data that has a backup, and start without the rest.
pub fn of_node_removal(view: &StoreView, node: &Node) -> Vec<Finding> {
    let has_backup = |name: &str| {
        let replica = view.cluster_volume(name).and_then(|it| it.replica_on(&node.id));
        replica.is_some_and(|(_, it)| it.backup.last.is_some())
    };
    let mut lost: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    for user in usage::users_on(view, &node.id)
        .into_iter()
        .filter(|it| host_paths::is_movable(it.service))
    {
        for name in user
            .volumes
            .into_iter()
            .filter(|it| !has_backup(it) && successor(view, node, it).is_none())
        {
            lost.entry(name).or_default().insert(&user.service.spec.name);
        }
    }
    for (name, record) in usage::idle_data(view, node) {
        if !has_backup(name) && successor(view, node, name).is_none() {
            lost.entry(name.clone())
                .or_default()
                .extend(record.writers.keys().map(String::as_str));
        }
    }
    let describe = |(name, services): (String, BTreeSet<&str>)| {
        let message = format!(
            "{} stays on the disk of {} and has no backup, so the tasks of {} that used it start with an empty one",
            subject(&name),
            node.name(),
            Vec::from_iter(services).join(", ")
        );
        FindingCode::DataAbandoned.about(name, message)
    };
    lost.into_iter().map(describe).collect()
}

fn subject(name: &str) -> String {
    format!("{} {name}", noun(name))
}
