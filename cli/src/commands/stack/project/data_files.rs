//! Finds the bound files that applications write to, such as `acme.json`.
//!
//! Most files are bound without `:ro` although they are only read. Treating those as data would tie their services to one
//! node, so a file is data only if the Compose file or the file itself indicates it.

use super::binds::{BindPlan, Cluster, PathKind, Project};
use crate::failure::hinted;
use anyhow::Result;
use shoal_core::data::volumes::databases::{SQLITE_HEADER, SQLITE_PROBE_BYTES, has_write_ahead_log};
use shoal_core::model::{MountSource, StackSpec};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::File,
    io::Read,
    path::Path,
};

const KEEPERS: [&str; 4] = [".gitignore", ".gitkeep", ".keep", ".DS_Store"];
const DATA_EXTENSIONS: [&str; 4] = ["db", "log", "sqlite", "sqlite3"];

/// Returns the paths of the files that are data. `explicit` lists the binds that are declared writable.
pub(super) fn find(
    stack: &StackSpec,
    project: &Project,
    cluster: &Cluster,
    explicit: &BTreeSet<String>,
) -> BTreeSet<String> {
    let mut written = BTreeSet::new();
    let mut spread = BTreeSet::new();
    for service in stack.services.values() {
        let is_spread = service.mode.replicas() > Some(1) || service.automation.autoscale.is_some();
        for mount in &service.task.container.mounts {
            if let MountSource::Bind { path, .. } = &mount.source {
                written.extend((!mount.read_only).then_some(path));
                spread.extend(is_spread.then_some(path));
            }
        }
    }
    // A file stays data after it has been edited locally, and in a checkout that lacks it.
    let has_volume = |path: &str| cluster.has_volume(&project.file_volume_name(&stack.name, path));
    let files = project.sources.iter().filter(|(path, source)| match source.kind {
        PathKind::File => {
            explicit.contains(*path)
                || has_volume(path)
                || (written.contains(path) && !spread.contains(path) && looks_written(Path::new(path)))
        }
        PathKind::Missing => has_volume(path),
        PathKind::Dir | PathKind::Special => false,
    });
    files.map(|(path, _)| path.clone()).collect()
}

/// Rejects the upload of a single SQLite file with a write-ahead log. Its newest commits are in another file, so neither the upload
/// nor the search for changes on the node would see them.
pub(super) fn check_uploads(project: &Project, plans: &BTreeMap<String, BindPlan>) -> Result<()> {
    for path in &project.data_files {
        let start = first_bytes(Path::new(path)).unwrap_or_default();
        if matches!(plans.get(path), Some(BindPlan::Volume { root }) if root == path)
            && has_write_ahead_log(&start)
        {
            let message = format!(
                "{} is a SQLite database with a write-ahead log, which cannot be uploaded as a single file",
                project.relative(path)
            );
            let hint = "Move it and its -wal file into a folder, and mount that folder. If a deployed service has changed the \
                        database, first fetch both with `shoal cp`. If it is only read, mount it with :ro.";
            return Err(hinted(message, hint));
        }
    }
    Ok(())
}

/// Returns whether the file has no content, or serves only to keep its directory in version control.
pub(super) fn is_placeholder(path: &Path) -> bool {
    is_blank(path) || KEEPERS.iter().any(|name| path.ends_with(name))
}

fn is_blank(path: &Path) -> bool {
    let whole = first_bytes(path).filter(|start| start.len() < SQLITE_HEADER.len());
    whole.is_some_and(|content| matches!(content.trim_ascii(), b"" | b"{}" | b"[]"))
}

fn first_bytes(path: &Path) -> Option<Vec<u8>> {
    let mut start = Vec::new();
    let mut file = File::open(path).ok()?.take(SQLITE_PROBE_BYTES as u64);
    file.read_to_end(&mut start).ok().map(|_| start)
}

/// Returns whether the file is a placeholder for the application to fill, a database or a log.
fn looks_written(path: &Path) -> bool {
    is_blank(path)
        || first_bytes(path).is_some_and(|start| start.starts_with(SQLITE_HEADER))
        || path.file_name().is_some_and(|name| name == "acme.json")
        || path
            .extension()
            .is_some_and(|it| DATA_EXTENSIONS.iter().any(|data| it == *data))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_databases_and_logs_look_written() {
        let dir = tempfile::tempdir().unwrap();
        for (name, content, expected) in [
            ("state", "", true),
            ("state.json", "{}\n", true),
            ("acme.json", r#"{"le": null}"#, true),
            ("notes", "SQLite format 3\0rows", true),
            ("app.log", "started", true),
            ("nginx.conf", "events {}", false),
            ("padded.conf", "                  x", false),
        ] {
            std::fs::write(dir.path().join(name), content).unwrap();
            assert_eq!(looks_written(&dir.path().join(name)), expected, "{name}");
        }
    }
}
