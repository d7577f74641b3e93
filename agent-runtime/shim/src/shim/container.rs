//! The container lifecycle: creation by `shoal-spawn`, start through `libcontainer`'s notify socket, and
//! exit.
//!
//! Driven by the shim's event loop. The shim never enters the container's namespaces.

use std::fs;
use std::io::{IoSliceMut, Write};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::time::Instant;

use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{PidfdFlags, Signal, kill_process, pidfd_open};
use rustix::termios::{Winsize, tcsetwinsize};
use shoal_run_dir::exit::{ExitReason, ExitRecord};
use shoal_run_dir::layout;
use shoal_run_dir::log::Stream;
use shoal_run_dir::message::{FailureKind, Reply};
use shoal_run_dir::pid::PidRecord;
use shoal_run_dir::report::Report;

use super::{DRAIN_TIMEOUT, Phase, Shim};
use crate::process::{self, ChildExit};
use crate::reports::ReportReader;
use crate::stream::Source;
use crate::sys;

/// Exit code of a Rust program that panicked.
const PANIC_EXIT_CODE: i32 = 101;

/// Descriptor number at which `shoal-spawn` expects the report pipe.
pub(super) const REPORT_FD: i32 = 3;
/// Descriptor number of the file system with the container's secrets and configs.
const PAYLOADS_FD: i32 = 7;

/// The container's init process.
#[derive(Debug)]
pub(super) struct InitProcess {
    pub(super) pid: u32,
    pub(super) pidfd: OwnedFd,
}

/// The reason why a container or exec could not be started.
#[derive(Debug, Clone)]
pub(super) struct StartFailure {
    pub(super) kind: FailureKind,
    pub(super) code: i32,
    pub(super) message: String,
}

impl StartFailure {
    pub(super) fn runtime(message: &str) -> Self {
        Self {
            kind: FailureKind::Runtime,
            code: 125,
            message: message.to_owned(),
        }
    }

    pub(super) fn reply(&self) -> Reply {
        Reply::Failed {
            kind: self.kind,
            code: self.code,
            message: self.message.clone(),
        }
    }
}

impl Shim {
    pub(super) fn create(&mut self, id: u64, descriptors: Vec<OwnedFd>) {
        let mut descriptors = descriptors.into_iter();
        match (&self.phase, self.init.as_ref(), descriptors.next()) {
            (Phase::New { .. }, _, Some(spawn)) => {
                self.waiting.push(id);
                if let Err(error) = self.spawn_container(&spawn, descriptors.next().as_ref()) {
                    self.create_failed(StartFailure::runtime(&format!("starting shoal-spawn: {error}")));
                }
            }
            (Phase::Creating, ..) => self.waiting.push(id),
            (Phase::Created | Phase::Starting | Phase::Running { .. }, Some(init), _) => {
                self.reply(id, &Reply::Created { pid: init.pid });
            }
            _ => self.reject(id, "the container cannot be created in this state"),
        }
    }

    fn spawn_container(&mut self, spawn: &OwnedFd, payloads: Option<&OwnedFd>) -> std::io::Result<()> {
        let (reading, report) = pipe_with(PipeFlags::CLOEXEC)?;
        rustix::io::ioctl_fionbio(&reading, true)?;
        self.reports = Some(ReportReader::new(reading));
        self.phase = Phase::Creating;
        let args = ["shoal-spawn", "create", &self.conf.tag, &self.conf.id];
        let payloads = payloads.map(|files| (PAYLOADS_FD, files.as_fd()));
        if self.conf.terminal {
            let listener = UnixListener::bind(layout::CONSOLE)?;
            listener.set_nonblocking(true)?;
            self.console = Some(listener.into());
            let mut descriptors = vec![(REPORT_FD, report.as_fd())];
            descriptors.extend(payloads);
            sys::start(spawn.as_fd(), &args, &descriptors)?;
        } else {
            let (out_read, out) = pipe_with(PipeFlags::CLOEXEC)?;
            let (err_read, err) = pipe_with(PipeFlags::CLOEXEC)?;
            for (reading, stream) in [(out_read, Stream::Stdout), (err_read, Stream::Stderr)] {
                rustix::io::ioctl_fionbio(&reading, true)?;
                self.sources.push(Source::new(reading, stream));
            }
            let mut streams = vec![(1, out.as_fd()), (2, err.as_fd()), (REPORT_FD, report.as_fd())];
            let input;
            if self.conf.stdin {
                let writing;
                (input, writing) = pipe_with(PipeFlags::CLOEXEC)?;
                self.stdin = Some(writing);
                streams.push((0, input.as_fd()));
            }
            streams.extend(payloads);
            sys::start(spawn.as_fd(), &args, &streams)?;
        }
        self.crash_point("shim.create.2-spawn-running");
        Ok(())
    }

