//! Runs a command in a task's container and connects its stdio to a stream.
//!
//! Input and output are forwarded concurrently, so a command that does not read its input can still write. If
//! the client disconnects, the exec session is dropped, which kills the command unless it is detached or
//! meant to outlive its client.

use super::{Disconnected, Incoming, OpenStream, TaskStreams};
use crate::clock;
use crate::local::events::ExecEvents;
use futures::StreamExt;
use shoal_agent_runtime::{
    ExecControl, ExecError, ExecExit, ExecOutput, ExecSpec, ExecStdin, ExecStream, Signal, TerminalSize,
};
use shoal_api::limits::CHUNK_BYTES;
use shoal_api::v1::{self, stream_down::Down, stream_up::Up};
use shoal_core::error_chain;
use std::time::{Duration, Instant};
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc;

/// Exit code for a failure of the runtime rather than the command, as in Docker.
pub(super) const RUNTIME_FAILED: i32 = 126;
/// How long to keep forwarding output after the command exits, as in Docker. Its children may hold the output
/// open.
const OUTPUT_DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
const DEFAULT_SIZE: TerminalSize = TerminalSize {
    columns: 80,
    rows: 24,
};

impl TaskStreams {
    pub(super) async fn exec(
        &self,
        stream: &mut OpenStream,
        request: v1::ExecStreamRequest,
    ) -> Result<(), Disconnected> {
        let Some(posted) = self.posted(&request.task) else {
            let message = format!("task {} is not on this node any more", request.task);
            return stream
                .fail(message, "shoal service ps shows where the service's tasks are")
                .await;
        };
        let options = request.options.unwrap_or_default();
        let detach = options.detach;
        let outlives_client = options.outlives_client;
        let events = self.board.events();
        let command = events.exec_starting(&posted.container, &options.id, &options.command);
        let spec = spec(options);
        let session = match self.runtime.exec(&posted.container, spec).await {
            Ok(session) => session,
            Err(error) => {
                command.exited(Some(RUNTIME_FAILED));
                return send_error(stream, &request.task, &error).await;
            }
        };
        let started = v1::ExecStarted {
            task: request.task,
            pid: session.pid,
        };
        stream.send(Up::ExecStarted(started)).await?;
        if detach {
            send_exit(&stream.up, 0, "").await?;
            // Hold the session until the command exits, since dropping it would kill the command. Until then
            // the stream counts towards `MAX_STREAMS`.
            let _stdin = session.stdin;
            let _control = session.control;
            command.exited(discard_output(session.output, session.exit).await);
            return Ok(());
        }
        let OpenStream { up, down } = stream;
        let input = pump_down(down, session.stdin, session.control);
        if outlives_client {
            let (relay, messages) = mpsc::channel(1);
            let output = async move { pump_up(&relay, session.output, session.exit, command).await };
            return tokio::join!(output, forward_then_discard(messages, up, input)).0;
        }
        tokio::select! {
            () = input => Err(Disconnected),
            sent = pump_up(up, session.output, session.exit, command) => sent,
        }
    }
}

async fn send_error(stream: &OpenStream, task: &str, error: &ExecError) -> Result<(), Disconnected> {
    match error {
        ExecError::Command { message, exit_code } => send_exit(&stream.up, *exit_code, message).await,
        ExecError::NotFound(_) | ExecError::NotRunning(_) => {
            let message = format!("task {task} is not running");
            stream
                .fail(message, "shoal service ps shows which tasks run")
                .await
        }
        ExecError::Paused(_) => {
            let message = format!("task {task} is paused: cannot run a command in it");
            stream.fail(message, "run `shoal unpause` first").await
        }
        // An invalid exec spec gets the exit code that Docker uses for an unknown user.
        ExecError::Spec { .. } => send_exit(&stream.up, RUNTIME_FAILED, &error_chain(error)).await,
        ExecError::Spawn { .. } | ExecError::Shim { .. } => {
            stream
                .fail(
                    error_chain(error),
                    "see `shoal service ps` for the task, and the daemon's log for details",
                )
                .await
        }
    }
}

fn spec(options: v1::ExecOptions) -> ExecSpec {
    let size = options.size.map(terminal_size).unwrap_or(DEFAULT_SIZE);
    ExecSpec {
        args: options.command,
        env: options.env.into_iter().collect(),
        workdir: options.workdir,
        user: options.user,
        privileged: options.privileged,
        tty: options.tty.then_some(size),
        stdin: options.stdin,
    }
}

