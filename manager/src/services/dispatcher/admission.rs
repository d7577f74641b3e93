//! Checks a node's hello: its version, name and address, and whether the state that it holds is in this cluster's past.
//!
//! A node never gets older assignments from a manager that lags behind. If the whole cluster is behind the node, or has
//! reached the same position by another history, the managers were restored from a backup and the node starts over.

use crate::{driver::Handle, services::read_failed};
use shoal_api::{
    convert::{Details, Malformed, status},
    limits::MIN_API_VERSION,
    v1::{self, ErrorCode, Hello, SessionUp, session_up::Up},
};
use shoal_core::{
    dispatcher::Position,
    model::{NodeDescription, NodeId},
    node_identity,
    store::{ENTRY_VERSION, StoreView},
    validate,
};
use tonic::{Status, Streaming};

/// The first model version whose workers understand `Welcome.history_changed`.
const FOLLOWS_RESTORES: u32 = 12;

/// How a session begins.
pub(super) struct Admitted {
    pub(super) description: NodeDescription,
    /// The position from which a diff is enough.
    pub(super) resume_from: Option<Position>,
    pub(super) history_changed: bool,
}

/// Reads the node's first message and admits or refuses the session.
pub(super) async fn admit(
    handle: &Handle,
    node: &NodeId,
    up: &mut Streaming<SessionUp>,
) -> Result<Admitted, Status> {
    let mut hello = read_hello(up).await?;
    let description = hello.description.take().ok_or_else(|| "is missing".to_owned());
    let description = description
        .and_then(checked)
        .map_err(|reason| status(Details::of(ErrorCode::Invalid, reason).with_field("hello.description")))?;
    let held = Position::from(hello.held.unwrap_or_default());
    let seen = held.max(hello.membership.unwrap_or_default().into());
    let mut view = handle.view();
    if Position::of(&view) < seen {
        view = handle.read_index().await.map_err(|error| read_failed(&error))?;
    }
    let here = Position::of(&view);
    // Managers of an older epoch may be the ones that `cluster recover` left behind.
    if here < seen && (here.epoch < seen.epoch || description.model_version < FOLLOWS_RESTORES) {
        return Err(behind(here, seen));
    }
    if view.node(node).is_none() {
        let details = Details::of(ErrorCode::Forbidden, format!("node {node} is not in the cluster"));
        return Err(status(
            details.with_hint("it was removed: join again with a token"),
        ));
    }
    check_identity(&view, node, &description.hostname, &description.address)
        .map_err(|reason| status(Details::of(ErrorCode::Conflict, reason)))?;
    let ours = handle
        .history_at(held.index)
        .filter(|_| held.epoch == here.epoch && hello.history != 0);
    let history_changed = here < seen || ours.is_some_and(|ours| ours != hello.history);
    let resumes = hello.resume_version == ENTRY_VERSION && ours.is_some() && !history_changed;
    Ok(Admitted {
        description,
        resume_from: resumes.then_some(held),
        history_changed,
    })
}

/// Returns the reason and the remedy in one text, which `cluster info` shows on the node.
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
pub(super) fn checked(description: v1::NodeDescription) -> Result<NodeDescription, String> {
    let description = description.try_into().map_err(|e: Malformed| e.to_string())?;
    match validate::description(&description).first() {
        None => Ok(description),
        Some(fault) => Err(format!("{}: {}", fault.field, fault.message)),
    }
}

async fn read_hello(up: &mut Streaming<SessionUp>) -> Result<Hello, Status> {
    let Some(Up::Hello(hello)) = up.message().await?.and_then(|message| message.up) else {
        return Err(status(
            Details::of(ErrorCode::Invalid, "expected hello first").with_field("hello"),
        ));
    };
    let found = hello.api_version;
    if found < MIN_API_VERSION {
        let message = format!("expected version {MIN_API_VERSION} of the wire or newer, found {found}");
        return Err(status(
            Details::of(ErrorCode::Unsupported, message)
                .with_field("hello.api_version")
                .with_hint("upgrade shoald on the node"),
        ));
    }
    Ok(hello)
}

fn behind(here: Position, seen: Position) -> Status {
    let message = format!(
        "the node has assignments of epoch {}, index {}; the cluster is at epoch {}, index {}",
        seen.epoch, seen.index, here.epoch, here.index
    );
    let hint = "was a manager's state restored from a copy? `shoal cluster recover` begins a new epoch";
    status(Details::of(ErrorCode::Unavailable, message).with_hint(hint))
}
