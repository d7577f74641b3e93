//! Decides which releases can be in one cluster, and when an upgraded cluster moves to the newest entry format. Until
//! then, it can go back to the previous release.
//!
//! The move, called finalisation, happens on request, or once every node has run this release for a week. The week is
//! measured in cluster time, so a wrong clock cannot end it. The leader records its start in each upgraded node's
//! description, which a node that goes back replaces.

use crate::{
    model::{Node, NodeDescription, NodeState, Timestamp},
    request::rejection::{Rejection, RejectionCode},
    store::{
        ENTRY_VERSION, StoreView,
        format::{PREVIOUS_RELEASE, PREVIOUS_RELEASE_NAME, RELEASES},
    },
};
use std::time::Duration;

/// How long all nodes must have run this release before the upgrade is finalised without a request.
pub const FINALIZE_AFTER: Duration = Duration::from_secs(7 * 24 * 3600);

/// Maximum number of nodes that a message names.
const MAX_LISTED: usize = 5;

/// Returns whether the cluster has not moved to the newest format yet. A new cluster starts with it.
pub fn is_pending(view: &StoreView) -> bool {
    view.version() < ENTRY_VERSION && view.cluster().is_some()
}

/// Returns the nodes that last ran an older release.
pub fn outdated_nodes(view: &StoreView) -> impl Iterator<Item = &Node> {
    view.nodes().map(AsRef::as_ref).filter(|node: &&Node| {
        let worker = node
            .description
            .iter()
            .map(|description| description.model_version);
        let manager = node.manager.iter().map(|manager| manager.entry_version);
        worker.chain(manager).any(|supported| supported < ENTRY_VERSION)
    })
}

/// Returns whether the cluster and the node know provisional tasks, and the ports on which tasks listen.
pub(crate) fn supports_releases(view: &StoreView, node: &Node) -> bool {
    let described = node.description.as_ref();
    view.version() >= RELEASES && described.is_some_and(|described| described.model_version >= RELEASES)
}

/// Returns when a pending upgrade is finalised without a request, or `None` while a node runs an older release or
/// a manager is down.
pub fn finalizes_at(view: &StoreView) -> Option<Timestamp> {
    let latest = deadlines(view).try_fold(None, |latest, deadline| Some(latest.max(Some(deadline?))));
    let latest = latest.flatten()?;
    (is_pending(view) && absent_managers(view).next().is_none()).then_some(latest)
}

/// Returns whether a pending upgrade must be finalised now.
pub fn is_due(view: &StoreView, now: Timestamp) -> bool {
    // The leader asks after every input. Testing the nodes one by one usually stops at the first.
    is_pending(view)
        && deadlines(view).all(|deadline| deadline.is_some_and(|it| it <= now))
        && finalizes_at(view).is_some()
}

/// Returns the rejection of a `feature` that needs the newest format, and names the next step.
pub fn unsupported(feature: &str) -> Rejection {
    let message = format!("the cluster's upgrade is not finalised, so it does not support {feature}");
    Rejection::new(RejectionCode::Unsupported, message).with_hint(
        "once all managers are upgraded, run `shoal cluster finalize`; the upgrade then cannot be undone",
    )
}

/// Rejects a program that is older than the previous release. `supported` is its newest format, and `subject` names it.
pub fn check_release(subject: &str, supported: u32) -> Result<(), Rejection> {
    if supported >= PREVIOUS_RELEASE {
        return Ok(());
    }
    // The message has the remedy, because a node logs no hint.
    let message = format!(
        "{subject} runs a release of Shoal before {PREVIOUS_RELEASE_NAME}; upgrade every node to \
         {PREVIOUS_RELEASE_NAME} first, and only then to a later release"
    );
    Err(Rejection::new(RejectionCode::Unsupported, message))
}

