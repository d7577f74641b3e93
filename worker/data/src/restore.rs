//! Restores a backup into a new directory.
//!
//! Entries are created in the order of the snapshot. Their content follows in batches that are sorted by pack, so
//! that few requests are needed and memory does not grow with the size of the backup.

use crate::control::Control;
use crate::{
    cipher::{self, Cipher},
    damage,
    error::{Error, FileContext as _, Result},
    progress, repair,
    repository::{Indexed, Repository},
    snapshot,
    survey::Survey,
    tree::{Attributes, BLOCK_BYTES, Kind, Writer},
};
use rayon::prelude::{IntoParallelIterator as _, ParallelIterator as _};
use rustic_core::{
    DataId, Id,
    repofile::{Node, SnapshotFile},
};
use shoal_core::model;
use std::{
    collections::{HashMap, HashSet, hash_map::Entry},
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
};
use zstd::bulk::Decompressor;

/// A batch is written when it has this many blobs or files.
const BATCH_LENGTH: usize = 16_384;

/// The limits for one request: its size, the unused bytes between two blobs, and the number of blobs.
const MAX_REQUEST_BYTES: u32 = 4 << 20;
const MAX_GAP_BYTES: u32 = 256 << 10;
const MAX_REQUEST_BLOBS: usize = 512;

/// The sizes of the blobs into which the fixed and the content-defined chunker split a run of zeros.
const ZERO_BLOB_BYTES: [usize; 2] = [BLOCK_BYTES, 512 << 10];

/// The unit in which most file systems allocate space.
const DISK_BLOCK_BYTES: u64 = 4096;

/// Restores the path `only`, which is empty for everything, and returns the backup's description. After a failure,
/// `target` does not exist.
pub(crate) fn run(
    spec: &model::Repository,
    backup: &str,
    only: &Path,
    target: &Path,
    control: &Control,
) -> Result<String> {
    let repository = Repository::existing(spec)?;
    let snapshot = repository.snapshot(backup)?;
    let mut measured = measure(&repository, &snapshot, only);
    if let Err(Error::Damaged { detail, .. }) = &measured {
        // The packs may have what the index has lost. The store stays as it is, since it may be another cluster's.
        damage::warn(
            &repository.backend,
            &format!("{detail}; the packs were read instead"),
        );
        repository.backend.use_overlay();
        repair::run(&repository, Some(&Survey::default()))?;
        measured = measure(&repository, &snapshot, only);
    }
    let (indexed, room) = measured?;
    let writer = Writer::new(target)?;
    let restore = Restore {
        repository: &repository,
        indexed: &indexed,
        writer: &writer,
        pieces: Vec::new(),
        files: Vec::new(),
        directories: Vec::new(),
        links: HashMap::new(),
    };
    control
        .claim_room(target, room)
        .and_then(|()| restore.run(&snapshot, only))
        .inspect_err(|_| writer.discard())?;
    Ok(snapshot.description.unwrap_or_default())
}

/// Returns an index that has all data to restore, and the disk space for that data. Holes and hard links take none.
fn measure(repository: &Repository, snapshot: &SnapshotFile, only: &Path) -> Result<(Indexed, u64)> {
    let indexed = repository.indexed()?;
    let zeros = ZERO_BLOB_BYTES.map(|size| DataId::from(cipher::file_id(&vec![0; size])));
    let mut size = 0;
    let mut room = 0;
    let mut is_found = false;
    let mut linked = HashSet::new();
    repository.walk(&indexed, snapshot, only, |path, node| {
        is_found |= path == only;
        if node.is_file() && node.meta.links > 1 && !linked.insert((node.meta.device_id, node.meta.inode)) {
            return Ok(());
        }
        let mut stored = 0_u64;
        for blob in node.content.iter().flatten() {
            let entry = indexed.get_index_entry(blob);
            let entry = entry.map_err(|_unknown| {
                repository
                    .backend
                    .damaged(&format!("data of {path:?} is missing"))
            })?;
            let length = u64::from(entry.data_length());
            size += length;
            stored += if zeros.contains(blob) { 0 } else { length };
        }
        room += stored
            .max(node.is_dir().into())
            .next_multiple_of(DISK_BLOCK_BYTES);
        Ok(())
    })?;
    if !is_found {
        return Err(Error::NoPath {
            id: snapshot.id.to_string(),
            path: only.to_owned(),
        });
    }
    progress::expect(size);
    Ok((indexed, room))
}

struct Restore<'a> {
    repository: &'a Repository,
    indexed: &'a Indexed,
    writer: &'a Writer,
    /// The content that the current batch has to write.
    pieces: Vec<Piece>,
    /// The entries that are complete once the current batch is written.
    files: Vec<(Arc<Path>, Attributes)>,
    directories: Vec<(PathBuf, Attributes)>,
    /// The first path of each file that has several, by its original device and inode.
    links: HashMap<(u64, u64), PathBuf>,
}

/// A blob and its place in a file.
struct Piece {
    pack: Id,
    stored: Range<u32>,
    blob: DataId,
    length: u32,
    is_compressed: bool,
    path: Arc<Path>,
    offset: u64,
}

