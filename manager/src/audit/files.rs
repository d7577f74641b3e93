//! Stores audit records as rotated files with one JSON object per line.
//!
//! A thread does the writing, so a slow or full disk never blocks a call. Refusals have their own files, so that they
//! cannot displace the records of changes.

use super::{DENIED, QUEUE_LEN, merge::Selection};
use shoal_api::v1::{AuditQuery, AuditRecord, AuditRecords};
use std::{
    fs::{self, DirBuilder, File},
    io::{self, BufRead as _, BufReader, Write as _},
    os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread,
};
use tokio::sync::{mpsc, oneshot};

/// The size at which a file is rotated.
const FILE_BYTES: u64 = 8 << 20;

const CALLS: Series = Series {
    name: "calls",
    files: 8,
};
const REFUSALS: Series = Series {
    name: "refusals",
    files: 2,
};

#[derive(Clone, Debug)]
pub(super) struct AuditFiles {
    commands: mpsc::Sender<Command>,
    /// The number of records that could not be written since the start.
    lost: Arc<AtomicU64>,
}

enum Command {
    Append(Box<AuditRecord>),
    /// Opens all files after the queued records are written, and while none is rotated.
    Open(oneshot::Sender<io::Result<Vec<File>>>),
}

impl AuditFiles {
    pub(super) fn start(dir: PathBuf) -> io::Result<Self> {
        let (commands, queue) = mpsc::channel(QUEUE_LEN);
        let files = Self {
            commands,
            lost: Arc::default(),
        };
        let lost = Arc::clone(&files.lost);
        thread::Builder::new()
            .name("shoald-audit".to_owned())
            .spawn(move || run(&dir, queue, &lost))?;
        Ok(files)
    }

    pub(super) fn append(&self, record: AuditRecord) {
        if let Err(error) = self.commands.try_send(Command::Append(Box::new(record))) {
            count_loss(&self.lost, &error);
        }
    }

    pub(super) async fn read(&self, query: AuditQuery) -> io::Result<AuditRecords> {
        let (reply, opened) = oneshot::channel();
        drop(self.commands.send(Command::Open(reply)).await);
        let files = opened.await.map_err(io::Error::other)??;
        let mut found = tokio::task::spawn_blocking(move || select(files, query)).await??;
        let lost = self.lost.load(Ordering::Relaxed);
        found
            .warnings
            .extend((lost > 0).then(|| format!("{lost} records could not be written")));
        Ok(found)
    }
}

fn run(dir: &Path, mut queue: mpsc::Receiver<Command>, lost: &AtomicU64) {
    while let Some(command) = queue.blocking_recv() {
        match command {
            Command::Append(record) => {
                let series = if record.result == DENIED { REFUSALS } else { CALLS };
                series
                    .append(dir, &record)
                    .unwrap_or_else(|error| count_loss(lost, &error));
            }
            Command::Open(reply) => {
                let paths = [CALLS, REFUSALS].into_iter().flat_map(|series| series.paths(dir));
                drop(reply.send(paths.filter(|path| path.exists()).map(File::open).collect()));
            }
        }
    }
}

fn count_loss(lost: &AtomicU64, error: &dyn std::error::Error) {
    let lost = lost.fetch_add(1, Ordering::Relaxed) + 1;
    if lost.is_power_of_two() {
        tracing::warn!(%error, lost, "cannot write the audit log");
    }
}

fn select(files: Vec<File>, query: AuditQuery) -> io::Result<AuditRecords> {
    let mut selection = Selection::new(query);
    let mut damaged = 0;
    let mut line = Vec::new();
    for mut reader in files.into_iter().map(BufReader::new) {
        while reader.read_until(b'\n', &mut line)? > 0 {
            match serde_json::from_slice(&line) {
                Ok(record) => selection.add(record),
                // An unterminated line may still be being written.
                Err(_) => damaged += u64::from(line.ends_with(b"\n")),
            }
            line.clear();
        }
    }
    let warning = (damaged > 0).then(|| format!("{damaged} damaged lines were skipped"));
    Ok(AuditRecords {
        records: selection.finish(),
        warnings: Vec::from_iter(warning),
    })
}

/// A file and its rotated predecessors.
#[derive(Clone, Copy)]
struct Series {
    name: &'static str,
    files: usize,
}

impl Series {
    fn path(self, dir: &Path, age: usize) -> PathBuf {
        dir.join(match age {
            0 => format!("{}.jsonl", self.name),
            _ => format!("{}.jsonl.{age}", self.name),
        })
    }

    /// Returns the paths, oldest first.
    fn paths(self, dir: &Path) -> Vec<PathBuf> {
        (0..self.files).rev().map(|age| self.path(dir, age)).collect()
    }

    fn append(self, dir: &Path, record: &AuditRecord) -> io::Result<()> {
        let open = || {
            File::options()
                .read(true)
                .append(true)
                .create(true)
                .mode(0o600)
                .open(self.path(dir, 0))
        };
        let mut file = open().or_else(|_| {
            DirBuilder::new()
                .recursive(true)
                .mode(0o700)
                .create(dir)
                .and_then(|()| open())
        })?;
        let length = file.metadata()?.len();
        let mut last = *b"\n";
        file.read_at(&mut last, length.saturating_sub(1))?;
        // A power failure or a full disk may have left a partial line.
        let separator = if last == *b"\n" { "" } else { "\n" };
        file.write_all(format!("{separator}{}\n", serde_json::to_string(record)?).as_bytes())?;
        if length >= FILE_BYTES {
            file.sync_data()?;
            for [older, newer] in self
                .paths(dir)
                .array_windows()
                .filter(|[_, newer]| newer.exists())
            {
                fs::rename(newer, older)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(wall: i64, result: &str) -> AuditRecord {
        AuditRecord {
            wall,
            result: result.to_owned(),
            ..Default::default()
        }
    }

    #[tokio::test]
    async fn lists_the_last_result_of_each_call_after_a_partial_line() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(CALLS.path(dir.path(), 0), "{\"wall\":").unwrap();
        let files = AuditFiles::start(dir.path().to_owned()).unwrap();
        for (wall, result) in [
            (1, "unknown"),
            (2, "unknown"),
            (3, "unknown"),
            (3, "ok"),
            (2, "denied"),
        ] {
            files.append(record(wall, result));
        }
        let newest = files
            .read(AuditQuery {
                limit: 2,
                ..Default::default()
            })
            .await
            .unwrap();
        assert_eq!(newest.records, [record(2, "denied"), record(3, "ok")]);
        assert_eq!(newest.warnings, ["1 damaged lines were skipped"]);
        let open = files
            .read(AuditQuery {
                limit: 1,
                result: "unknown".to_owned(),
                ..Default::default()
            })
            .await
            .unwrap();
        assert_eq!(open.records, [record(1, "unknown")]);
    }

    #[tokio::test]
    async fn refusals_displace_only_refusals() {
        let dir = tempfile::tempdir().unwrap();
        let files = AuditFiles::start(dir.path().to_owned()).unwrap();
        files.append(record(0, "ok"));
        for wall in 1..=20 {
            files.append(AuditRecord {
                details: "x".repeat(1 << 20),
                ..record(wall, "denied")
            });
        }
        let kept = files.read(AuditQuery::default()).await.unwrap().records;
        assert!(kept.iter().map(|it| it.wall).eq([0].into_iter().chain(10..=20)));
    }
}
