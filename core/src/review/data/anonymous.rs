//! Finds what a request does to anonymous volumes: those that it deletes or leaves behind, and those that it begins to keep.
//!
//! A node reports a replica's volume once it is written to. Until an upgrade is finalised, the volumes still end with their
//! containers, so the nodes are asked about those.

use super::{DataReview, Survey};
use crate::{
    data::volumes::{anonymous, databases, replicas},
    model::{ContainerSpec, NodeId, Service, Slot, Task, TaskState, VolumeSlot, container_id},
    plan::orchestrator::sharing,
    review::{Finding, FindingCode, Intent, drains},
    store::StoreView,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Returns the running containers whose anonymous volumes the request deletes, by node.
pub(super) fn containers(review: &DataReview<'_>) -> BTreeMap<NodeId, BTreeSet<String>> {
    let mut by_node = BTreeMap::<_, BTreeSet<_>>::new();
    for (node, container) in replaced(review).flat_map(|service| running(review, service)) {
        by_node.entry(node.clone()).or_default().insert(container.clone());
    }
    by_node
}

/// Returns the containers whose image's `VOLUME` paths matter.
pub(super) fn images<'a>(review: &'a DataReview<'_>) -> impl Iterator<Item = &'a ContainerSpec> {
    let matters = |service: &&&Service| {
        let old = review.before.service(&service.id);
        if !service.spec.task.container.lifecycle.ephemeral.is_empty()
            && old.is_none_or(|old| old.revision != service.revision)
        {
            return true;
        }
        let Some(old) = old else {
            return can_tie(review.after, service);
        };
        let is_written = !anonymous::of_service(review.before, old).is_empty();
        (is_written && old.revision != service.revision)
            || (may_gain_volume(old, service) && can_tie(review.after, service))
    };
    review
        .services
        .iter()
        .filter(matters)
        .map(|service| &service.spec.task.container)
}

/// Returns whether a new image may give the service its first anonymous volume. With any volume, its node would be recorded.
fn may_gain_volume(old: &Service, service: &Service) -> bool {
    old.volume_nodes.is_empty() && !has_same_image(&old.spec.task.container, &service.spec.task.container)
}

pub(super) fn findings(review: &DataReview<'_>, survey: &Survey) -> Vec<Finding> {
    let mut findings =
        Vec::from_iter(replaced(review).filter_map(|service| discarded(review, service, survey)));
    if review.intent != Intent::Remove {
        findings.extend(removed(review).filter_map(|old| of_removal(review.before, old)));
    }
    for service in &review.services {
        match review.before.service(&service.id) {
            Some(old) => findings.extend(of_update(review, old, service, survey)),
            None => {
                findings.extend(tie(review.after, service, paths(service, survey)));
                findings.extend(of_predecessor(review.before, service));
            }
        }
        findings.extend(unknown_ephemeral(service, survey));
    }
    findings
}

/// Returns the paths at which the service's containers get their replica's anonymous volumes, as far as the survey shows.
pub(super) fn paths<'a>(service: &'a Service, survey: &'a Survey) -> BTreeSet<&'a str> {
    let container = &service.spec.task.container;
    let mounted = container
        .mounts
        .iter()
        .filter(|mount| anonymous::is_replica_mount(&mount.source));
    let declared = survey.images.get(&container.image).into_iter().flatten();
    let all = mounted
        .map(|mount| &mount.target)
        .chain(declared)
        .map(|path| trim(path));
    let replaced = BTreeSet::from_iter(anonymous::replaced_paths(container).map(|path| trim(path)));
    all.filter(|path| !replaced.contains(path)).collect()
}

fn trim(path: &str) -> &str {
    path.trim_end_matches('/')
}

fn has_same_image(one: &ContainerSpec, other: &ContainerSpec) -> bool {
    match one.image_digest.as_ref().zip(other.image_digest.as_ref()) {
        Some((one, other)) => one == other,
        None => one.image == other.image,
    }
}

/// Returns whether a written anonymous volume would tie the service to a node. A laptop has only one.
fn can_tie(view: &StoreView, service: &Service) -> bool {
    anonymous::are_kept(view, service, &Slot::Replica(1))
        && replicas::max_tasks(service) <= 1
        && !service.spec.task.container.keeps_files()
}

fn tie(view: &StoreView, service: &Service, paths: BTreeSet<&str>) -> Option<Finding> {
    let first = paths.first()?;
    let name = &service.spec.name;
    let message = format!(
        "{name} has an anonymous volume at {}; once it writes there, that is data and ties the service to its node. Mount a \
         named volume there, or set `x-shoal: {{ephemeral: [{first}]}}` if the files are dispensable",
        Vec::from_iter(paths.iter().copied()).join(", ")
    );
    can_tie(view, service).then(|| FindingCode::TiedToNode.about(name, message))
}

/// Finds an ephemeral path at which the service has no anonymous volume, as after a typing error.
fn unknown_ephemeral(service: &Service, survey: &Survey) -> Option<Finding> {
    let container = &service.spec.task.container;
    let declared = survey.images.get(&container.image)?;
    let targets = container
        .mounts
        .iter()
        .filter(|mount| anonymous::is_replica_mount(&mount.source))
        .map(|mount| &mount.target);
    let known = BTreeSet::from_iter(targets.chain(declared).map(|path| trim(path)));
    let path = container
        .lifecycle
        .ephemeral
        .iter()
        .find(|path| !known.contains(trim(path)))?;
    let name = &service.spec.name;
    let others = if known.is_empty() {
        "none".to_owned()
    } else {
        Vec::from_iter(known).join(", ")
    };
    Some(FindingCode::Remark.about(
        name,
        format!("x-shoal.ephemeral of {name} has no effect on {path}; its anonymous volumes are: {others}"),
    ))
}

/// Describes the anonymous volume that a laptop has kept from an earlier service of this name.
fn of_predecessor(view: &StoreView, service: &Service) -> Option<Finding> {
    let name = &service.spec.name;
    let mut records = view
        .nodes()
        .filter_map(|node| node.description.as_ref())
        .flat_map(|description| &description.data);
    let (volume, owner) = records.find_map(|(volume, record)| {
        let owner = record.owner.as_ref().filter(|owner| owner.is_outlasted)?;
        (VolumeSlot::of_volume(volume)?.service == name).then_some((volume, owner))
    })?;
    let message = format!(
        "{name} starts with a new anonymous volume, as after `down` under Compose. The previous one stays in `shoal volume ls`, under \
         a name that begins with {:.12}; to use it again, remove it and run `shoal volume undelete {volume}`",
        container_id(&owner.service)
    );
    Some(FindingCode::DataUnused.about(volume, message))
}

fn of_update(review: &DataReview<'_>, old: &Service, service: &Service, survey: &Survey) -> Vec<Finding> {
    let [before, after] = [old, service].map(|service| &service.spec.task.container);
    let name = &service.spec.name;
    let paths = paths(service, survey);
    let written = anonymous::of_service(review.before, old);
    let has_new_image = !has_same_image(before, after);
    let mut findings = Vec::new();
    for volume in &written {
        let Some(replica) = VolumeSlot::of_volume(volume) else {
            continue;
        };
        let is_at = |path: &str| replica.volume(path) == *volume;
        if after.lifecycle.ephemeral.iter().any(|path| is_at(path)) {
            let message = format!(
                "{name} no longer uses its anonymous volume {volume} and starts without its files, which stay until the service is removed"
            );
            findings.push(FindingCode::StartsEmpty.about(volume, message));
        } else if let Some(path) = anonymous::replaced_paths(after).find(|path| is_at(path)) {
            let home = old
                .volume_nodes
                .get(&replica.number)
                .and_then(|found| review.before.node(&found.node));
            let host = home.map_or("NODE", |node| node.name());
            let message = format!(
                "{name} gets another mount at {path}, and leaves the files of its anonymous volume behind; to take them along, \
                 first stop it and run `shoal volume export {volume} | shoal volume --node {host} import NAME`"
            );
            findings.extend(
                (!has_arrived(review.before, after, path))
                    .then(|| FindingCode::DataReplaced.about(volume, message)),
            );
        } else if let Some(path) = paths.iter().find(|path| is_at(path)) {
            let message = format!(
                "{name} keeps its anonymous volume at {path}, which hides the files that its new image has there; if they must \
                 come from the image, set `x-shoal: {{ephemeral: [{path}]}}`, and otherwise mount a named volume there"
            );
            let hides = has_new_image && databases::folder(review.before, volume).is_none();
            findings.extend(hides.then(|| FindingCode::FilesHidden.about(name, message)));
        } else if survey.images.contains_key(&after.image)
            && (has_new_image || before.mounts.iter().any(|mount| is_at(&mount.target)))
        {
            let message = format!(
                "{name} no longer mounts its anonymous volume {volume}, because neither its image nor its spec has that path; the \
                 files are kept, but not used"
            );
            findings.push(FindingCode::DataUnmounted.about(volume, message));
        }
    }
    findings.dedup_by(|one, other| one.message == other.message);
    if may_gain_volume(old, service) {
        findings.extend(tie(review.after, service, paths));
    }
    findings
}

/// Returns whether the container mounts a named volume at `path` that has files already, as after an import.
fn has_arrived(view: &StoreView, container: &ContainerSpec, path: &str) -> bool {
    let mounts = container.mounts.iter().filter(|mount| mount.target == path);
    let mut names = mounts.filter_map(replicas::common_volume);
    names.any(|name| {
        view.nodes()
            .any(|node| crate::data::volumes::may_be_filled(view, node, name))
    })
}

fn of_removal(view: &StoreView, service: &Service) -> Option<Finding> {
    let volume = anonymous::of_service(view, service).pop_first()?;
    let name = &service.spec.name;
    if service.spec.task.container.keeps_files() {
        let message = format!("{name} is removed, and its anonymous volume {volume} is kept");
        return Some(FindingCode::DataUnused.about(volume, message));
    }
    let message = format!(
        "{name} is removed, which deletes the anonymous volume {volume} that it has written to; `shoal volume undelete` brings \
         it back for a while, but only for a service of that name"
    );
    Some(FindingCode::DataDiscarded.about(name, message))
}

fn discarded(review: &DataReview<'_>, service: &Service, survey: &Survey) -> Option<Finding> {
    let file = running(review, service)
        .find_map(|(node, container)| survey.nodes.get(node)?.anonymous_files.get(container))?;
    let name = &service.spec.name;
    let message = format!(
        "this deletes an anonymous volume to which {name} has written files such as {file:?}; save them with `shoal cp` \
         and mount a named volume there, or a tmpfs if they are temporary. After `shoal cluster finalize`, replicas keep such volumes"
    );
    Some(FindingCode::DataDiscarded.about(name, message))
}

fn removed<'a>(review: &'a DataReview<'_>) -> impl Iterator<Item = &'a Service> {
    let is_gone = |old: &&Service| {
        review
            .after
            .service(&old.id)
            .is_none_or(|new| new.removal.is_some())
    };
    review
        .old_services
        .iter()
        .copied()
        .filter(|old| old.removal.is_none())
        .filter(is_gone)
}

/// Returns the old state of the services whose tasks end, and their anonymous volumes with them.
fn replaced<'a>(review: &'a DataReview<'_>) -> impl Iterator<Item = &'a Service> {
    let is_replaced = |old: &Service| {
        let new = review.after.service(&old.id);
        let is_ended = |task: &Arc<Task>| {
            let nodes = task
                .node
                .as_ref()
                .and_then(|id| review.before.node(id).zip(review.after.node(id)));
            review
                .after
                .task(&task.id)
                .is_some_and(|next| next.dismissed && !task.dismissed)
                || nodes.is_some_and(|(was, is)| {
                    was.spec != is.spec
                        && drains::displaced(review.after, was, is).any(|other| other.id == task.id)
                })
        };
        new.is_none_or(|new| {
            new.removal.is_some() || new.revision != old.revision || new.spec.mode.replicas() == Some(0)
        }) || review.before.tasks_of_service(&old.id).any(is_ended)
    };
    review.old_services.iter().copied().filter(move |service| {
        !service.spec.mode.is_job()
            && !anonymous::are_kept(review.before, service, &Slot::Replica(1))
            && (is_replaced(service)
                || sharing::chain(review.before, service)
                    .iter()
                    .any(|owner| is_replaced(owner)))
    })
}

fn running<'a>(
    review: &'a DataReview<'_>,
    service: &'a Service,
) -> impl Iterator<Item = (&'a NodeId, &'a String)> {
    let tasks = review.before.tasks_of_service(&service.id);
    let running = tasks.filter(|task| task.is_wanted() && task.status.state == TaskState::Running);
    running.filter_map(|task| task.node.as_ref().zip(task.status.container.as_ref()))
}
