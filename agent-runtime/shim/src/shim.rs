//! The shim's state machine and event loop.
//!
//! The normal phases are `New`, `Creating`, `Created`, `Starting`, `Running`, `Ending` (draining the log) and
//! `Exited`. A container that fails or is killed in an earlier phase goes directly to `Ending`. A shim that
//! receives no create request exits from `New`.

mod attach;
mod container;
mod exec;
mod thaw;

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use shoal_run_dir::conf::ShimConf;
use shoal_run_dir::exit::ExitRecord;
use shoal_run_dir::message::{OLDEST_PROTOCOL, PROTOCOL, Reply, Request};

use crate::batching::ReadBatcher;
use crate::connection::{Connection, Incoming};
use crate::follower::{Followers, MAX_BACKLOG_AT_EXIT};
use crate::log::Log;
use crate::process::{self, ReapResult};
use crate::reports::ReportReader;
use crate::stream::{ReadOutcome, Source};
use crate::sys;

use container::StartFailure;
use exec::Exec;

/// Maximum number of connections. Each exec uses one; this is ample for health checks and interactive
/// sessions.
const MAX_CONNECTIONS: usize = 256;

/// How long a new shim waits for a create request. It exits afterwards, assuming that the daemon has died.
const CREATE_TIMEOUT: Duration = Duration::from_secs(10);

/// Time limit for draining an exited container's pipes. Only reached if a process outside the container holds
/// them open.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
enum Phase {
    New { until: Instant },
    Creating,
    Created,
    Starting,
    Running { at_ns: u64 },
    Ending { until: Instant, record: ExitRecord },
    Exited { until: Instant },
}

/// The state of the shim.
#[derive(Debug)]
pub(crate) struct Shim {
    conf: ShimConf,
    listener: OwnedFd,
    children: OwnedFd,
    /// The lock on the container's file system snapshot, held until the shim exits.
    _snapshot_lock: OwnedFd,
    phase: Phase,
    init: Option<container::InitProcess>,
    reports: Option<ReportReader>,
    ready: bool,
    failed: Option<StartFailure>,
    /// Whether the code pages used during startup have been released.
    code_released: bool,
    /// Children that exited before `shoal-spawn` reported their PID.
    unclaimed: Vec<process::ChildExit>,
    /// Connections waiting for a reply to a create or start request.
    waiting: Vec<u64>,
    console: Option<OwnedFd>,
    /// The write end of the container's stdin pipe, held to keep it open.
    stdin: Option<OwnedFd>,
    sources: Vec<Source>,
    batcher: ReadBatcher,
    followers: Followers,
    log: Log,
    connections: Vec<Connection>,
    last_connection: u64,
    execs: Vec<Exec>,
    thaw_guard: Option<thaw::ThawGuard>,
}

#[derive(Debug, Clone, Copy)]
enum Token {
    Listener,
    Children,
    Console,
    Reports,
    Source(usize),
    Follower { id: u64, closed: bool },
    Connection(u64),
}

impl Shim {
    pub(crate) fn new(conf: ShimConf, listener: OwnedFd, lock: OwnedFd) -> std::io::Result<Self> {
        rustix::io::ioctl_fionbio(&listener, true)?;
        Ok(Self {
            children: sys::child_signals()?,
            listener,
            _snapshot_lock: lock,
            phase: Phase::New {
                until: Instant::now() + CREATE_TIMEOUT,
            },
            init: None,
            reports: None,
            ready: false,
            failed: None,
            code_released: false,
            unclaimed: Vec::new(),
            waiting: Vec::new(),
            console: None,
            stdin: None,
            sources: Vec::new(),
            batcher: ReadBatcher::default(),
            followers: Followers::default(),
            log: Log::new(
                conf.log_dir.clone(),
                conf.id.clone(),
                conf.log_max_size,
                conf.log_max_files,
            ),
            connections: Vec::new(),
            last_connection: 0,
            execs: Vec::new(),
            thaw_guard: None,
            conf,
        })
    }

    /// Runs until the container has exited and its log and exit record are written.
    pub(crate) fn run(mut self) -> std::io::Result<()> {
        self.crash_point("shim.create.1-up");
        loop {
            let tokens = self.poll()?;
            self.read_reports();
            for token in tokens {
                self.handle(token);
            }
            self.batcher.advance(Instant::now());
            self.thaw_if_overdue();
            let childless = self.reap();
            if self.advance(childless) {
                return Ok(());
            }
            if matches!(self.phase, Phase::Running { .. })
                && self.connections.is_empty()
                && !self.code_released
            {
                self.code_released = true;
                sys::release_code_pages();
            }
        }
    }

