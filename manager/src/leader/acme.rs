//! Orders and renews the routes' certificates while this manager is the leader.
//!
//! `shoal_core::routing::certificates` decides what is due. Each order is stored before it is validated, so a new leader
//! resumes it instead of ordering a second certificate.

mod account;
mod dns;
mod inspect;
mod order;
mod transport;

pub use inspect::route_certificates;

use crate::driver::{DriverHandle, wall_now};
use crate::leader::LeaderTask;
use futures::{StreamExt as _, stream::FuturesUnordered};
use order::Issuer;
use shoal_core::{
    model::{RoutingOptions, syntax::decode},
    request::RoutingChange,
    routing::{certificates, routes},
    store::StoreView,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::time::{Instant, MissedTickBehavior, interval};
use tower::BoxError;

/// The interval at which the store is compared with the clock.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The longest interval at which the server is asked when to renew. Let's Encrypt suggests six hours.
const ADVICE_INTERVAL: Duration = Duration::from_secs(6 * 3600);

/// The shortest interval, and the first after an order.
const MIN_ADVICE_INTERVAL: Duration = Duration::from_secs(60);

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
    let mut jobs = FuturesUnordered::new();
    let mut busy = BTreeSet::new();
    // When to ask for advice next, and when each host was last ordered.
    let mut advised = BTreeMap::<String, Instant>::new();
    let mut ordered = BTreeMap::<String, Instant>::new();
    let mut email = None;
    let mut ticks = interval(POLL_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            Some((host, pause)) = jobs.next() => {
                busy.remove(&host);
                if let Some(pause) = pause {
                    advised.insert(host, Instant::now() + MIN_ADVICE_INTERVAL.max(pause).min(ADVICE_INTERVAL));
                }
            }
            _ = ticks.tick() => {}
        }
        let view = handle.view();
        let now = wall_now();
        if certificates::obsolete(&view, now).next().is_some() {
            drop(issuer.propose(RoutingChange::RemoveObsoleteCertificates).await);
        }
        advised.retain(|_, at| *at > Instant::now());
        ordered.retain(|_, at| at.elapsed() < ADVICE_INTERVAL);
        // Asking for advice also passes a new contact on.
        if std::mem::replace(
            &mut email,
            view.cluster().map(|it| it.spec.routing.acme_email.clone()),
        ) != email
        {
            advised.clear();
        }
        for host in certificates::directory(&view)
            .into_iter()
            .flat_map(|_| certificates::hosts(&view))
        {
            let is_due = certificates::is_due(&view, host, now);
            if (is_due || !advised.contains_key(host))
                && busy.len() < MAX_CONCURRENT
                && busy.insert(host.to_owned())
            {
                // After a second order the server is not asked soon, so that no advice causes one order after another.
                let is_first_order = is_due && ordered.insert(host.to_owned(), Instant::now()).is_none();
                advised.insert(
                    host.to_owned(),
                    Instant::now()
                        + if is_first_order {
                            MIN_ADVICE_INTERVAL
                        } else {
                            ADVICE_INTERVAL
                        },
                );
                jobs.push(issuer.run(host.to_owned(), is_due));
            }
        }
        let has_failures = view.certificates().any(|it| it.failures > 0);
        handle.metrics().record_task(Renewals::NAME, !has_failures);
    }
}

/// Checks that the secrets which new settings name hold usable keys.
pub(crate) fn check_keys(view: &StoreView, options: &RoutingOptions) -> Result<(), BoxError> {
    if view
        .cluster()
        .is_some_and(|it| it.spec.routing.options == *options)
    {
        return Ok(());
    }
    if !options.dns_key.is_empty() {
        dns::signer(view, options)?;
    }
    account::binding(view, options).map(drop)
}

fn secret_text(view: &StoreView, name: &str) -> Result<String, BoxError> {
    // The name is not quoted, because it may be the key by mistake.
    let content = routes::secret(view, name)
        .ok_or("expected the name of a secret that holds the key; see `shoal secret create`")?;
    Ok(decode(content.bytes())?.trim().to_owned())
}
