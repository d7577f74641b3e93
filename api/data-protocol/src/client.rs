//! Starts `shoal-data` and exchanges messages with it.

use crate::{Command, Event, Job, MAX_LINE_BYTES, Outcome};
use serde::Serialize;
use std::{
    io,
    os::{fd::OwnedFd, unix::net::UnixStream as StdUnixStream},
    path::PathBuf,
    process::{ExitStatus, Stdio},
};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::UnixStream,
    process::Child,
};

/// The path of `shoal-data`, or `None` if it is not installed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DataProgram(pub Option<PathBuf>);

/// A running job. Dropping it kills the process.
#[derive(Debug)]
pub struct DataProcess {
    child: Child,
    control: BufReader<UnixStream>,
    /// The part of the next line that has been read.
    line: Vec<u8>,
    warnings: Vec<String>,
}

/// The reason why a job has no result.
#[derive(Debug, thiserror::Error)]
pub enum JobError {
    #[error("shoal-data was not found: install it beside shoald, or name it with --data-helper")]
    NotInstalled,
    #[error("cannot run shoal-data: {0}")]
    Io(#[from] io::Error),
    #[error("shoal-data sent an invalid message: {0}")]
    Message(#[from] serde_json::Error),
    #[error("shoal-data ended without a result ({0})")]
    Exited(ExitStatus),
    #[error("{0}")]
    Failed(String),
}

impl DataProgram {
    /// Runs a job on files that nothing else changes.
    pub async fn run(&self, job: &Job) -> Result<Outcome, JobError> {
        let mut process = self.start(job).await?;
        loop {
            if let Some(outcome) = process.advance().await? {
                return Ok(outcome);
            }
        }
    }

    pub async fn start(&self, job: &Job) -> Result<DataProcess, JobError> {
        self.spawn(job, Stdio::null()).await
    }

    /// Starts a `Send` or `Receive` job, and also returns the socket that carries its data.
    pub async fn start_transfer(&self, job: &Job) -> Result<(DataProcess, UnixStream), JobError> {
        let (ours, theirs) = socket_pair()?;
        Ok((self.spawn(job, theirs).await?, ours))
    }

    async fn spawn(&self, job: &Job, output: Stdio) -> Result<DataProcess, JobError> {
        let program = self.0.as_ref().ok_or(JobError::NotInstalled)?;
        let (control, input) = socket_pair()?;
        let child = tokio::process::Command::new(program)
            .stdin(input)
            .stdout(output)
            .kill_on_drop(true)
            .spawn()?;
        let mut process = DataProcess {
            child,
            control: BufReader::new(control),
            line: Vec::new(),
            warnings: Vec::new(),
        };
        process.write(job).await?;
        Ok(process)
    }
}

impl DataProcess {
    /// Returns the next event except warnings, or [`JobError::Failed`] instead of [`Event::Failed`]. It is cancel safe.
    pub async fn next(&mut self) -> Result<Event, JobError> {
        loop {
            match self.read().await? {
                Event::Warning(warning) => self.warnings.push(warning),
                event => return Ok(event),
            }
        }
    }

    /// Awaits the next event of a job on files that nothing else changes, and answers it. Returns the outcome after the last one.
    pub async fn advance(&mut self) -> Result<Option<Outcome>, JobError> {
        match self.next().await? {
            Event::Done(outcome) => return Ok(Some(outcome)),
            Event::Captured => self.send(Command::Commit).await?,
            Event::NeedsRoom { .. } => self.send(Command::Proceed).await?,
            _ => {}
        }
        Ok(None)
    }

    /// Returns the damage that did not fail the job. The list is complete after [`Event::Done`].
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    async fn read(&mut self) -> Result<Event, JobError> {
        let allowed = MAX_LINE_BYTES.saturating_sub(self.line.len() as u64);
        let mut control = (&mut self.control).take(allowed);
        let has_ended = match control.read_until(b'\n', &mut self.line).await {
            Ok(read) => read == 0 && allowed > 0,
            // The process has exited without reading everything that was sent to it.
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => true,
            Err(error) => return Err(error.into()),
        };
        if has_ended {
            return Err(JobError::Exited(self.child.wait().await?));
        }
        match serde_json::from_slice(&std::mem::take(&mut self.line))? {
            Event::Failed(message) => Err(JobError::Failed(message)),
            event => Ok(event),
        }
    }

    pub async fn send(&mut self, command: Command) -> Result<(), JobError> {
        self.write(&command).await
    }

    /// Kills the process and waits until it has exited, so that it no longer changes any file.
    pub async fn kill(mut self) -> io::Result<()> {
        self.child.kill().await
    }

    async fn write(&mut self, message: &impl Serialize) -> Result<(), JobError> {
        let mut line = serde_json::to_vec(message)?;
        line.push(b'\n');
        Ok(self.control.get_mut().write_all(&line).await?)
    }
}

fn socket_pair() -> io::Result<(UnixStream, Stdio)> {
    let (ours, theirs) = StdUnixStream::pair()?;
    ours.set_nonblocking(true)?;
    Ok((UnixStream::from_std(ours)?, OwnedFd::from(theirs).into()))
}
