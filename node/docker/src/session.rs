//! Attach and exec sessions, in which the client's connection carries a process's standard streams.
//!
//! The client upgrades its HTTP connection to a raw stream. It may half-close the connection, which only ends
//! stdin. A client that does not upgrade gets an output-only response.

mod detach;
mod websocket;

use crate::{
    error::ApiError,
    logs::{MULTIPLEXED, RAW, frame},
    request::Request,
    response::{Body, HttpResponse, stream},
};
use bytes::{Bytes, BytesMut};
pub(crate) use detach::DetachKeys;
use futures::{Stream, StreamExt};
use http::{HeaderValue, Response, StatusCode, header};
use http_body_util::{BodyExt, Empty};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use shoal_api::{
    limits::{CHUNK_BYTES, STREAM_CHUNKS},
    v1::{self, ExecExit, Stdio, exec_request::Request as ExecInput, exec_response::Response as ExecOutput},
};
use std::{future::pending, io};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split},
    sync::mpsc,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

/// Streams and terminal settings that a client requests.
#[derive(Clone, Debug, Default)]
pub(crate) struct AttachOptions {
    pub(crate) stdin: bool,
    pub(crate) stdout: bool,
    pub(crate) stderr: bool,
    /// Whether the process has a TTY, in which case output is not framed.
    pub(crate) tty: bool,
    /// Key sequence that detaches from the process. Applies only with a TTY.
    pub(crate) detach: DetachKeys,
    /// Whether the end of the client's input detaches the client and leaves the process's stdin open.
    pub(crate) keeps_stdin: bool,
    /// Whether output is not framed, even without a TTY.
    pub(crate) unframed: bool,
}

/// Sender of input and control messages to the process.
pub(crate) type StdinSender = mpsc::Sender<v1::ExecRequest>;

/// The output and exit status of a process.
pub(crate) type Program = futures::stream::BoxStream<'static, Result<v1::ExecResponse, Status>>;

/// Creates the request stream of an RPC, with `first` as its first message.
pub(crate) async fn open(first: ExecInput) -> (StdinSender, ReceiverStream<v1::ExecRequest>) {
    let (sender, outgoing) = mpsc::channel(STREAM_CHUNKS);
    // Cannot block: the channel is empty.
    send(&sender, first).await;
    (sender, ReceiverStream::new(outgoing))
}

/// Sends a message and returns whether the receiver is still open.
pub(crate) async fn send(sender: &StdinSender, input: ExecInput) -> bool {
    sender
        .send(v1::ExecRequest { request: Some(input) })
        .await
        .is_ok()
}

/// A pending connection upgrade and the 101 response that completes it.
pub(crate) struct PendingUpgrade {
    pub(crate) response: HttpResponse,
    connection: OnUpgrade,
    is_websocket: bool,
}

/// Takes over the connection if the client requested an upgrade.
pub(crate) fn take_upgrade(request: &mut Request, tty: bool) -> Option<PendingUpgrade> {
    let connection = request.upgrade.take()?;
    // Before API 1.42, the content type did not tell framed from unframed output.
    let is_raw = tty || request.version() < (1, 42);
    Some(PendingUpgrade {
        response: switching_protocols("tcp", Some(if is_raw { RAW } else { MULTIPLEXED })),
        connection,
        is_websocket: false,
    })
}

/// Accepts a WebSocket handshake.
pub(crate) fn take_websocket(request: &mut Request) -> Result<PendingUpgrade, ApiError> {
    let key = request.headers.get(header::SEC_WEBSOCKET_KEY);
    let accept = key.and_then(|key| HeaderValue::try_from(websocket::accept_key(key.as_bytes())).ok());
    let (Some(accept), Some(connection)) = (accept, request.upgrade.take()) else {
        return Err(ApiError::bad_request("expected a WebSocket handshake"));
    };
    let mut response = switching_protocols("websocket", None);
    response
        .headers_mut()
        .insert(header::SEC_WEBSOCKET_ACCEPT, accept);
    Ok(PendingUpgrade {
        response,
        connection,
        is_websocket: true,
    })
}

