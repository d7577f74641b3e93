//! Unpacks Debian packages of any architecture, with their dependencies, below `target/sysroots`.
//!
//! apt runs with private package lists and an empty list of installed packages, so the machine's packages and dpkg
//! architectures do not change. Sysroots are cached; delete the directory to fetch newer packages.

use crate::{
    arch::Arch,
    command::{root, run as run_command},
};
use anyhow::{Context, Result};
use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

/// A directory with unpacked packages.
pub(crate) struct Sysroot {
    dir: PathBuf,
    arch: Arch,
}

impl Sysroot {
    /// Returns the sysroot `name`, and creates it unless it already has these packages.
    pub(crate) fn fetch(name: &str, arch: Arch, packages: &[&str]) -> Result<Self> {
        let dir = root().join(format!("target/sysroots/{name}-{}", arch.name()));
        let marker = dir.join("packages");
        let list = packages.join("\n");
        if !fs::read_to_string(&marker).is_ok_and(|found| found == list) {
            drop(fs::remove_dir_all(&dir));
            unpack(&dir, arch, packages).with_context(|| {
                format!("cannot fetch Debian's packages {packages:?} for {}", arch.name())
            })?;
            fs::write(marker, list)?;
        }
        Ok(Self { dir, arch })
    }

    pub(crate) fn arch(&self) -> Arch {
        self.arch
    }

    /// Returns the location of `path` or `usr/path`. Debian moves files to `/usr` from one release to the next.
    pub(crate) fn find(&self, path: &str) -> Result<PathBuf> {
        let candidates = [self.dir.join(path), self.dir.join("usr").join(path)];
        let found = candidates.into_iter().find(|path| path.exists());
        found.with_context(|| format!("there is no {path} in {}", self.dir.display()))
    }

    /// Returns a shared library. Samba keeps its private ones in a subdirectory.
    pub(crate) fn library(&self, name: &str) -> Result<PathBuf> {
        let dir = format!("lib/{}", self.arch.gnu_triplet());
        self.find(&format!("{dir}/samba/{name}"))
            .or_else(|_| self.find(&format!("{dir}/{name}")))
    }

    /// Returns the shared libraries that a program needs directly or indirectly, by name. They include the loader.
    pub(crate) fn libraries_of(&self, program: &Path) -> Result<BTreeMap<String, PathBuf>> {
        let mut libraries = BTreeMap::new();
        let mut pending = vec![program.to_owned()];
        while let Some(file) = pending.pop() {
            for name in needed(&file)? {
                let path = self.library(&name)?;
                if libraries.insert(name, path.clone()).is_none() {
                    pending.push(path);
                }
            }
        }
        Ok(libraries)
    }
}

fn unpack(dir: &Path, arch: Arch, packages: &[&str]) -> Result<()> {
    let state = dir.join("apt");
    for name in ["lists/partial", "archives/partial"] {
        fs::create_dir_all(state.join(name))?;
    }
    fs::write(state.join("status"), "")?;
    run_command(apt_get(&state, arch, "update"))?;
    let mut download = apt_get(&state, arch, "install");
    download
        .args(["--download-only", "--no-install-recommends"])
        .args(packages);
    run_command(download)?;
    let mut extract = Command::new("sh");
    extract
        .args([
            "-ec",
            "for deb in apt/archives/*.deb; do dpkg-deb -x $deb .; done",
        ])
        .current_dir(dir);
    run_command(extract)?;
    Ok(fs::remove_dir_all(state)?)
}

fn apt_get(state: &Path, arch: Arch, subcommand: &str) -> Command {
    let state = state.display();
    let arch = arch.name();
    let mut command = Command::new("apt-get");
    command.args(["-qq", subcommand]);
    for option in [
        format!("APT::Architecture={arch}"),
        format!("APT::Architectures={arch}"),
        format!("Dir::State={state}"),
        format!("Dir::State::status={state}/status"),
        format!("Dir::Cache={state}"),
        // apt's sandbox user may not have access to the directory.
        "APT::Sandbox::User=root".to_owned(),
    ] {
        command.args(["-o", &option]);
    }
    command
}

/// Returns the libraries that an ELF file names. Unlike `ldd`, `readelf` reads files of all architectures.
fn needed(file: &Path) -> Result<Vec<String>> {
    let mut readelf = Command::new("readelf");
    let output = readelf.arg("--dynamic").arg(file).output();
    let text = String::from_utf8(output.context("cannot run readelf")?.stdout)?;
    let lines = text.lines().filter(|line| line.contains("(NEEDED)"));
    let names = lines.filter_map(|line| line.split_once('[')?.1.strip_suffix(']'));
    Ok(names.map(str::to_owned).collect())
}
