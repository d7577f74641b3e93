//! `.dockerignore`: the context files that are hidden from a build.
//!
//! Unlike in `.gitignore`, patterns are anchored at the context's root. A pattern that matches a directory
//! matches its contents. The last matching pattern wins, and `!` re-includes a path.

use crate::{
    error::{Error, at_line},
    glob::PathPattern,
    path,
};
use shoal_core::model::syntax::{CommentStyle, decode_with_comments};

/// Maximum number of patterns. Every path is compared with every pattern.
pub const MAX_PATTERNS: usize = 10_000;

/// The patterns of an ignore file.
#[derive(Clone, Debug, Default)]
pub struct IgnorePatterns {
    patterns: Vec<Line>,
}

#[derive(Clone, Debug)]
struct Line {
    pattern: PathPattern,
    is_exception: bool,
    /// The normalised pattern, including any `!`.
    text: String,
}

impl IgnorePatterns {
    /// Parses an ignore file. `file` names it in errors.
    ///
    /// # Errors
    /// Fails with the line of an invalid pattern.
    pub fn parse(file: &str, bytes: &[u8]) -> Result<Self, Error> {
        let text = decode_with_comments(bytes, CommentStyle::WholeLines).map_err(at_line(file, 0))?;
        let mut patterns = Vec::new();
        for (number, line) in (1..).zip(text.lines()) {
            if line.starts_with('#') || line.trim().is_empty() {
                continue;
            }
            if patterns.len() == MAX_PATTERNS {
                let problem = format!("more than {MAX_PATTERNS} patterns; name directories instead of files");
                return Err(at_line(file, number)(problem));
            }
            let line = line.trim();
            let (is_exception, pattern) = match line.strip_prefix('!') {
                Some(rest) => (true, rest.trim()),
                None => (false, line),
            };
            let pattern = path::clean(pattern);
            if pattern.is_empty() {
                // The context root itself cannot be ignored.
                if is_exception && line.len() == 1 {
                    let problem = "a ! needs a pattern; write one after it".to_owned();
                    return Err(at_line(file, number)(problem));
                }
                continue;
            }
            let text = format!("{}{pattern}", if is_exception { "!" } else { "" });
            let pattern = PathPattern::with_directories(&pattern).map_err(at_line(file, number))?;
            patterns.push(Line {
                pattern,
                is_exception,
                text,
            });
        }
        Ok(Self { patterns })
    }

    /// Returns the normalised patterns, without comments.
    pub fn patterns(&self) -> impl Iterator<Item = &str> {
        self.patterns.iter().map(|line| line.text.as_str())
    }

    /// Returns whether `path`, relative to the context's root, is ignored.
    #[must_use]
    pub fn ignores(&self, path: &str) -> bool {
        let path: Vec<char> = path.chars().collect();
        let parents: Vec<usize> = (0..path.len()).filter(|at| path[*at] == '/').collect();
        let mut ignored = false;
        for line in &self.patterns {
            // Skip patterns that could not change the result.
            if line.is_exception != ignored {
                continue;
            }
            let matches = |end: usize| line.pattern.matches_chars(&path[..end]);
            if matches(path.len()) || parents.iter().any(|end| matches(*end)) {
                ignored = !line.is_exception;
            }
        }
        ignored
    }

    /// Returns whether there is any `!` pattern, in which case ignored directories must still be walked.
    #[must_use]
    pub fn has_exceptions(&self) -> bool {
        self.patterns.iter().any(|line| line.is_exception)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_like_docker() {
        for (file, ignored, included) in [
            ("a\n", vec!["a", "a/b", "a/b/c"], vec!["b/a", "ab"]),
            ("*/a", vec!["b/a", "b/a/c"], vec!["a", "b/c/a"]),
            ("**/a", vec!["a", "b/a", "b/c/a/d"], vec!["ba"]),
            ("*\n!a\n", vec!["b", "c/a"], vec!["a", "a/b"]),
            ("*\r\n!a/**/*.rs\r\n", vec!["a/b"], vec!["a/b/c.rs", "a/d.rs"]),
            (
                "*.md\n!README*.md\nREADME-secret.md",
                vec!["x.md", "README-secret.md"],
                vec!["README.md"],
            ),
            ("/a\n./b/\n c/../d \n", vec!["a", "b", "d"], vec!["c"]),
            ("# a\n\n#b", vec![], vec!["a", "#b"]),
            (".\n/\n", vec![], vec!["a"]),
            ("\u{feff}a", vec!["a"], vec![]),
            ("! a\na", vec!["a"], vec![]),
        ] {
            let ignore = IgnorePatterns::parse(".dockerignore", file.as_bytes()).unwrap();
            for path in ignored {
                assert!(ignore.ignores(path), "{file:?} {path}");
            }
            for path in included {
                assert!(!ignore.ignores(path), "{file:?} {path}");
            }
        }
    }

    #[test]
    fn error_names_line() {
        for (file, line) in [("a\n[b", 2), ("!\n", 1)] {
            let error = IgnorePatterns::parse("x/.dockerignore", file.as_bytes()).unwrap_err();
            assert_eq!(
                (error.file.as_str(), error.line),
                ("x/.dockerignore", line),
                "{error}"
            );
        }
    }
}
