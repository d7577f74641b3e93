//! Finds the parts of a log file that a search need not parse. Parsing costs many times more than scanning for a pattern.

use memchr::{memchr_iter, memmem, memrchr_iter};
use regex::bytes::Regex;

use super::LogFilter;

/// The end of the text of a record that completes a line. An escaped backslash before an `n` looks the same.
const LINE_END: &[u8] = br#"\n","stream":""#;
const FALSE_LINE_END: &[u8] = br#"\\n","stream":""#;

/// A pattern that matches a record's encoded form whenever it matches its text.
#[derive(Debug)]
pub(super) struct Skipper {
    pattern: Regex,
    /// The records at each end of a chunk that are parsed anyway, as the context or the rest of a match nearby.
    margin: usize,
}

impl Skipper {
    /// Returns `None` if the pattern could match a character that the file escapes, or the edge of a line.
    pub(super) fn new(filter: &LogFilter) -> Option<Self> {
        let pattern = filter.pattern.as_ref()?;
        // Lines of the other stream would count towards the margin.
        let has_margin = filter.context == 0 || filter.stream.is_none();
        (has_margin && is_plain(pattern.as_str())).then(|| Self {
            pattern: pattern.clone(),
            margin: filter.context + 1,
        })
    }

    /// Returns the start and the end of a chunk of whole records, if nothing between them can be a match or its context.
    pub(super) fn margins<'a>(&self, chunk: &'a [u8]) -> Option<[&'a [u8]; 2]> {
        let head = memchr_iter(b'\n', chunk).nth(self.margin - 1)?;
        let tail = memrchr_iter(b'\n', chunk).nth(self.margin - 1)?;
        // A match may span the records of one line.
        let has_whole_lines = || {
            memmem::find_iter(chunk, LINE_END).count() == memchr_iter(b'\n', chunk).count() + 1
                && memmem::find(chunk, FALSE_LINE_END).is_none()
        };
        (head < tail && !self.pattern.is_match(chunk) && has_whole_lines())
            .then(|| [&chunk[..head], &chunk[tail + 1..]])
    }
}

/// Returns whether a pattern has only unescaped literals, groups, alternatives and repetitions.
fn is_plain(pattern: &str) -> bool {
    let mut letters = pattern.strip_prefix("(?i)").unwrap_or(pattern).chars();
    while let Some(letter) = letters.next() {
        let is_safe = match letter {
            '\\' => letters
                .next()
                .is_some_and(|next| r".+*?()|[]{}^$-/d".contains(next)),
            other => !other.is_control() && !r#"".[^$"#.contains(other),
        };
        if !is_safe {
            return false;
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::is_plain;

    #[test]
    fn only_patterns_that_survive_the_encoding_are_plain() {
        for pattern in ["timeout", r"(?i)error|status=5\d\d", r"a\.b\[1\]"] {
            assert!(is_plain(pattern), "{pattern}");
        }
        for pattern in [
            "^a",
            "a$",
            "a.b",
            r#"say "a""#,
            r"a\\b",
            r"a\sb",
            r"\bword",
            "[^a]",
            "a\tb",
        ] {
            assert!(!is_plain(pattern), "{pattern}");
        }
    }
}
