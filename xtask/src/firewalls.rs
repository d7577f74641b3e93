//! `cargo xtask firewalls`: ufw, firewalld and Docker's engine, beside which the host tests run Shoal.
//!
//! Debian's packages are unpacked into `target/firewalls` and never installed, so no service starts and the machine's own
//! firewall stays as it is. A test mounts the folder over the file system of its hosts.

use crate::command::{root, run as run_command};
use anyhow::{Context, Result, ensure};
use std::{collections::BTreeSet, fs, process::Command};

const PACKAGES: [&str; 3] = ["ufw", "firewalld", "docker.io"];

/// Some packages still have files in `/lib` and `/sbin`, which are links into `/usr`.
const UNPACK: &str = "for deb in *.deb; do dpkg-deb -x $deb .; rm $deb; done
    for old in bin lib sbin; do if [ -d $old ]; then cp -a $old usr/; rm -r $old; fi; done";

pub(crate) fn run() -> Result<()> {
    let folder = root().join("target/firewalls");
    let needed = with_missing_dependencies()?;
    let unpacked = fs::read_to_string(folder.join("packages")).unwrap_or_default();
    if needed
        .iter()
        .all(|package| unpacked.lines().any(|line| line == package))
    {
        return Ok(());
    }
    drop(fs::remove_dir_all(&folder));
    fs::create_dir_all(&folder).with_context(|| format!("cannot make {}", folder.display()))?;
    let mut download = Command::new("apt-get");
    download
        .args(["download", "-q", "-o", "APT::Sandbox::User=root"])
        .args(&needed)
        .current_dir(&folder);
    run_command(download).context("cannot fetch Debian's packages: try `apt-get update`")?;
    let mut unpack = Command::new("sh");
    unpack.args(["-ec", UNPACK]).current_dir(&folder);
    run_command(unpack)?;
    Ok(fs::write(
        folder.join("packages"),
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
