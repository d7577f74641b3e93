//! Terminal detection, size, raw mode and confirmation prompts.
//!
//! Guards restore the terminal's settings on drop, however the command ends.

mod detach;

pub(crate) use detach::DetachKeys;

use anyhow::{Context, Result};
use std::io::{BufRead, IsTerminal, Read};

/// The size of a terminal, in characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Size {
    pub(crate) rows: u16,
    pub(crate) columns: u16,
}

/// The size to assume if it cannot be queried.
const DEFAULT: Size = Size {
    rows: 24,
    columns: 80,
};

pub(crate) fn stdout_is_terminal() -> bool {
    std::io::stdout().is_terminal()
}

pub(crate) fn stderr_is_terminal() -> bool {
    std::io::stderr().is_terminal()
}

pub(crate) fn stdin_is_terminal() -> bool {
    std::io::stdin().is_terminal()
}

/// Maximum length of a response to a prompt.
const MAX_ANSWER_BYTES: u64 = 4096;

/// Prompts for confirmation. As in Docker, anything but yes means no. Standard input need not be a terminal.
pub(crate) fn confirm(warning: &str) -> Result<bool> {
    crate::output::print(&format!(
        "{}\nAre you sure you want to continue? [y/N] ",
        warning.trim_end()
    ))?;
    let mut answer = String::new();
    let read = std::io::stdin()
        .lock()
        .take(MAX_ANSWER_BYTES)
        .read_line(&mut answer);
    read.context("cannot read the answer")?;
    if !answer.ends_with('\n') {
        crate::output::print("\n")?;
    }
    Ok(is_yes(&answer))
}

/// Like `confirm`, but without a terminal a missing `--force` is an error, so that a script cannot mistake a
/// skipped removal for success.
pub(crate) fn confirm_or_require_force(force: bool, removed: &str) -> Result<bool> {
    if force {
        return Ok(true);
    }
    if !stdin_is_terminal() {
        let message = format!("this removes {removed}; give --force to confirm");
        return Err(crate::failure::usage(message));
    }
    confirm(&format!("WARNING! This will remove {removed}."))
}

fn is_yes(answer: &str) -> bool {
    ["y", "yes"].contains(&answer.trim().to_lowercase().as_str())
}

#[cfg(unix)]
mod system {
    use super::{DEFAULT, Size};
    use anyhow::{Context, Result};
    use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};

    pub(crate) fn size() -> Size {
        let found = tcgetwinsize(std::io::stdout()).or_else(|_| tcgetwinsize(std::io::stderr()));
        match found {
            Ok(size) if size.ws_row > 0 && size.ws_col > 0 => Size {
                rows: size.ws_row,
                columns: size.ws_col,
            },
            _ => DEFAULT,
        }
    }

    /// A guard that keeps standard input in raw mode until dropped.
    #[derive(Debug)]
    pub(crate) struct RawModeGuard {
        original: Termios,
    }

    impl RawModeGuard {
        pub(crate) fn new() -> Result<Self> {
            let original = tcgetattr(std::io::stdin()).context("cannot read the terminal's settings")?;
            let mut raw = original.clone();
            raw.make_raw();
            tcsetattr(std::io::stdin(), OptionalActions::Now, &raw)
                .context("cannot set the terminal to raw mode")?;
            Ok(Self { original })
        }
    }

    impl Drop for RawModeGuard {
        fn drop(&mut self) {
            // Ignore errors: the terminal may be gone.
            tcsetattr(std::io::stdin(), OptionalActions::Now, &self.original).ok();
        }
    }

    /// A guard that disables echo until dropped.
    #[derive(Debug)]
    pub(crate) struct NoEchoGuard {
        _restore: RawModeGuard,
    }

    impl NoEchoGuard {
        pub(crate) fn new() -> Result<Self> {
            let original = tcgetattr(std::io::stdin()).context("cannot read the terminal's settings")?;
            let mut hidden = original.clone();
            hidden.local_modes.remove(LocalModes::ECHO);
            tcsetattr(std::io::stdin(), OptionalActions::Now, &hidden)
                .context("cannot disable terminal echo")?;
            Ok(Self {
                _restore: RawModeGuard { original },
            })
        }
    }
}

#[cfg(not(unix))]
mod system {
    use super::{DEFAULT, Size};
    use anyhow::{Result, bail};

    pub(crate) fn size() -> Size {
        DEFAULT
    }

    #[derive(Debug)]
    pub(crate) struct RawModeGuard;

    impl RawModeGuard {
        pub(crate) fn new() -> Result<Self> {
            bail!("terminals are not supported on this system yet; omit -t")
        }
    }

    #[derive(Debug)]
    pub(crate) struct NoEchoGuard;

    impl NoEchoGuard {
        pub(crate) fn new() -> Result<Self> {
            bail!("terminals are not supported on this system yet; use --password-stdin")
        }
    }
}

pub(crate) use system::{NoEchoGuard, RawModeGuard, size};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_y_and_yes_confirm() {
        for (answer, expect) in [
            ("y\n", true),
            (" YES\r\n", true),
            ("\n", false),
            ("", false),
            ("yep\n", false),
        ] {
            assert_eq!(is_yes(answer), expect, "{answer:?}");
        }
    }
}
