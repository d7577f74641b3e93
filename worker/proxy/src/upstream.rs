//! Sends a request to a task, and repeats it where that is safe.

use crate::{
    backend::{Backend, REFUSED_PAUSE},
    body::{Content, Cutoff, Refusal, RequestBody},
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
use std::{sync::atomic::Ordering, time::Duration};
use tokio::{io::copy_bidirectional, time::sleep};

/// How often a request is handed to a connection. A request that crashes its task must not crash all of them.
const MAX_ATTEMPTS: usize = 3;

/// How long a response of unknown length may delay the stop of a service's last task, for which other requests wait.
const MAX_OVERTIME: Duration = Duration::from_secs(10);

const SILENT: Refusal = Refusal(
    StatusCode::GATEWAY_TIMEOUT,
    "the task did not answer within the route's timeout",
);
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
    let upload = request.body().progress();
    let timeout = exchange.timeout();
    let has_own_timeout = exchange
        .route
        .as_ref()
        .is_some_and(|it| it.spec.timeout.is_some());
    let is_repeatable = upload.is_none() && request.method().is_idempotent();
    let may_switch = request.headers().contains_key(header::UPGRADE);
    for _ in 0..MAX_ATTEMPTS {
        (exchange.lease, exchange.trial, exchange.error) = (None, None, None);
        let host = request
            .headers()
            .get(header::HOST)
            .map_or(&[][..], HeaderValue::as_bytes);
        let lease = exchange
            .lease
            .insert(pool.lease(cookie, host, is_repeatable).await?);
        adapt(&mut request, lease.backend.protocol)
            .ok_or(Refusal(StatusCode::BAD_REQUEST, "the URL is invalid"))?;
        exchange.trial = pool
            .score(&lease.backend)
            .map(|it| it.begin(upload.clone(), has_own_timeout));
        let (head, body) = request.into_parts();
        let copy = is_repeatable.then(|| Request::from_parts(head.clone(), RequestBody::default()));
        let silence = async {
            sleep(timeout).await;
            if let Some(upload) = &upload {
                upload.deadline.passed().await;
            }
        };
        let result = tokio::select! {
            biased;
            result = lease.send(Request::from_parts(head, body)) => result,
            () = silence => return Err(SILENT),
        };
        if upload
            .as_ref()
            .is_some_and(|it| it.is_too_large.load(Ordering::Relaxed))
        {
            return Err(crate::limits::TOO_LARGE);
        }
        let mut error = match result {
            Ok(response) => {
                exchange.cutoff = cutoff(&lease.backend, &response, is_repeatable);
                if let Some(trial) = &mut exchange.trial {
                    trial.receive_head(&response);
                }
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
                lease.backend.pause(REFUSED_PAUSE);
                exchange.blame_task(BROKEN.1);
                copy.ok_or(BROKEN)?
            }
        };
    }
    Err(BROKEN)
}

/// Returns the end of a response that may be endless. An event stream that its client requests again ends with the drain.
fn cutoff(backend: &Backend, response: &Response<Incoming>, is_repeatable: bool) -> Option<Cutoff> {
    if response.body().size_hint().exact().is_some() {
        return None;
    }
    let reconnects =
        is_repeatable && headers::media_type(response.headers()).eq_ignore_ascii_case(headers::EVENT_STREAM);
    let token = if reconnects {
        &backend.draining
    } else {
        &backend.awaited
    }
    .clone();
    Some(Box::pin(async move {
        token.cancelled().await;
        if reconnects {
            return None;
        }
        sleep(MAX_OVERTIME).await;
        Some("the response was cut off, because other requests waited for its task's replacement")
    }))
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
    // Undo the form that an earlier attempt has given it.
    if let Some(host) = request.uri().authority() {
        let host = host.as_str().try_into().ok()?;
        request.headers_mut().insert(header::HOST, host);
        *request.uri_mut() = request.uri().path_and_query()?.clone().into();
    }
    match protocol {
        RouteProtocol::Http1 | RouteProtocol::Https => {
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
    let has_no_content = response.status() == StatusCode::NO_CONTENT;
    headers::repair_length(response.headers_mut(), has_no_content);
    if let Some(protocol) = protocol {
        if !may_switch {
            return Err(BROKEN);
        }
        headers::set_upgrade(response.headers_mut(), protocol.ok_or(BROKEN)?);
    }
    *response.version_mut() = Version::HTTP_11;
    Ok(response.map(Either::Left))
}
