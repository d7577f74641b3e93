//! Error messages and exit codes of commands.
//!
//! The exit code is 2 for a usage error, 1 for a failure, and the program's own for `exec`. Errors from a
//! manager keep their field, additional errors and hint.

use crate::output::{note, one_line};
use std::fmt;

/// The exit code of a usage error.
pub(crate) const USAGE: u8 = 2;

/// The exit code of `run` if the container never ran, as in Docker.
pub(crate) const NOT_RUN: u8 = 125;

/// An error that makes the program exit with this code, without printing a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Exit(pub(crate) u8);

impl Exit {
    /// Turns a container's exit code into the command's result.
    pub(crate) fn check(code: i32) -> anyhow::Result<()> {
        match code {
            0 => Ok(()),
            code => Err(Self(u8::try_from(code).unwrap_or(u8::MAX)).into()),
        }
    }
}

impl fmt::Display for Exit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "exit code {}", self.0)
    }
}

impl std::error::Error for Exit {}

/// Invalid or conflicting flags. Exits with code 2.
#[derive(Clone, Debug)]
pub(crate) struct Usage(pub(crate) String);

impl fmt::Display for Usage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Usage {}

/// An error with a hint on how to fix it.
#[derive(Clone, Debug)]
pub(crate) struct Hinted {
    pub(crate) message: String,
    pub(crate) hint: String,
}

impl fmt::Display for Hinted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        if !self.hint.is_empty() {
            write!(f, "\n{}", self.hint)?;
        }
        Ok(())
    }
}

impl std::error::Error for Hinted {}

pub(crate) fn usage(message: impl Into<String>) -> anyhow::Error {
    Usage(message.into()).into()
}

/// Creates a one-line error followed by a hint.
pub(crate) fn hinted(message: impl Into<String>, hint: impl Into<String>) -> anyhow::Error {
    Hinted {
        message: one_line(&message.into()),
        hint: hint.into(),
    }
    .into()
}

/// Returns the message of the root cause. The outer transport errors are uninformative.
pub(crate) fn root_cause<'a>(error: &'a (dyn std::error::Error + 'static)) -> String {
    let mut error = error;
    while let Some(source) = error.source() {
        error = source;
    }
    error.to_string()
}

/// Returns the text for standard error and the exit code.
pub(crate) fn report(error: &anyhow::Error) -> (Option<String>, u8) {
    if let Some(Exit(code)) = error.downcast_ref() {
        return (None, *code);
    }
    let code = if error.is::<Usage>() { USAGE } else { 1 };
    let mut causes = error.chain().map(|cause| {
        if cause.is::<Hinted>() {
            cause.to_string()
        } else {
            one_line(&cause.to_string())
        }
    });
    let mut text = causes.next().unwrap_or_default();
    for cause in causes {
        text.push_str(": ");
        text.push_str(&cause);
    }
    (Some(format!("shoal: {text}")), code)
}

/// Collects the errors of a command that takes several names. As in Docker, the remaining names are still
/// processed. Every error is printed, and the last one is the command's result.
#[derive(Debug, Default)]
pub(crate) struct Failures(Option<anyhow::Error>);

impl Failures {
    pub(crate) fn add(&mut self, error: anyhow::Error) {
        if let Some(earlier) = self.0.replace(error)
            && let (Some(text), _) = report(&earlier)
        {
            note(&text);
        }
    }

    /// Returns the value on success, or records the error.
    pub(crate) fn record<T>(&mut self, outcome: anyhow::Result<T>) -> Option<T> {
        outcome.map_err(|error| self.add(error)).ok()
    }

    pub(crate) fn finish(self) -> anyhow::Result<()> {
        self.0.map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_failure_is_the_result() {
        let mut failures = Failures::default();
        assert_eq!(failures.record(Ok(1)), Some(1));
        assert_eq!(failures.record::<i32>(Err(usage("first"))), None);
        assert_eq!(failures.record::<i32>(Err(hinted("second", ""))), None);
        assert_eq!(failures.record(Ok(2)), Some(2));
        assert_eq!(report(&failures.finish().unwrap_err()).1, 1);
        assert!(Failures::default().finish().is_ok());
    }
    use anyhow::Context;

    #[test]
    fn line_breaks_in_messages_become_spaces() {
        let plain = anyhow::anyhow!("a\nb").context("c\nd");
        assert_eq!(report(&plain).0.unwrap(), "shoal: c d: a b");
        assert_eq!(report(&hinted("a\nb", "hint")).0.unwrap(), "shoal: a b\nhint");
    }

    #[test]
    fn reports_text_and_exit_code() {
        let failed: anyhow::Error = hinted("no daemon", "start one");
        assert_eq!(
            report(&failed),
            (Some("shoal: no daemon\nstart one".to_owned()), 1)
        );
        assert_eq!(report(&usage("x")), (Some("shoal: x".to_owned()), 2));
        assert_eq!(report(&Exit(17).into()), (None, 17));
        let chained = Err::<(), _>(std::io::Error::other("inner")).context("outer");
        assert_eq!(
            report(&chained.unwrap_err()),
            (Some("shoal: outer: inner".to_owned()), 1)
        );
    }
}
