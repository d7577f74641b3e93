//! Finds the start of a log's last N lines by reading backwards, so the cost does not depend on the log's
//! length. Called once before a reader starts. Uses blocking I/O and buffers at most one block and one
//! record.

use super::files::{FileId, LogFiles, OpenLogFile};
use super::reader::read_at;
use super::{LogError, record};

/// Bytes per read: a few hundred lines.
const BLOCK_BYTES: u64 = 64 * 1024;

/// Returns the file and offset at which the last `lines` lines start, or `None` if there is no file. A line
/// split across records counts once, and so does a final unterminated line.
pub(super) fn find_start(files: &LogFiles, lines: u64) -> Result<Option<(OpenLogFile, u64)>, LogError> {
    files.between_rotations(|listing| find_in(files, listing, lines))
}

fn find_in(
    files: &LogFiles,
    listing: &[(u32, FileId)],
    lines: u64,
) -> Result<Option<(OpenLogFile, u64)>, LogError> {
    let mut counter = Counter {
        limit: lines,
        seen: 0,
        at_log_end: true,
    };
    let mut position = None;
    for (generation, _) in listing.iter().rev() {
        let Some(open) = files.open(*generation)? else {
            continue;
        };
        let (offset, enough) = scan(&open, &mut counter)?;
        position = Some((open, offset));
        if enough {
            break;
        }
    }
    Ok(position)
}

/// Counts lines from the end of the log.
struct Counter {
    limit: u64,
    seen: u64,
    /// True until the log's last record has been counted. That record counts as a line even if it has no
    /// newline.
    at_log_end: bool,
}

impl Counter {
    /// Counts a record, going backwards, and returns whether it belongs to the tail.
    fn count(&mut self, line: &[u8]) -> bool {
        let Some(record) = record::parse(line) else {
            return true;
        };
        // Count each line once, at its last record. Its other records are partial (they have no newline).
        if std::mem::take(&mut self.at_log_end) || !record.is_partial() {
            self.seen += 1;
        }
        self.seen <= self.limit
    }
}

/// Scans one file backwards. Returns the tail's offset and `true` if it starts in this file, otherwise `(0,
/// false)`.
fn scan(open: &OpenLogFile, counter: &mut Counter) -> Result<(u64, bool), LogError> {
    let metadata = open.file.metadata().map_err(|source| LogError::Read {
        path: open.path.clone(),
        source,
    })?;
    let mut from = metadata.len();
    let mut line = ReverseLine::default();
    while from > 0 {
        let size = from.min(BLOCK_BYTES);
        from -= size;
        let mut bytes = vec![0; usize::try_from(size).unwrap_or(0)];
        let read = read_at(open, &mut bytes, from)?;
        let mut rest = &bytes[..read];
        while let Some(at) = rest.iter().rposition(|byte| *byte == b'\n') {
            line.prepend(&rest[at + 1..]);
            if let Some(start) = line.finish(counter) {
                return Ok((start, true));
            }
            line = ReverseLine {
                end: Some(from + at as u64),
                ..ReverseLine::default()
            };
            rest = &rest[..at];
        }
        line.prepend(rest);
    }
    let start = line.finish(counter);
    Ok((start.unwrap_or(0), start.is_some()))
}

/// A line that is assembled back to front.
#[derive(Default)]
struct ReverseLine {
    /// Offset of the line's newline. Without one, the line is not yet a record.
    end: Option<u64>,
    text: Vec<u8>,
    too_long: bool,
}

impl ReverseLine {
    fn prepend(&mut self, bytes: &[u8]) {
        if self.end.is_none() || self.too_long {
            return;
        }
        self.text.splice(0..0, bytes.iter().copied());
        if self.text.len() > record::MAX_BYTES {
            self.too_long = true;
            self.text = Vec::new();
        }
    }

    /// Counts the completed line. If it precedes the tail, returns the offset at which the tail starts.
    fn finish(&self, counter: &mut Counter) -> Option<u64> {
        let end = self.end?;
        let in_tail = self.too_long || counter.count(&self.text);
        (!in_tail).then_some(end + 1)
    }
}
