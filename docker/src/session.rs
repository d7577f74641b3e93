//! Attach and exec sessions, in which the client's connection carries a process's standard streams.
//!
//! The client upgrades its HTTP connection to a raw stream. It may half-close the connection, which only ends
//! stdin. A client that does not upgrade gets an output-only response.

mod detach;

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
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use shoal_api::{
    limits::{CHUNK_BYTES, STREAM_CHUNKS},
    v1::{self, ExecExit, Stdio, exec_request::Request as ExecInput, exec_response::Response as ExecOutput},
};
use std::{future::pending, io};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf, split},
    sync::mpsc,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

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
}

/// Sender of input and control messages to the process.
pub(crate) type StdinSender = mpsc::Sender<v1::ExecRequest>;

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
}

/// Takes over the connection if the client requested an upgrade.
pub(crate) fn take_upgrade(request: &mut Request, tty: bool) -> Option<PendingUpgrade> {
    request
        .upgrade
        .take()
        .map(|connection| PendingUpgrade::new(connection, tty))
}

fn upgrade_response(tty: bool) -> HttpResponse {
    switching_protocols("tcp", Some(content_type(tty)))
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
    request: &mut Request,
    tty: bool,
    chunks: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
) -> HttpResponse {
    let Some(upgrade) = take_upgrade(request, tty) else {
        return stream(content_type(tty), chunks);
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

fn content_type(tty: bool) -> &'static str {
    if tty { RAW } else { MULTIPLEXED }
}

impl PendingUpgrade {
    pub(crate) fn new(connection: OnUpgrade, tty: bool) -> Self {
        Self {
            response: upgrade_response(tty),
            connection,
        }
    }

    /// Returns the response and a future that yields the connection once the response is sent.
    pub(crate) fn split(self) -> (HttpResponse, impl Future<Output = Option<Connection>> + Send) {
        let connection = self.connection;
        let ready = async move {
            let upgraded = connection.await.ok()?;
            let (reader, writer) = split(TokioIo::new(upgraded));
            Some(Connection {
                reader,
                writer,
                has_detached: false,
            })
        };
        (self.response, ready)
    }
}

/// Both halves of an upgraded connection.
pub(crate) struct Connection {
    reader: ReadHalf<TokioIo<Upgraded>>,
    writer: WriteHalf<TokioIo<Upgraded>>,
    /// Whether the client has typed the detach keys.
    pub(crate) has_detached: bool,
}

impl Connection {
    /// Relays between client and process until the process exits. Returns `None` if the client or the session
    /// ends first.
    ///
    /// The connection stays open, so that the caller can record the exit code: clients request it as soon as
    /// the connection closes.
    pub(crate) async fn relay(
        &mut self,
        sender: &StdinSender,
        mut program: Streaming<v1::ExecResponse>,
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
        match tty {
            true => output.extend_from_slice(text.as_bytes()),
            false => frame(&mut output, Stdio::Stderr, text.as_bytes()),
        }
        drop(self.writer.write_all_buf(&mut output).await);
        self.close().await;
    }
}

/// Forwards the client's input. Returns `true` when the input ends and `false` if the client detached.
async fn forward_input(
    reader: &mut ReadHalf<TokioIo<Upgraded>>,
    sender: &StdinSender,
    options: &AttachOptions,
) -> bool {
    let mut keys = options.detach.clone();
    loop {
        let mut chunk = vec![0; CHUNK_BYTES];
        // Treat an error as EOF. The writing side detects a broken connection.
        let length = reader.read(&mut chunk).await.unwrap_or(0);
        if length == 0 {
            send(sender, ExecInput::StdinClose(v1::StdinClose {})).await;
            return true;
        }
        chunk.truncate(length);
        let (typed, detached) = match options.tty {
            true => keys.scan(&chunk),
            false => (chunk, false),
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
    match options.tty {
        _ if !is_wanted || data.is_empty() => {}
        true => out.extend_from_slice(data),
        false => frame(out, stdio, data),
    }
}

/// Writes the reason why the process could not start to stderr.
fn encode_exit_message(out: &mut BytesMut, exit: &ExecExit, options: &AttachOptions) {
    if !exit.message.is_empty() {
        let text = format!("{}\r\n", exit.message);
        encode_output(out, &ExecOutput::Stderr(text.into_bytes()), options);
    }
}

/// Returns the process's output as a response body, for a client that did not upgrade. Calls `on_exit` with
/// the exit status.
pub(crate) fn output_response(
    program: Streaming<v1::ExecResponse>,
    options: AttachOptions,
    on_exit: impl Fn(Option<ExecExit>) + Send + 'static,
) -> HttpResponse {
    let tty = options.tty;
    let chunks = program.map(move |message| {
        let mut out = BytesMut::new();
        match message.map_err(io::Error::other)?.response {
            Some(ExecOutput::Exit(exit)) => {
                encode_exit_message(&mut out, &exit, &options);
                on_exit(Some(exit));
            }
            Some(event) => encode_output(&mut out, &event, &options),
            None => {}
        }
        Ok(out.freeze())
    });
    stream(content_type(tty), chunks)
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
        assert_eq!(written(false, false), b"\x01\0\0\0\0\0\0\x01a");
        assert_eq!(written(true, true), b"ano\r\n");
    }
}
