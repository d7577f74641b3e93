//! Container logs in Docker's json-file format: one JSON object per line, rotated by size.
//!
//! The current file is `<logs>/<id>/<id>-json.log`, the previous one has the suffix `.1`, and so on. A line
//! that is incomplete or longer than [`MAX_RECORD_TEXT`] is split into several records, of which only the
//! last ends in a newline.

use std::path::{Path, PathBuf};

/// Maximum bytes of text in one record. Docker splits lines at the same size.
pub const MAX_RECORD_TEXT: usize = 16 * 1024;

/// The output stream of a log record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stream {
    /// Standard output, or the terminal.
    Stdout,
    /// Standard error.
    Stderr,
}

impl Stream {
    /// Returns the name used in log records.
    pub fn name(self) -> &'static str {
        match self {
            Self::Stdout => "stdout",
            Self::Stderr => "stderr",
        }
    }
}

/// Returns the path of a log file. Generation 0 is the current file; higher generations are older.
pub fn file(log_dir: &Path, id: &str, generation: u32) -> PathBuf {
    match generation {
        0 => log_dir.join(format!("{id}-json.log")),
        n => log_dir.join(format!("{id}-json.log.{n}")),
    }
}

/// An empty file in a log's directory. Its modification time is that of the newest file that a rotation has deleted.
pub const DELETED_MARKER: &str = "deleted";

/// Deletes the oldest file of a log, and notes in `DELETED_MARKER` up to which time lines are missing.
pub fn delete_oldest(log_dir: &Path, oldest: &Path) -> std::io::Result<()> {
    let last_write = oldest.metadata()?.modified()?;
    std::fs::remove_file(oldest)?;
    std::fs::File::create(log_dir.join(DELETED_MARKER))?.set_modified(last_write)
}

/// The prefix of every record.
const RECORD_PREFIX: &[u8] = b"{\"log\":\"";

/// A JSON-escaped newline.
const NEWLINE: &[u8] = b"\\n";

/// The encoded end of a log record: its `stream` and `time` fields. It is computed once per read, not per
/// line, because a program may write millions of lines per second.
#[derive(Debug)]
pub struct RecordSuffix {
    /// The suffix, preceded by an escaped newline.
    with_newline: Vec<u8>,
}

impl RecordSuffix {
    /// Creates the suffix for output read at `at_ns`, in nanoseconds since the Unix epoch.
    pub fn new(stream: Stream, at_ns: u64) -> Self {
        let mut end = NEWLINE.to_vec();
        end.extend_from_slice(b"\",\"stream\":\"");
        end.extend_from_slice(stream.name().as_bytes());
        end.extend_from_slice(b"\",\"time\":\"");
        append_time(&mut end, at_ns);
        end.extend_from_slice(b"\"}\n");
        Self { with_newline: end }
    }
}

/// Appends one record for each complete line at the start of `bytes`. Returns the number of bytes and of
/// lines consumed. Stops at a line that is incomplete or longer than [`MAX_RECORD_TEXT`].
pub fn append_lines(out: &mut Vec<u8>, bytes: &[u8], suffix: &RecordSuffix) -> (usize, u64) {
    let mut consumed = 0;
    let mut lines = 0;
    while let Some((length, is_plain)) = first_line(&bytes[consumed..]) {
        let text = &bytes[consumed..consumed + length];
        if is_plain {
            out.extend_from_slice(RECORD_PREFIX);
            out.extend_from_slice(&text[..length - 1]);
            out.extend_from_slice(&suffix.with_newline);
        } else {
            append_record(out, text, suffix);
        }
        consumed += length;
        lines += 1;
    }
    (consumed, lines)
}

/// Returns the length of the first line including its newline, and whether it needs no escaping (printable
/// ASCII without quotes or backslashes). Uses an index because iterators are several times slower in
/// unoptimised builds.
fn first_line(bytes: &[u8]) -> Option<(usize, bool)> {
    let mut index = 0;
    let mut is_plain = true;
    let end = bytes.len().min(MAX_RECORD_TEXT);
    while index < end {
        let byte = bytes[index];
        index += 1;
        if byte == b'\n' {
            return Some((index, is_plain));
        }
        if byte < 0x20 || byte == b'"' || byte == b'\\' || byte >= 0x80 {
            is_plain = false;
        }
    }
    None
}

/// Appends one record to `out`. Bytes that are not UTF-8 become U+FFFD.
pub fn append_record(out: &mut Vec<u8>, text: &[u8], suffix: &RecordSuffix) {
    out.extend_from_slice(RECORD_PREFIX);
    for chunk in text.utf8_chunks() {
        escape(out, chunk.valid());
        if !chunk.invalid().is_empty() {
            out.extend_from_slice("\u{fffd}".as_bytes());
        }
    }
    out.extend_from_slice(&suffix.with_newline[NEWLINE.len()..]);
}

