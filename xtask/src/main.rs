//! `cargo xtask`: checks, builds, simulates and measures Shoal. `make` calls it; it is not shipped.

#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a tool for people at a terminal"
)]

use clap::{Parser, Subcommand};

mod arch;
mod bench;
mod build;
mod ci;
mod clients;
mod command;
mod explore;
mod failures;
mod firewalls;
mod image;
mod sim;
mod soak;
mod sysroot;
mod tidy;
mod tree;
mod upgrade;
mod vm;

#[derive(Parser)]
#[command(name = "xtask", about = "Checks, builds, simulates and measures Shoal.")]
struct Args {
    #[command(subcommand)]
    task: Task,
}

#[derive(Subcommand)]
enum Task {
    /// Run parts of the tests, except those that are unchanged since they passed.
    Ci(ci::CiArgs),
    /// Check file sizes, headers, crate dependencies and paths in documents.
    Tidy,
    /// Build the eight programs into target/dist/KIND.
    Build(build::BuildArgs),
    /// Build only the unoptimised programs that the demos use, into target/dist/demo.
    BuildDemo,
    /// Build the example images as `docker save` archives in target/dist.
    Image(image::ImageArgs),
    /// Simulate one cluster per seed.
    Sim(sim::SimArgs),
    /// Unpack the Docker clients and storage tools that the tests use.
    Clients(clients::ClientsArgs),
    /// Unpack ufw, firewalld and Docker's engine for the host tests, without installing them.
    Firewalls,
    /// Read and write on real hosts while members of the cluster fail.
    Soak(soak::SoakArgs),
    /// Deploy, back up, move and reboot at random on real hosts, and check the result against a model.
    Explore(explore::ExploreArgs),
    /// Upgrade and downgrade clusters of the last release node by node, under load.
    Upgrade(upgrade::UpgradeArgs),
    /// Run the demo and a smoke test on a second kernel, in an emulated machine.
    Vm(vm::VmArgs),
    /// Measure the figures of docs/benchmarks.md.
    Bench(bench::BenchArgs),
}

fn main() -> anyhow::Result<()> {
    match Args::parse().task {
        Task::Ci(args) => ci::run(&args),
        Task::Tidy => tidy::run(),
        Task::Build(args) => build::run(&args).map(|_| ()),
        Task::BuildDemo => build::demo(),
        Task::Image(args) => image::run(&args).map(drop),
        Task::Sim(args) => sim::run(&args),
        Task::Clients(args) => clients::run(&args),
        Task::Firewalls => firewalls::run(),
        Task::Soak(args) => soak::run(&args),
        Task::Explore(args) => explore::run(&args),
        Task::Upgrade(args) => upgrade::run(args),
        Task::Vm(args) => vm::run(&args),
        Task::Bench(args) => bench::run(&args),
    }
}
