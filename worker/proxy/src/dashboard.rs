//! Forwards the requests for the dashboard's host to the manager on this node, over a Unix socket.

use crate::{
    body::{Content, Refusal, RequestBody},
    control::Proxy,
    upstream,
};
use http::{Request, Response, StatusCode, Version, header, request::Parts};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use std::time::Duration;
use tokio::{net::UnixStream, time::timeout};

/// The manager answers from memory, so it hangs if it takes longer.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Sends a request without its body, which the dashboard never needs.
pub(crate) async fn send(proxy: &Proxy, mut head: Parts) -> Result<Response<Content>, Refusal> {
    if !proxy.table().config.serves_dashboard {
        return Err(Refusal(
            StatusCode::MISDIRECTED_REQUEST,
            "only managers serve the dashboard",
        ));
    }
    let may_switch = head.headers.contains_key(header::UPGRADE);
    head.version = Version::HTTP_11;
    head.headers.remove(header::CONTENT_LENGTH);
    if !may_switch {
        // The manager is then done with the request, however slowly the client reads.
        head.headers
            .insert(header::CONNECTION, header::HeaderValue::from_static("close"));
    }
    let exchange = async {
        let stream = UnixStream::connect(&proxy.dashboard_socket).await.ok()?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.ok()?;
        tokio::spawn(connection.with_upgrades());
        sender
            .send_request(Request::from_parts(head, RequestBody::default()))
            .await
            .ok()
    };
    match timeout(TIMEOUT, exchange).await {
        Ok(Some(response)) => upstream::for_client(response, may_switch),
        Ok(None) | Err(_) => Err(Refusal(
            StatusCode::SERVICE_UNAVAILABLE,
            "this node's manager is not available",
        )),
    }
}
