//! Takes programs from Debian's packages, which are unpacked below `target/debian` and never installed.
//!
//! Packages are cached. Delete the directory to fetch newer ones.

use super::archive::Layer;
use crate::{
    arch::Arch,
    command::{root, run as run_command},
};
use anyhow::{Context, Result, bail};
use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
};

/// The parents of Debian's library directories.
const LIBRARIES: [&str; 2] = ["usr/lib", "lib"];

/// Returns the directory in which a package and the libraries that it directly depends on are unpacked.
pub(crate) fn unpacked(package: &str) -> Result<PathBuf> {
    let dir = root().join("target/debian").join(package);
    if dir.is_dir() {
        return Ok(dir);
    }
    let fresh = dir.with_extension("new");
    drop(fs::remove_dir_all(&fresh));
    fs::create_dir_all(&fresh).with_context(|| fresh.display().to_string())?;
    // Download as root, since apt's sandbox user may not have access to the directory.
    let mut download = Command::new("apt-get");
    download
        .args(["download", "-q", "-o", "APT::Sandbox::User=root", package])
        .args(libraries(package)?)
        .current_dir(&fresh);
    run_command(download)
        .with_context(|| format!("cannot fetch Debian's {package}: try `apt-get update`"))?;
    for entry in fs::read_dir(&fresh)? {
        let archive = entry?.path();
        if archive.extension().is_some_and(|end| end == "deb") {
            let mut unpack = Command::new("dpkg-deb");
            unpack.arg("-x").arg(&archive).arg(&fresh);
            run_command(unpack)?;
            fs::remove_file(archive)?;
        }
    }
    fs::rename(&fresh, &dir)?;
    Ok(dir)
}

/// Returns the library packages that a package depends on, except for LLVM, which only PostgreSQL's JIT needs.
fn libraries(package: &str) -> Result<Vec<String>> {
    let mut names = dependencies(package)?;
    names.retain(|name| name.starts_with("lib") && !name.starts_with("libllvm"));
    Ok(names)
}

pub(crate) fn dependencies(package: &str) -> Result<Vec<String>> {
    let output = Command::new("apt-cache")
        .args(["depends", "--important", package])
        .output()
        .context("apt-cache")?;
    let text = String::from_utf8(output.stdout)?;
    Ok(text
        .lines()
        .filter_map(|line| line.trim().strip_prefix("Depends: "))
        .map(str::to_owned)
        .collect())
}

/// Adds a program from an unpacked package to a layer, with all its shared libraries.
pub(crate) fn add_program(layer: &mut Layer, package: &Path, program: &str) -> Result<()> {
    let path = package.join(program);
    let bytes = fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?;
    layer.file(program, 0o755, bytes);
    let search_path = LIBRARIES.map(|dir| {
        package
            .join(dir)
            .join(Arch::HOST.gnu_triplet())
            .display()
            .to_string()
    });
    let output = Command::new("ldd")
        .arg(&path)
        .env("LD_LIBRARY_PATH", search_path.join(":"))
        .output()
        .context("ldd")?;
    for line in String::from_utf8(output.stdout)?.lines().map(str::trim) {
        if line.contains("not found") {
            bail!("a library of {} is missing: {line}", path.display());
        }
        if let Some(library) = line.split_whitespace().find(|word| word.starts_with('/')) {
            let to = Path::new(library)
                .strip_prefix(package)
                .or_else(|_| Path::new(library).strip_prefix("/"))?;
            let mode = fs::metadata(library)?.permissions().mode() & 0o777;
            let bytes = fs::read(library).with_context(|| format!("cannot read {library}"))?;
            layer.file(&to.display().to_string(), mode, bytes);
        }
    }
    Ok(())
}
