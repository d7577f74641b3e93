//! Handles calls routed to the leader: locally if this member is the leader, otherwise by forwarding.
//!
//! While there is no leader or it changes, a call is retried, unless it may already have taken effect and is
//! not idempotent. A call is forwarded at most once: the receiver responds itself, even if only with "not the
//! leader".

use super::{call_local, relay::RelaySender};
use crate::{
    access::{Caller, ON_BEHALF_OF},
    driver::{DriverHandle, LeaderState},
    manager::DRAIN_TIMEOUT,
    transport::ManagerAddresses,
};
use bytes::Bytes;
use http::{HeaderValue, Request, Response, header::HOST, request::Parts};
use http_body_util::{BodyExt as _, Full, Limited};
use shoal_api::{
    access::{FIRST_TRY, is_retryable, is_write},
    call::{Connection, Managers},
    convert::{Details, HINT_RETRY, error_details, status},
    limits::MAX_MESSAGE_BYTES,
    v1::ErrorCode,
};
use std::{
    convert::Infallible,
    pin::pin,
    sync::{Mutex, PoisonError},
    time::Duration,
};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};
use tonic::{Status, body::Body};
use tower::{BoxError, Service, ServiceExt as _};

/// How long to retry. Covers several elections and a manager restart.
const LEADER_TIMEOUT: Duration = Duration::from_secs(10);

/// The retry interval while the leader state is unchanged. This member may learn of a leader before that
/// leader is ready.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The size of gRPC's message prefix: a compression flag and a length.
const FRAME_HEADER_BYTES: usize = 5;

#[derive(Debug)]
pub(crate) struct LeaderRouter {
    raft_id: u64,
    handle: DriverHandle,
    managers: Managers,
    addresses: ManagerAddresses,
    /// The cached connection to the current leader.
    link: Mutex<Option<LeaderLink>>,
}

/// The connection to one leader.
#[derive(Clone, Debug)]
struct LeaderLink {
    connection: Connection,
    /// The stream on which writes are forwarded in batches. `None` if the leader is too old to support it.
    relay: Option<RelaySender>,
}

impl LeaderLink {
    /// Returns whether this link is to `address` and still usable. A write must not be sent on a closed
    /// stream, since its outcome would be unknown.
    fn is_usable_for(&self, address: &str) -> bool {
        self.connection.address == address && !self.relay.as_ref().is_some_and(RelaySender::is_closed)
    }
}

/// A buffered call that can be retried.
struct BufferedCall {
    head: Parts,
    body: Bytes,
    may_repeat: bool,
}

impl BufferedCall {
    async fn read(request: Request<Body>) -> Result<Self, Status> {
        let (head, body) = request.into_parts();
        let body = Limited::new(body, MAX_MESSAGE_BYTES + FRAME_HEADER_BYTES)
            .collect()
            .await;
        let body = body.map_err(|error| {
            let message =
                format!("the request could not be read ({error}); the limit is {MAX_MESSAGE_BYTES} bytes");
            status(Details::new(ErrorCode::TooLarge, message))
        })?;
        let body = body.to_bytes();
        let may_repeat = match body.split_at_checked(FRAME_HEADER_BYTES) {
            Some(([0, ..], message)) => is_retryable(head.uri.path(), message),
            Some(_) | None => false,
        };
        Ok(Self {
            head,
            body,
            may_repeat,
        })
    }

    fn request(&self) -> Request<Body> {
        Request::from_parts(self.head.clone(), Body::new(Full::new(self.body.clone())))
    }

    /// Returns the request head for forwarding, with the original caller in its metadata.
    fn forwarded_head(&self) -> Parts {
        let mut head = self.head.clone();
        let caller = head.extensions.remove::<Caller>();
        let peer = caller.map(|caller| caller.peer.to_text()).unwrap_or_default();
        head.headers.remove(HOST);
        // The fallback is never used: node and user names contain only characters that are valid in a header.
        let peer = HeaderValue::try_from(peer).unwrap_or(HeaderValue::from_static(""));
        head.headers.insert(ON_BEHALF_OF, peer);
        head
    }

    fn can_relay(&self) -> bool {
        is_write(self.head.uri.path()) && RelaySender::accepts(&self.body)
    }

    /// Returns the response, or an error if the call must be retried.
    fn check_response(&self, response: Response<Body>) -> Result<Response<Body>, Status> {
        let error =
            Status::from_header_map(response.headers()).filter(|status| status.code() != tonic::Code::Ok);
        let Some(error) = error else { return Ok(response) };
        match error_details(&error).code() {
            ErrorCode::NotLeader => Err(error),
            ErrorCode::OutcomeUnknown | ErrorCode::Unavailable if self.may_repeat => Err(error),
            _ => Ok(response),
        }
    }
}

impl LeaderRouter {
    pub(crate) fn new(
        raft_id: u64,
        handle: DriverHandle,
        managers: Managers,
        addresses: ManagerAddresses,
    ) -> Self {
        Self {
            raft_id,
            handle,
            managers,
            addresses,
            link: Mutex::new(None),
        }
    }

    pub(super) async fn route<S>(&self, inner: S, request: Request<Body>) -> Response<Body>
    where
        S: Service<Request<Body>, Response = Response<Body>, Error = Infallible> + Clone,
    {
        let mut call = match BufferedCall::read(request).await {
            Ok(call) => call,
            Err(error) => return error.into_http(),
        };
        let mut leader = self.handle.leader();
        let deadline = Instant::now() + LEADER_TIMEOUT;
        loop {
            let state = *leader.borrow_and_update();
            let response = if state.established {
                call.check_response(call_local(inner.clone(), call.request()).await)
            } else {
                self.forward(state, &call).await
            };
            let reason = match response {
                Ok(response) => return response,
                Err(reason) if Instant::now() >= deadline => return reason.into_http(),
                Err(reason) => reason,
            };
            tracing::debug!(reason = reason.message(), "retrying call to the leader");
            call.head.headers.remove(FIRST_TRY);
            if let Ok(Err(_ended)) = timeout(RETRY_INTERVAL, leader.changed()).await {
                return reason.into_http();
            }
        }
    }

