//! Applies a route's allow list, rate limit and limit on the announced size of a body.

use crate::{
    body::{Content, Refusal},
    exchange::Exchange,
    lock,
};
use governor::{DefaultDirectRateLimiter, Quota, RateLimiter, clock::Clock as _};
use http::{Response, StatusCode, header};
use lru::LruCache;
use shoal_core::model::HttpRoute;
use std::{
    hash::{BuildHasher as _, RandomState},
    net::{IpAddr, Ipv6Addr},
    num::NonZero,
    sync::Mutex,
    time::Duration,
};

pub(crate) const TOO_LARGE: Refusal = Refusal(
    StatusCode::PAYLOAD_TOO_LARGE,
    "the body exceeds the route's limit",
);
const TOO_FAST: Refusal = Refusal(
    StatusCode::TOO_MANY_REQUESTS,
    "the client exceeds the route's rate limit",
);

/// The number of pairs of client and route that are remembered, in about 12 MB. The least recent one starts afresh.
const MAX_CLIENTS: usize = 100_000;

/// The clients' remaining requests, by a keyed hash of the client, the route and its limit.
pub(crate) struct Rates {
    hasher: RandomState,
    clients: Mutex<LruCache<u64, DefaultDirectRateLimiter>>,
}

/// Returns the response to a request that a limit stops. `length` is the least size of its body.
pub(crate) fn check(
    exchange: &mut Exchange,
    route: &HttpRoute,
    client: IpAddr,
    length: u64,
) -> Option<Response<Content>> {
    let options = &route.options;
    let mut wait = None;
    let refusal = if !options.allow.is_empty() && !options.allow.iter().any(|it| it.contains(&client)) {
        Refusal(StatusCode::FORBIDDEN, "the route does not allow this address")
    } else if options.max_body.is_some_and(|limit| length > limit.0) {
        TOO_LARGE
    } else {
        wait = Some(exchange.client.proxy.rates.delay(route, client)?);
        TOO_FAST
    };
    exchange.error = Some(refusal.1);
    let mut response = refusal.into_response();
    response
        .headers_mut()
        .extend(wait.map(|it| (header::RETRY_AFTER, (it.as_secs() + 1).into())));
    Some(response)
}

impl Default for Rates {
    fn default() -> Self {
        // A bounded cache would allocate its whole table at once.
        Self {
            hasher: RandomState::new(),
            clients: Mutex::new(LruCache::unbounded()),
        }
    }
}

impl Rates {
    /// Counts a request, or returns how long the client must wait.
    fn delay(&self, route: &HttpRoute, client: IpAddr) -> Option<Duration> {
        let interval = route.options.rate_interval?;
        let burst = NonZero::new(route.options.rate_burst?)?;
        let quota = Quota::with_period(interval)?.allow_burst(burst);
        // One IPv6 client can choose among all addresses of a /64.
        let client = match client {
            IpAddr::V4(_) => client,
            IpAddr::V6(it) => Ipv6Addr::from_bits(it.to_bits() >> 64 << 64).into(),
        };
        let key = self.hasher.hash_one((client, route.key(), interval, burst));
        let mut clients = lock(&self.clients);
        if clients.len() >= MAX_CLIENTS {
            clients.pop_lru();
        }
        let limiter = clients.get_or_insert(key, || RateLimiter::direct(quota));
        Some(limiter.check().err()?.wait_time_from(limiter.clock().now()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_bounded_and_a_busy_client_stays_limited() {
        let rates = Rates::default();
        let route = shoal_core::model::syntax::route::parse_route("a:1,rate_limit=1/h").unwrap();
        assert_eq!(rates.delay(&route, Ipv6Addr::LOCALHOST.into()), None);
        for number in (0_u32..).take(MAX_CLIENTS + 1000) {
            assert_eq!(rates.delay(&route, number.to_be_bytes().into()), None);
            assert!(
                rates
                    .delay(&route, Ipv6Addr::from_bits(number.into()).into())
                    .is_some()
            );
        }
        assert!(lock(&rates.clients).len() <= MAX_CLIENTS);
    }
}
