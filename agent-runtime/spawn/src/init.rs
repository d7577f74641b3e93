//! The built-in init: PID 1 of a container that requests one. Forwards signals to the program and reaps
//! orphans.
//!
//! Just before `execve`, the process forks. The child executes the program, and the parent stays as the init,
//! with the same confinement and no host descriptors. The init keeps running from memory, so no binary is
//! mounted into the container.

use std::convert::Infallible;
use std::os::fd::{AsFd as _, OwnedFd};

use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{DumpableBehavior, Pid, Signal, WaitOptions, WaitStatus, set_dumpable_behavior};

use crate::failure::{Context, Failure};
use crate::sys;

/// The init's name in process listings.
const NAME: &str = "shoal-init";

/// Forks the program from the init. Returns only in the child, or on failure.
pub(crate) fn fork_program() -> Result<(), Failure> {
    // Block signals so that those arriving before the program exists stay pending.
    sys::block_signals();
    let (ready_rx, ready_tx) = pipe_with(PipeFlags::CLOEXEC).context("opening a pipe to the init")?;
    let Some(program) = sys::fork().context("forking the program from its init")? else {
        drop(ready_tx);
        // Wait until PID 1 has finished setting itself up as the init. If it exits instead, this process dies
        // too.
        let _end = rustix::io::read(&ready_rx, &mut [0; 1]);
        drop(ready_rx);
        become_foreground_group();
        sys::reset_signals();
        return Ok(());
    };
    drop(ready_rx);
    match supervise(program, ready_tx) {
        Ok(never) => match never {},
        Err(failure) => {
            // The program must not run without its init.
            let _best_effort = rustix::process::kill_process(program, Signal::KILL);
            Err(failure)
        }
    }
}

/// Makes the program a process group leader and, if there is a terminal, its foreground group, so that
/// terminal signals bypass the init.
fn become_foreground_group() {
    let _leader_already = rustix::process::setpgid(None, None);
    let _no_terminal = rustix::termios::tcsetpgrp(rustix::stdio::stdin(), rustix::process::getpid());
}

/// Runs the init's main loop. Closing `ready_tx` releases the program.
fn supervise(program: Pid, ready_tx: OwnedFd) -> Result<Infallible, Failure> {
    // This also closes the report pipe: only the child that executes the program reports to the shim.
    sys::close_from_except(3, ready_tx.as_fd()).context("closing the init's inherited descriptors")?;
    sys::set_command_line(NAME);
    // Become a subreaper, to inherit orphans even in the host's PID namespace, where this process is not PID
    // 1.
    rustix::process::set_child_subreaper(Some(rustix::process::getpid()))
        .context("becoming a child subreaper")?;
    // Become dumpable, as after `execve`: programs write to `/proc/1/fd/1` to reach the log.
    set_dumpable_behavior(DumpableBehavior::Dumpable).context("making the init dumpable")?;
    drop(ready_tx);
    loop {
        match sys::next_signal() {
            Some(libc::SIGCHLD) => {
                if let Some(code) = reap(program) {
                    sys::exit(code);
                }
            }
            // Job control signals are not forwarded: the init does not use the terminal.
            Some(libc::SIGTTIN | libc::SIGTTOU) | None => {}
            Some(signal) => sys::kill(program, signal),
        }
    }
}

/// Reaps exited children. Returns the program's exit code once it has exited.
fn reap(program: Pid) -> Option<i32> {
    while let Ok(Some((pid, status))) = rustix::process::wait(WaitOptions::NOHANG) {
        if pid == program {
            return Some(exit_code(status));
        }
    }
    None
}

/// Converts a wait status to an exit code as a shell does.
fn exit_code(status: WaitStatus) -> i32 {
    let signal = status.terminating_signal().map(|signal| 128 + signal);
    signal.or(status.exit_status()).unwrap_or(255)
}
