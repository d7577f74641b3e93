//! Calls that only the leader can answer: answered here if this member leads, else passed on to the one that does.
//!
//! While there is no leader, or it changes, a call is tried again, unless it may have taken effect already and could take
//! effect twice. A call is passed on once at most: whoever gets it answers, be it that it does not lead either.

use super::{here, relay::Passage};
use crate::{
    access::{Caller, ON_BEHALF_OF},
    driver::{Handle, LeaderState},
    transport::Addresses,
};
use bytes::Bytes;
use futures::FutureExt as _;
use http::{HeaderValue, Request, Response, header::HOST, request::Parts};
use http_body_util::{BodyExt as _, Full, Limited};
use shoal_api::{
    access::{FIRST_TRY, is_write, may_repeat},
    call::{Connection, Managers},
    convert::{Details, HINT_RETRY, details_of, status},
    limits::MAX_MESSAGE_BYTES,
    v1::ErrorCode,
};
use std::{
    convert::Infallible,
    pin::pin,
    sync::{Mutex, PoisonError},
    time::Duration,
};
use tokio::time::{Instant, timeout};
use tonic::{Status, body::Body};
use tower::{BoxError, Service, ServiceExt as _};

/// Several elections, and the start of a manager.
const PATIENCE: Duration = Duration::from_secs(10);

/// Between tries while nothing changes: the leader may be known here before it knows itself.
const AGAIN: Duration = Duration::from_millis(50);

/// What gRPC puts before a message: whether it is compressed, and its length.
const FRAME_BYTES: usize = 5;

#[derive(Debug)]
pub(crate) struct Leader {
    raft_id: u64,
    handle: Handle,
    managers: Managers,
    addresses: Addresses,
    /// To the last leader; used for as long as it leads.
    way: Mutex<Option<Way>>,
}

/// The ways to one leader.
#[derive(Clone, Debug)]
struct Way {
    connection: Connection,
    /// For writes, which share a stream. A leader of an earlier release has none.
    passage: Option<Passage>,
}

impl Way {
    /// A write must not be put on a stream that has ended: nobody could tell whether it had taken effect.
    fn leads_to(&self, address: &str) -> bool {
        self.connection.address == address && !self.passage.as_ref().is_some_and(Passage::has_ended)
    }
}

/// A call that can be made again.
struct Question {
    head: Parts,
    body: Bytes,
    may_repeat: bool,
}