/// Returns a 101 response that switches to `protocol`.
pub(crate) fn switching_protocols(
    protocol: &'static str,
    content_type: Option<&'static str>,
) -> HttpResponse {
    let body: Body = Empty::new().map_err(|never| match never {}).boxed_unsync();
    let mut response = Response::new(body);
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, HeaderValue::from_static(protocol));
    if let Some(content_type) = content_type {
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    }
    response
}

/// Sends `chunks` over the upgraded connection and closes it, or as a response body if the client did not
/// upgrade.
pub(crate) fn replay_response(
    upgrade: Option<PendingUpgrade>,
    chunks: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
) -> HttpResponse {
    let Some(upgrade) = upgrade else {
        return stream(RAW, chunks);
    };
    let (response, connection) = upgrade.split();
    tokio::spawn(async move {
        if let Some(mut connection) = connection.await {
            connection.write_stream(chunks).await;
            connection.close().await;
        }
    });
    response
}

impl PendingUpgrade {
    /// Returns the response and a future that yields the connection once the response is sent.
    pub(crate) fn split(self) -> (HttpResponse, impl Future<Output = Option<Connection>> + Send) {
        let connection = self.connection;
        let is_websocket = self.is_websocket;
        let ready = async move {
            let upgraded = TokioIo::new(connection.await.ok()?);
            Some(if is_websocket {
                Connection::new(websocket::unwrap(upgraded))
            } else {
                Connection::new(upgraded)
            })
        };
        (self.response, ready)
    }
}

/// Both halves of an upgraded connection.
pub(crate) struct Connection {
    reader: Box<dyn AsyncRead + Send + Unpin>,
    writer: Box<dyn AsyncWrite + Send + Unpin>,
    /// Whether the client has typed the detach keys.
    pub(crate) has_detached: bool,
}

impl Connection {
    fn new(stream: impl AsyncRead + AsyncWrite + Send + 'static) -> Self {
        let (reader, writer) = split(stream);
        Self {
            reader: Box::new(reader),
            writer: Box::new(writer),
            has_detached: false,
        }
    }

    /// Relays between client and process until the process exits. Returns `None` if the client or the session
    /// ends first.
    pub(crate) async fn relay(
        &mut self,
        sender: &StdinSender,
        mut program: Program,
        options: AttachOptions,
    ) -> Option<ExecExit> {
        let mut output = BytesMut::new();
        let output_loop = async {
            loop {
                let message = program.next().await;
                let end = match message.map(|message| message.map(|message| message.response)) {
                    Some(Ok(Some(ExecOutput::Exit(exit)))) => Some(exit),
                    Some(Ok(Some(event))) => {
                        encode_output(&mut output, &event, &options);
                        None
                    }
                    Some(Ok(None)) => None,
                    // The RPC failed; the client only sees the connection close.
                    Some(Err(_)) | None => return None,
                };
                if let Some(exit) = &end {
                    encode_exit_message(&mut output, exit, &options);
                }
                if self.writer.write_all_buf(&mut output).await.is_err() {
                    return None;
                }
                if end.is_some() {
                    return end;
                }
            }
        };
        let input_loop = async {
            if !options.stdin || forward_input(&mut self.reader, sender, &options).await {
                pending::<()>().await;
            }
            self.has_detached = true;
        };
        tokio::select! {
            ended = output_loop => ended,
            () = input_loop => None,
        }
    }

    /// Writes `chunks` until they end or the client disconnects.
    pub(crate) async fn write_stream(&mut self, chunks: impl Stream<Item = io::Result<Bytes>>) {
        let mut chunks = std::pin::pin!(chunks);
        while let Some(Ok(chunk)) = chunks.next().await {
            if self.writer.write_all(&chunk).await.is_err() {
                return;
            }
        }
    }

    pub(crate) async fn close(mut self) {
        // The client may have disconnected.
        drop(self.writer.shutdown().await);
    }

