//! Finds the blocks in which a file differs from its copy, by keeping a hash of each block of the copy.

use super::{Entry, Pass, Stamp};
use crate::{error::Result, progress};
use rayon::prelude::{IntoParallelRefMutIterator as _, ParallelIterator as _};
use rustix::{
    fs::{self, FallocateFlags, SeekFrom},
    io::Errno,
};
use std::{fs::File, io, os::unix::fs::FileExt as _, path::Path};

pub(crate) const BLOCK_BYTES: usize = 64 << 10;
const BLOCK: u64 = BLOCK_BYTES as u64;

/// The part of a file that one thread reads in sequence.
const SEGMENT_BYTES: u64 = 128 * BLOCK;

static ZEROS: [u8; BLOCK_BYTES] = [0; BLOCK_BYTES];

/// The first half of a BLAKE3 hash, which costs 256 KiB of memory per GiB.
type BlockHash = [u8; 16];

/// Stands for a hole, or a block of zeros.
const HOLE: BlockHash = [0; 16];

/// The content of a copy. The default is an empty file.
#[derive(Debug, Default)]
pub(crate) struct Blocks {
    size: u64,
    /// Sorted. Segments that have always been holes are absent, so a huge sparse file costs no memory.
    segments: Vec<Segment>,
    /// The copy is current while the file has this stamp.
    proof: Option<Stamp>,
}

#[derive(Debug)]
struct Segment {
    offset: u64,
    hashes: Vec<BlockHash>,
}

/// A change to a copy. Data and holes are at most one block long.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Change<'a> {
    Resize(u64),
    Data { offset: u64, bytes: &'a [u8] },
    Hole { offset: u64, length: usize },
}

impl Blocks {
    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    pub(crate) fn is_current(&self, entry: &Entry) -> bool {
        self.proof == Some(entry.stamp)
    }

    /// Reads the file on several threads, and passes the changes that its copy needs to `apply`. Returns false if
    /// the file has vanished.
    pub(crate) fn update(
        &mut self,
        pass: &Pass,
        entry: &Entry,
        apply: &(dyn Fn(Change<'_>) -> Result<()> + Sync),
    ) -> Result<bool> {
        self.proof = None;
        let Some(open) = pass.open(entry)? else {
            return Ok(false);
        };
        let file = &open.file;
        let size = open.stamp.size;
        let path: &Path = &entry.path;
        if self.size != size {
            apply(Change::Resize(size))?;
            self.size = size;
        }
        let read_error = |error| pass.root.error("read", path, error);
        self.select_segments(file).map_err(read_error)?;
        self.segments.par_iter_mut().try_for_each(|segment| {
            let length = (size - segment.offset).min(SEGMENT_BYTES);
            segment.hashes.resize(block_count(length), HOLE);
            let mut buffer = vec![0; block_length(length)];
            for (offset, old) in (segment.offset..).step_by(BLOCK_BYTES).zip(&mut segment.hashes) {
                let bytes = &mut buffer[..block_length(size - offset)];
                read_block(file, offset, bytes).map_err(read_error)?;
                let (hash, change) = classify(offset, bytes);
                if std::mem::replace(old, hash) != hash {
                    apply(change)?;
                }
                progress::advance(bytes.len() as u64);
            }
            Ok(())
        })?;
        pass.confirm(entry, file)?;
        self.proof = open.is_provable.then_some(entry.stamp);
        Ok(true)
    }

    /// Drops the segments beyond the end, and adds those in which the file has data.
    fn select_segments(&mut self, file: &File) -> io::Result<()> {
        self.segments.retain(|segment| segment.offset < self.size);
        let known = self.segments.len();
        let mut position = 0;
        while position < self.size {
            let data = match fs::seek(file, SeekFrom::Data(position)) {
                Ok(data) if data < self.size => data.max(position),
                Ok(_) | Err(Errno::NXIO) => break,
                Err(errno) => return Err(errno.into()),
            };
            let offset = data - data % SEGMENT_BYTES;
            let found = self.segments[..known].binary_search_by_key(&offset, |segment| segment.offset);
            if found.is_err() {
                let hashes = Vec::new();
                self.segments.push(Segment { offset, hashes });
            }
            position = offset + SEGMENT_BYTES;
        }
        self.segments.sort_by_key(|segment| segment.offset);
        self.segments.shrink_to_fit();
        Ok(())
    }
}

impl Change<'_> {
    pub(crate) fn apply_to(self, file: &File) -> io::Result<()> {
        match self {
            Self::Resize(size) => file.set_len(size),
            Self::Data { offset, bytes } => file.write_all_at(bytes, offset),
            Self::Hole { offset, length } => {
                let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
                match fs::fallocate(file, flags, offset, length as u64) {
                    Err(Errno::NOTSUP) => file.write_all_at(&ZEROS[..length], offset),
                    result => Ok(result?),
                }
            }
        }
    }
}

/// Returns whether at most one block of bytes is all zeros.
pub(super) fn is_zero(block: &[u8]) -> bool {
    block == &ZEROS[..block.len()]
}

fn classify(offset: u64, bytes: &[u8]) -> (BlockHash, Change<'_>) {
    let mut hash = HOLE;
    if is_zero(bytes) {
        let length = bytes.len();
        return (hash, Change::Hole { offset, length });
    }
    hash.copy_from_slice(&blake3::hash(bytes).as_bytes()[..HOLE.len()]);
    (hash, Change::Data { offset, bytes })
}

/// Fills `buffer`, with zeros if the file has shrunk meanwhile. Its stamp has then changed too.
fn read_block(file: &File, mut offset: u64, mut buffer: &mut [u8]) -> io::Result<()> {
    while !buffer.is_empty() {
        let length = file.read_at(buffer, offset)?;
        if length == 0 {
            buffer.fill(0);
            break;
        }
        offset += length as u64;
        buffer = &mut buffer[length..];
    }
    Ok(())
}

fn block_length(remaining: u64) -> usize {
    usize::try_from(remaining).map_or(BLOCK_BYTES, |remaining| remaining.min(BLOCK_BYTES))
}

fn block_count(bytes: u64) -> usize {
    usize::try_from(bytes.div_ceil(BLOCK)).expect("a segment has few blocks")
}
