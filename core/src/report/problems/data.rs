//! Missing or split data, second writers, and backups that fail or are late.

use super::{Problem, Subject, sharing};
use crate::{
    data::volumes::{self, Presence, backups, identity},
    model::{
        BackupStatus, DataName, MAX_HOST_PATHS, MAX_NODE_VOLUMES, MAX_UNLISTED_VOLUMES, Node, NodeState,
        TaskState, calendar::format_utc,
    },
    request::{advice::Advice, limits::MAX_VOLUME_RECORDS, second_writers},
    store::StoreView,
};

pub(super) fn all(view: &StoreView) -> Vec<Problem> {
    let cluster = view.cluster().filter(|it| it.spec.backup.is_some());
    let cluster = cluster.and_then(|it| backup_fault(&it.status.backup));
    let mut problems = Vec::from_iter(
        cluster.map(|(kind, cause)| Subject::Cluster.has(kind, cause, "see `shoal cluster info`")),
    );
    let policies = backups::policies(view);
    for volume in view.cluster_volumes() {
        let name = &volume.name;
        for replica in volume.replicas.values() {
            // Without a policy, the user who requested the backup has seen its error.
            let has_policy = policies
                .get(&replica.node)
                .is_some_and(|it| it.contains_key(name));
            if let Some((kind, cause)) = backup_fault(&replica.backup)
                && (has_policy || replica.backup.late)
            {
                let cause = format!("on node {}, {cause}", replica.hostname);
                let advice = Advice::BackUpVolume {
                    name,
                    node: &replica.hostname,
                }
                .offer(view, ", and try ", "");
                let step = format!("see `shoal volume ls --cluster`{advice}");
                problems.push(Subject::Volume(name.clone()).has(kind, cause, step));
            }
        }
    }
    for node in view.nodes().filter(|it| it.status.state == NodeState::Ready) {
        let records = node.description.iter().flat_map(|it| &it.data);
        problems.extend(records.filter(|(name, record)| record.missing && crate::data::mirror::of(view, name).is_none()).map(|(name, _)| {
            let step = "mount its disk, restore it with `shoal volume restore`, or give it up with `shoal volume forget`";
            Subject::Volume(name.clone()).has("data-missing", format!("node {} cannot find it", node.name()), step)
        }));
        problems.extend(second_copies(view, node));
        problems.extend(reached_limit(view, node));
        problems.extend(sharing::of_writers(view, node));
        let records = node.description.iter().flat_map(|it| &it.data);
        problems
            .extend(records.filter_map(|(name, record)| sharing::of_left_volume(view, node, name, record)));
    }
    problems.extend(
        view.services()
            .flat_map(|service| sharing::of_replicas(view, service)),
    );
    if view.cluster_volumes().count() >= MAX_VOLUME_RECORDS {
        let cause =
            format!("it has records of {MAX_VOLUME_RECORDS} volumes, so no further volume is backed up");
        problems.push(Subject::Cluster.has(
            "volume-limit",
            cause,
            "remove old records with `shoal volume forget`",
        ));
    }
    let stacks = view.stacks().filter(|stack| !stack.history.is_empty());
    problems.extend(
        stacks
            .filter_map(|stack| second_writers::leftover(view, stack))
            .map(|(service, conflict)| {
                Subject::Service(service.to_owned()).has(
                    "second-writer",
                    conflict.message,
                    conflict.hint.unwrap_or_default(),
                )
            }),
    );
    problems
}

