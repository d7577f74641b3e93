//! Decides when an upgraded cluster moves to the newest entry format. Until then, it can go back to the last release.
//!
//! The move, called finalisation, happens on request, or once every node has run this release for a week. The week is
//! measured in cluster time, so a wrong clock cannot end it. The old format has no field for its start, so the leader
//! adds an engine label to each upgraded node's description. A node that goes back replaces that description, and
//! with it the label.

use crate::{
    model::{Node, NodeDescription, NodeState, ServiceSpec, Timestamp},
    request::rejection::{Rejection, RejectionCode},
    store::{Change, ENTRY_VERSION, OLDEST_VERSION, Object, StoreView, format},
};
use std::time::Duration;

/// How long all nodes must have run this release before the upgrade is finalised without a request.
pub const FINALIZE_AFTER: Duration = Duration::from_secs(7 * 24 * 3600);

/// The engine label with the cluster time, in nanoseconds, since which a node has run this release.
const SINCE_LABEL: &str = "shoal.upgraded-at";

/// Maximum number of nodes that a message names.
const MAX_LISTED: usize = 5;

/// Returns whether the cluster has not moved to the newest format yet. A new cluster starts with it.
pub fn is_pending(view: &StoreView) -> bool {
    view.version() < ENTRY_VERSION && view.cluster().is_some()
}

/// Returns the nodes that last ran an older release.
pub fn outdated_nodes(view: &StoreView) -> impl Iterator<Item = &Node> {
    nodes_older_than(view, ENTRY_VERSION)
}

/// Returns when a pending upgrade is finalised without a request, or `None` while a node runs an older release or
/// a manager is down.
pub fn finalizes_at(view: &StoreView) -> Option<Timestamp> {
    let latest = deadlines(view).try_fold(None, |latest, deadline| Some(latest.max(Some(deadline?))));
    latest
        .flatten()
        .filter(|_| is_pending(view) && absent_managers(view).next().is_none())
}

/// Returns whether a pending upgrade must be finalised now.
pub fn is_due(view: &StoreView, now: Timestamp) -> bool {
    // The leader asks after every input. Testing the nodes one by one usually stops at the first.
    is_pending(view)
        && deadlines(view).all(|deadline| deadline.is_some_and(|it| it <= now))
        && finalizes_at(view).is_some()
}

/// Returns the rejection of a `feature` that needs a newer format than the cluster's `version`, and names the next step.
pub fn unsupported(version: u32, feature: &str) -> Rejection {
    let (reason, hint) = match version < format::PREVIOUS_RELEASE {
        true => (
            "a manager runs an older version of Shoal",
            "upgrade all managers first",
        ),
        false => (
            "the cluster's upgrade is not finalised",
            "once all managers are upgraded, run `shoal cluster finalize`; the upgrade then cannot be undone",
        ),
    };
    Rejection::new(
        RejectionCode::Unsupported,
        format!("{reason}, so it does not support {feature}"),
    )
    .with_hint(hint)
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
    if supported.max(OLDEST_VERSION) >= view.version() {
        return Ok(());
    }
    let message = format!(
        "node {} runs an older version of Shoal, which cannot be a manager of a cluster in entry format {}",
        node.name(),
        view.version()
    );
    Err(Rejection::new(RejectionCode::Conflict, message).with_hint("upgrade it first"))
}

/// Describes a restriction of the service's clients that the nodes of an older release do not enforce.
pub(crate) fn unenforced_limit(view: &StoreView, spec: &ServiceSpec) -> Option<String> {
    let option = spec.routing.newest_restriction()?;
    let nodes = list_names(nodes_older_than(view, format::SITES).map(Node::name));
    (!nodes.is_empty())
        .then(|| format!("these nodes run an older version of Shoal, which ignores {option}: {nodes}"))
}

/// Rejects changes that add such a restriction.
pub(crate) fn check_limits(before: &StoreView, changes: &[Change]) -> Result<(), Rejection> {
    for change in changes {
        if let Change::Put(Object::Service(service)) = change
            && before
                .service(&service.id)
                .is_none_or(|old| old.spec.routing != service.spec.routing)
            && let Some(message) = unenforced_limit(before, &service.spec)
        {
            return Err(
                Rejection::new(RejectionCode::Unsupported, message).with_hint("upgrade or remove them first")
            );
        }
    }
    Ok(())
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
    reported.engine_labels.remove(SINCE_LABEL);
    if view.version() == format::PREVIOUS_RELEASE && reported.model_version >= ENTRY_VERSION {
        let since = stored.and_then(upgraded_at).unwrap_or(now);
        reported
            .engine_labels
            .insert(SINCE_LABEL.to_owned(), since.0.to_string());
    }
}

/// Returns whether an upgraded node's week has not begun, because a leader of the last release stored its report.
pub(crate) fn lacks_stamp(view: &StoreView, stored: &NodeDescription) -> bool {
    view.version() == format::PREVIOUS_RELEASE
        && stored.model_version >= ENTRY_VERSION
        && upgraded_at(stored).is_none()
}

/// Returns the nodes whose release does not support this format.
fn nodes_older_than(view: &StoreView, version: u32) -> impl Iterator<Item = &Node> {
    view.nodes().map(AsRef::as_ref).filter(move |node: &&Node| {
        let worker = node
            .description
            .iter()
            .map(|description| description.model_version);
        let manager = node.manager.iter().map(|manager| manager.entry_version);
        worker.chain(manager).any(|supported| supported < version)
    })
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
    let label = description.engine_labels.get(SINCE_LABEL)?;
    let since = label.parse().ok().map(Timestamp);
    since.filter(|_| description.model_version >= ENTRY_VERSION)
}
