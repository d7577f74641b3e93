//! The state of a client's connection, and the deadline by which it must make progress.
//!
//! Limits apply to silence, never to the total time, so uploads and streams may last indefinitely.

use crate::{control::Proxy, lock, peer::Peer};
use http::HeaderValue;
use std::{
    net::IpAddr,
    sync::{Arc, Mutex},
    time::Duration,
};
use tokio::{
    sync::OwnedSemaphorePermit,
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;

/// The time for the TLS handshake and the first request's headers.
pub(crate) const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The time for each later request's headers. It exceeds the 60 s for which load balancers keep idle connections.
const IDLE_TIMEOUT: Duration = Duration::from_secs(75);

/// A deadline that was brought forward is noticed within this time.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

pub(crate) struct Client {
    pub(crate) proxy: Arc<Proxy>,
    pub(crate) peer: Peer,
    pub(crate) address: IpAddr,
    pub(crate) address_text: HeaderValue,
    pub(crate) is_tls: bool,
    pub(crate) deadline: Deadline,
    /// Cancelled when the client should close this connection.
    pub(crate) closing: CancellationToken,
    requests: Mutex<Requests>,
    _permit: OwnedSemaphorePermit,
}

#[derive(Default)]
struct Requests {
    open: usize,
    /// Those without a response so far. They have time limits of their own.
    unanswered: usize,
}

/// A point in time that is cheap to move, because no timer is reset.
pub(crate) struct Deadline(Mutex<Instant>);

impl Client {
    pub(crate) fn new(
        proxy: Arc<Proxy>,
        (peer, address): (Peer, IpAddr),
        is_tls: bool,
        permit: OwnedSemaphorePermit,
    ) -> Self {
        let address = address.to_canonical();
        Self {
            closing: proxy.closing(),
            proxy,
            peer,
            address,
            address_text: address.to_string().try_into().expect("an address is ASCII"),
            is_tls,
            deadline: Deadline::after(FIRST_REQUEST_TIMEOUT),
            requests: Mutex::default(),
            _permit: permit,
        }
    }

    pub(crate) fn begin_request(&self) {
        let mut requests = lock(&self.requests);
        requests.open += 1;
        requests.unanswered += 1;
    }

    /// Records the start of a response, which may be silent for `timeout`.
    pub(crate) fn begin_response(&self, timeout: Duration) {
        let mut requests = lock(&self.requests);
        requests.unanswered -= 1;
        match requests.open {
            1 => self.deadline.reset(timeout),
            _ => self.deadline.extend(timeout),
        }
    }

    pub(crate) fn end_response(&self) {
        let mut requests = lock(&self.requests);
        requests.open -= 1;
        if requests.open == 0 {
            self.deadline.reset(IDLE_TIMEOUT);
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        lock(&self.requests).open == 0
    }

    /// Runs `work`, unless the connection's deadline passes first.
    pub(crate) async fn unless_silent<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let silence = async {
            loop {
                self.deadline.passed().await;
                let requests = lock(&self.requests);
                if requests.unanswered > 0 {
                    self.deadline.extend(RECHECK_INTERVAL);
                } else if self.deadline.remaining().is_none() {
                    return;
                }
            }
        };
        tokio::select! {
            biased;
            result = work => Some(result),
            () = silence => None,
        }
    }
}

impl Deadline {
    pub(crate) fn after(delay: Duration) -> Self {
        Self(Mutex::new(Instant::now() + delay))
    }

    /// Makes the deadline at least `delay` away.
    pub(crate) fn extend(&self, delay: Duration) {
        let mut at = lock(&self.0);
        *at = (*at).max(Instant::now() + delay);
    }

    pub(crate) fn time_left(&self) -> Duration {
        *lock(&self.0) - Instant::now()
    }

    pub(crate) async fn passed(&self) {
        while let Some(next) = self.remaining() {
            sleep_until(next).await;
        }
    }

    fn reset(&self, delay: Duration) {
        *lock(&self.0) = Instant::now() + delay;
    }

    /// Returns when to look again, or `None` if the deadline has passed.
    fn remaining(&self) -> Option<Instant> {
        let at = *lock(&self.0);
        let now = Instant::now();
        (at > now).then(|| at.min(now + RECHECK_INTERVAL))
    }
}
