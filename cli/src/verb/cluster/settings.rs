//! The flags that `cluster init` and `cluster update` share.
//!
//! The daemon checks their ranges; a flag that is not given leaves its setting as it is.

use crate::units::parse_duration;
use shoal_api::v1;

#[derive(Clone, Debug, clap::Args)]
pub(super) struct SettingArgs {
    /// Ended tasks to keep for each replica, up to 50 (5 in a new cluster)
    #[arg(long, value_name = "COUNT")]
    pub(super) task_history_limit: Option<u32>,
    /// Validity of the certificates that nodes get, at least 1h (2160h in a new cluster)
    #[arg(long, value_name = "DURATION", value_parser = nanoseconds)]
    pub(super) cert_expiry: Option<u64>,
    /// Time between a node's heartbeats, 200ms to 60s; a node that misses three is down (1s in a new cluster)
    #[arg(long, value_name = "DURATION", value_parser = nanoseconds)]
    pub(super) dispatcher_heartbeat: Option<u64>,
}

impl SettingArgs {
    pub(super) fn apply(&self, spec: &mut v1::ClusterSpec) {
        spec.task_history_limit = self.task_history_limit.unwrap_or(spec.task_history_limit);
        spec.certificate_life_ns = self.cert_expiry.unwrap_or(spec.certificate_life_ns);
        spec.heartbeat_period_ns = self.dispatcher_heartbeat.unwrap_or(spec.heartbeat_period_ns);
    }
}

fn nanoseconds(text: &str) -> Result<u64, String> {
    u64::try_from(parse_duration(text)?.as_nanos())
        .map_err(|_too_long| format!("expected less than 500 years, found {text:?}"))
}
