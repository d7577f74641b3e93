//! Serves this worker's images directly to the nodes for which a manager has sent a grant.
//!
//! It uses the port that a manager would use on this node, and listens only while a grant is valid. If the port
//! is taken, the images go through a manager instead.

mod connection;
mod grants;
#[cfg(test)]
mod tests;

use grants::Grants;
use shoal_api::call::Peers;
use shoal_core::model::NodeId;
use shoal_images::image::{Digest, Images};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::task::AbortOnDropHandle;

/// Maximum number of connections, including handshakes. A receiver opens one per image, and the leader
/// assigns only a few receivers per image. Further receivers use a manager.
const MAX_CONNECTIONS: usize = 128;

/// The delay after `accept` fails (out of file descriptors), so that the loop does not spin.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// The listener for other nodes, and their grants. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ImageServer {
    images: Images,
    peers: Option<Peers>,
    grants: Grants,
    port: Arc<Mutex<Port>>,
}

#[derive(Debug, Default)]
struct Port {
    /// The address to listen on, or `None` if the server may not listen.
    address: Option<SocketAddr>,
    /// The bound port and the task that owns the listener.
    listening: Option<(u16, AbortOnDropHandle<()>)>,
}

impl ImageServer {
    /// Sets the address to listen on, or disables the server. The previous port is free when this returns.
    pub async fn set_address(&self, address: Option<SocketAddr>) {
        let mut port = self.port.lock().await;
        if std::mem::replace(&mut port.address, address) != address
            && let Some((_, task)) = port.listening.take()
        {
            task.abort();
            // The join error only says that the task was aborted.
            drop(task.await);
        }
    }

    pub(crate) fn new(images: Images, peers: Option<Peers>) -> Self {
        Self {
            images,
            peers,
            grants: Grants::default(),
            port: Arc::default(),
        }
    }

    /// Allows a node to read an image. Returns the port to connect to, or `None` if the server cannot listen.
    pub(crate) async fn grant(&self, node: NodeId, image: Digest) -> Option<u16> {
        let mut port = self.port.lock().await;
        let (address, peers) = port.address.zip(self.peers.clone())?;
        self.grants.insert(node, image, Instant::now());
        if port.listening.as_ref().is_none_or(|(_, task)| task.is_finished()) {
            let listening = self.listen(address, peers).await.inspect_err(|error| {
                tracing::info!(%address, %error, "cannot listen for other nodes; sending the image through a manager");
            });
            port.listening = listening.ok();
        }
        port.listening.as_ref().map(|(port, _)| *port)
    }

    async fn listen(&self, address: SocketAddr, peers: Peers) -> io::Result<(u16, AbortOnDropHandle<()>)> {
        let listener = TcpListener::bind(address).await?;
        let port = listener.local_addr()?.port();
        let serving = serve(listener, peers, self.images.clone(), self.grants.clone());
        Ok((port, AbortOnDropHandle::new(tokio::spawn(serving))))
    }
}

/// Serves connections until the last grant expires, and then closes them.
async fn serve(listener: TcpListener, peers: Peers, images: Images, grants: Grants) {
    let mut connections = JoinSet::new();
    while let Some(expiry) = grants.last_expiry(Instant::now()) {
        tokio::select! {
            accepted = listener.accept() => match accepted {
                Ok((socket, _)) if connections.len() < MAX_CONNECTIONS => {
                    connections.spawn(connection::serve(socket, peers.clone(), images.clone(), grants.clone()));
                }
                Ok(_over_limit) => {}
                Err(error) => {
                    tracing::warn!(%error, "cannot accept a connection from another node");
                    sleep(ACCEPT_BACKOFF).await;
                }
            },
            Some(_) = connections.join_next() => {}
            () = sleep_until(expiry) => {}
        }
    }
}
