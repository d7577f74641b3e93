//! User-facing errors for a container or exec that could not be started.
//!
//! Messages should not include host paths that the user did not supply.

use std::fmt::Display;

use shoal_run_dir::message::FailureKind;

/// The reason why a container or exec could not be started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Failure {
    pub(crate) kind: FailureKind,
    pub(crate) code: i32,
    pub(crate) message: String,
}

impl Failure {
    /// Creates a runtime failure (exit code 125).
    pub(crate) fn runtime(message: impl Display) -> Self {
        Self {
            kind: FailureKind::Runtime,
            code: 125,
            message: message.to_string(),
        }
    }

    /// Creates a "command not found" failure (exit code 127, as in a shell).
    pub(crate) fn not_found(message: impl Display) -> Self {
        Self {
            kind: FailureKind::Command,
            code: 127,
            message: message.to_string(),
        }
    }

    /// Creates a "command not executable" failure (exit code 126, as in a shell).
    pub(crate) fn not_executable(message: impl Display) -> Self {
        Self {
            kind: FailureKind::Command,
            code: 126,
            message: message.to_string(),
        }
    }
}

/// Adds context to an error.
pub(crate) trait Context<T> {
    /// Converts the error to a runtime [`Failure`] prefixed with `action`.
    fn context(self, action: impl Display) -> Result<T, Failure>;
}

impl<T, E: Display> Context<T> for Result<T, E> {
    fn context(self, action: impl Display) -> Result<T, Failure> {
        self.map_err(|error| Failure::runtime(format_args!("{action}: {error}")))
    }
}
