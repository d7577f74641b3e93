//! Collects diagnostics: errors, warnings and notes, each with its file, line and key.
//!
//! The final list is sorted and deduplicated, since an alias can trigger the same diagnostic several times.

use crate::tree::Location;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

/// The severity of a diagnostic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The stack cannot be deployed as written.
    Error,
    /// A setting is ignored, and the rest is applied.
    Warning,
    /// The behaviour matches Docker's but may be surprising.
    Note,
}

/// A message about a location in a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnostic {
    pub severity: Severity,
    /// The file name as the caller passed it.
    pub file: String,
    /// 1-based line, or 0 for the file as a whole.
    pub line: u32,
    /// 1-based column, or 0 for the file as a whole.
    pub column: u32,
    /// The key path, such as `services.web.build`. Empty if there is none.
    pub path: String,
    pub message: String,
}

impl fmt::Display for Diagnostic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.file)?;
        if self.line > 0 {
            write!(f, ":{}:{}", self.line, self.column)?;
        }
        f.write_str(match self.severity {
            Severity::Error => ": error: ",
            Severity::Warning => ": warning: ",
            Severity::Note => ": note: ",
        })?;
        if !self.path.is_empty() {
            write!(f, "{}: ", self.path)?;
        }
        f.write_str(&self.message)
    }
}

/// Maximum number of diagnostics stored. Errors are stored up to twice this number. The rest are only
/// counted.
const MAX_MESSAGES: usize = 200;

/// Number of errors and warnings after which "did you mean" hints are skipped.
const MAX_HINTS: usize = 32;

/// A diagnostic before deduplication.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Message {
    at: Location,
    severity: Severity,
    path: String,
    text: String,
    /// The key or variable concerned. Identical messages about one subject are merged.
    subject: String,
}

#[derive(Debug, Default)]
pub(crate) struct Report {
    files: Vec<String>,
    /// The Compose files and files of variables that were read, in order.
    pub(crate) files_read: Vec<String>,
    messages: Vec<Message>,
    omitted: usize,
    /// Number of errors and warnings so far.
    problems: usize,
    errors: bool,
    /// Key paths whose interpolation failed. Further errors at these paths follow from that failure and are
    /// suppressed.
    failed_paths: BTreeSet<String>,
}

impl Report {
    /// Registers a file and returns its index.
    pub(crate) fn add_file(&mut self, name: &str) -> u16 {
        self.files.push(name.to_owned());
        u16::try_from(self.files.len() - 1).unwrap_or(u16::MAX)
    }

    pub(crate) fn record_read(&mut self, name: &str) {
        if !self.files_read.iter().any(|other| other == name) {
            self.files_read.push(name.to_owned());
        }
    }

    pub(crate) fn error(&mut self, at: Location, path: &str, message: impl Into<String>) {
        self.errors = true;
        if !self.failed_paths.contains(path) {
            self.push(at, Severity::Error, (path, last_key(path)), message.into());
        }
    }

    /// Reports an interpolation error and suppresses further errors at `path`.
    pub(crate) fn interpolation_error(&mut self, at: Location, path: &str, message: impl Into<String>) {
        self.errors = true;
        self.push(at, Severity::Error, (path, last_key(path)), message.into());
        self.failed_paths.insert(path.to_owned());
    }

    pub(crate) fn warn(&mut self, at: Location, path: &str, message: impl Into<String>) {
        self.push(at, Severity::Warning, (path, last_key(path)), message.into());
    }

    pub(crate) fn note(&mut self, at: Location, path: &str, message: impl Into<String>) {
        self.push(at, Severity::Note, (path, last_key(path)), message.into());
    }

    /// Reports a warning that is deduplicated by `subject` instead of by key.
    pub(crate) fn warn_about(
        &mut self,
        at: Location,
        (path, subject): (&str, &str),
        message: impl Into<String>,
    ) {
        self.push(at, Severity::Warning, (path, subject), message.into());
    }

    /// Returns whether there is an error at or below `path`.
    pub(crate) fn has_error_within(&self, path: &str) -> bool {
        let within = |other: &str| {
            let rest = other.strip_prefix(path);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
        };
        let mut messages = self.messages.iter();
        messages.any(|message| message.severity == Severity::Error && within(&message.path))
    }

    /// Returns whether there are so many problems that costly hints should be skipped.
    pub(crate) fn has_many_problems(&self) -> bool {
        self.problems >= MAX_HINTS
    }

    pub(crate) fn has_errors(&self) -> bool {
        self.errors
    }

    fn push(&mut self, at: Location, severity: Severity, (path, subject): (&str, &str), text: String) {
        self.problems += usize::from(severity != Severity::Note);
        // Errors get a higher limit, so that warnings cannot crowd them out.
        if self.messages.len() >= MAX_MESSAGES && severity != Severity::Error
            || self.messages.len() >= 2 * MAX_MESSAGES
        {
            self.omitted += 1;
            return;
        }
        self.messages.push(Message {
            at,
            severity,
            path: path.to_owned(),
            text,
            subject: subject.to_owned(),
        });
    }

    /// Returns the deduplicated diagnostics, sorted by file and line. With `strict`, warnings become errors.
    pub(crate) fn finish(mut self, strict: bool) -> Vec<Diagnostic> {
        self.messages.sort();
        let mut lines: BTreeMap<_, (usize, Vec<u32>)> = BTreeMap::new();
        let mut out: Vec<Diagnostic> = Vec::new();
        for message in self.messages {
            let kind = (
                message.at.file,
                message.severity,
                message.subject,
                message.text.clone(),
            );
            let (first, other_lines) = lines.entry(kind).or_insert_with(|| (out.len(), Vec::new()));
            if let Some(first) = out.get(*first) {
                if first.line != message.at.line && other_lines.last() != Some(&message.at.line) {
                    other_lines.push(message.at.line);
                }
                continue;
            }
            let file = self.files.get(usize::from(message.at.file));
            out.push(Diagnostic {
                severity: if strict && message.severity == Severity::Warning {
                    Severity::Error
                } else {
                    message.severity
                },
                file: file.cloned().unwrap_or_default(),
                line: message.at.line,
                column: message.at.column,
                path: message.path,
                message: message.text,
            });
        }
        for (first, other_lines) in lines.into_values() {
            if let Some(first) = out.get_mut(first) {
                first.message.push_str(&other_lines_suffix(&other_lines));
            }
        }
        if self.omitted > 0 {
            out.push(Diagnostic {
                severity: Severity::Warning,
                file: self.files.first().cloned().unwrap_or_default(),
                line: 0,
                column: 0,
                path: String::new(),
                message: format!("{} more messages are left out", self.omitted),
            });
        }
        out
    }
}

/// Returns the last key of a path, without any list index.
fn last_key(path: &str) -> &str {
    let key = path.rsplit('.').next().unwrap_or_default();
    key.split('[').next().unwrap_or_default()
}

/// Maximum number of additional lines listed in a merged diagnostic.
const MAX_LINES: usize = 8;

fn other_lines_suffix(lines: &[u32]) -> String {
    let shown: Vec<String> = lines.iter().take(MAX_LINES).map(u32::to_string).collect();
    match lines.len() {
        0 => String::new(),
        1 => format!(" (and line {})", shown.join("")),
        count if count <= MAX_LINES => format!(" (and lines {})", shown.join(", ")),
        count => format!(" (and lines {} and {} more)", shown.join(", "), count - MAX_LINES),
    }
}
