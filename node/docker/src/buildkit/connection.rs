//! A client connection upgraded to HTTP/2.
//!
//! On `/grpc` the client sends RPCs; on `/session` it serves them.

use crate::{error::ApiError, request::Request, response::HttpResponse, session::switching_protocols};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use std::{
    any::Any,
    io,
    pin::Pin,
    task::{Context, Poll},
};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::transport::server::Connected;

/// Upgrade token for HTTP/2 without TLS.
const PROTOCOL: &str = "h2c";

pub(super) struct Connection {
    io: TokioIo<Upgraded>,
    /// Guard that is dropped with the connection.
    _guard: Option<Box<dyn Any + Send>>,
}

/// Returns the 101 response and a future that yields the connection once that response is sent.
pub(super) fn accept_upgrade(
    request: &mut Request,
) -> Result<
    (
        HttpResponse,
        impl Future<Output = Option<Connection>> + Send + 'static,
    ),
    ApiError,
> {
    let requested = request.headers.get(http::header::UPGRADE);
    let upgrade = match request.upgrade.take() {
        Some(upgrade) if requested.is_some_and(|requested| requested == PROTOCOL) => upgrade,
        _ => {
            return Err(ApiError::bad_request(format!(
                "expected the header Upgrade: {PROTOCOL}"
            )));
        }
    };
    let connection = async {
        Some(Connection {
            io: TokioIo::new(upgrade.await.ok()?),
            _guard: None,
        })
    };
    Ok((switching_protocols(PROTOCOL, None), connection))
}

impl Connection {
    /// Attaches a guard that is dropped when the connection closes.
    pub(super) fn with_guard(self, guard: impl Any + Send) -> Self {
        Self {
            _guard: Some(Box::new(guard)),
            ..self
        }
    }
}

impl Connected for Connection {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(context, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}
