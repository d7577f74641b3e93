//! The control socket to `shoald`.
//!
//! The job runs on its own thread. The main thread reports progress, and ends the process as soon as the job has a
//! result or the socket is closed, whatever the job is waiting for.

use crate::{
    damage,
    error::{Error, Result},
    progress, space,
};
use serde::de::DeserializeOwned;
use shoal_data_protocol::{Command, Event, Job, MAX_LINE_BYTES, Outcome};
use std::{
    io::{self, BufRead as _, BufReader, Read as _, Write as _},
    os::{fd::AsFd as _, unix::net::UnixStream},
    panic::{AssertUnwindSafe, catch_unwind},
    path::Path,
    process::ExitCode,
    sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel},
    thread,
    time::Duration,
};

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// A job's connection to its caller.
pub(crate) struct Control {
    notices: Sender<Notice>,
    commands: Receiver<Command>,
}

/// A message to the main thread.
enum Notice {
    Event(Event),
    Closed,
}

/// Reads a job from standard input, runs it and reports its result.
pub(crate) fn serve(run: fn(Job, &Control) -> Result<Outcome>) -> io::Result<ExitCode> {
    let mut socket = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let mut lines = BufReader::new(socket.try_clone()?);
    let job: Job = read_message(&mut lines)?;
    let (notices, inbox) = channel();
    let (forward, commands) = channel();
    let control = Control {
        notices: notices.clone(),
        commands,
    };
    thread::spawn(move || {
        while let Ok(command) = read_message(&mut lines) {
            forward.send(command).unwrap_or_default();
        }
        drop(notices.send(Notice::Closed));
    });
    thread::spawn(move || {
        let result = catch_unwind(AssertUnwindSafe(|| run(job, &control)));
        control.emit(match result.unwrap_or(Err(Error::Panic)) {
            Ok(outcome) => {
                damage::warnings()
                    .into_iter()
                    .for_each(|warning| control.emit(Event::Warning(warning)));
                Event::Done(outcome)
            }
            Err(error) => Event::Failed(error.to_string()),
        });
    });
    loop {
        let event = match inbox.recv_timeout(PROGRESS_INTERVAL) {
            Ok(Notice::Event(event)) => event,
            Ok(Notice::Closed) | Err(RecvTimeoutError::Disconnected) => return Ok(ExitCode::FAILURE),
            Err(RecvTimeoutError::Timeout) => match progress::take_event() {
                Some(event) => event,
                None => continue,
            },
        };
        let mut line = serde_json::to_vec(&event)?;
        line.push(b'\n');
        match (socket.write_all(&line), event) {
            (Err(_), _) | (_, Event::Failed(_)) => return Ok(ExitCode::FAILURE),
            (_, Event::Done(_)) => return Ok(ExitCode::SUCCESS),
            _ => {}
        }
    }
}

impl Control {
    pub(crate) fn emit(&self, event: Event) {
        // The main thread is gone only while the process exits.
        drop(self.notices.send(Notice::Event(event)));
    }

    /// Emits [`Event::Ready`] and waits until nothing writes to the directories.
    pub(crate) fn quiesce(&self, remaining: u64) -> Result<()> {
        self.emit(Event::Ready { remaining });
        self.expect(Command::Quiesced)
    }

    /// Emits [`Event::Captured`] and waits until the caller accepts the backup.
    pub(crate) fn await_commit(&self) -> Result<()> {
        self.emit(Event::Captured);
        self.expect(Command::Commit)
    }

    /// Fails if a whole copy of this size is certain not to fit, even after the caller has freed what it can.
    pub(crate) fn claim_room(&self, dir: &Path, bytes: u64) -> Result<()> {
        match space::require_for_copy(dir, bytes) {
            Err(Error::NoRoom { needed, .. }) => {
                self.emit(Event::NeedsRoom {
                    dir: dir.to_owned(),
                    bytes: needed.saturating_mul(1_000_000),
                });
                self.expect(Command::Proceed)?;
                space::require_for_copy(dir, bytes)
            }
            result => result,
        }
    }

    /// Waits for the next command, and fails if it is another one.
    fn expect(&self, command: Command) -> Result<()> {
        (self.commands.recv() == Ok(command))
            .then_some(())
            .ok_or(Error::Cancelled)
    }

    /// Returns a function with which another thread fails the job and ends the process.
    pub(crate) fn abort_handle(&self) -> impl FnOnce(Error) + Send + use<> {
        let notices = self.notices.clone();
        move |error| drop(notices.send(Notice::Event(Event::Failed(error.to_string()))))
    }
}

fn read_message<T: DeserializeOwned>(lines: &mut BufReader<UnixStream>) -> io::Result<T> {
    let mut line = Vec::new();
    lines.take(MAX_LINE_BYTES).read_until(b'\n', &mut line)?;
    // serde's own message may quote a password.
    serde_json::from_slice(&line)
        .map_err(|error| io::Error::other(format!("invalid message at column {}", error.column())))
}