pub(super) fn terminal_size(size: v1::TerminalSize) -> TerminalSize {
    TerminalSize {
        columns: u16::try_from(size.columns).unwrap_or(u16::MAX),
        rows: u16::try_from(size.rows).unwrap_or(u16::MAX),
    }
}

/// Forwards input until the client disconnects.
async fn pump_down(down: &mut Incoming, stdin: Option<ExecStdin>, control: ExecControl) {
    let mut stdin = stdin;
    while let Ok(Some(message)) = down.message().await {
        match message.down {
            Some(Down::Stdin(data)) => {
                if let Some(open) = stdin.as_mut()
                    && open.write_all(&data).await.is_err()
                {
                    // The command closed its stdin. Its output and exit status are still to come.
                    stdin = None;
                }
            }
            Some(Down::StdinClose(_)) => stdin = None,
            Some(Down::Resize(size)) => {
                if let Err(error) = control.resize(terminal_size(size)) {
                    tracing::debug!(error = %error_chain(&error), "cannot resize the terminal");
                }
            }
            Some(Down::Signal(number)) => signal(&control, number).await,
            Some(Down::Cancel(_)) => return,
            None => {}
        }
    }
}

/// Forwards `messages` to the client until it disconnects, which ends `input`, and discards the rest.
async fn forward_then_discard(
    mut messages: mpsc::Receiver<v1::StreamUp>,
    up: &mpsc::Sender<v1::StreamUp>,
    input: impl Future<Output = ()>,
) {
    let forward = async {
        while let Some(message) = messages.recv().await
            && up.send(message).await.is_ok()
        {}
    };
    tokio::select! {
        () = forward => {}
        () = input => {}
    }
    while messages.recv().await.is_some() {}
}

async fn signal(control: &ExecControl, number: i32) {
    let sent = match Signal::try_from(number) {
        Ok(signal) => control.signal(signal).await.map_err(|error| error_chain(&error)),
        Err(error) => Err(error.to_string()),
    };
    if let Err(reason) = sent {
        tracing::debug!(reason, "cannot signal the command");
    }
}

async fn pump_up(
    up: &mpsc::Sender<v1::StreamUp>,
    mut output: ExecStream,
    mut exit: ExecExit,
    command: ExecEvents,
) -> Result<(), Disconnected> {
    let mut code = None;
    let mut drain_deadline = None;
    loop {
        tokio::select! {
            biased;
            next = output.next() => match next {
                Some(Ok(chunk)) => send_chunk(up, chunk).await?,
                Some(Err(_)) | None => break,
            },
            ended = exit.wait(), if code.is_none() => {
                code = Some(ended);
                drain_deadline = Some(Instant::now() + OUTPUT_DRAIN_TIMEOUT);
            }
            () = clock::sleep_until(drain_deadline) => break,
        }
    }
    let ended = match code {
        Some(ended) => ended,
        None => exit.wait().await,
    };
    command.exited(ended.as_ref().ok().copied());
    match ended {
        Ok(code) => send_exit(up, code, "").await,
        Err(error) => send_exit(up, RUNTIME_FAILED, &error_chain(&error)).await,
    }
}

/// Discards the output until the command exits, and returns its exit code. An unread pipe would block it.
async fn discard_output(mut output: ExecStream, mut exit: ExecExit) -> Option<i32> {
    while let Some(Ok(_)) = output.next().await {}
    let lost =
        |error: &ExecError| tracing::debug!(error = %error_chain(error), "a detached command was lost");
    exit.wait().await.inspect_err(lost).ok()
}

pub(super) async fn send_chunk(
    up: &mpsc::Sender<v1::StreamUp>,
    chunk: ExecOutput,
) -> Result<(), Disconnected> {
    let (bytes, wrap): (_, fn(Vec<u8>) -> Up) = match chunk {
        ExecOutput::Stdout(bytes) => (bytes, Up::Stdout),
        ExecOutput::Stderr(bytes) => (bytes, Up::Stderr),
    };
    for part in bytes.chunks(CHUNK_BYTES) {
        let message = v1::StreamUp {
            up: Some(wrap(part.to_vec())),
        };
        up.send(message).await.or(Err(Disconnected))?;
    }
    Ok(())
}

pub(super) async fn send_exit(
    up: &mpsc::Sender<v1::StreamUp>,
    code: i32,
    message: &str,
) -> Result<(), Disconnected> {
    let exit = v1::ExecExit {
        code,
        message: message.to_owned(),
    };
    let message = v1::StreamUp {
        up: Some(Up::ExecExit(exit)),
    };
    up.send(message).await.or(Err(Disconnected))
}
