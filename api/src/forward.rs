//! Copies a TCP connection to and from the streams of `Local.ForwardPort`. Both ends of the call use it.

use crate::{limits::CHUNK_BYTES, v1::ForwardedData};
use std::io;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    sync::mpsc,
};
use tonic::Streaming;

pub const FORWARD_PORT_PATH: &str = "/shoal.v1.Local/ForwardPort";

/// Copies data until both directions are closed. After an error the socket is reset, so that its peer does not take
/// the data for complete.
pub async fn relay(
    mut socket: TcpStream,
    incoming: &mut Streaming<ForwardedData>,
    outgoing: &mpsc::Sender<ForwardedData>,
) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let (mut reader, mut writer) = socket.split();
    let lost = || {
        io::Error::new(
            io::ErrorKind::ConnectionReset,
            "the other end reset the connection",
        )
    };
    let send = async {
        let mut buffer = vec![0; CHUNK_BYTES];
        loop {
            let length = tokio::select! {
                length = reader.read(&mut buffer) => length?,
                // Data that has already arrived is still delivered.
                () = outgoing.closed() => return Ok::<_, io::Error>(()),
            };
            let message = ForwardedData {
                data: buffer[..length].to_vec(),
                ..ForwardedData::default()
            };
            if outgoing.send(message).await.is_err() || length == 0 {
                return Ok(());
            }
        }
    };
    let receive = async {
        loop {
            let message = incoming
                .message()
                .await
                .map_err(|status| io::Error::other(status.message()))?;
            let data = message.ok_or_else(lost)?.data;
            let written = if data.is_empty() {
                writer.shutdown().await
            } else {
                writer.write_all(&data).await
            };
            // A peer may close after an early response. `send` delivers that response, and then reports the error.
            if written.is_err() || data.is_empty() {
                return Ok(());
            }
        }
    };
    tokio::try_join!(send, receive)
        .map(drop)
        .inspect_err(|_| drop(socket.set_zero_linger()))
}
