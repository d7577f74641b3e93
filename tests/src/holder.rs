//! A sleeping process that keeps namespaces alive until it is dropped.
//!
//! Test threads enter the namespaces through it.

use crate::Netns;
use anyhow::{Context, Result, bail, ensure};
use nix::sched::{CloneFlags, setns, unshare};
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use std::{
    io::{BufRead, BufReader},
    process::{Child, Command, Stdio},
    thread,
};

#[derive(Debug)]
pub(crate) struct NamespaceHolder(Child);

impl NamespaceHolder {
    /// Creates a network namespace.
    pub(crate) fn start() -> Result<Self> {
        Self::start_with(Command::new("unshare").arg("--net"), "ip link set lo up")
    }

    /// Runs the shell script `setup` through `wrapper`, which creates the namespaces and must not fork.
    pub(crate) fn start_with(wrapper: &mut Command, setup: &str) -> Result<Self> {
        wrapper.args(["sh", "-ec", &format!("{setup}\necho up\nexec sleep infinity")]);
        let child = wrapper.stdout(Stdio::piped()).spawn();
        let mut holder = Self(child.with_context(|| format!("cannot start {wrapper:?}"))?);
        let mut line = String::new();
        BufReader::new(holder.0.stdout.take().context("no output")?).read_line(&mut line)?;
        ensure!(line.trim() == "up", "{wrapper:?} failed: {line:?}");
        Ok(holder)
    }

    pub(crate) fn id(&self) -> u32 {
        self.0.id()
    }

    pub(crate) fn net(&self) -> Result<Netns> {
        Netns::from_pid(&self.id().to_string())
    }

    /// Runs `work` on a new thread in the holder's network, mount and UTS namespaces.
    pub(crate) fn inside<T: Send>(&self, work: impl FnOnce() -> Result<T> + Send) -> Result<T> {
        let process = pidfd_open(Pid::from_child(&self.0), PidfdFlags::empty())?;
        let namespaces = CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS | CloneFlags::CLONE_NEWUTS;
        thread::scope(|scope| {
            let entered = scope.spawn(|| {
                // Stop sharing the root and working directory with other threads, which is required to enter
                // a mount namespace.
                unshare(CloneFlags::CLONE_FS)?;
                setns(process, namespaces)?;
                work()
            });
            entered.join().unwrap_or_else(|_| bail!("the thread panicked"))
        })
    }
}

impl Drop for NamespaceHolder {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}
