//! The tree's own tool: `cargo xtask ci | tidy | build | image | sim | clients | firewalls | hosts | soak | upgrade | vm | bench`.
//!
//! `make` and `.ci/run` call it; it calls cargo. It decides nothing about the product and is not
//! shipped. Each verb is a file of its own.

#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "a tool for people at a terminal"
)]

use clap::{Parser, Subcommand};

mod bench;
mod build;
mod ci;
mod clients;
mod command;
mod firewalls;
mod hosts;
mod image;
mod lints;
mod sim;
mod soak;
mod tidy;
mod upgrade;
mod vm;

#[derive(Parser)]
#[command(
    name = "xtask",
    about = "Checks, builds, simulates and measures Shoal's tree."
)]
struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Everything that must hold before a change lands, in the order that fails soonest.
    Ci,
    /// The rules of the house that no lint can check.
    Tidy,
    /// All five programs, side by side in target/dist/<kind>.
    Build(build::BuildArgs),
    /// The images of the examples as `docker save` archives in target/dist.
    Image,
    /// Simulated clusters, one per seed.
    Sim(sim::SimArgs),
    /// Clients of Docker's API that the tests on hosts use.
    Clients,
    /// ufw, firewalld and Docker's engine for the tests on hosts, unpacked and not installed.
    Firewalls,
    /// The tests that need root and a real kernel, with a look at what they left behind.
    Hosts,
    /// Users read and write while members of their cluster fail, on real hosts.
    Soak(soak::SoakArgs),
    /// Upgrades clusters of the last release node by node, under load.
    Upgrade(upgrade::UpgradeArgs),
    /// The demo and a smoke test on a second kernel, in an emulated machine.
    Vm(vm::VmArgs),
    /// The figures of docs/benchmarks.md.
    Bench(bench::BenchArgs),
}

fn main() -> anyhow::Result<()> {
    match Args::parse().verb {
        Verb::Ci => ci::run(),
        Verb::Tidy => tidy::run(),
        Verb::Build(args) => build::run(&args).map(|_| ()),
        Verb::Image => image::run(),
        Verb::Sim(args) => sim::run(&args),
        Verb::Clients => clients::run(),
        Verb::Firewalls => firewalls::run(),
        Verb::Hosts => hosts::run(),
        Verb::Soak(args) => soak::run(&args),
        Verb::Upgrade(args) => upgrade::run(args),
        Verb::Vm(args) => vm::run(&args),
        Verb::Bench(args) => bench::run(&args),
    }
}
