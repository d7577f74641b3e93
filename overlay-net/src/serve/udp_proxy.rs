//! Proxies UDP from the loopback device to a published port's backends.
//!
//! A client keeps its backend while the flow is active, even if that backend is draining. Datagrams that
//! cannot be queued are dropped, as on any network.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::sync::OwnedSemaphorePermit;
use tokio::task::{Id, JoinSet};
use tokio::time::timeout;

use super::bind::wildcard_for;
use super::ports::{Backends, Limits};
use super::udp_listener::{Client, UdpListener};
use crate::namespace::in_host;

/// Maximum number of concurrent clients per port.
const MAX_CLIENTS: usize = 512;
/// A flow expires when its backend has sent nothing for this long, which matches conntrack's timeout.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// Delay after a receive error.
const ERROR_BACKOFF: Duration = Duration::from_millis(100);
/// Large enough for any datagram.
const MAX_DATAGRAM_LEN: usize = 65_535;

/// One client's flow to a backend.
struct Flow {
    backend: SocketAddr,
    socket: Rc<UdpSocket>,
    task: Id,
}

/// All flows of a port.
struct Flows {
    own: Rc<UdpListener>,
    backends: Rc<Backends>,
    limits: Limits,
    by_client: BTreeMap<Client, Flow>,
    tasks: JoinSet<Client>,
}

/// Proxies datagrams until the stop signal.
pub(super) async fn run(socket: UdpListener, backends: Rc<Backends>, limits: Limits) {
    let mut stop = limits.stop.clone();
    let mut flows = Flows {
        own: Rc::new(socket),
        backends,
        limits,
        by_client: BTreeMap::new(),
        tasks: JoinSet::new(),
    };
    let mut buffer = vec![0; MAX_DATAGRAM_LEN];
    loop {
        let own = Rc::clone(&flows.own);
        let received = tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => break,
            Some(ended) = flows.tasks.join_next_with_id(), if !flows.tasks.is_empty() => {
                if let Ok((task, client)) = ended {
                    flows.remove_expired(task, client);
                }
                continue;
            }
            received = own.receive(&mut buffer) => received,
        };
        match received {
            Ok((length, client)) => {
                if let Err(error) = flows.forward(&buffer[..length], client).await {
                    tracing::debug!(%error, "dropped a client's datagram");
                }
            }
            Err(error) => {
                tracing::debug!(%error, "cannot receive a datagram");
                tokio::time::sleep(ERROR_BACKOFF).await;
            }
        }
    }
    // New datagrams go to the successor. Replies to earlier ones still arrive here and must be relayed.
    while flows.tasks.join_next().await.is_some() {}
}

impl Flows {
    async fn forward(&mut self, datagram: &[u8], client: Client) -> io::Result<()> {
        let known = self.by_client.get(&client);
        let Some(flow) = known.filter(|flow| self.backends.contains(flow.backend)) else {
            let socket = self.open_flow(client).await?;
            return socket.send(datagram).await.map(|_length| ());
        };
        match flow.socket.try_send(datagram) {
            Ok(_) => Ok(()),
            // This error reports the ICMP response to an earlier datagram, so send the current one again.
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                flow.socket.try_send(datagram).map(|_length| ())
            }
            Err(error) => Err(error),
        }
    }

    async fn open_flow(&mut self, client: Client) -> io::Result<Rc<UdpSocket>> {
        let full = || io::Error::other("too many clients");
        if self.by_client.len() >= MAX_CLIENTS {
            return Err(full());
        }
        let permit = Arc::clone(&self.limits.all)
            .try_acquire_owned()
            .map_err(|_none| full())?;
        let backends = self.backends.round_robin(client.address);
        let backend = *backends.first().ok_or(io::ErrorKind::ConnectionRefused)?;
        let socket =
            in_host(|| std::net::UdpSocket::bind(wildcard_for(backend))).map_err(io::Error::other)??;
        socket.set_nonblocking(true)?;
        let socket = UdpSocket::from_std(socket)?;
        socket.connect(backend).await?;
        let socket = Rc::new(socket);
        let relay = relay_replies(Rc::clone(&socket), Rc::clone(&self.own), client, permit);
        let task = self.tasks.spawn_local(relay).id();
        let flow = Flow {
            backend,
            socket: Rc::clone(&socket),
            task,
        };
        self.by_client.insert(client, flow);
        Ok(socket)
    }

    /// Removes an expired flow, unless the client has started a new one.
    fn remove_expired(&mut self, task: Id, client: Client) {
        if self.by_client.get(&client).is_some_and(|flow| flow.task == task) {
            self.by_client.remove(&client);
        }
    }
}

/// Relays a backend's datagrams to the client until the flow is idle.
async fn relay_replies(
    backend: Rc<UdpSocket>,
    own: Rc<UdpListener>,
    client: Client,
    permit: OwnedSemaphorePermit,
) -> Client {
    let mut buffer = vec![0; MAX_DATAGRAM_LEN];
    while let Ok(received) = timeout(IDLE_TIMEOUT, backend.recv(&mut buffer)).await {
        let sent = match received {
            Ok(length) => own.send(&buffer[..length], client).await,
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => Ok(()),
            Err(error) => Err(error),
        };
        if let Err(error) = sent {
            tracing::debug!(%error, "dropped a backend's datagram");
        }
    }
    drop(permit);
    client
}
