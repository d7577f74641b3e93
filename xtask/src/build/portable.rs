//! `cargo xtask build --portable`: builds programs for other machines, which need only glibc 2.28 or later.
//!
//! zig links against that glibc's symbols, whatever this machine has, and libseccomp is linked statically.
//! zig and cargo-zigbuild are Python packages, installed once below `target/zig`.

use super::{PRODUCT, output_dir, select};
use crate::{
    arch::Arch,
    command::{cargo_like, root, run as run_command},
    sysroot::Sysroot,
};
use anyhow::{Context, Result};
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// The glibc version of RHEL 8. `xtask/scripts/package` rejects programs that need a later one.
const GLIBC: &str = "2.28";

/// The pip arguments that install zig and cargo-zigbuild. `--no-deps` keeps pip from choosing another zig.
const TOOLS: [&str; 3] = ["--no-deps", "ziglang==0.15.2", "cargo-zigbuild==0.24.1"];

/// Builds `shoal`, `shoald`, `shoal-net`, `shoal-docker`, `shoal-data` and `shoal-http`, and returns their directory.
pub(super) fn build(arch: Arch, profile: &str) -> Result<PathBuf> {
    let dir = root().join("target/zig");
    let target_dir = root().join("target/portable");
    let tools = install_tools(&dir)?;
    let mut command = cargo_like(tools.join("bin/cargo-zigbuild"));
    command
        .args(["zigbuild", "--profile", profile, "--target"])
        .arg(format!("{}.{GLIBC}", arch.rust_target()))
        .arg("--target-dir")
        .arg(&target_dir)
        .env("CARGO_ZIGBUILD_ZIG_PATH", tools.join("ziglang/zig"))
        .env("CARGO_ZIGBUILD_CACHE_DIR", dir.join("cache"))
        .env("ZIG_GLOBAL_CACHE_DIR", dir.join("cache"))
        .env("LIBSECCOMP_LINK_TYPE", "static")
        .env("LIBSECCOMP_LIB_PATH", libseccomp(&dir, arch)?);
    select(&mut command, &PRODUCT);
    run_command(command)?;
    Ok(output_dir(&target_dir, arch, profile))
}

/// Returns the name and licence file of the runtime library that zig links into the programs.
pub(super) fn zig_licence() -> (&'static str, PathBuf) {
    ("zig's compiler_rt (MIT)", tools_dir().join("ziglang/LICENSE"))
}

/// Returns the directory of zig and cargo-zigbuild. Its name includes their versions, so other versions are
/// installed next to it.
fn tools_dir() -> PathBuf {
    let name = TOOLS[1..].join("-").replace("==", "-");
    root().join("target/zig").join(name)
}

fn install_tools(dir: &Path) -> Result<PathBuf> {
    let tools = tools_dir();
    if tools.is_dir() {
        return Ok(tools);
    }
    let fresh = dir.join("new");
    drop(fs::remove_dir_all(&fresh));
    let mut install = Command::new("python3");
    install
        .args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check"])
        .args(["--root-user-action", "ignore", "--target"])
        .arg(&fresh)
        .args(TOOLS);
    run_command(install).context("cannot install zig: pip is in Debian's package python3-pip")?;
    fs::rename(&fresh, &tools).with_context(|| format!("cannot create {}", tools.display()))?;
    Ok(tools)
}

/// Returns a directory that contains only libseccomp. Given Debian's library directory, the linker would use
/// Debian's glibc too.
fn libseccomp(dir: &Path, arch: Arch) -> Result<PathBuf> {
    const NAME: &str = "libseccomp.a";
    let path = Sysroot::fetch("libseccomp", arch, &["libseccomp-dev"])?.library(NAME)?;
    let library = dir.join("lib").join(arch.name());
    fs::create_dir_all(&library)?;
    fs::copy(&path, library.join(NAME)).with_context(|| format!("cannot copy {}", path.display()))?;
    Ok(library)
}
