//! Reaching a manager, as sessions need it, and how long to wait before the next try.
//!
//! The pause after a failure doubles to a cap and is jittered, so that a thousand workers do not come at once.

use futures::future::BoxFuture;
use rand::Rng;
use shoal_api::call::{CallError, Connection, Managers};
use std::net::SocketAddr;
use std::time::Duration;

/// The first pause is short: mostly it is this daemon's own manager that is a moment late.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// How often a session checks that its manager's machine is still there. A new leader waits six heartbeats for the node.
const PROBE_PERIOD: Duration = Duration::from_secs(1);

/// Opens connections to managers. A trait, so that a session can be tested without certificates.
pub trait Dial: Send + Sync + 'static {
    /// Connects to any manager.
    fn dial(&self) -> BoxFuture<'_, Result<Connection, CallError>>;
    /// Connects to this very manager, for a stream that it asked for.
    fn dial_back(&self, address: String) -> BoxFuture<'_, Result<Connection, CallError>>;
    /// This manager keeps no session with this node: others are tried first.
    fn avoid(&self, address: &str);
    /// Returns once the machine behind this connection is gone and another manager is reachable.
    fn lost<'a>(&'a self, _connection: &'a Connection) -> BoxFuture<'a, ()> {
        Box::pin(std::future::pending())
    }
    /// Returns once the managers' addresses have changed.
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

    fn lost<'a>(&'a self, connection: &'a Connection) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            // The node's own manager has power as long as the node does.
            if connection
                .address
                .parse()
                .is_ok_and(|to: SocketAddr| to.ip().is_loopback())
            {
                return std::future::pending().await;
            }
            self.failover(connection, PROBE_PERIOD).await;
        })
    }

    fn addresses_changed(&self) -> BoxFuture<'_, ()> {
        let mut addresses = self.subscribe();
        // The sender lives as long as `self`.
        Box::pin(async move { drop(addresses.changed().await) })
    }
}

/// The pauses between tries.
#[derive(Debug, Default)]
pub(crate) struct Pauses {
    failures: u32,
}

impl Pauses {
    /// A session was opened: the next failure is a first one.
    pub(crate) fn reset(&mut self) {
        self.failures = 0;
    }

    /// Between half and the whole of a pause that doubles with every failure.
    pub(crate) fn next(&mut self, random: &mut impl Rng) -> Duration {
        let whole = FIRST_PAUSE
            .saturating_mul(2_u32.saturating_pow(self.failures))
            .min(LONGEST_PAUSE);
        self.failures = self.failures.saturating_add(1);
        whole.mul_f64(random.random_range(0.5..=1.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::SeedableRng;

    #[test]
    fn pauses_double_to_a_cap_and_start_anew() {
        let mut random = rand::rngs::StdRng::seed_from_u64(1);
        let mut pauses = Pauses::default();
        let all: Vec<Duration> = (0..40).map(|_| pauses.next(&mut random)).collect();
        assert!(all.iter().all(|pause| *pause <= LONGEST_PAUSE));
        assert!(all.windows(2).take(8).all(|pair| pair[1] >= pair[0]), "{all:?}");
        assert!(all[39] >= LONGEST_PAUSE / 2);
        pauses.reset();
        assert!(pauses.next(&mut random) <= FIRST_PAUSE);
    }
}
