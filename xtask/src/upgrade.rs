//! `cargo xtask upgrade`: upgrades clusters of the last release node by node and back again, under load.
//!
//! It fails if a container restarts, or if a request or a row is lost. It is not part of `make test`, since it builds a
//! second commit.

mod scenario;
mod workload;

use crate::{
    build::{self, BuildArgs},
    command::{cargo, root, run as run_command},
    image,
};
use anyhow::{Context, Result};
use clap::Args;
use std::{fs, path::PathBuf, process::Command};
use workload::Totals;

/// The commit of the last release.
const RELEASE: &str = "09f53d4a";

#[derive(Args)]
pub(crate) struct UpgradeArgs {
    /// Directory of the old programs [default: builds the last release]
    #[arg(long, value_name = "FOLDER")]
    from: Option<PathBuf>,
    /// Directory of the new programs [default: builds this tree and the example images]
    #[arg(long, value_name = "FOLDER")]
    to: Option<PathBuf>,
    /// The numbers of managers among the three nodes; each is one run
    #[arg(long, value_delimiter = ',', default_value = "3,1", value_parser = clap::value_parser!(u8).range(1..=3))]
    managers: Vec<u8>,
}

pub(crate) fn run(args: UpgradeArgs) -> Result<()> {
    let old = args.from.map_or_else(build_release, Ok)?;
    let new = args.to.map_or_else(build_tree, Ok)?;
    for managers in args.managers.into_iter().map(usize::from) {
        let Totals {
            requests,
            rows,
            backups,
            runs,
        } = scenario::run(&old, &new, managers).with_context(|| format!("managers: {managers}"))?;
        println!(
            "upgrade: 3 nodes, managers: {managers}: no container restarted, and none of {requests} requests, {rows} rows, \
             {backups} backups and {runs} scheduled runs was lost"
        );
    }
    Ok(())
}

fn build_tree() -> Result<PathBuf> {
    image::run(&image::ImageArgs::default())?;
    build::run(&BuildArgs {
        dev: true,
        ..BuildArgs::default()
    })
}

/// Builds the release below `target/upgrade`, where later runs reuse the build.
fn build_release() -> Result<PathBuf> {
    let tree = root().join("target/upgrade").join(RELEASE);
    fs::create_dir_all(&tree)?;
    let archive = tree.with_extension("tar");
    let mut export = Command::new("git");
    export.current_dir(root()).args(["archive", "--output"]);
    export.arg(&archive).arg(RELEASE);
    run_command(export)
        .with_context(|| format!("cannot export commit {RELEASE}: fetch it, or pass --from"))?;
    let mut unpack = Command::new("tar");
    unpack.arg("-xf").arg(&archive).arg("-C").arg(&tree);
    run_command(unpack)?;
    let mut build = cargo(["xtask", "build", "--dev"]);
    build.current_dir(&tree).env_remove("CARGO_TARGET_DIR");
    run_command(build)?;
    Ok(tree.join("target/dist/dev"))
}
