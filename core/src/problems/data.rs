//! Missing data, and backups that fail or are late.

use super::{Problem, Subject};
use crate::{
    calendar::format_utc,
    model::{BackupStatus, NodeState},
    store::StoreView,
    volumes::backups,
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
            if let Some((kind, cause)) =
                backup_fault(&replica.backup).filter(|_| has_policy || replica.backup.late)
            {
                let cause = format!("on node {}, {cause}", replica.hostname);
                let step = "see `shoal volume ls --cluster`, and try `shoal volume backup`";
                problems.push(Subject::Volume(name.clone()).has(kind, cause, step));
            }
        }
    }
    for node in view.nodes().filter(|it| it.status.state == NodeState::Ready) {
        let records = node.description.iter().flat_map(|it| &it.data);
        problems.extend(records.filter(|(_, record)| record.missing).map(|(name, _)| {
            let step = "mount its disk, restore it with `shoal volume restore`, or give it up with `shoal volume forget`";
            Subject::Volume(name.clone()).has("data-missing", format!("node {} cannot find it", node.name()), step)
        }));
    }
    problems
}

fn backup_fault(status: &BackupStatus) -> Option<(&'static str, String)> {
    let errors = [
        ("the check of the backups", status.check_error.as_str()),
        ("the backup", &status.error),
        (
            "the backup",
            if status.stalled {
                "the store does not respond"
            } else {
                ""
            },
        ),
        ("the removal of expired backups", &status.retention_error),
    ];
    if let Some((step, error)) = errors.into_iter().find(|(_, error)| !error.is_empty()) {
        return Some(("backup-failed", format!("{step} failed: {error}")));
    }
    let last = status
        .last
        .as_ref()
        .map(|it| format!("the last backup is from {}", format_utc(it.time)));
    status.late.then(|| {
        (
            "backup-late",
            last.unwrap_or_else(|| "there is no backup yet".to_owned()),
        )
    })
}
