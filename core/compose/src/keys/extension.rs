//! The keys under `x-shoal`, Shoal's own extension. Other tools ignore it, and Shoal rejects every key in it that
//! it does not know.

use super::{Keys, Rule::Supported};

pub(crate) const EXTENSION: &str = "x-shoal";

/// At the top level, and of a volume.
pub(crate) const DATA_EXTENSION: Keys = &[("backup", Supported)];

pub(crate) const VOLUME_EXTENSION: Keys = &[("backup", Supported), ("mirror", Supported)];

pub(crate) const TARGET: Keys = &[
    ("context", Supported),
    ("env_file", Supported),
    ("files", Supported),
    ("stack", Supported),
];

pub(crate) const SERVICE_EXTENSION: Keys = &[
    ("autoscale", Supported),
    ("canary", Supported),
    ("ephemeral", Supported),
    ("health", Supported),
    ("placement", Supported),
    ("post_backup", Supported),
    ("pre_backup", Supported),
    ("publish_from", Supported),
    ("rebalance", Supported),
    ("routes", Supported),
    ("schedule", Supported),
    ("secret_env", Supported),
];

pub(crate) const SECRET_EXTENSION: Keys = &[("generate", Supported)];

pub(crate) const SCHEDULE: Keys = &[
    ("catch_up", Supported),
    ("cron", Supported),
    ("overlap", Supported),
    ("timeout", Supported),
    ("timezone", Supported),
];

pub(crate) const AUTOSCALE: Keys = &[
    ("cpu", Supported),
    ("down_after", Supported),
    ("max", Supported),
    ("min", Supported),
    ("requests", Supported),
];

pub(crate) const AFFINITY: Keys = &[
    ("apart", Supported),
    ("by", Supported),
    ("near", Supported),
    ("prefer_apart", Supported),
    ("prefer_near", Supported),
];

pub(crate) const ROUTE: Keys = &[
    ("allow", Supported),
    ("auth_headers", Supported),
    ("basic_auth", Supported),
    ("basic_auth_users", Supported),
    ("compress", Supported),
    ("error_page", Supported),
    ("exact_path", Supported),
    ("forward_auth", Supported),
    ("host", Supported),
    ("hsts", Supported),
    ("max_body", Supported),
    ("path", Supported),
    ("port", Supported),
    ("protocol", Supported),
    ("rate_burst", Supported),
    ("rate_limit", Supported),
    ("redirect", Supported),
    ("request_headers", Supported),
    ("response_headers", Supported),
    ("sticky", Supported),
    ("strip_path", Supported),
    ("timeout", Supported),
    ("tls", Supported),
];

pub(crate) const CANARY: Keys = &[
    ("max_errors", Supported),
    ("promote", Supported),
    ("replicas", Supported),
    ("weight", Supported),
];

pub(crate) const PROBE: Keys = &[
    ("host", Supported),
    ("http", Supported),
    ("path", Supported),
    ("tcp", Supported),
];

pub(crate) const BACKUP: Keys = &[
    ("chunks", Supported),
    ("consistency", Supported),
    ("cron", Supported),
    ("every", Supported),
    ("exclude", Supported),
    ("keep", Supported),
    ("max_pause", Supported),
    ("timezone", Supported),
    ("to", Supported),
];

pub(crate) const RETENTION: Keys = &[
    ("daily", Supported),
    ("hourly", Supported),
    ("last", Supported),
    ("monthly", Supported),
    ("weekly", Supported),
    ("yearly", Supported),
];
