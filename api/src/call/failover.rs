//! Detects that the machine of a manager is gone, sooner than the connection's keep-alive does.
//!
//! A machine that loses power resets no connection. Its kernel also accepts no new one, which distinguishes it from a manager
//! that is only busy or behind a saturated connection.

use super::{Connection, Managers, NEXT_AFTER};
use crate::v1::{GetRootCertificateRequest, ca_client::CaClient};
use std::{future::pending, time::Duration};
use tokio::{
    net::TcpStream,
    time::{sleep, timeout},
};

impl Managers {
    /// Probes `current` every `period`. Returns a connection to another manager once that one is reachable and the machine of
    /// `current` is not. Never returns while no other manager is known.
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
                () = shows_life(current) => {}
                Some(other) = self.replacement(&others) => {
                    self.experience().answered = Some(other.address.clone());
                    return other;
                }
                () = sleep(super::CONNECT_PATIENCE) => {}
            }
        }
    }

    /// Connects to one of `others`, after both probes of the current manager have had their time.
    async fn replacement(&self, others: &[String]) -> Option<Connection> {
        sleep(2 * NEXT_AFTER).await;
        self.first_to_answer(others, &mut Vec::new()).await
    }
}

/// Returns once the manager answers a call, or its machine accepts a TCP connection.
async fn shows_life(connection: &Connection) {
    let mut client = CaClient::new(connection.channel.clone());
    let call = client.get_root_certificate(GetRootCertificateRequest {});
    if let Ok(Ok(_)) = timeout(NEXT_AFTER, call).await {
        return;
    }
    if TcpStream::connect(&connection.address).await.is_err() {
        pending::<()>().await;
    }
}
