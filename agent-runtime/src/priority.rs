//! Gives the daemon's event loops more CPU weight than the processes that it starts.
//!
//! A node that starts many containers must still send heartbeats. Containers and helper programs inherit none
//! of this weight. Everything here is best effort: it needs `CAP_SYS_NICE`.

use std::cell::Cell;
use std::{fs, io};

use nix::unistd::{getpid, getsid};
use rustix::process::{getpriority_process, setpriority_process};
use rustix::thread::gettid;

use crate::sys;

/// Three times the weight of an ordinary thread. An event loop needs to run promptly, but not for long.
const NICE: i32 = -5;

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
    fn keeps_a_chosen_priority() {
        let chosen = thread::spawn(|| {
            setpriority_process(Some(gettid()), 19).unwrap();
            raise_thread();
            nice()
        });
        assert_eq!(chosen.join().unwrap(), 19);
    }
}
