//! Limits a pool's requests in flight, and measures their number for the autoscaler.
//!
//! The number is integrated over time, so that a sample also reflects the requests that began and ended before it.

use crate::lock;
use std::{
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

/// Half of the proxy's connections, so that a service that hangs leaves room for the others.
const MAX_REQUESTS: u32 = 10_000;

#[derive(Default)]
pub(crate) struct InFlight(Arc<Mutex<Counter>>);

/// Counts one request until it is dropped.
pub(crate) struct Admission(Arc<Mutex<Counter>>);

#[derive(Default)]
struct Counter {
    requests: u32,
    total: Duration,
    updated: Option<Instant>,
}

impl InFlight {
    /// Admits a request unless the limit is reached.
    pub(crate) fn admit(&self) -> Option<Admission> {
        let mut counter = lock(&self.0);
        (counter.requests < MAX_REQUESTS).then(|| {
            counter.advance().requests += 1;
            Admission(Arc::clone(&self.0))
        })
    }

    pub(crate) fn count(&self) -> u32 {
        lock(&self.0).requests
    }

    /// Returns the sum of the durations of all requests, including the unfinished ones.
    pub(crate) fn total_micros(&self) -> u64 {
        lock(&self.0)
            .advance()
            .total
            .as_micros()
            .try_into()
            .unwrap_or_default()
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        lock(&self.0).advance().requests -= 1;
    }
}

impl Counter {
    fn advance(&mut self) -> &mut Self {
        let now = Instant::now();
        self.total += (now - self.updated.replace(now).unwrap_or(now)) * self.requests;
        self
    }
}
