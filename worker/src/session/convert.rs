//! Converts between the cluster's dispatcher types and the worker's own. `shoal_api` converts the protobuf
//! messages.
//!
//! Used by the session. It does not repeat the validation of those conversions.

use crate::session::board::PostedReport;
use crate::tasks::assignment::{AssignedTask, AssignmentUpdate, Position, TaskProgress};
use shoal_core::model::{ContainerIdFormat, TaskStatus, Timestamp, Wait, task_of_container};
use shoal_core::plan::dispatcher::{self, Assignments, TaskAssignment, TaskReport};

pub(crate) fn position(position: dispatcher::Position) -> Position {
    Position {
        epoch: position.epoch,
        index: position.index,
    }
}

pub(crate) fn update(assignments: Assignments) -> AssignmentUpdate {
    let at = position(assignments.position);
    let tasks = assignments.tasks.into_iter().map(assigned).collect();
    let tables = assignments.tables;
    match assignments.prev {
        None => AssignmentUpdate::Full { at, tasks, tables },
        Some(prev) => AssignmentUpdate::Diff {
            prev: position(prev),
            at,
            changed: tasks,
            removed: assignments.removed,
            tables,
        },
    }
}

fn assigned(assignment: TaskAssignment) -> AssignedTask {
    let task = assignment.task;
    // The resolved networks are in the same order as the spec's.
    let uses = assignment.spec.networks.iter().zip(&assignment.networks);
    let chosen =
        uses.filter_map(|(network_use, resolved)| Some((resolved.network.clone(), network_use.mac_address?)));
    let reported = task.status.container.as_deref().and_then(task_of_container);
    AssignedTask {
        // Infer the ID format from the container ID that the managers know. This matters only if the worker
        // has lost its stored assignment, whose value otherwise replaces this one.
        legacy_container_id: matches!(reported, Some((_, _, ContainerIdFormat::Legacy))),
        mac_addresses: chosen.collect(),
        writer_limits: assignment.writer_limits,
        keeps_anonymous_volumes: assignment.keeps_anonymous_volumes,
        is_provisional: task.is_provisional,
        payloads: assignment.payloads,
        id: task.id,
        service: task.service,
        revision: task.revision,
        service_name: assignment.service_name,
        stack_name: assignment.stack_name,
        service_labels: assignment.service_labels,
        service_lifecycle: assignment.service_lifecycle,
        slot: task.slot,
        desired: task.desired,
        spec: assignment.spec,
        ports: assignment.ports,
        attachments: task.attachments,
        network_container: task.network_container,
        own: assignment.standalone,
        depends_on: assignment.depends_on,
        data: assignment.data,
        hold: assignment.hold,
        known: TaskProgress {
            attempt: task.status.attempt,
            state: task.status.state,
        },
    }
}

pub(crate) fn report(posted: &PostedReport) -> TaskReport {
    let report = &posted.report;
    let status = TaskStatus {
        state: report.state,
        attempt: report.attempt,
        message: report.message.clone(),
        error: report.error.clone(),
        exit_code: report.exit_code,
        container: Some(posted.container.to_string()),
        pid: report.pid,
        reason: report.reason,
        oom_kills: posted.oom_kills,
        listening: posted.listening.clone(),
        has_anonymous_volumes: report.has_anonymous_volumes,
        // The managers fill in `at` and `started`.
        at: Timestamp::ZERO,
        started: None,
        wall: posted.wall,
    };
    let wait = report.wait.map(|code| Wait {
        code,
        since: Timestamp::ZERO,
        detail: report.message.clone(),
        cause: None,
        blocker: report.blocker.clone(),
    });
    TaskReport {
        task: posted.task.id.clone(),
        status,
        wait,
    }
}