impl Piece {
    /// Returns the content, or `None` if it is corrupt. rustic would set up a decompressor for each blob.
    fn decode(&self, stored: &[u8], cipher: &Cipher, decompressor: &mut Decompressor<'_>) -> Option<Vec<u8>> {
        let mut bytes = cipher.decrypt(stored)?;
        if self.is_compressed {
            bytes = decompressor.decompress(&bytes, self.length as usize).ok()?;
        }
        (bytes.len() == self.length as usize && cipher::file_id(&bytes) == *self.blob).then_some(bytes)
    }
}

impl Restore<'_> {
    fn run(mut self, snapshot: &SnapshotFile, only: &Path) -> Result<()> {
        self.repository
            .walk(self.indexed, snapshot, only, |path, node| self.add(path, node))?;
        self.write_batch()?;
        for (path, attributes) in self.directories.iter().rev() {
            self.writer.set_attributes(path, attributes)?;
        }
        self.writer.sync()
    }

    fn add(&mut self, path: &Path, node: &Node) -> Result<()> {
        let Some(kind) = snapshot::kind(node) else {
            return Ok(());
        };
        if kind != Kind::Directory && node.meta.links > 1 {
            match self.links.entry((node.meta.device_id, node.meta.inode)) {
                Entry::Occupied(first) => return self.writer.link(first.get(), path),
                Entry::Vacant(first) => drop(first.insert(path.to_owned())),
            }
        }
        if path.parent().is_some() {
            self.writer.create(path, &kind)?;
        }
        if kind == Kind::Directory {
            self.directories
                .push((path.to_owned(), snapshot::attributes(node)));
            return Ok(());
        }
        let path = Arc::from(path);
        if kind == Kind::File {
            self.add_content(&path, node)?;
        }
        self.files.push((path, snapshot::attributes(node)));
        self.write_batch_if_full()
    }

    fn add_content(&mut self, path: &Arc<Path>, node: &Node) -> Result<()> {
        let damaged = || {
            self.repository
                .backend
                .damaged(&format!("data of {path:?} is missing"))
        };
        self.writer.write(path, |file| file.set_len(node.meta.size))?;
        let mut offset = 0;
        for blob in node.content.iter().flatten() {
            let entry = self.indexed.get_index_entry(blob).map_err(|_unknown| damaged())?;
            let start = entry.location.offset;
            self.pieces.push(Piece {
                pack: *entry.pack,
                stored: start..start.saturating_add(entry.location.length),
                blob: *blob,
                length: entry.data_length(),
                is_compressed: entry.location.uncompressed_length.is_some(),
                path: Arc::clone(path),
                offset,
            });
            offset += u64::from(entry.data_length());
            self.write_batch_if_full()?;
        }
        if offset == node.meta.size {
            Ok(())
        } else {
            Err(damaged())
        }
    }

    fn write_batch_if_full(&mut self) -> Result<()> {
        if self.pieces.len().max(self.files.len()) < BATCH_LENGTH {
            return Ok(());
        }
        self.write_batch()
    }

    fn write_batch(&mut self) -> Result<()> {
        let mut pieces = std::mem::take(&mut self.pieces);
        pieces.sort_by_key(|piece| (piece.pack, piece.stored.start));
        requests(&pieces)
            .into_par_iter()
            .try_for_each(|pieces| self.write_pieces(pieces))?;
        let files = std::mem::take(&mut self.files).into_par_iter();
        files.try_for_each(|(path, attributes)| self.writer.set_attributes(&path, &attributes))
    }

    /// Downloads, verifies and writes the pieces of one request.
    fn write_pieces(&self, pieces: &[Piece]) -> Result<()> {
        let backend = &self.repository.backend;
        let first = &pieces[0];
        let last = &pieces[pieces.len() - 1];
        let window = backend.prefetch(first.pack, first.stored.start..last.stored.end);
        let window = window.map_err(|error| backend.explain(&backend.fail(error)))?;
        let cipher = self.repository.cipher();
        let mut decompressor = Decompressor::new().context("decompress", &first.path)?;
        for copies in pieces.chunk_by(|one, other| one.blob == other.blob) {
            let Piece { stored, path, .. } = &copies[0];
            let bytes = window.get(stored.start, stored.end - stored.start);
            let bytes = bytes.and_then(|it| copies[0].decode(&it, &cipher, &mut decompressor));
            let bytes = bytes.ok_or_else(|| backend.damaged(&format!("data of {path:?} is corrupt")))?;
            for piece in copies {
                self.writer.claim_space(bytes.len() as u64)?;
                self.writer
                    .write(&piece.path, |file| Writer::fill(file, piece.offset, &bytes))?;
                progress::advance(bytes.len() as u64);
            }
        }
        self.writer.start_writeback(&last.path)
    }
}

/// Splits sorted pieces into groups that are close together in one pack. No group is empty.
fn requests(pieces: &[Piece]) -> Vec<&[Piece]> {
    let is_near = |one: &Piece, next: &Piece| {
        one.pack == next.pack
            && one.stored.start / MAX_REQUEST_BYTES == next.stored.start / MAX_REQUEST_BYTES
            && next.stored.start.saturating_sub(one.stored.end) <= MAX_GAP_BYTES
    };
    let groups = pieces.chunk_by(is_near);
    groups.flat_map(|group| group.chunks(MAX_REQUEST_BLOBS)).collect()
}