/// Rejects a store that cannot be raised to the previous release's format, because one of the other managers could not
/// read it. `is_own` recognises the caller's node, whose record may be outdated.
pub fn check_managers(view: &StoreView, is_own: impl Fn(&Node) -> bool) -> Result<(), Rejection> {
    if view.version() >= PREVIOUS_RELEASE {
        return Ok(());
    }
    for node in view.managers().filter(|node| !is_own(node)) {
        if let Some(manager) = &node.manager {
            check_release(&format!("manager {}", node.name()), manager.entry_version)?;
        }
    }
    Ok(())
}

/// Checks a request to finalise the upgrade. `supported` is the newest format that all Raft members have reported.
pub(crate) fn check_finalize(view: &StoreView, supported: u32) -> Result<(), Rejection> {
    let outdated = list_names(
        outdated_nodes(view)
            .filter(|it| it.manager.is_some())
            .map(Node::name),
    );
    let absent = list_names(absent_managers(view).map(Node::name));
    let (message, hint) = if supported < ENTRY_VERSION && outdated.is_empty() {
        (
            "a joining manager has not reported its version".to_owned(),
            "try again",
        )
    } else if supported < ENTRY_VERSION {
        (
            format!("these managers run an older version of Shoal: {outdated}"),
            "upgrade or demote them first",
        )
    } else if is_pending(view) && !absent.is_empty() {
        (
            format!("these managers are down, so their version is unknown: {absent}"),
            "start, unlock or remove them first",
        )
    } else {
        return Ok(());
    };
    Err(Rejection::new(RejectionCode::Conflict, message).with_hint(hint))
}

/// Checks that a node whose release supports formats up to `supported` can be a manager.
pub(crate) fn check_manager(view: &StoreView, node: &Node, supported: u32) -> Result<(), Rejection> {
    check_release(&format!("node {}", node.name()), supported)?;
    if supported >= view.version() {
        return Ok(());
    }
    let message = format!(
        "node {} runs an older version of Shoal, which cannot be a manager of a cluster in entry format {}",
        node.name(),
        view.version()
    );
    Err(Rejection::new(RejectionCode::Conflict, message).with_hint("upgrade it first"))
}

/// Joins the names of nodes, and counts those beyond the first few.
pub fn list_names<'a>(mut names: impl Iterator<Item = &'a str>) -> String {
    let listed = Vec::from_iter(names.by_ref().take(MAX_LISTED)).join(", ");
    match names.count() {
        0 => listed,
        others => format!("{listed} and {others} more"),
    }
}

/// Records in a node's report since when the node has run this release, if the upgrade is pending.
pub(crate) fn stamp(
    view: &StoreView,
    stored: Option<&NodeDescription>,
    reported: &mut NodeDescription,
    now: Timestamp,
) {
    let is_upgraded = view.version() == PREVIOUS_RELEASE && reported.model_version >= ENTRY_VERSION;
    reported.upgraded_at = is_upgraded.then(|| stored.and_then(upgraded_at).unwrap_or(now));
}

/// Returns whether an upgraded node's week has not begun, because a leader of the last release stored its report.
pub(crate) fn lacks_stamp(view: &StoreView, stored: &NodeDescription) -> bool {
    view.version() == PREVIOUS_RELEASE
        && stored.model_version >= ENTRY_VERSION
        && upgraded_at(stored).is_none()
}

/// Returns the managers that have stopped reporting. They may have gone back to the last release since.
fn absent_managers(view: &StoreView) -> impl Iterator<Item = &Node> {
    let managers = view.managers().map(AsRef::as_ref);
    managers.filter(|it: &&Node| it.description.is_some() && it.status.state != NodeState::Ready)
}

/// Returns for each node that has ever connected when its week ends, or `None` if it runs an older release.
fn deadlines(view: &StoreView) -> impl Iterator<Item = Option<Timestamp>> {
    let descriptions = view.nodes().filter_map(|node| node.description.as_ref());
    descriptions.map(|it| Some(upgraded_at(it)?.after(FINALIZE_AFTER)))
}

fn upgraded_at(description: &NodeDescription) -> Option<Timestamp> {
    if description.model_version >= ENTRY_VERSION {
        description.upgraded_at
    } else {
        None
    }
}
