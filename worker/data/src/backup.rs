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
    catalog::Catalog,
    control::Control,
    damage,
    error::{Error, Result},
    index, progress, repair,
    repository::Repository,
    snapshot::{self, TOP_PATH},
    survey::Survey,
    tree::{self, Entry, Pass, Phase, Root},
};
use copies::Copies;
use rustic_core::{BackupOptions, Id, jiff::Timestamp, repofile::SnapshotFile};
use shoal_core::model::{Backup, syntax::backup::Excludes};
use shoal_data_protocol::{BackupJob, BackupSource};
use source::{Content, Source};
use std::{collections::HashSet, sync::Arc};

/// How often a source is uploaded. A repair can reveal further damage, below a directory that was unreadable.
const MAX_UPLOADS: usize = 4;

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
        control.await_commit()?;
    } else {
        round(Phase::Live)?;
    }
    let snapshots = volumes
        .iter_mut()
        .zip(drafts)
        .map(|(volume, draft)| volume.complete(draft, time));
    let snapshots = snapshots.collect::<Result<Vec<_>>>()?;
    // A live backup has no last pass, so it reads the files until here.
    if !job.consistent {
        control.await_commit()?;
    }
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
    /// Set if the repository is marked as damaged: the packs that this job has read back.
    verified: Option<HashSet<Id>>,
}

/// The result of the first upload.
struct Draft {
    snapshot: SnapshotFile,
    source: Source,
}

impl<'a> Volume<'a> {
    fn open(job: &'a BackupJob, spec: &'a BackupSource, index: usize) -> Result<Self> {
        let excludes = Excludes::parse(&spec.exclude).map_err(Error::Invalid)?;
        let root = Arc::new(Root::open(&spec.dir)?.excluding(excludes));
        let repository = Repository::find_or_create(&spec.repository, spec.chunking)?;
        repair::run(&repository, None)?;
        index::merge(&repository)?;
        Ok(Self {
            job,
            spec,
            root,
            verified: damage::is_marked(&repository.backend)?.then(HashSet::new),
            repository,
            entries: Arc::default(),
            copies: Copies::new(&job.scratch, index),
        })
    }

    /// Returns the latest readable backup from this host.
    fn previous(&self) -> Result<Option<SnapshotFile>> {
        let backend = &self.repository.backend;
        let catalog = Catalog::load(backend)?;
        let snapshots = self.repository.snapshots()?;
        catalog.update(backend);
        for (_, detail) in &snapshots.damaged {
            damage::warn(backend, detail);
        }
        let mut snapshots = snapshots.readable.into_iter();
        Ok(snapshots.rfind(|found| snapshot::is_backup(found) && found.hostname == self.job.host))
    }

    fn upload_draft(&mut self) -> Result<Draft> {
        let previous = self.previous()?;
        self.entries = Arc::new(tree::scan(&self.root, &[], Phase::Live)?);
        // Retention would replace the backups that have data with empty ones.
        let had_data = previous
            .as_ref()
            .is_some_and(|found| snapshot::to_backup(found).size > 0);
        if had_data && self.excludes_every_file()? {
            return Err(Error::AllExcluded(self.spec.dir.clone()));
        }
        let contents = self.entries.iter().map(|entry| {
            // A file that has just changed will be copied anyway.
            if self.job.consistent && entry.is_file() && !entry.is_settled {
                Content::Omitted
            } else {
                Content::Live
            }
        });
        let source = self.source(contents.collect(), tree::clock());
        // rustic never stores a directory again that equals its parent's, even if the repository has lost it.
        let snapshot = self.archive(&source, previous.as_ref(), None)?;
        Ok(Draft { snapshot, source })
    }

    fn excludes_every_file(&self) -> Result<bool> {
        if self.spec.exclude.is_empty() || self.entries.iter().any(Entry::is_file) {
            return Ok(false);
        }
        let all = tree::scan(&Root::open(&self.spec.dir)?, &[], Phase::Live)?;
        Ok(all.iter().any(Entry::is_file))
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
    fn complete(&mut self, draft: Draft, time: Timestamp) -> Result<SnapshotFile> {
        let contents = self.entries.iter().map(|entry| {
            if !entry.is_file() || self.is_in(&draft, entry) {
                Content::InDraft
            } else {
                self.copies.content(entry)
            }
        });
        let contents: Vec<_> = contents.collect();
        let is_draft_final = self.entries == draft.source.entries
            && contents.iter().all(|content| matches!(content, Content::InDraft));
        let source = self.source(contents, draft.source.unproven_ctime);
        let mut snapshot = draft.snapshot.clone();
        if !is_draft_final {
            let last = self.archive(&source, Some(&draft.snapshot), Some(&draft.snapshot))?;
            snapshot.tree = last.tree;
            snapshot.summary = last.summary.zip(draft.snapshot.summary).map(|(mut last, first)| {
                last.backup_start = first.backup_start;
                last.data_added += first.data_added;
                last.data_added_packed += first.data_added_packed;
                last
            });
        }
        snapshot.time = time.to_zoned(snapshot.time.time_zone().clone());
        verify::snapshot(&self.repository, &snapshot, &source)?;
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

    /// Uploads a source until the repository has all of it, and returns its snapshot as a draft. Files are not read if
    /// they match `parent`, or `retry_parent` in a further upload.
    ///
    /// A further upload replaces damaged data. It also adds the blobs that rustic has skipped because the same upload
    /// had stored the same bytes as the other type: a file's content instead of a directory, or the reverse.
    fn archive(
        &mut self,
        source: &Source,
        parent: Option<&SnapshotFile>,
        retry_parent: Option<&SnapshotFile>,
    ) -> Result<SnapshotFile> {
        let mut problem = String::new();
        for attempt in 0..MAX_UPLOADS {
            let snapshot = self.upload(source, if attempt == 0 { parent } else { retry_parent })?;
            let must_read = |pack: &Id| self.verified.as_ref().is_some_and(|packs| !packs.contains(pack));
            let survey = Survey::of(&self.repository, std::slice::from_ref(&snapshot), must_read)?;
            let Some(found) = survey.problem() else {
                if let Some(verified) = &mut self.verified {
                    verified.extend(survey.packs);
                }
                return Ok(snapshot);
            };
            found.clone_into(&mut problem);
            repair::run(&self.repository, Some(&survey))?;
        }
        Err(self.repository.backend.damaged(&problem))
    }

    fn upload(&self, source: &Source, parent: Option<&SnapshotFile>) -> Result<SnapshotFile> {
        let mut options = BackupOptions::default();
        options.no_scan = true;
        options.parent_opts.force = parent.is_none();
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
