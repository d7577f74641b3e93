//! Detects the loss of a manager's host sooner than the connection's keep-alive does.
//!
//! A host that loses power does not reset its connections, so they only look slow. Unlike a manager that is
//! busy or behind a saturated connection, it also accepts no new TCP connections, which is what the probe
//! checks.

use super::{Connection, Managers, NEXT_ATTEMPT_DELAY};
use crate::v1::{GetRootCertificateRequest, ca_client::CaClient};
use std::{future::pending, time::Duration};
use tokio::{
    net::TcpStream,
    time::{sleep, timeout},
};

impl Managers {
    /// Probes `current` every `period`. Returns a connection to another manager once that one is reachable
    /// and the host of `current` is not. Never returns while no other manager is known.
    pub async fn failover(&self, current: &Connection, period: Duration) -> Connection {
        loop {
            sleep(period).await;
            let mut others = self.0.addresses.borrow().clone();
            others.retain(|address| *address != current.address);
            if others.is_empty() {
                continue;
            }
            tokio::select! {
                biased;
                () = probe_alive(current) => {}
                Some(other) = self.connect_replacement(&others) => {
                    self.history().last_connected = Some(other.address.clone());
                    return other;
                }
                () = sleep(super::CONNECT_TIMEOUT) => {}
            }
        }
    }

    /// Connects to one of `others`, after a delay that gives `probe_alive` time to try both its RPC and its
    /// TCP connection.
    async fn connect_replacement(&self, others: &[String]) -> Option<Connection> {
        sleep(2 * NEXT_ATTEMPT_DELAY).await;
        self.connect_first(others, &mut Vec::new()).await
    }
}

/// Returns once the manager responds to a call or its host accepts a TCP connection.
async fn probe_alive(connection: &Connection) {
    let mut client = CaClient::new(connection.channel.clone());
    let call = client.get_root_certificate(GetRootCertificateRequest {});
    if let Ok(Ok(_)) = timeout(NEXT_ATTEMPT_DELAY, call).await {
        return;
    }
    if TcpStream::connect(&connection.address).await.is_err() {
        pending::<()>().await;
    }
}
