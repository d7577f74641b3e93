//! Warns of data that tasks would share on one machine, but of which each node gets a separate copy.
//!
//! The rules mirror `volumes::sharing` and `volumes::replicas`: services that mount the same data run replica 1 with replica 1, and a
//! project folder or a common volume keeps all their replicas together.

use super::{DataReview, Survey, mounts::DataMount, subject};
use crate::{
    data::{
        host_paths,
        volumes::{
            creation, identity, is_allowed, names,
            placement::{self, DataPlacement},
            project_volumes,
            replicas::{self, max_tasks},
        },
    },
    model::{Availability, DataName, HostPath, MountSource, Node, Service, Slot, constraint},
    request::advice::Advice,
    review::{Finding, FindingCode},
    store::StoreView,
};
use std::{collections::BTreeSet, path::Path};

pub(super) fn findings(review: &DataReview<'_>, survey: &Survey) -> Vec<Finding> {
    if review.after.node_count() < 2 {
        return Vec::new();
    }
    let mut mounts = DataMount::all(&review.peers, survey);
    mounts.retain(|it| it.external.is_none() && max_tasks(it.service) > 0 && !is_separate_on_purpose(it));
    let layout = Layout {
        review,
        survey,
        mounts,
    };
    let mut warnings = Vec::new();
    let mut reported = Vec::<&str>::new();
    for location in BTreeSet::from_iter(layout.mounts.iter().map(|it| it.location)) {
        let users = Vec::from_iter(
            layout
                .mounts
                .iter()
                .filter(|it| Path::new(it.location).starts_with(location)),
        );
        if users
            .iter()
            .any(|user| review.services.iter().any(|it| it.id == user.service.id))
            && !reported
                .iter()
                .any(|parent| Path::new(location).starts_with(parent))
            && layout.may_split(&users)
        {
            reported.push(location);
            warnings.push(FindingCode::DataSplit.about(location, describe(location, &users)));
        }
    }
    warnings.extend(review.services.iter().filter_map(|service| {
        Some(FindingCode::Placement.about(&service.spec.name, unreachable_data(review.after, service)?))
    }));
    warnings
}

/// Describes why the scheduler will find no node for the first of the service's replicas that has such an obstacle.
fn unreachable_data(view: &StoreView, service: &Service) -> Option<String> {
    let others = service
        .volume_nodes
        .keys()
        .copied()
        .filter(|number| (2..=max_tasks(service)).contains(number));
    [1].into_iter()
        .chain(others)
        .find_map(|number| unreachable_in_slot(view, service, Slot::Replica(number)))
}

fn unreachable_in_slot(view: &StoreView, service: &Service, slot: Slot) -> Option<String> {
    let spec = &service.spec.task;
    let name = &service.spec.name;
    let names = names(view, (&service.id, &slot), None, spec);
    if names.is_empty() || service.spec.mode.is_global() || max_tasks(service) == 0 {
        return None;
    }
    let locations = match placement::of_slot(view, service, &slot, spec) {
        DataPlacement::On(locations) => locations,
        DataPlacement::Wait(wait) if wait.needs_user => {
            return Some(format!("the task of {name} waits, because {}", wait.detail));
        }
        DataPlacement::Wait(_) | DataPlacement::Anywhere => return None,
    };
    let obstacles = locations.into_iter().map(|location| {
        if !location.exists {
            return None;
        }
        let node = view.node(&location.node)?;
        let first = location.volume;
        let here = node.name();
        if !is_allowed(node, spec) {
            let copies = replicas::copies(view, service, &first);
            let remedy = match copies.iter().find(|other| is_allowed(other, spec)) {
                Some(kept) => replicas::describe_joining(service, &first, node, kept),
                None => match (Advice::MoveVolume { name: &first, from: node, to: None }).plan(view) {
                    Ok(command) => format!("use `{command}`"),
                    Err(refusal) => refusal.message,
                },
            };
            return Some(format!(
                "{name} mounts {first} on node {here}, which its constraints exclude, so its task waits; {remedy}"
            ));
        }
        let elsewhere = |data| creation::meant_copy(view, service, &slot, spec, node, data);
        let (second, there) = names.iter().find_map(|data| Some((data, elsewhere(data)?)))?;
        let advice = Advice::MoveVolume { name: second, from: there, to: Some(node) }.offer(view, "; use ", "");
        Some(format!(
            "{name} mounts {first} on node {here} and {second} on node {}, so its tasks wait until both are on one node{advice}",
            there.name()
        ))
    });
    obstacles.collect::<Option<Vec<_>>>()?.into_iter().next()
}

/// The mounts of local data in a stack.
struct Layout<'a> {
    review: &'a DataReview<'a>,
    survey: &'a Survey,
    mounts: Vec<DataMount<'a>>,
}

