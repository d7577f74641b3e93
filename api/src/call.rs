//! Reaching the managers of a cluster: their addresses, and a connection to one that answers.
//!
//! Used by workers, clients, machines that join, and managers among themselves. Whom a call is for and what it may do is
//! decided elsewhere. The addresses can be replaced at any time; the next connection uses the new ones.

mod connect;
mod error;
mod failover;
#[cfg(test)]
mod tests;

pub use error::CallError;

use crate::identity::{
    IdentityError, JoinToken, LiveCredentials, client_config, joining_config, server_name_of,
};
use connect::{Target, Timeouts};
use shoal_core::model::ClusterId;
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::{
    sync::watch,
    task::JoinSet,
    time::{sleep, timeout},
};
use tonic::transport::Channel;

/// How long to look for a manager that answers.
pub const CONNECT_PATIENCE: Duration = Duration::from_secs(5);

/// A manager that has not answered after this is given company: a round trip across the world with its handshake.
const NEXT_AFTER: Duration = Duration::from_millis(300);

/// A connection to a manager. It connects again by itself, to the same address.
#[derive(Clone, Debug)]
pub struct Connection {
    pub channel: Channel,
    /// `host:port`.
    pub address: String,
}

/// The managers of one cluster, as this process knows them. Cheap to clone; clones share the addresses.
#[derive(Clone, Debug)]
pub struct Managers(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    addresses: watch::Sender<Vec<String>>,
    experience: Mutex<Experience>,
    target: Target,
}

/// What earlier connections have shown.
#[derive(Debug, Default)]
struct Experience {
    /// The last one that answered.
    answered: Option<String>,
    /// Those that answered and could not help.
    avoided: BTreeSet<String>,
}

impl Experience {
    /// The last good one first, then the others as given, last those to be avoided.
    fn order(&self, addresses: &[String]) -> Vec<String> {
        let rank = |address: &&String| match self.avoided.contains(*address) {
            true => 2,
            false => u8::from(self.answered.as_ref() != Some(*address)),
        };
        let mut order: Vec<&String> = addresses.iter().collect();
        order.sort_by_key(rank);
        order.into_iter().cloned().collect()
    }

    /// Whoever was avoided before is tried again once there is nobody else.
    fn avoid(&mut self, address: &str, addresses: &[String]) {
        self.avoided.insert(address.to_owned());
        if addresses.iter().all(|known| self.avoided.contains(known)) {
            self.avoided.retain(|avoided| avoided == address);
        }
    }
}

impl Managers {
    /// For a member or an administrator. `addresses` are `host:port`, the one to prefer first.
    pub fn new(
        addresses: Vec<String>,
        credentials: &Arc<LiveCredentials>,
        cluster: &ClusterId,
    ) -> Result<Self, IdentityError> {
        let target = Target::new(client_config(credentials)?, server_name_of(cluster));
        Ok(Self::at(addresses, target))
    }

    /// For a machine that is no member yet. It shows no certificate, and believes only the root that the token names.
    pub fn joining(addresses: Vec<String>, token: &JoinToken) -> Result<Self, IdentityError> {
        let (tls, name) = joining_config(token.root_digest())?;
        Ok(Self::at(addresses, Target::new(tls, name)))
    }

    fn at(addresses: Vec<String>, target: Target) -> Self {
        Self(Arc::new(Inner {
            addresses: watch::Sender::new(addresses),
            experience: Mutex::default(),
            target,
        }))
    }

    /// Replaces the addresses. Connections that are open stay.
    pub fn set(&self, addresses: Vec<String>) {
        self.0.addresses.send_if_modified(|known| {
            let changed = *known != addresses;
            *known = addresses;
            changed
        });
    }

    /// The addresses, and whenever they are replaced by others.
    pub fn subscribe(&self) -> watch::Receiver<Vec<String>> {
        self.0.addresses.subscribe()
    }

    /// Connects to any manager: the last good one, and if it does not answer soon, the others beside it.
    pub async fn connect(&self) -> Result<Connection, CallError> {
        let addresses = self.0.addresses.borrow().clone();
        let order = self.experience().order(&addresses);
        let mut failures = Vec::new();
        let connecting = self.first_to_answer(&order, &mut failures);
        if let Ok(Some(connection)) = timeout(CONNECT_PATIENCE, connecting).await {
            self.experience().answered = Some(connection.address.clone());
            return Ok(connection);
        }
        Err(CallError::of_failures(order, failures))
    }

    /// Connects to the manager at this address.
    pub async fn connect_to(&self, address: &str) -> Result<Connection, CallError> {
        self.0
            .target
            .connect(address.to_owned(), Timeouts::FAILOVER)
            .await
    }

    /// Connects to the manager at this address for a stream that cannot be resumed, such as that of `shoal exec`. The
    /// connection survives a longer stall of the manager than others do.
    pub async fn connect_for_stream(&self, address: &str) -> Result<Connection, CallError> {
        self.0.target.connect(address.to_owned(), Timeouts::STREAM).await
    }

    /// This manager answers and cannot help, for example because it has no leader: others are tried first.
    pub fn avoid(&self, address: &str) {
        let addresses = self.0.addresses.borrow().clone();
        self.experience().avoid(address, &addresses);
    }

    /// `None` once all have failed.
    async fn first_to_answer(
        &self,
        addresses: &[String],
        failures: &mut Vec<CallError>,
    ) -> Option<Connection> {
        let mut untried = addresses.iter();
        let mut tries = JoinSet::new();
        loop {
            let next = untried.next();
            if let Some(address) = next.cloned() {
                let target = self.0.target.clone();
                tries.spawn(async move { target.connect(address, Timeouts::FAILOVER).await });
            }
            tokio::select! {
                done = tries.join_next() => match done? {
                    Ok(Ok(connection)) => return Some(connection),
                    Ok(Err(error)) => failures.push(error),
                    Err(panic) => std::panic::resume_unwind(panic.into_panic()),
                },
                () = sleep(NEXT_AFTER), if next.is_some() => {}
            }
        }
    }

    /// What is inside is whole whatever its last holder did: every change is one assignment or insertion.
    fn experience(&self) -> MutexGuard<'_, Experience> {
        self.0.experience.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
