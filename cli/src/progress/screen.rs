//! A block of lines that is redrawn in place on a terminal.
//!
//! Lines are truncated to the terminal's width and the block to its height, because the cursor cannot return
//! to lines that have scrolled away.

use crate::{output::one_line, terminal::Size};

/// Clears from the start of the cursor's row to the end of the screen.
const CLEAR_BELOW: &str = "\r\x1b[J";
/// Turn line wrapping off and on. Truncation alone is not enough, since a character may be two columns wide.
const WRAP_OFF: &str = "\x1b[?7l";
const WRAP_ON: &str = "\x1b[?7h";

#[derive(Debug, Default)]
pub(crate) struct Screen {
    /// Number of lines currently on the screen.
    drawn: usize,
}

impl Screen {
    /// Returns the number of lines that fit. The cursor needs the last row.
    pub(crate) fn capacity(size: Size) -> usize {
        usize::from(size.rows).saturating_sub(1).max(1)
    }

    /// Returns the output that replaces the previous block with `lines`.
    pub(crate) fn redraw(&mut self, lines: &[String], size: Size) -> String {
        let capacity = Self::capacity(size);
        let shown = if lines.len() > capacity {
            capacity - 1
        } else {
            lines.len()
        };
        let more = (shown < lines.len()).then(|| format!("… and {} more", lines.len() - shown));
        let cursor_up = match self.drawn {
            0 => String::new(),
            rows => format!("\x1b[{rows}A"),
        };
        self.drawn = lines.len().min(capacity);
        let rows = lines[..shown].iter().chain(&more);
        let rows: String = rows.map(|line| truncate(line, size) + "\n").collect();
        format!("{cursor_up}{CLEAR_BELOW}{WRAP_OFF}{rows}{WRAP_ON}")
    }
}

/// Shortens the line so that the terminal's last column stays free: some terminals wrap as soon as that
/// column is written.
fn truncate(line: &str, size: Size) -> String {
    let line = one_line(line);
    let width = usize::from(size.columns).saturating_sub(1);
    if line.chars().count() <= width {
        return line;
    }
    line.chars().take(width.saturating_sub(1)).chain(['…']).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(count: usize) -> Vec<String> {
        (0..count).map(|n| format!("line {n}")).collect()
    }

    #[test]
    fn redraws_in_place_within_terminal_size() {
        let mut screen = Screen::default();
        let size = Size { rows: 4, columns: 16 };
        for (lines, cursor_up, rows) in [
            (lines(1), "", "line 0\n"),
            (lines(3), "\x1b[1A", "line 0\nline 1\nline 2\n"),
            (lines(4), "\x1b[3A", "line 0\nline 1\n… and 2 more\n"),
            (vec!["x".repeat(99)], "\x1b[3A", "xxxxxxxxxxxxxx…\n"),
            (vec!["a\n\x1b[2J".to_owned()], "\x1b[1A", "a \\u001b[2J\n"),
            (lines(0), "\x1b[1A", ""),
            (lines(1), "", "line 0\n"),
        ] {
            let expect = format!("{cursor_up}{CLEAR_BELOW}{WRAP_OFF}{rows}{WRAP_ON}");
            assert_eq!(screen.redraw(&lines, size), expect);
        }
    }

    #[test]
    fn fits_tiny_terminals() {
        for (rows, columns, count) in [(2, 2, 1), (2, 5, 9), (3, 8, 2), (3, 8, 3)] {
            let mut screen = Screen::default();
            let text = screen.redraw(&lines(count), Size { rows, columns });
            let block = text.split_once(WRAP_OFF).unwrap().1.trim_end_matches(WRAP_ON);
            assert_eq!(block.lines().count(), screen.drawn);
            assert!(screen.drawn < rows.into(), "{block:?}");
            assert!(
                block.lines().all(|line| line.chars().count() < columns.into()),
                "{block:?}"
            );
        }
    }
}