impl<'a> Layout<'a> {
    fn may_split(&self, users: &[&DataMount<'a>]) -> bool {
        let Some(writer) = users.iter().find(|it| !it.mount.read_only) else {
            return false;
        };
        let is_together = if users.iter().any(|it| it.service.spec.mode.is_global()) {
            // An agent that binds a host folder on every node expects that node's files.
            users
                .iter()
                .all(|it| DataName::parse(it.name).is_folder() && it.service.spec.mode.is_global())
        } else {
            let group = self.group(writer.service);
            users.iter().all(|it| self.has_project_folder(it.service))
                || (users
                    .iter()
                    .all(|user| group.iter().any(|it| it.id == user.service.id))
                    && (group.iter().any(|it| self.has_project_folder(it))
                        || users.iter().all(|it| {
                            max_tasks(it.service) == 1
                                || self.anchor(it.service).is_some()
                                || self.shares_volume(it.service)
                        })))
        };
        let nodes = || {
            BTreeSet::from_iter(
                users
                    .iter()
                    .flat_map(|it| self.nodes(it.service))
                    .map(|node| &node.id),
            )
        };
        !is_together && nodes().len() > 1
    }

    /// Returns the services whose first replicas run on the same node as this one's.
    fn group(&self, first: &'a Service) -> Vec<&'a Service> {
        let mut group = vec![first];
        let mut seen = BTreeSet::from([&first.id]);
        let mut next = 0;
        let mut followed = BTreeSet::new();
        while let Some(&service) = group.get(next) {
            let own = self
                .mounts
                .iter()
                .filter(|it| it.service.id == service.id)
                .map(|it| it.name);
            let names: BTreeSet<_> = own
                .filter(|name| followed.insert(*name) && self.pins(name))
                .collect();
            let sharers = self
                .mounts
                .iter()
                .filter(|it| names.contains(it.name))
                .map(|it| it.service);
            let peers = self.review.peers.iter().copied();
            let followers = peers.filter(|it| self.anchor(it).is_some_and(|anchor| anchor.id == service.id));
            let linked = sharers.chain(followers).chain(self.anchor(service));
            group.extend(linked.filter(|&it| !it.spec.mode.is_global() && seen.insert(&it.id)));
            next += 1;
        }
        group
    }

    /// Returns a service with one task, on whose node all tasks of this one must run.
    fn anchor(&self, service: &Service) -> Option<&'a Service> {
        let affinity = &service.spec.automation.affinity;
        let mut names: Vec<&str> = Vec::new();
        if affinity.by.is_none() {
            names.extend(affinity.near.iter().map(String::as_str));
        }
        names.extend(service.spec.task.container.shares_with());
        let others = names
            .into_iter()
            .filter_map(|name| self.review.after.service_by_name(name));
        others.map(|it| &**it).find(|it| max_tasks(it) == 1)
    }

    /// Returns whether the data keeps its users together. A folder that existed before its tasks does so only once
    /// a single node has adopted it.
    fn pins(&self, name: &str) -> bool {
        let adopters = self
            .review
            .before
            .nodes()
            .filter(|node| identity::of(node, name).is_some());
        DataName::parse(name).is_volume()
            || adopters.count() == 1
            || self
                .review
                .after
                .nodes()
                .all(|node| self.state(node, name) != Some(HostPath::Present))
    }

    fn shares_volume(&self, service: &Service) -> bool {
        replicas::shared_volume(self.review.after, service, &service.spec.task).is_some()
    }

    fn has_project_folder(&self, service: &Service) -> bool {
        let container = &service.spec.task.container;
        project_volumes(container).next().is_some()
            || host_paths::binds(container).any(|(path, _)| {
                self.survey
                    .project_paths
                    .iter()
                    .any(|dir| Path::new(path).starts_with(dir))
                    || self
                        .review
                        .after
                        .nodes()
                        .any(|node| host_paths::in_project_dir(node, path))
            })
    }

    /// Returns the nodes that may run the service's tasks.
    fn nodes(&self, service: &Service) -> Vec<&'a Node> {
        let constraints = constraint::parse_all(&service.spec.task.placement.constraints);
        let mut nodes: Vec<&Node> = self.review.after.nodes().map(AsRef::as_ref).collect();
        nodes.retain(|node| {
            node.spec.availability != Availability::Drain && constraints.iter().all(|it| it.matches(node))
        });
        for (path, create) in host_paths::binds(&service.spec.task.container) {
            let exists = |node: &Node| self.state(node, path) > Some(HostPath::Missing);
            let is_required =
                |node: &Node| self.state(node, path) == Some(HostPath::Present) || (!create && exists(node));
            if host_paths::is_movable(service) && nodes.iter().any(|node| is_required(node)) {
                nodes.retain(|node| exists(node));
            }
        }
        nodes
    }

    fn state(&self, node: &Node, path: &str) -> Option<HostPath> {
        let surveyed = self.survey.nodes.get(&node.id).and_then(|it| it.paths.get(path));
        surveyed
            .map(|it| it.state)
            .or_else(|| host_paths::state(node, path))
    }
}

/// Returns whether a template gives each task or node its own files.
fn is_separate_on_purpose(mount: &DataMount<'_>) -> bool {
    let subpath = match &mount.mount.source {
        MountSource::Volume { subpath, .. } => subpath.as_deref(),
        _ => None,
    };
    let mut texts = subpath.into_iter().chain([mount.location]);
    texts.any(|text| text.contains("{{") && (text.contains(".Task") || text.contains(".Node")))
}

fn describe(location: &str, users: &[&DataMount<'_>]) -> String {
    let services = BTreeSet::from_iter(users.iter().map(|it| it.service.spec.name.as_str()));
    let name = users
        .iter()
        .find(|it| it.location == location)
        .map_or(location, |it| it.name);
    let alternative = match (
        services.len(),
        users.iter().any(|it| it.service.spec.mode.is_global()),
    ) {
        (1, false) => ". For separate copies of new data, put {{.Task.Slot}} in its name",
        (1, true) => ". For separate copies of new data, put {{.Node.Hostname}} in its name",
        _ => "",
    };
    format!(
        "{} is not shared between nodes, so the tasks of {} may see different files; keep them on one node with a \
         constraint such as node.hostname==NAME, or use a network file system{alternative}",
        subject(name),
        Vec::from_iter(services).join(", ")
    )
}