    /// Writes an error to the client's stderr and closes the connection.
    pub(crate) async fn fail(mut self, error: &ApiError, tty: bool) {
        let mut output = BytesMut::new();
        let text = format!("{}\r\n", error.message);
        if tty {
            output.extend_from_slice(text.as_bytes());
        } else {
            frame(&mut output, Stdio::Stderr, text.as_bytes());
        }
        drop(self.writer.write_all_buf(&mut output).await);
        self.close().await;
    }
}

/// Forwards the client's input. Returns `true` when the input ends and `false` if the client detached.
async fn forward_input(
    reader: &mut (impl AsyncRead + Unpin),
    sender: &StdinSender,
    options: &AttachOptions,
) -> bool {
    let mut keys = options.detach.clone();
    loop {
        let mut chunk = vec![0; CHUNK_BYTES];
        // Treat an error as EOF. The writing side detects a broken connection.
        let length = reader.read(&mut chunk).await.unwrap_or(0);
        if length == 0 && options.keeps_stdin {
            return false;
        }
        if length == 0 {
            send(sender, ExecInput::StdinClose(v1::StdinClose {})).await;
            return true;
        }
        chunk.truncate(length);
        let (typed, detached) = if options.tty {
            keys.scan(&chunk)
        } else {
            (chunk, false)
        };
        if detached {
            return false;
        }
        if !typed.is_empty() && !send(sender, ExecInput::Stdin(typed)).await {
            return true;
        }
    }
}

fn encode_output(out: &mut BytesMut, event: &ExecOutput, options: &AttachOptions) {
    let (stdio, data, is_wanted) = match event {
        ExecOutput::Stdout(data) => (Stdio::Stdout, data, options.stdout),
        ExecOutput::Stderr(data) => (Stdio::Stderr, data, options.stderr),
        ExecOutput::Started(_) | ExecOutput::Exit(_) => return,
    };
    if is_wanted && !data.is_empty() {
        if options.tty || options.unframed {
            out.extend_from_slice(data);
        } else {
            frame(out, stdio, data);
        }
    }
}

/// Writes the reason why the process could not start to stderr, or to stdout if only that is attached.
fn encode_exit_message(out: &mut BytesMut, exit: &ExecExit, options: &AttachOptions) {
    if !exit.message.is_empty() {
        let text = format!("{}\r\n", exit.message).into_bytes();
        let event = if options.stderr {
            ExecOutput::Stderr(text)
        } else {
            ExecOutput::Stdout(text)
        };
        encode_output(out, &event, options);
    }
}

/// Encodes the process's output, for a client that did not upgrade.
pub(crate) fn output_chunks(
    program: Program,
    options: AttachOptions,
) -> impl Stream<Item = io::Result<Bytes>> + Send + 'static {
    program.map(move |message| {
        let mut out = BytesMut::new();
        match message.map_err(io::Error::other)?.response {
            Some(ExecOutput::Exit(exit)) => encode_exit_message(&mut out, &exit, &options),
            Some(event) => encode_output(&mut out, &event, &options),
            None => {}
        }
        Ok(out.freeze())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(tty: bool, stderr: bool) -> Vec<u8> {
        let options = AttachOptions {
            stdout: true,
            stderr,
            tty,
            ..AttachOptions::default()
        };
        let mut out = BytesMut::new();
        encode_output(&mut out, &ExecOutput::Stdout("a".into()), &options);
        let exit = ExecExit {
            code: 127,
            message: "no".to_owned(),
        };
        encode_exit_message(&mut out, &exit, &options);
        out.to_vec()
    }

    #[test]
    fn sends_requested_streams_framed_unless_tty() {
        assert_eq!(
            written(false, true),
            b"\x01\0\0\0\0\0\0\x01a\x02\0\0\0\0\0\0\x04no\r\n"
        );
        assert_eq!(
            written(false, false),
            b"\x01\0\0\0\0\0\0\x01a\x01\0\0\0\0\0\0\x04no\r\n"
        );
        assert_eq!(written(true, true), b"ano\r\n");
    }
}
