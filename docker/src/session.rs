//! Conversations with a program: the client's connection becomes its standard input and output.
//!
//! The client asks by HTTP and gets the connection itself. It may close its direction at once and still listen: that is the end
//! of the input and no more. Whoever has no such connection is answered by a stream that only listens.

mod detach;

use crate::{
    answer::{Answer, Body, stream},
    logs::{FRAMES, RAW, frame},
    refusal::Refusal,
    request::Request,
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
    v1::{self, ExecExit, Stdio, exec_request::Request as Said, exec_response::Response as Heard},
};
use std::{future::pending, io};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, ReadHalf, WriteHalf, split},
    sync::mpsc,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

/// What the client wants of a program.
#[derive(Clone, Debug, Default)]
pub(crate) struct Wishes {
    pub(crate) stdin: bool,
    pub(crate) stdout: bool,
    pub(crate) stderr: bool,
    /// The program has a terminal: its output is not framed.
    pub(crate) tty: bool,
    /// What leaves the program to itself; only with a terminal.
    pub(crate) detach: DetachKeys,
}

/// Where what is said to the program goes.
pub(crate) type Speaker = mpsc::Sender<v1::ExecRequest>;

/// The client's side of a call whose first message is this.
pub(crate) async fn open(first: Said) -> (Speaker, ReceiverStream<v1::ExecRequest>) {
    let (speaker, outgoing) = mpsc::channel(STREAM_CHUNKS);
    // There is room: the channel is new.
    say(&speaker, first).await;
    (speaker, ReceiverStream::new(outgoing))
}

/// Whether anybody still listens.
pub(crate) async fn say(speaker: &Speaker, said: Said) -> bool {
    speaker
        .send(v1::ExecRequest { request: Some(said) })
        .await
        .is_ok()
}

/// The connection of a client that asked for it, and the answer that gives it.
pub(crate) struct Taken {
    pub(crate) answer: Answer,
    connection: OnUpgrade,
}

/// Takes the connection over if the client wants that.
pub(crate) fn taken(request: &mut Request, tty: bool) -> Option<Taken> {
    request
        .upgrade
        .take()
        .map(|connection| Taken::of(connection, tty))
}

fn answer_of(tty: bool) -> Answer {
    switched("tcp", Some(content_type(tty)))
}

/// The answer after which a connection speaks another protocol.
pub(crate) fn switched(protocol: &'static str, content_type: Option<&'static str>) -> Answer {
    let body: Body = Empty::new().map_err(|never| match never {}).boxed_unsync();
    let mut answer = Response::new(body);
    *answer.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = answer.headers_mut();
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, HeaderValue::from_static(protocol));
    if let Some(content_type) = content_type {
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    }
    answer
}

/// What there is to hear, over the connection if the client asked for it, which ends with it.
pub(crate) fn played(
    request: &mut Request,
    tty: bool,
    pieces: impl Stream<Item = io::Result<Bytes>> + Send + 'static,
) -> Answer {
    let Some(taken) = taken(request, tty) else {
        return stream(content_type(tty), pieces);
    };
    let (answer, connection) = taken.split();
    tokio::spawn(async move {
        if let Some(mut connection) = connection.await {
            connection.play(pieces).await;
            connection.close().await;
        }
    });
    answer
}

fn content_type(tty: bool) -> &'static str {
    if tty { RAW } else { FRAMES }
}

impl Taken {
    pub(crate) fn of(connection: OnUpgrade, tty: bool) -> Self {
        Self {
            answer: answer_of(tty),
            connection,
        }
    }

    /// The client's connection, once the answer is sent.
    pub(crate) fn split(self) -> (Answer, impl Future<Output = Option<Connection>> + Send) {
        let connection = self.connection;
        let ready = async move {
            let upgraded = connection.await.ok()?;
            let (from, to) = split(TokioIo::new(upgraded));
            Some(Connection { from, to })
        };
        (self.answer, ready)
    }
}

/// Both directions of a connection that was taken over.
pub(crate) struct Connection {
    from: ReadHalf<TokioIo<Upgraded>>,
    to: WriteHalf<TokioIo<Upgraded>>,
}

impl Connection {
    /// Passes on what client and program say until the program has ended; nothing where the client left before. The
    /// connection is open still: clients ask for the exit code as soon as it ends.
    pub(crate) async fn talk(
        &mut self,
        speaker: &Speaker,
        mut program: Streaming<v1::ExecResponse>,
        wishes: Wishes,
    ) -> Option<ExecExit> {
        let mut output = BytesMut::new();
        let listening = async {
            loop {
                let message = program.next().await;
                let end = match message.map(|message| message.map(|message| message.response)) {
                    Some(Ok(Some(Heard::Exit(exit)))) => Some(exit),
                    Some(Ok(Some(heard))) => {
                        put(&mut output, &heard, &wishes);
                        None
                    }
                    Some(Ok(None)) => None,
                    // The session broke off: the client sees its end.
                    Some(Err(_)) | None => return None,
                };
                if let Some(exit) = &end {
                    put_reason(&mut output, exit, &wishes);
                }
                if self.to.write_all_buf(&mut output).await.is_err() {
                    return None;
                }
                if end.is_some() {
                    return end;
                }
            }
        };
        let speaking = async {
            if !wishes.stdin || pass_on(&mut self.from, speaker, &wishes).await {
                pending::<()>().await;
            }
        };
        tokio::select! {
            ended = listening => ended,
            () = speaking => None,
        }
    }

