//! HTTP and TCP health checks, which need no tool in the image.
//!
//! The socket is created in the container's network namespace and connects to the task's own address. A program
//! that listens only on the loopback device therefore fails, as it would for its clients.

use crate::tasks::assignment::AssignedTask;
use crate::tasks::health::{OUTPUT_LIMIT, ProbeResult};
use crate::tasks::task::Failure;
use http::{Request, header};
use http_body_util::{BodyExt as _, Limited};
use hyper_util::rt::TokioIo;
use shoal_core::{error_chain, model::NetworkProbe};
use shoal_overlay_net::namespace::Namespace;
use std::error::Error;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::timeout;
use tokio_util::task::AbortOnDropHandle;

/// The limits for reading a body. It does not count, but servers log an error if it is not read.
const MAX_BODY_BYTES: usize = 256 << 10;
const BODY_TIMEOUT: Duration = Duration::from_millis(100);

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

pub(crate) async fn run(
    namespace: Result<PathBuf, Failure>,
    task: &AssignedTask,
    probe: &NetworkProbe,
    limit: Duration,
) -> ProbeResult {
    let started_at = Instant::now();
    let own = task
        .attachments
        .iter()
        .flat_map(|attachment| attachment.addresses.iter())
        .next();
    let address = SocketAddr::new(own.unwrap_or(Ipv4Addr::LOCALHOST.into()), probe.port);
    let check = async {
        let stream = connect(namespace.map_err(|failure| failure.message)?, address).await?;
        match &probe.path {
            Some(path) => get(stream, path, probe.host.as_deref().unwrap_or("localhost")).await,
            None => Ok("connected".to_owned()),
        }
    };
    let (exit_code, text) = match timeout(limit, check).await {
        Ok(Ok(text)) => (Some(0), text),
        Ok(Err(error)) => (Some(1), error_chain(&*error)),
        Err(_elapsed) => (None, format!("no answer within {limit:?}")),
    };
    let mut output = format!("{address}{}: {text}", probe.path.as_deref().unwrap_or_default());
    output.truncate(output.floor_char_boundary(OUTPUT_LIMIT));
    ProbeResult {
        started_at,
        exit_code,
        output,
    }
}

/// Connects from inside a network namespace.
pub(crate) async fn connect(namespace: PathBuf, address: SocketAddr) -> Outcome<TcpStream> {
    let create = if address.is_ipv4() {
        TcpSocket::new_v4
    } else {
        TcpSocket::new_v6
    };
    let socket = Namespace::open(&namespace)?.enter(create)??;
    Ok(socket.connect(address).await?)
}

/// Sends a request, and fails unless the status is from 200 to 399.
async fn get(stream: TcpStream, path: &str, host: &str) -> Outcome<String> {
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
    let request = Request::get(path)
        .header(header::HOST, host)
        .header(header::USER_AGENT, "shoal-health")
        .header(header::CONNECTION, "close");
    let (head, body) = sender
        .send_request(request.body(String::new())?)
        .await?
        .into_parts();
    drop(timeout(BODY_TIMEOUT, Limited::new(body, MAX_BODY_BYTES).collect()).await);
    let text = format!("status {}", head.status);
    if head.status.is_success() || head.status.is_redirection() {
        Ok(text)
    } else {
        Err(text.into())
    }
}
