//! Validates the first message (`Hello`) of a node's session: its version, name and address, and whether its
//! assignments come from this cluster's log.
//!
//! A lagging manager catches up first, so that it never sends a node older assignments. If the whole cluster
//! is behind the node, or has different entries at the same index, the managers were restored from a backup,
//! and the node gets all its assignments again.

use crate::{
    driver::DriverHandle,
    routing::NodeRouter,
    services::{read_error_status, refusal_status},
};
use shoal_api::{
    convert::{Details, Malformed, status},
    limits::MIN_API_VERSION,
    v1::{self, ErrorCode, Hello, SessionUp, session_up::Up},
};
use shoal_core::{
    model::{NodeDescription, NodeId, NodeState, reason_texts},
    plan::{
        dispatcher::{Position, TABLES_VERSION},
        upgrade,
    },
    request::{
        rejection::{Rejection, RejectionCode, RejectionSubject},
        validate,
    },
    store::{StoreView, node_identity},
};
use tonic::{Status, Streaming};

/// The longest wait for the original of a suspected clone. A worker waits five seconds for its welcome.
const CLONE_PROBE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(3);

/// The parameters of an admitted session.
pub(super) struct AdmittedSession {
    pub(super) description: NodeDescription,
    /// The log position of the assignments that the node already has, if a diff from there is enough.
    pub(super) resume_from: Option<Position>,
    pub(super) history_changed: bool,
}

/// Reads the node's first message and admits or rejects the session.
pub(super) async fn admit(
    handle: &DriverHandle,
    nodes: &NodeRouter,
    node: &NodeId,
    up: &mut Streaming<SessionUp>,
) -> Result<AdmittedSession, Status> {
    let mut hello = read_hello(up).await?;
    let description = hello.description.take().ok_or_else(|| "is missing".to_owned());
    let description = description
        .and_then(parse_description)
        .map_err(|reason| status(Details::new(ErrorCode::Invalid, reason).with_field("hello.description")))?;
    let subject = format!("node {}", description.hostname);
    upgrade::check_release(&subject, description.model_version).map_err(refusal_status)?;
    let held = Position::from(hello.held.unwrap_or_default());
    let seen = held.max(hello.membership.unwrap_or_default().into());
    let mut view = handle.view();
    // A node with a session leaves its failed tasks to the managers, which cannot replace them without a leader.
    let is_leaderless = handle.leader().borrow().leader.is_none();
    if is_leaderless || Position::of(&view) < seen {
        view = handle
            .read_index()
            .await
            .map_err(|error| read_error_status(&error))?;
    }
    upgrade::check_managers(&view, |manager| manager.id == *nodes.own()).map_err(refusal_status)?;
    let local = Position::of(&view);
    // `cluster recover` may have left these managers behind, if the node has seen a newer epoch.
    if local.epoch < seen.epoch {
        return Err(behind_error(local, seen));
    }
    if view.node(node).is_none() {
        let details = Details::new(ErrorCode::Forbidden, format!("node {node} is not in the cluster"));
        return Err(status(
            details.with_hint("it was removed: join again with a token"),
        ));
    }
    if hello.membership.is_none() {
        check_not_cloned(nodes, &view, node, &description.address).await?;
    }
    check_identity(&view, node, &description.hostname, &description.address)
        .map_err(|reason| status(Details::new(ErrorCode::Conflict, reason)))?;
    let local_history = if held.epoch == local.epoch && hello.history != 0 {
        handle.history_at(held.index)
    } else {
        None
    };
    let history_changed =
        local < seen || local_history.is_some_and(|local_history| local_history != hello.history);
    let resumes = hello.resume_version == TABLES_VERSION && local_history.is_some() && !history_changed;
    Ok(AdmittedSession {
        description,
        resume_from: resumes.then_some(held),
        history_changed,
    })
}

/// Rejects the first session of a daemon at a new address, if another daemon still answers for the node.
async fn check_not_cloned(
    nodes: &NodeRouter,
    view: &StoreView,
    id: &NodeId,
    address: &str,
) -> Result<(), Status> {
    let ready = view.node(id).filter(|it| it.status.state == NodeState::Ready);
    let Some(known) = ready
        .and_then(|it| it.description.as_ref())
        .filter(|it| it.address != address)
    else {
        return Ok(());
    };
    // A node that has merely moved must not miss its heartbeats meanwhile.
    let limit = super::heartbeat_period(view).min(CLONE_PROBE_TIMEOUT);
    let Ok(Ok(info)) = tokio::time::timeout(limit, nodes.client(id).info(v1::InfoRequest {})).await else {
        nodes.disconnect(id);
        return Ok(());
    };
    if info
        .into_inner()
        .description
        .is_none_or(|it| it.address == address)
    {
        return Ok(());
    }
    tracing::warn!(
        node = known.hostname,
        address,
        "refusing a clone of a running node"
    );
    let message = format!(
        "{} of node {}, which runs at {}",
        reason_texts::CLONED,
        known.hostname,
        known.address
    );
    Err(refusal_status(
        Rejection::new(RejectionCode::Forbidden, message).about(RejectionSubject::CLONE, &known.hostname),
    ))
}

/// Checks that the node's name and address are unique. The error combines reason and remedy, and `cluster
/// info` shows it on the node.
pub(super) fn check_identity(
    view: &StoreView,
    node: &NodeId,
    hostname: &str,
    address: &str,
) -> Result<(), String> {
    node_identity::check(view, node, hostname, address)
        .map_err(|refusal| format!("{}; {}", refusal.message, refusal.hint.unwrap_or_default()))
}

/// Parses and validates a description.
pub(super) fn parse_description(description: v1::NodeDescription) -> Result<NodeDescription, String> {
    let description = description.try_into().map_err(|e: Malformed| e.to_string())?;
    match validate::description(&description).first() {
        None => Ok(description),
        Some(fault) => Err(format!("{}: {}", fault.field, fault.message)),
    }
}

async fn read_hello(up: &mut Streaming<SessionUp>) -> Result<Hello, Status> {
    let Some(Up::Hello(hello)) = up.message().await?.and_then(|message| message.up) else {
        return Err(status(
            Details::new(ErrorCode::Invalid, "expected hello first").with_field("hello"),
        ));
    };
    let found = hello.api_version;
    if found < MIN_API_VERSION {
        let message = format!("expected wire version {MIN_API_VERSION} or newer, found {found}");
        return Err(status(
            Details::new(ErrorCode::Unsupported, message)
                .with_field("hello.api_version")
                .with_hint("upgrade shoald on the node"),
        ));
    }
    Ok(hello)
}

fn behind_error(local: Position, seen: Position) -> Status {
    let message = format!(
        "the node has assignments of epoch {}, index {}; the cluster is at epoch {}, index {}",
        seen.epoch, seen.index, local.epoch, local.index
    );
    let hint = "was a manager's state restored from a copy? `shoal cluster recover` begins a new epoch";
    status(Details::new(ErrorCode::Unavailable, message).with_hint(hint))
}
