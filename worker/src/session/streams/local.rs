//! Serves this node's local API (images, volumes, containers) over a stream to a manager, so that the manager
//! can forward client requests to this node.
//!
//! The stream carries the bytes of one HTTP/2 connection, on which the manager is the client.

use super::{Disconnected, Incoming, OpenStream, Streams};
use futures::{StreamExt, stream};
use shoal_api::limits::{CHUNK_BYTES, MAX_MESSAGE_BYTES};
use shoal_api::v1::{self, local_server::LocalServer, stream_down::Down, stream_up::Up};
use shoal_core::error_chain;
use std::io;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, ReadHalf, WriteHalf};
use tokio::sync::mpsc;
use tonic::transport::Server;

impl Streams {
    pub(super) async fn local(&self, attached: &mut OpenStream) -> Result<(), Disconnected> {
        let (ours, theirs) = tokio::io::duplex(CHUNK_BYTES);
        let service = LocalServer::new(self.local.clone())
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        // Never end the stream of incoming connections, or the server would return while this connection is
        // still open.
        let connections = stream::iter([Ok::<_, io::Error>(theirs)]).chain(stream::pending());
        let serving = Server::builder()
            .add_service(service)
            .serve_with_incoming(connections);
        let (from_service, to_service) = tokio::io::split(ours);
        let OpenStream { up, down } = attached;
        tokio::select! {
            served = serving => {
                if let Err(error) = served {
                    tracing::debug!(error = %error_chain(&error), "cannot serve a manager over a stream");
                }
                Ok(())
            }
            sent = forward_up(from_service, up) => sent,
            () = forward_down(down, to_service) => Err(Disconnected),
            // Close the stream when the worker stops. Managers keep it open, and its reference to the worker
            // would prevent network cleanup after the node leaves the cluster.
            () = self.local.worker_stopped() => Err(Disconnected),
        }
    }
}

async fn forward_up(
    mut from: ReadHalf<DuplexStream>,
    up: &mpsc::Sender<v1::StreamUp>,
) -> Result<(), Disconnected> {
    let mut buffer = vec![0; CHUNK_BYTES];
    while let Ok(length @ 1..) = from.read(&mut buffer).await {
        let bytes = buffer.get(..length).unwrap_or_default().to_vec();
        let message = v1::StreamUp {
            up: Some(Up::Stdout(bytes)),
        };
        up.send(message).await.or(Err(Disconnected))?;
    }
    Ok(())
}

/// Forwards input until the manager or the service closes the connection.
async fn forward_down(down: &mut Incoming, mut to: WriteHalf<DuplexStream>) {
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

    // Sends more data from the service to the manager than the pipe can buffer.
    #[tokio::test]
    async fn forwards_all_bytes() {
        let (ours, mut theirs) = tokio::io::duplex(CHUNK_BYTES);
        let (from_service, to_service) = tokio::io::split(ours);
        let (up, mut sent) = mpsc::channel(1);
        let forwarding = tokio::spawn(async move { forward_up(from_service, &up).await.is_ok() });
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
        assert!(forwarding.await.unwrap());
        writing.await.unwrap();
        drop(to_service);
    }
}
