//! `cargo xtask bench`: measures the figures of docs/benchmarks.md on this machine.
//!
//! It uses optimized builds and a temporary cluster, and reports the median and worst of many runs.
//! Comparisons are interleaved in the same run, because a machine's speed varies over time.

use crate::{
    build::{self, BuildArgs},
    command::root,
    image,
};
use anyhow::{Context, Result, bail};
use clap::{Args, ValueEnum};
use std::{
    fs,
    path::{Path, PathBuf},
};

mod backups;
mod clients;
mod cluster;
mod compose;
mod containers;
mod docker;
mod hosts;
mod memory;
mod mirrors;
mod network;
mod output;
mod programs;
mod proxy;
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
    /// Run only these benchmarks, without updating docs/benchmarks.md; may be repeated.
    #[arg(long, value_enum, value_delimiter = ',')]
    only: Vec<Benchmark>,
    /// With `--only`, rewrite the measured sections of docs/benchmarks.md.
    #[arg(long, requires = "only", conflicts_with = "dev")]
    save: bool,
    /// Use the unoptimized test builds, to try out a benchmark; the figures are meaningless.
    #[arg(long, requires = "only")]
    dev: bool,
    /// Use the `quick` profile, which rebuilds fast after a change and keeps symbols for a profiler.
    #[arg(long, requires = "only", conflicts_with_all = ["dev", "save"])]
    quick: bool,
    /// Measure the programs in this directory instead of building them, for example those of an earlier commit.
    #[arg(long, requires = "only", conflicts_with_all = ["dev", "quick", "save"])]
    programs: Option<PathBuf>,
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
    Pulls,
    Clients,
    Compose,
    Network,
    TaskStarts,
    Hosts,
    Updates,
    Churn,
    Encryption,
    Writes,
    Scale,
    Distribution,
    Tables,
    Logs,
    Fleet,
    Rounds,
    Backups,
    Mirrors,
    Proxy,
    Routes,
    Automation,
    Dashboard,
    Placements,
    Sessions,
}

pub(crate) fn run(args: &BenchArgs) -> Result<()> {
    let all = Benchmark::value_variants();
    let is_selected = |benchmark: &Benchmark| {
        args.only.contains(benchmark) || (args.only.is_empty() && benchmark.is_published())
    };
    let benchmarks: Vec<Benchmark> = all.iter().copied().filter(is_selected).collect();
    let saves = args.save || args.only.is_empty();
    if saves {
        require_whole_sections(&benchmarks)?;
    }
    if benchmarks.contains(&Benchmark::Containers) {
        containers::require_runc()?;
    }
    if benchmarks.contains(&Benchmark::Encryption) {
        hosts::require_wireguard_go()?;
    }
    if benchmarks.contains(&Benchmark::Writes) {
        hosts::require_etcd()?;
    }
    if benchmarks.contains(&Benchmark::Backups) {
        backups::require_tools()?;
    }
    let dist = if let Some(programs) = &args.programs {
        programs.canonicalize()?
    } else if benchmarks == [Benchmark::Backups] && !args.dev {
        build::build_packages(&["shoal-data"], build::optimised_profile(args.quick))?
    } else if benchmarks == [Benchmark::Proxy] && !args.dev {
        build::build_packages(&["shoal-http"], build::optimised_profile(args.quick))?
    } else {
        build::run(&BuildArgs {
            dev: args.dev,
            quick: args.quick,
            ..BuildArgs::default()
        })?
    };
    image::run(&image::ImageArgs::default())?;
    let mut report = Report::new()?;
    for benchmark in benchmarks {
        report.start_section(benchmark.section());
        benchmark.measure(&dist, &mut report)?;
    }
    print!("{}", report.text());
    if saves {
        let path = root().join("docs/benchmarks.md");
        let old = fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
        let published = all.iter().filter(|benchmark| benchmark.is_published());
        let new = report.document(&old, published.map(|benchmark| benchmark.section()));
        fs::write(&path, new).with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}

/// Fails if saving the benchmarks would drop the other figures of a section.
fn require_whole_sections(selected: &[Benchmark]) -> Result<()> {
    if let Some(unpublished) = selected.iter().find(|benchmark| !benchmark.is_published()) {
        bail!(
            "docs/benchmarks.md has no section {:?}: omit `--save`",
            unpublished.section()
        );
    }
    for other in Benchmark::value_variants() {
        if !selected.contains(other) && selected.iter().any(|one| one.section() == other.section()) {
            let value = other.to_possible_value().context("a hidden benchmark")?;
            bail!(
                "saving the section {:?} also needs `--only {}`",
                other.section(),
                value.get_name()
            );
        }
    }
    Ok(())
}

impl Benchmark {
    /// Returns whether docs/benchmarks.md has the figures. The others help to tune Shoal, but no user would act on them.
    fn is_published(self) -> bool {
        !matches!(
            self,
            Self::Tables
                | Self::Logs
                | Self::Rounds
                | Self::Routes
                | Self::Automation
                | Self::Dashboard
                | Self::Placements
                | Self::Sessions
        )
    }

    /// Returns the heading under which the figures appear.
    fn section(self) -> &'static str {
        match self {
            Self::Containers | Self::Services | Self::Stacks | Self::Start | Self::Output | Self::Memory => {
                "One node"
            }
            Self::Pulls | Self::Clients => "Images and Docker's client",
            Self::Compose => "A Compose project on one node",
            Self::Network => "Networks on one node",
            Self::TaskStarts
            | Self::Hosts
            | Self::Updates
            | Self::Churn
            | Self::Encryption
            | Self::Writes => "Three managers on one machine",
            Self::Scale | Self::Distribution => "Many nodes on one machine",
            Self::Tables => "Large network tables on one node",
            Self::Logs => "A search of logs on three nodes",
            Self::Fleet => "Three managers and a fleet of light-weight workers",
            Self::Rounds => "Memory and disk over time",
            Self::Backups => "Backups and moves of a database",
            Self::Mirrors => "A mirror on three emulated machines",
            Self::Proxy => "The HTTP proxy",
            Self::Routes => "Routes on three hosts",
            Self::Automation => "Schedules and autoscaling on three hosts",
            Self::Dashboard => "The dashboard and `shoal top`",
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
            Self::Compose => compose::measure(dist, report).context("Compose"),
            Self::Network => network::measure(dist, report).context("network"),
            Self::Tables => tables::measure(dist, report).context("tables"),
            Self::Memory => memory::measure(dist, report).context("memory"),
            Self::Rounds => rounds::measure(dist, report).context("rounds"),
            Self::Backups => backups::measure(dist, report).context("backups and moves"),
            Self::Mirrors => mirrors::measure(dist, report).context("mirrors"),
            Self::Proxy => proxy::measure(dist, report).context("the proxy"),
            Self::Routes => hosts::measure_routes(dist, report).context("routes"),
            Self::Automation => hosts::measure_automation(dist, report).context("automation"),
            Self::Dashboard => hosts::measure_dashboard(dist, report).context("the dashboard"),
            Self::Start => cluster::measure_start(dist, report).context("start"),
            Self::Placements => simulated::measure(dist, report).context("placements"),
            Self::Sessions => simulated::measure_sessions(dist, report).context("sessions"),
            Self::Output => output::measure(dist, report).context("output"),
            Self::Logs => hosts::measure_logs(dist, report).context("a search of logs"),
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
