//! Splits one output stream of the container into log records: one per line, several for a long line.
//!
//! Buffers at most one record's worth of an incomplete line.

use std::os::fd::OwnedFd;

use rustix::io::Errno;
use shoal_run_dir::log::{MAX_RECORD_TEXT, RecordSuffix, Stream, append_lines, append_record};

use crate::follower::Followers;

/// One output stream of the container.
#[derive(Debug)]
pub(crate) struct Source {
    pub(crate) descriptor: OwnedFd,
    stream: Stream,
    line: Vec<u8>,
}

/// The result of one read.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ReadOutcome {
    /// This many bytes were read; more may be available.
    Data(usize),
    /// No data is available.
    WouldBlock,
    /// The stream has ended.
    End,
}

impl Source {
    /// Wraps a descriptor, which must be non-blocking.
    pub(crate) fn new(descriptor: OwnedFd, stream: Stream) -> Self {
        Self {
            descriptor,
            stream,
            line: Vec::new(),
        }
    }

    pub(crate) fn stream(&self) -> Stream {
        self.stream
    }

    /// Returns the buffered bytes that are not yet part of a record.
    pub(crate) fn partial_line(&self) -> &[u8] {
        &self.line
    }

    /// Reads once, copies the bytes to the followers and appends complete records to `out`. Returns the
    /// outcome and the number of records.
    pub(crate) fn read(
        &mut self,
        buffer: &mut [u8],
        out: &mut Vec<u8>,
        at_ns: u64,
        followers: &mut Followers,
    ) -> (ReadOutcome, u64) {
        match rustix::io::read(&self.descriptor, &mut *buffer) {
            Ok(0) => (ReadOutcome::End, self.flush(out, at_ns)),
            Ok(count) => {
                followers.copy(self.stream, &buffer[..count]);
                (
                    ReadOutcome::Data(count),
                    self.split_records(&buffer[..count], out, at_ns),
                )
            }
            Err(Errno::AGAIN | Errno::INTR) => (ReadOutcome::WouldBlock, 0),
            // A terminal master returns `EIO` once its last slave descriptor is closed.
            Err(_ended) => (ReadOutcome::End, self.flush(out, at_ns)),
        }
    }

    /// Appends the buffered incomplete line, if any. Returns the number of records.
    pub(crate) fn flush(&mut self, out: &mut Vec<u8>, at_ns: u64) -> u64 {
        if self.line.is_empty() {
            return 0;
        }
        append_record(out, &self.line, &RecordSuffix::new(self.stream, at_ns));
        self.line = Vec::new();
        1
    }

    fn split_records(&mut self, mut bytes: &[u8], out: &mut Vec<u8>, at_ns: u64) -> u64 {
        let mut records = 0;
        let suffix = RecordSuffix::new(self.stream, at_ns);
        loop {
            // Fast path: most lines arrive complete and need no buffering.
            if self.line.is_empty() {
                let (consumed, lines) = append_lines(out, bytes, &suffix);
                bytes = &bytes[consumed..];
                records += lines;
            }
            if bytes.is_empty() {
                break;
            }
            let room = MAX_RECORD_TEXT - self.line.len();
            let newline = bytes.iter().position(|b| *b == b'\n').map(|at| at + 1);
            let end = newline.unwrap_or(bytes.len()).min(room);
            let (part, rest) = bytes.split_at(end);
            self.line.extend_from_slice(part);
            bytes = rest;
            if self.line.ends_with(b"\n") || self.line.len() == MAX_RECORD_TEXT {
                let keep = if self.line.ends_with(b"\n") {
                    0
                } else {
                    incomplete_utf8_len(&self.line)
                };
                let text = self.line.len() - keep;
                append_record(out, &self.line[..text], &suffix);
                self.line.drain(..text);
                records += 1;
            }
        }
        if self.line.is_empty() {
            // Free the buffer so that a quiet container uses no memory.
            self.line = Vec::new();
        }
        records
    }
}

/// Returns the length of the incomplete UTF-8 sequence at the end of `bytes`. It is carried over to the next
/// record.
fn incomplete_utf8_len(bytes: &[u8]) -> usize {
    for back in 1..=3.min(bytes.len()) {
        let byte = bytes[bytes.len() - back];
        let length = match byte {
            0xc0..=0xdf => 2,
            0xe0..=0xef => 3,
            0xf0..=0xf7 => 4,
            0x80..=0xbf => continue,
            _ => 1,
        };
        return if length > back { back } else { 0 };
    }
    0
}

#[cfg(test)]
mod tests {
    use super::Source;
    use shoal_run_dir::log::{MAX_RECORD_TEXT, Stream};

    fn record_texts(pieces: &[&[u8]]) -> Vec<String> {
        let (reading, _writing) = rustix::pipe::pipe().unwrap();
        let mut source = Source::new(reading, Stream::Stdout);
        let mut out = Vec::new();
        let mut records = 0;
        for piece in pieces {
            records += source.split_records(piece, &mut out, 0);
        }
        records += source.flush(&mut out, 0);
        let text = String::from_utf8(out).unwrap();
        let cut = |line: &str| {
            line.split("\",\"stream\"")
                .next()
                .unwrap()
                .trim_start_matches("{\"log\":\"")
                .to_owned()
        };
        let lines: Vec<String> = text.lines().map(cut).collect();
        assert_eq!(lines.len() as u64, records);
        lines
    }

    #[test]
    fn emits_one_record_per_line_across_reads() {
        assert_eq!(
            record_texts(&[b"a\nb", b"c\n", b"\n", b"end"]),
            ["a\\n", "bc\\n", "\\n", "end"]
        );
    }

    #[test]
    fn splits_long_lines_at_character_boundaries() {
        let line = "ü".repeat(MAX_RECORD_TEXT / 2 * 2 + 3) + "\n";
        let odd = format!("x{line}");
        let parts = record_texts(&[odd.as_bytes()]);
        assert!(parts.len() > 2 && parts[..parts.len() - 1].iter().all(|p| !p.ends_with("\\n")));
        assert_eq!(parts.concat(), odd.replace('\n', "\\n"));
    }
}
