//! Tracks the position in a task's log across several streams from its node.
//!
//! Nodes select lines by timestamp, and lines written together share one. A cursor therefore also counts the
//! delivered lines with its timestamp.

use shoal_api::v1::{LogCursor, LogLine};

/// The value of `LogCursor::count` that skips all lines with the cursor's timestamp.
pub(super) const ALL_LINES: u64 = u64::MAX;

/// Advances a cursor over one stream.
#[derive(Debug)]
pub(super) struct CursorTracker {
    cursor: Option<LogCursor>,
    /// Number of already delivered lines that this stream will repeat.
    repeated: u64,
    /// Whether the stream was requested with `tail`. It may then start in the middle of lines that share a
    /// timestamp, so their count is unknown.
    is_tail: bool,
}

impl CursorTracker {
    /// Creates a tracker for a stream that starts at the timestamp of `cursor` or, without one, at the user's
    /// requested position.
    pub(super) fn new(cursor: Option<LogCursor>, is_tail: bool) -> Self {
        Self {
            cursor,
            repeated: cursor.map_or(0, |cursor| cursor.count),
            is_tail,
        }
    }

    pub(super) fn cursor(&self) -> Option<LogCursor> {
        self.cursor
    }

    /// Advances past the line. Returns false if it was delivered before.
    pub(super) fn accept(&mut self, line: &LogLine) -> bool {
        match &mut self.cursor {
            Some(cursor) if cursor.wall == line.wall && self.repeated > 0 => {
                self.repeated -= 1;
                return false;
            }
            Some(cursor) if cursor.wall == line.wall => cursor.count = cursor.count.saturating_add(1),
            cursor => {
                let count = if cursor.is_none() && self.is_tail {
                    ALL_LINES
                } else {
                    1
                };
                *cursor = Some(LogCursor {
                    wall: line.wall,
                    count,
                });
                self.repeated = 0;
            }
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMES: [i64; 7] = [1, 1, 1, 2, 3, 3, 4];

    /// Returns the indexes of the lines in `range` that the tracker accepts.
    fn read(tracker: &mut CursorTracker, range: std::ops::Range<usize>) -> Vec<usize> {
        let line = |index: usize| LogLine {
            wall: TIMES[index],
            ..LogLine::default()
        };
        range.filter(|index| tracker.accept(&line(*index))).collect()
    }

    fn resume(cursor: Option<LogCursor>) -> Vec<usize> {
        let start = TIMES.partition_point(|wall| cursor.is_some_and(|cursor| *wall < cursor.wall));
        read(&mut CursorTracker::new(cursor, false), start..TIMES.len())
    }

    #[test]
    fn resumes_after_any_line() {
        for end in 0..=TIMES.len() {
            let mut tracker = CursorTracker::new(None, false);
            let mut lines = read(&mut tracker, 0..end);
            lines.extend(resume(tracker.cursor()));
            assert_eq!(lines, [0, 1, 2, 3, 4, 5, 6], "interrupted after {end} lines");
        }
    }

    #[test]
    fn resume_skips_lines_before_the_tail() {
        let mut tracker = CursorTracker::new(None, true);
        assert_eq!(read(&mut tracker, 1..3), [1, 2]);
        assert_eq!(resume(tracker.cursor()), [3, 4, 5, 6]);
    }
}
