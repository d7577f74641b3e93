//! `cargo xtask build`: builds the eight programs into one directory, where `shoald` finds its helpers.
//!
//! Release builds compile `shoal-shim` and `shoal-spawn` separately, statically and for size, because every container has a shim.

use crate::{
    arch::Arch,
    command::{cargo, cargo_for_tests, root, run as run_command},
};
use anyhow::{Context, Result};
use clap::Args;
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

mod notices;
mod portable;

#[derive(Args, Default)]
pub(crate) struct BuildArgs {
    /// Build unoptimised programs for tests. They have crash points, unless they are portable.
    #[arg(long, alias = "crash-points")]
    pub(crate) dev: bool,
    /// Build with the `quick` profile: optimised, but incremental and with symbols.
    #[arg(long, conflicts_with_all = ["dev", "portable"])]
    pub(crate) quick: bool,
    /// Build for other machines: any distribution with glibc 2.28 or later.
    #[arg(long)]
    pub(crate) portable: bool,
    /// Architecture of the other machines.
    #[arg(long, value_enum, default_value_t, requires = "portable")]
    pub(crate) arch: Arch,
}

/// Static linking and fixed addresses keep the shim's private memory small.
const STATIC_FLAGS: &str = "-C target-feature=+crt-static -C relocation-model=static";

/// The packages of `shoal`, `shoald`, `shoal-net`, `shoal-docker`, `shoal-data` and `shoal-http`.
pub(crate) const PRODUCT: [&str; 6] = [
    "shoal-cli",
    "shoal-node",
    "shoal-overlay-net",
    "shoal-docker",
    "shoal-data",
    "shoal-http",
];

/// The static programs, whose packages have the same names.
pub(crate) const HELPERS: [&str; 2] = ["shoal-shim", "shoal-spawn"];

pub(crate) const PROGRAMS: [&str; 8] = [
    "shoal",
    "shoald",
    "shoal-net",
    "shoal-docker",
    "shoal-data",
    "shoal-http",
    "shoal-shim",
    "shoal-spawn",
];

/// Cargo features for test builds. They include the bugs that are planted to test the simulator, so that it
/// shares one build with the programs. A planted bug is inactive until the simulator selects it.
pub(crate) const TEST_FEATURES: &str = "shoal-node/crash-points,shoal-sim/planted-bugs";

/// Builds the programs and returns their directory.
pub(crate) fn run(args: &BuildArgs) -> Result<PathBuf> {
    let arch = args.arch;
    let dist = root().join("target/dist").join(match (args.portable, args.dev) {
        (false, false) => optimised_profile(args.quick).to_owned(),
        (false, true) => "dev".to_owned(),
        (true, false) => format!("portable-{}", arch.name()),
        (true, true) => format!("portable-{}-dev", arch.name()),
    });
    fs::create_dir_all(&dist).with_context(|| format!("cannot make {}", dist.display()))?;
    let [ordinary, helpers] = if args.portable {
        let [profile, helper_profile] = if args.dev { ["dev"; 2] } else { ["release", "tiny"] };
        let ordinary = portable::build(arch, profile)?;
        notices::write(&dist, arch, &[portable::zig_licence()])?;
        [ordinary, build_static(&HELPERS, arch, helper_profile, None)?]
    } else if args.dev {
        let dir = build_for_tests(&PROGRAMS)?;
        [dir.clone(), dir]
    } else {
        [
            build_packages(&PRODUCT, optimised_profile(args.quick))?,
            build_static(&HELPERS, arch, "tiny", None)?,
        ]
    };
    if !args.portable {
        // Host tests and benchmarks build packages from these programs too.
        notices::write(&dist, arch, &[])?;
    }
    for name in PROGRAMS {
        let from = if HELPERS.contains(&name) {
            &helpers
        } else {
            &ordinary
        };
        install(&from.join(name), &dist.join(name))?;
    }
    Ok(dist)
}

/// Builds the programs of the demos, which use neither backups nor Docker's API. The tests reuse this build.
pub(crate) fn demo() -> Result<()> {
    let is_needed = |name: &&str| !["shoal-data", "shoal-docker"].contains(name);
    let programs = Vec::from_iter(PROGRAMS.into_iter().filter(is_needed));
    let built = build_for_tests(&programs)?;
    let dist = root().join("target/dist/demo");
    fs::create_dir_all(&dist).with_context(|| format!("cannot make {}", dist.display()))?;
    programs
        .iter()
        .try_for_each(|name| install(&built.join(name), &dist.join(name)))
}

/// Returns the name of the profile for optimised programs.
pub(crate) fn optimised_profile(quick: bool) -> &'static str {
    if quick { "quick" } else { "release" }
}

/// Builds the programs of these packages with an optimised profile, and returns their directory.
pub(crate) fn build_packages(packages: &[&str], profile: &str) -> Result<PathBuf> {
    let mut command = cargo(["build", "--profile", profile]);
    select(&mut command, packages);
    run_command(command)?;
    Ok(root().join("target").join(profile))
}

/// Returns the kind of build in a directory that this module has returned: `dev`, `quick` or `release`.
pub(crate) fn kind(dist: &Path) -> &'static str {
    let mut optimised = [true, false].into_iter().map(optimised_profile);
    optimised.find(|name| dist.ends_with(name)).unwrap_or("dev")
}

/// Builds the demo's server statically, so that its image holds one file.
pub(crate) fn build_hello(arch: Arch) -> Result<PathBuf> {
    // Disable link-time optimisation: optimising the standard library would take most of the build time.
    let no_lto = ("CARGO_PROFILE_TINY_LTO", "off");
    Ok(build_static(&["hello"], arch, "tiny", Some(no_lto))?.join("hello"))
}

fn build_for_tests(programs: &[&str]) -> Result<PathBuf> {
    let mut command = cargo_for_tests("build");
    command.args(programs.iter().flat_map(|name| ["--bin", name]));
    run_command(command)?;
    Ok(root().join("target/debug"))
}

/// Builds statically linked packages in a separate target directory, since changing `RUSTFLAGS` would rebuild
/// everything else.
fn build_static(
    packages: &[&str],
    arch: Arch,
    profile: &str,
    variable: Option<(&str, &str)>,
) -> Result<PathBuf> {
    let target = arch.rust_target();
    let dir = root().join("target/static");
    let mut flags = STATIC_FLAGS.to_owned();
    if arch != Arch::HOST {
        flags += &format!(" -C linker={}-gcc", arch.gnu_triplet());
    }
    let mut command = cargo(["build", "--profile", profile, "--target", &target]);
    command.arg("--target-dir").arg(&dir);
    command.env("RUSTFLAGS", flags).envs(variable);
    select(&mut command, packages);
    run_command(command)?;
    Ok(output_dir(&dir, arch, profile))
}

fn select(command: &mut Command, packages: &[&str]) {
    command.args(packages.iter().flat_map(|name| ["--package", name]));
}

/// Returns the directory to which cargo writes programs when it is called with `--target`.
fn output_dir(target_dir: &Path, arch: Arch, profile: &str) -> PathBuf {
    let name = if profile == "dev" { "debug" } else { profile };
    target_dir.join(arch.rust_target()).join(name)
}

/// Replaces a program by renaming, since a running program cannot be overwritten.
fn install(from: &Path, to: &Path) -> Result<()> {
    let fresh = to.with_extension("new");
    fs::copy(from, &fresh)
        .with_context(|| format!("cannot copy {} to {}", from.display(), fresh.display()))?;
    fs::rename(&fresh, to).with_context(|| format!("cannot replace {}", to.display()))
}
