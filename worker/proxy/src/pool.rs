//! The tasks behind one port of a service: selects one for each request, and holds requests while there is none.

use crate::{
    backend::{Backend, Lease, REFUSED_PAUSE},
    body::Refusal,
    in_flight::{Admission, InFlight},
    lock,
    trial::Score,
};
use http::StatusCode;
use rand::seq::IndexedRandom as _;
use ring::hmac;
use shoal_core::model::{HttpRoute, RouteProtocol, ServiceId, Slot, Timestamp};
use shoal_http_protocol::{CanaryCount, RoutedService, RoutedTask};
use std::{
    collections::HashMap,
    net::IpAddr,
    sync::{Arc, Mutex, OnceLock},
    time::Duration,
};
use tokio::{
    sync::{Notify, Semaphore, SemaphorePermit},
    time::{Instant, timeout},
};

/// How long a request waits for a task, and how many requests may wait.
const MAX_HOLD: Duration = Duration::from_secs(30);
const MAX_HELD: usize = 1_000;

/// The further time that a request waits while a task stops, since its replacement may start only afterwards.
const MAX_HOLD_FOR_STOP: Duration = Duration::from_secs(300);

const OVERLOADED: Refusal = Refusal(
    StatusCode::SERVICE_UNAVAILABLE,
    "too many requests wait for the service",
);

pub(crate) struct Pool {
    port: u16,
    protocol: RouteProtocol,
    pub(crate) cookie_name: String,
    members: Mutex<Members>,
    changed: Notify,
    /// Closed when the pool has no route any more.
    held: Semaphore,
    /// Takes over the held requests after the routes have moved to another port.
    successor: OnceLock<Arc<Self>>,
    pub(crate) requests: InFlight,
    starved: Arc<Notify>,
}

#[derive(Default)]
struct Members {
    service: Option<Arc<RoutedService>>,
    /// Includes the draining backends.
    by_address: HashMap<IpAddr, Arc<Backend>>,
    by_cookie: HashMap<String, Arc<Backend>>,
    regular: Vec<Arc<Backend>>,
    /// The backends that receive `weight` percent of the requests.
    weighted: Vec<Arc<Backend>>,
    weight: u32,
    has_draining: bool,
    /// Whether a request has had to wait for these members. Only the first one notifies the daemon.
    has_starved: bool,
    /// The canaries' requests, and the start of their update.
    score: Option<(Timestamp, Arc<Score>)>,
}

impl Pool {
    pub(crate) fn new(service: &ServiceId, route: &HttpRoute, starved: Arc<Notify>) -> Self {
        Self {
            port: route.port,
            protocol: route.protocol,
            cookie_name: format!("shoal-{:.8}", keyed_hash(service, "name")),
            members: Mutex::default(),
            changed: Notify::new(),
            held: Semaphore::new(MAX_HELD),
            successor: OnceLock::new(),
            requests: InFlight::default(),
            starved,
        }
    }

    pub(crate) fn update(&self, service: &Arc<RoutedService>) {
        let mut members = lock(&self.members);
        if members.service.as_ref() == Some(service) {
            return;
        }
        let old = std::mem::take(&mut *members);
        let weight = service.canary.and_then(|canary| canary.weight);
        (members.service, members.weight) = (Some(Arc::clone(service)), weight.unwrap_or(0));
        members.score = service.canary.map(|canary| {
            old.score
                .filter(|(since, _)| *since == canary.since)
                .unwrap_or((canary.since, Arc::default()))
        });
        let is_empty = service.tasks.iter().all(|task| task.draining);
        members.has_draining = service.tasks.iter().any(|task| task.draining);
        for task in &service.tasks {
            let known = old.by_address.get(&task.address).filter(|it| {
                task.draining
                    || (!it.draining.is_cancelled()
                        && (it.address, it.protocol) == task.target(self.port, self.protocol))
            });
            let backend = known
                .cloned()
                .unwrap_or_else(|| self.new_backend(&service.id, task));
            if is_empty {
                backend.awaited.cancel();
            }
            members.by_address.insert(task.address, Arc::clone(&backend));
            let canary_weight = if backend.is_canary { weight } else { None };
            match canary_weight {
                _ if task.draining => backend.drain(),
                Some(0) => {}
                share => {
                    members
                        .by_cookie
                        .insert(backend.cookie.clone(), Arc::clone(&backend));
                    if share.is_some() {
                        members.weighted.push(backend);
                    } else {
                        members.regular.push(backend);
                    }
                }
            }
        }
        for (_, backend) in old
            .by_address
            .iter()
            .filter(|(address, _)| !members.by_address.contains_key(address))
        {
            backend.drain();
            backend.gone.cancel();
        }
        self.changed.notify_waiters();
    }

    /// Passes the held requests to `successor` or refuses them, and lets the others finish.
    pub(crate) fn close(&self, successor: Option<Arc<Self>>) {
        if let Some(successor) = successor {
            self.successor.get_or_init(|| successor);
        }
        self.held.close();
        lock(&self.members)
            .by_address
            .values()
            .for_each(|backend| backend.drain());
    }

    pub(crate) fn close_idle(&self) {
        lock(&self.members)
            .by_address
            .values()
            .for_each(|backend| backend.close_idle());
    }

    /// Returns whether no task receives new requests.
    pub(crate) fn is_empty(&self) -> bool {
        lock(&self.members).by_cookie.is_empty()
    }

