//! Derives the events of backups, restores, moves and evictions from changes to the cluster's volume records.

use super::{
    ClusterEvent, EventAction, EventSubject,
    derive::{Attributes, hostname, reference},
};
use crate::model::{BackupStatus, ClusterVolume, OperationKind, OperationStep, VolumeOperation};
use crate::store::{Event, Object};
use std::sync::Arc;

/// Returns the events that the backups of a volume's replicas cause, and an update for changed settings.
pub(super) fn volume_actions(
    old: Option<&ClusterVolume>,
    new: &ClusterVolume,
) -> Vec<(EventAction, Attributes)> {
    let mut events = Vec::new();
    let settings = |volume: &ClusterVolume| (volume.policy.clone(), volume.hooks.clone());
    if old.map(settings).unwrap_or_default() != settings(new) {
        events.push((EventAction::Update, Attributes::new()));
    }
    for (number, replica) in &new.replicas {
        let Some(before) = old.and_then(|old| old.replicas.get(number)) else {
            continue;
        };
        for (action, mut attributes) in backup_actions(&before.backup, &replica.backup) {
            attributes.insert("node", replica.hostname.clone());
            events.push((action, attributes));
        }
    }
    events
}

/// Returns the events for a change in the status of a repository's backups.
pub(super) fn backup_actions(old: &BackupStatus, new: &BackupStatus) -> Vec<(EventAction, Attributes)> {
    let error = |error: &str| Attributes::from([("error", error.to_owned())]);
    let mut events = Vec::new();
    let has_ended = old.attempted_at != new.attempted_at;
    if let Some(backup) = &new.last
        && has_ended
        && old.last != new.last
    {
        let attributes = [("backup", backup.id.clone()), ("store", new.store.clone())];
        events.push((EventAction::Backup, attributes.into()));
    }
    if new.failures > old.failures {
        events.push((EventAction::BackupFailed, error(&new.error)));
    }
    if new.late && !old.late {
        events.push((EventAction::BackupLate, Attributes::new()));
    }
    if new.stalled && !old.stalled {
        events.push((EventAction::BackupStalled, Attributes::new()));
    }
    if old.retention_error != new.retention_error && !new.retention_error.is_empty() {
        events.push((EventAction::RetentionFailed, error(&new.retention_error)));
    }
    if old.checked_at != new.checked_at && !new.check_error.is_empty() {
        events.push((EventAction::CheckFailed, error(&new.check_error)));
    }
    events
}

/// Returns the event for a restore or move that has just ended.
pub(super) fn operation_actions(
    old: &VolumeOperation,
    new: &VolumeOperation,
    hostname: String,
) -> Vec<(EventAction, Attributes)> {
    let action = match (new.kind, new.step) {
        _ if old.is_finished() => return Vec::new(),
        (OperationKind::Restore, OperationStep::Completed) => EventAction::Restore,
        (OperationKind::Restore, OperationStep::Failed) => EventAction::RestoreFailed,
        (OperationKind::Move, OperationStep::Completed) => EventAction::Move,
        (OperationKind::Move, OperationStep::Failed) => EventAction::MoveFailed,
        _ => return Vec::new(),
    };
    let mut attributes = Attributes::from([("node", hostname)]);
    if new.step == OperationStep::Failed {
        attributes.insert("error", new.error.clone());
    }
    if let [_, others @ ..] = new.volumes.as_slice()
        && !others.is_empty()
    {
        let names: Vec<_> = others.iter().map(|volume| volume.name.as_str()).collect();
        attributes.insert("with", names.join(","));
    }
    vec![(action, attributes)]
}

/// Returns an event for each volume that a node newly reports as evicted from its trash.
pub(super) fn evictions(change: &Event) -> Vec<ClusterEvent> {
    let (Object::Node(node), Some(Object::Node(old))) = (&change.object, &change.old) else {
        return Vec::new();
    };
    let is_known = |id: &String| {
        old.description
            .as_ref()
            .is_some_and(|old| old.evicted_volumes.contains_key(id))
    };
    let reported = node
        .description
        .iter()
        .flat_map(|description| &description.evicted_volumes);
    let event = |(id, name): (&String, &String)| ClusterEvent {
        index: change.index,
        wall: change.wall,
        action: EventAction::Evict,
        object: reference(EventSubject::Volume, name, name),
        related: vec![reference(EventSubject::Node, node.id.as_str(), hostname(node))],
        attributes: [("deleted", id.clone())].into(),
        labels: Arc::default(),
    };
    reported.filter(|(id, _)| !is_known(id)).map(event).collect()
}