    fn poll(&self) -> std::io::Result<Vec<Token>> {
        let mut tokens: Vec<(Token, BorrowedFd<'_>)> = vec![
            (Token::Listener, self.listener.as_fd()),
            (Token::Children, self.children.as_fd()),
        ];
        tokens.extend(self.console.iter().map(|c| (Token::Console, c.as_fd())));
        tokens.extend(self.reports.iter().map(|r| (Token::Reports, r.pipe.as_fd())));
        let execs = self.execs.iter().filter_map(|e| e.reports.as_ref());
        tokens.extend(execs.map(|r| (Token::Reports, r.pipe.as_fd())));
        // After the container exits, allow a backlog so that a slow reader does not delay the exit record.
        let ending = matches!(self.phase, Phase::Ending { .. });
        let max_pending = if ending { MAX_BACKLOG_AT_EXIT } else { 0 };
        tokens.extend(
            self.sources
                .iter()
                .enumerate()
                .filter(|(_, s)| {
                    !self.batcher.is_paused() && !self.followers.is_blocked(s.stream(), max_pending)
                })
                .map(|(i, s)| (Token::Source(i), s.descriptor.as_fd())),
        );
        tokens.extend(
            self.connections
                .iter()
                .map(|c| (Token::Connection(c.id), c.socket.as_fd())),
        );
        let mut polled: Vec<PollFd<'_>> = tokens
            .iter()
            .map(|(_, fd)| PollFd::from_borrowed_fd(*fd, PollFlags::IN))
            .collect();
        for (id, pipe, flags) in self.followers.poll_fds() {
            tokens.push((Token::Follower { id, closed: false }, pipe));
            polled.push(PollFd::from_borrowed_fd(pipe, flags));
        }
        let first = [
            self.deadline(),
            self.batcher.deadline(),
            self.thaw_guard.as_ref().and_then(|guard| guard.deadline),
        ];
        let first = first.into_iter().flatten().min();
        let timeout = first.map(|until| {
            let left = until.saturating_duration_since(Instant::now());
            // Pass the full precision, so that the deadline has passed when `poll` returns.
            Timespec {
                tv_sec: i64::try_from(left.as_secs()).unwrap_or(i64::MAX),
                tv_nsec: i64::from(left.subsec_nanos()),
            }
        });
        match poll(&mut polled, timeout.as_ref()) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(errno) => return Err(errno.into()),
        }
        let ready = polled
            .iter()
            .zip(&tokens)
            .filter(|(fd, _)| !fd.revents().is_empty());
        Ok(ready
            .map(|(fd, (token, _))| match token {
                Token::Follower { id, .. } => Token::Follower {
                    id: *id,
                    closed: fd.revents().contains(PollFlags::ERR),
                },
                other => *other,
            })
            .collect())
    }

    fn deadline(&self) -> Option<Instant> {
        match &self.phase {
            Phase::New { until } if self.connections.is_empty() => Some(*until),
            Phase::Ending { until, .. } | Phase::Exited { until } => Some(*until),
            Phase::New { .. }
            | Phase::Creating
            | Phase::Created
            | Phase::Starting
            | Phase::Running { .. } => None,
        }
    }

    /// Performs transitions that depend on a deadline or on draining. Returns true when the shim should exit.
    fn advance(&mut self, childless: bool) -> bool {
        let expired = self.deadline().is_some_and(|until| Instant::now() >= until);
        match &self.phase {
            Phase::New { .. } => expired,
            Phase::Ending { .. } => {
                if expired || self.sources.is_empty() {
                    self.finish();
                    // Decide now whether to exit: the children have often exited already, so no further event
                    // may wake the loop.
                    return childless && self.followers.is_idle();
                }
                false
            }
            Phase::Exited { .. } => expired || (childless && self.followers.is_idle()),
            Phase::Creating | Phase::Created | Phase::Starting | Phase::Running { .. } => false,
        }
    }

    fn handle(&mut self, token: Token) {
        match token {
            Token::Listener => self.accept(),
            Token::Children => {
                let mut information = [0; 1024];
                // Only drain the signalfd; `reap` gets the details from `waitpid`.
                let _drained = rustix::io::read(&self.children, &mut information);
            }
            Token::Console => self.receive_console(),
            // Already handled by `read_reports`.
            Token::Reports => {}
            Token::Source(index) => self.read_source(index),
            Token::Follower { id, closed } => self.followers.ready(id, closed),
            Token::Connection(id) => self.receive(id),
        }
    }

    fn read_source(&mut self, index: usize) {
        let at_ns = process::now_ns();
        let Some(source) = self.sources.get_mut(index) else {
            return;
        };
        let (buffer, records) = self.batcher.buffers();
        let (read, count) = source.read(buffer, records, at_ns, &mut self.followers);
        self.log.append(records, count, at_ns);
        // Do not batch terminal output: a terminal's buffer is too small.
        if let (ReadOutcome::Data(bytes), false) = (&read, self.conf.terminal) {
            self.batcher.record_read(*bytes, Instant::now());
        }
        // Removal shifts the indexes of later tokens. That is harmless: a skipped source is still readable at
        // the next poll.
        if read == ReadOutcome::End {
            let ended = self.sources.remove(index);
            self.followers.end(ended.stream());
        }
    }

    fn accept(&mut self) {
        while let Some(connection) = Connection::accept(&self.listener, self.last_connection + 1) {
            self.last_connection += 1;
            if self.connections.len() < MAX_CONNECTIONS {
                self.connections.push(connection);
            } else {
                connection.reject("this container has too many sessions");
            }
        }
    }

    fn receive(&mut self, id: u64) {
        let Some(connection) = self.connections.iter().find(|c| c.id == id) else {
            return;
        };
        match connection.receive() {
            Incoming::WouldBlock => {}
            Incoming::Closed => self.handle_close(id),
            Incoming::Malformed => {
                connection.reject("malformed request");
                self.handle_close(id);
            }
            Incoming::Request(request, descriptors) => self.handle_request(id, &request, descriptors),
        }
    }

    fn handle_request(&mut self, id: u64, request: &Request, descriptors: Vec<OwnedFd>) {
        let Some(connection) = self.connections.iter_mut().find(|c| c.id == id) else {
            return;
        };
        match request {
            Request::Hello { min, max } => {
                let version = PROTOCOL.min(*max);
                if version >= OLDEST_PROTOCOL.max(*min) {
                    connection.negotiated = true;
                    connection.send(&Reply::Hello { version });
                } else {
                    connection.reject(&format!("this shim speaks version {PROTOCOL}"));
                }
            }
            _ if !connection.negotiated => connection.reject("expected Hello as the first request"),
            Request::Create => self.create(id, descriptors),
            Request::Start => self.start(id),
            Request::Exec => self.exec(id, descriptors),
            Request::ExecSignal { signal } => self.exec_signal(id, *signal),
            Request::Attach { replay } => self.attach(id, *replay, descriptors),
            Request::CloseStdin => self.close_stdin(id),
            Request::GuardFreeze { after_ms, cgroup_v2 } => {
                self.guard_freeze(id, (*after_ms, *cgroup_v2), descriptors);
            }
        }
    }

    fn handle_close(&mut self, id: u64) {
        self.connections.retain(|c| c.id != id);
        self.waiting.retain(|waiting| *waiting != id);
        self.abandon_exec(id);
        self.thaw_if_guarded_by(id);
    }

    fn reply(&self, id: u64, reply: &Reply) {
        if let Some(connection) = self.connections.iter().find(|c| c.id == id) {
            connection.send(reply);
        }
    }

    fn read_reports(&mut self) {
        self.read_container_reports();
        self.read_exec_reports();
    }

    /// Reaps all exited children. Returns true if no children remain.
    fn reap(&mut self) -> bool {
        loop {
            match process::reap() {
                ReapResult::Child(ended) => self.child_ended(ended),
                ReapResult::NoneExited => return false,
                ReapResult::NoChildren => return true,
            }
        }
    }

    fn child_ended(&mut self, ended: process::ChildExit) {
        // A short-lived program may have started and exited since the last read. Its PID and readiness were
        // reported before its exit and must be processed first.
        self.read_reports();
        if self.init.as_ref().is_some_and(|init| init.pid == ended.pid) {
            self.container_ended(ended);
        } else if !self.exec_ended(ended) && matches!(self.phase, Phase::Creating) {
            self.unclaimed.push(ended);
            self.helper_ended(ended);
        }
    }

    #[expect(clippy::unused_self, reason = "a method for consistency at the call sites")]
    fn crash_point(&self, name: &str) {
        shoal_run_dir::crash::reached(std::path::Path::new("../.."), name);
    }
}

#[cfg(test)]
mod tests;
