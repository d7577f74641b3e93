//! Converts API responses for the client: statuses to errors, messages to model types, and batches to lists.

use crate::{
    failure::{Hinted, hinted, root_cause},
    output::one_line,
    progress::WatchEvent,
    view,
};
use anyhow::{Context, Error, Result};
use shoal_api::{
    convert::error_details,
    v1::{self, ErrorCode, object::Object, watch_response::Response},
};
use shoal_core::model::{Resources, Task, Timestamp};
use shoal_docker_json::node::Reachability;
use std::collections::BTreeMap;
use tokio_stream::StreamExt;

/// Converts a gRPC status to an error with its field, message, additional field errors and hint.
pub(crate) fn rpc_error(status: tonic::Status) -> Error {
    // Only a locally created status has a source, which means that the connection broke.
    if let Some(source) = std::error::Error::source(&status) {
        // Detect a cut connection by the error kind, or else by rustls' "close_notify" message: HTTP/2
        // streams pass on only the text of that error.
        let was_closed = std::iter::successors(Some(source), |error| error.source())
            .filter_map(|error| error.downcast_ref::<std::io::Error>())
            .any(|error| error.kind() == std::io::ErrorKind::UnexpectedEof);
        let reason = if was_closed || root_cause(source).contains("close_notify") {
            "the other side closed it".to_owned()
        } else {
            root_cause(source)
        };
        return hinted(
            format!("the connection to the daemon broke: {reason}"),
            "It may just have ended or been restarted, or your rights have changed: try again. After a rotation of the \
             root CA, run `shoal context renew` first.",
        );
    }
    let details = error_details(&status);
    // The gate has shown these findings, and has asked if it could.
    let losses = details
        .findings
        .iter()
        .filter(|finding| finding.level() == v1::FindingLevel::Loss);
    match Vec::from_iter(losses.cloned()).as_slice() {
        [] => {}
        losses => return crate::journal::refusal(losses),
    }
    let mut message = String::new();
    if !details.field.is_empty() {
        message.push_str(&format!("{}: ", one_line(&details.field)));
    }
    message.push_str(&one_line(&details.message));
    for fault in details
        .faults
        .iter()
        .filter(|fault| fault.field != details.field || fault.message != details.message)
    {
        message.push_str(&format!(
            "\n{}: {}",
            one_line(&fault.field),
            one_line(&fault.message)
        ));
    }
    let hint = match details.code() {
        _ if !details.hint.is_empty() => one_line(&details.hint),
        ErrorCode::Stale => "It was modified concurrently. Run the command again.".to_owned(),
        ErrorCode::OutcomeUnknown => "The operation may or may not have been applied. Check, then run the command again.".to_owned(),
        ErrorCode::Unavailable => "The manager is unavailable or starting. Try again in a moment.".to_owned(),
        ErrorCode::Forbidden => "`shoal user whoami` shows your rights.".to_owned(),
        ErrorCode::Unauthenticated => {
            "The call needs an administrator: root or the group shoal on a manager's own socket, or an administrator's certificate.".to_owned()
        }
        _ => String::new(),
    };
    Hinted { message, hint }.into()
}

/// Returns whether the daemon does not serve this RPC.
pub(crate) fn is_unsupported(status: &tonic::Status) -> bool {
    error_details(status).code() == ErrorCode::Unsupported
}

/// Returns whether a retry may succeed: the connection broke, or the manager cannot serve requests right now.
pub(crate) fn is_transient(status: &tonic::Status) -> bool {
    let broke = std::error::Error::source(status).is_some();
    broke
        || matches!(
            error_details(status).code(),
            ErrorCode::NotLeader | ErrorCode::Unavailable
        )
}

/// Returns whether a write was based on an outdated version.
pub(crate) fn is_stale(status: &tonic::Status) -> bool {
    error_details(status).code() == ErrorCode::Stale
}

/// Returns whether the image was not found, or its registry denied access.
pub(crate) fn is_image_error(status: &tonic::Status) -> bool {
    error_details(status).code() == ErrorCode::Image
}

/// Collects the items of all batches of a list response.
pub(crate) async fn collect<Batch, Item>(
    mut stream: tonic::Streaming<Batch>,
    items: impl Fn(Batch) -> Vec<Item>,
) -> Result<Vec<Item>> {
    let mut all = Vec::new();
    while let Some(batch) = stream.next().await {
        all.extend(items(batch.map_err(rpc_error)?));
    }
    Ok(all)
}

