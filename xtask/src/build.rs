//! `cargo xtask build`: the six programs in one folder, which is an installation: `shoald` finds its helpers beside itself.
//!
//! For users they are optimised, and `shoal-shim` and `shoal-spawn` are built for size by an invocation of their own, because
//! one shim stays with every container. For tests all of them come out of the build that the unit tests use.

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
    /// The programs of the tests: mostly unoptimised, and with crash points.
    #[arg(long, alias = "crash-points")]
    pub(crate) dev: bool,
    /// For other machines: any distribution with glibc 2.28 or later.
    #[arg(long, conflicts_with = "dev")]
    pub(crate) portable: bool,
}

/// Static linking makes the shim's memory its own and small; fixed addresses spare it the relocations.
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

/// What tests need and no user may have. The simulator's bugs are among it, so that the crates it shares with the programs
/// are compiled once; no bug is there until one is named.
pub(crate) const TEST_FEATURES: &str = "shoal-node/crash-points,shoal-sim/planted-bugs";

const TRIPLE: &str = "x86_64-unknown-linux-gnu";

/// Builds and returns the folder.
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
    command.args(["--features", TEST_FEATURES]);
    run_command(command)
}

fn build_for_this_machine() -> Result<()> {
    let mut command = cargo(["build", "--release"]);
    command.args(PRODUCT);
    run_command(command)
}

/// The demo's server: static as well, so that its image holds one file.
pub(crate) fn build_hello() -> Result<PathBuf> {
    let mut command = cargo_static(&["hello"]);
    // Optimising the standard library anew would be most of the work.
    command.env("CARGO_PROFILE_TINY_LTO", "off");
    run_command(command)?;
    Ok(root().join("target/static").join(TRIPLE).join("tiny/hello"))
}

/// A target folder of its own: the flags would otherwise rebuild everything else back and forth.
fn cargo_static(packages: &[&str]) -> Command {
    let mut command = cargo(["build", "--profile", "tiny", "--target", TRIPLE]);
    command
        .args(packages.iter().flat_map(|name| ["--package", name]))
        .env("RUSTFLAGS", STATIC_FLAGS)
        .arg("--target-dir")
        .arg(root().join("target/static"));
    command
}

/// Renames over what may be running: a program that is executed cannot be written to.
fn install(from: &Path, to: &Path) -> Result<()> {
    let fresh = to.with_extension("new");
    fs::copy(from, &fresh)
        .with_context(|| format!("cannot copy {} to {}", from.display(), fresh.display()))?;
    fs::rename(&fresh, to).with_context(|| format!("cannot replace {}", to.display()))
}
