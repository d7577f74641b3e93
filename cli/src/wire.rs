//! The border to the wire: refusals as errors, messages as nouns, batches as lists.
//!
//! Nothing beyond this file looks into a status; verbs build requests and read answers.

use crate::{
    failure::{Hinted, hinted, innermost},
    output::one_line,
    progress::Seen,
    view::{self, node::Reachability},
};
use anyhow::{Context, Error, Result};
use shoal_api::{
    convert::details_of,
    v1::{self, ErrorCode, object::Object, watch_response::Response},
};
use shoal_core::model::{Resources, Task, Timestamp};
use std::collections::BTreeMap;
use tokio_stream::StreamExt;

/// A manager's refusal as an error: the field, the message, further faults, the hint.
pub(crate) fn refused(status: tonic::Status) -> Error {
    // Only what this side made has a source: the connection broke.
    if let Some(source) = std::error::Error::source(&status) {
        // HTTP/2 streams pass on only the text of rustls' error for a connection that was cut.
        let was_closed = std::iter::successors(Some(source), |error| error.source())
            .filter_map(|error| error.downcast_ref::<std::io::Error>())
            .any(|error| error.kind() == std::io::ErrorKind::UnexpectedEof);
        let reason = if was_closed || innermost(source).contains("close_notify") {
            "the other side closed it".to_owned()
        } else {
            innermost(source)
        };
        return hinted(
            format!("the connection to the daemon broke: {reason}"),
            "It may just have ended or been restarted: try again.",
        );
    }
    let details = details_of(&status);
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
        ErrorCode::Stale => "Somebody changed it meanwhile. Run the command again.".to_owned(),
        ErrorCode::OutcomeUnknown => "It may or may not have been carried out. Look, then run the command again.".to_owned(),
        ErrorCode::Unavailable => "The manager went away or is starting. Try again in a moment.".to_owned(),
        ErrorCode::Forbidden | ErrorCode::Unauthenticated => {
            "The call needs an administrator: root or the group shoal on a manager's own socket, or an administrator's certificate.".to_owned()
        }
        _ => String::new(),
    };
    Hinted { message, hint }.into()
}

/// A call that the one who was asked does not serve.
pub(crate) fn is_unserved(status: &tonic::Status) -> bool {
    details_of(status).code() == ErrorCode::Unsupported
}

/// A refusal that says nothing about the request: the connection broke, or that manager cannot answer now.
pub(crate) fn is_passing(status: &tonic::Status) -> bool {
    let broke = std::error::Error::source(status).is_some();
    broke
        || matches!(
            details_of(status).code(),
            ErrorCode::NotLeader | ErrorCode::Unavailable
        )
}

/// A write made from a version that is no longer the current one.
pub(crate) fn is_stale(status: &tonic::Status) -> bool {
    details_of(status).code() == ErrorCode::Stale
}

/// An image that was not found, or that its registry does not give.
pub(crate) fn lacks_image(status: &tonic::Status) -> bool {
    details_of(status).code() == ErrorCode::Image
}

/// All batches of a listing.
pub(crate) async fn collect<Batch, Item>(
    mut stream: tonic::Streaming<Batch>,
    items: impl Fn(Batch) -> Vec<Item>,
) -> Result<Vec<Item>> {
    let mut all = Vec::new();
    while let Some(batch) = stream.next().await {
        all.extend(items(batch.map_err(refused)?));
    }
    Ok(all)
}

pub(crate) fn service_summary(summary: v1::ServiceSummary) -> Result<view::service::Summary> {
    let found = summary
        .service
        .context("the manager sent a summary without its service")?;
    Ok(view::service::Summary {
        service: found.try_into()?,
        running: summary.running,
        desired: summary.desired,
        completed: summary.completed,
        stack: summary.stack_name,
    })
}

pub(crate) fn task_summary(summary: v1::TaskSummary) -> Result<view::task::Summary> {
    let found = summary
        .task
        .context("the manager sent a summary without its task")?;
    let ports: Result<Vec<_>, _> = summary.ports.into_iter().map(TryInto::try_into).collect();
    Ok(view::task::Summary {
        task: found.try_into()?,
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
        // Managers of earlier releases were alone.
        v1::ManagerReachability::Reachable | v1::ManagerReachability::Unspecified => Reachability::Reachable,
    };
    let found = summary
        .node
        .context("the manager sent a summary without its node")?;
    Ok(view::node::Summary {
        reachability,
        node: found.try_into()?,
        leader: summary.leader,
        own: summary.self_,
        handshakes: BTreeMap::new(),
        running_tasks: summary.running_tasks,
        reserved: summary.reserved.map(Resources::from).unwrap_or_default(),
    })
}

pub(crate) fn network_summary(summary: v1::NetworkSummary) -> Result<view::network::Summary> {
    let found = summary
        .network
        .context("the manager sent a summary without its network")?;
    Ok(view::network::Summary {
        network: found.try_into()?,
        stack: summary.stack_name,
        services: summary.services,
        tasks: summary.tasks,
    })
}

pub(crate) fn payload_summary(summary: v1::PayloadSummary) -> Result<view::payload::Summary> {
    let found = summary
        .payload
        .context("the manager sent a summary without its payload")?;
    Ok(view::payload::Summary {
        payload: found.try_into()?,
        services: summary.services,
        stack: summary.stack_name,
        content: None,
    })
}

/// What of a watch's message progress looks at.
pub(crate) fn seen_of(response: v1::WatchResponse) -> Result<Vec<Seen>> {
    match response.response {
        Some(Response::Snapshot(batch)) => batch.objects.into_iter().filter_map(present).collect(),
        Some(Response::Resync(_)) => Ok(vec![Seen::Reset]),
        Some(Response::Events(batch)) => batch.events.into_iter().filter_map(event).collect(),
        Some(Response::SnapshotEnd(end)) => Ok(vec![Seen::SnapshotEnd {
            now: Timestamp(end.now),
        }]),
        None => Ok(Vec::new()),
    }
}

fn event(event: v1::Event) -> Option<Result<Seen>> {
    let removed = event.kind() == v1::EventKind::Removed;
    match (event.object?.object?, removed) {
        (Object::Service(service), true) => Some(Ok(Seen::ServiceRemoved(service.id))),
        (Object::Task(found), true) => Some(task(found).map(Seen::TaskRemoved)),
        (object, _) => present(v1::Object { object: Some(object) }),
    }
}

fn present(object: v1::Object) -> Option<Result<Seen>> {
    match object.object? {
        Object::Service(found) => {
            let service = shoal_core::model::Service::try_from(found);
            Some(service.map(Box::new).map(Seen::Service).map_err(Error::new))
        }
        Object::Task(found) => Some(task(found).map(Seen::Task)),
        Object::Cluster(_)
        | Object::Network(_)
        | Object::Payload(_)
        | Object::PayloadVersion(_)
        | Object::User(_)
        | Object::Node(_)
        | Object::Revision(_)
        | Object::Stack(_) => None,
    }
}

fn task(found: v1::Task) -> Result<Box<Task>> {
    Ok(Box::new(found.try_into()?))
}
