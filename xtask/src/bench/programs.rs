//! Builds and runs the benchmark programs (`xtask/programs`) and the simulator, and parses their output.
//!
//! They are built together with the product's packages. A separate build would recompile the dependencies with
//! different features.

use crate::{
    build::{self, PRODUCT},
    command::{cargo_for_tests, root, run as run_command},
};
use anyhow::{Context, Result, ensure};
use std::{
    ffi::OsStr,
    path::{Path, PathBuf},
    process::Command,
};

/// Builds a program in the same way as those in `dist`, and returns its path.
pub(super) fn build_program(dist: &Path, name: &str) -> Result<PathBuf> {
    if build::kind(dist) == "dev" {
        let mut command = cargo_for_tests("build");
        command.args(["--bin", name]);
        run_command(command)?;
        return Ok(root().join("target/debug").join(name));
    }
    let packages = [&PRODUCT[..], &["shoal-bench", "shoal-sim"]].concat();
    Ok(build::build_packages(&packages, build::kind(dist))?.join(name))
}

/// The output of a benchmark program: a label and a number on each line.
pub(super) struct Lines(String);

impl Lines {
    pub(super) fn run(dist: &Path, name: &str, argument: impl AsRef<OsStr>) -> Result<Self> {
        let output = Command::new(build_program(dist, name)?).arg(argument).output();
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
