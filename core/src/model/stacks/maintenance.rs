//! The maintenance of a stack, during which its routes answer 503.

use crate::model::WallTime;
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Maximum size of a maintenance or error page. Every node that serves routes holds it.
pub const MAX_PAGE_BYTES: usize = 64 << 10;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Maintenance {
    /// When it was last set.
    pub since: WallTime,
    /// How long clients are told to wait.
    pub retry_after: Duration,
    /// The clients that are still served.
    pub allow: Vec<IpNet>,
    /// HTML, or empty for a plain text.
    pub page: String,
}