impl Question {
    async fn read(request: Request<Body>) -> Result<Self, Status> {
        let (head, body) = request.into_parts();
        let body = Limited::new(body, MAX_MESSAGE_BYTES + FRAME_BYTES)
            .collect()
            .await;
        let body = body.map_err(|error| {
            let message = format!(
                "the request could not be read ({error}); at most {MAX_MESSAGE_BYTES} bytes are taken"
            );
            status(Details::of(ErrorCode::TooLarge, message))
        })?;
        let body = body.to_bytes();
        let may_repeat = match body.split_at_checked(FRAME_BYTES) {
            Some(([0, ..], message)) => may_repeat(head.uri.path(), message),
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

    /// The head of the same call for another manager, with the name of who made it.
    fn on_behalf(&self) -> Parts {
        let mut head = self.head.clone();
        let caller = head.extensions.remove::<Caller>();
        let peer = caller.map(|caller| caller.peer.to_text()).unwrap_or_default();
        head.headers.remove(HOST);
        // A name has no characters that a header could not take.
        let peer = HeaderValue::try_from(peer).unwrap_or(HeaderValue::from_static(""));
        head.headers.insert(ON_BEHALF_OF, peer);
        head
    }

    fn may_share(&self) -> bool {
        is_write(self.head.uri.path()) && Passage::takes(&self.body)
    }

    /// The answer, or why the call must be made again.
    fn judge(&self, answer: Response<Body>) -> Result<Response<Body>, Status> {
        let error =
            Status::from_header_map(answer.headers()).filter(|status| status.code() != tonic::Code::Ok);
        let Some(error) = error else { return Ok(answer) };
        match details_of(&error).code() {
            ErrorCode::NotLeader => Err(error),
            ErrorCode::OutcomeUnknown | ErrorCode::Unavailable if self.may_repeat => Err(error),
            _ => Ok(answer),
        }
    }
}

impl Leader {
    pub(crate) fn new(raft_id: u64, handle: Handle, managers: Managers, addresses: Addresses) -> Self {
        Self {
            raft_id,
            handle,
            managers,
            addresses,
            way: Mutex::new(None),
        }
    }

    pub(super) async fn ask<S>(&self, inner: S, request: Request<Body>) -> Response<Body>
    where
        S: Service<Request<Body>, Response = Response<Body>, Error = Infallible> + Clone,
    {
        let mut question = match Question::read(request).await {
            Ok(question) => question,
            Err(refusal) => return refusal.into_http(),
        };
        let mut leader = self.handle.leader();
        let until = Instant::now() + PATIENCE;
        loop {
            let state = *leader.borrow_and_update();
            let answer = if state.established {
                question.judge(here(inner.clone(), question.request()).await)
            } else {
                self.pass_on(state, &question).await
            };
            let reason = match answer {
                Ok(answer) => return answer,
                Err(reason) if Instant::now() >= until => return reason.into_http(),
                Err(reason) => reason,
            };
            tracing::debug!(reason = reason.message(), "a call for the leader is tried again");
            question.head.headers.remove(FIRST_TRY);
            if let Ok(Err(_ended)) = timeout(AGAIN, leader.changed()).await {
                return reason.into_http();
            }
        }
    }

    /// Asks another manager; an error means that it is worth trying again.
    async fn pass_on(&self, state: LeaderState, question: &Question) -> Result<Response<Body>, Status> {
        let other = state.leader.filter(|leader| *leader != self.raft_id);
        let Some((leader, address)) = other.and_then(|leader| Some((leader, self.addresses.of(leader)?)))
        else {
            return Err(no_leader());
        };
        let mut superseded = pin!(self.superseded(leader, &address));
        let way = tokio::select! {
            way = self.way_to(&address) => way?,
            reason = &mut superseded => return Err(reason),
        };
        let passed = tokio::select! {
            passed = self.pass_by(way, question) => passed?,
            reason = superseded, if question.may_repeat => return Err(reason),
        };
        let error = match passed {
            Ok(answer) => return question.judge(answer),
            Err(error) => error,
        };
        self.forget_way();
        let error = unavailable(&address, error.as_ref());
        if question.may_repeat {
            return Err(error);
        }
        let message = format!("{}; the write may or may not have taken effect", error.message());
        let details = Details::of(ErrorCode::OutcomeUnknown, message);
        Ok(status(details.with_hint("look before you ask again")).into_http())
    }

    /// Returns once another member leads, or either end has a new address. A leader that has lost power resets no
    /// connection, so a call to it would wait for the keep-alive.
    async fn superseded(&self, leader: u64, address: &str) -> Status {
        let mut state = self.handle.leader();
        let replaced = state.wait_for(|state| state.leader.is_some_and(|now| now != leader));
        tokio::select! {
            () = replaced.map(drop) => {}
            () = self.addresses.changed_from(leader, Some(address)) => {}
        }
        self.kept().take_if(|way| way.connection.address == address);
        let message = format!("the leader is no longer at {address}");
        status(Details::of(ErrorCode::Unavailable, message).with_hint(HINT_RETRY))
    }

    /// The answer, or why there is none although the call was sent.
    async fn pass_by(
        &self,
        way: Way,
        question: &Question,
    ) -> Result<Result<Response<Body>, BoxError>, Status> {
        let head = question.on_behalf();
        if let Some(passage) = way.passage.filter(|_| question.may_share()) {
            let answer = passage.ask(&head, question.body.clone()).await;
            let ended = || BoxError::from("it ended the stream of writes");
            return answer.transpose().map(|answer| answer.ok_or_else(ended));
        }
        let Connection { mut channel, address } = way.connection;
        let unreachable = |error: tonic::transport::Error| unavailable(&address, &error);
        channel.ready().await.map_err(unreachable)?;
        let request = Request::from_parts(head, Body::new(Full::new(question.body.clone())));
        Ok(channel.call(request).await.map_err(BoxError::from))
    }

    async fn way_to(&self, address: &str) -> Result<Way, Status> {
        let kept = self.kept().clone();
        if let Some(way) = kept.filter(|kept| kept.leads_to(address)) {
            return Ok(way);
        }
        let connection = self.managers.connect_to(address).await;
        let connection = connection.map_err(|error| unavailable(address, &error))?;
        let passage = Passage::open(connection.channel.clone()).await;
        let refused = |status: &Status| tracing::debug!(address, %status, "writes are passed on one by one");
        let way = Way {
            connection,
            passage: passage.inspect_err(refused).ok(),
        };
        *self.kept() = Some(way.clone());
        Ok(way)
    }

    fn forget_way(&self) {
        *self.kept() = None;
    }

    /// What is inside is whole whatever its last holder did: a change is one assignment.
    fn kept(&self) -> std::sync::MutexGuard<'_, Option<Way>> {
        self.way.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn no_leader() -> Status {
    let message = format!(
        "the cluster has had no leader for {} s: a majority of the managers must run and reach each other",
        PATIENCE.as_secs()
    );
    status(
        Details::of(ErrorCode::Unavailable, message)
            .with_hint(
                "`shoal cluster info` on each of them says what it lacks; if the others are lost for good, `shoal cluster recover` \
                 goes on with this one",
            ),
    )
}

fn unavailable(address: &str, error: &dyn std::error::Error) -> Status {
    let mut reason = error.to_string();
    let mut source = error.source();
    while let Some(error) = source {
        reason.push_str(&format!(": {error}"));
        source = error.source();
    }
    let message = format!("the leader at {address} cannot be reached: {reason}");
    status(Details::of(ErrorCode::Unavailable, message).with_hint(HINT_RETRY))
}
