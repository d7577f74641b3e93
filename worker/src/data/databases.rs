//! Looks for the files of database servers in the node's data, so that the managers can object to a second writer.

use super::ledger::DataLedger;
use crate::session::board::Board;
use shoal_agent_runtime::Runtime;
use shoal_core::data::volumes::{databases, identity, writers::writable_mounts};
use shoal_core::model::{MAX_HOST_PATH_BYTES, MountSource, NodeDescription, TaskState, VolumeSlot};
use std::collections::{BTreeSet, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The interval at which the data of running tasks is examined.
const SEARCH_INTERVAL: Duration = Duration::from_secs(3);

/// The limits of one search. PostgreSQL 18 keeps its files two folders below its volume.
const MAX_DEPTH: usize = 3;
const MAX_FOLDERS: usize = 24;
const MAX_ENTRIES: usize = 400;

/// Examines all data once, and then the data that running tasks write to. Runs until it is dropped.
pub(crate) async fn watch(
    runtime: Runtime,
    board: Arc<Board>,
    description: watch::Receiver<NodeDescription>,
) {
    let ledger = DataLedger::new(&runtime);
    let mut examined = BTreeSet::new();
    loop {
        tokio::time::sleep(SEARCH_INTERVAL).await;
        let written = written_data(&board);
        let mut due = Vec::new();
        let mut seen = BTreeSet::new();
        for (name, record) in description
            .borrow()
            .data
            .iter()
            .filter(|(_, record)| record.filled && !record.missing)
        {
            let is_new = !examined.contains(&record.id);
            if record.database.is_none()
                && (is_new || written.contains(name) || VolumeSlot::of_volume(name).is_some())
            {
                due.push(name.clone());
            }
            seen.insert(record.id.clone());
        }
        examined = seen;
        for name in due {
            ledger.note_database(&name, find).await;
        }
    }
}

fn written_data(board: &Board) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for posted in board
        .all()
        .iter()
        .filter(|posted| posted.report.state == TaskState::Running)
    {
        for (data, mount) in writable_mounts(&posted.task.spec.container) {
            names.extend(identity::enclosing(data).map(str::to_owned));
            if let MountSource::Volume { name: Some(name), .. } = &mount.source {
                names.insert(name.clone());
            }
        }
    }
    names
}

/// Returns the folder with a database's files, relative to `root`.
fn find(root: &Path) -> Option<String> {
    let mut pending = VecDeque::from([PathBuf::new()]);
    for _ in 0..MAX_FOLDERS {
        let dir = pending.pop_front()?;
        for entry in std::fs::read_dir(root.join(&dir))
            .into_iter()
            .flatten()
            .flatten()
            .take(MAX_ENTRIES)
        {
            let name = entry.file_name();
            if name.to_str().is_some_and(databases::is_marker) {
                return dir
                    .to_str()
                    .filter(|path| path.len() <= MAX_HOST_PATH_BYTES)
                    .map(str::to_owned);
            }
            if dir.iter().count() < MAX_DEPTH && entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                pending.push_back(dir.join(name));
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_is_found_at_the_top_and_where_its_images_put_it() {
        for (file, expected) in [
            ("PG_VERSION", Some("")),
            ("18/docker/PG_VERSION", Some("18/docker")),
            ("ibdata1", Some("")),
            ("uploads/photo.png", None),
        ] {
            let root = tempfile::tempdir().unwrap();
            let path = root.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, "17\n").unwrap();
            assert_eq!(find(root.path()).as_deref(), expected, "{file}");
        }
    }
}
