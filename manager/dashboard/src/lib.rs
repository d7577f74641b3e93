//! The dashboard's server: the page's files, and a WebSocket that carries the manager's RPCs as JSON.
//!
//! `server` answers HTTP requests. A WebSocket passes `login` and becomes a `session`, whose `calls` go through the
//! manager's access guard. The crate opens no port, stores nothing and grants no rights.

mod assets;
mod calls;
mod frames;
mod json;
mod login;
mod quota;
mod server;
mod session;
#[cfg(test)]
mod tests;
mod tunnel;

use futures::future::BoxFuture;
use http::Extensions;
use quota::Quotas;
use shoal_api::convert::Details;
use std::{fmt, net::IpAddr, sync::Arc};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_util::sync::{CancellationToken, DropGuard};
use tonic::service::Routes;

/// The dashboard of one manager, and its `Dashboard` gRPC service. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Dashboard {
    routes: Routes,
    authenticator: Arc<dyn Authenticator>,
    quotas: Quotas,
    shutdown: CancellationToken,
}

/// Verifies the tokens of browsers.
#[tonic::async_trait]
pub trait Authenticator: fmt::Debug + Send + Sync {
    async fn authenticate(&self, token: &str) -> Result<Grant, Box<Details>>;
}

/// The access that a valid token gives.
pub struct Grant {
    /// The request extensions that identify the user to the access guard.
    pub identity: Extensions,
    /// Resolves when the user's socket must close.
    pub ended: BoxFuture<'static, ()>,
}

/// The way by which a browser's connection arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Entrance {
    /// Through `shoal dashboard`, which runs at this address.
    Tunnel(Option<IpAddr>),
    /// Through `shoal-http`, which has terminated TLS, checked the host and set `X-Real-IP`.
    Proxy,
}

impl Dashboard {
    /// Creates a dashboard that calls `routes`. They must authorize each call, and treat one without a grant's
    /// identity as anonymous.
    pub fn new(routes: Routes, authenticator: Arc<dyn Authenticator>, shutdown: CancellationToken) -> Self {
        Self {
            routes,
            authenticator,
            quotas: Quotas::default(),
            shutdown,
        }
    }

    /// Returns a clone whose connections also close when the guard is dropped.
    pub fn scoped(&self) -> (Self, DropGuard) {
        let shutdown = self.shutdown.child_token();
        let guard = shutdown.clone().drop_guard();
        (
            Self {
                shutdown,
                ..self.clone()
            },
            guard,
        )
    }

    /// Serves a connection from `shoal-http` until it closes or becomes a WebSocket.
    pub async fn serve_proxy(self, stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) {
        server::serve(self, stream, Entrance::Proxy).await;
    }
}

impl fmt::Debug for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Grant").finish_non_exhaustive()
    }
}
