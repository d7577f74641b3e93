//! The messages between `shoald` and `shoal-http`, and a client that starts and controls the program.
//!
//! The program receives its HTTP and HTTPS listeners as standard input and output. It creates the Unix socket
//! `PID.sock`, on which it answers each JSON line ([`Command`]) with another ([`Status`]). A daemon also
//! controls the proxy of the release before it, so messages may only gain optional fields.

mod process;

pub use process::{Listeners, ProxyPaths, ProxyProcess};

use serde::{Deserialize, Serialize, de::DeserializeOwned};
use shoal_core::{
    model::{HttpRoute, RouteProtocol, ServiceId, Slot, Timestamp},
    plan::dispatcher::TableCanary,
    routing::routes::{MovedPort, ProxyConfig},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::UnixStream,
};

/// Maximum length of one line. It fits the largest secrets for the maximum number of routes.
const MAX_LINE_BYTES: u64 = 320 << 20;

/// A request to the proxy. It accepts connections once it has a configuration.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Command {
    pub config: Option<Arc<ProxyConfig>>,
    /// Replaces all services.
    pub services: Option<Vec<Arc<RoutedService>>>,
    /// Makes the proxy close its listeners, and exit after its last connection.
    pub retire: bool,
    /// Requests [`Status::metrics`].
    pub metrics: bool,
    /// Lets the proxy send an empty line, before the next command, when a request finds no task.
    pub notices: bool,
    /// Makes the proxy ask its present clients to close their connections after their next response.
    pub close_connections: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoutedService {
    pub id: ServiceId,
    pub name: String,
    pub routes: Vec<HttpRoute>,
    pub canary: Option<TableCanary>,
    pub tasks: Vec<RoutedTask>,
}

/// A running, healthy task.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RoutedTask {
    pub address: IpAddr,
    pub slot: Slot,
    /// A draining task finishes its requests but receives no new ones.
    pub draining: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub moved_ports: Vec<MovedPort>,
}

impl RoutedTask {
    /// Returns where this task serves the routes that lead to `port` with `protocol`.
    pub fn target(&self, port: u16, protocol: RouteProtocol) -> (SocketAddr, RouteProtocol) {
        let moved = self.moved_ports.iter().find(|it| it.port == port);
        let (port, protocol) = moved.map_or((port, protocol), |it| (it.old_port, it.old_protocol));
        (SocketAddr::new(self.address, port), protocol)
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    /// Whether the proxy has its configuration and accepts connections.
    pub is_serving: bool,
    pub canaries: Vec<CanaryCount>,
    /// Describes the tasks that keep refusing connections.
    pub problems: Vec<String>,
    /// The name of the service of each of those problems. A proxy of the previous release sends none.
    pub unreachable_services: Vec<String>,
    /// In Prometheus's text format.
    pub metrics: String,
    /// The services whose requests wait for a task.
    pub waiting: BTreeSet<ServiceId>,
    /// The total time that each service's requests have been in flight, in microseconds.
    pub request_micros: BTreeMap<ServiceId, u64>,
    /// The number of each service's responses, and of those with a status of 500 or higher.
    pub responses: BTreeMap<ServiceId, (u64, u64)>,
    /// The number of requests in flight.
    pub open_requests: u64,
    /// The stacks in maintenance, each with the time at which that was set.
    pub closed: BTreeMap<String, shoal_core::model::WallTime>,
}

/// The responses of the canaries on one port of a service during one update.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CanaryCount {
    pub service: ServiceId,
    pub since: Timestamp,
    pub requests: u64,
    pub errors: u64,
}

/// Either end of a control connection.
#[derive(Debug)]
pub struct Channel(BufReader<UnixStream>);

impl Channel {
    pub fn new(stream: UnixStream) -> Self {
        Self(BufReader::new(stream))
    }

    pub async fn send(&mut self, message: &impl Serialize) -> io::Result<()> {
        let mut line = serde_json::to_vec(message)?;
        line.push(b'\n');
        self.0.get_mut().write_all(&line).await
    }

    pub async fn send_notice(&mut self) -> io::Result<()> {
        self.0.get_mut().write_all(b"\n").await
    }

    /// Waits for a message or a notice, and returns false if the connection has ended. Cancel-safe.
    pub async fn readable(&mut self) -> bool {
        self.0.fill_buf().await.is_ok_and(|bytes| !bytes.is_empty())
    }

    /// Returns the next message, and skips a notice before it.
    pub async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        if self.0.fill_buf().await?.starts_with(b"\n") {
            self.0.consume(1);
        }
        let mut line = Vec::new();
        (&mut self.0)
            .take(MAX_LINE_BYTES)
            .read_until(b'\n', &mut line)
            .await?;
        Ok(serde_json::from_slice(&line)?)
    }
}