    pub(crate) fn admit(&self) -> Result<Admission, Refusal> {
        self.requests.admit().ok_or(OVERLOADED)
    }

    /// Returns a connection to a task, preferably the one that the sticky `cookie` names.
    pub(crate) async fn lease(
        &self,
        cookie: Option<&str>,
        host: &[u8],
        is_repeatable: bool,
    ) -> Result<Lease, Refusal> {
        let start = Instant::now();
        let mut place = None;
        let mut now = start;
        let mut deadline = start + MAX_HOLD;
        while now < deadline {
            if let Some(successor) = self.successor.get() {
                return Box::pin(successor.lease(cookie, host, is_repeatable)).await;
            }
            let selected = lock(&self.members).select(cookie, now);
            if let Some(backend) = selected {
                if let Some(lease) = backend.lease(host, is_repeatable, now).await {
                    return Ok(lease);
                }
            } else if self.held.is_closed() {
                // The pool may have been closed since the check above.
                if self.successor.get().is_none() {
                    break;
                }
            } else {
                if place.is_none() {
                    place = Some(self.hold()?);
                }
                if lock(&self.members).has_draining && now - start < MAX_HOLD_FOR_STOP {
                    deadline = now + MAX_HOLD;
                }
                let _elapsed = timeout(REFUSED_PAUSE, self.changed.notified()).await;
            }
            now = Instant::now();
        }
        Err(Refusal(
            StatusCode::SERVICE_UNAVAILABLE,
            "no task of the service accepts connections",
        ))
    }

    /// Returns the service's name and the report if a task keeps refusing connections, and tries that task again.
    pub(crate) fn problem(&self) -> Option<(String, String)> {
        let members = lock(&self.members);
        let name = &members.service.as_ref()?.name;
        let port = self.port;
        members
            .by_cookie
            .values()
            .find(|backend| backend.is_unreachable())
            .inspect(|backend| backend.recheck())
            .map(|it| {
                if it.protocol == RouteProtocol::Https {
                    " with TLS 1.2 or 1.3"
                } else {
                    ""
                }
            })
            .map(|how| {
                (
                    name.clone(),
                    shoal_core::model::reason_texts::describe_unreachable(name, port) + how,
                )
            })
    }

    pub(crate) fn held(&self) -> usize {
        MAX_HELD - self.held.available_permits()
    }

    /// Returns the score that a backend's requests count towards, if it is a canary.
    pub(crate) fn score(&self, backend: &Backend) -> Option<Arc<Score>> {
        backend
            .is_canary
            .then(|| Some(Arc::clone(&lock(&self.members).score.as_ref()?.1)))?
    }

    pub(crate) fn canary_count(&self) -> Option<CanaryCount> {
        let members = lock(&self.members);
        let ((since, score), service) = members.score.as_ref().zip(members.service.as_ref())?;
        let (requests, errors) = score.totals();
        (requests > 0).then(|| CanaryCount {
            service: service.id.clone(),
            since: *since,
            requests,
            errors,
        })
    }

    /// Takes a place among the requests that wait for a task.
    fn hold(&self) -> Result<SemaphorePermit<'_>, Refusal> {
        let place = self.held.try_acquire().or(Err(OVERLOADED))?;
        if !std::mem::replace(&mut lock(&self.members).has_starved, true) {
            self.starved.notify_one();
        }
        Ok(place)
    }

    fn new_backend(&self, service: &ServiceId, task: &RoutedTask) -> Arc<Backend> {
        let (address, protocol) = task.target(self.port, self.protocol);
        let slot = &task.slot;
        let cookie = match slot {
            Slot::Replica(number) => keyed_hash(service, &number.to_string()),
            Slot::Node(node) => keyed_hash(service, node.as_str()),
        };
        Arc::new(Backend::new(address, protocol, cookie, slot.is_canary()))
    }
}

impl Members {
    fn select(&self, cookie: Option<&str>, now: Instant) -> Option<Arc<Backend>> {
        let sticky = cookie
            .and_then(|cookie| self.by_cookie.get(cookie))
            .filter(|it| it.load(now).is_some());
        let balanced = || {
            let wants_canary = self.regular.is_empty() || rand::random_range(0..100) < self.weight;
            let canary = wants_canary.then(|| less_busy(&self.weighted, now)).flatten();
            canary.or_else(|| less_busy(&self.regular, now))
        };
        sticky.or_else(balanced).cloned()
    }
}

/// Returns the less busy of two random backends or, if both are paused, the least busy of all.
fn less_busy(backends: &[Arc<Backend>], now: Instant) -> Option<&Arc<Backend>> {
    fn least<'a>(backends: impl Iterator<Item = &'a Arc<Backend>>, now: Instant) -> Option<&'a Arc<Backend>> {
        let loads = backends.filter_map(|backend| Some((backend.load(now)?, backend)));
        loads.min_by_key(|(load, _)| *load).map(|(_, backend)| backend)
    }
    let pair = backends.choose_multiple(&mut rand::rng(), 2);
    least(pair, now).or_else(|| least(backends.iter(), now))
}

/// Returns a value that is the same on every node and tells a client nothing. The service's random ID is the key.
fn keyed_hash(service: &ServiceId, text: &str) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, service.as_str().as_bytes());
    hex::encode(&hmac::sign(&key, text.as_bytes()).as_ref()[..8])
}
