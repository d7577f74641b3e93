//! The `Exec` service: runs a process in a task's container or attaches to its main process, with stdio,
//! terminal size, signals and exit code.
//!
//! Data is forwarded with backpressure in both directions. When the client disconnects, the worker kills an
//! exec process but leaves a main process running.

use super::{
    broker::{StreamBroker, WorkerPipe},
    next_start::NextStart,
    refusal_status,
};
use crate::{access::CallScope, driver::DriverHandle};
use shoal_api::{
    convert::{Details, status},
    limits::STREAM_CHUNKS,
    v1::{
        AttachOptions, AttachStart, AttachStreamRequest, ErrorCode, ExecOptions, ExecRequest, ExecResponse,
        ExecStart, ExecStreamRequest, StreamCancel, StreamDown, StreamUp, exec_request, exec_response,
        exec_server::Exec, stream_down::Down, stream_request, stream_up::Up,
    },
};
use shoal_core::{
    model::{NodeId, Task, TaskState},
    store::resolve::{self, ContainerScope},
};
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status, Streaming};

#[derive(Clone, Debug)]
pub struct ExecService {
    handle: DriverHandle,
    broker: StreamBroker,
}

impl ExecService {
    pub fn new(handle: DriverHandle, broker: StreamBroker) -> Self {
        Self { handle, broker }
    }

    /// Resolves a task whose state is between `min_state` and running, and returns it with its node.
    fn resolve_task(
        &self,
        scope: &CallScope,
        reference: &str,
        min_state: TaskState,
    ) -> Result<(Arc<Task>, NodeId), Status> {
        let view = scope.view(self.handle.view());
        let task = resolve::task(&view, reference).map_err(|rejection| scope.lookup_error(rejection))?;
        scope.check_task_access(&self.handle.view(), task)?;
        let state = task.status.state;
        match (&task.node, state) {
            (Some(node), state) if (min_state..=TaskState::Running).contains(&state) => {
                Ok((Arc::clone(task), node.clone()))
            }
            _ => Err(status(
                Details::new(
                    ErrorCode::Unavailable,
                    format!("task {} is {}: it has no running process", task.id, state.name()),
                )
                .with_hint("`shoal service ps` shows the tasks that run"),
            )),
        }
    }
}

#[tonic::async_trait]
impl Exec for ExecService {
    type RunStream = ReceiverStream<Result<ExecResponse, Status>>;
    type AttachStream = ReceiverStream<Result<ExecResponse, Status>>;

    async fn run(
        &self,
        request: Request<Streaming<ExecRequest>>,
    ) -> Result<Response<Self::RunStream>, Status> {
        let scope = CallScope::of(&request);
        let mut input = request.into_inner();
        let ExecStart { task, options } = read_exec_start(&mut input).await?;
        if scope.rights().is_some() && options.as_ref().is_some_and(|options| options.privileged) {
            return Err(status(Details::new(
                ErrorCode::Forbidden,
                "only administrators may run privileged commands",
            )));
        }
        let (task, node) = self.resolve_task(&scope, &task, TaskState::Starting)?;
        let exec = ExecStreamRequest {
            task: task.id.to_string(),
            options: Some(options.unwrap_or_default()),
        };
        let kind = stream_request::Request::Exec(exec);
        let pipe = self.broker.open(&node, kind).await?;
        Ok(bridge(pipe, input))
    }

    async fn attach(
        &self,
        request: Request<Streaming<ExecRequest>>,
    ) -> Result<Response<Self::AttachStream>, Status> {
        let scope = CallScope::of(&request);
        let mut input = request.into_inner();
        let AttachStart {
            task,
            options,
            container,
        } = read_attach_start(&mut input).await?;
        if !container.is_empty() {
            let view = scope.view(self.handle.view());
            let found =
                resolve::container(&view, &ContainerScope::Cluster, &container).map_err(refusal_status)?;
            let next = NextStart::new(self.handle.clone(), self.broker.clone(), found);
            return Ok(bridge_after_start(next, options.unwrap_or_default(), input));
        }
        // Accept `Ready` too: a task that waits for a client to attach has a container but is not started
        // yet.
        let (task, node) = self.resolve_task(&scope, &task, TaskState::Ready)?;
        let attach = AttachStreamRequest {
            task: task.id.to_string(),
            options: Some(options.unwrap_or_default()),
        };
        let kind = stream_request::Request::Attach(attach);
        let pipe = self.broker.open(&node, kind).await?;
        Ok(bridge(pipe, input))
    }
}

fn bridge(
    pipe: WorkerPipe,
    input: Streaming<ExecRequest>,
) -> Response<ReceiverStream<Result<ExecResponse, Status>>> {
    let (output, received) = mpsc::channel(STREAM_CHUNKS);
    tokio::spawn(serve(pipe, input, output));
    Response::new(ReceiverStream::new(received))
}

