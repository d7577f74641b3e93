//! Backs up directories as they were at one instant, with a short pause.
//!
//! 1. The files are uploaded while they are in use. The resulting snapshot stays a draft.
//! 2. Files that have changed since are copied to the scratch directory, in rounds.
//! 3. While the directories are quiesced, they are listed again and the copies are updated.
//! 4. The final snapshot takes unchanged files from the draft and the others from the copies.
//!
//! A live backup uploads every file in step 1, and copies only those that were replaced or shrank while it read them.

mod copies;
mod source;
mod verify;

use crate::{
    control::Control,
    damage,
    error::Result,
    progress,
    repository::Repository,
    snapshot::{self, TOP_PATH},
    survey::Survey,
    tree::{self, Entry, Pass, Phase, Root},
};
use copies::Copies;
use rustic_core::{BackupOptions, jiff::Timestamp, repofile::SnapshotFile};
use shoal_core::model::Backup;
use shoal_data_protocol::{BackupJob, BackupSource, Command, Event};
use source::{Content, Source};
use std::sync::Arc;

pub(crate) fn run(job: &BackupJob, control: &Control) -> Result<Vec<Backup>> {
    let sources = job.sources.iter().enumerate();
    let volumes = sources.map(|(index, source)| Volume::open(job, source, index));
    let mut volumes = volumes.collect::<Result<Vec<_>>>()?;
    let mut time = Timestamp::now();
    let drafts = volumes.iter_mut().map(Volume::upload_draft);
    let drafts = drafts.collect::<Result<Vec<_>>>()?;
    let mut round = |phase| -> Result<u64> {
        let volumes = volumes.iter_mut().zip(&drafts);
        volumes
            .map(|(volume, draft)| volume.copy_changes(draft, phase))
            .sum()
    };
    if job.consistent {
        control.quiesce(tree::converge(|| round(Phase::Live))?)?;
        time = Timestamp::now();
        round(Phase::Quiesced)?;
        control.emit(Event::Captured);
        control.expect(Command::Commit)?;
    } else {
        round(Phase::Live)?;
    }
    let snapshots = volumes
        .iter()
        .zip(drafts)
        .map(|(volume, draft)| volume.complete(draft, time));
    let snapshots = snapshots.collect::<Result<Vec<_>>>()?;
    // Publish no snapshot before all are complete.
    let volumes = volumes.iter().zip(snapshots);
    volumes
        .map(|(volume, snapshot)| volume.publish(snapshot))
        .collect()
}

/// The backup of one source.
struct Volume<'a> {
    job: &'a BackupJob,
    spec: &'a BackupSource,
    root: Arc<Root>,
    repository: Repository,
    /// The latest listing.
    entries: Arc<Vec<Entry>>,
    copies: Copies,
}

/// The result of the first upload.
struct Draft {
    snapshot: SnapshotFile,
    source: Source,
}

impl<'a> Volume<'a> {
    fn open(job: &'a BackupJob, spec: &'a BackupSource, index: usize) -> Result<Self> {
        Ok(Self {
            job,
            spec,
            root: Arc::new(Root::open(&spec.dir)?),
            repository: Repository::find_or_create(&spec.repository, spec.chunking)?,
            entries: Arc::default(),
            copies: Copies::new(&job.scratch, index),
        })
    }

    fn upload_draft(&mut self) -> Result<Draft> {
        self.entries = Arc::new(tree::scan(&self.root, &[], Phase::Live)?);
        let contents = self.entries.iter().map(|entry| {
            // A file that has just changed will be copied anyway.
            match self.job.consistent && entry.is_file() && !entry.is_settled {
                true => Content::Omitted,
                false => Content::Live,
            }
        });
        let source = self.source(contents.collect(), tree::clock());
        let snapshot = self.archive(&source, None)?;
        Ok(Draft { snapshot, source })
    }

