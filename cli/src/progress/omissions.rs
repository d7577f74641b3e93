//! Collects what a command left out of the user's request, although the services converge.
//!
//! Each omission is a warning with its remedy. With `--strict`, any omission fails the command.

use crate::failure::hinted;
use anyhow::Result;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Omissions(pub(crate) Vec<String>);

impl Omissions {
    pub(crate) fn push(&mut self, message: String) {
        self.0.push(message);
    }

    /// Prints the warnings. If `strict`, fails on any, with `consequence` as the hint.
    pub(crate) fn report(&self, strict: bool, consequence: &str) -> Result<()> {
        for message in &self.0 {
            crate::journal::warn(message);
        }
        let count = self.0.len();
        if !strict || count == 0 {
            return Ok(());
        }
        let noun = if count == 1 { "warning" } else { "warnings" };
        Err(hinted(
            format!("--strict: {count} {noun} about what the deploy leaves out"),
            consequence,
        ))
    }
}