    /// Performs the next of the two steps that receive the terminal master: accepting a connection on the
    /// console socket, then reading the master's descriptor from it.
    pub(super) fn receive_console(&mut self) {
        let Some(socket) = &self.console else { return };
        if let Ok(connection) = rustix::net::accept_with(socket, rustix::net::SocketFlags::CLOEXEC) {
            self.console = Some(connection);
            let _best_effort = fs::remove_file(layout::CONSOLE);
            return;
        }
        let mut bytes = [0; 64];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let received = recvmsg(
            socket,
            &mut [IoSliceMut::new(&mut bytes)],
            &mut control,
            RecvFlags::CMSG_CLOEXEC | RecvFlags::DONTWAIT,
        );
        if received.is_ok() {
            let rights = control.drain().find_map(|message| match message {
                RecvAncillaryMessage::ScmRights(mut rights) => rights.next(),
                _ => None,
            });
            if let Some(master) = rights.filter(|master| rustix::io::ioctl_fionbio(master, true).is_ok()) {
                if let Some((ws_col, ws_row)) = self.conf.terminal_size {
                    let size = Winsize {
                        ws_col,
                        ws_row,
                        ws_xpixel: 0,
                        ws_ypixel: 0,
                    };
                    // Cannot fail in practice: the descriptor is a terminal.
                    let _without_size = tcsetwinsize(&master, size);
                }
                self.sources.push(Source::new(master, Stream::Stdout));
            }
        }
        self.console = None;
    }

    pub(super) fn read_container_reports(&mut self) {
        let Some(reports) = &mut self.reports else { return };
        let lines = reports.read();
        let ended = reports.eof();
        for line in lines {
            match line {
                Report::Process { pid } if matches!(self.phase, Phase::Creating) => self.on_created(pid),
                Report::Process { .. } => {}
                Report::Ready => self.ready = true,
                Report::Failed { kind, code, message } => {
                    self.failed.get_or_insert(StartFailure { kind, code, message });
                }
            }
        }
        if ended {
            self.reports = None;
            match &self.phase {
                Phase::Creating => {
                    let failure = self.failed.take().unwrap_or_else(|| self.spawn_failure());
                    self.create_failed(failure);
                }
                Phase::Starting if self.failed.is_none() && self.ready => self.on_started(),
                // Nothing to do here. If the start failed, the init process exits and `container_ended`
                // records the failure.
                _ => {}
            }
        }
        if let (Phase::Starting, Some(failed)) = (&self.phase, &self.failed) {
            let reply = failed.reply();
            self.reply_to_waiting(&reply);
        }
    }

    /// Handles the exit of `shoal-spawn` or one of its intermediate processes during creation. Creation fails
    /// if the process crashed or a failure was reported.
    ///
    /// Waiting for EOF on the report pipe would miss a killed process, because the others keep the pipe open.
    /// A process that exits with an error code has reported the cause, or its parent will.
    pub(super) fn helper_ended(&mut self, ended: ChildExit) {
        if ended.code != 0 {
            // Read pending reports first: they may name the cause of the failure.
            self.read_container_reports();
            let crashed = ended.signal.is_some() || ended.code == PANIC_EXIT_CODE;
            if matches!(self.phase, Phase::Creating) && (crashed || self.failed.is_some()) {
                let failure = self.failed.take().unwrap_or_else(|| self.spawn_failure());
                self.create_failed(failure);
            }
        }
    }

    fn spawn_failure(&self) -> StartFailure {
        if self.oom_kills() > 0 {
            return StartFailure::runtime(
                "the container's memory limit is too small to start anything: raise it",
            );
        }
        StartFailure::runtime("shoal-spawn was killed")
    }

    fn on_created(&mut self, pid: u32) {
        self.crash_point("shim.create.3-process-known");
        let recorded = process::pid(pid)
            .ok_or(std::io::ErrorKind::InvalidData.into())
            .and_then(|child| Ok(pidfd_open(child, PidfdFlags::empty())?))
            .and_then(|pidfd| {
                PidRecord::for_pid(pid)?
                    .write(Path::new(layout::INIT_PID))
                    .map(|()| pidfd)
            });
        match recorded {
            Ok(pidfd) => {
                self.init = Some(InitProcess { pid, pidfd });
                self.phase = Phase::Created;
                self.crash_point("shim.create.4-recorded");
                self.reply_to_waiting(&Reply::Created { pid });
                if let Some(ended) = self.unclaimed.iter().find(|ended| ended.pid == pid).copied() {
                    self.container_ended(ended);
                }
                self.unclaimed = Vec::new();
            }
            Err(error) => self.create_failed(StartFailure::runtime(&format!(
                "recording the container's process: {error}"
            ))),
        }
    }

