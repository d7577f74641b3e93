//! `cargo xtask firewalls`: fetches ufw, firewalld and Docker's engine, which the host tests run alongside
//! Shoal.
//!
//! Debian's packages are unpacked into `target/firewalls` but never installed, so no service starts and the
//! machine's firewall is untouched. Tests mount the directory over their hosts' file system.

use crate::command::{root, run as run_command};
use anyhow::{Context, Result, ensure};
use std::{collections::BTreeSet, fs, process::Command};

const PACKAGES: [&str; 3] = ["ufw", "firewalld", "docker.io"];

/// Unpacks the packages and merges `bin`, `lib` and `sbin` into `usr`. Some packages still have files there,
/// but on the host these directories are symlinks into `/usr`.
const UNPACK: &str = "for deb in *.deb; do dpkg-deb -x $deb .; rm $deb; done
    for old in bin lib sbin; do if [ -d $old ]; then cp -a $old usr/; rm -r $old; fi; done";

pub(crate) fn run() -> Result<()> {
    let dir = root().join("target/firewalls");
    let needed = with_missing_dependencies()?;
    let unpacked = fs::read_to_string(dir.join("packages")).unwrap_or_default();
    if needed
        .iter()
        .all(|package| unpacked.lines().any(|line| line == package))
    {
        return Ok(());
    }
    drop(fs::remove_dir_all(&dir));
    fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
    let mut download = Command::new("apt-get");
    download
        .args(["download", "-q", "-o", "APT::Sandbox::User=root"])
        .args(&needed)
        .current_dir(&dir);
    run_command(download).context("cannot fetch Debian's packages: try `apt-get update`")?;
    let mut unpack = Command::new("sh");
    unpack.args(["-ec", UNPACK]).current_dir(&dir);
    run_command(unpack)?;
    Ok(fs::write(
        dir.join("packages"),
        Vec::from_iter(needed).join("\n"),
    )?)
}

fn with_missing_dependencies() -> Result<BTreeSet<String>> {
    let output = Command::new("apt-get")
        .args(["install", "--simulate", "--no-install-recommends"])
        .args(PACKAGES)
        .output()
        .context("cannot run apt-get")?;
    ensure!(
        output.status.success(),
        "apt-get cannot resolve {PACKAGES:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    let plan = String::from_utf8(output.stdout)?;
    let missing = plan
        .lines()
        .filter_map(|line| line.strip_prefix("Inst ")?.split(' ').next());
    Ok(missing.chain(PACKAGES).map(str::to_owned).collect())
}