    /// Updates the copies of the files that the draft lacks or has in an older state. Returns the bytes read.
    fn copy_changes(&mut self, draft: &Draft, phase: Phase) -> Result<u64> {
        if self.job.consistent {
            self.entries = Arc::new(tree::scan(&self.root, &self.entries, phase)?);
        }
        let changed = self
            .entries
            .iter()
            .filter(|entry| entry.is_file() && !self.is_in(draft, entry));
        let changed: Vec<_> = changed.collect();
        self.copies.update(&Pass::new(&self.root, phase), &changed)
    }

    /// Uploads the copies, and returns the verified snapshot of the latest listing.
    fn complete(&self, draft: Draft, time: Timestamp) -> Result<SnapshotFile> {
        let contents = self
            .entries
            .iter()
            .map(|entry| match !entry.is_file() || self.is_in(&draft, entry) {
                true => Content::InDraft,
                false => self.copies.content(entry),
            });
        let contents: Vec<_> = contents.collect();
        let is_draft_final = self.entries == draft.source.entries
            && contents.iter().all(|content| matches!(content, Content::InDraft));
        let source = self.source(contents, draft.source.unproven_ctime);
        let mut snapshot = draft.snapshot.clone();
        if !is_draft_final {
            let last = self.archive(&source, Some(&draft.snapshot))?;
            snapshot.tree = last.tree;
            snapshot.summary = last.summary.zip(draft.snapshot.summary).map(|(mut last, first)| {
                last.backup_start = first.backup_start;
                last.data_added += first.data_added;
                last.data_added_packed += first.data_added_packed;
                last
            });
        }
        snapshot.time = time.to_zoned(snapshot.time.time_zone().clone());
        let read_data = damage::is_marked(&self.spec.repository)?;
        verify::snapshot(&self.repository, &snapshot, &source, read_data)?;
        Ok(snapshot)
    }

    fn publish(&self, mut snapshot: SnapshotFile) -> Result<Backup> {
        self.repository
            .with(|open| open.save_snapshots(vec![snapshot.clone()]))?;
        snapshot.id = self.repository.backend.publish_draft()?.into();
        Ok(snapshot::to_backup(&snapshot))
    }

    /// Returns whether the draft has the content that the backup needs for a file of the latest listing.
    fn is_in(&self, draft: &Draft, entry: &Entry) -> bool {
        draft.source.uploaded(&entry.path).is_some_and(|uploaded| {
            !self.job.consistent || (uploaded.stamp == entry.stamp && entry.is_settled)
        })
    }

    fn source(&self, contents: Vec<Content>, unproven_ctime: i128) -> Source {
        let pass = Pass::new(&self.root, Phase::Live);
        Source::new(
            pass,
            &self.repository.backend,
            &self.entries,
            contents,
            unproven_ctime,
        )
    }

    /// Uploads a source and returns its snapshot, as a draft. Files are not read if they match `parent`, which is the
    /// latest backup from this host by default.
    fn archive(&self, source: &Source, parent: Option<&SnapshotFile>) -> Result<SnapshotFile> {
        let snapshot = self.upload(source, parent)?;
        // Within one upload, rustic skips a blob if a finished pack has the same bytes as the other type: a file's
        // content instead of a directory, or the reverse. A second upload adds only the skipped blobs.
        match Survey::of(&self.repository, std::slice::from_ref(&snapshot), false)?.problem() {
            Some(_) => self.upload(source, parent),
            None => Ok(snapshot),
        }
    }

    fn upload(&self, source: &Source, parent: Option<&SnapshotFile>) -> Result<SnapshotFile> {
        let mut options = BackupOptions::default();
        options.no_scan = true;
        options
            .parent_opts
            .parents
            .extend(parent.map(|parent| parent.id.to_hex().as_str().to_owned()));
        // rustic 0.13 inverts this option: it compares inode numbers only if the option is set.
        options.parent_opts.ignore_inode = true;
        let snapshot = snapshot::new(self.spec, &self.job.host, Timestamp::now());
        progress::expect(source.bytes_to_read());
        let snapshot = self.repository.with(|open| {
            open.to_indexed_ids()?
                .archive(&options, source, snapshot, &[TOP_PATH.into()])
        })?;
        progress::advance(source.bytes_skipped());
        Ok(snapshot)
    }
}
