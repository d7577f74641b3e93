//! Connecting to managers, and the backoff between attempts.
//!
//! The backoff is exponential, capped and jittered, so that many workers do not reconnect at once.

use futures::future::BoxFuture;
use rand::Rng;
use shoal_api::call::{CallError, Connection, Managers};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::watch;

/// The first delay is short, because the usual cause is that the local manager is still starting.
const INITIAL_BACKOFF: Duration = Duration::from_millis(10);
const MAX_BACKOFF: Duration = Duration::from_secs(5);

/// Opens connections to managers. It is a trait so that sessions can be tested without certificates.
pub trait Dial: Send + Sync + 'static {
    /// Connects to any manager.
    fn dial(&self) -> BoxFuture<'_, Result<Connection, CallError>>;
    /// Connects to a specific manager, for a stream that it requested.
    fn dial_back(&self, address: String) -> BoxFuture<'_, Result<Connection, CallError>>;
    /// Makes `dial` prefer other managers. Called when a session with this one fails or ends.
    fn avoid(&self, address: &str);
    /// Completes once the host of this connection is gone and another manager is reachable. `contact` yields the
    /// heartbeat period after each message from the manager.
    fn lost<'a>(
        &'a self,
        _connection: &'a Connection,
        _contact: watch::Receiver<Duration>,
    ) -> BoxFuture<'a, ()> {
        Box::pin(std::future::pending())
    }
    /// Completes once the managers' addresses have changed.
    fn addresses_changed(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::pending())
    }
}

impl Dial for Managers {
    fn dial(&self) -> BoxFuture<'_, Result<Connection, CallError>> {
        Box::pin(self.connect())
    }

    fn dial_back(&self, address: String) -> BoxFuture<'_, Result<Connection, CallError>> {
        Box::pin(async move { self.connect_for_stream(&address).await })
    }

    fn avoid(&self, address: &str) {
        Self::avoid(self, address);
    }

    fn lost<'a>(
        &'a self,
        connection: &'a Connection,
        contact: watch::Receiver<Duration>,
    ) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            // The local manager's host cannot fail independently of this worker.
            if connection
                .address
                .parse()
                .is_ok_and(|to: SocketAddr| to.ip().is_loopback())
            {
                return std::future::pending().await;
            }
            self.failover_while_silent(connection, contact).await;
        })
    }

    fn addresses_changed(&self) -> BoxFuture<'_, ()> {
        let mut addresses = self.subscribe();
        // The sender lives as long as `self`.
        Box::pin(async move { drop(addresses.changed().await) })
    }
}

/// Exponential backoff between connection attempts.
#[derive(Debug, Default)]
pub(crate) struct Backoff {
    failures: u32,
}

impl Backoff {
    /// Resets the backoff after a session was opened.
    pub(crate) fn reset(&mut self) {
        self.failures = 0;
    }

    /// Returns the next delay: 50% to 100% of a value that doubles with every failure.
    pub(crate) fn next(&mut self, random: &mut impl Rng) -> Duration {
        let whole = INITIAL_BACKOFF
            .saturating_mul(2_u32.saturating_pow(self.failures))
            .min(MAX_BACKOFF);
        self.failures = self.failures.saturating_add(1);
        whole.mul_f64(random.random_range(0.5..=1.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;

    #[test]
    fn backoff_doubles_up_to_cap_and_resets() {
        let mut random = rand::rngs::StdRng::seed_from_u64(1);
        let mut backoff = Backoff::default();
        let all: Vec<Duration> = (0..40).map(|_| backoff.next(&mut random)).collect();
        assert!(all.iter().all(|pause| *pause <= MAX_BACKOFF));
        assert!(all.windows(2).take(8).all(|pair| pair[1] >= pair[0]), "{all:?}");
        assert!(all[39] >= MAX_BACKOFF / 2);
        backoff.reset();
        assert!(backoff.next(&mut random) <= INITIAL_BACKOFF);
    }
}
