//! The BuildKit protocol, which `docker build` and `docker compose build` use by default.
//!
//! A client opens two connections: on `/grpc` it starts and controls the build, and on `/session` it serves
//! its files, registry credentials and secrets. `shoald` runs the build, as it does for every other client.

mod build;
mod connection;
mod contexts;
mod control;
mod export;
mod files;
mod frontend;
mod gateway;
pub(crate) mod progress;
mod session;
mod wait_map;

use crate::{
    calls::{App, Call, served},
    error::ApiError,
    request::Request,
    response::HttpResponse,
};
use build::Build;
use connection::accept_upgrade;
use session::Session;
use shoal_api::buildkit::{
    control::control_server::ControlServer, gateway::llb_bridge_server::LlbBridgeServer,
};
use std::sync::Arc;
use tonic::transport::Server;
use wait_map::WaitMap;

pub(crate) const CALLS: &[Call] = &[
    served!(
        "POST",
        "/session",
        [],
        "opens the session over which a BuildKit client serves files, credentials and secrets",
        session
    ),
    served!(
        "POST",
        "/grpc",
        [],
        "runs BuildKit builds and stores the resulting images on this node",
        grpc
    ),
];

/// Maximum size of a client message. Build requests are a few kilobytes, and files arrive in chunks.
const MAX_MESSAGE_BYTES: usize = 16 << 20;

/// State shared by all BuildKit connections.
#[derive(Clone, Debug, Default)]
pub(crate) struct Buildkit {
    sessions: WaitMap<Session>,
    builds: WaitMap<Arc<Build>>,
}

async fn grpc(app: App, mut request: Request) -> Result<HttpResponse, ApiError> {
    let (response, connection) = accept_upgrade(&mut request)?;
    tokio::spawn(async move {
        let Some(connection) = connection.await else {
            return;
        };
        let control = ControlServer::new(control::Daemon { app: app.clone() });
        let gateway = LlbBridgeServer::new(gateway::Gateway { app });
        let result = Server::builder()
            .add_service(control.max_decoding_message_size(MAX_MESSAGE_BYTES))
            .add_service(gateway.max_decoding_message_size(MAX_MESSAGE_BYTES))
            .serve_with_incoming(tokio_stream::once(Ok::<_, std::io::Error>(connection)))
            .await;
        if let Err(error) = result {
            tracing::debug!(%error, "BuildKit client disconnected");
        }
    });
    Ok(response)
}

/// Upgrades the connection and reverses its direction: the client serves gRPC on it until it closes.
async fn session(app: App, mut request: Request) -> Result<HttpResponse, ApiError> {
    let header = |name: &str| request.headers.get(name)?.to_str().ok().map(str::to_owned);
    let id = header("x-docker-expose-session-uuid");
    let id = id.ok_or_else(|| ApiError::bad_request("expected the header X-Docker-Expose-Session-Uuid"))?;
    let (response, connection) = accept_upgrade(&mut request)?;
    tokio::spawn(async move {
        let Some(connection) = connection.await else {
            return;
        };
        let sessions = app.buildkit.sessions.clone();
        let guard = sessions.remove_on_drop(&id);
        match Session::connect(connection.with_guard(guard)).await {
            Ok(session) => sessions.insert(&id, session),
            Err(error) => tracing::debug!(%error, "cannot open BuildKit session"),
        }
    });
    Ok(response)
}
