//! Errors in Dockerfiles and ignore files.
//!
//! Inner functions return only a message. The caller that knows the line adds it.

use std::fmt;

/// An error in a Dockerfile or an ignore file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Error {
    /// The file name given by the caller.
    pub file: String,
    /// The 1-based line, or 0 for the whole file.
    pub line: u32,
    /// The problem and how to fix it.
    pub message: String,
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => write!(f, "{}: {}", self.file, self.message),
            line => write!(f, "{}:{line}: {}", self.file, self.message),
        }
    }
}

impl std::error::Error for Error {}

/// An error message without a location.
pub(crate) type Problem = String;

/// Returns a closure that adds the file and line to a message.
pub(crate) fn at_line(file: &str, line: u32) -> impl Fn(Problem) -> Error {
    move |message| Error {
        file: file.to_owned(),
        line,
        message,
    }
}

/// Quotes `text` for an error message, truncating it if it is long.
pub(crate) fn quote(text: &str) -> String {
    const MAX_CHARS: usize = 80;
    let mut cut: String = text.chars().take(MAX_CHARS).collect();
    if cut.len() < text.len() {
        cut.push('…');
    }
    format!("{cut:?}")
}