fn escape(out: &mut Vec<u8>, text: &str) {
    const HEX: &[u8; 16] = b"0123456789abcdef";
    let mut rest = text.as_bytes();
    while let Some(index) = rest
        .iter()
        .position(|byte| matches!(byte, b'"' | b'\\' | 0..0x20))
    {
        out.extend_from_slice(&rest[..index]);
        match rest[index] {
            b'"' => out.extend_from_slice(b"\\\""),
            b'\\' => out.extend_from_slice(b"\\\\"),
            b'\n' => out.extend_from_slice(b"\\n"),
            b'\r' => out.extend_from_slice(b"\\r"),
            b'\t' => out.extend_from_slice(b"\\t"),
            byte => {
                out.extend_from_slice(b"\\u00");
                out.push(HEX[usize::from(byte >> 4)]);
                out.push(HEX[usize::from(byte & 15)]);
            }
        }
        rest = &rest[index + 1..];
    }
    out.extend_from_slice(rest);
}

/// Appends an RFC 3339 UTC timestamp. Like Go's `RFC3339Nano`, but always with nine digits so that timestamps
/// sort as text.
pub fn append_time(out: &mut Vec<u8>, at_ns: u64) {
    let seconds = at_ns / 1_000_000_000;
    let days = seconds / 86_400;
    let second = seconds % 86_400;
    let (year, month, day) = civil_from_days(days);
    let text = format!(
        "{year:04}-{month:02}-{day:02}T{:02}:{:02}:{:02}.{:09}Z",
        second / 3600,
        second / 60 % 60,
        second % 60,
        at_ns % 1_000_000_000
    );
    out.extend_from_slice(text.as_bytes());
}

/// Converts days since the Unix epoch to (year, month, day). See H. Hinnant, "chrono-compatible low-level
/// date algorithms".
fn civil_from_days(days: u64) -> (u64, u64, u64) {
    let z = days + 719_468;
    let era = z / 146_097;
    let day_of_era = z % 146_097;
    let year_of_era = (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let shifted = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * shifted + 2) / 5 + 1;
    let month = if shifted < 10 { shifted + 3 } else { shifted - 9 };
    (year_of_era + era * 400 + u64::from(month <= 2), month, day)
}

#[cfg(test)]
mod tests {
    use super::{MAX_RECORD_TEXT, RecordSuffix, Stream, append_lines, append_record, append_time};

    #[test]
    fn records_match_docker_format() {
        let mut out = Vec::new();
        append_record(
            &mut out,
            b"a\"\\\t\x01\xffz\n",
            &RecordSuffix::new(Stream::Stderr, 1_700_000_000_000_000_001),
        );
        let expected = "{\"log\":\"a\\\"\\\\\\t\\u0001\u{fffd}z\\n\",\"stream\":\"stderr\",\
                        \"time\":\"2023-11-14T22:13:20.000000001Z\"}\n";
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }

    #[test]
    fn append_lines_matches_append_record() {
        let end = RecordSuffix::new(Stream::Stdout, 7);
        let long = "x".repeat(MAX_RECORD_TEXT);
        let longest = format!("{}\n", &long[1..]);
        for (text, lines) in [
            ("", &[][..]),
            (
                "\n\nplain text\na \"quoted\" \\ one\n\u{fc}ml\u{e4}ut\tand\u{7f}\nnot ended",
                &[
                    "\n",
                    "\n",
                    "plain text\n",
                    "a \"quoted\" \\ one\n",
                    "\u{fc}ml\u{e4}ut\tand\u{7f}\n",
                ],
            ),
            (&(longest.clone() + &long + "\nafter\n"), &[&longest]),
        ] {
            let mut expected = Vec::new();
            let mut found = Vec::new();
            for line in lines {
                append_record(&mut expected, line.as_bytes(), &end);
            }
            let consumed = append_lines(&mut found, text.as_bytes(), &end);
            assert_eq!(consumed, (lines.concat().len(), lines.len() as u64));
            assert_eq!(String::from_utf8(found), String::from_utf8(expected));
        }
    }

    #[test]
    fn formats_leap_year_dates() {
        for (seconds, expected) in [
            (0_u64, "1970-01-01"),
            (951_782_400, "2000-02-29"),
            (1_709_251_199, "2024-02-29"),
            (4_107_542_400, "2100-03-01"),
        ] {
            let mut out = Vec::new();
            append_time(&mut out, seconds * 1_000_000_000);
            assert!(out.starts_with(expected.as_bytes()), "{expected}");
        }
    }
}
