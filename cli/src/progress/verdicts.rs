//! Asks the leader for its verdicts on one change, also across an election.
//!
//! A leader of 0.4 gives none. The same function then judges a copy of the cluster's state.

use super::watch::{self, RECONNECT_TIMEOUT, RETRY_DELAY, Watch};
use crate::{
    connect::Connection,
    response::{is_transient, is_unsupported, rpc_error},
};
use anyhow::Result;
use shoal_api::v1::{self, Kind, watch_response::Response};
use shoal_core::{
    model::Timestamp,
    report::verdict::{self, AwaitedChange, ChangeVerdict, Surroundings, Target},
    store::StoreView,
};
use std::{collections::BTreeMap, time::Duration};
use tokio::time::{Instant, sleep, timeout};

/// The interval at which a copy of the state is judged although it has not changed.
const RECHECK_INTERVAL: Duration = Duration::from_millis(250);

pub(super) struct Verdicts<'c> {
    connection: &'c Connection,
    pub(super) targets: Vec<Target>,
    /// The cluster time at which the wait began.
    pub(super) since: Option<Timestamp>,
    copy: Option<StateCopy<'c>>,
}

struct StateCopy<'c> {
    watch: Watch<'c>,
    view: StoreView,
    /// The cluster time of the last snapshot, and when that ended. Absent while a snapshot arrives.
    clock: Option<(Timestamp, Instant)>,
}

impl<'c> Verdicts<'c> {
    pub(super) fn new(connection: &'c Connection, targets: Vec<Target>, since: Option<Timestamp>) -> Self {
        Self {
            connection,
            targets,
            since,
            copy: None,
        }
    }

    /// Returns a verdict as soon as the change is decided, and otherwise after a fraction of a second.
    pub(super) async fn next(&mut self) -> Result<ChangeVerdict> {
        let verdict = loop {
            if let Some(copy) = &mut self.copy {
                let now = copy.update().await?;
                let change = AwaitedChange {
                    targets: self.targets.clone(),
                    since: *self.since.get_or_insert(now),
                };
                break verdict::judge(&Surroundings::new(&copy.view, &BTreeMap::new(), now), &change);
            }
            match self.ask().await {
                Ok(response) => {
                    self.since = Some(Timestamp(response.since));
                    break response.try_into()?;
                }
                Err(status) if is_unsupported(&status) => {
                    self.copy = Some(StateCopy::open(self.connection).await?);
                }
                Err(status) => return Err(rpc_error(status)),
            }
        };
        // The leader no longer knows the name of a service that is removed.
        let names = BTreeMap::from_iter(
            verdict
                .services
                .iter()
                .map(|progress| (&progress.service, &progress.name)),
        );
        for target in self.targets.iter_mut().filter(|target| target.name.is_empty()) {
            target
                .name
                .extend(names.get(&target.service).map(|name| name.as_str()));
        }
        Ok(verdict)
    }

    async fn ask(&self) -> Result<v1::ChangeVerdict, tonic::Status> {
        let request = v1::AwaitedChange {
            targets: self.targets.iter().cloned().map(Into::into).collect(),
            since: self.since.map(|since| since.0),
        };
        let mut lost_at = None;
        loop {
            match self.connection.problems().await_change(request.clone()).await {
                Err(status)
                    if is_transient(&status)
                        && lost_at.get_or_insert_with(Instant::now).elapsed() < RECONNECT_TIMEOUT =>
                {
                    sleep(RETRY_DELAY).await;
                }
                result => return result.map(tonic::Response::into_inner),
            }
        }
    }
}

impl<'c> StateCopy<'c> {
    async fn open(connection: &'c Connection) -> Result<Self> {
        let kinds = [Kind::Node, Kind::Stack, Kind::Service, Kind::Revision, Kind::Task];
        let request = v1::WatchRequest {
            kinds: kinds.map(Into::into).to_vec(),
            snapshot: true,
            ..v1::WatchRequest::default()
        };
        Ok(Self {
            watch: Watch::open(connection, request).await?,
            view: StoreView::default(),
            clock: None,
        })
    }

    /// Waits for a complete state that is newer than the last one, or for a short time. Returns the cluster time.
    async fn update(&mut self) -> Result<Timestamp> {
        loop {
            // A timeout would restart the attempts to reconnect.
            let limit = if self.watch.is_connected() {
                RECHECK_INTERVAL
            } else {
                Duration::MAX
            };
            if let Ok(response) = timeout(limit, self.watch.next_response()).await {
                let response = response?;
                match &response.response {
                    Some(Response::SnapshotEnd(end)) => {
                        self.clock = Some((Timestamp(end.now), Instant::now()));
                    }
                    Some(Response::Resync(_)) => self.clock = None,
                    _ => {}
                }
                watch::mirror(&mut self.view, response)?;
            }
            if let Some((then, at)) = self.clock
                && self.watch.is_connected()
            {
                return Ok(then.after(at.elapsed()));
            }
        }
    }
}
