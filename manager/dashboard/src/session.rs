//! Runs one WebSocket from its login until it closes.
//!
//! Reading, writing and waiting for a revocation are concurrent, so a client that stops reading cannot delay the end.

use crate::{Dashboard, calls::Calls, frames, login::log_in, quota::QuotaPermit};
use futures::{Sink, SinkExt as _, Stream, StreamExt as _};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use std::{net::IpAddr, time::Duration};
use tokio::{
    io::AsyncReadExt as _,
    sync::mpsc,
    time::{Instant, MissedTickBehavior, interval_at, timeout},
};
use tokio_tungstenite::{
    WebSocketStream,
    tungstenite::{
        self, Message, Utf8Bytes,
        protocol::{Role, WebSocketConfig},
    },
};
use tonic::Status;

/// Maximum size of a client's frame. It fits a large service's spec.
pub(crate) const MAX_FRAME_BYTES: usize = 1 << 20;

/// The number of bytes that are read from a socket before its login. A token takes about a hundred.
pub(crate) const MAX_LOGIN_BYTES: usize = 4 << 10;

/// Maximum size of the unsent frames, including pongs. It fits the JSON of the largest message.
const MAX_UNSENT_BYTES: usize = 64 << 20;

/// The time for the first frame, and again for its verification.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);

/// A client that takes longer to accept one frame is disconnected.
const WRITE_TIMEOUT: Duration = Duration::from_secs(60);

/// The time for the closing handshake, which counts towards the second in which a revocation takes effect.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(200);

const PING_INTERVAL: Duration = Duration::from_secs(2);

/// The number of frames that are translated ahead of the socket.
const QUEUED_FRAMES: usize = 2;

pub(crate) async fn run(
    dashboard: Dashboard,
    upgrade: OnUpgrade,
    address: Option<IpAddr>,
    pending: QuotaPermit,
) -> Option<()> {
    let (reader, writer) = tokio::io::split(TokioIo::new(upgrade.await.ok()?));
    let stream = tokio::io::join(reader.take(MAX_LOGIN_BYTES as u64), writer);
    let config = WebSocketConfig::default()
        .read_buffer_size(MAX_LOGIN_BYTES)
        .max_write_buffer_size(MAX_UNSENT_BYTES)
        .max_frame_size(Some(MAX_FRAME_BYTES))
        .max_message_size(Some(MAX_FRAME_BYTES));
    let mut socket = WebSocketStream::from_raw_socket(stream, Role::Server, Some(config)).await;
    let first = timeout(LOGIN_TIMEOUT, receive(&mut socket)).await.ok()??;
    let login = timeout(LOGIN_TIMEOUT, log_in(&dashboard, &first, address)).await;
    match login.unwrap_or_else(|_elapsed| Err(Status::unavailable("the login has timed out"))) {
        Ok(login) => {
            drop(pending);
            socket.get_mut().reader_mut().set_limit(u64::MAX);
            let (sink, input) = (&mut socket).split();
            let (output, queue) = mpsc::channel(QUEUED_FRAMES);
            output
                .send(frames::ready(login.new_token.as_deref()))
                .await
                .ok()?;
            tokio::select! {
                biased;
                () = login.grant.ended => {}
                _ = write_frames(sink, queue) => {}
                _ = read_frames(input, Calls::new(dashboard.routes, login.grant.identity, output)) => {}
            }
        }
        Err(status) => socket.feed(frames::refusal(&status).into()).await.ok()?,
    }
    let close = async {
        drop(socket.close(None).await);
        while let Some(Ok(_)) = socket.next().await {}
    };
    timeout(CLOSE_TIMEOUT, close).await.ok()
}

/// Returns when the client closes the socket or violates the protocol.
async fn read_frames(
    mut input: impl Stream<Item = tungstenite::Result<Message>> + Unpin,
    mut calls: Calls,
) -> Option<()> {
    loop {
        calls
            .handle(serde_json::from_str(&receive(&mut input).await?).ok()?)
            .await?;
    }
}

async fn write_frames(mut sink: impl Sink<Message> + Unpin, mut queue: mpsc::Receiver<String>) -> Option<()> {
    let mut pings = interval_at(Instant::now() + PING_INTERVAL, PING_INTERVAL);
    pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let frame = tokio::select! {
            frame = queue.recv() => Message::text(frame?),
            _ = pings.tick() => Message::text(frames::PING),
        };
        timeout(WRITE_TIMEOUT, sink.send(frame)).await.ok()?.ok()?;
    }
}

async fn receive(
    input: &mut (impl Stream<Item = tungstenite::Result<Message>> + Unpin),
) -> Option<Utf8Bytes> {
    loop {
        match input.next().await?.ok()? {
            Message::Text(text) => return Some(text),
            Message::Ping(_) | Message::Pong(_) => {}
            Message::Binary(_) | Message::Close(_) | Message::Frame(_) => return None,
        }
    }
}
