//! Builds and runs the crates' own benchmark programs, and parses their output.
//!
//! One cargo invocation builds all of them, with the product's packages selected. Separate builds would
//! recompile the dependencies with different features.

use crate::{
    build::PRODUCT,
    command::{cargo, root, run as run_command},
};
use anyhow::{Context, Result, ensure};
use std::{ffi::OsStr, path::PathBuf, process::Command};

const PACKAGES: [&str; 4] = ["shoal-agent-runtime", "shoal-api", "shoal-sim", "shoal-worker"];
const EXAMPLES: [&str; 5] = ["change", "fleet", "run_and_remove", "tables", "writes"];

/// Builds the programs and returns the one at this path below `target/release`.
pub(super) fn build_program(name: &str) -> Result<PathBuf> {
    let mut command = cargo(["build", "--release", "--bin", "shoal-sim"]);
    command.args(
        PRODUCT
            .iter()
            .chain(&PACKAGES)
            .flat_map(|name| ["--package", name]),
    );
    command.args(EXAMPLES.iter().flat_map(|name| ["--example", name]));
    run_command(command)?;
    Ok(root().join("target/release").join(name))
}

/// The output of a benchmark program: a label and a number on each line.
pub(super) struct Lines(String);

impl Lines {
    pub(super) fn run(name: &str, argument: impl AsRef<OsStr>) -> Result<Self> {
        let output = Command::new(build_program(name)?).arg(argument).output();
        let output = output.with_context(|| format!("cannot run the measuring program {name}"))?;
        ensure!(
            output.status.success(),
            "{name}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(Self(String::from_utf8(output.stdout)?))
    }

    pub(super) fn samples(&self, label: &str) -> Vec<f64> {
        let lines = self.0.lines().filter_map(|line| line.strip_prefix(label));
        lines.filter_map(|number| number.parse().ok()).collect()
    }

    pub(super) fn median(&self, label: &str) -> Result<f64> {
        let mut samples = self.samples(label);
        samples.sort_by(f64::total_cmp);
        let median = samples.get(samples.len() / 2).copied();
        median.with_context(|| format!("no line begins with {label:?}"))
    }
}
