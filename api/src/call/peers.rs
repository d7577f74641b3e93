//! Direct connections between two nodes of a cluster, over mutual TLS.
//!
//! Each end learns the other's node ID from its certificate; authorization is up to the caller. A renewed
//! certificate applies to the next connection.

use crate::identity::{
    Identity, IdentityError, LiveCredentials, Principal, node_client_config, server_config,
};
use hyper_util::rt::TokioIo;
use rustls::{ClientConfig, CommonState, ServerConfig};
use shoal_core::model::{ClusterId, NodeId};
use std::{io, sync::Arc, time::Duration};
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::{TlsAcceptor, TlsConnector, server::TlsStream};
use tonic::transport::{Channel, Endpoint};

/// Timeout for the TCP handshake. The peer's kernel completes it even if the daemon is busy, so a longer delay
/// most likely means that a firewall drops the packets.
const TCP_TIMEOUT: Duration = Duration::from_secs(1);

/// Timeout for the TLS handshake, which a busy daemon can delay.
const TLS_TIMEOUT: Duration = Duration::from_secs(10);

/// Opens and accepts connections to other nodes. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Peers {
    cluster: ClusterId,
    client: Arc<ClientConfig>,
    server: Arc<ServerConfig>,
}

impl Peers {
    pub fn new(credentials: &Arc<LiveCredentials>, cluster: &ClusterId) -> Result<Self, IdentityError> {
        Ok(Self {
            cluster: cluster.clone(),
            client: node_client_config(credentials)?,
            server: server_config(credentials)?,
        })
    }

    /// Connects to `address` (`host:port`), and fails unless `node` responds there. The channel does not
    /// reconnect.
    pub async fn connect(&self, node: &NodeId, address: &str) -> io::Result<Channel> {
        let socket = timeout(TCP_TIMEOUT, TcpStream::connect(address)).await??;
        socket.set_nodelay(true)?;
        let name = socket.peer_addr()?.ip().into();
        let handshake = TlsConnector::from(Arc::clone(&self.client)).connect(name, socket);
        let stream = timeout(TLS_TIMEOUT, handshake).await??;
        let found = self.peer_node(stream.get_ref().1)?;
        if found != *node {
            return Err(io::Error::other(format!("expected node {node}, found {found}")));
        }
        let mut stream = Some(stream);
        let connector = tower::service_fn(move |_: http::Uri| {
            let stream = stream.take().map(TokioIo::new);
            async move { stream.ok_or_else(|| io::Error::other("the connection to the node has ended")) }
        });
        let endpoint = Endpoint::from_static("http://node.shoal");
        let channel = endpoint.connect_with_connector(connector).await;
        channel.map_err(io::Error::other)
    }

    /// Completes the TLS handshake on an accepted socket, and fails unless the client is a node of this cluster.
    pub async fn accept(&self, socket: TcpStream) -> io::Result<(NodeId, TlsStream<TcpStream>)> {
        socket.set_nodelay(true)?;
        let handshake = TlsAcceptor::from(Arc::clone(&self.server)).accept(socket);
        let stream = timeout(TLS_TIMEOUT, handshake).await??;
        Ok((self.peer_node(stream.get_ref().1)?, stream))
    }

    fn peer_node(&self, tls: &CommonState) -> io::Result<NodeId> {
        let certificate = tls.peer_certificates().and_then(|chain| chain.first());
        let certificate = certificate.ok_or_else(|| io::Error::other("the peer has no certificate"))?;
        let identity = Identity::from_der(certificate).map_err(io::Error::other)?;
        match identity.party {
            Principal::Node { id, .. } if identity.cluster == self.cluster => Ok(id),
            Principal::Node { .. } | Principal::Admin { .. } => {
                Err(io::Error::other("the peer is not a node of this cluster"))
            }
        }
    }
}
