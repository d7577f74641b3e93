//! Parses one line of a log file written by the shim.
//! Corrupt lines are skipped rather than reported, since a reader can do nothing about them.

use std::borrow::Cow;

use bytes::Bytes;
use serde::Deserialize;

use super::{LogRecord, LogStream};

/// Maximum length of a line in a log file. A longer one is corrupt: a record holds at most 16 KiB of text,
/// escaped to at most six bytes per byte, plus the other fields.
pub(super) const MAX_BYTES: usize = 256 * 1024;

/// Prefix of every record, used to skip the remains of a torn record.
const RECORD_PREFIX: &[u8] = b"{\"log\":\"";

#[derive(Deserialize)]
struct Line<'a> {
    #[serde(borrow)]
    log: Cow<'a, str>,
    #[serde(borrow)]
    stream: Cow<'a, str>,
    #[serde(borrow)]
    time: Cow<'a, str>,
}

/// Parses a line without its newline. Skips leading corruption (a record torn by power loss, or a run of
/// zeros) if a complete record follows it.
pub(super) fn parse(line: &[u8]) -> Option<LogRecord> {
    parse_exact(line).or_else(|| {
        let start = line
            .windows(RECORD_PREFIX.len())
            .rposition(|window| window == RECORD_PREFIX)?;
        (start > 0).then(|| parse_exact(&line[start..])).flatten()
    })
}

fn parse_exact(line: &[u8]) -> Option<LogRecord> {
    let Line { log, stream, time } = serde_json::from_slice(line).ok()?;
    let stream = match stream.as_ref() {
        "stdout" => LogStream::Stdout,
        "stderr" => LogStream::Stderr,
        _ => return None,
    };
    let time: jiff::Timestamp = time.parse().ok()?;
    Some(LogRecord {
        stream,
        time: time.into(),
        text: Bytes::from(log.into_owned().into_bytes()),
    })
}
