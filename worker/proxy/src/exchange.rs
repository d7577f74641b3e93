//! One request from its headers to the end of its response. Dropping it records the request and frees its resources.

use crate::{
    access_log::Entry,
    backend::Lease,
    body::Cutoff,
    client::Client,
    in_flight::Admission,
    table::{DEFAULT_TIMEOUT, Route},
    trial::Trial,
};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

/// The status that is recorded if the client leaves before the response, as in nginx.
const CLIENT_LEFT: u16 = 499;

pub(crate) struct Exchange {
    pub(crate) client: Arc<Client>,
    pub(crate) route: Option<Arc<Route>>,
    pub(crate) lease: Option<Lease>,
    /// Set if the task is a canary.
    pub(crate) trial: Option<Box<Trial>>,
    pub(crate) cutoff: Option<Cutoff>,
    /// The request's place among those of its pool.
    pub(crate) admission: Option<Admission>,
    /// Set if the access log is on.
    pub(crate) entry: Option<Box<Entry>>,
    pub(crate) error: Option<&'static str>,
    started: Instant,
    status: Option<u16>,
}

impl Exchange {
    pub(crate) fn begin(client: Arc<Client>) -> Box<Self> {
        client.begin_request();
        Box::new(Self {
            client,
            route: None,
            lease: None,
            trial: None,
            cutoff: None,
            admission: None,
            entry: None,
            error: None,
            started: Instant::now(),
            status: None,
        })
    }

    pub(crate) fn set_route(&mut self, route: &Arc<Route>) {
        route.metrics.in_flight.inc();
        self.route = Some(Arc::clone(route));
    }

    pub(crate) fn begin_response(&mut self, status: u16) {
        self.status = Some(status);
        self.client.begin_response(self.timeout());
        if let Some(route) = &self.route {
            let is_canary = self.lease.as_ref().is_some_and(|lease| lease.backend.is_canary);
            route.metrics.record(status, is_canary, self.started.elapsed());
        }
    }

    /// Records progress of the response's body.
    pub(crate) fn add_bytes(&mut self, count: usize) {
        self.client.deadline.extend(self.timeout());
        if let Some(entry) = &mut self.entry {
            entry.bytes += count;
        }
    }

    pub(crate) fn blame_task(&mut self, error: &'static str) {
        self.error = Some(error);
        if let Some(trial) = &mut self.trial {
            trial.has_failed = true;
        }
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.route
            .as_ref()
            .map_or(DEFAULT_TIMEOUT, |route| route.timeout())
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        if self.status.is_none() {
            self.begin_response(CLIENT_LEFT);
        }
        self.client.end_response();
        if let Some(route) = &self.route {
            route.metrics.in_flight.dec();
        }
        if let Some(mut entry) = self.entry.take() {
            (entry.status, entry.error) = (self.status, self.error);
            entry.seconds = self.started.elapsed().as_secs_f32();
            entry.service = self.route.as_ref().map(|route| route.service.clone());
            entry.task = self.lease.as_ref().map(|lease| lease.backend.address);
            self.client.proxy.access_log.write(entry);
        }
    }
}