pub(crate) fn service_summary(summary: v1::ServiceSummary) -> Result<view::service::Summary> {
    let proto = summary
        .service
        .context("the manager sent a summary without its service")?;
    Ok(view::service::Summary {
        service: proto.try_into()?,
        running: summary.running,
        desired: summary.desired,
        completed: summary.completed,
        previous: summary.previous.map(TryInto::try_into).transpose()?,
        stack: summary.stack_name,
    })
}

pub(crate) fn task_summary(summary: v1::TaskSummary) -> Result<view::task::Summary> {
    let proto = summary
        .task
        .context("the manager sent a summary without its task")?;
    let ports: Result<Vec<_>, _> = summary.ports.into_iter().map(TryInto::try_into).collect();
    Ok(view::task::Summary {
        task: proto.try_into()?,
        service_name: summary.service_name,
        node_name: summary.node_name,
        image: summary.image,
        ports: ports?,
        now: Timestamp(summary.now),
        job: summary.job,
    })
}

pub(crate) fn node_summary(summary: v1::NodeSummary) -> Result<view::node::Summary> {
    let reachability = match summary.reachability() {
        v1::ManagerReachability::Unreachable => Reachability::Unreachable,
        v1::ManagerReachability::Unknown => Reachability::Unknown,
        v1::ManagerReachability::Reachable if !summary.voter => Reachability::Joining,
        // It is unspecified for a worker.
        v1::ManagerReachability::Reachable | v1::ManagerReachability::Unspecified => Reachability::Reachable,
    };
    let proto = summary
        .node
        .context("the manager sent a summary without its node")?;
    Ok(view::node::Summary {
        reachability,
        node: proto.try_into()?,
        leader: summary.leader,
        is_self: summary.self_,
        handshakes: BTreeMap::new(),
        running_tasks: summary.running_tasks,
        reserved: summary.reserved.map(Resources::from).unwrap_or_default(),
    })
}

pub(crate) fn network_summary(summary: v1::NetworkSummary) -> Result<view::network::Summary> {
    let proto = summary
        .network
        .context("the manager sent a summary without its network")?;
    Ok(view::network::Summary {
        network: proto.try_into()?,
        stack: summary.stack_name,
        services: summary.services,
        tasks: summary.tasks,
    })
}

pub(crate) fn payload_summary(summary: v1::PayloadSummary) -> Result<view::payload::Summary> {
    let proto = summary
        .payload
        .context("the manager sent a summary without its payload")?;
    Ok(view::payload::Summary {
        payload: proto.try_into()?,
        services: summary.services,
        stack: summary.stack_name,
        content: None,
    })
}

/// Converts a watch response to the events that progress tracking needs.
pub(crate) fn watch_events(response: v1::WatchResponse) -> Result<Vec<WatchEvent>> {
    match response.response {
        Some(Response::Snapshot(batch)) => batch.objects.into_iter().filter_map(convert_object).collect(),
        Some(Response::Resync(_)) => Ok(vec![WatchEvent::Reset]),
        Some(Response::Events(batch)) => batch.events.into_iter().filter_map(convert_event).collect(),
        Some(Response::SnapshotEnd(_)) => Ok(vec![WatchEvent::SnapshotEnd]),
        None => Ok(Vec::new()),
    }
}

fn convert_event(event: v1::Event) -> Option<Result<WatchEvent>> {
    let removed = event.kind() == v1::EventKind::Removed;
    match (event.object?.object?, removed) {
        (Object::Service(service), true) => Some(Ok(WatchEvent::ServiceRemoved(service.id))),
        (Object::Task(proto), true) => Some(convert_task(proto).map(WatchEvent::TaskRemoved)),
        (object, _) => convert_object(v1::Object { object: Some(object) }),
    }
}

fn convert_object(object: v1::Object) -> Option<Result<WatchEvent>> {
    match object.object? {
        Object::Service(proto) => {
            let service = shoal_core::model::Service::try_from(proto);
            Some(service.map(Box::new).map(WatchEvent::Service).map_err(Error::new))
        }
        Object::Task(proto) => Some(convert_task(proto).map(WatchEvent::Task)),
        Object::Cluster(_)
        | Object::Network(_)
        | Object::Payload(_)
        | Object::PayloadVersion(_)
        | Object::User(_)
        | Object::HostCertificate(_)
        | Object::BackupStore(_)
        | Object::ClusterVolume(_)
        | Object::VolumeOperation(_)
        | Object::Node(_)
        | Object::Revision(_)
        | Object::Stack(_) => None,
    }
}

fn convert_task(proto: v1::Task) -> Result<Box<Task>> {
    Ok(Box::new(proto.try_into()?))
}
