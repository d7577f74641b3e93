//! Orders and renews the routes' certificates while this manager is the leader.
//!
//! `shoal_core::certificates` decides what is due. Each order is stored before it is validated, so a new leader
//! resumes it instead of ordering a second certificate.

mod inspect;
mod order;
mod transport;

pub use inspect::route_certificates;

use crate::driver::{DriverHandle, wall_now};
use crate::leader_tasks::LeaderTask;
use futures::{StreamExt as _, stream::FuturesUnordered};
use order::Issuer;
use shoal_core::{certificates, request::RoutingChange};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::{Instant, MissedTickBehavior, interval};

/// The interval at which the store is compared with the clock.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The interval at which the server is asked when to renew. Let's Encrypt suggests six hours.
const ADVICE_INTERVAL: Duration = Duration::from_secs(6 * 3600);

/// Keeps the request rate far below the limits of public servers.
const MAX_CONCURRENT: usize = 4;

/// Orders and renews the certificates.
pub(crate) struct Renewals(pub(crate) DriverHandle);

impl LeaderTask for Renewals {
    const NAME: &'static str = "certificates";

    async fn lead(&self, _term: u64) {
        lead(&self.0).await;
    }
}

async fn lead(handle: &DriverHandle) {
    let issuer = &Issuer::new(handle.clone());
    let (mut jobs, mut busy) = (FuturesUnordered::new(), BTreeSet::new());
    // A new certificate counts as advised, so that no advice can cause one order after another.
    let mut advised: BTreeMap<String, Instant> = BTreeMap::new();
    let mut ticks = interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            Some(host) = jobs.next() => drop(busy.take(&host)),
            _ = ticks.tick() => {}
        }
        let (view, now) = (handle.view(), wall_now());
        if certificates::obsolete(&view, now).next().is_some() {
            drop(issuer.propose(RoutingChange::RemoveObsoleteCertificates).await);
        }
        advised.retain(|_, at| at.elapsed() < ADVICE_INTERVAL);
        for host in certificates::directory(&view)
            .into_iter()
            .flat_map(|_| certificates::hosts(&view))
        {
            let is_due = certificates::is_due(&view, host, now);
            if (is_due || !advised.contains_key(host))
                && busy.len() < MAX_CONCURRENT
                && busy.insert(host.to_owned())
            {
                advised.insert(host.to_owned(), Instant::now());
                jobs.push(issuer.run(host.to_owned(), is_due));
            }
        }
        let has_failures = view.certificates().any(|it| it.failures > 0);
        handle.metrics().record_task(Renewals::NAME, !has_failures);
    }
}
