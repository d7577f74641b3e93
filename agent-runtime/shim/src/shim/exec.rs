//! Runs extra commands in a running container, like `docker exec`. `shoal-spawn` starts each one as a child of
//! the shim. Each connection to the shim can have one exec at a time.
//!
//! The daemon owns an exec's stdin, stdout and stderr; the shim only starts, signals and reaps it. An exec is
//! killed when its connection closes.

use std::os::fd::{AsFd, OwnedFd};

use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{Signal, kill_process, kill_process_group};
use shoal_run_dir::message::{FailureKind, Reply};
use shoal_run_dir::report::Report;

use super::container::{REPORT_FD, StartFailure};
use super::{Phase, Shim};
use crate::process::{self, ChildExit};
use crate::reports::ReportReader;
use crate::sys;

/// Descriptor numbers that `shoal-spawn` expects.
const REQUEST_FD: i32 = 4;
const CONTAINER_FD: i32 = 5;
const CONSOLE_FD: i32 = 6;

/// The state of one exec.
#[derive(Debug)]
pub(super) struct Exec {
    pub(super) connection: u64,
    pub(super) reports: Option<ReportReader>,
    pid: Option<u32>,
    ready: bool,
    failed: Option<StartFailure>,
    ended: Option<ChildExit>,
    abandoned: bool,
}

impl Exec {
    fn awaits_pid(&self) -> bool {
        self.pid.is_none() && self.reports.is_some()
    }
}

impl Shim {
    pub(super) fn exec(&mut self, id: u64, descriptors: Vec<OwnedFd>) {
        if !matches!(self.phase, Phase::Running { .. }) {
            self.reject(id, "the container is not running");
            return;
        }
        if self.execs.iter().any(|e| e.connection == id) {
            self.reject(id, "this connection has an exec already");
            return;
        }
        self.crash_point("shim.exec.1-asked");
        match self.spawn_exec(&descriptors) {
            Ok(reports) => self.execs.push(Exec {
                connection: id,
                reports: Some(reports),
                pid: None,
                ready: false,
                failed: None,
                ended: None,
                abandoned: false,
            }),
            Err(error) => self.reply(
                id,
                &StartFailure::runtime(&format!("starting shoal-spawn: {error}")).reply(),
            ),
        }
        self.crash_point("shim.exec.2-spawn-running");
    }

    fn spawn_exec(&self, descriptors: &[OwnedFd]) -> std::io::Result<ReportReader> {
        let incomplete = || std::io::Error::from(std::io::ErrorKind::InvalidInput);
        let init = self.init.as_ref().ok_or_else(incomplete)?;
        let (reading, report) = pipe_with(PipeFlags::CLOEXEC)?;
        rustix::io::ioctl_fionbio(&reading, true)?;
        let args = ["shoal-spawn", "exec", &self.conf.tag, &self.conf.id];
        let fixed = |request: &OwnedFd| -> std::io::Result<[(i32, OwnedFd); 3]> {
            Ok([
                (REPORT_FD, report.try_clone()?),
                (REQUEST_FD, request.try_clone()?),
                (CONTAINER_FD, init.pidfd.try_clone()?),
            ])
        };
        let (program, mut fds) = match descriptors {
            [program, request, console] => {
                let mut fds = Vec::from(fixed(request)?);
                fds.push((CONSOLE_FD, console.try_clone()?));
                (program, fds)
            }
            [program, request, input, output, error] => {
                let mut fds = Vec::from(fixed(request)?);
                for (number, stream) in [(0, input), (1, output), (2, error)] {
                    fds.push((number, stream.try_clone()?));
                }
                (program, fds)
            }
            _ => return Err(incomplete()),
        };
        let borrowed: Vec<_> = fds.iter().map(|(number, fd)| (*number, fd.as_fd())).collect();
        sys::start(program.as_fd(), &args, &borrowed)?;
        fds.clear();
        Ok(ReportReader::new(reading))
    }

    pub(super) fn read_exec_reports(&mut self) {
        let mut got_pid = false;
        for exec in &mut self.execs {
            let Some(reports) = &mut exec.reports else {
                continue;
            };
            for line in reports.read() {
                match line {
                    Report::Process { pid } => {
                        exec.pid = Some(pid);
                        exec.ended = self.unclaimed.iter().find(|ended| ended.pid == pid).copied();
                        got_pid = true;
                    }
                    Report::Ready => exec.ready = true,
                    Report::Failed { kind, code, message } => {
                        exec.failed.get_or_insert(StartFailure { kind, code, message });
                    }
                }
            }
        }
        if got_pid {
            self.crash_point("shim.exec.3-process-known");
            for exec in self
                .execs
                .iter()
                .filter(|exec| exec.abandoned && exec.ended.is_none())
            {
                exec.pid.into_iter().for_each(|pid| kill(pid, Signal::KILL));
            }
        }
        self.update_execs();
    }

