//! A cluster of three emulated servers that have the .deb and the PostgreSQL image.

use crate::{Lan, Machine, dist, until};
use anyhow::{Context, Result};
use std::{
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

/// Covers a boot and the copy of a small mirror.
const SYNC_TIMEOUT: Duration = Duration::from_secs(400);

/// Puts the state on the second disk. With `nofail`, only the unit's own dependency waits for it.
const INSTALL: &str = "cat >shoal.deb; mkfs.ext4 -q /dev/vdb; mkdir /var/lib/shoal
    echo '/dev/vdb /var/lib/shoal ext4 nofail,errors=remount-ro 0 2' >>/etc/fstab
    systemctl daemon-reload; dpkg -i shoal.deb; mountpoint /var/lib/shoal; test -e /sys/fs/cgroup/cgroup.controllers";

pub fn start_servers(lan: &Lan) -> Result<[Machine; 3]> {
    Ok([
        Machine::start(lan, "one", 11)?,
        Machine::start(lan, "two", 12)?,
        Machine::start(lan, "three", 13)?,
    ])
}

/// Installs the programs in this directory, and makes each machine a manager.
pub fn install_cluster(machines: &[Machine; 3], programs: &Path) -> Result<()> {
    let dir = tempfile::tempdir()?;
    let deb = &trial_package(programs, dir.path())?;
    let prepare = |machine: &Machine| {
        machine.wait_booted()?;
        machine.feed(INSTALL, deb)?;
        machine
            .feed("shoal image load", &dist().join("postgres.tar"))
            .map(drop)
    };
    std::thread::scope(|scope| {
        let threads = machines.each_ref().map(|it| scope.spawn(move || prepare(it)));
        threads
            .into_iter()
            .try_for_each(|it| it.join().ok().context("an installation has panicked")?)
    })?;
    let [one, others @ ..] = machines;
    one.run("shoal cluster init --dispatcher-heartbeat 5s")?;
    let token = one.run("shoal cluster join-token -q manager")?;
    let join = format!("shoal cluster join --token {token} {}", one.address);
    others.iter().try_for_each(|it| it.run(&join).map(drop))
}

/// Writes an uncompressed .deb into `dir`, and returns its path.
pub fn trial_package(programs: &Path, dir: &Path) -> Result<PathBuf> {
    let mut command = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../xtask/scripts/package"));
    let output = command.arg("--trial").args([programs, dir]).output()?;
    let deb = str::from_utf8(&output.stdout)?.lines().next();
    Ok(PathBuf::from(deb.with_context(|| {
        format!("run `make package ARCH=amd64` first: {output:?}")
    })?))
}

/// Waits until the cluster's only mirror is in sync, and returns the indices of the primary and the standby.
pub fn mirror_roles(machines: &[Machine; 3]) -> Result<[usize; 2]> {
    until("the mirror to be in sync", SYNC_TIMEOUT, || {
        // Starting the client without a pause would keep an emulated machine busy.
        let rows = machines[0]
            .run("sleep 2; shoal volume ls --cluster --format '{{.Node}} {{.Standby}} {{.Mirror}}'")?;
        let row = rows.lines().find(|it| it.contains(" in sync;"));
        let mut names = row.with_context(|| rows.clone())?.split(' ');
        let mut next = || {
            names
                .next()
                .and_then(|name| machines.iter().position(|it| it.name == name))
                .context("unknown node")
        };
        let roles = [next()?, next()?];
        machines[roles[0]].run("grep 'Primary/Secondary ds:UpToDate/UpToDate' /proc/drbd")?;
        Ok(roles)
    })
}