    /// Forwards the call to the leader. An error means that it can be retried.
    async fn forward(&self, state: LeaderState, call: &BufferedCall) -> Result<Response<Body>, Status> {
        let other = state.leader.filter(|leader| *leader != self.raft_id);
        let Some((leader, address)) = other.and_then(|leader| Some((leader, self.addresses.get(leader)?)))
        else {
            return Err(no_leader());
        };
        let mut superseded = pin!(self.superseded(leader, &address));
        let link = tokio::select! {
            link = self.link_to(&address) => link?,
            reason = &mut superseded => return Err(reason),
        };
        let result = tokio::select! {
            result = self.send(link, call) => result?,
            reason = superseded, if call.may_repeat => return Err(reason),
        };
        let error = match result {
            Ok(response) => return call.check_response(response),
            Err(error) => error,
        };
        self.drop_link();
        let error = unavailable(&address, error.as_ref());
        if call.may_repeat {
            return Err(error);
        }
        let message = format!("{}; the write may or may not have taken effect", error.message());
        let details = Details::new(ErrorCode::OutcomeUnknown, message);
        Ok(status(details.with_hint("check the current state before retrying")).into_http())
    }

    /// Resolves once `leader` is replaced, or its address or this manager's changes. Used to abandon a call:
    /// a leader that has lost power does not reset its connections, so the call would hang until the
    /// keep-alive timeout.
    async fn superseded(&self, leader: u64, address: &str) -> Status {
        tokio::select! {
            () = leader_replaced(self.handle.leader(), leader) => {}
            () = self.addresses.changed_from(leader, Some(address)) => {}
        }
        self.cached_link()
            .take_if(|link| link.connection.address == address);
        let message = format!("the leader is no longer at {address}");
        status(Details::new(ErrorCode::Unavailable, message).with_hint(HINT_RETRY))
    }

    /// Sends the call. The inner error means that it was sent but no response arrived.
    async fn send(
        &self,
        link: LeaderLink,
        call: &BufferedCall,
    ) -> Result<Result<Response<Body>, BoxError>, Status> {
        let head = call.forwarded_head();
        if let Some(relay) = link.relay
            && call.can_relay()
        {
            let response = relay.call(&head, call.body.clone()).await;
            let ended = || BoxError::from("the leader closed the relay stream");
            return response.transpose().map(|response| response.ok_or_else(ended));
        }
        let Connection { mut channel, address } = link.connection;
        let unreachable = |error: tonic::transport::Error| unavailable(&address, &error);
        channel.ready().await.map_err(unreachable)?;
        let request = Request::from_parts(head, Body::new(Full::new(call.body.clone())));
        Ok(channel.call(request).await.map_err(BoxError::from))
    }

    async fn link_to(&self, address: &str) -> Result<LeaderLink, Status> {
        let cached = self.cached_link().clone();
        if let Some(link) = cached.filter(|cached| cached.is_usable_for(address)) {
            return Ok(link);
        }
        let connection = self.managers.connect_to(address).await;
        let connection = connection.map_err(|error| unavailable(address, &error))?;
        let relay = RelaySender::open(connection.channel.clone()).await;
        let log_error = |status: &Status| tracing::debug!(address, %status, "relay is unavailable; forwarding writes individually");
        let link = LeaderLink {
            connection,
            relay: relay.inspect_err(log_error).ok(),
        };
        *self.cached_link() = Some(link.clone());
        Ok(link)
    }

    fn drop_link(&self) {
        *self.cached_link() = None;
    }

    /// Locks the cached link. Ignoring poisoning is safe: each update is a single assignment.
    fn cached_link(&self) -> std::sync::MutexGuard<'_, Option<LeaderLink>> {
        self.link.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Resolves once another member leads. If this member stops first, calls get time to finish: the call that
/// demoted it may still be waiting for the leader's response.
async fn leader_replaced(mut state: watch::Receiver<LeaderState>, leader: u64) {
    let replaced = state.wait_for(|state| state.leader.is_some_and(|now| now != leader));
    if replaced.await.is_err() {
        tokio::time::sleep(DRAIN_TIMEOUT).await;
    }
}

fn no_leader() -> Status {
    let message = format!(
        "this manager has had no leader for {} s: a majority of the managers must run and reach each other",
        LEADER_TIMEOUT.as_secs()
    );
    status(Details::new(ErrorCode::Unavailable, message).with_hint(
        "it may be the only one that is cut off, so run `shoal cluster info` on each manager to see its problems; one that \
         has missed a rotation of the root CA must join again; if the others are permanently lost, `shoal cluster recover` \
         continues with this one",
    ))
}

fn unavailable(address: &str, error: &dyn std::error::Error) -> Status {
    let reason = shoal_core::error_chain(error);
    let message = format!("the leader at {address} cannot be reached: {reason}");
    status(Details::new(ErrorCode::Unavailable, message).with_hint(HINT_RETRY))
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;

    #[tokio::test]
    async fn stopping_is_not_a_change_of_leader() {
        let (driver, state) = watch::channel(LeaderState::default());
        driver.send_modify(|state| state.leader = Some(1));
        drop(driver);
        assert!(leader_replaced(state.clone(), 1).now_or_never().is_none());
        assert!(leader_replaced(state, 2).now_or_never().is_some());
    }
}
