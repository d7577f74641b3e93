//! Go's text/template, for task templates and for the client's `--format`.
//!
//! The crate provides the syntax, the control flow and Go's built-in functions. The caller provides the data
//! and further functions through [`Host`], and may reject templates before they run through [`TypeCheck`].
//! Nested templates (`define`, `template`, `block`) are not supported.
//!
//! The crate is pure. Any input yields a value or an error, and rendering stays within its [`Limits`].

mod ast;
mod builtins;
mod check;
mod escape;
mod lex;
mod parse;
mod printf;
mod run;
#[cfg(test)]
mod tests;
mod value;

pub use builtins::{call_builtin, slice};
pub use check::{Literal, TypeCheck, Unchecked};
pub use printf::{VerbMismatch, printf};
pub use value::{Entries, Host, Object, Value};

use std::ops::Range;

/// A parsed template.
#[derive(Clone, Debug)]
pub struct Template {
    /// The source text, which the nodes refer to by byte ranges.
    text: String,
    nodes: Vec<ast::Node>,
}

impl Template {
    /// Parses `text` and checks its types in all branches.
    pub fn parse(text: &str, dialect: Dialect, types: &impl TypeCheck) -> Result<Self, Error> {
        Ok(Self {
            nodes: parse::parse(text, dialect, types)?,
            text: text.to_owned(),
        })
    }

    /// Renders the template with the host's data, and subtracts the work done from `limits`. The output need
    /// not be valid UTF-8, because values may be binary and `slice` counts bytes.
    pub fn render<'v>(&'v self, host: &impl Host<'v>, limits: &mut Limits) -> Result<Vec<u8>, Error> {
        run::run(self, host, limits)
    }
}

/// The variant of the language that a template is written in.
#[derive(Clone, Copy, Debug)]
pub struct Dialect {
    pub syntax: Syntax,
    /// The names of the functions that [`Host::call`] adds to the built-in ones.
    pub functions: &'static [&'static str],
    /// Whether actions that use none of the known fields or variables are kept as text, for another program to
    /// expand.
    pub keeps_foreign_actions: bool,
}

/// The expressions that an action may contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Syntax {
    /// Strings, integers, booleans, fields, variables and function calls. Stored templates use this syntax. It
    /// must not change, because managers of different versions have to render them identically.
    Basic,
    /// Adds `nil`, decimal fractions, fields of a group (`(index .A 0).B`) and methods (`.Label "x"`). Tolerates
    /// extra dots in a field path and line breaks in a string.
    Extended,
}

/// The bounds of rendering.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The remaining work, in bytes processed. Each step also has a fixed cost.
    pub work: usize,
    pub output_bytes: usize,
}

/// An error in parsing or rendering. This crate quotes only the template's own text in it, never the data
/// being rendered.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{location}{reason}")]
pub struct Error {
    /// A prefix such as `line 2: {{.A}}: `. Empty if no action is at fault.
    location: String,
    pub reason: String,
}

impl Error {
    /// Creates an error for the action at `span`, with a line number if the template has several lines.
    fn at(text: &str, span: &Range<usize>, reason: impl Into<String>) -> Self {
        let action = &text[span.clone()];
        let line = text[..span.start].matches('\n').count() + 1;
        Self {
            location: if text.contains('\n') {
                format!("line {line}: {action:.80}: ")
            } else {
                format!("{action:.80}: ")
            },
            reason: reason.into(),
        }
    }
}
