//! A service's part in releases. A release is the set of revisions that one deploy has brought. See `plan::releases`.

use crate::model::HttpRoute;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReleaseStatus {
    /// The target of a user's rollback. Restarts and rotations leave it as it is.
    pub previous: Option<PreviousRelease>,
    /// The revision of the stack whose deploy brought the service's last release, or 0 if another request did.
    pub deploy: u64,
    /// The images and build contexts from which that deploy took new code. Empty if the service never returns with others.
    pub code: BTreeSet<String>,
    /// Whether that release was rolled back. A one-off service keeps its revision, and must not run again.
    pub is_withdrawn: bool,
}

/// The last working revision of the release before the current one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PreviousRelease {
    pub revision: u64,
    /// The routes that had another port or protocol in that revision, as they were then.
    pub moved_routes: Vec<HttpRoute>,
}
