//! Opens one HTTP/2 connection over TLS.
//!
//! The TLS config presents the current certificate, so a renewed certificate applies to the next connection.

use super::{CONNECT_TIMEOUT, CallError, Connection};
use hyper_util::rt::TokioIo;
use rustls::{ClientConfig, pki_types::ServerName};
use std::{io, sync::Arc, time::Duration};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tonic::transport::Endpoint;

/// Idle time after which a connection is pinged.
const KEEP_ALIVE: Duration = Duration::from_secs(2);

/// Timeouts for connecting to a manager and for its ping responses.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timeouts {
    connect: Duration,
    ping: Duration,
}

impl Timeouts {
    /// Short timeouts, for calls that another manager can take over: giving up early costs only a reconnect.
    pub(super) const FAILOVER: Self = Self {
        connect: CONNECT_TIMEOUT,
        ping: Duration::from_secs(3),
    };

    /// Long timeouts, for streams that cannot be resumed on a new connection. An overloaded or swapping
    /// machine can stall for many seconds.
    pub(super) const STREAM: Self = Self {
        connect: Duration::from_secs(30),
        ping: Duration::from_secs(30),
    };
}

/// The TLS config and the expected server name.
#[derive(Clone, Debug)]
pub(super) struct Target {
    tls: Arc<ClientConfig>,
    name: ServerName<'static>,
}

impl Target {
    pub(super) fn new(tls: Arc<ClientConfig>, name: ServerName<'static>) -> Self {
        Self { tls, name }
    }

    pub(super) fn offering(&self, protocol: &[u8]) -> Self {
        let mut target = self.clone();
        Arc::make_mut(&mut target.tls)
            .alpn_protocols
            .insert(0, protocol.to_vec());
        target
    }

    pub(super) async fn connect(&self, address: String, timeouts: Timeouts) -> Result<Connection, CallError> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(|_unreadable| CallError::Address(address.clone()))?
            .connect_timeout(timeouts.connect)
            .http2_keep_alive_interval(KEEP_ALIVE)
            .keep_alive_timeout(timeouts.ping)
            .keep_alive_while_idle(true);
        let to = address.clone();
        let target = self.clone();
        let connector = tower::service_fn(move |_: http::Uri| {
            let to = to.clone();
            let target = target.clone();
            async move {
                let stream = TcpStream::connect(&to).await?;
                stream.set_nodelay(true)?;
                let tls = TlsConnector::from(target.tls);
                Ok::<_, io::Error>(TokioIo::new(tls.connect(target.name, stream).await?))
            }
        });
        match endpoint.connect_with_connector(connector).await {
            Ok(channel) => Ok(Connection { channel, address }),
            Err(source) => Err(CallError::Connect { address, source }),
        }
    }
}