    /// Replies to clients whose exec has started, failed or exited, and removes finished execs.
    fn update_execs(&mut self) {
        let mut replies = Vec::new();
        self.execs.retain_mut(|exec| {
            let started = exec.reports.is_none();
            if !started && exec.reports.as_ref().is_some_and(ReportReader::eof) {
                exec.reports = None;
                let failed = match exec.failed.take() {
                    Some(failed) => Some(failed),
                    None if exec.ready => None,
                    None => Some(StartFailure::runtime(
                        "the process was killed before its program ran",
                    )),
                };
                if let Some(failed) = failed {
                    replies.push((exec.connection, failed.reply()));
                    return false;
                }
                replies.push((
                    exec.connection,
                    Reply::ExecStarted {
                        pid: exec.pid.unwrap_or_default(),
                    },
                ));
            }
            match (exec.reports.is_none(), exec.ended) {
                (true, Some(ended)) => {
                    replies.push((exec.connection, Reply::ExecEnded { code: ended.code }));
                    false
                }
                _ => true,
            }
        });
        for (connection, reply) in replies {
            self.reply(connection, &reply);
        }
        if !matches!(self.phase, Phase::Creating) && !self.execs.iter().any(Exec::awaits_pid) {
            self.unclaimed.clear();
        }
    }

    /// Handles a child's exit. Returns whether the child was, or may have been, an exec: a process can exit
    /// before `shoal-spawn` reports its PID.
    pub(super) fn exec_ended(&mut self, ended: ChildExit) -> bool {
        let Some(exec) = self.execs.iter_mut().find(|e| e.pid == Some(ended.pid)) else {
            let awaits_pid = self.execs.iter().any(Exec::awaits_pid);
            if awaits_pid {
                self.unclaimed.push(ended);
            }
            return awaits_pid;
        };
        exec.ended = Some(ended);
        self.update_execs();
        true
    }

    pub(super) fn exec_signal(&mut self, id: u64, signal: i32) {
        let exec = self
            .execs
            .iter()
            .find(|e| e.connection == id && e.ended.is_none());
        let Some(pid) = exec.and_then(|e| e.pid).and_then(process::pid) else {
            self.reject(id, "this connection has no running exec");
            return;
        };
        match sys::kill(pid, signal) {
            Ok(()) => self.reply(id, &Reply::Done),
            Err(error) => {
                let code = error.raw_os_error().unwrap_or(0);
                let message = format!("signal {signal}: {error}");
                self.reply(
                    id,
                    &Reply::Failed {
                        kind: FailureKind::Runtime,
                        code,
                        message,
                    },
                );
            }
        }
    }

    pub(super) fn abandon_exec(&mut self, id: u64) {
        if let Some(exec) = self.execs.iter_mut().find(|e| e.connection == id) {
            exec.abandoned = true;
            if let (Some(pid), None) = (exec.pid, exec.ended) {
                kill(pid, Signal::KILL);
            }
        }
    }
}

/// Signals an exec and its process group. The exec is an unreaped child, so its PID cannot have been reused.
fn kill(pid: u32, signal: Signal) {
    if let Some(pid) = process::pid(pid) {
        let _no_group_yet = kill_process_group(pid, signal);
        let _gone_already = kill_process(pid, signal);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shim::tests::{recv_reply, shim};

    #[test]
    fn reports_exit_of_exec_that_ends_before_its_pid_is_known() {
        let dir = tempfile::tempdir().unwrap();
        let (mut shim, daemon) = shim(&dir);
        shim.phase = Phase::Running { at_ns: 1 };
        let (reading, report) = pipe_with(PipeFlags::NONBLOCK).unwrap();
        shim.execs.push(Exec {
            connection: 1,
            reports: Some(ReportReader::new(reading)),
            pid: None,
            ready: false,
            failed: None,
            ended: None,
            abandoned: false,
        });
        let ended = |pid, code| ChildExit {
            pid,
            code,
            signal: None,
        };
        // `shoal-spawn` (PID 70) and the command (PID 71) both exit before the shim reads the report.
        assert!(shim.exec_ended(ended(70, 0)) && shim.exec_ended(ended(71, 7)));
        let lines = Report::Process { pid: 71 }.encode() + &Report::Ready.encode();
        rustix::io::write(&report, lines.as_bytes()).unwrap();
        drop(report);
        shim.read_exec_reports();
        for expect in [Reply::ExecStarted { pid: 71 }, Reply::ExecEnded { code: 7 }] {
            assert_eq!(recv_reply(&daemon), expect);
        }
        assert!(shim.execs.is_empty() && shim.unclaimed.is_empty());
        assert!(!shim.exec_ended(ended(72, 0)), "no exec is waiting for a PID");
    }
}
