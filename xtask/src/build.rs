//! `cargo xtask build`: builds the six programs into one directory, where `shoald` finds its helpers.
//!
//! Release builds compile `shoal-shim` and `shoal-spawn` separately, statically and for size, because every container has a shim.

use crate::command::{cargo, cargo_for_tests, root, run as run_command};
use anyhow::{Context, Result};
use clap::Args;
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

mod portable;

#[derive(Args, Default)]
pub(crate) struct BuildArgs {
    /// Build the programs for tests: unoptimised and with crash points.
    #[arg(long, alias = "crash-points")]
    pub(crate) dev: bool,
    /// Build for other machines: any distribution with glibc 2.28 or later.
    #[arg(long, conflicts_with = "dev")]
    pub(crate) portable: bool,
}

/// Static linking and fixed addresses keep the shim's private memory small.
const STATIC_FLAGS: &str = "-C target-feature=+crt-static -C relocation-model=static";

/// The packages of `shoal`, `shoald`, `shoal-net` and `shoal-docker`.
pub(crate) const PRODUCT: [&str; 8] = [
    "--package",
    "shoal-cli",
    "--package",
    "shoal-node",
    "--package",
    "shoal-overlay-net",
    "--package",
    "shoal-docker",
];

pub(crate) const PROGRAMS: [&str; 6] = [
    "shoal",
    "shoald",
    "shoal-net",
    "shoal-docker",
    "shoal-shim",
    "shoal-spawn",
];

/// Features for tests only. They include the simulator's planted bugs, so that it shares one build with the programs. A
/// planted bug is inactive until the simulator selects it.
pub(crate) const TEST_FEATURES: &str = "shoal-node/crash-points,shoal-sim/planted-bugs";

const TRIPLE: &str = "x86_64-unknown-linux-gnu";

/// Builds the programs and returns their directory.
pub(crate) fn run(args: &BuildArgs) -> Result<PathBuf> {
    let dist = root().join("target/dist").join(match args {
        BuildArgs { dev: true, .. } => "dev",
        BuildArgs { portable: true, .. } => "portable",
        _ => "release",
    });
    fs::create_dir_all(&dist).with_context(|| format!("cannot make {}", dist.display()))?;
    let target = root().join("target");
    let [ordinary, helpers] = if args.dev {
        build_for_tests()?;
        [target.join("debug"), target.join("debug")]
    } else {
        let ordinary = if args.portable {
            portable::build()?
        } else {
            build_for_this_machine()?;
            target.join("release")
        };
        run_command(cargo_static(&["shoal-shim", "shoal-spawn"]))?;
        [ordinary, target.join(format!("static/{TRIPLE}/tiny"))]
    };
    for name in PROGRAMS {
        let is_helper = matches!(name, "shoal-shim" | "shoal-spawn");
        let from = if is_helper { &helpers } else { &ordinary };
        install(&from.join(name), &dist.join(name))?;
    }
    Ok(dist)
}

fn build_for_tests() -> Result<()> {
    let mut command = cargo_for_tests("build");
    command.args(PROGRAMS.iter().flat_map(|name| ["--bin", name]));
    run_command(command)
}

fn build_for_this_machine() -> Result<()> {
    let mut command = cargo(["build", "--release"]);
    command.args(PRODUCT);
    run_command(command)
}

/// Builds the demo's server statically, so that its image holds one file.
pub(crate) fn build_hello() -> Result<PathBuf> {
    let mut command = cargo_static(&["hello"]);
    // Link-time optimisation of the standard library would be most of the work.
    command.env("CARGO_PROFILE_TINY_LTO", "off");
    run_command(command)?;
    Ok(root().join("target/static").join(TRIPLE).join("tiny/hello"))
}

/// Uses a separate target directory, since changing `RUSTFLAGS` would rebuild everything else.
fn cargo_static(packages: &[&str]) -> Command {
    let mut command = cargo(["build", "--profile", "tiny", "--target", TRIPLE]);
    command
        .args(packages.iter().flat_map(|name| ["--package", name]))
        .env("RUSTFLAGS", STATIC_FLAGS)
        .arg("--target-dir")
        .arg(root().join("target/static"));
    command
}

/// Replaces a program by renaming, since a running program cannot be overwritten.
fn install(from: &Path, to: &Path) -> Result<()> {
    let fresh = to.with_extension("new");
    fs::copy(from, &fresh)
        .with_context(|| format!("cannot copy {} to {}", from.display(), fresh.display()))?;
    fs::rename(&fresh, to).with_context(|| format!("cannot replace {}", to.display()))
}