/// Like `bridge`, but first waits for the container to start. The wait ends if the client disconnects.
fn bridge_after_start(
    next: NextStart,
    options: AttachOptions,
    input: Streaming<ExecRequest>,
) -> Response<ReceiverStream<Result<ExecResponse, Status>>> {
    let (output, received) = mpsc::channel(STREAM_CHUNKS);
    tokio::spawn(async move {
        let pipe = tokio::select! {
            pipe = next.attach(options) => pipe,
            () = output.closed() => return,
        };
        match pipe {
            Ok(pipe) => serve(pipe, input, output).await,
            Err(status) => drop(output.send(Err(status)).await),
        }
    });
    Response::new(ReceiverStream::new(received))
}

async fn read_attach_start(input: &mut Streaming<ExecRequest>) -> Result<AttachStart, Status> {
    match input.message().await? {
        Some(ExecRequest {
            request: Some(exec_request::Request::Attach(start)),
        }) => Ok(start),
        _ => Err(status(
            Details::new(ErrorCode::Invalid, "expected which task to attach to first").with_field("attach"),
        )),
    }
}

async fn read_exec_start(input: &mut Streaming<ExecRequest>) -> Result<ExecStart, Status> {
    let invalid =
        |field: &str, message: &str| status(Details::new(ErrorCode::Invalid, message).with_field(field));
    let Some(ExecRequest {
        request: Some(exec_request::Request::Start(start)),
    }) = input.message().await?
    else {
        return Err(invalid(
            "start",
            "expected which program to run in which task first",
        ));
    };
    if start
        .options
        .as_ref()
        .is_none_or(|options: &ExecOptions| options.command.is_empty())
    {
        return Err(invalid(
            "start.options.command",
            "expected a program to run, found none",
        ));
    }
    Ok(start)
}

/// Forwards both directions until the process exits or the client disconnects.
async fn serve(
    pipe: WorkerPipe,
    input: Streaming<ExecRequest>,
    output: mpsc::Sender<Result<ExecResponse, Status>>,
) {
    let WorkerPipe { up, down } = pipe;
    let cancel = down.clone();
    tokio::select! {
        () = forward_output(up, &output) => {}
        () = output.closed() => {}
        // This completes only if the connection breaks, not when the client closes its input.
        () = forward_input(input, down) => {}
    }
    drop(cancel.try_send(Ok(StreamDown {
        down: Some(Down::Cancel(StreamCancel {})),
    })));
}

/// Forwards output until the process exits. The last message is the exit status.
async fn forward_output(mut up: Streaming<StreamUp>, output: &mpsc::Sender<Result<ExecResponse, Status>>) {
    loop {
        let message = match up.message().await {
            Ok(Some(StreamUp { up: Some(message) })) => message,
            Ok(Some(StreamUp { up: None })) => continue,
            Ok(None) => return fail(output, "the node ended the stream before the program ended").await,
            Err(error) => {
                return fail(
                    output,
                    &format!("the connection to the node broke: {}", error.message()),
                )
                .await;
            }
        };
        let (response, last) = match message {
            Up::ExecStarted(started) => (exec_response::Response::Started(started), false),
            Up::Stdout(bytes) => (exec_response::Response::Stdout(bytes), false),
            Up::Stderr(bytes) => (exec_response::Response::Stderr(bytes), false),
            Up::ExecExit(exit) => (exec_response::Response::Exit(exit), true),
            Up::Failed(failed) => {
                let details = Details::new(ErrorCode::Unavailable, failed.message).with_hint(failed.hint);
                drop(output.send(Err(status(details))).await);
                return;
            }
            Up::Attached(_) | Up::LogLines(_) => continue,
        };
        if output
            .send(Ok(ExecResponse {
                response: Some(response),
            }))
            .await
            .is_err()
            || last
        {
            return;
        }
    }
}

async fn fail(output: &mpsc::Sender<Result<ExecResponse, Status>>, message: &str) {
    drop(
        output
            .send(Err(status(Details::new(ErrorCode::Unavailable, message))))
            .await,
    );
}

/// Forwards input. Returns only if the connection breaks, since a client that has closed its input still
/// waits for output.
async fn forward_input(mut input: Streaming<ExecRequest>, down: mpsc::Sender<Result<StreamDown, Status>>) {
    loop {
        let message = match input.message().await {
            Ok(Some(ExecRequest {
                request: Some(message),
            })) => message,
            Ok(Some(ExecRequest { request: None })) => continue,
            Ok(None) => return std::future::pending().await,
            Err(_) => return,
        };
        let message = match message {
            exec_request::Request::Start(_) | exec_request::Request::Attach(_) => continue,
            exec_request::Request::Stdin(bytes) => Down::Stdin(bytes),
            exec_request::Request::StdinClose(close) => Down::StdinClose(close),
            exec_request::Request::Resize(size) => Down::Resize(size),
            exec_request::Request::Signal(signal) => Down::Signal(signal),
        };
        if down.send(Ok(StreamDown { down: Some(message) })).await.is_err() {
            // The worker has stopped reading, but its remaining output must still be forwarded.
            return std::future::pending().await;
        }
    }
}
