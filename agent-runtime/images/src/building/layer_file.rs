//! Stores the archive of a new layer with a pipeline of three threads: producer, hasher and writer.
//!
//! Full blocks are written with `O_DIRECT`. The archive is rarely read again soon, and copying it into the
//! page cache takes longer than hashing it. Syncing is left to the commit.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::panic::resume_unwind;
use std::sync::mpsc::{Receiver, Sender, SyncSender, channel, sync_channel};
use std::thread;

use rustix::fs::{OFlags, fcntl_setfl};
use sha2::{Digest as _, Sha256};

use super::BuildStoreError;
use crate::content::disk::DiskResult;
use crate::content::{StageDir, StagedBlob};
use crate::image::Digest;
use crate::sys::start_writeback;

/// Block size, large enough to saturate a disk with one write in flight. At most five blocks exist: one per
/// thread and one per queue.
const BLOCK_BYTES: usize = 2 << 20;

/// Buffer alignment required by `O_DIRECT`.
const ALIGNMENT: usize = 4096;

/// Stages the output of `produce` as a blob.
pub(super) fn stage<T>(
    directory: &StageDir,
    produce: impl FnOnce(&mut BlockWriter) -> Result<T, BuildStoreError>,
) -> Result<(StagedBlob, T), BuildStoreError> {
    let path = directory.unique_path();
    let file = File::create_new(&path).on("create", &path)?;
    let (to_hasher, unhashed) = sync_channel(1);
    let (to_disk, unwritten) = sync_channel(1);
    let (recycle, spare) = channel();
    thread::scope(|scope| {
        let hashing = thread::Builder::new().spawn_scoped(scope, move || hash(&unhashed, &to_disk));
        let writing =
            thread::Builder::new().spawn_scoped(scope, move || write_blocks(&file, &unwritten, &recycle));
        let mut writer = BlockWriter {
            block: Block::new(),
            to_hasher,
            spare,
        };
        let hashing = hashing.on("write", &path)?;
        let writing = writing.on("write", &path)?;
        let produced = produce(&mut writer);
        writer.finish();
        let digest = hashing.join().unwrap_or_else(|panic| resume_unwind(panic));
        let written = writing.join().unwrap_or_else(|panic| resume_unwind(panic));
        // Report the disk error first: after one, the producer's own error is just a closed channel.
        let size = written.on("write", &path)?;
        Ok((StagedBlob { digest, size, path }, produced?))
    })
}

/// A writer that collects bytes into blocks for the hasher thread.
pub(super) struct BlockWriter {
    block: Block,
    to_hasher: SyncSender<Block>,
    spare: Receiver<Block>,
}

impl BlockWriter {
    fn finish(self) {
        // Ignore a failed send: it means that a thread exited early, and joining that thread returns its
        // error.
        drop(self.to_hasher.send(self.block));
    }
}

impl Write for BlockWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.block.bytes().len() == BLOCK_BYTES {
            let sent = self.to_hasher.send(std::mem::take(&mut self.block));
            self.block = self.spare.try_recv().unwrap_or_else(|_none| Block::new());
            sent.map_err(|_closed| io::ErrorKind::BrokenPipe)?;
        }
        let length = bytes.len().min(BLOCK_BYTES - self.block.bytes().len());
        self.block.memory.extend_from_slice(&bytes[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[derive(Default)]
struct Block {
    /// Never grows beyond its initial capacity, so the alignment stays valid.
    memory: Vec<u8>,
    /// Offset of the first aligned byte.
    start: usize,
}

impl Block {
    fn new() -> Self {
        let mut memory: Vec<u8> = Vec::with_capacity(BLOCK_BYTES + ALIGNMENT);
        let start = memory.as_ptr().align_offset(ALIGNMENT);
        memory.resize(start, 0);
        Self { memory, start }
    }

    fn bytes(&self) -> &[u8] {
        &self.memory[self.start..]
    }
}

fn hash(blocks: &Receiver<Block>, to_disk: &SyncSender<Block>) -> Digest {
    let mut hasher = Sha256::new();
    for block in blocks {
        hasher.update(block.bytes());
        if to_disk.send(block).is_err() {
            break;
        }
    }
    Digest::from_hasher(hasher)
}

/// Writes the blocks to `file` and returns its size.
fn write_blocks(mut file: &File, blocks: &Receiver<Block>, recycle: &Sender<Block>) -> io::Result<u64> {
    let mut is_direct = fcntl_setfl(file, OFlags::DIRECT).is_ok();
    let mut size = 0;
    for mut block in blocks {
        let mut rest = block.bytes();
        if is_direct && rest.len() == BLOCK_BYTES {
            // On failure, fall back to a buffered write. It succeeds if only direct I/O is unsupported, and
            // otherwise reports the error.
            rest = &rest[file.write(rest).unwrap_or(0)..];
        }
        if is_direct && !rest.is_empty() {
            fcntl_setfl(file, OFlags::empty())?;
            is_direct = false;
        }
        file.write_all(rest)?;
        if rest.len() == BLOCK_BYTES {
            start_writeback(file.as_fd());
        }
        size += block.bytes().len() as u64;
        block.memory.truncate(block.start);
        // Return the block to the producer for reuse, unless the producer has finished.
        drop(recycle.send(block));
    }
    Ok(size)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::content::BlobStore;

    #[test]
    fn file_and_digest_match_input() {
        let scratch = tempfile::tempdir().expect("temporary directory");
        let content = BlobStore::open(scratch.path()).expect("open");
        let directory = content.stage().expect("stage");
        let pattern: Vec<u8> = (0..251).collect();
        let all = pattern.repeat(7 * BLOCK_BYTES / 251);
        for length in [0, 512, BLOCK_BYTES, BLOCK_BYTES + 1, all.len()] {
            let bytes = &all[..length];
            let write = |writer: &mut BlockWriter| {
                let written = bytes
                    .chunks(100_000)
                    .try_for_each(|piece| writer.write_all(piece));
                Ok(written.on("write", scratch.path())?)
            };
            let (blob, ()) = stage(&directory, write).expect("staged");
            assert_eq!((blob.digest, blob.size), (Digest::of(bytes), length as u64));
            assert!(std::fs::read(blob.path).expect("read") == bytes, "{length}");
        }
    }

    #[test]
    fn reports_write_error() {
        let full = File::options().write(true).open("/dev/full").expect("open");
        let (sender, blocks) = sync_channel(1);
        let mut block = Block::new();
        block.memory.resize(block.start + BLOCK_BYTES, 1);
        assert!(sender.send(block).is_ok());
        drop(sender);
        let error = write_blocks(&full, &blocks, &channel().0).expect_err("no space");
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
    }
}
