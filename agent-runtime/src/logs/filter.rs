//! Filters log lines and keeps the last N matches.
//!
//! Partial records are reassembled so that the filter sees whole lines. Memory use is bounded for any input.

use std::collections::VecDeque;
use std::time::SystemTime;

use regex::bytes::Regex;

use super::{LogRecord, LogStream};

/// Maximum bytes of a line that are matched at once. A longer line is matched in pieces.
const MAX_LINE_BYTES: usize = 1 << 20;
/// Maximum bytes of matching lines buffered while scanning the whole log for its tail.
const MAX_TAIL_BYTES: usize = 16 << 20;

/// Selects log lines. The default selects all.
#[derive(Debug, Clone, Default)]
pub struct LogFilter {
    /// A pattern that must match somewhere in the line.
    pub pattern: Option<Regex>,
    /// The number of lines before and after each match that are selected too.
    pub context: usize,
    /// Ends the stream at the first record written after this time.
    pub until: Option<SystemTime>,
    /// Selects only this output stream.
    pub stream: Option<LogStream>,
}

impl LogFilter {
    /// Returns whether the filter selects every line.
    pub(super) fn is_empty(&self) -> bool {
        self.pattern.is_none() && self.until.is_none() && self.stream.is_none()
    }
}

type Line = Vec<LogRecord>;

/// Applies a [`LogFilter`] and a tail limit to a sequence of records.
#[derive(Debug, Default)]
pub(super) struct LineFilter {
    filter: LogFilter,
    /// The most recent matching lines. `None` if there is no tail limit or the end of the log has been
    /// reached.
    tail: Option<Tail>,
    /// Records of the unterminated line on stdout and on stderr.
    partial: [Line; 2],
    /// The latest lines that were not selected, and the number of lines that the latest match still selects.
    before: VecDeque<Line>,
    after: usize,
    /// Whether a record later than `until` has been seen.
    is_done: bool,
}

#[derive(Debug)]
struct Tail {
    max_lines: u64,
    lines: VecDeque<Line>,
    bytes: usize,
}

impl LineFilter {
    /// Creates a filter. `tail` counts only matching lines.
    pub(super) fn new(filter: LogFilter, tail: Option<u64>) -> Self {
        let tail = tail.map(|max_lines| Tail {
            max_lines,
            lines: VecDeque::new(),
            bytes: 0,
        });
        Self {
            filter,
            tail,
            ..Self::default()
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.is_done
    }

    pub(super) fn push(&mut self, record: LogRecord, out: &mut impl Extend<LogRecord>) {
        if self.filter.until.is_some_and(|until| record.time > until) {
            self.is_done = true;
        }
        if self.is_done || self.filter.stream.is_some_and(|stream| record.stream != stream) {
            return;
        }
        if self.filter.pattern.is_none() && self.tail.is_none() {
            return out.extend([record]);
        }
        let partial = &mut self.partial[usize::from(record.stream == LogStream::Stderr)];
        let ends_line = !record.is_partial();
        partial.push(record);
        if ends_line || length(partial) >= MAX_LINE_BYTES {
            let line = std::mem::take(partial);
            self.push_line(line, out);
        }
    }

    /// Flushes the tail once the current end of the log is reached. Later lines pass straight through.
    pub(super) fn reached_end(&mut self, out: &mut impl Extend<LogRecord>) {
        if self.tail.is_some() {
            self.finish(out);
        }
    }

    /// Flushes everything at the end of input, including unterminated lines.
    pub(super) fn finish(&mut self, out: &mut impl Extend<LogRecord>) {
        for line in std::mem::take(&mut self.partial) {
            if !line.is_empty() {
                self.push_line(line, out);
            }
        }
        if let Some(tail) = self.tail.take() {
            out.extend(tail.lines.into_iter().flatten());
        }
    }

    fn push_line(&mut self, line: Line, out: &mut impl Extend<LogRecord>) {
        if self.matches(&line) {
            self.after = self.filter.context;
            for earlier in std::mem::take(&mut self.before) {
                self.select(earlier, out);
            }
            self.select(line, out);
        } else if self.after > 0 {
            self.after -= 1;
            self.select(line, out);
        } else {
            self.before.push_back(line);
            self.before
                .drain(..self.before.len().saturating_sub(self.filter.context));
        }
    }

    fn select(&mut self, line: Line, out: &mut impl Extend<LogRecord>) {
        match &mut self.tail {
            None => out.extend(line),
            Some(tail) => tail.push(line),
        }
    }

    fn matches(&self, line: &Line) -> bool {
        let Some(pattern) = &self.filter.pattern else {
            return true;
        };
        let is_match = |text: &[u8]| {
            // A terminal ends its lines with both characters.
            let line = text.strip_suffix(b"\r\n").or_else(|| text.strip_suffix(b"\n"));
            pattern.is_match(line.unwrap_or(text))
        };
        match line.as_slice() {
            [whole] => is_match(&whole.text),
            parts => {
                let texts: Vec<&[u8]> = parts.iter().map(|part| part.text.as_ref()).collect();
                is_match(&texts.concat())
            }
        }
    }
}

impl Tail {
    fn push(&mut self, line: Line) {
        self.bytes += length(&line);
        self.lines.push_back(line);
        while self.lines.len() as u64 > self.max_lines || self.bytes > MAX_TAIL_BYTES {
            let Some(oldest) = self.lines.pop_front() else {
                break;
            };
            self.bytes -= length(&oldest);
        }
    }
}

fn length(line: &[LogRecord]) -> usize {
    line.iter().map(|part| part.text.len()).sum()
}
