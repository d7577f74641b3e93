//! Logs, exec and attach for clients of the node's local service.
//!
//! No manager is involved, so these work on a worker's socket. The client's messages are translated into
//! those of a manager's stream and served by the same code. Dropping the output cancels the operation.

use super::{Disconnected, Incoming, OpenStream, TaskStreams};
use futures::{StreamExt, future::ready, stream::BoxStream};
use shoal_api::convert::{Details, status};
use shoal_api::limits::STREAM_CHUNKS;
use shoal_api::v1::{
    self, ErrorCode, exec_request::Request, exec_response::Response, logs_request::Of, stream_down::Down,
    stream_up::Up,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

pub(crate) type ExecOutput = BoxStream<'static, Result<v1::ExecResponse, Status>>;
pub(crate) type LogOutput = BoxStream<'static, Result<v1::LogsResponse, Status>>;

enum Program {
    New(v1::ExecStreamRequest),
    Running(v1::AttachStreamRequest),
}

impl TaskStreams {
    pub(crate) async fn exec_directly(
        self,
        mut input: Streaming<v1::ExecRequest>,
    ) -> Result<ExecOutput, Status> {
        let program = match input.message().await?.and_then(|first| first.request) {
            Some(Request::Start(v1::ExecStart { task, options })) => {
                Program::New(v1::ExecStreamRequest { task, options })
            }
            Some(Request::Attach(v1::AttachStart { task, options, .. })) => {
                Program::Running(v1::AttachStreamRequest { task, options })
            }
            _ => return Err(invalid("expected ExecStart or AttachStart as the first message")),
        };
        let (mut stream, down, output) = connect();
        let client = stream.up.clone();
        tokio::spawn(async move {
            tokio::select! {
                () = forward_input(input, &down) => {}
                () = down.closed() => {}
                () = client.closed() => {}
            }
        });
        tokio::spawn(async move {
            log_end(match program {
                Program::New(request) => self.exec(&mut stream, request).await,
                Program::Running(request) => self.attach_to(&mut stream, request).await,
            });
        });
        // A detached command outlives its response, so end the output at the exit message rather than when
        // the queue closes.
        let responses = futures::stream::unfold(Some(output), |output| async move {
            let mut output = output?;
            let response = exec_response(output.recv().await?.up);
            let is_last = matches!(response, Ok(Response::Exit(_)) | Err(_));
            let response = response.map(|response| v1::ExecResponse {
                response: Some(response),
            });
            Some((response, (!is_last).then_some(output)))
        });
        Ok(responses.boxed())
    }

    pub(crate) fn logs_directly(self, request: v1::LogsRequest) -> Result<LogOutput, Status> {
        let Some(Of::Task(task)) = request.of else {
            return Err(invalid(
                "expected a task's id: service logs are only available from managers",
            ));
        };
        let request = v1::LogStreamRequest {
            task: task.clone(),
            options: request.options,
        };
        let (mut stream, down, output) = connect();
        tokio::spawn(async move {
            let client = stream.up.clone();
            tokio::select! {
                served = self.logs(&mut stream, request) => log_end(served),
                () = client.closed() => {}
            }
            drop(down);
        });
        let responses = ReceiverStream::new(output).filter_map(move |message| {
            ready(match message.up {
                Some(Up::LogLines(batch)) => Some(Ok(v1::LogsResponse {
                    response: Some(v1::logs_response::Response::Lines(v1::TaskLines {
                        task: task.clone(),
                        lines: batch.lines,
                        ..v1::TaskLines::default()
                    })),
                })),
                Some(Up::Failed(failed)) => Some(Err(failure(failed))),
                _ => None,
            })
        });
        Ok(responses.boxed())
    }
}

/// Creates an in-process stream and returns it with the other ends of its input and output. A closed input
/// counts as a disconnect.
fn connect() -> (
    OpenStream,
    mpsc::Sender<v1::StreamDown>,
    mpsc::Receiver<v1::StreamUp>,
) {
    let (up, output) = mpsc::channel(STREAM_CHUNKS);
    let (input, down) = mpsc::channel(STREAM_CHUNKS);
    let down = Incoming::Direct(down);
    (OpenStream { up, down }, input, output)
}

/// Forwards the client's input until its connection breaks. A client that only closes its input still
/// receives output.
async fn forward_input(mut input: Streaming<v1::ExecRequest>, to: &mpsc::Sender<v1::StreamDown>) {
    while let Ok(message) = input.message().await {
        let has_ended = message.is_none();
        let down = match message.map(|message| message.request) {
            None | Some(Some(Request::StdinClose(_))) => Down::StdinClose(v1::StdinClose {}),
            Some(Some(Request::Stdin(bytes))) => Down::Stdin(bytes),
            Some(Some(Request::Resize(size))) => Down::Resize(size),
            Some(Some(Request::Signal(number))) => Down::Signal(number),
            Some(Some(Request::Start(_) | Request::Attach(_)) | None) => continue,
        };
        if to.send(v1::StreamDown { down: Some(down) }).await.is_err() || has_ended {
            return to.closed().await;
        }
    }
}

fn exec_response(up: Option<Up>) -> Result<Response, Status> {
    match up {
        Some(Up::ExecStarted(started)) => Ok(Response::Started(started)),
        Some(Up::Stdout(bytes)) => Ok(Response::Stdout(bytes)),
        Some(Up::Stderr(bytes)) => Ok(Response::Stderr(bytes)),
        Some(Up::ExecExit(exit)) => Ok(Response::Exit(exit)),
        Some(Up::Failed(failed)) => Err(failure(failed)),
        Some(Up::Attached(_) | Up::LogLines(_)) | None => Err(status(Details::new(
            ErrorCode::Internal,
            "unexpected message in a program's stream",
        ))),
    }
}

fn failure(failed: v1::StreamFailed) -> Status {
    status(Details::new(ErrorCode::Unavailable, failed.message).with_hint(failed.hint))
}

fn invalid(message: &str) -> Status {
    status(Details::new(ErrorCode::Invalid, message))
}

fn log_end(served: Result<(), Disconnected>) {
    if served.is_err() {
        tracing::debug!("the stream's reader disconnected");
    }
}
