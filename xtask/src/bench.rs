//! `cargo xtask bench`: measures the figures of docs/benchmarks.md on this machine in one run.
//!
//! It uses optimized builds and a temporary cluster, and reports the median and worst of many runs.
//! Comparisons are interleaved in the same run, because a machine's speed varies over time.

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
mod rounds;
mod services;
mod simulated;
mod stacks;
mod tables;

use report::Report;

#[derive(Args, Default)]
pub(crate) struct BenchArgs {
    /// Run only this benchmark, without updating docs/benchmarks.md; may be repeated.
    #[arg(long, value_enum)]
    only: Vec<Benchmark>,
    /// Use the unoptimized test builds, to try out a benchmark; the figures are meaningless.
    #[arg(long, requires = "only")]
    dev: bool,
}

/// A group of figures that are measured together.
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Benchmark {
    Containers,
    Services,
    Stacks,
    Start,
    Output,
    Memory,
    Rounds,
    Pulls,
    Clients,
    Network,
    Tables,
    TaskStarts,
    Hosts,
    Updates,
    Churn,
    Encryption,
    Writes,
    Scale,
    Distribution,
    Fleet,
    Placements,
    Sessions,
}

pub(crate) fn run(args: &BenchArgs) -> Result<()> {
    let benchmarks = match args.only.as_slice() {
        [] => Benchmark::value_variants(),
        only => only,
    };
    if benchmarks.contains(&Benchmark::Containers) {
        containers::require_runc()?;
    }
    if benchmarks.contains(&Benchmark::Encryption) {
        hosts::require_wireguard_go()?;
    }
    if benchmarks.contains(&Benchmark::Writes) {
        hosts::require_etcd()?;
    }
    let dist = build::run(&BuildArgs {
        dev: args.dev,
        ..BuildArgs::default()
    })?;
    image::run()?;
    let mut report = Report::new()?;
    for benchmark in benchmarks {
        report.start_section(benchmark.section());
        benchmark.measure(&dist, &mut report)?;
    }
    let text = report.text();
    print!("{text}");
    if args.only.is_empty() {
        fs::write(document(), text).with_context(|| format!("cannot write {}", document().display()))?;
    }
    Ok(())
}

impl Benchmark {
    /// Returns the heading under which the figures appear.
    fn section(self) -> &'static str {
        match self {
            Self::Containers
            | Self::Services
            | Self::Stacks
            | Self::Start
            | Self::Output
            | Self::Memory
            | Self::Rounds => "One node",
            Self::Pulls | Self::Clients => "Images and Docker's client",
            Self::Network | Self::Tables => "Networks on one node",
            Self::TaskStarts
            | Self::Hosts
            | Self::Updates
            | Self::Churn
            | Self::Encryption
            | Self::Writes => "Three managers on one machine",
            Self::Scale | Self::Distribution => "Many nodes on one machine",
            Self::Fleet => "Three managers and a fleet of light-weight workers",
            Self::Placements | Self::Sessions => "Simulation, without network or disk",
        }
    }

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
            Self::Rounds => rounds::measure(dist, report).context("rounds"),
            Self::Start => cluster::measure_start(dist, report).context("start"),
            Self::Placements => simulated::measure(report).context("placements"),
            Self::Sessions => simulated::measure_sessions(report).context("sessions"),
            Self::Output => output::measure(dist, report).context("output"),
            Self::Churn => hosts::measure_churn(dist, report).context("churn"),
            Self::Hosts => hosts::measure(dist, report).context("three hosts"),
            Self::TaskStarts => hosts::measure_starts(dist, report).context("starts on three hosts"),
            Self::Updates => hosts::measure_updates(dist, report).context("updates under load"),
            Self::Encryption => hosts::measure_encryption(dist, report).context("an encrypted network"),
            Self::Scale => hosts::measure_scale(dist, report).context("a large service"),
            Self::Distribution => hosts::measure_distribution(dist, report).context("image distribution"),
            Self::Fleet => hosts::measure_fleet(dist, report).context("a fleet of workers"),
            Self::Writes => hosts::measure_writes(dist, report).context("writes to three hosts"),
        }
    }
}

fn document() -> PathBuf {
    root().join("docs/benchmarks.md")
}
