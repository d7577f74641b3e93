//! Recognises the files of database servers, which tolerate only one writer.

use super::{identity, writers::writable_mounts};
use crate::{
    model::{ContainerSpec, Mount, MountSource, Service},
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

/// The programs of those servers. CockroachDB's is also its client.
const SERVERS: [&str; 9] = [
    "postgres",
    "mysqld",
    "mariadbd",
    "mongod",
    "redis-server",
    "valkey-server",
    "elasticsearch",
    "opensearch",
    "sqlservr",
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

/// Returns whether a one-off run starts a server, and not a tool such as `psql`: it names one, or has its service's own command.
pub(crate) fn starts_server(view: &StoreView, run: &Service) -> bool {
    let own = &run.spec.task.container;
    if names_server(own) {
        return true;
    }
    let is_same = |origin: &ContainerSpec| {
        own.command == origin.command && (own.args == origin.args || has_only_options(own))
    };
    let origin = run.spec.lifecycle.run_of.as_ref();
    origin
        .and_then(|name| view.service_by_name(name))
        .is_some_and(|origin| !origin.spec.mode.is_job() && is_same(&origin.spec.task.container))
}

/// Returns whether the container runs a database server: it names one, or runs its image's own program on a database's files.
pub(crate) fn is_server(view: &StoreView, container: &ContainerSpec) -> bool {
    let has_files = || {
        let mut mounts = writable_mounts(container);
        mounts.any(|(data, mount)| folder(view, data).is_some_and(|folder| reaches(mount, folder)))
    };
    (names_server(container) || (container.command.is_none() && has_only_options(container))) && has_files()
}

fn names_server(container: &ContainerSpec) -> bool {
    let first = container.command.iter().chain(&container.args).flatten().next();
    first.is_some_and(|program| SERVERS.contains(&program.rsplit('/').next().unwrap_or_default()))
}

/// Returns whether the arguments name no program. The entrypoints of the official images then add that of the server.
fn has_only_options(container: &ContainerSpec) -> bool {
    let mut first = container.args.iter().flatten().take(1);
    first.all(|word| word.starts_with('-'))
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
