//! Booting a host, freezing it and cutting its power.
//!
//! A power-off takes the links down first, so peers receive no TCP reset. The next boot has new namespaces, an empty `/run`
//! and a new boot id. Files survive, even unsynced ones. Mounts, addresses and firewall rules that a test added are lost.

use crate::{
    Host, WAIT_TIMEOUT,
    holder::NamespaceHolder,
    leftovers::{cgroups, processes, remove_cgroups},
    root::RootFileSystem,
    until,
};
use anyhow::{Context, Result, ensure};
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal},
};
use std::{
    collections::BTreeMap,
    fs,
    os::fd::OwnedFd,
    path::{Path, PathBuf},
    process::Command,
    sync::PoisonError,
};

/// Runs in the new namespaces at each boot.
const BOOT: &str = r#"
hostname "$HOST_NAME"
ip link set lo up
mount -t tmpfs tmpfs /run
cat /proc/sys/kernel/random/uuid >/run/boot_id
mount --bind /run/boot_id /proc/sys/kernel/random/boot_id
"#;

/// A link to a switch or another machine.
#[derive(Clone, Debug)]
pub(crate) struct Uplink {
    name: &'static str,
    /// Arguments of the `ip` commands that configure the link at each boot.
    setup: Vec<String>,
}

impl Host {
    /// Simulates a power cut: kills all processes and containers without letting any react. `run` and
    /// `read_file` still reach the host's files afterwards.
    pub fn power_off(&mut self) -> Result<()> {
        let uplinks = self.uplinks();
        for uplink in &uplinks {
            self.run("ip", &format!("link set {} down", uplink.name))?;
        }
        let cgroups = cgroups(&self.external_path(&self.state_dir()));
        kill_all(self.holder.id(), &cgroups)?;
        if let Some(mut daemon) = self.daemon.take() {
            daemon.wait()?;
        }
        remove_cgroups(&cgroups)?;
        let next = boot(&self.root, self.name())?;
        for uplink in &uplinks {
            self.run("ip", &format!("link set {} netns {}", uplink.name, next.id()))?;
        }
        self.holder = next;
        self.is_off = true;
        self.admit_user()
    }

    /// Boots a host after `power_off`, without starting its daemon. `start_daemon` and `spawn_daemon` call this if needed.
    pub fn power_on(&mut self) -> Result<()> {
        if std::mem::take(&mut self.is_off) {
            for uplink in self.uplinks() {
                self.configure(&uplink)?;
            }
        }
        Ok(())
    }

    /// Stops all processes and containers while `during` runs. The host's kernel still responds to packets.
    pub fn with_frozen_processes(&self, during: impl FnOnce() -> Result<()>) -> Result<()> {
        let cgroups = cgroups(&self.external_path(&self.state_dir()));
        let stopped = stop_all(self.holder.id(), &cgroups)?;
        let result = during();
        for process in stopped.values() {
            // A process may have been exiting when it was stopped.
            pidfd_send_signal(process, Signal::CONT).unwrap_or_default();
        }
        result
    }

    /// Configures an existing link with these `ip` commands, now and at each later boot.
    pub(crate) fn add_uplink(&self, name: &'static str, setup: Vec<String>) -> Result<()> {
        let uplink = Uplink { name, setup };
        self.configure(&uplink)?;
        let mut uplinks = self.uplinks.lock().unwrap_or_else(PoisonError::into_inner);
        uplinks.push(uplink);
        Ok(())
    }

    fn uplinks(&self) -> Vec<Uplink> {
        let uplinks = self.uplinks.lock().unwrap_or_else(PoisonError::into_inner);
        uplinks.clone()
    }

    fn configure(&self, uplink: &Uplink) -> Result<()> {
        let mut commands = uplink.setup.iter();
        commands.try_for_each(|args| self.run("ip", args).map(drop))
    }
}