    /// Passes on what there is to hear, as long as the client listens.
    pub(crate) async fn play(&mut self, pieces: impl Stream<Item = io::Result<Bytes>>) {
        let mut pieces = std::pin::pin!(pieces);
        while let Some(Ok(piece)) = pieces.next().await {
            if self.to.write_all(&piece).await.is_err() {
                return;
            }
        }
    }

    pub(crate) async fn close(mut self) {
        // The client may be gone.
        drop(self.to.shutdown().await);
    }

    /// Says why there is no program to talk to.
    pub(crate) async fn refuse(mut self, refusal: &Refusal, tty: bool) {
        let mut output = BytesMut::new();
        let text = format!("{}\r\n", refusal.message);
        match tty {
            true => output.extend_from_slice(text.as_bytes()),
            false => frame(&mut output, Stdio::Stderr, text.as_bytes()),
        }
        drop(self.to.write_all_buf(&mut output).await);
        self.close().await;
    }
}

/// Whether the end of the input was reached, after which the client listens on; it has left by its keys otherwise.
async fn pass_on(from: &mut ReadHalf<TokioIo<Upgraded>>, speaker: &Speaker, wishes: &Wishes) -> bool {
    let mut keys = wishes.detach.clone();
    loop {
        let mut chunk = vec![0; CHUNK_BYTES];
        // A connection that broke is found out by who writes to it.
        let length = from.read(&mut chunk).await.unwrap_or(0);
        if length == 0 {
            say(speaker, Said::StdinClose(v1::StdinClose {})).await;
            return true;
        }
        chunk.truncate(length);
        let (typed, has_left) = match wishes.tty {
            true => keys.take(&chunk),
            false => (chunk, false),
        };
        if has_left {
            return false;
        }
        if !typed.is_empty() && !say(speaker, Said::Stdin(typed)).await {
            return true;
        }
    }
}

fn put(out: &mut BytesMut, heard: &Heard, wishes: &Wishes) {
    let (stdio, data, is_wanted) = match heard {
        Heard::Stdout(data) => (Stdio::Stdout, data, wishes.stdout),
        Heard::Stderr(data) => (Stdio::Stderr, data, wishes.stderr),
        Heard::Started(_) | Heard::Exit(_) => return,
    };
    match wishes.tty {
        _ if !is_wanted || data.is_empty() => {}
        true => out.extend_from_slice(data),
        false => frame(out, stdio, data),
    }
}

/// Why a program could not be run is said where its errors would stand.
fn put_reason(out: &mut BytesMut, exit: &ExecExit, wishes: &Wishes) {
    if !exit.message.is_empty() {
        let text = format!("{}\r\n", exit.message);
        put(out, &Heard::Stderr(text.into_bytes()), wishes);
    }
}

/// What a program writes, for a client without a connection of its own; `at_end` is told how it ended.
pub(crate) fn listened(
    program: Streaming<v1::ExecResponse>,
    wishes: Wishes,
    at_end: impl Fn(Option<ExecExit>) + Send + 'static,
) -> Answer {
    let tty = wishes.tty;
    let pieces = program.map(move |message| {
        let mut out = BytesMut::new();
        match message.map_err(io::Error::other)?.response {
            Some(Heard::Exit(exit)) => {
                put_reason(&mut out, &exit, &wishes);
                at_end(Some(exit));
            }
            Some(heard) => put(&mut out, &heard, &wishes),
            None => {}
        }
        Ok(out.freeze())
    });
    stream(content_type(tty), pieces)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(tty: bool, stderr: bool) -> Vec<u8> {
        let wishes = Wishes {
            stdout: true,
            stderr,
            tty,
            ..Wishes::default()
        };
        let mut out = BytesMut::new();
        put(&mut out, &Heard::Stdout("a".into()), &wishes);
        let exit = ExecExit {
            code: 127,
            message: "no".to_owned(),
        };
        put_reason(&mut out, &exit, &wishes);
        out.to_vec()
    }

    #[test]
    fn only_what_is_wanted_is_sent_and_framed_without_a_terminal() {
        assert_eq!(
            written(false, true),
            b"\x01\0\0\0\0\0\0\x01a\x02\0\0\0\0\0\0\x04no\r\n"
        );
        assert_eq!(written(false, false), b"\x01\0\0\0\0\0\0\x01a");
        assert_eq!(written(true, true), b"ano\r\n");
    }
}