    /// Kills all processes of a container whose creation failed, and records the failure.
    fn create_failed(&mut self, failure: StartFailure) {
        for member in fs::read_to_string(self.conf.cgroup.join("cgroup.procs"))
            .unwrap_or_default()
            .lines()
        {
            if let Some(pid) = member.parse().ok().and_then(process::pid) {
                let _gone_already = kill_process(pid, Signal::KILL);
            }
        }
        self.reply_to_waiting(&failure.reply());
        let record = ExitRecord {
            code: failure.code,
            signal: None,
            oom_kills: self.oom_kills(),
            reason: ExitReason::NeverStarted,
            message: failure.message,
            at_ns: process::now_ns(),
        };
        self.phase = Phase::Ending {
            until: Instant::now() + DRAIN_TIMEOUT,
            record,
        };
    }

    pub(super) fn start(&mut self, id: u64) {
        match (&self.phase, self.init.as_ref()) {
            (Phase::Created, Some(_)) => {
                self.crash_point("shim.start.1-asked");
                self.waiting.push(id);
                let released = UnixStream::connect(layout::NOTIFY).and_then(|mut s| s.write_all(b"start"));
                match released {
                    Ok(()) => {
                        self.phase = Phase::Starting;
                        self.crash_point("shim.start.2-released");
                    }
                    Err(error) => {
                        let failure =
                            StartFailure::runtime(&format!("releasing the container's program: {error}"));
                        self.reply_to_waiting(&failure.reply());
                    }
                }
            }
            (Phase::Starting, _) => self.waiting.push(id),
            (Phase::Running { at_ns }, Some(init)) => {
                self.reply(
                    id,
                    &Reply::Started {
                        pid: init.pid,
                        at_ns: *at_ns,
                    },
                );
            }
            _ => self.reject(id, "the container cannot be started in this state"),
        }
    }

    fn on_started(&mut self) {
        let at_ns = process::now_ns();
        self.phase = Phase::Running { at_ns };
        // A failed write only affects the displayed start time.
        let temporary = format!("{}.new", layout::STARTED);
        let _display_only =
            fs::write(&temporary, at_ns.to_string()).and_then(|()| fs::rename(&temporary, layout::STARTED));
        self.crash_point("shim.start.3-recorded");
        if let Some(pid) = self.init.as_ref().map(|init| init.pid) {
            self.reply_to_waiting(&Reply::Started { pid, at_ns });
        }
    }

    pub(super) fn container_ended(&mut self, ended: ChildExit) {
        self.crash_point("shim.exit.1-ended");
        // On a busy host, a short-lived program can exit before `shoal-spawn` closes the report pipe.
        if matches!(self.phase, Phase::Starting) && self.ready && self.failed.is_none() {
            self.on_started();
        }
        self.reply_to_waiting(&StartFailure::runtime("the container ended before its program ran").reply());
        let mut record = ExitRecord {
            code: ended.code,
            signal: ended.signal,
            oom_kills: self.oom_kills(),
            reason: ExitReason::Exited,
            message: String::new(),
            at_ns: process::now_ns(),
        };
        if let (Phase::Starting, Some(failed)) = (&self.phase, self.failed.take()) {
            record = ExitRecord {
                code: failed.code,
                signal: None,
                reason: ExitReason::NeverStarted,
                message: failed.message,
                ..record
            };
        }
        let _provisional = record.write(Path::new(layout::ENDING));
        self.crash_point("shim.exit.2-noted");
        self.init = None;
        self.stdin = None;
        self.phase = Phase::Ending {
            until: Instant::now() + DRAIN_TIMEOUT,
            record,
        };
    }

    /// Flushes the log and then writes the final exit record.
    pub(super) fn finish(&mut self) {
        let at_ns = process::now_ns();
        for mut source in std::mem::take(&mut self.sources) {
            let mut records = Vec::new();
            let count = source.flush(&mut records, at_ns);
            self.log.append(&records, count, at_ns);
            self.followers.end(source.stream());
        }
        self.crash_point("shim.exit.3-drained");
        if let Phase::Ending { record, .. } = &self.phase {
            // If the disk is full, rename the provisional record, which has the same content. If that fails
            // too, the daemon reads `ending` or detects the dead shim.
            let _best_effort = record
                .write(Path::new(layout::EXIT))
                .or_else(|_full| fs::rename(layout::ENDING, layout::EXIT));
        }
        self.crash_point("shim.exit.4-recorded");
        self.phase = Phase::Exited {
            until: Instant::now() + DRAIN_TIMEOUT,
        };
    }

    fn oom_kills(&self) -> u64 {
        let text = self
            .conf
            .oom_file
            .as_ref()
            .and_then(|file| fs::read_to_string(file).ok())
            .unwrap_or_default();
        let count = text.lines().find_map(|line| line.strip_prefix("oom_kill "));
        count.and_then(|count| count.trim().parse().ok()).unwrap_or(0)
    }

    fn reply_to_waiting(&mut self, reply: &Reply) {
        for id in std::mem::take(&mut self.waiting) {
            self.reply(id, reply);
        }
    }

    pub(super) fn reject(&self, id: u64, message: &str) {
        self.reply(
            id,
            &Reply::Failed {
                kind: FailureKind::State,
                code: 0,
                message: message.to_owned(),
            },
        );
    }
}
