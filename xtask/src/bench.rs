//! `cargo xtask bench`: the figures of docs/benchmarks.md, measured on this machine in one run.
//!
//! Optimised programs, a cluster of their own in a temporary folder, many runs, median and worst. A
//! peer is measured in the same run, interleaved, because a machine's mood changes. Nothing here decides
//! what is good: the goals stand beside the figures and a miss is written as a miss.

use crate::{
    build::{self, BuildArgs},
    command::root,
    image,
};
use anyhow::{Context, Result};
use clap::{Args, ValueEnum};
use std::{
    fs,
    path::{Path, PathBuf},
};

mod clients;
mod cluster;
mod containers;
mod docker;
mod hosts;
mod memory;
mod network;
mod output;
mod programs;
mod pulls;
mod report;
mod services;
mod simulated;
mod stacks;
mod tables;

use report::Report;

#[derive(Args, Default)]
pub(crate) struct BenchArgs {
    /// Measures only this (may be given more than once) and leaves docs/benchmarks.md as it is.
    #[arg(long, value_enum)]
    only: Vec<Part>,
    /// Uses the unoptimised programs of the tests, to try a measurement; its figures say nothing.
    #[arg(long, requires = "only")]
    dev: bool,
}

/// What is measured together.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    Containers,
    Services,
    Stacks,
    Pulls,
    Clients,
    Network,
    Tables,
    Memory,
    Start,
    Output,
    Placements,
    Sessions,
    Churn,
    Hosts,
    TaskStarts,
    Updates,
    Encryption,
    Writes,
}

pub(crate) fn run(args: &BenchArgs) -> Result<()> {
    let parts = match args.only.as_slice() {
        [] => Part::value_variants(),
        only => only,
    };
    if parts.contains(&Part::Containers) {
        containers::need_peer()?;
    }
    if parts.contains(&Part::Encryption) {
        hosts::need_wireguard()?;
    }
    if parts.contains(&Part::Writes) {
        hosts::need_peer()?;
    }
    let dist = build::run(&BuildArgs {
        dev: args.dev,
        ..BuildArgs::default()
    })?;
    image::run()?;
    let mut report = Report::new()?;
    for part in parts {
        part.measure(&dist, &mut report)?;
    }
    let text = report.text();
    print!("{text}");
    if args.only.is_empty() {
        fs::write(document(), text).with_context(|| format!("cannot write {}", document().display()))?;
    }
    Ok(())
}

impl Part {
    fn measure(self, dist: &Path, report: &mut Report) -> Result<()> {
        match self {
            Self::Containers => containers::measure(dist, report).context("containers"),
            Self::Services => services::measure(dist, report).context("services"),
            Self::Stacks => stacks::measure(dist, report).context("stacks"),
            Self::Pulls => pulls::measure(dist, report).context("pulls"),
            Self::Clients => clients::measure(dist, report).context("Docker's clients"),
            Self::Network => network::measure(dist, report).context("network"),
            Self::Tables => tables::measure(dist, report).context("tables"),
            Self::Memory => memory::measure(dist, report).context("memory"),
            Self::Start => cluster::measure_start(dist, report).context("start"),
            Self::Placements => simulated::measure(report).context("placements"),
            Self::Sessions => simulated::measure_sessions(report).context("sessions"),
            Self::Output => output::measure(dist, report).context("output"),
            Self::Churn => hosts::measure_churn(dist, report).context("churn"),
            Self::Hosts => hosts::measure(dist, report).context("three hosts"),
            Self::TaskStarts => hosts::measure_starts(dist, report).context("starts on three hosts"),
            Self::Updates => hosts::measure_updates(dist, report).context("updates under load"),
            Self::Encryption => hosts::measure_encryption(dist, report).context("an encrypted network"),
            Self::Writes => hosts::measure_writes(dist, report).context("writes to three hosts"),
        }
    }
}

fn document() -> PathBuf {
    root().join("docs/benchmarks.md")
}
