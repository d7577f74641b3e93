//! The node's own services (images, volumes, containers) for whoever asks a manager about this node.
//!
//! The stream's input and output carry the bytes of one HTTP/2 connection, on which the manager is the client.

use super::{Attached, Gone, Incoming, Streams};
use crate::keeper::chain;
use futures::{StreamExt, stream};
use shoal_api::limits::{CHUNK_BYTES, MAX_MESSAGE_BYTES};
use shoal_api::v1::{self, local_server::LocalServer, stream_down::Down, stream_up::Up};
use std::io;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf};
use tokio::sync::mpsc;
use tonic::transport::Server;

impl Streams {
    pub(super) async fn local(&self, attached: &mut Attached) -> Result<(), Gone> {
        let (ours, theirs) = tokio::io::duplex(CHUNK_BYTES);
        let service = LocalServer::new(self.local.clone())
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        // A server whose connections have all come does not wait for their end.
        let connections = stream::iter([Ok::<_, io::Error>(theirs)]).chain(stream::pending());
        let serving = Server::builder()
            .add_service(service)
            .serve_with_incoming(connections);
        let (from_service, to_service) = tokio::io::split(ours);
        let Attached { up, down } = attached;
        tokio::select! {
            served = serving => {
                if let Err(error) = served {
                    tracing::debug!(error = %chain(&error), "a manager cannot be served on a stream");
                }
                Ok(())
            }
            sent = carry_up(from_service, up) => sent,
            () = carry_down(down, to_service) => Err(Gone),
            // A manager caches this stream, which would keep the network of a node that has left alive.
            () = self.local.worker_ended() => Err(Gone),
        }
    }
}

async fn carry_up(mut from: ReadHalf<DuplexStream>, up: &mpsc::Sender<v1::StreamUp>) -> Result<(), Gone> {
    let mut buffer = vec![0; CHUNK_BYTES];
    while let Ok(length @ 1..) = from.read(&mut buffer).await {
        let bytes = buffer.get(..length).unwrap_or_default().to_vec();
        let message = v1::StreamUp {
            up: Some(Up::Stdout(bytes)),
        };
        up.send(message).await.or(Err(Gone))?;
    }
    Ok(())
}

/// Returns when the manager has gone, or the service.
async fn carry_down(down: &mut Incoming, mut to: WriteHalf<DuplexStream>) {
    while let Ok(Some(message)) = down.message().await {
        match message.down {
            Some(Down::Stdin(bytes)) if to.write_all(&bytes).await.is_ok() => {}
            Some(Down::Resize(_) | Down::Signal(_)) | None => {}
            Some(Down::Stdin(_) | Down::StdinClose(_) | Down::Cancel(_)) => return,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // The bytes of a connection in both directions at once, more than either side holds.
    #[tokio::test]
    async fn a_connection_passes_through_whole() {
        let (ours, mut theirs) = tokio::io::duplex(CHUNK_BYTES);
        let (from_service, to_service) = tokio::io::split(ours);
        let (up, mut sent) = mpsc::channel(1);
        let carried = tokio::spawn(async move { carry_up(from_service, &up).await.is_ok() });
        let text = vec![7; 5 * CHUNK_BYTES];
        let written = text.clone();
        let writing = tokio::spawn(async move {
            theirs.write_all(&written).await.unwrap();
            theirs.shutdown().await.unwrap();
        });
        let mut got = Vec::new();
        while let Some(message) = sent.recv().await {
            match message.up {
                Some(Up::Stdout(bytes)) => got.extend(bytes),
                other => panic!("{other:?}"),
            }
        }
        assert!(got == text, "{} bytes of {}", got.len(), text.len());
        assert!(carried.await.unwrap());
        writing.await.unwrap();
        drop(to_service);
    }
}
