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
    /// Log entries between a manager's snapshots (10000 in a new cluster)
    #[arg(long, value_name = "COUNT")]
    pub(super) snapshot_interval: Option<u64>,
    /// Snapshots that a manager keeps besides its newest one (0 in a new cluster)
    #[arg(long, value_name = "COUNT")]
    pub(super) max_snapshots: Option<u32>,
    /// Require the unlock key to start a stopped manager
    #[arg(long, num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(super) autolock: Option<bool>,
    /// A CFSSL service that signs the nodes' certificates: protocol=cfssl,url=URL[,cacert=FILE]
    #[arg(long, value_name = "SPEC", value_parser = external_ca)]
    pub(super) external_ca: Vec<v1::ExternalCa>,
}

impl SettingArgs {
    pub(super) fn apply(&self, spec: &mut v1::ClusterSpec) {
        spec.task_history_limit = self.task_history_limit.unwrap_or(spec.task_history_limit);
        spec.certificate_life_ns = self.cert_expiry.unwrap_or(spec.certificate_life_ns);
        spec.heartbeat_period_ns = self.dispatcher_heartbeat.unwrap_or(spec.heartbeat_period_ns);
        spec.snapshot_interval = self.snapshot_interval.or(spec.snapshot_interval);
        spec.max_snapshots = self.max_snapshots.or(spec.max_snapshots);
        spec.autolock = self.autolock.or(spec.autolock);
        if !self.external_ca.is_empty() {
            let list = self.external_ca.clone();
            spec.external_cas = Some(v1::ExternalCas { list });
        }
    }
}

fn external_ca(text: &str) -> Result<v1::ExternalCa, String> {
    Err(format!("{text}: not built"))
}

fn nanoseconds(text: &str) -> Result<u64, String> {
    u64::try_from(parse_duration(text)?.as_nanos())
        .map_err(|_too_long| format!("expected less than 500 years, found {text:?}"))
}
