//! What the reader has to say: errors, warnings and notes, each with its file, line, key and reason.
//!
//! A `Report` is filled while a file is read and handed to the caller sorted and without repetitions
//! (an alias makes the same line speak more than once).

use crate::tree::At;
use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
};

/// How grave a message is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The stack is not what the file asks for and cannot be deployed.
    Error,
    /// Something the file asks for is not carried out; the rest is.
    Warning,
    /// Nothing is left out that Docker would carry out, but the result may surprise.
    Note,
}

/// One message about one place in one file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Diagnostic {
    pub severity: Severity,
    /// The file's name as the caller gave it.
    pub file: String,
    /// Counted from 1; 0 when the message is about the file as a whole.
    pub line: u32,
    /// Counted from 1; 0 when the message is about the file as a whole.
    pub column: u32,
    /// The key (`services.web.build`), empty for what is no key.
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

/// More messages than this help nobody; the rest is counted in a last one.
const MAX_MESSAGES: usize = 200;

/// Errors and warnings after which no similar names are suggested.
const MAX_HINTS: usize = 32;

/// A message before the others of its kind are known.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Message {
    at: At,
    severity: Severity,
    path: String,
    text: String,
    /// What it is about: a key or a variable, which many lines may name.
    subject: String,
}

#[derive(Debug, Default)]
pub(crate) struct Report {
    files: Vec<String>,
    messages: Vec<Message>,
    left_out: usize,
    /// Errors and warnings so far.
    problems: usize,
    errors: bool,
    /// Keys whose value lacks a variable: what else is wrong with it comes of that.
    unfilled: BTreeSet<String>,
}

impl Report {
    /// Gives a file its number.
    pub(crate) fn add_file(&mut self, name: &str) -> u16 {
        self.files.push(name.to_owned());
        u16::try_from(self.files.len() - 1).unwrap_or(u16::MAX)
    }

    pub(crate) fn error(&mut self, at: At, path: &str, message: impl Into<String>) {
        self.errors = true;
        if !self.unfilled.contains(path) {
            self.push(at, Severity::Error, (path, key_of(path)), message.into());
        }
    }

    /// An error that leaves the value without its variables.
    pub(crate) fn unfilled(&mut self, at: At, path: &str, message: impl Into<String>) {
        self.errors = true;
        self.push(at, Severity::Error, (path, key_of(path)), message.into());
        self.unfilled.insert(path.to_owned());
    }

    pub(crate) fn warn(&mut self, at: At, path: &str, message: impl Into<String>) {
        self.push(at, Severity::Warning, (path, key_of(path)), message.into());
    }

    pub(crate) fn note(&mut self, at: At, path: &str, message: impl Into<String>) {
        self.push(at, Severity::Note, (path, key_of(path)), message.into());
    }

    /// A warning about `subject`, whichever key it is found at.
    pub(crate) fn warn_about(&mut self, at: At, (path, subject): (&str, &str), message: impl Into<String>) {
        self.push(at, Severity::Warning, (path, subject), message.into());
    }

    /// Is there an error at this key or within it?
    pub(crate) fn has_error_within(&self, path: &str) -> bool {
        let within = |other: &str| {
            let rest = other.strip_prefix(path);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
        };
        let mut messages = self.messages.iter();
        messages.any(|message| message.severity == Severity::Error && within(&message.path))
    }

    /// Returns whether further messages are not worth a costly hint.
    pub(crate) fn has_many_problems(&self) -> bool {
        self.problems >= MAX_HINTS
    }

    pub(crate) fn has_errors(&self) -> bool {
        self.errors
    }

    fn push(&mut self, at: At, severity: Severity, (path, subject): (&str, &str), text: String) {
        self.problems += usize::from(severity != Severity::Note);
        // Errors are kept before warnings: what stops the deploy must be seen.
        if self.messages.len() >= MAX_MESSAGES && severity != Severity::Error
            || self.messages.len() >= 2 * MAX_MESSAGES
        {
            self.left_out += 1;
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

    /// The messages by file and line, each thing said once; with `strict`, warnings are errors.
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
            let (first, further) = lines.entry(kind).or_insert_with(|| (out.len(), Vec::new()));
            if let Some(first) = out.get(*first) {
                if first.line != message.at.line && further.last() != Some(&message.at.line) {
                    further.push(message.at.line);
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
        for (first, further) in lines.into_values() {
            if let Some(first) = out.get_mut(first) {
                first.message.push_str(&also(&further));
            }
        }
        if self.left_out > 0 {
            out.push(Diagnostic {
                severity: Severity::Warning,
                file: self.files.first().cloned().unwrap_or_default(),
                line: 0,
                column: 0,
                path: String::new(),
                message: format!("{} further messages are left out", self.left_out),
            });
        }
        out
    }
}

/// The last key of a path, without the number of a list's item.
fn key_of(path: &str) -> &str {
    let key = path.rsplit('.').next().unwrap_or_default();
    key.split('[').next().unwrap_or_default()
}

/// Lines that are named beside the first one.
const MAX_LINES: usize = 8;

fn also(lines: &[u32]) -> String {
    let shown: Vec<String> = lines.iter().take(MAX_LINES).map(u32::to_string).collect();
    match lines.len() {
        0 => String::new(),
        1 => format!(" (and line {})", shown.join("")),
        count if count <= MAX_LINES => format!(" (and lines {})", shown.join(", ")),
        count => format!(" (and lines {} and {} more)", shown.join(", "), count - MAX_LINES),
    }
}
