//! Detects the loss of a manager's host sooner than the connection's keep-alive does.
//!
//! A host that loses power does not reset its connections, so they only look slow. Unlike a manager that is
//! busy or behind a saturated connection, it also accepts no new TCP connections, which is what the probe
//! checks. A session cannot wait for a frozen manager either, so its probe needs a TLS handshake.

use super::{Connection, Managers, NEXT_ATTEMPT_DELAY};
use crate::v1::{GetRootCertificateRequest, ca_client::CaClient};
use std::{future::pending, time::Duration};
use tokio::{net::TcpStream, sync::watch, time::sleep};

/// While its manager is silent, a session probes the manager's host once per heartbeat period, within these bounds. The
/// node then reconnects before it is declared down, and the probes of a large cluster do not outnumber its heartbeats.
const MIN_PROBE_PERIOD: Duration = Duration::from_secs(1);
const MAX_PROBE_PERIOD: Duration = Duration::from_secs(5);

/// What a manager must do to keep a caller whose calls it does not answer.
#[derive(Clone, Copy)]
enum Proof {
    /// Its host accepts a connection.
    Host,
    /// Its process completes a handshake.
    Process,
}

impl Managers {
    /// Like `failover`, for a session: completes once the manager of `current` is gone or frozen, and probes it only while the
    /// manager is silent. `contact` yields the heartbeat period after each message from the manager.
    pub async fn failover_while_silent(&self, current: &Connection, contact: watch::Receiver<Duration>) {
        probe_while_silent(contact, |period| self.replace(current, period, Proof::Process)).await;
    }

    /// Probes `current` every `period`. Returns a connection to another manager once that one is reachable
    /// and the host of `current` is not. Never returns while no other manager is known.
    pub async fn failover(&self, current: &Connection, period: Duration) -> Connection {
        self.replace(current, period, Proof::Host).await
    }

    async fn replace(&self, current: &Connection, period: Duration, proof: Proof) -> Connection {
        // A node has at least two periods until it misses its third heartbeat, and the first has passed before the probe.
        let patience = match proof {
            Proof::Host => 2 * NEXT_ATTEMPT_DELAY,
            Proof::Process => period * 7 / 10,
        };
        loop {
            sleep(period).await;
            let mut others = self.0.addresses.borrow().clone();
            others.retain(|address| *address != current.address);
            if others.is_empty() {
                continue;
            }
            tokio::select! {
                biased;
                () = self.probe_alive(current, proof) => {}
                Some(other) = self.connect_replacement(&others, patience) => {
                    self.history().last_connected = Some(other.address.clone());
                    return other;
                }
                () = sleep(patience + super::CONNECT_TIMEOUT) => {}
            }
        }
    }

    /// Connects to one of `others`, after a delay that gives `probe_alive` time to try both its RPC and a new connection.
    async fn connect_replacement(&self, others: &[String], delay: Duration) -> Option<Connection> {
        sleep(delay).await;
        self.connect_first(others, &mut Vec::new()).await
    }

    /// Returns once the manager responds to a call, or gives the `proof` on a new connection.
    async fn probe_alive(&self, connection: &Connection, proof: Proof) {
        let mut client = CaClient::new(connection.channel.clone());
        let call = client.get_root_certificate(GetRootCertificateRequest {});
        let connects = async {
            sleep(NEXT_ATTEMPT_DELAY).await;
            match proof {
                Proof::Host => TcpStream::connect(&connection.address).await.is_ok(),
                Proof::Process => self.connect_to(&connection.address).await.is_ok(),
            }
        };
        tokio::select! {
            Ok(_) = call => {}
            true = connects => {}
            else => pending().await,
        }
    }
}

/// Runs `probe` with the probe period until it completes, and restarts it after each contact.
async fn probe_while_silent<F: Future>(
    mut contact: watch::Receiver<Duration>,
    probe: impl Fn(Duration) -> F,
) {
    loop {
        let period = contact
            .borrow_and_update()
            .clamp(MIN_PROBE_PERIOD, MAX_PROBE_PERIOD);
        tokio::select! {
            _ = probe(period) => return,
            Ok(()) = contact.changed() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{
        cell::RefCell,
        pin::pin,
        task::{Context, Waker},
    };
    use tokio::sync::oneshot;

    #[test]
    fn each_contact_restarts_the_probe_with_a_bounded_period() {
        let (contact, contacts) = watch::channel(Duration::from_millis(100));
        let probes = RefCell::new(Vec::new());
        let mut probing = pin!(probe_while_silent(contacts, |period| {
            let (finish, finished) = oneshot::channel::<()>();
            probes.borrow_mut().push((period.as_secs(), finish));
            finished
        }));
        let mut is_done = || {
            probing
                .as_mut()
                .poll(&mut Context::from_waker(Waker::noop()))
                .is_ready()
        };
        for seconds in [3, 3, 60] {
            assert!(!is_done());
            contact.send(Duration::from_secs(seconds)).unwrap();
        }
        assert!(!is_done());
        let (periods, mut finishers): (Vec<_>, Vec<_>) = probes.take().into_iter().unzip();
        assert_eq!(periods, [1, 3, 3, 5]);
        finishers.pop().unwrap().send(()).unwrap();
        assert!(finishers.iter().all(oneshot::Sender::is_closed));
        assert!(is_done());
    }
}
