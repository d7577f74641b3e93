//! Benchmarks create, start, exit and remove of one container against runc.
//!
//! The runtime crate's `run_and_remove` example alternates between Shoal and runc. For runc it runs `create`
//! and `start`, waits for the exit and runs `delete`, using the same image layers and security settings.

use super::report::{Better, Figure, Report};
use crate::command::root;
use anyhow::{Context, Result, bail};
use std::{
    path::Path,
    process::{Command, Stdio},
};

/// The milliseconds that each variant took in one round.
struct Run {
    ours: f64,
    runc_steps: f64,
    runc_run: f64,
}

pub(crate) fn measure(dist: &Path, report: &mut Report) -> Result<()> {
    let mut command = Command::new(super::programs::build_program(dist, "run_and_remove")?);
    command
        .arg("--programs")
        .arg(dist)
        .arg("--image")
        .arg(root().join("target/dist/hello.tar"));
    let output = command.output().context("cannot run the measuring program")?;
    if !output.status.success() {
        bail!("run_and_remove: {}", String::from_utf8_lossy(&output.stderr));
    }
    let text = String::from_utf8(output.stdout)?;
    let runs: Vec<Run> = text.lines().filter_map(parse).collect();
    let median = |field: fn(&Run) -> f64| median(runs.iter().map(field).collect());
    report.add(Figure {
        name: "Create, start, exit and remove a container, relative to runc",
        unit: "×",
        better: Better::Less,
        samples: runs.iter().map(|run| run.ours / run.runc_steps).collect(),
        remark: format!(
            "Shoal: {:.1} ms; runc `create`, `start` and `delete`: {:.1} ms; `runc run`: {:.1} ms (ratio {:.2}). Both mount an \
             overlay and use the host's network, memory and pids limits, and Docker's default confinement. Shoal also \
             starts a shim, writes a log and records the exit",
            median(|run| run.ours)?,
            median(|run| run.runc_steps)?,
            median(|run| run.runc_run)?,
            median(|run| run.ours / run.runc_run)?,
        ),
    })
}

/// Checks for runc before anything is built. `make bench` installs it, but `cargo xtask bench` does not.
pub(crate) fn require_runc() -> Result<()> {
    let mut command = Command::new("runc");
    command.arg("--version").stdout(Stdio::null());
    match command.status() {
        Ok(status) if status.success() => Ok(()),
        _ => bail!(
            "the measurements compare with runc, which does not run here: `xtask/scripts/setup runc` installs it"
        ),
    }
}

/// Parses one round: the milliseconds of Shoal, of runc step by step, and of a single `runc run`.
fn parse(line: &str) -> Option<Run> {
    let mut numbers = line.split(' ').map(str::parse);
    let ours = numbers.next()?.ok()?;
    let runc_steps = numbers.next()?.ok()?;
    let runc_run = numbers.next()?.ok()?;
    Some(Run {
        ours,
        runc_steps,
        runc_run,
    })
}

fn median(mut samples: Vec<f64>) -> Result<f64> {
    samples.sort_by(f64::total_cmp);
    samples.get(samples.len() / 2).copied().context("no runs")
}
