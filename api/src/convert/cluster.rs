//! Conversions for the cluster object.
//!
//! Fields that only managers may see are cleared by the gRPC services, not here.

use super::codecs::{EmptyIsNone, OmitDefault, Or, OrDefault};
use crate::v1;
use shoal_core::model::{
    AlertFormat, AlertReceiver, AlertSpec, ApprovedImage, Cluster, ClusterSpec, ClusterStatus, ExternalCa,
    Hold, JoinTicket, JoinTokens, Meta, Quota, RootRotation, RotationPhase, Trust,
};

wire_struct!(infallible Meta <=> v1::Meta {
    version,
    created_at,
    updated_at,
});

same_variants!(
    AlertFormat,
    v1::AlertFormat,
    Json,
    Slack,
    Ntfy,
    Mail,
    Heartbeat,
    Discord,
    Teams
);

wire_struct!(AlertSpec <=> v1::AlertSpec {
    url,
    format,
    mail_from,
    mail_to,
});

wire_struct!(AlertReceiver <=> v1::AlertReceiver {
    spec,
    notified,
    error,
    is_partly_delivered,
} with InSentences);

wire_struct!(Cluster <=> v1::Cluster {
    id,
    meta with OrDefault,
    spec,
    status with OrDefault,
});

wire_struct!(ClusterSpec <=> v1::ClusterSpec {
    name,
    labels,
    task_history_limit,
    heartbeat_period <=> heartbeat_period_ns,
    certificate_life <=> certificate_life_ns,
    pools with OrDefault,
    allow_privileged with Or(true),
    data_path_port with Or(ClusterSpec::default().data_path_port),
    snapshot_interval with Or(ClusterSpec::default().snapshot_interval),
    max_snapshots with Or(ClusterSpec::default().max_snapshots),
    autolock with Or(false),
    external_cas with OrDefault,
    legacy_admins with Or(true),
    backup,
    routing with OmitDefault,
    dashboard_host with OmitDefault,
    default_pids_limit,
    operator_userns,
    trash_period <=> trash_period_ns,
} with InLabels for is_implicit);

wire_tuple!(v1::ExternalCas { list } <=> Vec<ExternalCa>);

wire_struct!(infallible ExternalCa <=> v1::ExternalCa {
    url,
    certificate,
});

wire_struct!(infallible Hold <=> v1::Hold {
    backup_time,
    restored_at,
});

wire_struct!(ClusterStatus <=> v1::ClusterStatus {
    root_certificate,
    sealed_root_key,
    unlock_key,
    epoch,
    removed_nodes,
    backup with OmitDefault,
    backup_warnings,
    hold,
    acme_account,
    alerts,
    addresses,
    incarnations,
    trust with OmitDefault,
    quotas,
    stacks,
} flatten join_tokens: JoinTokens {
    worker <=> worker_join_secret,
    manager <=> manager_join_secret,
});

wire_struct!(infallible Quota <=> v1::Quota {
    memory <=> memory_bytes,
    cpu <=> cpu_nanos,
    replicas,
});

wire_struct!(Trust <=> v1::Trust {
    root_step,
    rotation,
    tickets,
    images,
});

wire_struct!(RootRotation <=> v1::RootRotation {
    phase,
    other_root,
    sealed_key,
    skips_down,
    started_at,
});

wire_struct!(JoinTicket <=> v1::JoinTicket {
    digest,
    role,
    expires_at,
    is_single_use,
    used_by with EmptyIsNone,
});

wire_struct!(infallible ApprovedImage <=> v1::ApprovedImage {
    name,
    digest,
});

same_variants!(RotationPhase, v1::RotationPhase, Trusting, Reissuing, Retiring);
