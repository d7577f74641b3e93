//! Gives the daemon's event loops more CPU weight than the processes that it starts, and lowers its OOM score.
//!
//! A node that starts many containers must still send heartbeats. Containers and helper programs inherit none
//! of this weight. Everything here is best effort: it needs `CAP_SYS_NICE`, or `CAP_SYS_RESOURCE` for the OOM score.

use std::cell::Cell;
use std::path::Path;
use std::{fs, io};

use nix::unistd::{getpid, getsid};
use rustix::process::{getpriority_process, setpriority_process};
use rustix::thread::gettid;

use crate::sys;

/// Three times the weight of an ordinary thread. An event loop needs to run promptly, but not for long.
const NICE: i32 = -5;

/// The score that the systemd unit sets. The kernel then prefers any container, unless the daemon holds half of the memory.
const OOM_SCORE: &str = "-500";

/// Makes the OOM killer prefer containers to the daemon and its helpers, unless the operator chose a score. Containers do
/// not inherit it, because `shoal-spawn` always sets theirs.
pub fn lower_oom_score() {
    if let Err(error) = try_lower_oom_score(Path::new("/proc/self/oom_score_adj")) {
        tracing::debug!(%error, "cannot lower the daemon's OOM score");
    }
}

/// Raises the weight of the calling thread, unless the operator chose a priority for the daemon. Threads and
/// processes that it creates start with the default weight. Only a thread's first call has an effect.
pub fn raise_thread() {
    thread_local!(static IS_FIRST_CALL: Cell<bool> = const { Cell::new(true) });
    if IS_FIRST_CALL.replace(false)
        && let Err(error) = try_raise_thread()
    {
        tracing::debug!(%error, "cannot raise a thread's priority");
    }
}

/// Raises the weight of the daemon's session, if the daemon leads it.
///
/// Outside a CPU cgroup, the kernel first divides the CPU between sessions (`sched_autogroup_enabled`), and
/// every shim has its own. A thread's priority only counts within its session.
pub fn raise_session() {
    // The session ID is 0 if the leader is outside this PID namespace, which rustix cannot represent.
    if getsid(None) == Ok(getpid())
        && getpriority_process(None) == Ok(0)
        && let Err(error) = fs::write("/proc/self/autogroup", NICE.to_string())
    {
        tracing::debug!(%error, "cannot raise the session's priority");
    }
}

fn try_lower_oom_score(file: &Path) -> io::Result<()> {
    if fs::read_to_string(file)?.trim() == "0" {
        fs::write(file, OOM_SCORE)?;
    }
    Ok(())
}

fn try_raise_thread() -> io::Result<()> {
    let thread = Some(gettid());
    if getpriority_process(thread)? == 0 && sys::has_default_policy() {
        sys::reset_priority_on_fork()?;
        setpriority_process(thread, NICE)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{process::Command, thread};

    fn nice() -> i32 {
        getpriority_process(Some(gettid())).unwrap()
    }

    #[test]
    fn children_do_not_inherit_the_priority() {
        let raised = thread::spawn(|| {
            setpriority_process(Some(gettid()), 0).unwrap();
            raise_thread();
            let process = Command::new("nice").output().unwrap().stdout;
            (nice(), thread::spawn(nice).join().unwrap(), process)
        });
        assert_eq!(raised.join().unwrap(), (NICE, 0, b"0\n".to_vec()));
    }

    #[test]
    fn lowers_only_the_default_oom_score() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (before, after) in [("0\n", OOM_SCORE), ("-900\n", "-900\n"), ("200\n", "200\n")] {
            fs::write(&file, before).unwrap();
            try_lower_oom_score(file.path()).unwrap();
            assert_eq!(fs::read_to_string(&file).unwrap(), after);
        }
    }

    #[test]
    fn keeps_a_chosen_priority() {
        let chosen = thread::spawn(|| {
            setpriority_process(Some(gettid()), 19).unwrap();
            raise_thread();
            nice()
        });
        assert_eq!(chosen.join().unwrap(), 19);
    }
}
