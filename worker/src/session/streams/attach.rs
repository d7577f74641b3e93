//! Attaches a client to the stdio of a task's main process.
//!
//! For a task that waits for a client, the client is attached and the terminal is sized before the start. The
//! exit status is sent after all output. The process keeps running if the client disconnects.

use super::exec::{RUNTIME_FAILED, send_chunk, send_exit, terminal_size};
use super::{Disconnected, Incoming, OpenStream, TaskStreams};
use crate::local::events::NodeEvents;
use crate::session::board::PostedReport;
use futures::StreamExt;
use shoal_agent_runtime::{
    AttachControl, AttachError, AttachSession, AttachSpec, AttachStream, ContainerId, ExecStdin, Runtime,
    Signal,
};
use shoal_api::v1::{self, stream_down::Down, stream_up::Up};
use shoal_core::error_chain;
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc;

impl TaskStreams {
    pub(super) async fn attach_to(
        &self,
        stream: &mut OpenStream,
        request: v1::AttachStreamRequest,
    ) -> Result<(), Disconnected> {
        let Some(posted) = self.posted(&request.task) else {
            let message = format!("task {} is not on this node any more", request.task);
            let hint = "shoal service ps shows where the service's tasks are";
            return stream.fail(message, hint).await;
        };
        let options = request.options.unwrap_or_default();
        let session = match self.session(&posted, &options).await {
            Ok(session) => session,
            Err(error) => return send_error(stream, &request.task, &error).await,
        };
        let AttachSession {
            stdin,
            output,
            control,
        } = session;
        let started = v1::ExecStarted {
            task: request.task,
            pid: 0,
        };
        self.board.events().container(&posted.container, "attach", &[]);
        stream.send(Up::ExecStarted(started)).await?;
        if let Some(clients) = &self.clients {
            clients.mark_attached(&posted.task.id);
        }
        let OpenStream { up, down } = stream;
        let input = Input {
            runtime: &self.runtime,
            events: self.board.events(),
            container: &posted.container,
            stdin,
            control,
        };
        tokio::select! {
            () = input.pump_down(down) => Err(Disconnected),
            sent = self.pump_up(up, output, &posted) => sent,
        }
    }

    async fn session(
        &self,
        posted: &PostedReport,
        options: &v1::AttachOptions,
    ) -> Result<AttachSession, AttachError> {
        let spec = AttachSpec {
            stdin: options.stdin,
            replay: options.replay,
        };
        let session = self.runtime.attach(&posted.container, spec).await?;
        if let Some(size) = options.size {
            session.control.resize(terminal_size(size))?;
        }
        Ok(session)
    }

    async fn pump_up(
        &self,
        up: &mpsc::Sender<v1::StreamUp>,
        mut output: AttachStream,
        posted: &PostedReport,
    ) -> Result<(), Disconnected> {
        while let Some(Ok(chunk)) = output.next().await {
            send_chunk(up, chunk).await?;
        }
        let (code, message) = self.exit_status(posted).await;
        send_exit(up, code, &message).await
    }

    /// Returns the process's exit code and any error message. If the container has already been removed, the
    /// code comes from the task's status report, which is always posted before the removal.
    async fn exit_status(&self, posted: &PostedReport) -> (i32, String) {
        let error = match self.runtime.wait(&posted.container).await {
            Ok(exit) => return (exit.code, String::new()),
            Err(error) => error_chain(&error),
        };
        let report = self.board.get(&posted.task.id).map(|posted| posted.report);
        match report.and_then(|report| report.exit_code) {
            Some(code) => (code, String::new()),
            None => (RUNTIME_FAILED, error),
        }
    }
}

/// The destination of the client's input.
struct Input<'a> {
    runtime: &'a Runtime,
    events: &'a NodeEvents,
    container: &'a ContainerId,
    stdin: Option<ExecStdin>,
    control: AttachControl,
}

impl Input<'_> {
    /// Forwards input until the client disconnects.
    async fn pump_down(mut self, down: &mut Incoming) {
        while let Ok(Some(message)) = down.message().await {
            match message.down {
                Some(Down::Stdin(data)) => {
                    if let Some(open) = self.stdin.as_mut()
                        && open.write_all(&data).await.is_err()
                    {
                        // The process closed its stdin. Its output and exit status are still to come.
                        self.stdin = None;
                    }
                }
                Some(Down::StdinClose(_)) => self.close_stdin().await,
                Some(Down::Resize(size)) => {
                    if let Err(error) = self.control.resize(terminal_size(size)) {
                        tracing::debug!(error = %error_chain(&error), "cannot resize the terminal");
                    }
                }
                Some(Down::Signal(number)) => self.signal(number).await,
                Some(Down::Cancel(_)) => return,
                None => {}
            }
        }
    }

    async fn close_stdin(&mut self) {
        if self.stdin.take().is_none() {
            return;
        }
        if let Err(error) = self.runtime.close_stdin(self.container).await {
            tracing::debug!(error = %error_chain(&error), "cannot close the container's stdin");
        }
    }

    async fn signal(&self, number: i32) {
        let signal = Signal::try_from(number);
        let sent = match signal.inspect(|signal| self.events.signalling(self.container, *signal)) {
            Ok(signal) => self
                .runtime
                .kill(self.container, signal)
                .await
                .map_err(|error| error_chain(&error)),
            Err(error) => Err(error.to_string()),
        };
        if let Err(reason) = sent {
            tracing::debug!(reason, "cannot signal the container");
        }
    }
}

async fn send_error(stream: &OpenStream, task: &str, error: &AttachError) -> Result<(), Disconnected> {
    let hint = match error {
        AttachError::NotFound(_) => "shoal service ps shows which tasks run",
        AttachError::NotRunning(_) => "shoal logs shows its output",
        AttachError::NoStdin(_) => "omit -i, or create the service with an open standard input",
        AttachError::OldShim(_) => "shoal service update --force recreates the service's containers",
        AttachError::Shim { .. } => "see `shoal service ps` for the task, and the daemon's log for details",
    };
    stream
        .fail(format!("attaching to task {task}: {}", error_chain(error)), hint)
        .await
}
