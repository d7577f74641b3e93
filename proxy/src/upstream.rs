//! Sends a request to a task, and repeats it where that is safe.

use crate::{
    backend::REFUSED_PAUSE,
    body::{Content, Refusal, RequestBody},
    exchange::Exchange,
    headers,
    pool::Pool,
};
use http::{HeaderValue, Request, Response, StatusCode, Uri, Version, header};
use http_body::Body as _;
use http_body_util::Either;
use hyper::{body::Incoming, upgrade::OnUpgrade};
use hyper_util::rt::TokioIo;
use shoal_core::model::RouteProtocol;
use tokio::{io::copy_bidirectional, time::sleep};

/// How often a request is handed to a connection. A request that crashes its task must not crash all of them.
const MAX_ATTEMPTS: usize = 3;

const BROKEN: Refusal = Refusal(StatusCode::BAD_GATEWAY, "the task sent no valid response");

/// Returns a task's response, and leaves the connection to it in `exchange`. A request that a task may have received
/// is repeated only if it is idempotent and has no body.
pub(crate) async fn send(
    exchange: &mut Exchange,
    pool: &Pool,
    cookie: Option<&str>,
    mut request: Request<RequestBody>,
) -> Result<Response<Content>, Refusal> {
    exchange.admission = Some(pool.admit()?);
    adapt(&mut request, pool.protocol).ok_or(Refusal(StatusCode::BAD_REQUEST, "the URL is invalid"))?;
    let (upload, timeout) = (request.body().deadline(), exchange.timeout());
    let is_repeatable = upload.is_none() && request.method().is_idempotent();
    let may_switch = request.headers().contains_key(header::UPGRADE);
    for _ in 0..MAX_ATTEMPTS {
        exchange.lease = None;
        let lease = exchange.lease.insert(pool.lease(cookie, is_repeatable).await?);
        let (head, body) = request.into_parts();
        let copy = is_repeatable.then(|| Request::from_parts(head.clone(), RequestBody::default()));
        let silence = async {
            sleep(timeout).await;
            if let Some(deadline) = &upload {
                deadline.passed().await;
            }
        };
        let result = tokio::select! {
            biased;
            result = lease.send(Request::from_parts(head, body)) => result,
            () = silence => {
                pool.record(&lease.backend, true);
                return Err(Refusal(StatusCode::GATEWAY_TIMEOUT, "the task did not answer within the route's timeout"));
            }
        };
        let mut error = match result {
            Ok(response) => {
                pool.record(&lease.backend, response.status().is_server_error());
                return for_client(response, may_switch);
            }
            Err(error) => error,
        };
        request = match error.take_message() {
            Some(unsent) => unsent,
            None if upload.is_some() && error.error().is_user() && !lease.backend.gone.is_cancelled() => {
                return Err(Refusal(
                    StatusCode::BAD_REQUEST,
                    "the body is incomplete or malformed",
                ));
            }
            None => {
                pool.record(&lease.backend, true);
                lease.backend.pause(REFUSED_PAUSE);
                copy.ok_or(BROKEN)?
            }
        };
    }
    Err(BROKEN)
}

/// Copies bytes both ways after a switch of protocols, until either side closes or the task begins to stop.
pub(crate) async fn tunnel(exchange: Box<Exchange>, client: OnUpgrade, task: OnUpgrade) {
    let copy = async {
        let (client, task) = tokio::try_join!(client, task).ok()?;
        copy_bidirectional(&mut TokioIo::new(client), &mut TokioIo::new(task))
            .await
            .ok()
    };
    // Only the dashboard's sockets have no task. Its page reconnects to the next proxy.
    let end = exchange
        .lease
        .as_ref()
        .map_or(&exchange.client.proxy.retiring, |lease| &lease.backend.draining);
    end.child_token().run_until_cancelled(copy).await;
}

/// Gives a request with a `Host` header and a relative URL the form that the protocol needs.
fn adapt(request: &mut Request<RequestBody>, protocol: RouteProtocol) -> Option<()> {
    match protocol {
        RouteProtocol::Http1 => {
            *request.version_mut() = Version::HTTP_11;
            // Without this, hyper would drop a body of unknown length from a GET request.
            if request.body().size_hint().exact().is_none() {
                request.headers_mut().remove(header::CONTENT_LENGTH);
                request
                    .headers_mut()
                    .insert(header::TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
            }
        }
        RouteProtocol::H2c => {
            *request.version_mut() = Version::HTTP_2;
            let host = request.headers_mut().remove(header::HOST)?;
            let uri = Uri::builder().scheme("http").authority(host.as_bytes());
            *request.uri_mut() = uri
                .path_and_query(request.uri().path_and_query()?.clone())
                .build()
                .ok()?;
        }
    }
    Some(())
}

pub(crate) fn for_client(
    mut response: Response<Incoming>,
    may_switch: bool,
) -> Result<Response<Content>, Refusal> {
    let switches = response.status() == StatusCode::SWITCHING_PROTOCOLS;
    let protocol = switches.then(|| response.headers().get(header::UPGRADE).cloned());
    headers::remove_hop_by_hop(response.headers_mut());
    if let Some(protocol) = protocol {
        headers::set_upgrade(
            response.headers_mut(),
            protocol.filter(|_| may_switch).ok_or(BROKEN)?,
        );
    }
    *response.version_mut() = Version::HTTP_11;
    Ok(response.map(Either::Left))
}
