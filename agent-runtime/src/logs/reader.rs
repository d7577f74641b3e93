//! Reads a log forwards across rotations, in chunks of bounded size. Uses blocking I/O but never waits for
//! new data.
//!
//! The current file is held open, so rotation cannot lose its unread records. Its successor is found by
//! inode, because rotation renames all files and is not atomic.

use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::SystemTime;

use super::files::{LogFiles, MAX_LISTINGS, OpenLogFile};
use super::skip::Skipper;
use super::{LogError, LogRecord, record, tail};

/// The result of one read step.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// A batch of records, possibly empty. More may follow.
    Records(Vec<LogRecord>),
    /// Files were rotated away before they were read.
    Lost,
    /// The current end of the log was reached.
    AtEnd,
}

/// A cursor into a log.
#[derive(Debug)]
pub(super) struct Reader {
    files: LogFiles,
    since: Option<SystemTime>,
    /// The file being read. `None` until the first file exists.
    current: Option<OpenLogFile>,
    /// Offset of the first unread record.
    offset: u64,
    /// Whether the cursor is inside a line that is too long to be a record.
    skipping: bool,
    /// Set for a search that can leave chunks without a match unparsed.
    pub(super) skipper: Option<Skipper>,
}

enum NextFile {
    /// The current file is still being written.
    None,
    /// The direct successor.
    File(OpenLogFile),
    /// The oldest remaining file. The current file was deleted, and possibly others too.
    AfterGap(OpenLogFile),
}

impl Reader {
    /// Opens a reader at the oldest record, or `lines` lines before the end.
    pub(super) fn open(
        directory: &Path,
        id: &str,
        lines: Option<u64>,
        since: Option<SystemTime>,
    ) -> Result<Self, LogError> {
        let files = LogFiles::new(directory, id);
        let (current, offset) = match lines {
            None => (open_oldest(&files)?, 0),
            Some(lines) => {
                tail::find_start(&files, lines)?.map_or((None, 0), |(open, offset)| (Some(open), offset))
            }
        };
        Ok(Self {
            files,
            since,
            current,
            offset,
            skipping: false,
            skipper: None,
        })
    }

    /// Reads one chunk.
    pub(super) fn advance(&mut self) -> Result<Progress, LogError> {
        if self.current.is_none() {
            self.current = open_oldest(&self.files)?;
            self.offset = 0;
        }
        let Some(current) = &self.current else {
            return Ok(Progress::AtEnd);
        };
        let mut buffer = vec![0; record::MAX_BYTES];
        let length = read_at(current, &mut buffer, self.offset)?;
        if let Some(records) = self.consume_lines(&buffer[..length]) {
            return Ok(Progress::Records(records));
        }
        self.handle_eof(&mut buffer)
    }

    /// Handles an apparent EOF by switching to the next file, if there is one.
    fn handle_eof(&mut self, buffer: &mut [u8]) -> Result<Progress, LogError> {
        let Some(current) = &self.current else {
            return Ok(Progress::AtEnd);
        };
        let next = self.next_file(current)?;
        if matches!(next, NextFile::None) {
            return Ok(Progress::AtEnd);
        }
        // Read the current file once more: the shim may have appended to it between our last read and the
        // rotation.
        let length = read_at(current, buffer, self.offset)?;
        if let Some(records) = self.consume_lines(&buffer[..length]) {
            return Ok(Progress::Records(records));
        }
        match next {
            NextFile::None => Ok(Progress::AtEnd),
            NextFile::File(open) => {
                self.switch_to(open);
                Ok(Progress::Records(Vec::new()))
            }
            NextFile::AfterGap(open) => {
                self.switch_to(open);
                Ok(Progress::Lost)
            }
        }
    }

    fn switch_to(&mut self, open: OpenLogFile) {
        self.current = Some(open);
        self.offset = 0;
        self.skipping = false;
    }

    /// Parses the complete lines in `bytes`, or returns `None` if there are none. An unterminated line is
    /// reread from its start next time, because the writer truncates a record that it could not write
    /// completely.
    fn consume_lines(&mut self, bytes: &[u8]) -> Option<Vec<LogRecord>> {
        let Some(end) = bytes.iter().rposition(|byte| *byte == b'\n') else {
            if bytes.len() < record::MAX_BYTES {
                return None;
            }
            self.skipping = true;
            self.offset += bytes.len() as u64;
            return Some(Vec::new());
        };
        self.offset += end as u64 + 1;
        let chunk = &bytes[..end];
        let margins = self.skipper.as_ref().and_then(|skipper| skipper.margins(chunk));
        let parts = margins.map_or_else(|| vec![chunk], Vec::from);
        let mut lines = parts
            .into_iter()
            .flat_map(|part| part.split(|byte| *byte == b'\n'));
        if std::mem::take(&mut self.skipping) {
            lines.next();
        }
        let is_recent = |record: &LogRecord| self.since.is_none_or(|since| record.time >= since);
        Some(lines.filter_map(record::parse).filter(is_recent).collect())
    }

    /// Finds the file that follows `current`.
    fn next_file(&self, current: &OpenLogFile) -> Result<NextFile, LogError> {
        let mut previous = None;
        for _ in 0..MAX_LISTINGS {
            let listing = self.files.generations()?;
            // During a rotation a file may be listed twice or not at all, so repeat until the listing is
            // stable.
            if previous.as_ref() != Some(&listing) {
                previous = Some(listing);
                continue;
            }
            let position = listing
                .iter()
                .position(|(_, identity)| *identity == current.identity);
            let (next, gap) = match position {
                Some(at) => (listing.get(at + 1), false),
                // The current file was deleted, so continue with the oldest one. A log limited to one file is
                // deleted on every rotation, which is not reported as a gap.
                None => (listing.first(), listing.len() > 1),
            };
            let Some((generation, identity)) = next else {
                return Ok(NextFile::None);
            };
            match self.files.open(*generation)? {
                Some(open) if open.identity == *identity && gap => return Ok(NextFile::AfterGap(open)),
                Some(open) if open.identity == *identity => return Ok(NextFile::File(open)),
                _ => previous = None,
            }
        }
        // Rotation is outpacing the listings. The writer's next change wakes the reader again.
        Ok(NextFile::None)
    }
}

fn open_oldest(files: &LogFiles) -> Result<Option<OpenLogFile>, LogError> {
    files.between_rotations(|listing| {
        let mut opened = listing.iter().map(|(generation, _)| files.open(*generation));
        opened.find_map(Result::transpose).transpose()
    })
}

/// Fills `buffer` from `offset`, stopping at EOF. Returns the number of bytes read.
pub(super) fn read_at(open: &OpenLogFile, buffer: &mut [u8], offset: u64) -> Result<usize, LogError> {
    let mut filled = 0;
    while filled < buffer.len() {
        match open.file.read_at(&mut buffer[filled..], offset + filled as u64) {
            Ok(0) => break,
            Ok(length) => filled += length,
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            Err(source) => {
                return Err(LogError::Read {
                    path: open.path.clone(),
                    source,
                });
            }
        }
    }
    Ok(filled)
}
