//! Replays a log for an attaching client, one record at a time.
//!
//! Reads from open files passed by the shim, so it sees a snapshot that rotation does not affect.

use std::collections::VecDeque;
use std::fs::File;
use std::io;

use futures::Stream;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader, Take};

use super::{LogRecord, record};

/// One log file, limited to its length at the time of the snapshot.
type Segment = BufReader<Take<tokio::fs::File>>;

/// Streams the records of `files`, oldest first. Reads only the first `last_size` bytes of the last file.
pub(crate) fn replay(
    files: impl Iterator<Item = File>,
    last_size: u64,
) -> impl Stream<Item = io::Result<LogRecord>> + Send {
    let files: Vec<File> = files.collect();
    let last = files.len().saturating_sub(1);
    let segments: VecDeque<Segment> = files
        .into_iter()
        .enumerate()
        .map(|(number, file)| {
            let size = if number == last { last_size } else { u64::MAX };
            BufReader::new(tokio::fs::File::from_std(file).take(size))
        })
        .collect();
    futures::stream::try_unfold(segments, |mut segments| async {
        Ok(next_record(&mut segments).await?.map(|record| (record, segments)))
    })
}

async fn next_record(segments: &mut VecDeque<Segment>) -> io::Result<Option<LogRecord>> {
    let mut line = Vec::new();
    while let Some(segment) = segments.front_mut() {
        line.clear();
        // Limit the line length. A longer line is corrupt and is skipped in chunks.
        let bound = u64::try_from(record::MAX_BYTES).unwrap_or(u64::MAX);
        if segment.take(bound).read_until(b'\n', &mut line).await? == 0 {
            segments.pop_front();
            continue;
        }
        let text = line.strip_suffix(b"\n").unwrap_or(&line);
        if let Some(record) = record::parse(text) {
            return Ok(Some(record));
        }
    }
    Ok(None)
}
