//! Adds users' deploys and other changes to a timeline, from the audit log.

use super::{Timeline, stored_records};
use crate::audit::AuditLog;
use shoal_api::{
    audit::MAX_RECORDS,
    v1::{self, audit_server::Audit as _},
};
use tonic::Request;

/// What the object of a call is.
#[derive(Clone, Copy, PartialEq)]
enum Object {
    Services,
    /// Services, each with a number of replicas.
    ScaledServices,
    /// A stack, with the changes to its services in the details.
    Deploy,
    Stack,
}

/// The calls that change services, each with the kind of its entry and its description.
const CALLS: [(&str, Object, &str, &str); 10] = [
    ("Control/CreateService", Object::Services, "deploy", "created"),
    ("Control/UpdateService", Object::Services, "deploy", "updated"),
    (
        "Control/RollbackService",
        Object::Services,
        "deploy",
        "rolled back",
    ),
    ("Control/DeployStack", Object::Deploy, "deploy", "deployed"),
    ("Control/RollbackStack", Object::Deploy, "deploy", "rolled back"),
    (
        "Control/ScaleServices",
        Object::ScaledServices,
        "change",
        "scaled to",
    ),
    ("Control/ChangeServices", Object::Services, "change", "changed"),
    (
        "Routing/Promote",
        Object::Services,
        "change",
        "promoted the canaries",
    ),
    ("Routing/SetMaintenance", Object::Stack, "change", "maintenance"),
    ("Automation/ChangeJob", Object::Services, "change", "job"),
];

/// How long a call may have taken before it created a service. An earlier call was about another one of that name.
const CREATION_NANOS: i64 = 60_000_000_000;

/// Returns the successful calls about the timeline's services. The name of a stack is a part of theirs.
pub(super) async fn read(audit: &AuditLog, timeline: &Timeline) -> Option<v1::AuditRecords> {
    let service = timeline
        .services
        .values()
        .next()
        .map(|service| &service.spec.name);
    let query = v1::AuditQuery {
        since: Some((timeline.created_at() - CREATION_NANOS).max(*timeline.range.start())),
        until: timeline.range.end().checked_add(1),
        object: timeline.stack.as_ref().or(service)?.clone(),
        result: "ok".to_owned(),
        ..v1::AuditQuery::default()
    };
    Some(audit.list(Request::new(query)).await.ok()?.into_inner())
}

pub(super) fn add(timeline: &mut Timeline, found: Option<v1::AuditRecords>) {
    if found
        .as_ref()
        .is_none_or(|found| !found.warnings.is_empty() || found.records.len() >= MAX_RECORDS as usize)
    {
        timeline
            .warn("some deploys may be missing, because only a part of the audit log was read".to_owned());
    }
    for mut record in found.unwrap_or_default().records {
        let Some((_, object, kind, action)) = CALLS.iter().find(|(call, ..)| *call == record.call) else {
            continue;
        };
        stored_records::complete(
            &mut record,
            timeline.services.values().map(|service| &service.spec.name),
        );
        for (service, details) in concerns(timeline, &record, *object) {
            let separator = if details.is_empty() { "" } else { ": " };
            timeline.response.entries.push(v1::TimelineEntry {
                wall: record.wall,
                kind: (*kind).to_owned(),
                detail: format!("{action}{separator}{details}"),
                service,
                user: record.user.clone(),
                commit: record.commit.clone(),
                ..v1::TimelineEntry::default()
            });
        }
    }
}

/// Returns the timeline's services that a call has changed, or no name for the stack, each with only its own details.
fn concerns<'a>(timeline: &Timeline, record: &'a v1::AuditRecord, object: Object) -> Vec<(String, &'a str)> {
    let names = timeline.services.values().map(|service| &service.spec.name);
    let details = record.details.as_str();
    let is_named = |name: &String| record.object.split(' ').any(|word| word == name);
    let own_changes = |name: &String| Some((name.clone(), record.services.get(name)?.as_str()));
    match object {
        Object::Services => names
            .filter(|name| is_named(name))
            .map(|name| (name.clone(), details))
            .collect(),
        Object::ScaledServices => names.filter_map(own_changes).collect(),
        _ if !timeline.stack.as_ref().is_some_and(is_named) || record.is_plan || details.is_empty() => {
            Vec::new()
        }
        Object::Deploy if !timeline.is_whole_stack => names.filter_map(own_changes).collect(),
        Object::Deploy | Object::Stack => vec![(String::new(), details)],
    }
}
