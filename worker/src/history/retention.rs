//! Decides which logs to delete: the old ones, and then the oldest of whichever service has the most.

use shoal_agent_runtime::ContainerId;
use shoal_core::model::WallTime;
use std::collections::{BTreeMap, BinaryHeap};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Each piece counts as at least this fraction of the budget, which limits their number in a crash loop.
const MAX_PIECES: u64 = 10_000;

/// A running container may fill this fraction of the budget between two sweeps, in `MAX_FILES` files at most.
const CONTAINER_FRACTION: u64 = 8;
const MAX_FILES: u32 = 100;

/// How long a node keeps logs, and how much of its disk they may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogRetention {
    pub max_age: Duration,
    pub max_percent: u8,
}

impl Default for LogRetention {
    fn default() -> Self {
        Self {
            max_age: Duration::from_secs(7 * 24 * 3600),
            max_percent: 5,
        }
    }
}

impl LogRetention {
    /// Returns the bytes that logs may take on the file system of `dir`, or no limit if that is unknown.
    pub(super) fn budget(self, dir: &Path) -> u64 {
        rustix::fs::statvfs(dir).map_or(u64::MAX, |disk| {
            self.share_of(disk.f_blocks.saturating_mul(disk.f_frsize))
        })
    }

    /// Returns the number of files of `file_bytes` for a container that sets no limits on its log.
    pub(crate) fn default_files(self, disk_bytes: u64, file_bytes: u64) -> u32 {
        let files = self.share_of(disk_bytes) / CONTAINER_FRACTION / file_bytes.max(1);
        u32::try_from(files).unwrap_or(MAX_FILES).min(MAX_FILES)
    }

    fn share_of(self, disk_bytes: u64) -> u64 {
        disk_bytes / 100 * u64::from(self.max_percent)
    }
}

/// What is deleted at once: a rotated file, or the rest of a former task's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Piece {
    /// The directory of its service, if that is known.
    pub(super) owner: Option<PathBuf>,
    pub(super) container: ContainerId,
    pub(super) last_write: WallTime,
    pub(super) bytes: u64,
    pub(super) is_whole: bool,
}

/// Returns the pieces to delete. Those of one service are in order, oldest first.
pub(super) fn surplus(mut pieces: Vec<Piece>, budget: u64, max_age: Duration, now: WallTime) -> Vec<Piece> {
    pieces.sort_by_key(|piece| (piece.last_write, piece.is_whole));
    let kept = pieces.split_off(pieces.partition_point(|piece| now.since(piece.last_write) > max_age));
    let weight = |piece: &Piece| u128::from(piece.bytes.max(budget / MAX_PIECES));
    let mut total: u128 = kept.iter().map(weight).sum();
    let mut by_owner = BTreeMap::<_, Vec<Piece>>::new();
    for piece in kept.into_iter().rev() {
        by_owner.entry(piece.owner.clone()).or_default().push(piece);
    }
    let mut groups = Vec::from_iter(by_owner.into_values());
    // Among equals, the service with the oldest piece comes first.
    let rank = |bytes: u128, group: &[Piece], index: usize| {
        (
            bytes,
            group.last().map(|piece| now.since(piece.last_write)),
            index,
        )
    };
    let ranks = groups
        .iter()
        .enumerate()
        .map(|(index, group)| rank(group.iter().map(weight).sum(), group, index));
    let mut largest = BinaryHeap::from_iter(ranks);
    while total > u128::from(budget)
        && let Some((bytes, _, index)) = largest.pop()
        && let Some(piece) = groups[index].pop()
    {
        total -= weight(&piece);
        largest.push(rank(bytes - weight(&piece), &groups[index], index));
        pieces.push(piece);
    }
    pieces
}
