//! Installs Playwright and the packages of the dashboard's libraries, and checks the dashboard's JavaScript.

use super::{npm, scenarios};
use crate::{
    command::root,
    failures::{self, Format},
};
use anyhow::Result;

const TESTS: &str = "tests/tests/dashboard";

pub(crate) fn install() -> Result<()> {
    npm::install("dashboard", &root().join(TESTS))
}

/// Checks the vendored libraries, and the format, lints and types of the page and its tests.
pub(crate) fn lint() -> Result<()> {
    // The linter and the type checker are those of the client scenarios.
    scenarios::install_libraries()?;
    install()?;
    failures::run(npm::with_node(&root().join(TESTS).join("lint"))?, Format::Other)
}
