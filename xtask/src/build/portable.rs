//! `cargo xtask build --portable`: builds programs for other machines, which need only glibc 2.28 or later.
//!
//! zig links against that glibc's symbols, whatever this machine has, and libseccomp is linked statically.
//! zig and cargo-zigbuild are Python packages, installed once below `target/zig`.

use super::{PRODUCT, TRIPLE};
use crate::command::{root, run as run_command};
use anyhow::{Context, Result, ensure};
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// The glibc version of RHEL 8. `scripts/package` rejects programs that need a later one.
const GLIBC: &str = "2.28";

/// `--no-deps` keeps pip from choosing another version of zig.
const TOOLS: [&str; 3] = ["--no-deps", "ziglang==0.15.2", "cargo-zigbuild==0.24.1"];

/// Builds `shoal`, `shoald`, `shoal-net` and `shoal-docker`, and returns their directory.
pub(super) fn build() -> Result<PathBuf> {
    let dir = root().join("target/zig");
    let tools = tools(&dir)?;
    let libseccomp = libseccomp(&dir)?;
    let mut command = Command::new(tools.join("bin/cargo-zigbuild"));
    command
        .args(["zigbuild", "--release", "--target"])
        .arg(format!("{TRIPLE}.{GLIBC}"))
        .args(PRODUCT)
        .current_dir(root())
        .env("CARGO_ZIGBUILD_ZIG_PATH", tools.join("ziglang/zig"))
        .env("CARGO_ZIGBUILD_CACHE_DIR", dir.join("cache"))
        .env("ZIG_GLOBAL_CACHE_DIR", dir.join("cache"))
        .env("LIBSECCOMP_LINK_TYPE", "static")
        .env("LIBSECCOMP_LIB_PATH", libseccomp);
    run_command(command)?;
    Ok(root().join("target").join(TRIPLE).join("release"))
}

/// Installs the tools if necessary. The directory is named after their versions, so other versions are
/// installed next to it.
fn tools(dir: &Path) -> Result<PathBuf> {
    let tools = dir.join(TOOLS[1..].join("-").replace("==", "-"));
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
/// this machine's other libraries too.
fn libseccomp(dir: &Path) -> Result<PathBuf> {
    const NAME: &str = "libseccomp.a";
    let found = Command::new("gcc")
        .arg(format!("-print-file-name={NAME}"))
        .output()
        .context("cannot run gcc")?;
    let path = PathBuf::from(String::from_utf8(found.stdout)?.trim());
    // gcc echoes the bare name if it does not find the file.
    ensure!(
        path.is_absolute(),
        "{NAME} was not found: install Debian's package libseccomp-dev"
    );
    let library = dir.join("lib");
    fs::create_dir_all(&library)?;
    fs::copy(&path, library.join(NAME)).with_context(|| format!("cannot copy {}", path.display()))?;
    Ok(library)
}
