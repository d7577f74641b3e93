//! Recognises the files of database servers, which tolerate only one writer.

use super::identity;
use crate::{
    model::{Mount, MountSource},
    store::StoreView,
};
use std::path::Path;

/// Files and folders that a database server keeps at the top of its data.
const MARKERS: [&str; 10] = [
    // PostgreSQL
    "PG_VERSION",
    // MySQL and MariaDB
    "ibdata1",
    "mysql.ibd",
    "aria_log_control",
    // MongoDB
    "WiredTiger",
    // Redis and Valkey
    "dump.rdb",
    "appendonlydir",
    // Elasticsearch and OpenSearch
    "node.lock",
    // SQL Server
    "master.mdf",
    // CockroachDB
    "COCKROACHDB_VERSION",
];

pub const SQLITE_HEADER: &[u8] = b"SQLite format 3\0";

/// The number of a SQLite file's first bytes that show whether it has a write-ahead log. The last of them is 2 if so.
pub const SQLITE_PROBE_BYTES: usize = 19;

/// Returns whether a file that starts so is a SQLite database whose newest commits may be in another file.
pub fn has_write_ahead_log(start: &[u8]) -> bool {
    start.starts_with(SQLITE_HEADER) && start.get(SQLITE_PROBE_BYTES - 1) == Some(&2)
}

/// Returns whether an entry of this name shows that its folder belongs to a database server.
pub fn is_marker(file_name: &str) -> bool {
    MARKERS.contains(&file_name)
}

/// Returns the folder of a database within the data, if any node has found one.
pub(crate) fn folder<'a>(view: &'a StoreView, name: &str) -> Option<&'a str> {
    view.nodes()
        .find_map(|node| identity::record(node, name)?.database.as_deref())
}

/// Returns whether a mount of the data includes files of the database in `folder`.
pub(crate) fn reaches(mount: &Mount, folder: &str) -> bool {
    let part = subpath(mount);
    part.starts_with(folder) || Path::new(folder).starts_with(part)
}

/// Returns the part of its data that a mount shows, which is empty for all of it.
pub(crate) fn subpath(mount: &Mount) -> &Path {
    match &mount.source {
        MountSource::Volume {
            subpath: Some(path), ..
        } => Path::new(path),
        _ => Path::new(""),
    }
}