/// Creates the namespaces of one boot.
pub(crate) fn boot(root: &RootFileSystem, name: &str) -> Result<NamespaceHolder> {
    let mut command = Command::new("nsenter");
    command
        .args(["--target", &root.mounts.id().to_string(), "--mount", "--"])
        .args(["unshare", "--net", "--mount", "--uts", "--propagation", "private"])
        .env("HOST_NAME", name);
    NamespaceHolder::start_with(&mut command, BOOT).with_context(|| format!("host {name} did not boot"))
}

/// Sends SIGSTOP to all processes of a host, and returns their pidfds by pid.
fn stop_all(holder: u32, cgroups: &[PathBuf]) -> Result<BTreeMap<u32, OwnedFd>> {
    let mut stopped = BTreeMap::<u32, OwnedFd>::new();
    until("the host's processes to stop", WAIT_TIMEOUT, || {
        let mut found: Vec<u32> = processes(holder)?.into_iter().map(|(pid, _)| pid).collect();
        for cgroup in cgroups {
            visit(cgroup, &mut |cgroup| found.extend(members(cgroup)));
        }
        found.retain(|pid| !stopped.contains_key(pid));
        stopped.extend(found.iter().filter_map(|pid| Some((*pid, stop(*pid)?))));
        ensure!(found.is_empty(), "new processes: {found:?}");
        Ok(())
    })?;
    Ok(stopped)
}

/// Kills all processes of a host. All get SIGSTOP before any is killed, so that none observes another's exit.
fn kill_all(holder: u32, cgroups: &[PathBuf]) -> Result<()> {
    let stopped = stop_all(holder, cgroups)?;
    for process in stopped.values() {
        // A container may already have died with its shim.
        pidfd_send_signal(process, Signal::KILL).unwrap_or_default();
    }
    for cgroup in cgroups {
        // With cgroup v1, a paused container only dies once it is thawed. Other hierarchies lack this file.
        visit(cgroup, &mut |cgroup| {
            drop(fs::write(cgroup.join("freezer.state"), "THAWED"));
        });
    }
    for (pid, process) in &stopped {
        let mut exit = [PollFd::new(process, PollFlags::IN)];
        let exited = poll(&mut exit, Some(&Timespec::try_from(WAIT_TIMEOUT)?))?;
        ensure!(exited == 1, "process {pid} survived SIGKILL");
    }
    Ok(())
}

/// Sends SIGSTOP to a process and returns its pidfd, or `None` if it has already exited.
fn stop(pid: u32) -> Option<OwnedFd> {
    let process = pidfd_open(Pid::from_raw(pid.try_into().ok()?)?, PidfdFlags::empty()).ok()?;
    pidfd_send_signal(&process, Signal::STOP).ok()?;
    Some(process)
}

/// Waits until SIGSTOP has taken effect on a process, or the process is gone.
///
/// The kernel gives the signal to one thread. The others keep working until that thread gets a CPU and stops them.
pub(crate) fn wait_stopped(pid: u32) -> Result<()> {
    until("a process to stop", WAIT_TIMEOUT, || {
        let threads = fs::read_dir(format!("/proc/{pid}/task"));
        for thread in threads.into_iter().flatten().flatten() {
            let stat = fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
            let state = stat.rsplit_once(") ").map_or("", |(_, fields)| fields);
            ensure!(!state.starts_with(['R', 'S']), "{stat}");
        }
        Ok(())
    })
}

fn members(cgroup: &Path) -> Vec<u32> {
    let pids = fs::read_to_string(cgroup.join("cgroup.procs")).unwrap_or_default();
    pids.lines().filter_map(|pid| pid.parse().ok()).collect()
}

/// Calls `action` for a cgroup and all its descendants.
fn visit(cgroup: &Path, action: &mut impl FnMut(&Path)) {
    action(cgroup);
    for entry in fs::read_dir(cgroup).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            visit(&entry.path(), action);
        }
    }
}