/// Returns the node's volumes to which a replica wrote before it got another volume of that name on another node.
fn second_copies(view: &StoreView, node: &Node) -> Vec<Problem> {
    let records = node.description.iter().flat_map(|it| &it.data);
    let current = records.filter(|(name, it)| {
        it.filled && DataName::parse(name).is_volume() && volumes::has(view, node, name)
    });
    let problems = current.filter_map(|(name, record)| {
        record.writers.iter().find_map(|(writer, number)| {
            let homes = &view.service_by_name(writer)?.volume_nodes;
            let home = view.node(&homes.get(number)?.node)?;
            let is_left = *identity::of(home, name)? != record.id && homes.values().all(|it| it.node != node.id);
            let here = node.name();
            let there = home.name();
            is_left.then(|| Subject::Volume(name.clone()).has(
                "data-split",
                format!("{writer}.{number} wrote to it on node {here}, but now uses another copy on node {there}"),
                format!("compare the copies, and remove one with `shoal volume --node NODE rm {name}`"),
            ))
        })
    });
    problems.collect()
}

/// The most severe fault of the backups of a volume or of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::report) enum BackupFault {
    Check,
    Backup,
    Stalled,
    Retention,
    Late,
}

impl BackupFault {
    pub(in crate::report) fn of(status: &BackupStatus) -> Option<Self> {
        let faults = [
            (!status.check_error.is_empty(), Self::Check),
            (!status.error.is_empty(), Self::Backup),
            (status.stalled, Self::Stalled),
            (!status.retention_error.is_empty(), Self::Retention),
            (status.late, Self::Late),
        ];
        faults
            .into_iter()
            .find_map(|(is_present, fault)| is_present.then_some(fault))
    }
}

fn backup_fault(status: &BackupStatus) -> Option<(&'static str, String)> {
    let (step, error) = match BackupFault::of(status)? {
        BackupFault::Check => ("the check of the backups", status.check_error.as_str()),
        BackupFault::Backup => ("the backup", status.error.as_str()),
        BackupFault::Stalled => ("the backup", "the store does not respond"),
        BackupFault::Retention => ("the removal of expired backups", status.retention_error.as_str()),
        BackupFault::Late => {
            let last = status
                .last
                .as_ref()
                .map(|last| format!("the last backup is from {}", format_utc(last.time)));
            return Some((
                "backup-late",
                last.unwrap_or_else(|| "there is no backup yet".to_owned()),
            ));
        }
    };
    Some(("backup-failed", format!("{step} failed: {error}")))
}

/// Reports a node that cannot describe all the data that matters, which then gets no backups and may not tie its tasks.
fn reached_limit(view: &StoreView, node: &Node) -> Option<Problem> {
    let description = node.description.as_ref()?;
    let folders = description
        .data
        .keys()
        .filter(|name| DataName::parse(name).is_folder());
    let unreported = || {
        let tasks = view
            .tasks_on_node(&node.id)
            .filter(|task| task.status.state == TaskState::Running);
        let mounted = tasks.flat_map(|task| {
            let revision = view.revision(&task.revision_key());
            revision
                .map(|revision| {
                    volumes::names(view, (&task.service, &task.slot), Some(&node.id), &revision.task)
                })
                .unwrap_or_default()
        });
        let backed_up = view
            .cluster_volumes()
            .filter(|volume| volume.replica_on(&node.id).is_some());
        let mut names = mounted.chain(backed_up.map(|volume| volume.name.clone()));
        names.find(|name| DataName::parse(name).presence(view, node) == Presence::Unlisted)
    };
    let cause = if folders.count().max(description.host_paths.len()) >= MAX_HOST_PATHS {
        format!("it reports only {MAX_HOST_PATHS} host paths, so further data folders are not backed up")
    } else if description.unlisted_volumes.len() >= MAX_UNLISTED_VOLUMES
        || description.remote_volumes.len() >= MAX_NODE_VOLUMES
    {
        "it has more volumes than it can report, so a task may not find one of them".to_owned()
    } else if description.volumes.len() >= MAX_NODE_VOLUMES {
        format!(
            "it reports only {MAX_NODE_VOLUMES} volumes in full, so {} is not backed up",
            unreported()?
        )
    } else {
        return None;
    };
    let step = format!(
        "remove unused volumes with `shoal volume --node {} prune --all`, or move data to another node",
        node.name()
    );
    Some(Subject::Node(node.name().to_owned()).has("volume-limit", cause, step))
}
