//! Judges the requests that canaries handle, by their complete responses.

use crate::{body::UploadProgress, headers, lock};
use http::{HeaderMap, Response};
use std::{
    collections::HashMap,
    sync::{Arc, Mutex},
    time::{Duration, Instant},
};

/// An open request counts as failed after this much silence from the task, unless its route sets a timeout.
const HANG_TIME: Duration = Duration::from_secs(10);

/// A client that leaves after this much silence has given up.
const GIVE_UP_TIME: Duration = Duration::from_secs(1);

/// gRPC's codes for the server's faults: unknown, deadline exceeded, unimplemented, internal, unavailable and data loss.
const GRPC_FAULTS: [&str; 6] = ["2", "4", "12", "13", "14", "15"];

/// The requests to the canaries of one pool during one update.
#[derive(Default)]
pub(crate) struct Score(Mutex<Counts>);

#[derive(Default)]
struct Counts {
    next_id: u64,
    requests: u64,
    errors: u64,
    /// The requests that wait for their task, and may hang.
    waiting: HashMap<u64, Wait>,
}

#[derive(Clone)]
struct Wait {
    since: Instant,
    upload: Option<Arc<UploadProgress>>,
}

/// One request to a canary. Dropping it records the verdict.
pub(crate) struct Trial {
    score: Arc<Score>,
    id: u64,
    upload: Option<Arc<UploadProgress>>,
    wait: Option<Wait>,
    has_own_timeout: bool,
    is_stream: bool,
    pub(crate) has_failed: bool,
}

impl Score {
    pub(crate) fn begin(
        self: Arc<Self>,
        upload: Option<Arc<UploadProgress>>,
        has_own_timeout: bool,
    ) -> Box<Trial> {
        let id = {
            let mut counts = lock(&self.0);
            counts.next_id += 1;
            counts.next_id
        };
        let mut trial = Trial {
            score: self,
            id,
            upload,
            wait: None,
            has_own_timeout,
            is_stream: false,
            has_failed: false,
        };
        trial.wait_for_task();
        Box::new(trial)
    }

    /// Returns the numbers of judged and of failed requests.
    pub(crate) fn totals(&self) -> (u64, u64) {
        let counts = lock(&self.0);
        let hanging = counts
            .waiting
            .values()
            .filter(|it| it.silence() >= HANG_TIME)
            .count() as u64;
        (counts.requests + hanging, counts.errors + hanging)
    }
}

impl Trial {
    pub(crate) fn wait_for_task(&mut self) {
        if self.wait.is_none() && !self.is_stream {
            let wait = self.wait.insert(Wait {
                since: Instant::now(),
                upload: self.upload.clone(),
            });
            if !self.has_own_timeout {
                lock(&self.score.0).waiting.insert(self.id, wait.clone());
            }
        }
    }

    pub(crate) fn receive_head<B>(&mut self, response: &Response<B>) {
        self.has_failed |= response.status().is_server_error();
        self.is_stream = headers::is_stream(response.headers());
        self.receive(Some(response.headers()));
    }

    /// Records progress of the response, with its headers or trailers.
    pub(crate) fn receive(&mut self, fields: Option<&HeaderMap>) {
        self.has_failed |= fields
            .and_then(|it| it.get("grpc-status"))
            .is_some_and(|code| GRPC_FAULTS.iter().any(|it| code == it));
        if self.wait.take().is_some() {
            lock(&self.score.0).waiting.remove(&self.id);
        }
    }
}

impl Wait {
    fn silence(&self) -> Duration {
        self.since
            .elapsed()
            .min(self.upload.as_ref().map_or(Duration::MAX, |it| it.silence()))
    }
}

impl Drop for Trial {
    fn drop(&mut self) {
        let has_failed = self.has_failed || self.wait.as_ref().is_some_and(|it| it.silence() >= GIVE_UP_TIME);
        let mut counts = lock(&self.score.0);
        counts.waiting.remove(&self.id);
        // A request that its client has cancelled at once says nothing.
        counts.requests += u64::from(has_failed || self.wait.is_none());
        counts.errors += u64::from(has_failed);
    }
}
