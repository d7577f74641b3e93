//! The programs that measure one crate from inside, and what they print.
//!
//! One invocation of cargo builds all of them, with the product's packages selected: built one by one, each would have its
//! dependencies compiled again with other features.

use crate::{
    build::PRODUCT,
    command::{cargo, root, run as run_command},
};
use anyhow::{Context, Result, ensure};
use std::{ffi::OsStr, path::PathBuf, process::Command};

const PACKAGES: [&str; 4] = ["shoal-agent-runtime", "shoal-api", "shoal-sim", "shoal-worker"];
const EXAMPLES: [&str; 4] = ["change", "run_and_remove", "tables", "writes"];

/// Builds them, and gives the one with this path below `target/release`.
pub(super) fn built(name: &str) -> Result<PathBuf> {
    let mut command = cargo(["build", "--release", "--bin", "shoal-sim"]);
    command.args(PRODUCT);
    command.args(PACKAGES.iter().flat_map(|name| ["--package", name]));
    command.args(EXAMPLES.iter().flat_map(|name| ["--example", name]));
    run_command(command)?;
    Ok(root().join("target/release").join(name))
}

/// What a measuring program printed: a word and a number on each line.
pub(super) struct Lines(String);

impl Lines {
    pub(super) fn of(name: &str, argument: impl AsRef<OsStr>) -> Result<Self> {
        let output = Command::new(built(name)?).arg(argument).output();
        let output = output.with_context(|| format!("cannot run the measuring program {name}"))?;
        ensure!(
            output.status.success(),
            "{name}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(Self(String::from_utf8(output.stdout)?))
    }

    pub(super) fn samples(&self, what: &str) -> Vec<f64> {
        let lines = self.0.lines().filter_map(|line| line.strip_prefix(what));
        lines.filter_map(|number| number.parse().ok()).collect()
    }

    pub(super) fn median(&self, what: &str) -> Result<f64> {
        let mut samples = self.samples(what);
        samples.sort_by(f64::total_cmp);
        let middle = samples.get(samples.len() / 2).copied();
        middle.with_context(|| format!("no line begins with {what:?}"))
    }
}
