//! Ends a cluster that still runs although its run directory was cleared.
//!
//! Nothing can reach its daemon or adopt its containers, and without a cgroup only their user namespace identifies them.

use super::namespaces::{identify, processes};
use super::{Files, RootlessError, unmet};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Kills every process in the user namespace of an earlier holder for `run_dir`. Call it only if no namespaces can be joined.
pub(super) fn end(run_dir: &Path) -> Result<(), RootlessError> {
    let own = user_namespace(rustix::process::getpid());
    for holder in processes().filter(|pid| is_holder(*pid, run_dir)) {
        let Some(namespace) = user_namespace(holder).filter(|it| Some(it) != own.as_ref()) else {
            continue;
        };
        // The uplink program is in this group, and may have entered other namespaces.
        let _may_have_exited = kill_process_group(holder, Signal::KILL);
        let deadline = Instant::now() + EXIT_TIMEOUT;
        loop {
            let is_member = |pid: &Pid| user_namespace(*pid).as_ref() == Some(&namespace) && !has_ended(*pid);
            let members = Vec::from_iter(processes().filter(is_member));
            let Some(first) = members.first() else { break };
            if Instant::now() > deadline {
                return Err(unmet(
                    format!(
                        "{} was cleared while the cluster ran, and process {} of that cluster does not exit",
                        run_dir.display(),
                        first.as_raw_nonzero()
                    ),
                    "wait for it or restart the machine",
                ));
            }
            for pid in members {
                let _may_have_exited = kill_process(pid, Signal::KILL);
            }
            std::thread::park_timeout(POLL_INTERVAL);
        }
    }
    Ok(())
}

fn directory(pid: Pid) -> PathBuf {
    format!("/proc/{}", pid.as_raw_nonzero()).into()
}

fn user_namespace(pid: Pid) -> Option<(u64, u64)> {
    identify(&directory(pid).join("ns/user"))
}

fn has_ended(pid: Pid) -> bool {
    shoal_agent_runtime::has_ended(pid.as_raw_nonzero().get().cast_unsigned())
}

fn is_holder(pid: Pid, run_dir: &Path) -> bool {
    let command = fs::read(directory(pid).join("cmdline")).unwrap_or_default();
    let expected = [
        super::holder::COMMAND.as_bytes(),
        run_dir.as_os_str().as_bytes(),
        b"",
    ];
    command.split(|byte| *byte == 0).skip(1).eq(expected) && Files::of(run_dir).seen_by(pid).is_some()
}
